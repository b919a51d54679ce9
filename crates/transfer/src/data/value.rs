//! A value of any size. Its elements are kept in pieces, of which all but the last are in a temporary file.

use crate::error::{Context as _, Result};
use kvorum_model::rdb::{DumpedStream, Element, StreamEntry, Unreadable};
use kvorum_model::{ValueType, stored_json};
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;

/// The largest string that Redis accepts by default, which also limits lines, commands and replies.
pub(crate) const STRING_BYTES_MAX: usize = 512 << 20;

/// A piece ends with the element that reaches one of these limits. The server then writes it as a short command.
pub(crate) const PIECE_BYTES: usize = 512 << 10;
const PIECE_ELEMENTS: usize = 2000;

/// The first allocation, which suffices for most values.
const INITIAL_BYTES: usize = 256;

/// The stored expiry time of a field that has none.
const NEVER: u64 = u64::MAX;

#[derive(Default)]
pub(crate) struct Value {
    pub(crate) value_type: ValueType,
    /// The ids and consumer groups of a stream.
    pub(crate) stream: Option<Box<DumpedStream>>,
    /// Earlier expiry times of fields are reported as this time.
    pub(crate) time_floor: u64,
    count: u64,
    longest_word: usize,
    earliest: Option<u64>,
    piece: Vec<u8>,
    piece_elements: usize,
    /// The earlier pieces, each preceded by its length.
    spilled: Option<File>,
    spilled_bytes: u64,
}

impl Value {
    pub(crate) fn new(value_type: ValueType) -> Value {
        Value { value_type, ..Value::default() }
    }

    pub(crate) fn string(bytes: &[u8]) -> Value {
        let mut value = Value { count: 1, ..Value::new(ValueType::String) };
        value.push_word(bytes);
        value
    }

    pub(crate) fn as_string(&self) -> Option<&[u8]> {
        (self.value_type == ValueType::String).then(|| Cursor(&self.piece).word())
    }

    /// Returns a document, with its text in the form in which Kvorum stores it.
    pub(crate) fn document(text: &[u8]) -> Result<Value> {
        let text = stored_json(text).map_err(Unreadable::Refused)?;
        Ok(Value { value_type: ValueType::Json, ..Value::string(&text) })
    }

    pub(crate) fn as_document(&self) -> Option<&[u8]> {
        (self.value_type == ValueType::Json).then(|| Cursor(&self.piece).word())
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Returns whether no key can have this value. Only a stream exists without elements.
    pub(crate) fn is_void(&self) -> bool {
        self.count == 0 && self.value_type != ValueType::Stream
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.spilled_bytes + self.piece.len() as u64
    }

    pub(crate) fn longest_word(&self) -> usize {
        self.longest_word
    }

    /// Returns whether the value is a collection that is too large for one `RESTORE`.
    pub(crate) fn is_large(&self) -> bool {
        self.spilled.is_some()
            || self.value_type != ValueType::String && self.payload_bytes() > PIECE_BYTES as u64
    }

    /// Returns whether a server whose arguments have at most `value_bytes_max` must get the value in pieces.
    pub(crate) fn needs_pieces(&self, value_bytes_max: usize) -> bool {
        self.value_type != ValueType::String
            && (self.is_large() || self.payload_bytes() > value_bytes_max as u64 / 2)
    }

    fn payload_bytes(&self) -> u64 {
        self.bytes() + self.stream.as_deref().map_or(0, state_bytes)
    }

    /// Returns the size of the part that is not in the temporary file.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.piece.len() as u64
    }

    pub(crate) fn earliest_field_expiry(&self) -> Option<u64> {
        self.earliest.map(|at| at.max(self.time_floor))
    }

    /// Appends an element. If the piece in memory is full, it is first moved to the temporary file.
    pub(crate) fn push(&mut self, element: Element<'_>) -> Result<()> {
        if self.piece.len() >= PIECE_BYTES || self.piece_elements == PIECE_ELEMENTS {
            self.spill().context("cannot write a large value to a temporary file (see TMPDIR)")?;
        }

        self.count += 1;
        self.piece_elements += 1;
        match element {
            Element::Item(word) => self.push_word(word),
            Element::Scored(member, score) => {
                self.push_word(member);
                self.piece.extend_from_slice(&score.to_le_bytes());
            }
            Element::Field(field, value, time) => {
                self.push_word(field);
                self.push_word(value);
                self.piece.extend_from_slice(&time.unwrap_or(NEVER).to_le_bytes());
                self.earliest = self.earliest.into_iter().chain(time).min();
            }
            Element::Entry(id, words) => {
                self.piece.extend_from_slice(&id.to_le_bytes());
                self.piece.extend_from_slice(&words.len().to_le_bytes());
                for word in words {
                    self.push_word(word);
                }
            }
        }
        Ok(())
    }

    fn push_word(&mut self, word: &[u8]) {
        self.longest_word = self.longest_word.max(word.len());
        self.piece
            .reserve(INITIAL_BYTES.saturating_sub(self.piece.len()).max(size_of::<usize>() + word.len()));
        self.piece.extend_from_slice(&word.len().to_le_bytes());
        self.piece.extend_from_slice(word);
    }

    /// Appends the piece in memory to the temporary file, which is created on first use, and starts an empty piece.
    fn spill(&mut self) -> std::io::Result<()> {
        let file = match &mut self.spilled {
            Some(file) => file,
            none => none.insert(tempfile::tempfile()?),
        };
        file.write_all(&self.piece.len().to_le_bytes())?;
        file.write_all(&self.piece)?;

        self.spilled_bytes += (size_of::<usize>() + self.piece.len()) as u64;
        self.piece.clear();
        self.piece_elements = 0;
        Ok(())
    }

    /// Passes the elements to `each`, a piece at a time. An empty stream has one empty piece.
    pub(crate) fn for_each_piece(&self, each: &mut dyn FnMut(&[Element<'_>]) -> Result<()>) -> Result<()> {
        let mut offset = 0;
        let mut piece = Vec::new();
        // The earlier pieces are in the temporary file, each preceded by its length. The last one is in memory.
        while let Some(file) = &self.spilled
            && offset < self.spilled_bytes
        {
            let mut length = [0; size_of::<usize>()];
            file.read_exact_at(&mut length, offset)?;
            piece.resize(usize::from_le_bytes(length), 0);
            file.read_exact_at(&mut piece, offset + length.len() as u64)?;
            offset += (length.len() + piece.len()) as u64;
            each(&self.decode(&piece, &mut Vec::new()))?;
        }
        each(&self.decode(&self.piece, &mut Vec::new()))
    }

    /// Returns the elements of a piece. `entries` must be empty, and becomes the storage that the elements of a stream
    /// borrow from. Expiry times of hash fields are raised to `time_floor`.
    fn decode<'p>(&self, piece: &'p [u8], entries: &'p mut Vec<StreamEntry>) -> Vec<Element<'p>> {
        let mut from = Cursor(piece);
        let mut elements = Vec::with_capacity(self.piece_elements);
        while !from.0.is_empty() {
            match self.value_type {
                ValueType::SortedSet => {
                    elements.push(Element::Scored(from.word(), f64::from_le_bytes(from.fixed())));
                }
                ValueType::Hash => {
                    let field = from.word();
                    let value = from.word();
                    let at = u64::from_le_bytes(from.fixed());
                    elements.push(Element::Field(
                        field,
                        value,
                        (at != NEVER).then(|| at.max(self.time_floor)),
                    ));
                }
                ValueType::Stream => {
                    let id = u128::from_le_bytes(from.fixed());
                    let count = usize::from_le_bytes(from.fixed());
                    entries.push((id, (0..count).map(|_| from.word().to_vec()).collect()));
                }
                ValueType::String
                | ValueType::PagedString
                | ValueType::List
                | ValueType::Set
                | ValueType::Json
                | ValueType::Bloom
                | ValueType::Unknown(_) => elements.push(Element::Item(from.word())),
            }
        }
        elements.extend(entries.iter().map(|(id, words)| Element::Entry(*id, words)));
        elements
    }
}

/// Returns an upper bound for the size of the consumer groups in a payload.
pub(super) fn state_bytes(state: &DumpedStream) -> u64 {
    /// The ids, times and counts of a group, a consumer or a pending entry.
    const FIXED_BYTES: usize = 56;

    let mut bytes = 0;
    for group in &state.groups {
        bytes += group.name.len() + group.consumers.iter().map(|consumer| consumer.name.len()).sum::<usize>();
        bytes += (1 + group.consumers.len() + group.pending.len()) * FIXED_BYTES;
    }
    bytes as u64
}

/// The unread part of a piece. Only this module writes pieces, so they are well formed.
struct Cursor<'p>(&'p [u8]);

impl<'p> Cursor<'p> {
    fn fixed<const N: usize>(&mut self) -> [u8; N] {
        let (first, rest) = self.0.split_first_chunk().expect("a piece contains whole elements");
        self.0 = rest;
        *first
    }

    fn word(&mut self) -> &'p [u8] {
        let length = usize::from_le_bytes(self.fixed());
        let (word, rest) = self.0.split_at(length);
        self.0 = rest;
        word
    }
}
