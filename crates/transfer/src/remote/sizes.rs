//! Estimates the sizes of keys before they are read.
//!
//! Redis buffers every reply that it has not sent yet, and counts the buffer towards `maxmemory`. A large pipeline
//! of `DUMP` therefore makes it evict keys, or refuse the writes of its application.

use super::client::Client;
use crate::data::batch::Batch;
use crate::error::Result;
use crate::reply::Reply;

/// The size of the values that are requested at once.
pub(crate) const IN_FLIGHT_BYTES_MAX: u64 = 256 << 10;

/// The number of elements from which the server estimates a collection. Its default of 5 misses large ones.
const SAMPLES: &[u8] = b"1024";

/// The assumed size of an element, if the server does not report sizes.
const ELEMENT_BYTES: u64 = 1 << 10;

/// Sends the command that `push` appends for each key, and returns the replies and refusals.
pub(crate) fn ask_each(
    client: &mut Client,
    namespace: &str,
    keys: &[&[u8]],
    push: impl Fn(&mut Batch, usize, &[u8]),
) -> Result<Vec<Result<Reply, String>>> {
    let mut batch = Batch::default();
    for (index, key) in keys.iter().enumerate() {
        push(&mut batch, index, key);
    }
    client.retry(namespace, |connection| connection.try_each(&batch))
}

/// Returns the approximate size of each key in bytes, which is 0 for a key that does not exist.
pub(crate) fn estimate_sizes(client: &mut Client, namespace: &str, keys: &[&[u8]]) -> Result<Vec<u64>> {
    let usage =
        |batch: &mut Batch, _, key: &[u8]| batch.push(&[b"MEMORY", b"USAGE", key, b"SAMPLES", SAMPLES]);
    let replies: Result<Vec<_>, _> = ask_each(client, namespace, keys, usage)?.into_iter().collect();
    match replies {
        Ok(replies) => Ok(replies.iter().map(|reply| reply.number().unwrap_or(0)).collect()),
        Err(_) => estimate_by_lengths(client, namespace, keys),
    }
}

/// Estimates the size of each key in bytes from its length, with an assumed size for each element of a collection. This
/// needs no `MEMORY`, which some managed services forbid.
fn estimate_by_lengths(client: &mut Client, namespace: &str, keys: &[&[u8]]) -> Result<Vec<u64>> {
    let types = ask_each(client, namespace, keys, |batch, _, key| batch.push(&[b"TYPE", key]))?;
    let measure = |index: usize| -> (&[u8], u64) {
        match types[index].as_ref().map(Reply::bytes).unwrap_or_default() {
            b"list" => (b"LLEN", ELEMENT_BYTES),
            b"set" => (b"SCARD", ELEMENT_BYTES),
            b"zset" => (b"ZCARD", ELEMENT_BYTES),
            b"hash" => (b"HLEN", ELEMENT_BYTES),
            b"stream" => (b"XLEN", ELEMENT_BYTES),
            _ => (b"STRLEN", 1),
        }
    };

    let lengths = ask_each(client, namespace, keys, |batch, index, key| {
        let (length_command, _) = measure(index);
        batch.push(&[length_command, key]);
    })?;

    let size = |(index, length): (usize, &Result<Reply, String>)| match length {
        Ok(length) => {
            let (_, unit_bytes) = measure(index);
            length.number().unwrap_or(0).saturating_mul(unit_bytes)
        }
        // A key of unknown size is requested by itself.
        Err(_) => IN_FLIGHT_BYTES_MAX,
    };
    Ok(lengths.iter().enumerate().map(size).collect())
}
