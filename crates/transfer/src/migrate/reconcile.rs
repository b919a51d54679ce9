//! Compares single keys with the source while both sides change, and copies those that differ.
//!
//! A key is read at the source, and the target then catches up. If no write to the key has arrived meanwhile, the target
//! must have exactly what was read. Otherwise the key stays pending, at the latest until the source is paused.

use super::primary::{Attempt, Primary};
use super::target::Target;
use crate::data::digest::digest;
use crate::data::record::{Item, Namespace, Record, describe_key};
use crate::data::split::split_by_size;
use crate::error::Result;
use crate::import::survey::within_limits;
use crate::remote::sizes::estimate_sizes;
use kvorum_model::ValueType;
use std::collections::BTreeSet;
use std::time::Instant;

pub(super) const PAGE_KEYS: usize = 500;
/// The size of the values that wait in memory for the target to catch up.
const PAGE_BYTES: u64 = 8 << 20;
const DIFFERENCES_SHOWN: u64 = 20;
const UNSUPPORTED_NAMED: usize = 100_000;

/// What has been found since the last comparison of all keys began.
#[derive(Default)]
pub(super) struct Findings {
    /// The number of keys that the source has listed.
    pub(super) keys: u64,
    /// The number of keys that differed although the target had missed no known write.
    pub(super) differences: u64,
    /// Describes the keys and libraries that the target cannot store.
    pub(super) unsupported: BTreeSet<String>,
}

impl Findings {
    pub(super) fn note_unsupported(&mut self, description: String) {
        let is_full = self.unsupported.len() >= UNSUPPORTED_NAMED;
        self.unsupported.insert(if is_full {
            "more keys, which are too many to name".to_owned()
        } else {
            description
        });
    }
}

/// One attempt to make keys of a database equal at the target.
pub(super) struct Round<'r, 't> {
    pub(super) target: &'r mut Target<'t>,
    pub(super) primary: &'r mut Primary,
    pub(super) findings: &'r mut Findings,
    pub(super) database: &'r Namespace,
    pub(super) deadline: Instant,
    /// Whether the source takes no writes.
    pub(super) is_final: bool,
}

impl Round<'_, '_> {
    /// Reads `keys` at the source, lets the target catch up, and corrects those that differ there. Keys that are written
    /// meanwhile stay pending. Keys above `bytes_max` are not read unless the target may have missed a write to them.
    pub(super) fn run(&mut self, keys: &[Vec<u8>], bytes_max: u64) -> Attempt<()> {
        let database = self.database;
        let keys = Vec::from_iter(keys.iter().map(Vec::as_slice));
        let sizes = self.primary.ask(|client| estimate_sizes(client, database, &keys))?;
        let sized = keys
            .into_iter()
            .zip(sizes)
            .filter(|(key, bytes)| self.should_read(key, *bytes, bytes_max))
            .collect();

        for page in split_by_size(sized, |(_, bytes)| *bytes, PAGE_BYTES) {
            let (keys, sizes): (Vec<_>, Vec<_>) = page.into_iter().unzip();
            for key in &keys {
                self.primary.pending.begin_read(database, key);
            }

            let mut items = Vec::new();
            self.primary.read(|reader| {
                reader.read_sized(database, &keys, &sizes, &mut |index, item| {
                    items.push((keys[index], item));
                    Ok(())
                })
            })?;
            self.primary.catch_up(self.target, self.deadline)?;

            // A key that was written since the read is left out, because storing the older value would undo a replayed
            // command. With `--scan` nothing is replayed, so an outdated value does no harm.
            let is_usable = |key| {
                self.primary
                    .pending
                    .get(database, key)
                    .is_some_and(|entry| !entry.is_written || self.target.options.scan)
            };
            items.retain(|(key, item)| is_usable(key) && !matches!(item, Item::Invalid(_)));
            self.store(items)?;
        }
        Ok(())
    }

    /// Returns whether to read a key of about `bytes` in this round. A very large key that was recently written is put
    /// off until it is quiet or the source takes no writes. One above `bytes_max` is read only if the target may have
    /// missed a write to it.
    fn should_read(&mut self, key: &[u8], bytes: u64, bytes_max: u64) -> bool {
        let pending = &mut self.primary.pending;
        let database = self.database;
        // Reading a large key in vain is costly for the source, so it must first have been quiet for a while.
        if bytes > PAGE_BYTES
            && !self.is_final
            && pending.get(database, key).is_some_and(|entry| entry.is_written)
        {
            // This clears `is_written` without reading the key, so that the next round sees whether it has stayed quiet.
            pending.begin_read(database, key);
            return false;
        }
        bytes <= bytes_max || pending.may_be_wrong(database, key)
    }

    /// Compares the keys that were read at the source with the target, and writes or deletes those that differ. A key
    /// stops being pending unless it was written since the read, or can change unnoticed. Keys that the target cannot
    /// store are added to the findings.
    fn store(&mut self, items: Vec<(&[u8], Item)>) -> Attempt<()> {
        let database = self.database;
        let options = self.target.options;
        let namespace = Namespace::from(options.namespace_of(database));
        let has_exact_times = self.primary.read(|reader| Ok(reader.fetcher.has_exact_times))?;
        self.target.claim(&namespace)?;

        let keys = Vec::from_iter(items.iter().map(|(key, _)| *key));
        // The hash and the expiry time of each key that exists at the target.
        let mut stored = vec![None; items.len()];
        self.target.fetcher.fetch(&namespace, &keys, &mut |index, item| {
            stored[index] = summary(&item, has_exact_times)?;
            Ok(())
        })?;

        let now_ms = self.target.loader.client.time_ms()?;
        for ((key, item), stored) in items.into_iter().zip(stored) {
            let Some(entry) = self.primary.pending.get(database, key) else { continue };
            let item = within_limits(item, &self.target.loader);

            let differs = summary(&item, has_exact_times)? != stored;
            // A paused source hides its expired keys, but does not delete them yet.
            let has_expired = stored.is_some_and(|(_, time)| time.is_some_and(|at| at <= now_ms));
            if differs && !entry.is_wrong && !options.scan && !has_expired {
                self.note_difference(key);
            }

            // Consumer groups and Bloom filters change without a notification.
            let changes_silently =
                |record: &Record| matches!(record.value.value_type, ValueType::Stream | ValueType::Bloom);
            let is_unwatched = options.scan
                && !self.is_final
                && matches!(&item, Item::Record(record) if changes_silently(record));
            if is_unwatched {
                let is_wrong = true;
                self.primary.pending.add(database, key, is_wrong);
            } else if !entry.is_written {
                self.primary.pending.remove(database, key);
            }

            if let Item::Unsupported { kind, .. } = &item {
                self.findings.note_unsupported(format!("{}: {kind}", describe_key(database, key)));
            }

            match item {
                // The summary leaves out details, such as those of consumer groups that Redis does not replicate. So a
                // stream, or a key that has missed a write, is written even if it seems equal, unless it is large.
                Item::Record(record)
                    if differs
                        || (entry.is_wrong || record.value.value_type == ValueType::Stream)
                            && !record.value.is_large() =>
                {
                    self.target.loader.put(Record { namespace: namespace.clone(), ..record })?;
                }
                // The key is missing at the source, or cannot be stored.
                _ if differs => {
                    self.target.loader.assign(&namespace, &vec![b"DEL".to_vec(), key.to_vec()])?;
                }
                _ => {}
            }
        }

        self.target.loader.flush()?;
        for description in std::mem::take(&mut self.target.loader.outcome).rejected {
            self.findings.note_unsupported(description);
        }
        Ok(())
    }

    /// Counts a key that differed although the target had missed no known write, and names the first few to the operator.
    fn note_difference(&mut self, key: &[u8]) {
        self.findings.differences += 1;
        if self.findings.differences <= DIFFERENCES_SHOWN {
            self.target.observer.note(&format!(
                "the {} differs at the target, and is corrected",
                describe_key(self.database, key)
            ));
        }
    }
}

/// Returns the hash and the expiry time of a key that exists.
fn summary(item: &Item, has_exact_times: bool) -> Result<Option<(u64, Option<u64>)>> {
    let Item::Record(record) = item else { return Ok(None) };
    let expiry = record.expires_at.map(|at| if has_exact_times { at } else { 0 });
    Ok(digest(record, 0)?.map(|digest| (digest, expiry)))
}
