//! Compresses the replies between clusters with LZ4.
//!
//! ```text
//! reply = 0 · bytes
//!         1 · length of the bytes, 4 little endian · LZ4 block
//! ```

use crate::connection::REPLY_BYTES_MAX;
use bytes::Bytes;
use kvorum_catalog::tasks::spawn_blocking;

const PLAIN: u8 = 0;
const LZ4: u8 = 1;
/// No LZ4 block expands by more than this factor.
const RATIO_MAX: usize = 256;
/// The size from which the work would delay the other tasks of its thread.
const BLOCKING_BYTES_MIN: usize = 64 << 10;

fn compress_now(bytes: &[u8]) -> Bytes {
    let compressed = lz4_flex::block::compress_prepend_size(bytes);
    let parts: [&[u8]; 2] =
        if compressed.len() < bytes.len() { [&[LZ4], &compressed] } else { [&[PLAIN], bytes] };
    parts.concat().into()
}

/// Decodes a plain or LZ4 reply on the current thread. Returns `None` if it is malformed, or states a length that is too
/// large to allocate safely.
fn decompress_now(reply: &Bytes) -> Option<Bytes> {
    match reply.split_first()? {
        (&PLAIN, _) => Some(reply.slice(1..)),
        (&LZ4, rest) => {
            let (length, block) = rest.split_first_chunk()?;
            let length = u32::from_le_bytes(*length) as usize;
            if length > REPLY_BYTES_MAX.min(block.len().saturating_mul(RATIO_MAX)) {
                return None;
            }

            let bytes = lz4_flex::block::decompress(block, length).ok()?;
            (bytes.len() == length).then(|| bytes.into())
        }
        _ => None,
    }
}

async fn run(bytes: Bytes, work: fn(&Bytes) -> Option<Bytes>) -> Option<Bytes> {
    if bytes.len() < BLOCKING_BYTES_MIN {
        return work(&bytes);
    }
    spawn_blocking(move || work(&bytes)).await.ok()?
}

/// Returns `None` only if the node is stopping.
pub(crate) async fn compress(bytes: Bytes) -> Option<Bytes> {
    run(bytes, |bytes| Some(compress_now(bytes))).await
}

/// Returns `None` if the reply is malformed.
pub(crate) async fn decompress(reply: Bytes) -> Option<Bytes> {
    run(reply, decompress_now).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_grows_by_one_byte_at_most() {
        let repetitive = vec![7; 1 << 20];
        for bytes in [&b""[..], b"abc", &repetitive] {
            let reply = compress_now(bytes);
            assert!(reply.len() <= (bytes.len() + 1).min(8 << 10));
            assert_eq!(decompress_now(&reply).unwrap(), bytes);
        }
    }

    #[test]
    fn a_damaged_reply_is_refused_or_keeps_its_length() {
        let bytes = b"order:1 order:2 order:3 order:4 ".repeat(20);
        let reply = compress_now(&bytes);
        for length in 0..reply.len() {
            assert_eq!(decompress_now(&reply.slice(..length)), None);
        }
        for at in 1..reply.len() {
            let mut damaged = reply.to_vec();
            damaged[at] ^= 0xff;
            assert!(decompress_now(&damaged.into()).is_none_or(|found| found.len() == bytes.len()));
        }
    }
}
