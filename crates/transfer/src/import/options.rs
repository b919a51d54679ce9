//! The source and the options of an import.

use crate::data::record::Item;
use crate::format::Format;
use crate::format::rows::TableOptions;
use crate::remote::connection::Endpoint;
use std::path::PathBuf;

/// The source of an import.
pub enum Source {
    /// A file, or a directory of append-only files.
    Path(PathBuf),
    /// Standard input.
    Stdin,
    /// A running server.
    Server(Endpoint),
}

/// The options of an import.
#[derive(Debug, Clone, Default)]
pub struct ImportOptions {
    /// The format, if it is not to be detected.
    pub format: Option<Format>,
    /// The only database or namespace of the source to import.
    pub from: Option<String>,
    /// The namespace to write to, if the source has only one.
    pub into: Option<String>,
    /// The options for tables and JSON documents.
    pub table: TableOptions,
    /// Whether to import the rest of a source that has unsupported data.
    pub skip_unsupported: bool,
    /// Whether the program has started the import by itself, so that errors must not advise options.
    pub is_automatic: bool,
    /// Whether to read all keys back afterwards.
    pub verify: bool,
    /// Whether to discard the position of an interrupted import.
    pub restart: bool,
    /// The directory for the position and the rejected records, if it is not that of the source.
    pub work_dir: Option<PathBuf>,
    /// The highest average rate at which a server is read.
    pub bytes_per_second: Option<u64>,
    /// Whether to read only the named node of a cluster.
    pub single_node: bool,
    /// Whether the keys of a server may be from different moments.
    pub accepts_writes: bool,
}

impl ImportOptions {
    /// Returns whether an item passes `--from`, which leaves out other namespaces and all function libraries.
    pub(crate) fn selects(&self, item: &Item) -> bool {
        self.from.as_deref().is_none_or(|from| match item {
            Item::Record(record) => *record.namespace == *from,
            Item::Index(index) => *index.namespace == *from,
            Item::Unsupported { namespace, .. } | Item::DroppedIndex(namespace, _) => **namespace == *from,
            Item::Library(_) => false,
            _ => true,
        })
    }
}
