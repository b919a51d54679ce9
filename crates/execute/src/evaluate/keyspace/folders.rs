//! Lists the keys of a namespace as folders: keys that share the text between the prefix and the next
//! delimiter are reported as one entry.
//!
//! A shard's keys are sorted, so a folder of any size costs at most one seek per shard, which skips past it.
//! Small folders are stepped through instead, because a seek costs as much as many steps. The results of all
//! shards are merged up to the key that all of them have reached.

use crate::evaluate::keyspace::walk::Walk;
use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::keys::{USER_KEYS_END, end_of_prefix, user_key};
use kvorum_engine::{Direction, Found, Snapshot, Tree, View};
use kvorum_model::{Invariant, Reply, ValueType, key_expiry, parse_u64};
use std::collections::BTreeMap;

/// The maximum number of keys that a shard examines for one page. Folders may be full of expired keys.
const LOOKED_AT_MAX: u64 = 100_000;

/// How many keys of a folder (keys with a common prefix, listed as one entry) are stepped over before a seek
/// skips the rest.
const STEPS_MAX: u32 = 64;

/// The parameters of a folder listing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FolderQuery {
    /// Only keys with this prefix are listed.
    pub prefix: Bytes,
    /// The delimiter that ends a folder's name. If empty, there are no folders.
    pub delimiter: Bytes,
    /// Where to begin: [`FolderPage::next`] of the page before, or empty.
    pub from: Bytes,
    /// The maximum number of folders and keys per page.
    pub entries_max: u32,
}

/// A part of the listing, in the order of the keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FolderPage {
    /// Folders and keys. There may be fewer than requested, or none, if many keys had to be skipped.
    pub entries: Vec<FolderEntry>,
    /// Where the next page begins; `None`: this was the last.
    pub next: Option<Bytes>,
    /// The number of entries examined in all shards. Only the first key of a folder is counted.
    pub looked_at: u64,
}

/// A folder or a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FolderEntry {
    /// The common prefix of the folder's keys, including the delimiter.
    Folder(Bytes),
    /// A key and its metadata, which is `None` in available namespaces.
    Key(Bytes, Option<KeyMetadata>),
}

/// The metadata of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyMetadata {
    /// The type of the key's value.
    pub value_type: ValueType,
    /// The key's expiry time, in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// The key's version.
    pub version: u64,
}

/// One shard's contribution to a page.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShardListing {
    pub(crate) entries: Vec<FolderEntry>,
    /// The shard's listing is complete up to this key, exclusive. `None` if the shard has no more keys.
    pub(crate) upto: Option<Bytes>,
    pub looked_at: u64,
}

impl FolderQuery {
    /// Returns the listing entry for a key: its folder if the key has the delimiter after the prefix, and
    /// otherwise the key itself.
    pub fn entry(&self, key: &Bytes, metadata: Option<KeyMetadata>) -> FolderEntry {
        let rest = key.get(self.prefix.len()..).expect_or_default();
        let length = self.delimiter.len();
        let delimiter_at =
            rest.windows(length.max(1)).position(|part| length > 0 && part == &self.delimiter[..]);

        match delimiter_at {
            Some(offset) => {
                let name_end = self.prefix.len() + offset + length;
                FolderEntry::Folder(Bytes::copy_from_slice(key.get(..name_end).unwrap_or(key)))
            }
            // Copy the key so that it does not pin the block it was read from.
            None => FolderEntry::Key(Bytes::copy_from_slice(key), metadata),
        }
    }

    /// The first key that can be on the page.
    pub fn start(&self) -> Bytes {
        self.from.clone().max(self.prefix.clone())
    }

    /// Reads one shard's contribution to the page. Blocks. A folder stands for all keys that share the text up to the
    /// next delimiter. The listing ends when it is full or after too many expired keys, and its `upto` then says how
    /// far it is complete.
    pub fn read(&self, tree: &Tree, snapshot: &Snapshot, walk: &mut Walk<'_>) -> Result<ShardListing> {
        let mut part = ShardListing::default();
        let end = end_of_prefix(&user_key(&self.prefix)).unwrap_or_else(|| USER_KEYS_END.to_vec());
        let mut next = Some(self.start());

        while let Some(from) = next.take() {
            let first = user_key(&from);
            if first >= end {
                break;
            }

            let bounds = &first[..]..&end[..];
            let view = View::newest().of(snapshot);
            // The end key of the folder (keys with a common prefix) that was listed last, and the number of
            // its keys stepped over.
            let mut folder: Option<(Bytes, u32)> = None;

            for entry in tree.range(bounds, &view, Direction::Forward)?.keys_only() {
                let (key, found) = entry?;
                // The first byte of a tree key is its kind.
                let key = key.slice(1..);
                if let Some((folder_end, steps)) = &mut folder
                    && key < *folder_end
                {
                    *steps += 1;
                    if *steps > STEPS_MAX {
                        // The folder is large, so the outer loop seeks past the rest of it.
                        next = Some(folder_end.clone());
                        break;
                    }
                    continue;
                }

                part.looked_at += 1;
                if walk.exists(&key, &found) {
                    let metadata = KeyMetadata::of(&found, walk.value_type(&found));
                    let entry = self.entry(&key, Some(metadata));
                    let entry_end = entry.end();
                    let is_folder = matches!(entry, FolderEntry::Folder(_));
                    part.entries.push(entry);

                    if part.entries.len() >= self.entries_max as usize {
                        part.upto = entry_end;
                        return Ok(part);
                    }
                    if is_folder {
                        let Some(folder_end) = entry_end else { return Ok(part) };
                        folder = Some((folder_end, 0));
                    }
                } else if part.looked_at >= LOOKED_AT_MAX {
                    part.upto = Some(behind(&key));
                    return Ok(part);
                }
            }
        }
        Ok(part)
    }

    /// Merges the listings of all shards into one page. It has only the entries before the lowest key at which a shard
    /// has stopped, because that shard may have more from there on. A folder that several shards list appears once.
    pub fn merge(&self, parts: Vec<ShardListing>) -> FolderPage {
        let upto = parts.iter().filter_map(|part| part.upto.clone()).min();
        let looked_at = parts.iter().map(|part| part.looked_at).sum();

        let mut all = BTreeMap::new();
        for entry in parts.into_iter().flat_map(|part| part.entries) {
            if upto.as_ref().is_none_or(|upto| entry.name() < upto) {
                all.insert(entry.name().clone(), entry);
            }
        }

        let is_full = all.len() > self.entries_max as usize;
        let entries: Vec<_> = all.into_values().take(self.entries_max as usize).collect();

        let next = match entries.last().map(FolderEntry::end) {
            None => upto,
            Some(end) if is_full => end,
            // A shard may have stopped within the last listed folder (key prefix), so continue no earlier
            // than that folder's end.
            Some(end) => upto.and_then(|upto| end.map(|end| end.max(upto))),
        };
        FolderPage { entries, next, looked_at }
    }
}

/// Returns the smallest key greater than `key`.
pub fn behind(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

impl KeyMetadata {
    fn of(found: &Found, value_type: ValueType) -> KeyMetadata {
        KeyMetadata {
            value_type,
            expires_at: key_expiry(value_type, &found.value, found.expires_at),
            version: found.version,
        }
    }
}

impl FolderEntry {
    /// Returns the key, or the common prefix of the folder's keys.
    pub fn name(&self) -> &Bytes {
        match self {
            FolderEntry::Folder(name) | FolderEntry::Key(name, _) => name,
        }
    }

    /// Returns the smallest key after this entry, or `None` if there is none.
    pub fn end(&self) -> Option<Bytes> {
        match self {
            FolderEntry::Folder(name) => end_of_prefix(name).map(Bytes::from),
            FolderEntry::Key(key, _) => Some(behind(key)),
        }
    }

    /// Encodes the entry for another node: a folder as its name, and a key as an array with its metadata.
    fn into_reply(self) -> Reply {
        let number = |number: u64| Reply::bulk(number.to_string());
        match self {
            FolderEntry::Folder(name) => Reply::Bulk(name),
            FolderEntry::Key(key, None) => Reply::Array(vec![Reply::Bulk(key)]),
            FolderEntry::Key(key, Some(metadata)) => Reply::Array(vec![
                Reply::Bulk(key),
                Reply::Integer(metadata.value_type.tag().into()),
                metadata.expires_at.map_or(Reply::Nil, number),
                number(metadata.version),
            ]),
        }
    }

    /// Decodes an entry of another node's listing, or returns `None` if it is malformed.
    fn of_reply(reply: Reply) -> Option<FolderEntry> {
        let parts = match reply {
            Reply::Bulk(name) => return Some(FolderEntry::Folder(name)),
            Reply::Array(parts) => parts,
            _ => return None,
        };

        let number = |reply: &Reply| match reply {
            Reply::Bulk(text) => parse_u64(text),
            _ => None,
        };
        match parts.as_slice() {
            [Reply::Bulk(key)] => Some(FolderEntry::Key(key.clone(), None)),
            [Reply::Bulk(key), Reply::Integer(tag), expires_at, version] => {
                let metadata = KeyMetadata {
                    value_type: ValueType::from_tag(u8::try_from(*tag).ok()?),
                    expires_at: number(expires_at),
                    version: number(version)?,
                };
                Some(FolderEntry::Key(key.clone(), Some(metadata)))
            }
            _ => None,
        }
    }
}

impl ShardListing {
    /// Encodes this shard's listing for another node: `upto` or nil, the number of examined entries, then the
    /// entries.
    pub fn into_reply(self) -> Reply {
        let looked_at = i64::try_from(self.looked_at).unwrap_or(i64::MAX);
        let head = [self.upto.map_or(Reply::Nil, Reply::Bulk), Reply::Integer(looked_at)];
        Reply::Array(head.into_iter().chain(self.entries.into_iter().map(FolderEntry::into_reply)).collect())
    }

    /// Decodes a shard's listing that another node has sent, or returns `None` if it is malformed.
    pub fn of_reply(reply: Reply) -> Option<ShardListing> {
        let Reply::Array(items) = reply else { return None };
        let mut items = items.into_iter();
        let upto = match items.next()? {
            Reply::Bulk(key) => Some(key),
            Reply::Nil => None,
            _ => return None,
        };
        let Reply::Integer(looked_at) = items.next()? else { return None };
        let entries = items.map(FolderEntry::of_reply).collect::<Option<_>>()?;
        Some(ShardListing { entries, upto, looked_at: looked_at.unsigned_abs() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &'static str) -> FolderEntry {
        FolderEntry::Key(
            name.into(),
            Some(KeyMetadata { value_type: ValueType::Hash, expires_at: None, version: u64::MAX }),
        )
    }

    fn folder(name: &'static str) -> FolderEntry {
        FolderEntry::Folder(name.into())
    }

    fn part(entries: Vec<FolderEntry>, upto: Option<&'static str>) -> ShardListing {
        ShardListing { entries, upto: upto.map(Bytes::from), looked_at: 1 }
    }

    #[test]
    fn a_folder_ends_with_the_first_delimiter_after_the_prefix() {
        let of = |prefix: &'static str, delimiter: &'static str, key: &'static str| {
            let (prefix, delimiter) = (prefix.into(), delimiter.into());
            let query = FolderQuery { prefix, delimiter, ..FolderQuery::default() };
            String::from_utf8(query.entry(&key.into(), None).name().to_vec()).unwrap()
        };
        assert_eq!(
            [of("", ":", "a:b:c"), of("a:", ":", "a:b:c"), of("a:b", ":", "a:b:c")],
            ["a:", "a:b:", "a:b:"]
        );
        assert_eq!([of("a:", ":", "a:"), of("", "", "a:b"), of("", "::", "a:b::c")], ["a:", "a:b", "a:b::"]);
    }

    #[test]
    fn shards_are_merged_up_to_the_earliest_point_where_one_stopped() {
        let query = FolderQuery { entries_max: 3, ..FolderQuery::default() };
        let merge = |parts| {
            let FolderPage { entries, next, .. } = query.merge(parts);
            (entries, next)
        };
        let all =
            merge(vec![part(vec![folder("b:"), key("c")], None), part(vec![key("a"), folder("b:")], None)]);
        assert_eq!(all, (vec![key("a"), folder("b:"), key("c")], None));
        // One shard stopped at `b`, so the other's entries after `b` may be incomplete.
        let cut = merge(vec![part(vec![key("a")], Some("b")), part(vec![key("a1"), key("x")], None)]);
        assert_eq!(cut, (vec![key("a"), key("a1")], Some("b".into())));
        // One shard stopped within a folder that the other reported.
        let within = merge(vec![part(vec![], Some("b:7")), part(vec![folder("b:")], None)]);
        assert_eq!(within, (vec![folder("b:")], Some("b;".into())));
        let full = merge(vec![part(vec![key("a"), key("b")], None), part(vec![key("c"), key("d")], None)]);
        assert_eq!(full, (vec![key("a"), key("b"), key("c")], Some(Bytes::from("c\0"))));
        assert_eq!(merge(vec![part(vec![], Some("q"))]), (vec![], Some("q".into())), "only expired keys");
    }

    #[test]
    fn a_partial_listing_round_trips_through_a_reply() {
        let facts = KeyMetadata { value_type: ValueType::Set, expires_at: Some(7), version: 1 };
        let entries = vec![
            folder("a:"),
            key("b"),
            FolderEntry::Key("c".into(), Some(facts)),
            FolderEntry::Key("d".into(), None),
        ];
        for part in [part(entries, Some("e")), ShardListing::default()] {
            assert_eq!(ShardListing::of_reply(part.clone().into_reply()), Some(part));
        }
        assert_eq!(ShardListing::of_reply(Reply::Array(vec![Reply::Nil])), None);
    }
}
