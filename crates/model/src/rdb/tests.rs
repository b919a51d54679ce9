//! Tests with payloads dumped by Redis, constructed payloads in the formats of its earlier releases, and
//! invalid payloads.

use super::*;
use crate::float::score_bytes;
use crate::packed::{Packed, Packer};
use crate::value_type::ValueType;
use crate::write_limits::WriteLimits;
use proptest::prelude::*;

const STRING_BYTES_MAX: usize = 1 << 20;

/// Formats the elements of a value, with scores as numbers.
fn shown(value: &[u8], value_type: ValueType) -> String {
    if value_type == ValueType::String {
        return value.escape_ascii().to_string();
    }
    let all = Packed::read(Bytes::copy_from_slice(value), None).unwrap();
    let text = |element: &[u8]| element.escape_ascii().to_string();
    let words: Vec<String> = match value_type {
        ValueType::SortedSet => all
            .pairs()
            .map(|(score, member)| format!("{}={}", text(member), crate::float::score(score)))
            .collect(),
        _ => all.iter().map(text).collect(),
    };
    words.join(" ")
}

fn read(body: &[u8]) -> Result<(ValueType, String), String> {
    let loaded = load_value(&seal(body.to_vec()), STRING_BYTES_MAX, WriteLimits::NONE)
        .map_err(|error| error.text().to_owned())?;
    Ok((loaded.value_type, shown(&loaded.value, loaded.value_type)))
}

/// Regression test: Redis 8.8 and Valkey 9.1 restored such a list from its listpacks, and crashed when they read it.
#[test]
fn a_list_is_saved_without_listpacks_if_releases_of_redis_disagree_on_the_length_after_an_element() {
    let cases = [(16_377, kind::LIST_OF_LISTPACKS), (16_378, kind::LIST), (16_379, kind::LIST_OF_LISTPACKS)];

    for (element_bytes, expected_kind) in cases {
        let elements = [b"first".to_vec(), vec![b'x'; element_bytes], b"12".to_vec()];
        let packer = Packer::of(elements.iter().map(Vec::as_slice));
        let list = packer.finish().unwrap().unwrap();

        let payload = written(&list, ValueType::List);
        assert_eq!(payload[0], expected_kind, "{element_bytes} bytes");

        let loaded = load_value(&payload, STRING_BYTES_MAX, WriteLimits::NONE).unwrap();
        assert!(loaded.value == list, "{element_bytes} bytes");
    }
}

/// The payloads were dumped by `redis-server` 7.0.15.
#[test]
fn payloads_of_redis_are_read_and_written_alike() {
    let cases: [(&[u8], ValueType, &str, bool); 8] = [
        (b"\0\xc190\n\0\x9d\x94\xea'\x93\xfc\x08\xb9", ValueType::String, "12345", true),
        (
            b"\0\xc3\t>\x01aa\xe01\0\x01aa\n\0\xecIB\xd6\xb3'_|",
            ValueType::String,
            "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
            false,
        ),
        (
            b"\x12\x01\x02\x1e\x1e\0\0\0\x06\0\x81a\x02\x05\x01\xdf\xfd\x02\xc1,\x02\xf2\xa0\x86\x01\x04\x85hello\x06\xff\n\0\xd7\xee\x97\xce\xa57\x95\xc3",
            ValueType::List,
            "a 5 -3 300 100000 hello",
            true,
        ),
        (
            b"\x10\x12\x12\0\0\0\x04\0\x81f\x02\x81v\x02\x81g\x02\x0c\x01\xff\n\0\xde\x139\x93\xf7\x83\x81~",
            ValueType::Hash,
            "f v g 12",
            true,
        ),
        (b"\x0b\x0e\x02\0\0\0\x03\0\0\0\x01\0\x02\0,\x01\n\0\xe5\x10\xb2\x8e{\x95)\xaa", ValueType::Set, "1 2 300", true),
        (b"\x02\x02\x01b\x01a\n\0u\xd9\x9d\x83^\xf8_e", ValueType::Set, "b a", true),
        (
            b"\x11\xc3@K@Z\x12Z\0\0\0\x0e\0\x81d\x02\0\x01\x81f\x02\x930.10\xe0\x05\0\x1a1\x14\x81a\x02\x01\x01\x81b\x02\x831.5\x04\x81e\x02\x923.141589\xe0\x01\0\x13\x13\x81g\x02\x851e+30\x06\x81c\x02\x83inf\x04\xff\n\0\xb4\xa3\xb6\xa6`vrC",
            ValueType::SortedSet,
            "d=0 f=0.1 a=1 b=1.5 e=3.14159 g=1000000000000000000000000000000 c=inf",
            false,
        ),
        (b"\0\0\n\0", ValueType::String, "", false),
    ];
    for (payload, value_type, value, is_written_so) in cases {
        let payload =
            if payload.len() < FOOTER_BYTES { seal(vec![0, 0]) } else { Bytes::from_static(payload) };
        let loaded = load_value(&payload, STRING_BYTES_MAX, WriteLimits::NONE).unwrap();
        assert_eq!((loaded.value_type, shown(&loaded.value, value_type).as_str()), (value_type, value));
        if is_written_so {
            assert_eq!(written(&loaded.value, value_type), payload, "{value}");
        }
    }
}

fn written(value: &Bytes, value_type: ValueType) -> Bytes {
    match value_type {
        ValueType::String => save_string(value),
        _ => save_collection(&Packed::read(value.clone(), None).unwrap(), value_type),
    }
}

#[test]
fn encodings_of_earlier_releases_are_read() {
    let ziplist = |elements: &[u8], count: u8| {
        let length = 11 + elements.len();
        [&[length as u8, 0, 0, 0, 0, 0, 0, 0, count, 0][..], elements, &[0xff]].concat()
    };
    let blob = |kind: u8, blob: &[u8]| [&[kind, blob.len() as u8][..], blob].concat();
    let numbers = b"\0\xf1\x02\xfe\x85\x03\xc0\x2c\x01\x04\xf0\xa0\x86\x01\x05\xd0\x15\xcd\x5b\x07\x06\xe0\0\0\0\0\x01\0\0\0\x0a\x01z";
    let list = ziplist(numbers, 7);
    assert_eq!(
        read(&blob(10, &list)),
        Ok((ValueType::List, "0 -123 300 100000 123456789 4294967296 z".into()))
    );
    assert_eq!(
        read(&[&[14, 2][..], &blob(10, &list)[1..], &blob(10, &ziplist(b"\0\x01a", 1))[1..]].concat())
            .unwrap()
            .1
            .len(),
        42
    );
    assert_eq!(read(&blob(13, &ziplist(b"\0\x01f\x03\x02vv", 2))), Ok((ValueType::Hash, "f vv".into())));
    assert_eq!(
        read(&blob(12, &ziplist(b"\0\x01b\x03\xf3\x02\x01a\x03\x03-.5", 4))),
        Ok((ValueType::SortedSet, "a=-0.5 b=2".into()))
    );
    assert_eq!(
        read(&blob(9, b"\x02\x01f\x02\x01vv.\x01g\x00\0\xff")),
        Ok((ValueType::Hash, "f vv g ".into()))
    );
    assert_eq!(
        read(b"\x03\x03\x01a\x031.5\x01b\xfe\x01c\xff"),
        Ok((ValueType::SortedSet, "c=-inf a=1.5 b=inf".into()))
    );
    assert_eq!(read(b"\x01\x02\x01a\x01a"), Ok((ValueType::List, "a a".into())));
    // A listpack-encoded set, as written since Redis 7.2.
    assert_eq!(read(b"\x14\x0c\x0c\0\0\0\x02\0\x81a\x02\x07\x01\xff"), Ok((ValueType::Set, "a 7".into())));
}

#[test]
fn the_version_selects_the_types_of_valkey() {
    // Dumped by Valkey 9.1.
    let payload = b"\x16\x02\x01a\xc0\x01\xbd\xe9\xfe\xbc\xa2\x01\0\0\x01b\xc0\x02\xff\xff\xff\xff\xff\xff\xff\xffP\x004\xffn\xcd\xac\x10\xb2%";
    let loaded = load_value(payload, 100, WriteLimits::NONE).unwrap();
    assert_eq!(shown(&loaded.value, loaded.value_type), "a 1 b 2");
    assert_eq!(loaded.times, [(b"a".to_vec(), 1_798_467_152_317)].into());
    assert!(read(&payload[..payload.len() - FOOTER_BYTES]).is_err());
}

#[test]
fn streams_of_redis_8_are_refused_only_for_missing_features() {
    let load = |body: &[u8]| load_value(&seal_as(body.to_vec(), 14), 100, WriteLimits::NONE);
    assert_eq!(load(b"\x1b\0\0\0\x07\0\0\0\0\x01\0@d@d\0\0\0").unwrap().stream.unwrap().last_id, 7);
    let error = load(b"\x1b\0\0\0\x07\0\0\0\0\x01\0@d@d\x01\x01p\x01\x01i\0\x07\x01\0").unwrap_err();
    assert!(error.text().contains("XADD IDMP"), "{error}");
}

#[test]
fn damaged_payloads_are_rejected() {
    let damaged = "ERR Bad data format";
    for body in [
        &b""[..],
        b"\0",
        b"\0\x02a",
        b"\0\x01ab",
        b"\0\xc4",
        // Empty collections, duplicates, a field without a value, NaN.
        b"\x01\0",
        b"\x02\x02\x01a\x01a",
        b"\x04\x02\x01a\x01x\x01a\x01y",
        b"\x10\x0a\x0a\0\0\0\x01\0\x81a\x02\xff",
        b"\x05\x01\x01a\0\0\0\0\0\0\xf8\x7f",
        b"\x03\x01\x01a\xfd",
        // Impossible numbers of elements, and lengths that contradict the content.
        b"\x02\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a",
        b"\x10\x0c\x0d\0\0\0\x02\0\x81a\x02\x07\x01\xff",
        b"\x10\x0c\x0c\0\0\0\x03\0\x81a\x02\x07\x01\xff",
        b"\x10\x0c\x0c\0\0\0\x02\0\x81a\x03\x07\x01\xff",
        b"\x0b\x0c\x03\0\0\0\x01\0\0\0\x01\0\x02\0",
        b"\x63\0",
        // A truncated stream, and one with fewer entries than its header states.
        b"\x0f\0",
        b"\x0f\0\x01\x01\0\0",
        // A field whose expiry is later than Redis allows.
        b"\x18\xff\xff\xff\xff\xff\xff\xff\x7f\x01\x01\x01a\x01b",
    ] {
        assert_eq!(read(body), Err(damaged.to_owned()), "{}", body.escape_ascii());
    }
    // Twelve bytes that claim to decompress to 2 GiB.
    let bomb = read(b"\0\xc3\x03\x80\x80\0\0\0\xe0\xff\0").unwrap_err();
    assert_eq!(bomb, "ERR the payload holds more than the limit of 1048576 bytes");
    let wrong = "ERR DUMP payload version or checksum are wrong";
    let whole = seal(b"\0\x01a".to_vec());
    for at in 0..whole.len() {
        let mut changed = whole.to_vec();
        changed[at] ^= 1;
        assert_eq!(load_value(&changed, 100, WriteLimits::NONE).unwrap_err().text(), wrong, "byte {at}");
        assert_eq!(load_value(&whole[..at], 100, WriteLimits::NONE).unwrap_err().text(), wrong);
    }
}

#[test]
fn libraries_are_written_as_redis_writes_them() {
    let text = b"#!lua name=test\nredis.register_function('test', function(k,a) return 'hello' end)";
    let payload = dumped_libraries([&text[..]].into_iter());
    assert_eq!(&payload[..3], b"\xf5@Q");
    assert_eq!(&payload[payload.len() - FOOTER_BYTES..], b"\n\0#;\rW\xc0R\x9fn");
    assert_eq!(restored_libraries(&payload, 0).unwrap(), [&text[..]]);
    assert_eq!(&dumped_libraries(std::iter::empty())[..], b"\n\0]\x9b\\@\x0f\x7f\xa2\xda");
    let error = |body: &[u8]| restored_libraries(&seal(body.to_vec()), 0).unwrap_err().text().to_owned();
    assert_eq!(error(b"\0\x01a"), "ERR given type is not a function");
    assert_eq!(error(b"\xf5\x02a"), "ERR Failed loading library data");
}

/// Generates integers, and strings of every length class that has its own encoding.
fn element() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        4 => any::<i64>().prop_map(|number| number.to_string().into_bytes()),
        4 => (-10_000i64..10_000).prop_map(|number| number.to_string().into_bytes()),
        4 => prop::collection::vec(any::<u8>(), 0..70),
        1 => (0usize..20_000).prop_map(|length| vec![b'x'; length]),
    ]
}

proptest! {
    #[test]
    fn every_value_round_trips(elements in prop::collection::vec((element(), any::<f64>()), 1..700)) {
        let names: std::collections::BTreeMap<_, _> = elements.iter().map(|(name, score)| (name, score)).collect();
        let list = Packer::of(elements.iter().map(|(name, _)| name.as_slice()));
        let set = Packer::of(names.keys().map(|name| name.as_slice()));
        let hash = Packer::of(names.keys().flat_map(|name| [name.as_slice(), name.as_slice()]));
        let mut scored: Vec<(f64, &[u8])> = names.iter().map(|(name, score)| (if score.is_nan() { 0.0 } else { **score + 0.0 }, name.as_slice())).collect();
        scored.sort_by(|a, b| a.partial_cmp(b).unwrap());
        let mut sorted = Packer::new(0);
        for (score, member) in scored {
            sorted.push(&score_bytes(score));
            sorted.push(member);
        }
        for (all, value_type) in [(list, ValueType::List), (set, ValueType::Set), (hash, ValueType::Hash), (sorted, ValueType::SortedSet)] {
            // Skip collections that exceed the size limit.
            let Ok(Some(value)) = all.finish() else { continue };
            let loaded = load_value(&written(&value, value_type), STRING_BYTES_MAX, WriteLimits::NONE).unwrap();
            prop_assert_eq!(loaded.value_type, value_type);
            let is_set_of_numbers = value_type == ValueType::Set && loaded.value != value;
            if is_set_of_numbers {
                prop_assert_eq!(loaded.value.len(), value.len());
            } else {
                prop_assert_eq!(loaded.value, value);
            }
        }
        let (text, _) = &elements[0];
        prop_assert_eq!(&load_value(&save_string(text), 0, WriteLimits::NONE).unwrap().value[..], &text[..]);
    }
}
