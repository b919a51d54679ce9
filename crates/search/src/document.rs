//! The values that a key has in the fields of a schema.
//!
//! An index stores them in this form, with little-endian numbers:
//!
//! ```text
//! for each field:  number of values (u32), then for each value:  length (u32)  bytes
//!                  or 2³² − 1 if the field is missing
//! ```

use crate::arguments::number;
use crate::schema::{Field, FieldKind, Flag, Schema};
use crate::text::{lower_case, words};
use crate::vector::VectorField;
use bytes::{Buf, BufMut, Bytes};
use kvorum_model::{Cause, ErrorReply, JsonDocument, JsonKind, JsonValue};
use std::borrow::Cow;

/// Stands for the number of values of a field that is missing.
const MISSING: u32 = u32::MAX;

/// The value of a key.
#[derive(Debug, Clone)]
pub enum Content {
    /// The fields of a hash with their values.
    Hash(Vec<(Bytes, Bytes)>),
    /// The text of a JSON document.
    Json(Bytes),
}

/// The searchable part of a key. A number is stored as the eight bytes of an `f64`, and a vector as its components.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    /// The values of each field, or `None` if it is missing. A JSON document can have several, or none if its field is
    /// `null` or an empty array.
    values: Vec<Option<Vec<Bytes>>>,
}

/// The fields of a document do not fit into the memory that was allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooLarge;

/// Why a key has no document.
enum Failure {
    /// This depends only on the key's value.
    Unfit,
    /// This depends on the memory of the node.
    TooLarge,
}

impl From<ErrorReply> for Failure {
    fn from(error: ErrorReply) -> Failure {
        if error.cause() == Cause::TooLarge { Failure::TooLarge } else { Failure::Unfit }
    }
}

impl Document {
    /// Reads the fields of a schema. Returns `None` if a value does not have the type of its field, or if a path takes too
    /// many steps. No search finds such a key.
    ///
    /// # Errors
    /// Fails if that would take more than `bytes_max` of memory.
    pub fn extract(schema: &Schema, content: &Content, bytes_max: u64) -> Result<Option<Document>, TooLarge> {
        match Document::read(schema, content, bytes_max) {
            Ok(document) if document.bytes() as u64 <= bytes_max => Ok(Some(document)),
            Ok(_) | Err(Failure::TooLarge) => Err(TooLarge),
            Err(Failure::Unfit) => Ok(None),
        }
    }

    /// Extracts the values of the schema's fields from a hash or a JSON document. Fails with `Unfit` if a value does not
    /// have its field's type, and with `TooLarge` if a JSON document needs more than `bytes_max` of memory.
    fn read(schema: &Schema, content: &Content, bytes_max: u64) -> Result<Document, Failure> {
        let mut values = Vec::with_capacity(schema.fields.len());
        match content {
            Content::Hash(pairs) => {
                for field in &schema.fields {
                    let found = pairs.iter().find(|(name, _)| *name == field.identifier);
                    values.push(found.map(|(_, value)| of_hash(field, value)).transpose()?);
                }
            }
            Content::Json(text) => {
                let json = JsonDocument::parse(text, bytes_max)?;
                let mut room = bytes_max;
                for field in &schema.fields {
                    let selected = json.select(&field.identifier)?;
                    let is_missing = selected.is_empty();
                    values.push(if is_missing { None } else { Some(of_json(field, selected, &mut room)?) });
                }
            }
        }
        Ok(Document { values })
    }

    /// Returns the size of the stored form.
    pub fn bytes(&self) -> usize {
        let of_values: usize = self.values.iter().flatten().flatten().map(|value| 4 + value.len()).sum();
        4 * self.values.len() + of_values
    }

    /// Returns the stored form.
    pub fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::with_capacity(self.bytes());
        for values in &self.values {
            encoded.put_u32_le(values.as_ref().map_or(MISSING, |values| values.len() as u32));
            for value in values.iter().flatten() {
                encoded.put_u32_le(value.len() as u32);
                encoded.put_slice(value);
            }
        }
        encoded
    }

    /// Reads the stored form: for each field of the schema, a count and that many length-prefixed values. Returns
    /// `None` if it is malformed.
    pub fn decode(schema: &Schema, mut encoded: Bytes) -> Option<Document> {
        let mut all = Vec::with_capacity(schema.fields.len());
        for _ in &schema.fields {
            let count = encoded.try_get_u32_le().ok()?;
            if count == MISSING {
                all.push(None);
                continue;
            }

            let mut values = Vec::new();
            for _ in 0..count {
                let length = encoded.try_get_u32_le().ok()? as usize;
                if length > encoded.len() {
                    return None;
                }
                values.push(encoded.split_to(length));
            }
            all.push(Some(values));
        }
        encoded.is_empty().then_some(Document { values: all })
    }

    /// Returns the number of words in the text fields, which BM25 calls the length of a document.
    pub fn length(&self, schema: &Schema) -> u64 {
        self.words(schema).count() as u64
    }

    /// Returns the words of all text fields.
    pub(crate) fn words<'d>(&'d self, schema: &'d Schema) -> impl Iterator<Item = Cow<'d, [u8]>> {
        let texts = schema.text_fields().into_iter().flat_map(|field| self.values(field));
        texts.flat_map(|text| words(text, &schema.stopwords))
    }

    pub(crate) fn values(&self, field: usize) -> &[Bytes] {
        self.values[field].as_deref().unwrap_or_default()
    }

    pub(crate) fn is_missing(&self, field: usize) -> bool {
        self.values[field].is_none()
    }

    pub(crate) fn numbers(&self, field: usize) -> impl Iterator<Item = f64> {
        self.values(field).iter().filter_map(|value| Some(f64::from_le_bytes(*value.first_chunk()?)))
    }

    /// Returns the tags of the field at `position` in the schema: its values split at the field's separator, if it has
    /// one, and normalized for comparison. Empty tags are skipped unless the field has `INDEXEMPTY`.
    pub(crate) fn tags<'d>(
        &'d self,
        schema: &'d Schema,
        position: usize,
    ) -> impl Iterator<Item = Cow<'d, [u8]>> {
        let field = &schema.fields[position];
        let separator = field.separator();

        let values = self.values(position).iter();
        let tags = values.flat_map(move |value| value.split(move |byte| Some(*byte) == separator));
        tags.map(|tag| normalized_tag(field, tag))
            .filter(|tag| !tag.is_empty() || field.has(Flag::IndexEmpty))
    }
}

/// Returns the form in which a whole tag is compared. It loses its surrounding spaces only in a field with a separator,
/// so a JSON string is by default kept whole.
pub(crate) fn normalized_tag<'t>(field: &Field, tag: &'t [u8]) -> Cow<'t, [u8]> {
    folded_tag(field, if field.separator().is_some() { tag.trim_ascii() } else { tag })
}

/// Returns a tag or a part of one in lower case, unless the field has `CASESENSITIVE`.
pub(crate) fn folded_tag<'t>(field: &Field, tag: &'t [u8]) -> Cow<'t, [u8]> {
    if field.has(Flag::CaseSensitive) { Cow::Borrowed(tag) } else { lower_case(tag) }
}

/// Returns the stored form of a hash's value for a schema field. Fails with `Unfit` if the value is not a valid number or
/// vector for such a field.
fn of_hash(field: &Field, value: &Bytes) -> Result<Vec<Bytes>, Failure> {
    let value = match &field.kind {
        FieldKind::Text { .. } | FieldKind::Tag { .. } => value.clone(),
        FieldKind::Numeric => stored_number(number(value).ok_or(Failure::Unfit)?),
        FieldKind::Vector(vector) => {
            // The blob is decoded only to validate it, and is stored as it is.
            vector.decode_valid(value).ok_or(Failure::Unfit)?;
            value.clone()
        }
    };
    Ok(vec![value])
}

/// Converts the JSON values that a field's path has selected to their stored form. Arrays other than vectors are
/// flattened and nulls are skipped; a value of the wrong type fails with `Unfit`. A path can select a value many times,
/// so the size of each result is subtracted from `room`, the bytes left. Fails with `TooLarge` if they run out.
fn of_json(field: &Field, selected: Vec<JsonValue<'_>>, room: &mut u64) -> Result<Vec<Bytes>, Failure> {
    let mut values = Vec::new();
    for value in selected {
        let elements = match (value.kind(), &field.kind) {
            (JsonKind::Array(elements), FieldKind::Vector(_)) if is_vector(&elements) => vec![value],
            (JsonKind::Array(elements), _) => elements,
            _ => vec![value],
        };

        for element in elements {
            let converted = match (element.kind(), &field.kind) {
                (JsonKind::Null, _) => continue,
                (JsonKind::String(text), FieldKind::Text { .. } | FieldKind::Tag { .. }) => {
                    Bytes::copy_from_slice(text.as_bytes())
                }
                (JsonKind::Boolean(value), FieldKind::Tag { .. }) => Bytes::from(value.to_string()),
                (JsonKind::Number(number), FieldKind::Numeric) => stored_number(number),
                (JsonKind::Array(numbers), FieldKind::Vector(vector)) => {
                    stored_vector(vector, &numbers).ok_or(Failure::Unfit)?
                }
                _ => return Err(Failure::Unfit),
            };
            *room =
                room.checked_sub((size_of::<Bytes>() + converted.len()) as u64).ok_or(Failure::TooLarge)?;
            values.push(converted);
        }
    }
    Ok(values)
}

/// Returns whether an array is one vector, and not a list of them.
fn is_vector(elements: &[JsonValue<'_>]) -> bool {
    elements.first().is_some_and(|first| matches!(first.kind(), JsonKind::Number(_)))
}

fn stored_number(number: f64) -> Bytes {
    // The addition turns a negative zero into a positive one.
    Bytes::copy_from_slice(&(number + 0.0).to_le_bytes())
}

/// Encodes the elements of a JSON array as a vector of `field`. Returns `None` if their count is wrong, or if one is
/// not a number that the field's type can hold.
fn stored_vector(field: &VectorField, numbers: &[JsonValue<'_>]) -> Option<Bytes> {
    let mut blob = Vec::with_capacity(field.bytes());
    for value in numbers {
        let JsonKind::Number(number) = value.kind() else { return None };
        if !field.can_hold(number) {
            return None;
        }
        field.push(&mut blob, number);
    }

    // This checks the length, and that rounding has not made a component infinite.
    field.decode_valid(&blob)?;
    Some(Bytes::from(blob))
}
