//! RDB files: a header, records that each start with an opcode or a value type, and a checksum.

use super::rdb_indexes::{
    METADATA_NAME, metadata_of, read_metadata, read_module_record, write_module_record,
};
use crate::data::payload::{MaybeValue, collect_value, read_value, type_byte, write_value};
use crate::data::record::{Index, Item, Namespace, Record, Sink, describe_index, describe_key};
use crate::data::value::{STRING_BYTES_MAX, Value};
use crate::error::{Context as _, Error, Result, fail, printable};
use crate::input_limit::{self, within_memory};
use kvorum_model::rdb::{
    CHECKSUM, Element, Reader, TIMED_HASH_OF_VALKEY, Templates, VERSION_OF_VALKEY, is_of_valkey,
    skip_key_metadata, version_for, write_length, write_string,
};
use kvorum_model::{SLOTS, slot};
use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io::{self, BufRead, Read, Write};
use std::os::unix::fs::FileExt as _;

/// Redis Enterprise records this for keys in memory.
const MEMORY_RANK: u8 = 107;
const HASH_TEMPLATE: u8 = 242;
/// In Valkey, this opcode describes a running import of slots instead.
const KEY_METADATA: u8 = 243;
const SLOT_INFO: u8 = 244;
const LIBRARY: u8 = 245;
const MODULE_DATA: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
const METADATA: u8 = 250;
const TABLE_SIZES: u8 = 251;
const EXPIRY_MS: u8 = 252;
const EXPIRY_SECONDS: u8 = 253;
const SELECT: u8 = 254;
const END: u8 = 255;

/// The first version that ends with a checksum.
const VERSION_WITH_CHECKSUM: u16 = 5;

/// The header of an exported file, until [`finish`] knows its version.
pub(crate) const HEADER: &[u8] = b"REDIS0010";

pub(crate) fn is_rdb(start: &[u8]) -> bool {
    start.starts_with(b"REDIS0") || start.starts_with(b"VALKEY0")
}

/// An input that sums its bytes, and remembers why it has ended.
struct Summed<'i> {
    input: &'i mut dyn BufRead,
    digest: crc::Digest<'static, u64, crc::Table<16>>,
    offset: u64,
    failure: Option<String>,
}

impl<'i> Summed<'i> {
    fn new(input: &'i mut dyn BufRead) -> Summed<'i> {
        Summed { input, digest: CHECKSUM.digest(), offset: 0, failure: None }
    }
}

impl Read for Summed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer).inspect_err(|error| self.failure = Some(error.to_string()))?;
        // The parser reports any failed read as invalid data, so the real cause is kept for the error message.
        if length == 0 && !buffer.is_empty() {
            self.failure = Some("the file ends too early: it is truncated or damaged".to_owned());
        }

        self.digest.update(&buffer[..length]);
        self.offset += length as u64;
        Ok(length)
    }
}

/// Reads a snapshot, and leaves `input` after its end. Returns whether it had a checksum.
pub(crate) fn read(input: &mut dyn BufRead, sink: Sink<'_>) -> Result<bool> {
    read_within(input, STRING_BYTES_MAX, sink)
}

/// Passes the items of an RDB snapshot to `sink`, verifies its checksum, and returns whether it had one. A string of more
/// than `value_bytes_max` is passed on as unsupported, and is not read into memory.
pub(crate) fn read_within(input: &mut dyn BufRead, value_bytes_max: usize, sink: Sink<'_>) -> Result<bool> {
    let mut input = Summed::new(input);
    let version = read_header(&mut input)?;
    let mut file = FileState {
        version,
        namespace: "0".into(),
        templates: Templates::default(),
        foreign_slots: BTreeSet::new(),
        value_bytes_max,
        pending: VecDeque::new(),
    };

    loop {
        let offset = input.offset;
        match next_item(&mut Reader::of_file(&mut input, STRING_BYTES_MAX), &mut file) {
            Ok(Some(item)) => sink(item)?,
            Ok(None) => break,
            Err(Error::Refused(why)) => {
                fail!("cannot read the record at byte {offset}: {}", input.failure.unwrap_or(why))
            }
            Err(error) => return Err(error),
        }
    }

    // The checksum does not cover itself, so it is read past the wrapper that sums the bytes.
    let mut stored = [0; 8];
    if version >= VERSION_WITH_CHECKSUM {
        input.input.read_exact(&mut stored).context("the file is truncated in its checksum")?;
    }
    match u64::from_le_bytes(stored) {
        // A checksum of zero means that the file was saved without one.
        0 => Ok(false),
        stored if stored == input.digest.finalize() => Ok(true),
        _ => fail!("the checksum is wrong: the file is damaged"),
    }
}

/// Reads the header of an RDB file of Redis or Valkey, and returns its format version.
fn read_header(input: &mut impl Read) -> Result<u16> {
    let mut header = [0; 9];
    input.read_exact(&mut header).context("the file is truncated in its header")?;

    // A new version only adds types and opcodes, which are refused where they occur. Redis and Valkey use separate ranges
    // of versions, so the number must fit the name.
    let digits = header.strip_prefix(b"REDIS0").or(header.strip_prefix(b"VALKEY0"));
    match digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok()) {
        Some(version @ 1..) if is_of_valkey(version) == header.starts_with(b"VALKEY") => Ok(version),
        _ if is_rdb(&header) => fail!("the format {} is not supported", printable(&header)),
        _ => fail!("this is not an RDB file: it does not start with REDIS or VALKEY"),
    }
}

/// What a record depends on.
struct FileState {
    version: u16,
    namespace: Namespace,
    templates: Templates,
    /// The slots that the server was importing. Their keys still belong to another node.
    foreign_slots: BTreeSet<u16>,
    value_bytes_max: usize,
    /// The items of a module's record that have not been passed on yet.
    pending: VecDeque<Item>,
}

impl FileState {
    /// Reads Valkey's record of a running import of slots (a name, and ranges of slots), and adds these slots
    /// to `foreign_slots`.
    fn note_slot_import(&mut self, from: &mut Reader<'_>) -> Result<()> {
        from.string()?;
        for _ in 0..from.length()? {
            let range = from.length()?..=from.length()?;
            self.foreign_slots.extend((0..SLOTS).filter(|slot| range.contains(&(*slot).into())));
        }
        Ok(())
    }

    /// Reads a value of the RDB type `kind`, where 0 is a string. The inner error describes an unsupported type or a
    /// string that is too large.
    fn read_value(&self, from: &mut Reader<'_>, kind: u8) -> Result<MaybeValue> {
        if kind == 0 {
            let limit = within_memory(self.value_bytes_max);
            let cause = input_limit::cause(self.value_bytes_max, "the target's max_value");
            let too_large = || format!("string with a value of more than {limit} bytes ({cause})");
            return Ok(from.string_within(limit)?.map(|bytes| Value::string(&bytes)).ok_or_else(too_large));
        }
        if Templates::is_used_by(kind, self.version) {
            return collect_value(|each| self.templates.read_hash(from, kind, each));
        }
        read_value(from, kind, self.version)
    }
}

/// Returns the next key, index or function library of an RDB file, or `None` at its end. The records before it are applied to
/// `file` or skipped.
fn next_item(from: &mut Reader<'_>, file: &mut FileState) -> Result<Option<Item>> {
    let mut expires_at = None;
    loop {
        if let Some(item) = file.pending.pop_front() {
            return Ok(Some(item));
        }

        match from.byte()? {
            END => return Ok(None),
            SELECT => file.namespace = from.length()?.to_string().into(),
            EXPIRY_MS => expires_at = Some(u64::try_from(i64::from_le_bytes(from.fixed()?)).unwrap_or(0)),
            EXPIRY_SECONDS => expires_at = Some(u64::from(u32::from_le_bytes(from.fixed()?)) * 1000),
            LIBRARY => return Ok(Some(Item::Library(from.string()?.into_owned()))),
            METADATA => {
                let (name, value) = (from.string()?, from.string()?);
                if name == METADATA_NAME {
                    return Ok(Some(Item::Index(read_metadata(&value)?)));
                }
            }
            TABLE_SIZES => _ = (from.length()?, from.length()?),
            SLOT_INFO => _ = (from.length()?, from.length()?, from.length()?),
            HASH_TEMPLATE if !is_of_valkey(file.version) => file.templates.define(from)?,
            KEY_METADATA if is_of_valkey(file.version) => file.note_slot_import(from)?,
            KEY_METADATA => skip_key_metadata(from)?,
            IDLE_TIME | MEMORY_RANK => _ = from.length()?,
            FREQUENCY => _ = from.byte()?,
            MODULE_DATA => file.pending.extend(read_module_record(from)?),
            opcode @ 128.. => return Err(Error::Refused(format!("unknown opcode {opcode}"))),
            kind => {
                let namespace = file.namespace.clone();
                let key = from.string()?.into_owned();
                return Ok(Some(match file.read_value(from, kind) {
                    Ok(_) if !file.foreign_slots.is_empty() && file.foreign_slots.contains(&slot(&key)) => {
                        Item::Unsupported {
                            namespace,
                            kind: "key of a slot that another node still owns".to_owned(),
                            key: Some(key),
                        }
                    }
                    Ok(Ok(value)) => Item::Record(Record { namespace, key, expires_at, value }),
                    Ok(Err(name)) => {
                        Item::Unsupported { namespace, kind: format!("type {name}"), key: Some(key) }
                    }
                    Err(Error::Refused(why)) => {
                        return Err(Error::Refused(format!(
                            "{why} in the {}",
                            describe_key(&namespace, &key)
                        )));
                    }
                    Err(error) => return Err(error),
                }));
            }
        }
    }
}

pub(crate) fn write_select(database: u64, to: &mut dyn Write) -> Result<()> {
    let mut bytes = vec![SELECT];
    write_length(&mut bytes, database);
    Ok(to.write_all(&bytes)?)
}

pub(crate) fn write_library(code: &[u8], to: &mut dyn Write) -> Result<()> {
    let mut bytes = vec![LIBRARY];
    write_string(&mut bytes, code);
    Ok(to.write_all(&bytes)?)
}

/// Writes the definition of an index, which must precede the keys.
pub(crate) fn write_index(database: u64, index: &Index, for_valkey: bool, to: &mut dyn Write) -> Result<()> {
    let mut bytes = Vec::new();
    if database == 0 && !for_valkey {
        bytes.push(MODULE_DATA);
        if write_module_record(index, &mut bytes).is_none() {
            fail!(
                "the {} cannot be written in the format of Redis",
                describe_index(&index.namespace, &index.name)
            );
        }
    } else {
        write_metadata(METADATA_NAME, &metadata_of(database, index), &mut bytes)?;
    }
    Ok(to.write_all(&bytes)?)
}

/// Writes a field of metadata. Servers ignore those that they do not know.
pub(crate) fn write_metadata(name: &[u8], value: &[u8], to: &mut dyn Write) -> Result<()> {
    let mut bytes = vec![METADATA];
    write_string(&mut bytes, name);
    write_string(&mut bytes, value);
    Ok(to.write_all(&bytes)?)
}

/// Writes a key, and returns the format version that it needs.
pub(crate) fn write_record(record: &Record, to: &mut dyn Write) -> Result<u16> {
    let kind = type_byte(&record.value);
    write_key(record, kind, to)?;
    write_value(&record.value, to).map(|()| version_for(kind))
}

/// Like [`write_record`], but for Valkey, which has its own encoding of hashes with expiring fields.
pub(crate) fn write_record_of_valkey(record: &Record, to: &mut dyn Write) -> Result<u16> {
    if record.value.earliest_field_expiry().is_none() {
        return write_record(record, to);
    }

    write_key(record, TIMED_HASH_OF_VALKEY, to)?;
    let mut bytes = Vec::new();
    write_length(&mut bytes, record.value.count());
    record.value.for_each_piece(&mut |elements| {
        for element in elements {
            if let Element::Field(field, value, time) = *element {
                write_string(&mut bytes, field);
                write_string(&mut bytes, value);
                bytes.extend(time.map_or(-1, u64::cast_signed).to_le_bytes());
            }
        }
        to.write_all(&bytes)?;
        bytes.clear();
        Ok(())
    })?;
    Ok(VERSION_OF_VALKEY)
}

/// Writes what precedes a value of the type `kind`.
fn write_key(record: &Record, kind: u8, to: &mut dyn Write) -> Result<()> {
    let mut bytes = Vec::new();
    if let Some(at) = record.expires_at {
        bytes.push(EXPIRY_MS);
        bytes.extend(at.to_le_bytes());
    }

    bytes.push(kind);
    write_string(&mut bytes, &record.key);
    Ok(to.write_all(&bytes)?)
}

/// Completes an exported snapshot: overwrites its header with `version`, and appends the end mark and the checksum of the
/// whole file. The file's cursor must be at its start.
pub(crate) fn finish(file: &File, version: u16) -> Result<()> {
    let length = file.metadata()?.len();
    let version = version.max(version_for(0));
    let header =
        if is_of_valkey(version) { format!("VALKEY{version:03}") } else { format!("REDIS{version:04}") };
    file.write_all_at(header.as_bytes(), 0)?;
    file.write_all_at(&[END], length)?;

    let mut input = io::BufReader::new(file);
    let mut input = Summed::new(&mut input);
    io::copy(&mut input, &mut io::sink())?;
    Ok(file.write_all_at(&input.digest.finalize().to_le_bytes(), length + 1)?)
}
