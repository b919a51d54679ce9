//! Compares records with the keys of a server.

use super::connection::Endpoint;
use super::fetch::Fetcher;
use crate::clock;
use crate::data::digest::digest;
use crate::data::recent::key_hash;
use crate::data::record::{Item, Record, describe_key};
use crate::error::{Result, fail};
use std::collections::BTreeMap;

const BATCH_KEYS: usize = 500;
const BATCH_BYTES: u64 = 1 << 20;
const DIFFERENCES_MAX: usize = 200_000;

/// Data that expires within this time is ignored, because the clocks of two servers differ.
const MARGIN_MS: u64 = 1000;

pub(crate) struct Comparer {
    fetcher: Fetcher,
    has_exact_times: bool,
    pending: Vec<Record>,
    bytes: u64,
    compared: u64,
    /// A later record of the same key replaces an earlier one, and so can resolve a difference.
    differences: BTreeMap<u128, String>,
}

impl Comparer {
    /// Without `has_exact_times`, only the presence of a key's expiry time is compared.
    pub(crate) fn connect(endpoint: &Endpoint, has_exact_times: bool) -> Result<Comparer> {
        let fetcher = Fetcher::connect(endpoint)?;
        Ok(Comparer {
            fetcher,
            has_exact_times,
            pending: Vec::new(),
            bytes: 0,
            compared: 0,
            differences: BTreeMap::new(),
        })
    }

    /// Queues a record for comparison. The queued ones are compared first if they fill a batch or are in another
    /// namespace.
    pub(crate) fn push(&mut self, record: Record) -> Result<()> {
        let is_other_namespace =
            self.pending.first().is_some_and(|first| first.namespace != record.namespace);
        if is_other_namespace || self.pending.len() == BATCH_KEYS || self.bytes >= BATCH_BYTES {
            self.flush()?;
        }

        self.bytes += record.value.bytes();
        self.pending.push(record);
        Ok(())
    }

    /// Compares the queued records with the server's keys, and remembers those that differ or are missing. Records that
    /// are about to expire are ignored. Fails early if there are too many differences.
    pub(crate) fn flush(&mut self) -> Result<()> {
        let records = std::mem::take(&mut self.pending);
        let Some(namespace) = records.first().map(|first| &first.namespace) else { return Ok(()) };
        let keys: Vec<&[u8]> = records.iter().map(|record| record.key.as_slice()).collect();

        let began = clock::now();
        let began_ms = self.fetcher.client.time_ms()?;
        self.fetcher.fetch(namespace, &keys, &mut |index, found| {
            // Both values are judged as they will be shortly after now, because the clocks of two servers differ.
            let time_ms = began_ms + began.elapsed().as_millis() as u64 + MARGIN_MS;
            let summary = |record: &Record| -> Result<_> {
                let expiry = record.expires_at.map(|at| if self.has_exact_times { at } else { 0 });
                Ok(digest(record, time_ms)?.map(|digest| (digest, expiry)))
            };

            let expected = summary(&records[index])?;
            let found = if let Item::Record(record) = &found { summary(record)? } else { None };
            self.compared += u64::from(expected.is_some());

            // A later record of the same key replaces an earlier one, and so can resolve a difference.
            let hash = key_hash(namespace, keys[index]);
            if expected.is_none() || expected == found {
                self.differences.remove(&hash);
            } else {
                self.differences.insert(hash, describe_key(namespace, keys[index]));
            }
            Ok(())
        })?;

        self.bytes = 0;
        if self.differences.len() > DIFFERENCES_MAX { self.fail_if_any_differ() } else { Ok(()) }
    }

    fn fail_if_any_differ(&self) -> Result<()> {
        let Some(example) = self.differences.values().next() else { return Ok(()) };
        fail!(
            "{} of {} keys differ or are missing at the target, for example the {example}",
            self.differences.len(),
            self.compared
        )
    }

    /// Returns the number of records that have not expired, or fails if any differ.
    pub(crate) fn finish(mut self) -> Result<u64> {
        self.flush()?;
        self.fail_if_any_differ().map(|()| self.compared)
    }
}
