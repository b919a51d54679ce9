//! Brings the entries of single keys in an index up to date.

use super::layout::{Entries, HEAD_BYTES, Header, NEVER, Section, malformed};
use super::stored::StoredDocuments;
use crate::local_store::LocalStore;
use kvorum_catalog::{Error, Result};
use kvorum_engine::{Attributes, Batch, Durability, Tree, Version, View};
use kvorum_search::{Document, Schema, Totals};
use std::collections::{BTreeMap, BTreeSet};

/// The size at which a batch is written.
const BATCH_BYTES: usize = 64 << 10;

/// The entries of a key may take this part of the memory setting, because they are written in one batch.
const MEMORY_PER_KEY: u64 = 64;

/// The approximate overhead of an entry in a batch.
const ENTRY_BYTES: usize = 32;

/// The number of keys that one step compares or removes.
pub(super) const STEP_KEYS: usize = 2_048;

/// The entries of one key.
struct Row {
    header: Header,
    document: Option<Document>,
    terms: BTreeSet<Vec<u8>>,
}

/// Changes the entries of a shard. A key may be updated only once until [`IndexWriter::flush`].
pub(super) struct IndexWriter<'w> {
    local: &'w LocalStore,
    schema: &'w Schema,
    pub(super) entries: Entries<'w>,
    /// The totals of the entries, including those of the batch.
    pub(super) totals: Totals,
    /// The number of keys that were updated.
    pub(super) updated: usize,
    is_stopped: &'w dyn Fn() -> bool,
    batch: Batch,
    /// By how much the batch changes the number of documents with each stem.
    stem_changes: BTreeMap<Vec<u8>, i64>,
    version: Version,
}

impl<'w> IndexWriter<'w> {
    pub(super) fn new(
        local: &'w LocalStore,
        schema: &'w Schema,
        entries: Entries<'w>,
        totals: Totals,
        is_stopped: &'w dyn Fn() -> bool,
    ) -> IndexWriter<'w> {
        // The sequence of the store is above every version in the tree, also after a restart.
        let version = local.store.visible() + 1;
        IndexWriter {
            local,
            schema,
            entries,
            totals,
            updated: 0,
            is_stopped,
            batch: Batch::new(),
            stem_changes: BTreeMap::new(),
            version,
        }
    }

    /// Makes the entries of a key agree with the data.
    pub(super) fn update(&mut self, stored: &StoredDocuments<'_>, key: &[u8]) -> Result<()> {
        if (self.is_stopped)() {
            return Err(Error::NotNow("the node is stopping".to_owned()));
        }

        let row = self.stored_row(stored, key)?;
        self.replace(key, row.as_ref())
    }

    /// Replaces what the index has for `key` with `new`, or removes it for `None`, and adjusts the totals. Writes the
    /// batch once it is full.
    fn replace(&mut self, key: &[u8], new: Option<&Row>) -> Result<()> {
        let old = self.indexed_row(key)?;
        if old.is_none() && new.is_none() {
            return Ok(());
        }

        self.totals -= old.as_ref().map_or_else(Totals::default, |row| row.header.totals);
        self.totals += new.map_or_else(Totals::default, |row| row.header.totals);
        self.write_changes(key, old.as_ref(), new);
        self.updated += 1;

        if self.batch.bytes() >= BATCH_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Adds the new number of documents for each changed stem to the batch, and writes it. It needs no sync, because
    /// entries that a crash loses are noticed by their versions.
    pub(super) fn flush(&mut self) -> Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }

        for (stem, change) in std::mem::take(&mut self.stem_changes) {
            if change != 0 {
                let count =
                    self.entries.documents_with(&stem)?.checked_add_signed(change).ok_or_else(malformed)?;
                // A stem without documents loses its entry.
                self.set(Section::Stem, &[&stem], (count > 0).then_some(&count.to_be_bytes()[..]));
            }
        }

        let store = &self.local.store;
        drop(store.write_waiting(&self.batch, Durability::Buffered)?);
        // The index is not replicated, so compaction may purge the batch's tombstones at once.
        self.entries.tree.set_tombstone_floor(self.version)?;

        self.batch.reset();
        self.version = store.visible().max(self.version) + 1;
        Ok(())
    }

    /// Reads what the index has for a key. The terms are computed again from the indexed document.
    fn indexed_row(&self, key: &[u8]) -> Result<Option<Row>> {
        let Some(header) = self.entries.header(key)? else { return Ok(None) };
        let schema = self.schema;

        let encoded = self.entries.get(Section::Document, key)?;
        let document =
            encoded.map(|encoded| Document::decode(schema, encoded).ok_or_else(malformed)).transpose()?;
        let terms = document.as_ref().map(|document| document.terms(schema)).unwrap_or_default();
        Ok(Some(Row { header, document, terms }))
    }

    /// Builds the index's entries for a key from the data, or returns `None` if it is no live document. A document that
    /// is too large, or whose next field expiry has already passed, gets only a header that makes searches read it from
    /// the data.
    fn stored_row(&self, stored: &StoredDocuments<'_>, key: &[u8]) -> Result<Option<Row>> {
        let Some(found) = stored.entry(key)? else { return Ok(None) };
        let schema = self.schema;
        // An `unindexed_from` of 0 makes every search read the key from the data.
        let mut header = Header {
            version: found.version,
            expires_at: found.expires_at.unwrap_or(NEVER),
            unindexed_from: 0,
            valid_from: 0,
            totals: Totals::default(),
        };
        let header_only = Row { header, document: None, terms: BTreeSet::new() };

        let parsed = match stored.document(key, &found) {
            Ok(parsed) => parsed,
            // The node may have more memory after a restart.
            Err(Error::TooLarge(_)) => return Ok(Some(header_only)),
            Err(error) => return Err(error),
        };
        let Some(document) = parsed.value else { return Ok(None) };

        header.totals = Totals::of(schema, document.as_ref());
        header.unindexed_from = stored.next_field_expiry(key, &found)?.unwrap_or(NEVER);
        if header.unindexed_from < stored.now_ms {
            return Ok(Some(header_only));
        }
        // The document lacks the fields that have expired, so it is not valid at earlier times.
        if stored.has_expired_field(&found) {
            header.valid_from = stored.now_ms;
            stored.note_expired(Some(stored.now_ms));
        }

        // All entries of a key are written in one batch, which limits their size.
        let settings = &self.local.settings;
        let bytes_max = (settings.memory_bytes / MEMORY_PER_KEY) as usize;
        let document_bytes = document.as_ref().map_or(0, Document::bytes);
        if document_bytes <= bytes_max.min(self.local.limits.value_bytes_max as usize) {
            let terms = document.as_ref().map(|document| document.terms(schema)).unwrap_or_default();
            let term_bytes: usize = terms.iter().map(|term| term.len() + key.len() + ENTRY_BYTES).sum();
            if document_bytes + term_bytes <= bytes_max {
                return Ok(Some(Row { header, document, terms }));
            }
        }
        Ok(Some(header_only))
    }

    /// Adds to the batch the differences between the `old` and the `new` entries of a key in each section of the index.
    /// `None` means that the key is not in the index.
    fn write_changes(&mut self, key: &[u8], old: Option<&Row>, new: Option<&Row>) {
        self.set(Section::Header, &[key], new.map(|row| row.header.encode()).as_deref());

        let [old_document, new_document] = [old, new].map(|row| row?.document.as_ref());
        if old_document != new_document {
            self.set(Section::Document, &[key], new_document.map(Document::encode).as_deref());
            self.count_stems(old_document, -1);
            self.count_stems(new_document, 1);
        }

        let no_terms = BTreeSet::new();
        let [old_terms, new_terms] = [old, new].map(|row| row.map_or(&no_terms, |row| &row.terms));
        for term in old_terms.symmetric_difference(new_terms) {
            // A new term gets an entry with an empty value, and the entry of a former one is deleted.
            self.set(Section::Term, &[term, key], new_terms.contains(term).then_some(&[]));
        }

        let expiries = [old, new].map(|row| row.map_or(NEVER, |row| row.header.expires_at));
        self.move_time(Section::Expiry, key, expiries);
        let times = [old, new].map(|row| row.map_or(NEVER, |row| row.header.unindexed_from));
        self.move_time(Section::Unindexed, key, times);
    }

    fn count_stems(&mut self, document: Option<&Document>, change: i64) {
        for stem in document.into_iter().flat_map(|document| document.stems(self.schema)) {
            *self.stem_changes.entry(stem).or_default() += change;
        }
    }

    fn move_time(&mut self, section: Section, key: &[u8], [old, new]: [u64; 2]) {
        if old != new && old != NEVER {
            self.set(section, &[&old.to_be_bytes(), key], None);
        }
        if old != new && new != NEVER {
            self.set(section, &[&new.to_be_bytes(), key], Some(&[]));
        }
    }

    /// Writes an entry, or deletes it if there is no value.
    fn set(&mut self, section: Section, parts: &[&[u8]], value: Option<&[u8]>) {
        let key = self.entries.key(section, parts);
        match value {
            Some(value) => {
                self.batch.put(self.entries.tree, &key, self.version, value, Attributes::default());
            }
            None => self.batch.delete(self.entries.tree, &key, self.version, Attributes::default()),
        }
    }
}

/// Removes some keys of a shard that is no longer stored on this node. Returns whether there were any.
pub(super) fn clear_shard(local: &LocalStore, schema: &Schema, tree: &Tree, shard: u16) -> Result<bool> {
    let entries = Entries { tree, shard, view: &View::newest() };
    let mut writer = IndexWriter::new(local, schema, entries, Totals::default(), &|| false);

    for entry in entries.range(Section::Header, b"", b"")?.take(STEP_KEYS) {
        let (key, found) = entry?;
        // The totals start at zero here, so they must first get what `replace` subtracts.
        writer.totals += Header::decode(&found.value)?.totals;
        writer.replace(&key[HEAD_BYTES..], None)?;
    }
    writer.flush()?;
    Ok(writer.updated > 0)
}
