//! Reads the CBOR in which Redis 8.8 stores a document. Arrays of numbers are the typed arrays of RFC 8746.

use super::parse::without_repeated_names;
use super::{Budget, DEPTH_MAX, Json, Number, too_deep};
use crate::error::{ErrorReply, Stop};
use ciborium_ll::{Decoder, Header, simple};
use half::{bf16, f16};
use std::borrow::Cow;

/// The tag of an array of `bfloat16`, which RFC 8746 lacks.
const BRAIN_FLOATS: u64 = 0x1_0000;

pub(crate) fn from_cbor<'t>(bytes: &'t [u8], budget: &Budget) -> Result<Json<'t>, Stop> {
    let mut reader = Reader { rest: bytes, budget };
    let document = reader.value(0)?;
    if reader.rest.is_empty() { Ok(document) } else { Err(invalid()) }
}

fn invalid() -> Stop {
    ErrorReply::new("ERR the CBOR of a JSON document is invalid").into()
}

fn float(number: f64) -> Json<'static> {
    if number.is_finite() { Json::Number(Number::Float(number)) } else { Json::Null }
}

fn integer(number: impl Into<i64>) -> Json<'static> {
    Json::Number(Number::Integer(number.into()))
}

struct Reader<'t, 'b> {
    rest: &'t [u8],
    budget: &'b Budget,
}

impl<'t> Reader<'t, '_> {
    fn header(&mut self) -> Result<Header, Stop> {
        let mut decoder = Decoder::from(self.rest);
        let header = decoder.pull().map_err(|_| invalid())?;
        self.take(decoder.offset())?;
        Ok(header)
    }

    fn take(&mut self, length: usize) -> Result<&'t [u8], Stop> {
        self.rest.split_off(..length).ok_or_else(invalid)
    }

    fn text(&mut self, length: usize) -> Result<Cow<'t, str>, Stop> {
        str::from_utf8(self.take(length)?).map(Cow::Borrowed).map_err(|_| invalid())
    }

    /// Creates a vector for the `count` items of an array or object that is nested in `depth` others, and counts its
    /// memory against the budget. Each item takes at least one byte of the input, so a larger count is invalid.
    fn vector<T>(&self, count: usize, depth: usize) -> Result<Vec<T>, Stop> {
        if depth == DEPTH_MAX {
            return Err(too_deep().into());
        }
        if count > self.rest.len() {
            return Err(invalid());
        }
        self.budget.copy(size_of::<T>(), count)?;
        Ok(Vec::with_capacity(count))
    }

    /// Reads the next CBOR item as a JSON value. `depth` is the number of arrays and objects around it.
    fn value(&mut self, depth: usize) -> Result<Json<'t>, Stop> {
        Ok(match self.header()? {
            Header::Simple(simple::NULL) => Json::Null,
            Header::Simple(simple::TRUE) => Json::Boolean(true),
            Header::Simple(simple::FALSE) => Json::Boolean(false),
            Header::Positive(number) => Json::Number(number.into()),
            // The encoded number is the complement of the value.
            Header::Negative(number) => integer(!i64::try_from(number).map_err(|_| invalid())?),
            Header::Float(number) => float(number),
            Header::Text(Some(length)) => Json::String(self.text(length)?),
            Header::Array(Some(count)) => {
                let mut elements = self.vector(count, depth)?;
                for _ in 0..count {
                    elements.push(self.value(depth + 1)?);
                }
                Json::Array(elements)
            }
            Header::Map(Some(count)) => {
                let mut members = self.vector(count, depth)?;
                for _ in 0..count {
                    let Header::Text(Some(length)) = self.header()? else { return Err(invalid()) };
                    members.push((self.text(length)?, self.value(depth + 1)?));
                }
                Json::Object(without_repeated_names(members))
            }
            Header::Tag(tag) => self.typed_array(tag)?,
            _ => return Err(invalid()),
        })
    }

    /// Reads an array of little-endian numbers whose type is given by its CBOR `tag` (RFC 8746).
    fn typed_array(&mut self, tag: u64) -> Result<Json<'t>, Stop> {
        match tag {
            64 => self.numbers(|bytes| integer(u8::from_le_bytes(bytes))),
            69 => self.numbers(|bytes| integer(u16::from_le_bytes(bytes))),
            70 => self.numbers(|bytes| integer(u32::from_le_bytes(bytes))),
            71 => self.numbers(|bytes| Json::Number(u64::from_le_bytes(bytes).into())),
            72 => self.numbers(|bytes| integer(i8::from_le_bytes(bytes))),
            77 => self.numbers(|bytes| integer(i16::from_le_bytes(bytes))),
            78 => self.numbers(|bytes| integer(i32::from_le_bytes(bytes))),
            79 => self.numbers(|bytes| integer(i64::from_le_bytes(bytes))),
            84 => self.numbers(|bytes| float(f16::from_le_bytes(bytes).to_f64())),
            85 => self.numbers(|bytes| float(f32::from_le_bytes(bytes).into())),
            86 => self.numbers(|bytes| float(f64::from_le_bytes(bytes))),
            BRAIN_FLOATS => self.numbers(|bytes| float(bf16::from_le_bytes(bytes).to_f64())),
            _ => Err(invalid()),
        }
    }

    /// Reads a CBOR byte string as an array of numbers of `WIDTH` bytes each.
    fn numbers<const WIDTH: usize>(
        &mut self,
        decode: fn([u8; WIDTH]) -> Json<'static>,
    ) -> Result<Json<'t>, Stop> {
        let Header::Bytes(Some(length)) = self.header()? else { return Err(invalid()) };
        let (numbers, []) = self.take(length)?.as_chunks() else { return Err(invalid()) };

        self.budget.copy(size_of::<Json<'_>>(), numbers.len())?;
        Ok(Json::Array(numbers.iter().copied().map(decode).collect()))
    }
}
