//! The read buffer of a connection. Frames are split off without copying, so they share its memory.

use bytes::BytesMut;

/// The minimum and maximum space reserved for one read. The body length in a header never causes more to be
/// allocated before the bytes arrive.
const READ_BYTES_MIN: usize = 64 << 10;
const READ_BYTES_MAX: usize = 1 << 20;

/// A buffer keeps being filled while it has this many free bytes, since frames still in use prevent its
/// memory from being reused.
const READ_BYTES_LEFT: usize = 16 << 10;

/// A buffer larger than this is replaced once a frame has been split off it.
const KEPT_BYTES_MAX: usize = 4 * READ_BYTES_MIN;

/// Holds the bytes that have been read but do not form a complete frame yet.
pub(super) struct ReadBuffer {
    bytes: BytesMut,
    /// The size of the allocation that backs `bytes`. Even a few remaining bytes keep all of it alive.
    allocated_bytes: usize,
}

impl ReadBuffer {
    pub(super) fn new() -> ReadBuffer {
        ReadBuffer { bytes: BytesMut::with_capacity(READ_BYTES_MIN), allocated_bytes: READ_BYTES_MIN }
    }

    /// Returns the buffer, for splitting frames off its front and reading into its end.
    pub(super) fn bytes(&mut self) -> &mut BytesMut {
        &mut self.bytes
    }

    /// Reserves space for some of the `wanted_bytes` that the next frame is missing. Releases the memory of a
    /// large frame that has been split off.
    pub(super) fn make_space(&mut self, wanted_bytes: usize) {
        // Splitting a frame off the front reduces the capacity, but the rest keeps the whole allocation alive.
        let is_split = self.bytes.capacity() < self.allocated_bytes;
        if is_split && self.allocated_bytes > KEPT_BYTES_MAX {
            let unread = std::mem::take(&mut self.bytes);
            self.bytes = BytesMut::with_capacity(READ_BYTES_MIN.max(unread.len()));
            self.bytes.extend_from_slice(&unread);
            self.allocated_bytes = self.bytes.capacity();
        }

        if self.bytes.capacity() - self.bytes.len() < wanted_bytes.max(READ_BYTES_LEFT) {
            self.bytes.reserve(wanted_bytes.clamp(READ_BYTES_MIN, READ_BYTES_MAX));
            self.allocated_bytes = self.bytes.capacity();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: a few bytes left after a 10 MiB frame kept all of its memory alive for the lifetime
    /// of the connection.
    #[test]
    fn a_long_frame_leaves_no_memory_behind() {
        let (mut buffer, mut missing) = (ReadBuffer::new(), 10 << 20);
        while missing > 0 {
            buffer.make_space(missing);
            let bytes = buffer.bytes();
            let read = missing.min(bytes.capacity() - bytes.len());
            bytes.resize(bytes.len() + read, 7);
            missing -= read;
        }
        buffer.bytes().extend_from_slice(b"next");
        let frame = buffer.bytes().split_to(10 << 20).freeze();
        assert!(!frame.is_unique(), "the buffer shares the frame's memory");
        buffer.make_space(24);
        assert!(frame.is_unique());
        assert_eq!(buffer.bytes()[..], b"next"[..]);
        assert_eq!(buffer.allocated_bytes, READ_BYTES_MIN);
    }

    /// Short frames reuse the same memory.
    #[test]
    fn short_frames_reuse_the_buffer() {
        let mut buffer = ReadBuffer::new();
        let begin = buffer.bytes().as_ptr();
        for _ in 0..100 {
            buffer.make_space(24);
            buffer.bytes().resize(READ_BYTES_MIN / 2, 7);
            drop(buffer.bytes().split_to(READ_BYTES_MIN / 2));
        }
        buffer.make_space(24);
        assert_eq!(buffer.bytes().as_ptr(), begin);
    }
}
