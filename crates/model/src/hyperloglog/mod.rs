//! HyperLogLogs in Redis' own format, so that Redis and Kvorum can read each other's values.
//!
//! ```text
//! "HYLL" 4 · encoding 1 · unused 3 · count 8 · registers
//! ```
//!
//! - Encoding: 0 is [`dense`], with 16,384 registers of 6 bits; 1 is [`sparse`], with runs of equal
//!   registers.
//! - Count: the cached estimate, little-endian. It is invalid if its highest bit is set.

mod dense;
mod estimate;
mod recent_counts;
mod sparse;

use crate::murmur::murmur_64a;
use bytes::Bytes;
use sparse::Raised;

/// The seed with which Redis hashes the elements.
const HASH_SEED: u64 = 0xadc8_3b19;

/// The number of bits of an element's hash that select its register.
const REGISTER_BITS: u32 = 14;
/// Number of registers.
pub(crate) const REGISTERS: usize = 1 << REGISTER_BITS;
/// The maximum value of a register, reached when all remaining hash bits are zero.
const RANK_MAX: u32 = u64::BITS - REGISTER_BITS + 1;

const HEADER_BYTES: usize = 16;
const ENCODING_AT: usize = 4;
/// The bit in the header's last byte that marks the cached count as invalid.
const STALE: u8 = 0x80;

/// The maximum size of a sparse value, including the header: the default of Redis' `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3_000;

/// All registers, one per byte.
pub(crate) type Registers = [u8; REGISTERS];

/// The reason why a string cannot be used as a HyperLogLog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The value is not a HyperLogLog.
    Foreign,
    /// The run lengths of a sparse HyperLogLog do not add up to the number of registers.
    Damaged,
}

/// How registers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// Each register is stored individually.
    Dense,
    /// Registers are run-length encoded.
    Sparse,
}

/// A mutable HyperLogLog.
#[derive(Debug, Clone)]
pub(crate) struct HyperLogLog {
    header: [u8; HEADER_BYTES],
    encoding: Encoding,
    body: Vec<u8>,
}

impl HyperLogLog {
    /// Creates an empty HyperLogLog.
    pub(crate) fn new() -> HyperLogLog {
        let header = *b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0";
        HyperLogLog { header, encoding: Encoding::Sparse, body: sparse::empty() }
    }

    /// Reads the HyperLogLog that a string holds. The run lengths of the sparse encoding are not validated
    /// yet.
    pub(crate) fn read(value: &[u8]) -> Result<HyperLogLog, Fault> {
        let (header, body) = value.split_first_chunk::<HEADER_BYTES>().ok_or(Fault::Foreign)?;
        let encoding = match header {
            [b'H', b'Y', b'L', b'L', 0, ..] if body.len() == dense::BYTES => Encoding::Dense,
            [b'H', b'Y', b'L', b'L', 1, ..] => Encoding::Sparse,
            _ => return Err(Fault::Foreign),
        };
        Ok(HyperLogLog { header: *header, encoding, body: body.to_vec() })
    }

    /// Serializes the HyperLogLog after a change, marking the cached count as invalid.
    pub(crate) fn changed(mut self) -> Bytes {
        if let Some(last) = self.header.last_mut() {
            *last |= STALE;
        }
        self.unchanged()
    }

    /// Serializes the HyperLogLog, keeping the cached count.
    pub(crate) fn unchanged(self) -> Bytes {
        Bytes::from([&self.header[..], &self.body].concat())
    }

    pub(crate) fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// Returns the cached count from the header, if it is valid.
    fn known_count(&self) -> Option<u64> {
        let count = u64::from_le_bytes(*self.header.last_chunk()?);
        (count >> (u64::BITS - 1) == 0).then_some(count)
    }

    /// Estimates the number of distinct elements, unless the header has a valid cached count. Recent estimates for the
    /// dense encoding are remembered per thread, because a read does not write them into the header.
    pub(crate) fn count(&self) -> Result<u64, Fault> {
        let count_dense = || count(&dense::registers(&self.body));
        match (self.known_count(), self.encoding) {
            (Some(count), _) => Ok(count),
            (None, Encoding::Dense) => Ok(recent_counts::count(&self.body, count_dense)),
            (None, Encoding::Sparse) => {
                Ok(estimate::count(&sparse::histogram(&self.body).ok_or(Fault::Damaged)?))
            }
        }
    }

    /// All registers.
    pub(crate) fn registers(&self) -> Result<Registers, Fault> {
        match self.encoding {
            Encoding::Dense => Ok(dense::registers(&self.body)),
            Encoding::Sparse => sparse::registers(&self.body).ok_or(Fault::Damaged),
        }
    }

    /// Adds an element. Returns whether a register changed.
    pub(crate) fn add(&mut self, element: &[u8]) -> Result<bool, Fault> {
        let hash = murmur_64a(element, HASH_SEED);
        let register = (hash & (REGISTERS as u64 - 1)) as usize;
        // The rank is the 1-based position of the lowest set bit among the remaining hash bits.
        let rank = (hash >> REGISTER_BITS).trailing_zeros() + 1;
        self.raise(register, rank.min(RANK_MAX) as u8)
    }

    /// Raises a register to `rank`. Returns whether it was lower. Converts to the dense encoding if the sparse one
    /// cannot hold the rank, or would grow too large.
    pub(crate) fn raise(&mut self, register: usize, rank: u8) -> Result<bool, Fault> {
        if self.encoding == Encoding::Sparse {
            match sparse::raise(&mut self.body, register, rank, SPARSE_BYTES_MAX - HEADER_BYTES) {
                Some(Raised::Yes) => return Ok(true),
                Some(Raised::No) => return Ok(false),
                Some(Raised::NoRoom) => self.make_dense()?,
                None => return Err(Fault::Damaged),
            }
        }
        Ok(dense::raise(&mut self.body, register, rank))
    }

    /// Converts to the dense encoding.
    pub(crate) fn make_dense(&mut self) -> Result<(), Fault> {
        if self.encoding == Encoding::Sparse {
            self.body = dense::from_registers(&self.registers()?);
            self.encoding = Encoding::Dense;
            self.header[ENCODING_AT] = 0;
        }
        Ok(())
    }

    /// Returns a human-readable description of the runs, if the encoding is sparse.
    pub(crate) fn runs(&self) -> Option<String> {
        (self.encoding == Encoding::Sparse).then(|| sparse::describe(&self.body))
    }
}

/// Estimates the number of distinct elements from the registers.
pub(crate) fn count(registers: &Registers) -> u64 {
    estimate::count(&estimate::histogram(registers))
}

/// Sets each register to its maximum with that of `other`, so that the result counts the union.
pub(crate) fn merge(registers: &mut Registers, other: &Registers) {
    for (register, other) in registers.iter_mut().zip(other) {
        *register = (*register).max(*other);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Each register holds the highest rank that it was given, regardless of update order and encoding.
        #[test]
        fn registers_hold_the_highest_rank(
            raises in prop::collection::vec((prop_oneof![0..40usize, 0..REGISTERS, Just(REGISTERS - 1)], 1..=51u8), 0..600),
            low in any::<bool>(),
        ) {
            let (mut sketch, mut plain) = (HyperLogLog::new(), [0; REGISTERS]);
            for (register, rank) in raises {
                let rank = if low { rank % 4 + 1 } else { rank };
                let higher = rank > plain[register];
                prop_assert_eq!(sketch.raise(register, rank), Ok(higher));
                plain[register] = plain[register].max(rank);
            }
            prop_assert!(sketch.registers() == Ok(plain));
            let stored = sketch.clone().changed();
            let mut read = HyperLogLog::read(&stored).unwrap();
            prop_assert_eq!(read.known_count(), None);
            prop_assert_eq!(read.count(), Ok(count(&plain)));
            read.make_dense().unwrap();
            prop_assert!(read.registers() == Ok(plain));
            prop_assert_eq!(read.count(), Ok(count(&plain)));
            prop_assert_eq!(read.unchanged().len(), HEADER_BYTES + dense::BYTES);
            prop_assert!(sketch.encoding() == Encoding::Dense || stored.len() <= SPARSE_BYTES_MAX);
        }

        /// Arbitrary runs after a valid header are either rejected or read, and never cause a panic.
        #[test]
        fn arbitrary_sparse_runs_do_not_panic(runs in prop::collection::vec(any::<u8>(), 0..40), register in 0..REGISTERS, rank in 1..=51u8) {
            let value = [&b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0"[..], &runs].concat();
            let mut sketch = HyperLogLog::read(&value).unwrap();
            let whole = sketch.registers().is_ok();
            prop_assert_eq!(sparse::histogram(&runs).is_some(), whole);
            let raised = sketch.raise(register, rank);
            prop_assert!(!whole || raised.is_ok());
            prop_assert!(!whole || sketch.registers().is_ok());
        }
    }

    #[test]
    fn an_invalid_header_is_rejected() {
        let whole = HyperLogLog::new().unchanged();
        assert_eq!(whole.len(), HEADER_BYTES + 2);
        for (at, byte) in [(0, b'h'), (3, b'l'), (4, 2), (4, 0)] {
            let mut other = whole.to_vec();
            other[at] = byte;
            assert_eq!(HyperLogLog::read(&other).err(), Some(Fault::Foreign), "byte {at}");
        }
        assert_eq!(HyperLogLog::read(b"").err(), Some(Fault::Foreign));
        assert_eq!(HyperLogLog::read(&whole[..15]).err(), Some(Fault::Foreign));
        let headless = HyperLogLog::read(&whole[..16]).unwrap();
        assert_eq!(headless.registers().err(), Some(Fault::Damaged));
    }

    #[test]
    fn the_estimate_is_close_to_the_true_count() {
        let mut sketch = HyperLogLog::new();
        for number in 1..=100_000u64 {
            sketch.add(&number.to_le_bytes()).unwrap();
            if [1, 10, 1_000, 10_000, 100_000].contains(&number) {
                let counted = count(&sketch.registers().unwrap());
                assert_eq!(HyperLogLog::read(&sketch.clone().changed()).unwrap().count(), Ok(counted));
                // Allow the estimate to be off by 4 %, which is five times the standard error of 0.81 %.
                assert!(counted.abs_diff(number) <= number / 25, "{counted} for {number}");
            }
        }
        assert_eq!(sketch.encoding(), Encoding::Dense);
    }
}
