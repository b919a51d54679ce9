//! Checksums of tables and blob files: XXH3 (<https://github.com/Cyan4973/xxHash/blob/dev/doc/xxhash_spec.md>), 64 bits for a block, 128 for a
//! whole file.

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// Computes the checksum of a block. It covers the file id and offset as well as the bytes, so a misdirected
/// read is detected as reliably as a flipped bit.
pub(crate) fn block_checksum(file_id: u64, offset: u64, bytes: &[u8]) -> u64 {
    let mut location = [0; 16];
    let (id_bytes, offset_bytes) = location.split_at_mut(8);
    id_bytes.copy_from_slice(&file_id.to_le_bytes());
    offset_bytes.copy_from_slice(&offset.to_le_bytes());
    xxh3_64(bytes).wrapping_add(xxh3_64(&location))
}

/// Hashes a key. Hot objects, memtables, filters and in-block hash buckets use this hash. Callers need it for
/// [`Store::prefetch`](crate::Store::prefetch).
#[inline]
pub fn key_hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

/// Computes the hash of a whole file while it is written or read sequentially.
pub(crate) struct FileHasher(Box<Xxh3>);

impl FileHasher {
    pub(crate) fn new() -> FileHasher {
        FileHasher(Box::new(Xxh3::new()))
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(crate) fn finish(&self) -> u128 {
        self.0.digest128()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_checksum_covers_the_file_id_and_the_offset() {
        let here = block_checksum(7, 4096, b"bytes");
        assert_ne!(here, block_checksum(7, 4096, b"bytez"));
        assert_ne!(here, block_checksum(8, 4096, b"bytes"));
        assert_ne!(here, block_checksum(7, 8192, b"bytes"));
        assert_ne!(block_checksum(1, 2, b""), block_checksum(2, 1, b""));
    }

    #[test]
    fn a_file_hash_does_not_depend_on_the_chunk_size() {
        let bytes: Vec<u8> = (0..10_000u32).map(|i| (i % 251) as u8).collect();
        let mut whole = FileHasher::new();
        whole.update(&bytes);
        let mut pieces = FileHasher::new();
        bytes.chunks(77).for_each(|piece| pieces.update(piece));
        assert_eq!(whole.finish(), pieces.finish());
    }
}
