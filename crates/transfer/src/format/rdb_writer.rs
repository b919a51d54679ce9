//! Writes an RDB file from values that the caller reads out of a store.

use super::rdb;
use crate::data::payload::with_type;
use crate::data::record::{Index, Namespace, Record, describe_key};
use crate::data::value::Value;
use crate::error::{Error, Result, fail};
use crate::remote::own_keys::is_own_key;
use kvorum_model::rdb::{Element, Visited};
use std::fs::File;
use std::io::{BufWriter, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;

/// The first field of metadata in a file that is written for Valkey. In Valkey's own files, that is `valkey-ver`.
const FOR_VALKEY: &[u8] = b"valkey-compatible";

/// Returns whether a file is a snapshot that was written by or for Valkey.
pub fn is_for_valkey(file: &File) -> bool {
    // The name of the first field follows its opcode and its length.
    let offset = rdb::HEADER.len() as u64 + 2;
    let mut start = [0; 7];
    file.read_exact_at(&mut start, offset).is_ok() && FOR_VALKEY.starts_with(&start)
}

/// An RDB file that is being written. Libraries and indexes must precede the keys.
pub struct RdbWriter<'f> {
    to: BufWriter<&'f File>,
    /// The format version that the contents so far need.
    version: u16,
    for_valkey: bool,
    selected: Option<(u16, Namespace)>,
}

impl<'f> RdbWriter<'f> {
    /// Begins a snapshot in an empty file, which must be open for reading too. A file `for_valkey` gets the format of
    /// Valkey 9, which Redis does not read, if a hash field in it expires.
    pub fn new(file: &'f File, for_valkey: bool) -> Result<RdbWriter<'f>> {
        let mut to = BufWriter::with_capacity(256 << 10, file);
        to.write_all(rdb::HEADER)?;

        if for_valkey {
            rdb::write_metadata(FOR_VALKEY, b"yes", &mut to)?;
        }
        Ok(RdbWriter { to, version: 0, for_valkey, selected: None })
    }

    /// Writes the source code of a function library.
    pub fn write_library(&mut self, code: &[u8]) -> Result<()> {
        rdb::write_library(code, &mut self.to)
    }

    /// Writes the definition of a search index: the arguments of `FT.CREATE` after the name.
    pub fn write_index(&mut self, database: u16, name: &str, arguments: &[String]) -> Result<()> {
        let index = Index {
            namespace: database.to_string().into(),
            name: name.into(),
            arguments: arguments.to_vec(),
        };
        rdb::write_index(database.into(), &index, self.for_valkey, &mut self.to)
    }

    /// Writes a key, unless it is absent or belongs to a running transfer. `read` passes its elements to the function
    /// that it is given.
    pub fn write_key(
        &mut self,
        database: u16,
        key: &[u8],
        read: impl FnOnce(&mut dyn FnMut(Element<'_>)) -> Result<Option<Visited>, String>,
    ) -> Result<()> {
        if is_own_key(key) {
            return Ok(());
        }

        let mut value = Value::default();
        let mut stored = Ok(());
        let visited = read(&mut |element| {
            if stored.is_ok() {
                stored = value.push(element);
            }
        });
        stored?;

        let namespace = self.select(database)?;
        let visited =
            visited.map_err(|why| Error::Failed(format!("{}: {why}", describe_key(&namespace, key))))?;
        let Some(Visited { decoded, expires_at }) = visited else { return Ok(()) };
        let value = match with_type(value, decoded) {
            Ok(value) if value.is_void() => return Ok(()),
            Ok(value) => value,
            Err(name) => fail!("the {} has the unsupported type {name}", describe_key(&namespace, key)),
        };

        let record = Record { namespace, key: key.to_vec(), expires_at, value };
        let write = if self.for_valkey { rdb::write_record_of_valkey } else { rdb::write_record };
        self.version = self.version.max(write(&record, &mut self.to)?);
        Ok(())
    }

    /// Makes the following keys belong to `database`, and returns its name.
    fn select(&mut self, database: u16) -> Result<Namespace> {
        if let Some((_, name)) = self.selected.as_ref().filter(|(selected, _)| *selected == database) {
            return Ok(name.clone());
        }

        rdb::write_select(database.into(), &mut self.to)?;
        let name = Namespace::from(database.to_string());
        self.selected = Some((database, name.clone()));
        Ok(name)
    }

    /// Completes the file, without syncing it, and moves its cursor to the start.
    pub fn finish(mut self) -> Result<()> {
        self.to.flush()?;
        let mut file = *self.to.get_ref();
        file.rewind()?;
        rdb::finish(file, self.version)?;
        Ok(file.rewind()?)
    }
}
