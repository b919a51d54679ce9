//! Decodes MessagePack into Lua values.

use crate::meter::Meter;
use crate::raise::{Arguments, Raised, error_at};
use mlua::{Lua, MultiValue, Value};
use std::rc::Rc;

/// The maximum nesting depth. Each level uses stack memory.
const DEPTH_MAX: usize = 1_000;

/// The maximum number of values that one call of a `cmsgpack` unpack function can return.
const VALUES_MAX: usize = 7_900;

const TOO_MANY: &str =
    "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)";

struct Reader<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
    meter: &'a Meter,
}

impl<'a> Reader<'a> {
    fn fail<T>(&self, text: &str) -> mlua::Result<T> {
        Err(error_at(self.lua, text))
    }

    fn take(&mut self, length: usize) -> mlua::Result<&'a [u8]> {
        match self.rest.split_at_checked(length) {
            Some((taken, rest)) => {
                self.rest = rest;
                Ok(taken)
            }
            None => self.fail("Missing bytes in input."),
        }
    }

    /// Reads a big-endian unsigned integer of `width` bytes.
    fn unsigned(&mut self, width: usize) -> mlua::Result<u64> {
        Ok(self.take(width)?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    }

    fn length(&mut self, width: usize) -> mlua::Result<usize> {
        Ok(usize::try_from(self.unsigned(width)?).unwrap_or(usize::MAX))
    }

    /// Decodes the next MessagePack value into a Lua value, according to its first byte. Binary and extension types are
    /// errors.
    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.meter.charge(1)?;
        if depth > DEPTH_MAX {
            return self.fail(TOO_MANY);
        }

        let tag = self.unsigned(1)?;
        // A short string has its length in the low five bits of the tag, and a short array or map in the low four.
        let short_length = usize::try_from(tag & 0x1f).unwrap_or_default();
        let number = |number: i64| Ok(Value::Number(number as f64));
        match tag {
            0xc0 => Ok(Value::Nil),
            0xc2 => Ok(Value::Boolean(false)),
            0xc3 => Ok(Value::Boolean(true)),
            0xcc => number(self.unsigned(1)?.cast_signed()),
            0xcd => number(self.unsigned(2)?.cast_signed()),
            0xce => number(self.unsigned(4)?.cast_signed()),
            // Numbers above 2^63 read as negative ones, as in Redis.
            0xcf | 0xd3 => number(self.unsigned(8)?.cast_signed()),
            0xd0 => number(sign_extended(self.unsigned(1)?, 8)),
            0xd1 => number(sign_extended(self.unsigned(2)?, 16)),
            0xd2 => number(sign_extended(self.unsigned(4)?, 32)),
            0xca => {
                let bits = u32::try_from(self.unsigned(4)?).unwrap_or_default();
                Ok(Value::Number(f32::from_bits(bits).into()))
            }
            0xcb => Ok(Value::Number(f64::from_bits(self.unsigned(8)?))),
            0xd9 => self.length(1).and_then(|length| self.string(length)),
            0xda => self.length(2).and_then(|length| self.string(length)),
            0xdb => self.length(4).and_then(|length| self.string(length)),
            0xdc => self.length(2).and_then(|length| self.array(length, depth)),
            0xdd => self.length(4).and_then(|length| self.array(length, depth)),
            0xde => self.length(2).and_then(|length| self.map(length, depth)),
            0xdf => self.length(4).and_then(|length| self.map(length, depth)),
            0x00..=0x7f => number(tag.cast_signed()),
            0xe0..=0xff => number(sign_extended(tag, 8)),
            0xa0..=0xbf => self.string(short_length),
            0x90..=0x9f => self.array(short_length & 0xf, depth),
            0x80..=0x8f => self.map(short_length & 0xf, depth),
            _ => self.fail("Bad data format in input."),
        }
    }

    fn string(&mut self, length: usize) -> mlua::Result<Value> {
        let text = self.take(length)?;
        self.lua.create_string(text).map(Value::String)
    }

    fn array(&mut self, length: usize, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        for place in 1..=length {
            table.raw_set(place, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    /// Decodes `length` pairs of a key and a value into a Lua table. A nil or NaN key is an error, as in Lua.
    fn map(&mut self, length: usize, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        for _ in 0..length {
            let key = self.value(depth + 1)?;
            let value = self.value(depth + 1)?;
            match key {
                Value::Nil => return Err(Raised::text("table index is nil").into()),
                Value::Number(number) if number.is_nan() => {
                    return Err(Raised::text("table index is NaN").into());
                }
                key => table.raw_set(key, value)?,
            }
        }
        Ok(Value::Table(table))
    }
}

/// Sign-extends a number of `bits` bits.
fn sign_extended(number: u64, bits: u32) -> i64 {
    number.cast_signed() << (64 - bits) >> (64 - bits)
}

/// Implements `cmsgpack.unpack`, which decodes all values in a string.
pub(crate) fn unpack(arguments: &Arguments<'_>, meter: &Rc<Meter>) -> mlua::Result<MultiValue> {
    read(arguments, meter, None, 0)
}

/// Implements `cmsgpack.unpack_one`, which decodes one value at an offset. Returns the next offset, then the
/// value.
pub(crate) fn unpack_one(arguments: &Arguments<'_>, meter: &Rc<Meter>) -> mlua::Result<MultiValue> {
    read(arguments, meter, Some(1), arguments.integer_or(2, 0)?)
}

/// Implements `cmsgpack.unpack_limit`, which decodes a limited number of values from an offset. Returns the
/// next offset, then the values.
pub(crate) fn unpack_limit(arguments: &Arguments<'_>, meter: &Rc<Meter>) -> mlua::Result<MultiValue> {
    read(arguments, meter, Some(arguments.integer(2)?), arguments.integer_or(3, 0)?)
}

/// Decodes up to `limit` MessagePack values from `offset` on in the first argument. Unless all values are requested, the
/// next offset precedes them in the result, and is -1 at the end of the input.
fn read(
    arguments: &Arguments<'_>,
    meter: &Rc<Meter>,
    limit: Option<i64>,
    offset: i64,
) -> mlua::Result<MultiValue> {
    let text = arguments.string(1)?;
    let text = text.as_bytes();
    let length = text.len();
    // As in Redis, a limit of 0 at offset 0 also requests all values.
    let reads_all = limit.is_none() || (limit == Some(0) && offset == 0);

    let (Ok(start), Ok(count_max)) = (usize::try_from(offset), usize::try_from(limit.unwrap_or(0))) else {
        let text = format!("Invalid request to unpack with offset of {offset} and limit of {length}.");
        return Err(error_at(arguments.lua, text));
    };
    let Some(rest) = text.get(start..) else {
        let text = format!("Start offset {offset} greater than input length {length}.");
        return Err(error_at(arguments.lua, text));
    };

    let count_max = if reads_all { usize::MAX } else { count_max };
    let mut reader = Reader { lua: arguments.lua, rest, meter };
    // The nil is a placeholder for the next offset, which is known only at the end.
    let mut values = if reads_all { Vec::new() } else { vec![Value::Nil] };
    let mut count = 0;

    while !reader.rest.is_empty() && count < count_max {
        if count >= VALUES_MAX {
            return reader.fail(TOO_MANY);
        }
        values.push(reader.value(0)?);
        count += 1;
    }

    if !reads_all && let Some(next) = values.first_mut() {
        let next_offset = i64::try_from(length - reader.rest.len()).unwrap_or(i64::MAX);
        *next = Value::Integer(if reader.rest.is_empty() { -1 } else { next_offset });
    }
    Ok(MultiValue::from_vec(values))
}
