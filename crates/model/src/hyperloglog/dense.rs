//! The dense encoding: consecutive registers of 6 bits, filling each byte from its lowest bit:
//!
//! ```text
//! byte 0    byte 1    byte 2
//! 11000000  22221111  33333322   the registers whose bits these are, highest bit on the left
//! ```

use super::{REGISTERS, Registers};

const BITS: usize = 6;
const MASK: u16 = (1 << BITS) - 1;

/// The total size of the registers in bytes.
pub(super) const BYTES: usize = REGISTERS * BITS / 8;

/// Unpacks the dense encoding, in which three bytes hold four registers of 6 bits, into one byte per register.
pub(super) fn registers(body: &[u8]) -> Registers {
    let mut all = [0; REGISTERS];
    let (groups, _) = body.as_chunks::<3>();
    for (four, [low, middle, high]) in all.as_chunks_mut::<4>().0.iter_mut().zip(groups) {
        let mask = MASK as u8;
        *four = [low & mask, (low >> 6 | middle << 2) & mask, (middle >> 4 | high << 4) & mask, high >> 2];
    }
    all
}

pub(super) fn from_registers(all: &Registers) -> Vec<u8> {
    let (fours, _) = all.as_chunks::<4>();
    fours.iter().flat_map(|[a, b, c, d]| [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]).collect()
}

/// Raises a register to `rank`. Returns whether it was lower. A register has 6 bits and may span two bytes, so it is
/// changed within a little-endian pair of bytes. The last byte has no successor.
pub(super) fn raise(body: &mut [u8], register: usize, rank: u8) -> bool {
    let first = register * BITS / 8;
    let shift = register * BITS % 8;
    let bytes = body.get_mut(first..).unwrap_or_default();
    let pair = match bytes {
        [low, high, ..] => u16::from_le_bytes([*low, *high]),
        [low] => u16::from(*low),
        [] => return false,
    };

    let rank = u16::from(rank);
    if pair >> shift & MASK >= rank {
        return false;
    }

    let changed = (pair & !(MASK << shift) | rank << shift).to_le_bytes();
    for (byte, new) in bytes.iter_mut().zip(changed) {
        *byte = new;
    }
    true
}
