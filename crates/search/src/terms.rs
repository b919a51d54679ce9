//! The terms under which an index lists a document. Their order keeps the terms of a prefix, and those of a range of
//! numbers, together.
//!
//! ```text
//! field (u16, big-endian)  'w' | 's' | 't'  text  0      a word, a stem or a tag
//! field                    'n'  eight bytes              a number
//! field                    'm'                           the field is missing
//! ```

use crate::Result;
use crate::document::Document;
use crate::meter::Meter;
use crate::schema::{FieldKind, Flag, Schema};
use crate::text::{has_stem, stem, words};
use std::collections::BTreeSet;

/// The version of everything that an index stores. A change makes the nodes build their indexes again.
pub const INDEX_FORMAT: u32 = 2;

/// A term contains at most this much of a text.
const TEXT_BYTES_MAX: usize = 255;
const HEAD_BYTES: usize = 3;

#[derive(Clone, Copy)]
#[repr(u8)]
pub(crate) enum TermKind {
    Word = b'w',
    Stem = b's',
    Tag = b't',
    Number = b'n',
    Missing = b'm',
}

/// Returns the first bytes of an index term: the field's position and the kind of term.
pub(crate) fn head(field: usize, kind: TermKind) -> Vec<u8> {
    let [high, low] = (field as u16).to_be_bytes();
    vec![high, low, kind as u8]
}

/// Returns the start of the terms of all texts that begin with `prefix`.
pub(crate) fn text_prefix(field: usize, kind: TermKind, prefix: &[u8]) -> Vec<u8> {
    let mut term = head(field, kind);
    // A zero byte ends a term, so it is stored as 1 within the text.
    term.extend(prefix.iter().take(TEXT_BYTES_MAX).map(|byte| (*byte).max(1)));
    term
}

pub(crate) fn text_term(field: usize, kind: TermKind, text: &[u8]) -> Vec<u8> {
    let mut term = text_prefix(field, kind, text);
    term.push(0);
    term
}

/// Returns the index term for a number in `field`.
pub(crate) fn number_term(field: usize, number: f64) -> Vec<u8> {
    let bits = number.to_bits();
    // Transform the bits so that their big-endian bytes sort like the numbers.
    let ordered = if number.is_sign_negative() { !bits } else { bits | 1 << 63 };

    let mut term = head(field, TermKind::Number);
    term.extend(ordered.to_be_bytes());
    term
}

/// Returns the length of the index term at the start of `bytes`, or `None` if it is incomplete. After two bytes for the
/// field and one for the kind, a term has nothing, a number of eight bytes, or a text that ends with a zero byte.
pub fn term_length(bytes: &[u8]) -> Option<usize> {
    let ([_, _, kind], rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
    let length = match *kind {
        kind if kind == TermKind::Missing as u8 => 0,
        kind if kind == TermKind::Number as u8 => 8,
        _ => rest.iter().position(|byte| *byte == 0)? + 1,
    };
    (length <= rest.len()).then_some(HEAD_BYTES + length)
}

impl Document {
    /// Returns the terms under which an index lists this document: its words, stems, tags and numbers, and a marker for
    /// each absent field with `INDEXMISSING`. Vectors are not indexed.
    pub fn terms(&self, schema: &Schema) -> BTreeSet<Vec<u8>> {
        let mut terms = BTreeSet::new();
        for (position, field) in schema.fields.iter().enumerate() {
            if field.has(Flag::NoIndex) {
                continue;
            }
            if field.has(Flag::IndexMissing) && self.is_missing(position) {
                terms.insert(head(position, TermKind::Missing));
            }

            match field.kind {
                FieldKind::Text { .. } => self.add_words(schema, position, &mut terms),
                FieldKind::Tag { .. } => {
                    terms.extend(
                        self.tags(schema, position).map(|tag| text_term(position, TermKind::Tag, &tag)),
                    );
                }
                FieldKind::Numeric => {
                    terms.extend(self.numbers(position).map(|number| number_term(position, number)));
                }
                FieldKind::Vector(_) => {}
            }
        }
        terms
    }

    /// Returns the stems for which an index counts this document. Very long ones are not counted.
    pub fn stems(&self, schema: &Schema) -> BTreeSet<Vec<u8>> {
        let distinct: BTreeSet<_> = self.words(schema).filter(|word| word.len() <= TEXT_BYTES_MAX).collect();
        distinct.iter().map(|word| stem(word).into_owned()).collect()
    }

    /// Returns whether each of these stems is among [`Document::stems`].
    pub fn has_stems(&self, schema: &Schema, stems: &[Vec<u8>], meter: &Meter<'_>) -> Result<Vec<bool>> {
        let mut found = vec![false; stems.len()];
        for word in self.words(schema).filter(|word| word.len() <= TEXT_BYTES_MAX) {
            meter.spend(stems.len())?;
            for (is_found, stem) in found.iter_mut().zip(stems) {
                *is_found = *is_found || has_stem(&word, stem);
            }
        }
        Ok(found)
    }

    /// Adds the index terms of a text field: one for each word and, unless the field has `NOSTEM`, one for each stem that
    /// differs from its word.
    fn add_words(&self, schema: &Schema, field: usize, terms: &mut BTreeSet<Vec<u8>>) {
        let is_stemmed = !schema.fields[field].has(Flag::NoStem);
        for word in self.values(field).iter().flat_map(|text| words(text, &schema.stopwords)) {
            let is_new = terms.insert(text_term(field, TermKind::Word, &word));
            if is_new && is_stemmed {
                let stem = stem(&word);
                if stem != word {
                    terms.insert(text_term(field, TermKind::Stem, &stem));
                }
            }
        }
    }
}
