//! Reads whole keys from a server.

use super::client::Client;
use super::connection::{Connection, Endpoint, refusable};
use super::fetch_large::fetch_large;
use crate::data::batch::Batch;
use crate::data::payload::{MaybeValue, from_payload};
use crate::data::record::{Item, Namespace, Record, describe_key};
use crate::data::value::STRING_BYTES_MAX;
use crate::error::{Context as _, Error, Result};
use crate::reply::Reply;
use std::io::{self, Read as _};

pub(crate) struct Fetcher {
    pub(crate) client: Client,
    /// Whether the server has `PEXPIRETIME`, which came with Redis 7.0.
    pub(crate) has_exact_times: bool,
}

impl Fetcher {
    pub(crate) fn connect(endpoint: &Endpoint) -> Result<Fetcher> {
        Fetcher::over(Client::connect(endpoint)?)
    }

    pub(crate) fn over(mut client: Client) -> Result<Fetcher> {
        // Without an argument, the command accesses no key, and the error shows whether it exists.
        let has_exact_times =
            !refusable(client.ask(&[b"PEXPIRETIME"]))?.is_err_and(|why| why.contains("unknown command"));
        Ok(Fetcher { client, has_exact_times })
    }

    /// Passes each key's index and content to `each`, once and in any order. Keys are read with `DUMP`, or with the
    /// commands of their type where that is refused or cannot be decoded.
    pub(crate) fn fetch(
        &mut self,
        namespace: &Namespace,
        keys: &[&[u8]],
        each: &mut dyn FnMut(usize, Item) -> Result<()>,
    ) -> Result<()> {
        let (time_command, time_base) = self.time_command()?;
        let mut next = 0;
        let mut undumpable = Vec::new();

        // A retry continues at `next`, so that no key is passed on twice.
        self.client.retry(namespace, |connection| {
            let mut batch = Batch::default();
            for key in &keys[next..] {
                batch.push(&[b"DUMP", key]);
                batch.push(&[time_command, key]);
            }
            connection.send(&batch)?;

            while next < keys.len() {
                let value = refusable(read_dump(connection))?;
                let time = connection.read()?;
                match value {
                    Ok(value) => each(next, to_item(namespace, keys[next], value, &time, time_base))?,
                    Err(_) => undumpable.push(next),
                }
                next += 1;
            }
            Ok(())
        })?;

        for index in undumpable {
            let key = keys[index];
            let item = match self.fetch_with(namespace, key, &mut |connection| fetch_large(connection, key)) {
                // Adding context would turn a redirect into a permanent failure.
                Err(error @ Error::Moved(_)) => return Err(error),
                other => other.context(describe_key(namespace, key))?,
            };
            each(index, item)?;
        }
        Ok(())
    }

    /// Reads one key, whose value `read` returns.
    pub(super) fn fetch_with(
        &mut self,
        namespace: &Namespace,
        key: &[u8],
        read: &mut dyn FnMut(&mut Connection) -> Result<Option<MaybeValue>>,
    ) -> Result<Item> {
        let value = self.client.retry(namespace, read)?;
        let (time_command, time_base) = self.time_command()?;
        let time = self.client.call(namespace, &[time_command, key])?;
        Ok(to_item(namespace, key, value, &time, time_base))
    }

    /// Returns the command for the expiry time of a key, and the time from which its replies count.
    fn time_command(&mut self) -> Result<(&'static [u8], u64)> {
        Ok(if self.has_exact_times { (b"PEXPIRETIME", 0) } else { (b"PTTL", self.client.time_ms()?) })
    }
}

/// Combines a key's value with `time`, the reply to `PTTL` or `PEXPIRETIME`, which counts from `time_base`. The key is
/// missing if it has no value, or if that reply is -2 because the key has disappeared since.
fn to_item(
    namespace: &Namespace,
    key: &[u8],
    value: Option<MaybeValue>,
    time: &Reply,
    time_base: u64,
) -> Item {
    let namespace = namespace.clone();
    let key = key.to_vec();
    let expires_at = time.number().map(|time| time.saturating_add(time_base));
    match value.filter(|_| *time != Reply::Integer(-2)) {
        Some(Ok(value)) if !value.is_void() => Item::Record(Record { namespace, key, expires_at, value }),
        Some(Err(name)) => Item::Unsupported { namespace, kind: format!("type {name}"), key: Some(key) },
        _ => Item::Missing,
    }
}

/// Reads the reply to `DUMP`, which is `None` for a missing key. A refusal means that the key must be read with the
/// commands of its type.
fn read_dump(connection: &mut Connection) -> Result<Option<MaybeValue>> {
    let Some(length) = connection.read_length('$')? else { return Ok(None) };
    let mut reply = (&mut connection.stream).take(length + 2);
    let mut payload = Vec::new();
    // A payload that is too large is still consumed, so that the next reply can be read. It is refused below.
    let fits = length <= STRING_BYTES_MAX as u64;
    let read = if fits {
        reply.read_to_end(&mut payload).map(drop)
    } else {
        io::copy(&mut reply, &mut io::sink()).map(drop)
    };

    if reply.limit() > 0 {
        return Err(connection.lost(&read.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into())));
    }

    let payload =
        payload.strip_suffix(b"\r\n").ok_or_else(|| Error::Refused("the payload is too large".to_owned()))?;
    from_payload(payload).map(Some)
}
