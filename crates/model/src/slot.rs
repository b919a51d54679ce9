//! Hash slots as defined by the Redis Cluster specification: CRC16 (XMODEM) of the key or of its hash tag,
//! modulo 16384.

/// Number of hash slots.
pub const SLOTS: u16 = 16_384;

const POLYNOMIAL: u16 = 0x1021;

/// The number of bytes processed per step.
const STRIDE: usize = 8;

/// `CRC16[k][byte]` is the checksum of `byte` followed by `k` zero bytes.
static CRC16: [[u16; 256]; STRIDE] = crc16_tables();

/// Computes the tables for `crc16`: `tables[k][byte]` is the checksum of `byte` followed by `k` zero bytes.
const fn crc16_tables() -> [[u16; 256]; STRIDE] {
    let mut tables = [[0u16; 256]; STRIDE];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut zeros = 0;
        while zeros < STRIDE {
            let mut bit = 0;
            while bit < 8 {
                crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ POLYNOMIAL };
                bit += 1;
            }
            tables[zeros][byte] = crc;
            zeros += 1;
        }
        byte += 1;
    }
    tables
}

/// Computes CRC16 eight bytes at a time ("slicing", Kounavis and Berry 2005). A CRC is linear, so the
/// checksum of a stride is the XOR of the checksums of its bytes.
fn crc16(bytes: &[u8]) -> u16 {
    // Table `k` has the checksums of a byte that `k` more follow. The CRC so far enters through the first two bytes of
    // a stride.
    let [one, .., eighth] = &CRC16;
    let (strides, rest) = bytes.as_chunks::<STRIDE>();
    let mut crc = 0u16;
    for stride in strides {
        let [first, second, others @ ..] = stride;
        let [high, low] = crc.to_be_bytes();
        crc = eighth[usize::from(first ^ high)] ^ CRC16[STRIDE - 2][usize::from(second ^ low)];
        for (table, byte) in CRC16.iter().rev().skip(2).zip(others) {
            crc ^= table[usize::from(*byte)];
        }
    }
    rest.iter().fold(crc, |crc, byte| (crc << 8) ^ one[usize::from((crc >> 8) as u8 ^ byte)])
}

/// Returns whether `key` contains a `{`. Looks at eight bytes at a time, which the standard library does only for
/// slices that are longer than most keys.
#[inline]
fn has_brace(key: &[u8]) -> bool {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let has_brace = |word: &[u8; 8]| {
        // The XOR turns each brace into a zero byte. Subtracting 1 from each byte then sets a high bit that was clear
        // before only if some byte is zero.
        let differences = u64::from_ne_bytes(*word) ^ (ONES * u64::from(b'{'));
        differences.wrapping_sub(ONES) & !differences & (ONES << 7) != 0
    };

    match key.last_chunk() {
        // The last eight bytes cover the remainder that `as_chunks` leaves out.
        Some(last) => has_brace(last) || key.as_chunks().0.iter().any(has_brace),
        None => key.contains(&b'{'),
    }
}

/// The part of the key that is hashed: the bytes between the first `{` and the next `}`, if it is not empty; else the whole key.
pub fn hashed_part(key: &[u8]) -> &[u8] {
    // This is a fast path, because most keys have no hash tag.
    if !has_brace(key) {
        return key;
    }

    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = key.get(open + 1..)?;
        let close = rest.iter().position(|byte| *byte == b'}')?;
        rest.get(..close)
    });
    tag.filter(|tag| !tag.is_empty()).unwrap_or(key)
}

/// The key's hash slot, below [`SLOTS`].
pub fn slot(key: &[u8]) -> u16 {
    crc16(hashed_part(key)) % SLOTS
}

#[cfg(test)]
mod tests {
    use super::{SLOTS, crc16, hashed_part, slot};

    #[test]
    fn the_test_vectors_of_the_specification_pass() {
        // Redis Cluster specification, appendix: the output of CRC16 for "123456789" is 0x31C3.
        assert_eq!(crc16(b"123456789"), 0x31c3);
        // CLUSTER KEYSLOT of a real server.
        assert_eq!(slot(b"foo"), 12182);
        assert_eq!(slot(b"bar"), 5061);
        assert_eq!(slot(b"hello"), 866);
        assert_eq!(slot(b"somekey"), 11058);
        assert_eq!(slot(b"foo{hash_tag}"), 2515);
        assert_eq!(slot(b""), 0);
    }

    #[test]
    fn the_strided_crc_equals_the_bytewise_crc() {
        let bytewise = |bytes: &[u8]| {
            let fold = |crc: u16, byte: &u8| {
                (0..8).fold(crc ^ (u16::from(*byte) << 8), |crc, _| match crc & 0x8000 {
                    0 => crc << 1,
                    _ => (crc << 1) ^ super::POLYNOMIAL,
                })
            };
            bytes.iter().fold(0, fold)
        };
        let noise: Vec<u8> = (0..200u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        for length in 0..64 {
            for start in 0..(noise.len() - length) {
                let bytes = &noise[start..start + length];
                assert_eq!(crc16(bytes), bytewise(bytes), "{bytes:?}");
            }
        }
    }

    #[test]
    fn hash_tags_are_found_as_specified() {
        assert_eq!(hashed_part(b"{user1000}.following"), b"user1000");
        assert_eq!(hashed_part(b"foo{}{bar}"), b"foo{}{bar}");
        assert_eq!(hashed_part(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hashed_part(b"foo{bar}{zap}"), b"bar");
        assert_eq!(hashed_part(b"foo{bar"), b"foo{bar");
        assert_eq!(hashed_part(b"}foo{bar}"), b"bar");
        assert_eq!(slot(b"{user1000}.following"), slot(b"{user1000}.followers"));
    }

    #[test]
    fn slots_are_in_range_and_spread() {
        let mut seen = vec![false; usize::from(SLOTS)];
        for number in 0..200_000u32 {
            seen[usize::from(slot(format!("key:{number}").as_bytes()))] = true;
        }
        assert!(seen.iter().all(|slot| *slot));
    }
}
