//! Keeps reading a backup slowly while its storage is in trouble. A node gives up a client that reads nothing for a
//! minute, because that client may be gone.

use super::stream::ChunkReader;
use bytes::Bytes;
use std::io::{BufRead, BufReader, Read};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// At this rate the buffers of a socket drain within that minute, and `CHUNKS_MAX` lasts for over eight minutes.
const CHUNK_BYTES: u64 = 256 << 10;
const CHUNK_EVERY: Duration = Duration::from_secs(2);
const CHUNKS_MAX: usize = 256;

/// Wraps a backup stream in a thread that reads a chunk on demand, and otherwise one every few seconds into a bounded
/// queue. This keeps the node from dropping the connection while the caller waits for a slow storage.
pub(super) fn read_ahead(mut input: impl Read + Send + 'static) -> impl BufRead {
    let (request_chunk, requests) = mpsc::sync_channel(1);
    let (chunk_sender, chunks) = mpsc::sync_channel(CHUNKS_MAX);

    std::thread::spawn(move || {
        while requests.recv_timeout(CHUNK_EVERY) != Err(RecvTimeoutError::Disconnected) {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
            let read =
                (&mut input).take(CHUNK_BYTES).read_to_end(&mut chunk).map_err(|error| error.to_string());
            if read == Ok(0) || chunk_sender.send(read.map(|_| Bytes::from(chunk))).is_err() {
                return;
            }
        }
    });

    BufReader::new(ChunkReader::new(std::iter::from_fn(move || {
        chunks.try_recv().ok().or_else(|| {
            // This fails if a request is waiting already, or the input has ended.
            _ = request_chunk.try_send(());
            chunks.recv().ok()
        })
    })))
}
