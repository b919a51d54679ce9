//! Reads an object in parallel ranges, so that a failed request repeats little.

use super::client::{Client, PART_BYTES, PARTS_AT_ONCE, RequestError};
use super::files::FileId;
use bytes::Bytes;
use kvorum_node::operations::pause_after;
use std::collections::VecDeque;

/// Returns the contents of an object of `bytes` bytes, range by range and in order. Up to `PARTS_AT_ONCE` ranges are read
/// at a time, each on its own thread. A pause before each request keeps the rate within `bytes_per_second`.
#[expect(clippy::disallowed_methods, reason = "the pause is the rate limit")]
pub(super) fn read_object(
    client: &Client,
    id: FileId,
    bytes: u64,
    bytes_per_second: u64,
) -> impl Iterator<Item = Result<Bytes, RequestError>> {
    let mut requests = (0..bytes).step_by(PART_BYTES as usize).map(move |start| {
        let client = client.clone();
        let length = PART_BYTES.min(bytes - start);
        std::thread::sleep(pause_after(length, bytes_per_second));
        std::thread::spawn(move || read_range(&client, &id.name(), start, length))
    });

    let mut running = VecDeque::new();
    std::iter::from_fn(move || {
        running.extend(requests.by_ref().take(PARTS_AT_ONCE - running.len()));
        let joined = running.pop_front()?.join();
        Some(joined.unwrap_or_else(|_| Err(client.broken("GET", &id.name(), "its thread has crashed"))))
    })
}

fn read_range(client: &Client, name: &str, start: u64, length: u64) -> Result<Bytes, RequestError> {
    let body = client.get(name, Some(&(start..start + length)))?.body;
    if body.len() as u64 != length {
        return Err(client.broken(
            "GET",
            name,
            &format!("a range has {} bytes instead of {length}", body.len()),
        ));
    }
    Ok(body)
}
