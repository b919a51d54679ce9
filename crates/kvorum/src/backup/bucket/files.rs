//! The names and the listing of the objects that hold the contents of files.
//!
//! A damaged object is replaced under a new name, with a higher generation, because a bucket may forbid overwriting.
//! Manifests refer to the hash alone, so the replacement also repairs the earlier backups.

use super::client::Client;
use std::collections::BTreeMap;
use std::fmt;

const FILES: &str = "files/";

/// The name of an object in `files/`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileId {
    pub(super) hash: u128,
    generation: u32,
}

impl FileId {
    pub(super) fn first(hash: u128) -> FileId {
        FileId { hash, generation: 0 }
    }

    /// Accepts only names in the exact form that Kvorum writes, so that retention never deletes another program's objects.
    pub(super) fn parse(text: &str) -> Option<FileId> {
        let (hash, generation) = text.split_once('.').unwrap_or((text, "0"));
        let id = FileId { hash: u128::from_str_radix(hash, 16).ok()?, generation: generation.parse().ok()? };
        (id.to_string() == text).then_some(id)
    }

    /// Returns the name relative to the prefix.
    pub(super) fn name(self) -> String {
        format!("{FILES}{self}")
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.generation {
            0 => write!(formatter, "{:032x}", self.hash),
            generation => write!(formatter, "{:032x}.{generation}", self.hash),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct StoredFile {
    pub(super) id: FileId,
    pub(super) bytes: u64,
    /// The time of the upload by the storage's clock, in Unix milliseconds.
    pub(super) written_ms: u64,
}

/// A listing of `files/`.
#[derive(Default)]
pub(super) struct FileList {
    /// The highest generation of each hash.
    pub(super) current: BTreeMap<u128, StoredFile>,
    pub(super) superseded: Vec<FileId>,
}

impl FileList {
    /// Lists the objects that hold the contents of files. Names that Kvorum would not write are ignored.
    pub(super) fn read(client: &Client) -> Result<FileList, String> {
        let mut list = FileList::default();
        client.list(FILES, &mut |name, object| {
            if let Some(id) = FileId::parse(name) {
                let written_ms = object.last_modified.timestamp_millis().try_into().unwrap_or(0);
                list.insert(StoredFile { id, bytes: object.size, written_ms });
            }
        })?;
        Ok(list)
    }

    /// Adds a listed object. Of several with the same hash, the highest generation is current and the others are
    /// superseded.
    fn insert(&mut self, file: StoredFile) {
        let current = self.current.entry(file.id.hash).or_insert(file);
        if current.id != file.id {
            self.superseded.push(current.id.min(file.id));
        }
        if current.id < file.id {
            *current = file;
        }
    }

    /// Returns a name for a new object with this hash.
    pub(super) fn unused_id(&self, hash: u128) -> FileId {
        let generation = self.current.get(&hash).map_or(0, |file| file.id.generation.saturating_add(1));
        FileId { hash, generation }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_generation_counts_in_any_order_of_the_listing() {
        let hash = format!("{:032x}", 7);
        let mut list = FileList::default();
        for suffix in ["", ".10", ".9"] {
            let id = FileId::parse(&format!("{hash}{suffix}")).unwrap();
            list.insert(StoredFile { id, bytes: 1, written_ms: 1 });
        }

        assert_eq!(list.unused_id(7).name(), format!("files/{hash}.11"));
        assert_eq!(list.unused_id(8), FileId::first(8));
        assert_eq!(Vec::from_iter(list.superseded.iter().map(|id| id.generation)), [0, 9]);
        for foreign in [".0", ".01", ".+1", ".bak", "."] {
            assert_eq!(FileId::parse(&format!("{hash}{foreign}")), None);
        }
    }
}
