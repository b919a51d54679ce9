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
        let mut client = Client::connect(endpoint)?;
        // Without an argument, the command accesses no key, and the error shows whether it exists.
        let has_exact_times =
            !refusable(client.ask(&[b"PEXPIRETIME"]))?.is_err_and(|why| why.contains("unknown command"));
        Ok(Fetcher { client, has_exact_times })
    }

    /// Passes each key's index and content to `each`, once and in any order.
    pub(crate) fn fetch(
        &mut self,
        namespace: &Namespace,
        keys: &[&[u8]],
        each: &mut dyn FnMut(usize, Item) -> Result<()>,
    ) -> Result<()> {
        let (time_command, time_base): (&[u8], _) =
            if self.has_exact_times { (b"PEXPIRETIME", 0) } else { (b"PTTL", self.client.time_ms()?) };
        let item = |index: usize, value: Option<MaybeValue>, time: &Reply| {
            let (namespace, key) = (namespace.clone(), keys[index].to_vec());
            let expires_at = time.number().map(|time| time.saturating_add(time_base));
            match value.filter(|_| *time != Reply::Integer(-2)) {
                Some(Ok(value)) if !value.is_void() => {
                    Item::Record(Record { namespace, key, expires_at, value })
                }
                Some(Err(name)) => Item::Unsupported { namespace, kind: format!("type {name}"), key },
                _ => Item::Missing,
            }
        };
        let (mut next, mut large) = (0, Vec::new());
        self.client.retry(namespace, |connection| {
            let mut batch = Batch::default();
            for key in &keys[next..] {
                batch.push(&[b"DUMP", key]);
                batch.push(&[time_command, key]);
            }
            connection.send(&batch)?;
            while next < keys.len() {
                let (value, time) = (refusable(read_dump(connection))?, connection.read()?);
                match value {
                    Ok(value) => each(next, item(next, value, &time))?,
                    Err(_) => large.push(next),
                }
                next += 1;
            }
            Ok(())
        })?;
        for index in large {
            let key = keys[index];
            let read = |connection: &mut Connection| {
                Ok((fetch_large(connection, key)?, connection.call(&[time_command, key])?))
            };
            let (value, time) = self.client.retry(namespace, read).context(describe_key(namespace, key))?;
            each(index, item(index, value, &time))?;
        }
        Ok(())
    }
}

/// Reads the reply to `DUMP`. A refusal means that the key must be read with the commands of its type.
fn read_dump(connection: &mut Connection) -> Result<Option<MaybeValue>> {
    let Some(length) = connection.read_length('$')? else { return Ok(None) };
    let (mut reply, mut payload) = ((&mut connection.stream).take(length + 2), Vec::new());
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
