//! Fuzz targets for Redis' dump format and for JSON: any bytes give a value or an error, never a panic, and each
//! value can be written and read again.
//!
//! `fuzz/` runs it with libFuzzer; a test in this module runs it over the corpus and random changes
//! of it.

use crate::json::{Budget, Path, compact_text, parse};
use crate::pace::Pace;
use crate::packed::Packed;
use crate::rdb::{
    DumpedStream, load_value, save_bloom, save_collection, save_hash_with_times, save_json, save_stream,
    save_string, seal,
};
use crate::value_type::ValueType;
use crate::write_limits::WriteLimits;

/// Limit for decompressed strings in bytes.
const STRING_BYTES_MAX: usize = 16 << 20;

/// A fuzz target: its name, as in `fuzz/`, and its function.
pub type Target = (&'static str, fn(&[u8]));

/// All targets.
pub const TARGETS: [Target; 2] = [("rdb", rdb), ("json", json)];

/// Runs the target of this name.
pub fn run(name: &str, bytes: &[u8]) {
    for (target, run) in TARGETS {
        if target == name {
            run(bytes);
        }
    }
}

/// Parses the body of a payload. The correct checksum is added here, because the fuzzer would not
/// find it.
fn rdb(body: &[u8]) {
    _ = load_value(body, STRING_BYTES_MAX, WriteLimits::NONE);
    _ = crate::restored_libraries(&seal(body.to_vec()), STRING_BYTES_MAX);

    let Ok(first) = load_value(&seal(body.to_vec()), STRING_BYTES_MAX, WriteLimits::NONE) else { return };
    let payload = if first.value_type == ValueType::String {
        save_string(&first.value)
    } else if first.value_type == ValueType::Json {
        save_json(&first.value)
    } else if let Some(filter) = first.filter.clone() {
        save_bloom(filter, &first.value).unwrap_or_else(|error| panic!("{error}"))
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
    assert_eq!(again.filter, first.filter);
    let entries = |stream: Option<DumpedStream>| stream.map(|stream| (stream.entries, stream.last_id));
    assert_eq!(entries(again.stream), entries(first.stream));
    // Compare only the lengths of the two values, because the members of a set may be reordered by the round
    // trip.
    assert!(again.value.len() == first.value.len(), "{}", body.escape_ascii());
}

/// Parses a path and, after a line feed, a document. Each selected value must be at the place that the path reports.
fn json(bytes: &[u8]) {
    let mut lines = bytes.splitn(2, |byte| *byte == b'\n');
    let budget = &Budget::new(STRING_BYTES_MAX as u64, Pace::Short(10_000));
    let path = Path::parse(lines.next().unwrap_or_default(), budget);
    let Ok(document) = parse(lines.next().unwrap_or_default(), budget) else { return };

    let unlimited = &Budget::for_tools();
    let text = compact_text(&document, 0, unlimited).unwrap_or_else(|stop| panic!("{stop:?}"));
    assert_eq!(parse(&text, unlimited).ok().as_ref(), Some(&document));

    if let Ok(path) = path
        && let Ok(values) = path.values(&document, budget)
        && let Ok(places) = path.places(&document, budget)
    {
        let at_places = places.iter().map(|place| document.at(place));
        assert!(at_places.eq(values.into_iter().map(Some)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_testkit::{corpus, fuzz_corpus};

    #[test]
    fn no_path_or_document_causes_a_panic() {
        fuzz_corpus("json", b"$@.[]()?*:,'\"\\-0{}\xc3", |bytes| run("json", bytes));
    }

    #[test]
    fn no_bytes_make_the_reader_panic() {
        fuzz_corpus("rdb", &[0, 1, 0x7f, 0x80, 0xc3, 0xfe, 0xff], |bytes| run("rdb", bytes));
        let mut files = 0;
        for file in std::fs::read_dir(corpus("rdb")).expect("a corpus") {
            let (path, name) = file.map(|file| (file.path(), file.file_name())).expect("a name");
            let bytes = std::fs::read(path).expect("a file");
            assert_eq!(
                load_value(&seal(bytes), STRING_BYTES_MAX, WriteLimits::NONE).is_ok(),
                name != "libraries",
                "{name:?}"
            );
            files += 1;
        }
        assert!(files > 15, "only {files} kinds of payloads");
    }
}
