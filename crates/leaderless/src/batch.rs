//! Batching of many requests, or many responses, into one frame. Each part carries the number that the
//! coordinator assigned to its client request. Rare or large requests (digests, lists) use separate transport
//! calls instead.

use bytes::{Buf, BufMut, Bytes, BytesMut};

const REQUESTS: u8 = 0;
const RESPONSES: u8 = 1;

/// The size of the header before each request or response, which holds its number and length.
const HEAD_BYTES: usize = 12;

/// A decoded batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PeerBatch {
    /// A batch of requests.
    Requests(BatchParts),
    /// A batch of responses. An empty response means that the request was refused.
    Responses(BatchParts),
}

/// An iterator over the parts of a batch, yielding each one's request number and bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BatchParts(Bytes);

/// A batch under construction.
#[derive(Debug)]
pub(super) struct BatchBuilder(BytesMut);

impl BatchBuilder {
    pub(super) fn asks() -> BatchBuilder {
        BatchBuilder::of(REQUESTS)
    }

    pub(super) fn answers() -> BatchBuilder {
        BatchBuilder::of(RESPONSES)
    }

    fn of(kind: u8) -> BatchBuilder {
        let mut bytes = BytesMut::with_capacity(256);
        bytes.put_u8(kind);
        BatchBuilder(bytes)
    }

    pub(super) fn put(&mut self, number: u64, part: &[u8]) {
        self.0.reserve(HEAD_BYTES + part.len());
        self.0.put_u64_le(number);
        self.0.put_u32_le(u32::try_from(part.len()).unwrap_or(u32::MAX));
        self.0.put_slice(part);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.len() <= 1
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    pub(super) fn finish(self) -> Bytes {
        self.0.freeze()
    }
}

/// Decodes a batch, or returns `None` if the bytes are not one. Truncated parts are detected only during
/// iteration.
pub(crate) fn read(mut from: Bytes) -> Option<PeerBatch> {
    match from.try_get_u8().ok()? {
        REQUESTS => Some(PeerBatch::Requests(BatchParts(from))),
        RESPONSES => Some(PeerBatch::Responses(BatchParts(from))),
        _ => None,
    }
}

/// Iteration stops at the first truncated part.
impl Iterator for BatchParts {
    type Item = (u64, Bytes);

    fn next(&mut self) -> Option<(u64, Bytes)> {
        let number = self.0.try_get_u64_le().ok()?;
        let length = self.0.try_get_u32_le().ok()? as usize;
        if length > self.0.len() {
            self.0.clear();
            return None;
        }
        Some((number, self.0.split_to(length)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn some() -> Bytes {
        let mut builder = BatchBuilder::answers();
        assert!(builder.is_empty());
        builder.put(7, b"one");
        builder.put(u64::MAX, b"");
        builder.put(8, b"three");
        assert!(!builder.is_empty() && builder.bytes() == 1 + 3 * HEAD_BYTES + 8);
        builder.finish()
    }

    fn parts(message: Bytes) -> Vec<(u64, Bytes)> {
        match read(message) {
            Some(PeerBatch::Requests(parts) | PeerBatch::Responses(parts)) => parts.collect(),
            None => Vec::new(),
        }
    }

    #[test]
    fn batch_parts_round_trip_in_order_and_truncated_ones_are_skipped() {
        let all = [(7, "one".into()), (u64::MAX, Bytes::new()), (8, "three".into())];
        assert_eq!(parts(some()), all);
        for end in 0..some().len() {
            let complete = parts(some().slice(..end));
            assert!(complete.len() < 3 && all.starts_with(&complete));
        }
        assert!(matches!(read(BatchBuilder::asks().finish()), Some(PeerBatch::Requests(_))));
        assert_eq!(read(Bytes::from_static(&[2])), None);
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let length = bytes.len();
            let read: usize = parts(bytes.into()).iter().map(|(_, part)| part.len() + HEAD_BYTES).sum();
            prop_assert!(read <= length);
        }
    }
}
