//! The files were saved by Redis 8.8 with the search module of Redis Stack 7.4.

use super::write_module_record;
use crate::data::record::{Index, Item};
use crate::error::printable;
use crate::format::rdb;

const SUPPORTED: &[u8] = include_bytes!("supported.rdb");

/// The commands that created the indexes in that file.
const BOOKS: &str = "PREFIX 2 book: novel: SCORE 0.5 STOPWORDS 2 an the SCHEMA title AS name TEXT WEIGHT 2 NOSTEM SORTABLE \
    tags TAG SEPARATOR ; CASESENSITIVE INDEXEMPTY year NUMERIC SORTABLE note TEXT NOINDEX \
    flat VECTOR FLAT 6 TYPE FLOAT16 DIM 4 DISTANCE_METRIC COSINE";
const PEOPLE: &str = "ON JSON NOHL SCHEMA $.city AS city TAG INDEXMISSING \
    $.face AS face VECTOR HNSW 8 TYPE FLOAT64 DIM 2 DISTANCE_METRIC IP M 8";

fn index(namespace: &str, name: &str, arguments: &str) -> Index {
    Index {
        namespace: namespace.into(),
        name: name.into(),
        arguments: arguments.split(' ').map(String::from).collect(),
    }
}

/// Returns a line for each item of a file but its keys, in alphabetical order.
fn describe(mut file: &[u8]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut add = |item| {
        match item {
            Item::Index(index) => {
                lines.push(format!("{} {}", index.namespace, printable(&index.command()[1..].join(&b' '))));
            }
            Item::Unsupported { kind, key, .. } => {
                lines.push(format!("{kind}: {}", printable(&key.unwrap_or_default())));
            }
            _ => {}
        }
        Ok(())
    };

    rdb::read(&mut file, &mut add).unwrap();
    lines.sort();
    lines
}

fn file_with(records: &[u8]) -> Vec<u8> {
    [rdb::HEADER, records, b"\xff\0\0\0\0\0\0\0\0"].concat()
}

/// Regression test: the record was skipped in silence.
#[test]
fn the_indexes_of_redis_are_read() {
    assert_eq!(
        describe(SUPPORTED),
        [
            "0 books ON HASH PREFIX 2 book: novel: SCORE 0.5 STOPWORDS 2 an the SCHEMA title AS name TEXT WEIGHT 2 NOSTEM SORTABLE \
             tags TAG CASESENSITIVE SEPARATOR ; INDEXEMPTY year NUMERIC SORTABLE UNF note TEXT WEIGHT 1 NOINDEX \
             flat VECTOR FLAT 6 TYPE FLOAT16 DIM 4 DISTANCE_METRIC COSINE",
            "0 people ON JSON PREFIX 1  SCORE 1 NOHL SCHEMA $.city AS city TAG INDEXMISSING \
             $.face AS face VECTOR HNSW 12 TYPE FLOAT64 DIM 2 DISTANCE_METRIC IP M 8 EF_CONSTRUCTION 200 EF_RUNTIME 10",
        ]
    );
}

#[test]
fn what_cannot_be_loaded_is_named() {
    assert_eq!(
        describe(include_bytes!("unsupported.rdb")),
        [
            "dictionaries of FT.DICTADD: ",
            "search index with another language than English: odd",
            "search index with synonyms: people",
            "search index with the alias library: books",
        ]
    );
}

#[test]
fn an_unknown_encoding_is_named() {
    let mut record = Vec::new();
    rdb::write_index(0, &index("0", "books", BOOKS), false, &mut record).unwrap();
    // The opcode and the prefix of the id precede its eight bytes, which end with the version.
    record[9] = 99;

    assert_eq!(describe(&file_with(&record)), ["search index that cannot be read (encoding 99): books"]);
}

#[test]
fn an_index_is_written_as_redis_writes_it() {
    for (name, arguments) in [("books", BOOKS), ("people", PEOPLE)] {
        let mut record = Vec::new();
        write_module_record(&index("0", name, arguments), &mut record).unwrap();

        // The id and two numbers precede the index, and the end of the record follows it.
        let written = &record[13..record.len() - 1];
        assert!(SUPPORTED.windows(written.len()).any(|window| window == written), "{name}");
    }
}

#[test]
fn an_index_without_a_place_in_redis_is_kept_as_metadata() {
    let mut records = Vec::new();
    rdb::write_index(3, &index("3", "a b", "SCHEMA t TAG"), false, &mut records).unwrap();
    rdb::write_index(0, &index("0", "valkey", "SCHEMA n NUMERIC"), true, &mut records).unwrap();

    assert_eq!(describe(&file_with(&records)), ["0 valkey SCHEMA n NUMERIC", "3 a b SCHEMA t TAG"]);
}
