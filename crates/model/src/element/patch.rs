//! Patches: the changes of a key in its stored form, which a standby repeats. They do not depend on the key's shard
//! or on the incarnation of its collection.
//!
//! ```text
//! patch = kind 1 · tag 1 · expiry time, varint (0: none) · value · entry…
//! entry = 1 · name · value      an element is written
//!         2 · name              an element is deleted
//!         3 · name · value      a purge marker, which precedes the elements
//! ```
//!
//! Names and values are preceded by their lengths. A name is the part of a tree key after the incarnation.

use super::{ElementKey, Expanded, INCARNATION_BYTES, Incarnation, Space, put_varint, varint};
use crate::context::{Context, damaged};
use crate::effects::Value;
use crate::error::{ErrorReply, Stop};
use crate::value_type::ValueType;
use crate::view::{Record, expired_since};
use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const PUT: u8 = 1;
const DELETE: u8 = 2;
const PURGE: u8 = 3;

/// What a patch does to its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchKind {
    /// Deletes the key.
    Delete = 0,
    /// Replaces whatever the key holds.
    Replace = 1,
    /// Changes some entries of the key's expanded collection.
    Update = 2,
}

/// A decoded patch.
#[derive(Debug, Clone, Copy)]
pub struct Patch<'p> {
    /// What the patch does.
    pub kind: PatchKind,
    /// The key's expiry time afterwards, in Unix milliseconds.
    pub expires_at: Option<u64>,
    value_type: ValueType,
    value: &'p [u8],
    entries: &'p [u8],
}

/// Encodes a patch.
#[derive(Debug)]
pub struct PatchBuilder(Vec<u8>);

/// Returns the incarnation that holds the elements of a key's value, or `None` if the value holds everything.
pub fn incarnation_of_value(value_type: ValueType, value: &[u8]) -> Option<Incarnation> {
    Expanded::incarnation(value).filter(|_| value_type != ValueType::String)
}

/// Returns the part of the tree key of an element or a purge marker that follows the incarnation.
pub fn entry_name(tree_key: &[u8]) -> &[u8] {
    tree_key.get(1 + INCARNATION_BYTES..).unwrap_or_default()
}

pub(super) fn take_counted<'p>(from: &mut &'p [u8]) -> Option<&'p [u8]> {
    let (length, rest) = varint(from)?;
    *from = rest;
    from.split_off(..usize::try_from(length).ok()?)
}

impl<'p> Patch<'p> {
    /// The encoded patch that deletes its key.
    pub const DELETE: &'static [u8] = &[PatchKind::Delete as u8, 0, 0, 0];

    /// Decodes the head of a patch: its kind, and the key's type, expiry time (0 for none) and value. The entries that
    /// follow stay encoded. Returns `None` if the head is malformed.
    pub fn read(bytes: &'p [u8]) -> Option<Patch<'p>> {
        let ([kind, tag], rest) = bytes.split_first_chunk()?;
        let kind = *[PatchKind::Delete, PatchKind::Replace, PatchKind::Update].get(usize::from(*kind))?;
        let (expires_at, mut entries) = varint(rest)?;
        let value = take_counted(&mut entries)?;

        Some(Patch {
            kind,
            expires_at: (expires_at > 0).then_some(expires_at),
            value_type: ValueType::from_tag(*tag),
            value,
            entries,
        })
    }

    /// Returns the patch that sets a string.
    pub fn of_string(value: &'p [u8]) -> Patch<'p> {
        Patch {
            kind: PatchKind::Replace,
            expires_at: None,
            value_type: ValueType::String,
            value,
            entries: &[],
        }
    }

    /// Returns this patch with another expiry time.
    #[must_use]
    pub fn expiring_at(self, expires_at: u64) -> Patch<'p> {
        Patch { expires_at: Some(expires_at), ..self }
    }

    /// Returns a digest of a patch that was read from a key's stored form, which is the same in every cluster. With
    /// `end`, it covers only the elements before that name. The digests of the parts of a collection add up to that of
    /// the whole. Returns `None` if the patch is malformed, or does anything but write elements.
    pub fn digest(self, end: Option<&[u8]>) -> Option<u64> {
        // The head (type, expiry and value) counts only in the patch that replaces the key, and not in the updates that
        // continue it.
        let mut digest = if self.kind == PatchKind::Replace { self.digest_of_head() } else { 0 };

        let mut entries = self.entries;
        while !entries.is_empty() {
            entries = entries.strip_prefix(&[PUT])?;
            let name = take_counted(&mut entries)?;
            let value = take_counted(&mut entries)?;
            if end.is_some_and(|end| name >= end) {
                break;
            }
            digest = digest.wrapping_add(xxh3_64_with_seed(value, xxh3_64(name)));
        }
        Some(digest)
    }

    /// Returns a digest of the key's type, expiry time and value, without the elements that are stored separately.
    fn digest_of_head(self) -> u64 {
        // Each cluster chooses its own incarnations.
        let value = match incarnation_of_value(self.value_type, self.value) {
            Some(_) => self.value.get(1 + INCARNATION_BYTES..).unwrap_or_default(),
            None => self.value,
        };
        let seed = xxh3_64_with_seed(&[self.value_type.tag()], self.expires_at.unwrap_or(0));
        xxh3_64_with_seed(value, seed)
    }

    /// Returns the encoded patch.
    pub fn to_bytes(self) -> Bytes {
        self.builder().finish()
    }

    fn builder(self) -> PatchBuilder {
        let mut builder = PatchBuilder(Vec::with_capacity(16 + self.value.len() + self.entries.len()));
        builder.0.extend([self.kind as u8, self.value_type.tag()]);
        put_varint(&mut builder.0, self.expires_at.unwrap_or(0));
        builder.put_counted(self.value);
        builder.0.extend_from_slice(self.entries);
        builder
    }
}

impl PatchBuilder {
    /// Begins a patch after which the key has this record.
    pub fn new(kind: PatchKind, record: &Record) -> PatchBuilder {
        Patch {
            kind,
            expires_at: record.expires_at,
            value_type: record.value_type,
            value: &record.value,
            entries: &[],
        }
        .builder()
    }

    /// Adds the write of an element, or its deletion.
    pub fn add_element(&mut self, name: &[u8], value: Option<&[u8]>) {
        self.0.push(if value.is_some() { PUT } else { DELETE });
        self.put_counted(name);
        if let Some(value) = value {
            self.put_counted(value);
        }
    }

    pub(super) fn add_purge(&mut self, name: &[u8], value: &[u8]) {
        self.0.push(PURGE);
        self.put_counted(name);
        self.put_counted(value);
    }

    /// Returns the encoded patch.
    pub fn finish(self) -> Bytes {
        self.0.into()
    }

    fn put_counted(&mut self, bytes: &[u8]) {
        put_varint(&mut self.0, bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }
}

impl<'r> Context<'_, 'r> {
    /// Applies an encoded patch to `key`. A patch is the change of a key in its stored form, which a standby repeats:
    /// it deletes the key, replaces its value, or updates entries of its expanded collection.
    pub(crate) fn apply_patch(&mut self, key: &'r [u8], patch: &'r [u8]) -> Result<(), Stop> {
        let malformed = || damaged(key, "has a malformed patch");
        let Patch { kind, expires_at, value_type, value, mut entries } =
            Patch::read(patch).ok_or_else(malformed)?;

        // Like `SET`, a string is written without a read, and leaves a former collection to the orphan sweep.
        let is_blind = value_type == ValueType::String && kind == PatchKind::Replace;
        if !is_blind {
            self.prepare_overwrite(key)?;
        }

        if kind == PatchKind::Delete {
            self.delete(key);
            return Ok(());
        }

        // A value that refers to no separate entries is complete.
        if incarnation_of_value(value_type, value).is_none() {
            self.put_value(key, Value::Borrowed(value), expires_at, value_type);
            return Ok(());
        }

        let incarnation = match kind {
            PatchKind::Update => self.base_of_update(key)?,
            _ => self.new_incarnation(key)?,
        };

        while !entries.is_empty() {
            self.apply_entry(key, incarnation, &mut entries).ok_or_else(malformed)?;
        }

        // The metadata has the source's collection id, which is replaced with the local one.
        let all = Expanded::read(&Bytes::copy_from_slice(value), expires_at).ok_or_else(malformed)?;
        self.put_expanded(key, value_type, &Expanded { incarnation, ..all });
        Ok(())
    }

    /// Returns the id (incarnation) of the collection that an update changes, which the command must have read. It may
    /// have expired, but must still have its elements, as its owner record shows. Fails with `NOBASE` otherwise.
    fn base_of_update(&self, key: &[u8]) -> Result<Incarnation, Stop> {
        let (incarnation, _) = self.seen(key).ok_or_else(no_base)?;
        let has_expired =
            self.meta(key)?.is_some_and(|meta| expired_since(meta.expires_at, self.now_ms()).is_some());
        if has_expired && !self.has_owner(key, incarnation)? {
            return Err(no_base());
        }

        Ok(incarnation)
    }

    /// Applies the first of a patch's encoded `entries` (a put, a deletion or a range deletion) to the collection
    /// `incarnation`, and advances past it. Returns `None` if it is malformed.
    fn apply_entry(&mut self, key: &'r [u8], incarnation: Incarnation, entries: &mut &'r [u8]) -> Option<()> {
        let kind = *entries.split_off_first()?;
        // The keys of a space end where those of the next begin, so `u8::MAX` cannot be a space.
        let (space, rest) = take_counted(entries)?.split_first().filter(|(space, _)| **space < u8::MAX)?;
        let element = ElementKey::new(key, incarnation, Space(*space), &[rest]);

        match kind {
            PUT => self.set_element(&element, Value::Borrowed(take_counted(entries)?)),
            DELETE => self.delete_element(&element),
            PURGE => {
                let (count, end) = varint(take_counted(entries)?)?;
                // Skip the source's collection id. An end in another space means that the range has no upper bound.
                let end = end.get(INCARNATION_BYTES..)?.strip_prefix(&[*space]);
                self.purge_range(key, incarnation, Space(*space), rest, end, count);
            }
            _ => return None,
        }
        Some(())
    }

    /// Moves the value of `from` to the key `to` of the same shard, with another expiry time. Elements in separate
    /// entries change their owner, and are not copied. Fails with `NOBASE` if `from` does not exist.
    pub(crate) fn publish_staged(
        &mut self,
        from: &'r [u8],
        to: &'r [u8],
        expires_at: Option<u64>,
    ) -> Result<(), Stop> {
        let record = self.record(from)?.ok_or_else(no_base)?;
        self.prepare_overwrite(to)?;

        // Deleting `from` would otherwise discard the separate entries of its elements.
        if let Some((incarnation, _)) = self.seen(from) {
            self.keep_elements(from);
            self.set_owner(to, incarnation);
        }

        self.put_value(to, Value::Owned(record.value), expires_at, record.value_type);
        self.delete(from);
        Ok(())
    }
}

fn no_base() -> Stop {
    ErrorReply::new("NOBASE a collection that the source has changed does not exist").into()
}
