//! The entries of an index's tree. Each key begins with a section and the index of a shard (u16). Numbers are
//! big-endian.
//!
//! ```text
//! section        rest of the key   value
//! Header         key               version, expiry, unindexed from, valid from, documents, words, failures (u64 each)
//! Document       key               the stored form of the document
//! Term           term  key
//! Expiry         time (u64)  key   the key expires after this time
//! Unindexed      time (u64)  key   from this time on, searches read the key from the data
//! Stem           stem              the number of documents that have it (u64)
//! ```
//!
//! All entries of a key change in one batch, so they agree after a crash.

use bytes::{Buf, Bytes};
use kvorum_catalog::keys::end_of_prefix;
use kvorum_catalog::{Error, Result};
use kvorum_engine::{Direction, Range, Tree, View};
use kvorum_search::{KEY_BYTES_MAX, Totals};

/// The length of a section and a shard.
pub(super) const HEAD_BYTES: usize = 3;

/// The time of something that does not happen.
pub(super) const NEVER: u64 = u64::MAX;

/// The numbers avoid those of `KeyKind`, some of which have a meaning to the store in any tree.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(super) enum Section {
    Header = 1,
    Document = 2,
    Term = 3,
    Expiry = 4,
    Unindexed = 5,
    Stem = 6,
}

/// What an index knows about a key without reading its document.
#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub(super) version: u64,
    pub(super) expires_at: u64,
    /// When the next field of the schema expires in a hash, or 0 for a key that the index cannot hold.
    pub(super) unindexed_from: u64,
    /// A time by which the fields that were left out as expired had expired, or 0.
    pub(super) valid_from: u64,
    pub(super) totals: Totals,
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let Totals { documents, words, failures } = self.totals;
        [self.version, self.expires_at, self.unindexed_from, self.valid_from, documents, words, failures]
            .map(u64::to_be_bytes)
            .concat()
    }

    pub(super) fn decode(mut value: &[u8]) -> Result<Header> {
        let mut next = || value.try_get_u64().map_err(|_| malformed());
        Ok(Header {
            version: next()?,
            expires_at: next()?,
            unindexed_from: next()?,
            valid_from: next()?,
            totals: Totals { documents: next()?, words: next()?, failures: next()? },
        })
    }
}

pub(super) fn malformed() -> Error {
    Error::Storage("an entry of a search index is malformed".to_owned())
}

/// The entries of one shard.
#[derive(Clone, Copy)]
pub(super) struct Entries<'e> {
    pub(super) tree: &'e Tree,
    pub(super) shard: u16,
    pub(super) view: &'e View<'e>,
}

impl Entries<'_> {
    pub(super) fn key(self, section: Section, parts: &[&[u8]]) -> Vec<u8> {
        let mut key = Vec::with_capacity(HEAD_BYTES + parts.iter().map(|part| part.len()).sum::<usize>());
        key.push(section as u8);
        key.extend(self.shard.to_be_bytes());
        for part in parts {
            key.extend_from_slice(part);
        }
        key
    }

    pub(super) fn get(self, section: Section, key: &[u8]) -> Result<Option<Bytes>> {
        let found = self.tree.get(&self.key(section, &[key]), self.view)?;
        Ok(found.filter(|found| found.is_value()).map(|found| found.value))
    }

    pub(super) fn header(self, key: &[u8]) -> Result<Option<Header>> {
        self.get(Section::Header, key)?.map(|value| Header::decode(&value)).transpose()
    }

    /// Returns the number of documents with a stem.
    pub(super) fn documents_with(self, stem: &[u8]) -> Result<u64> {
        // A query may have a word that is too long for a key.
        let value = if stem.len() > KEY_BYTES_MAX { None } else { self.get(Section::Stem, stem)? };
        value.map_or(Ok(0), |mut value| value.try_get_u64().map_err(|_| malformed()))
    }

    /// Iterates over a section, from `first` up to the last entry that begins with `last`.
    pub(super) fn range(self, section: Section, first: &[u8], last: &[u8]) -> Result<Range> {
        let start = self.key(section, &[first]);
        let end = end_of_prefix(&self.key(section, &[last])).expect("other sections follow");
        Ok(self.tree.range(&start[..]..&end[..], self.view, Direction::Forward)?)
    }

    /// Iterates over the times and user keys of the section `Expiry` or `Unindexed`, for the times in `from..before`. After
    /// the section and the shard, a tree key there holds a big-endian time and then the user key.
    pub(super) fn due(
        self,
        section: Section,
        from: u64,
        before: u64,
    ) -> Result<impl Iterator<Item = Result<(u64, Bytes)>> + use<>> {
        let range =
            (from < before).then(|| self.range(section, &from.to_be_bytes(), &(before - 1).to_be_bytes()));
        Ok(range.transpose()?.into_iter().flatten().map(|entry| {
            let (tree_key, _) = entry?;
            let mut key = tree_key.slice(HEAD_BYTES..);
            let time = key.try_get_u64().map_err(|_| malformed())?;
            Ok((time, Bytes::copy_from_slice(&key)))
        }))
    }
}
