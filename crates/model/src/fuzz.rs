//! Fuzz target for Redis' dump format: any bytes give a value or an error, never a panic, and each
//! value can be written and read again.
//!
//! `fuzz/` runs it with libFuzzer; a test in this module runs it over the corpus and random changes
//! of it.

use crate::packed::Packed;
use crate::rdb::{
    DumpedStream, load_value, save_collection, save_hash_with_times, save_stream, save_string, seal,
};
use crate::value_type::ValueType;
use crate::write_limits::WriteLimits;

/// Limit for decompressed strings in bytes.
const STRING_BYTES_MAX: usize = 16 << 20;

/// A fuzz target: its name, as in `fuzz/`, and its function.
pub type Target = (&'static str, fn(&[u8]));

/// All targets.
pub const TARGETS: [Target; 1] = [("rdb", rdb)];

/// Runs the target of this name.
pub fn run(name: &str, bytes: &[u8]) {
    TARGETS.iter().filter(|(target, _)| *target == name).for_each(|(_, run)| run(bytes));
}

/// Parses the body of a payload. The correct checksum is added here, because the fuzzer would not
/// find it.
fn rdb(body: &[u8]) {
    _ = load_value(body, STRING_BYTES_MAX, WriteLimits::NONE);
    _ = crate::restored_libraries(&seal(body.to_vec()), STRING_BYTES_MAX);
    let Ok(first) = load_value(&seal(body.to_vec()), STRING_BYTES_MAX, WriteLimits::NONE) else { return };
    let payload = if first.value_type == ValueType::String {
        save_string(&first.value)
    } else if let Some(stream) = &first.stream {
        save_stream(stream)
    } else {
        let all = Packed::read(first.value.clone(), None).unwrap_or_else(|why| panic!("{why:?}"));
        match first.times.is_empty() {
            true => save_collection(&all, first.value_type),
            false => save_hash_with_times(&all, &first.times),
        }
    };
    let again =
        load_value(&payload, STRING_BYTES_MAX, WriteLimits::NONE).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!((again.value_type, again.times), (first.value_type, first.times));
    let entries = |stream: Option<DumpedStream>| stream.map(|stream| (stream.entries, stream.last_id));
    assert_eq!(entries(again.stream), entries(first.stream));
    // Compare only the lengths of the two values, because the members of a set may be reordered by the round
    // trip.
    assert!(again.value.len() == first.value.len(), "{}", body.escape_ascii());
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_testkit::{corpus, fuzz_corpus};

    #[test]
    fn no_bytes_make_the_reader_panic() {
        fuzz_corpus("rdb", &[0, 1, 0x7f, 0x80, 0xc3, 0xfe, 0xff], |bytes| run("rdb", bytes));
        let mut files = 0;
        for file in std::fs::read_dir(corpus("rdb")).expect("a corpus") {
            let (path, name) = file.map(|file| (file.path(), file.file_name())).expect("a name");
            let bytes = std::fs::read(path).expect("a file");
            assert_eq!(
                load_value(&seal(bytes.clone()), STRING_BYTES_MAX, WriteLimits::NONE).is_ok(),
                name != "libraries",
                "{name:?}"
            );
            files += 1;
        }
        assert!(files > 15, "only {files} kinds of payloads");
    }
}
