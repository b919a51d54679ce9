//! The fuzz target for RDB files. `fuzz/` runs it with libFuzzer, and the tests here with random changes.

use crate::data::digest::digest;
use crate::data::payload::{from_payload, to_payload};
use crate::data::record::Item;
use crate::format::{rdb, resp};

/// Reads a snapshot and the commands after it. Any bytes give items or an error, never a panic, and each value
/// can be written and read again.
pub fn rdb_file(mut bytes: &[u8]) {
    let mut round_trip = |item| {
        if let Item::Record(mut record) = item {
            let before = digest(&record, 0)?;
            record.value = from_payload(&to_payload(&record.value)?)
                .expect("a valid payload")
                .expect("a supported type");
            assert_eq!(digest(&record, 0)?, before);
        }
        Ok(())
    };
    let _ = rdb::read(&mut bytes, &mut round_trip).and_then(|_| resp::read(bytes, true, &mut round_trip));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns small snapshots of Redis 7.0, Redis 8.8 and Valkey 9.1, with keys of all types.
    fn corpus() -> [Vec<u8>; 3] {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/corpus/rdb_file");
        ["redis-7", "redis-8", "valkey-9"].map(|name| std::fs::read(format!("{directory}/{name}")).unwrap())
    }

    fn is_accepted(mut bytes: &[u8]) -> bool {
        rdb::read(&mut bytes, &mut |_| Ok(())).is_ok() && bytes.is_empty()
    }

    #[test]
    fn every_flipped_byte_and_every_truncation_is_refused() {
        for file in corpus() {
            assert!(is_accepted(&file));
            for index in 0..file.len() {
                let mut changed = file.clone();
                changed[index] ^= 1 << (index % 8);
                assert!(!is_accepted(&changed) && !is_accepted(&file[..index]), "byte {index}");
            }
        }
    }

    #[test]
    fn no_bytes_make_the_reader_panic() {
        let mut random = fastrand::Rng::with_seed(1);
        for file in corpus().iter().cycle().take(1500) {
            let mut changed = file.clone();
            for _ in 0..random.u8(1..4) {
                changed[random.usize(..file.len())] =
                    [0, 0x80, 0x81, 0xc3, 0xff, random.u8(..)][random.usize(..6)];
            }
            rdb_file(&changed);
        }
    }

    #[test]
    fn a_module_value_is_named_and_skipped() {
        let file = b"REDIS0010\x07\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x09\x05\x02{}\0\xff\0\0\0\0\0\0\0\0";
        let mut kinds = Vec::new();
        rdb::read(&mut &file[..], &mut |item| {
            if let Item::Unsupported { kind, .. } = item {
                kinds.push(kind);
            }
            Ok(())
        })
        .unwrap();
        assert_eq!(kinds, ["type ReJSON-RL in encoding 9"]);
    }
}
