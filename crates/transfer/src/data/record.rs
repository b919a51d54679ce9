//! The items that a source produces.

use super::value::Value;
use crate::error::{Result, printable};
use std::rc::Rc;

/// The name of a namespace, or the number of a database.
pub(crate) type Namespace = Rc<str>;

/// A command's name and arguments.
pub(crate) type Words = Vec<Vec<u8>>;

/// A callback that receives the items of a source in order.
pub(crate) type Sink<'s> = &'s mut dyn FnMut(Item) -> Result<()>;

/// A key with its whole value.
pub(crate) struct Record {
    pub(crate) namespace: Namespace,
    pub(crate) key: Vec<u8>,
    /// The expiry time in Unix milliseconds.
    pub(crate) expires_at: Option<u64>,
    pub(crate) value: Value,
}

/// The definition of a search index.
#[derive(Clone)]
pub(crate) struct Index {
    pub(crate) namespace: Namespace,
    pub(crate) name: Vec<u8>,
    /// The arguments of `FT.CREATE` after the name.
    pub(crate) arguments: Vec<String>,
}

impl Index {
    /// Returns the command that creates the index.
    pub(crate) fn command(&self) -> Vec<&[u8]> {
        let arguments = self.arguments.iter().map(String::as_bytes);
        [&b"FT.CREATE"[..], &self.name].into_iter().chain(arguments).collect()
    }
}

pub(crate) enum Item {
    Record(Record),
    Index(Index),
    /// The name of an index that a file of commands drops.
    DroppedIndex(Namespace, Vec<u8>),
    /// The source code of a function library.
    Library(Vec<u8>),
    Command(Namespace, Words),
    /// Valid data that Kvorum cannot store. Items of one `kind` are counted together.
    Unsupported {
        namespace: Namespace,
        kind: String,
        /// `None` for a command whose arguments must not be shown.
        key: Option<Vec<u8>>,
    },
    /// The description of an invalid line of a text file, or of keys that could not be read from a server.
    Invalid(String),
    /// A key that a scan has listed, and that no longer exists.
    Missing,
}

impl Item {
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Item::Record(record) => record.key.len() as u64 + record.value.bytes(),
            Item::Command(_, words) => words.iter().map(|word| word.len() as u64).sum(),
            _ => 0,
        }
    }
}

pub(crate) fn describe_key(namespace: &str, key: &[u8]) -> String {
    format!("key \"{}\" in namespace {}", printable(key), printable(namespace.as_bytes()))
}

pub(crate) fn describe_index(namespace: &str, name: &[u8]) -> String {
    format!("search index \"{}\" in namespace {}", printable(name), printable(namespace.as_bytes()))
}

/// Describes an [`Item::Unsupported`].
pub(crate) fn describe_unsupported(namespace: &str, key: Option<&[u8]>) -> String {
    match key {
        Some(key) => describe_key(namespace, key),
        None => format!("command in namespace {}", printable(namespace.as_bytes())),
    }
}

pub(crate) fn stream_id_text(id: u128) -> String {
    format!("{}-{}", id >> 64, id as u64)
}

pub(crate) fn parse_stream_id(text: &str) -> Option<u128> {
    let (ms, sequence) = text.split_once('-')?;
    Some(u128::from(ms.parse::<u64>().ok()?) << 64 | u128::from(sequence.parse::<u64>().ok()?))
}
