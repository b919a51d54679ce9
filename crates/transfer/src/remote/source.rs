//! Reads keys from a server that is in use, without filling its memory, and finds out why a key is missing.

use super::connection::{Connection, Endpoint, refusable};
use super::fetch::Fetcher;
use super::fetch_large::fetch_in_pages;
use super::sizes::{IN_FLIGHT_BYTES_MAX, ask_each, estimate_sizes};
use super::throttle::Throttle;
use crate::clock;
use crate::data::batch::Batch;
use crate::data::payload::MaybeValue;
use crate::data::record::{Item, Namespace, describe_key};
use crate::data::split::split_by_size;
use crate::error::{Error, Result};
use crate::reply::Reply;

/// Larger keys of Redis are read in pages, because it does nothing else during a `DUMP`.
const DUMP_BYTES_MAX: u64 = 8 << 20;

/// The limit for the `DUMP` of a key that has changed during each of `PAGED_ATTEMPTS` reads.
const BUSY_DUMP_BYTES_MAX: u64 = 64 << 20;
const PAGED_ATTEMPTS: u32 = 3;

/// A `DUMP` needs up to this many times the size of its key: for the payload as it grows, and for the reply.
const DUMP_MEMORY_FACTOR: u64 = 4;

/// A missing key counts as expired if its time to live was due to end within this time.
const EXPIRY_MARGIN_MS: u64 = 1000;

/// A callback that receives the index and the content of each key.
type Each<'e> = &'e mut dyn FnMut(usize, Item) -> Result<()>;

pub(crate) struct SourceReader {
    pub(crate) fetcher: Fetcher,
    /// Kvorum limits the memory for replies by itself, and never evicts keys because of them.
    pub(super) is_redis: bool,
    reports_deletions: bool,
    throttle: Throttle,
    /// The number of the server's expirations that precede this reader or have explained a missing key.
    /// `None` if the server's statistics do not count each expiration as it happens.
    used_expirations: Option<u64>,
}

impl SourceReader {
    pub(crate) fn new(
        fetcher: Fetcher,
        is_redis: bool,
        reports_deletions: bool,
        bytes_per_second: Option<u64>,
    ) -> Result<SourceReader> {
        let throttle = Throttle::new(bytes_per_second);
        let reports_deletions = reports_deletions || is_redis;
        let mut reader =
            SourceReader { fetcher, is_redis, reports_deletions, throttle, used_expirations: None };
        reader.used_expirations = reader.count_expirations()?;
        Ok(reader)
    }

    /// Continues with another node of the same cluster.
    pub(super) fn connect(&mut self, node: &Endpoint) -> Result<()> {
        self.fetcher = Fetcher::connect(node)?;
        self.used_expirations = self.count_expirations()?;
        Ok(())
    }

    /// Returns how many keys and fields the server has expired, or `None` unless it is a Redis primary.
    fn count_expirations(&mut self) -> Result<Option<u64>> {
        if !self.is_redis {
            return Ok(None);
        }

        let info = self.fetcher.client.info("default")?;
        let counters = ["expired_keys", "expired_subkeys", "expired_fields"];
        Ok((info.get("role") == "master").then(|| counters.iter().map(|name| info.number(name)).sum()))
    }

    /// Passes each key to `each`. If deletions are reported, a key that is gone although it cannot have expired becomes
    /// an [`Item::Invalid`] instead of a missing one.
    pub(super) fn read(&mut self, namespace: &Namespace, keys: &[&[u8]], each: Each<'_>) -> Result<()> {
        if !self.reports_deletions {
            return self.read_bounded(namespace, keys, each);
        }

        let began = clock::now();
        let client = &mut self.fetcher.client;
        let lifetimes = ask_each(client, namespace, keys, |batch, _, key| batch.push(&[b"PTTL", key]))?;

        let mut missing = Vec::new();
        self.read_bounded(namespace, keys, &mut |index, item| match item {
            Item::Missing => {
                missing.push((index, began.elapsed().as_millis() as u64));
                Ok(())
            }
            item => each(index, item),
        })?;

        let expirations = if missing.is_empty() { None } else { self.count_expirations()? };
        for (index, elapsed_ms) in missing {
            let has_expired = match &lifetimes[index] {
                // `PTTL` returns -1 for a key without a time to live.
                Ok(Reply::Integer(-1)) => false,
                Ok(Reply::Integer(ms @ 0..)) => ms.cast_unsigned() <= elapsed_ms + EXPIRY_MARGIN_MS,
                // The key was gone before its time to live could be read. It counts as expired if the server has
                // counted an expiration that has not yet explained another missing key.
                _ => self.attribute_to_expiration(expirations),
            };
            let vanished = || {
                let key = describe_key(namespace, keys[index]);
                Item::Invalid(format!("{key}: the source evicted or deleted it before it was read"))
            };
            each(index, if has_expired { Item::Missing } else { vanished() })?;
        }
        Ok(())
    }

    /// Returns whether the server, which has counted `expirations`, may have expired one more missing key, and if so
    /// uses up one of these expirations. Without such a count, any missing key may have expired.
    fn attribute_to_expiration(&mut self, expirations: Option<u64>) -> bool {
        let (Some(used), Some(expirations)) = (&mut self.used_expirations, expirations) else { return true };
        let is_available = *used < expirations;
        *used += u64::from(is_available);
        is_available
    }

    pub(crate) fn set_rate(&mut self, bytes_per_second: Option<u64>) {
        self.throttle = Throttle::new(bytes_per_second);
    }

    fn read_bounded(&mut self, namespace: &Namespace, keys: &[&[u8]], each: Each<'_>) -> Result<()> {
        if !self.is_redis && self.throttle.bytes_per_second.is_none() {
            return self.fetcher.fetch(namespace, keys, each);
        }

        let sizes = estimate_sizes(&mut self.fetcher.client, namespace, keys)?;
        self.read_sized(namespace, keys, &sizes, each)
    }

    /// Reads keys in groups whose estimated `sizes` add up to little, so that the replies cannot fill the server's
    /// memory. `each` receives a key's index in `keys`. Unlike `read`, this does not ask why a key is missing.
    pub(crate) fn read_sized(
        &mut self,
        namespace: &Namespace,
        keys: &[&[u8]],
        sizes: &[u64],
        each: Each<'_>,
    ) -> Result<()> {
        for part in split_by_size((0..keys.len()).collect(), |index| sizes[*index], IN_FLIGHT_BYTES_MAX) {
            match part[..] {
                [index] if self.is_redis && sizes[index] > IN_FLIGHT_BYTES_MAX => {
                    self.read_large(namespace, keys[index], sizes[index], &mut |_, item| each(index, item))?;
                }
                _ => {
                    let keys: Vec<_> = part.iter().map(|index| keys[*index]).collect();
                    self.dump(namespace, &keys, &mut |index, item| each(part[index], item))?;
                }
            }
        }
        Ok(())
    }

    fn dump(&mut self, namespace: &Namespace, keys: &[&[u8]], each: Each<'_>) -> Result<()> {
        let mut bytes = 0;
        self.fetcher.fetch(namespace, keys, &mut |index, item| {
            bytes += item.bytes();
            each(index, item)
        })?;
        self.throttle.wait(bytes);
        Ok(())
    }

    /// Reads a key of about `bytes` from a Redis without exhausting its memory or blocking it for long: with `DUMP` if
    /// that is cheap, and otherwise in pages. A key that keeps changing is dumped up to a higher limit, and beyond that
    /// passed on as an invalid item.
    fn read_large(&mut self, namespace: &Namespace, key: &[u8], bytes: u64, each: Each<'_>) -> Result<()> {
        let memory = self.fetcher.client.info("memory")?;
        // At least half of the free memory is left to the application.
        let affordable_bytes = match memory.number("maxmemory") {
            0 => u64::MAX,
            limit => limit.saturating_sub(memory.number("used_memory")) / 2 / DUMP_MEMORY_FACTOR,
        };
        if bytes <= affordable_bytes.min(DUMP_BYTES_MAX) {
            return self.dump(namespace, &[key], each);
        }

        // A read in pages is refused if the key changes meanwhile.
        let mut why = String::new();
        for _ in 0..PAGED_ATTEMPTS {
            let mut read =
                |connection: &mut Connection| read_unchanged(connection, key, bytes, &mut self.throttle);
            match refusable(self.fetcher.fetch_with(namespace, key, &mut read))? {
                Ok(item) => return each(0, item),
                Err(refusal) => why = refusal,
            }
        }

        if bytes <= affordable_bytes.min(BUSY_DUMP_BYTES_MAX) {
            return self.dump(namespace, &[key], each);
        }

        let advice = "stop its writes, or use `kvorum migrate`";
        let key = describe_key(namespace, key);
        each(
            0,
            Item::Invalid(format!("{key}: {why}, and reading it at once could harm the source: {advice}")),
        )
    }
}

/// Reads a key of about `bytes` in pages, and refuses the result if the key was written meanwhile.
fn read_unchanged(
    connection: &mut Connection,
    key: &[u8],
    bytes: u64,
    throttle: &mut Throttle,
) -> Result<Option<MaybeValue>> {
    // For a user who may not use transactions, only a change of the length is detected.
    let is_watched = refusable(connection.call(&[b"WATCH", key]))?.is_ok();
    let value = fetch_in_pages(connection, key, bytes, &mut |bytes| throttle.wait(bytes))?;

    // An empty transaction is aborted, with a nil reply, if the watched key has changed.
    let mut check = Batch::of(&[b"MULTI"]);
    check.push(&[b"EXEC"]);
    if is_watched && connection.pipeline(&check)?.last() == Some(&Reply::Nil) {
        return Err(Error::Refused("it kept changing while it was read".to_owned()));
    }
    Ok(value)
}
