//! Readers and writers of files.

pub(crate) mod csv;
pub(crate) mod csv_export;
mod csv_records;
pub(crate) mod jsonl;
pub(crate) mod jsonl_export;
pub(crate) mod rdb;
mod rdb_indexes;
pub(crate) mod rdb_writer;
pub(crate) mod resp;
pub(crate) mod rows;
pub(crate) mod text;

use std::path::Path;

/// A file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// A snapshot of Redis or Valkey.
    Rdb,
    /// An append-only file: the history of a server, optionally after a snapshot.
    Aof,
    /// Commands, as for `redis-cli --pipe`.
    Resp,
    /// One JSON object on each line.
    JsonLines,
    /// A table of separated values.
    Csv,
}

impl Format {
    /// Returns the format with this name or file extension.
    pub fn named(name: &str) -> Option<Format> {
        Some(match name.to_ascii_lowercase().as_str() {
            "rdb" => Format::Rdb,
            "aof" => Format::Aof,
            "resp" => Format::Resp,
            "jsonl" | "ndjson" | "json" => Format::JsonLines,
            "csv" | "tsv" => Format::Csv,
            _ => return None,
        })
    }

    pub(crate) fn of_path(path: &Path) -> Option<Format> {
        Format::named(path.extension()?.to_str()?)
    }
}
