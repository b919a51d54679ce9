//! The `struct` library, which packs and unpacks numbers and strings in C layouts.

use crate::library::Library;
use crate::meter::{Meter, Output};
use crate::number::{to_integer, to_unsigned};
use crate::raise::{Arguments, error_at};
use mlua::{LuaString, MultiValue, Value};
use std::rc::Rc;

const INTEGER_BYTES_MAX: usize = 32;
const ALIGNMENT_DEFAULT: usize = 8;
/// The maximum number of values that one `struct.unpack` call can return.
const VALUES_MAX: usize = 7_900;

/// A parser for a format string, with the current byte order and alignment.
struct Format<'a> {
    arguments: &'a Arguments<'a>,
    text: &'a [u8],
    big_endian: bool,
    alignment: usize,
}

/// One format option: its letter and its size in bytes.
struct Element {
    letter: u8,
    bytes: usize,
}

impl<'a> Format<'a> {
    fn new(arguments: &'a Arguments<'a>, text: &'a [u8]) -> Format<'a> {
        // A zero byte ends a format, as in C.
        let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
        Format { arguments, text, big_endian: false, alignment: 1 }
    }

    /// Consumes the next option of a `struct` format, or returns `None` at its end. The size is 0 for an option without a
    /// fixed size, such as `s`, `c0` or a byte order.
    fn next(&mut self) -> mlua::Result<Option<Element>> {
        let Some((letter, rest)) = self.text.split_first() else { return Ok(None) };
        self.text = rest;

        let bytes = match letter {
            b'B' | b'b' | b'x' => 1,
            b'H' | b'h' => 2,
            b'f' => 4,
            b'L' | b'l' | b'T' | b'd' => 8,
            b'c' => self.number(1)?,
            b'i' | b'I' => {
                let bytes = self.number(4)?;
                if bytes > INTEGER_BYTES_MAX {
                    let text = format!("integral size {bytes} is larger than limit of {INTEGER_BYTES_MAX}");
                    return Err(error_at(self.arguments.lua, text));
                }
                bytes
            }
            _ => 0,
        };
        Ok(Some(Element { letter: *letter, bytes }))
    }

    /// Parses the number that follows in the format, or returns `otherwise` if there is none.
    fn number(&mut self, otherwise: usize) -> mlua::Result<usize> {
        let digits = self.text.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if digits == 0 {
            return Ok(otherwise);
        }

        let Some((number, rest)) = self.text.split_at_checked(digits) else { return Ok(otherwise) };

        self.text = rest;
        let number = number
            .iter()
            .try_fold(0i32, |sum, digit| sum.checked_mul(10)?.checked_add(i32::from(digit - b'0')));
        let number = number.and_then(|number| usize::try_from(number).ok());
        number.ok_or_else(|| error_at(self.arguments.lua, "integral size overflow"))
    }

    /// Returns the number of padding bytes needed to align an element at offset `at`. It is aligned to its own size,
    /// but at most to the format's current alignment. Strings are not aligned.
    fn padding(&self, at: usize, option: &Element) -> usize {
        if option.bytes == 0 || option.letter == b'c' {
            return 0;
        }

        let size = option.bytes.min(self.alignment);
        // For a power of two, this is the distance from `at` to the next multiple of `size`.
        size.wrapping_sub(at & (size - 1)) & (size - 1)
    }

    /// Applies an option that sets the byte order or the alignment.
    fn apply_setting(&mut self, letter: u8) -> mlua::Result<()> {
        match letter {
            b' ' => {}
            b'>' => self.big_endian = true,
            b'<' => self.big_endian = false,
            b'!' => {
                let alignment = self.number(ALIGNMENT_DEFAULT)?;
                if !alignment.is_power_of_two() {
                    let text = format!("alignment {alignment} is not a power of 2");
                    return Err(error_at(self.arguments.lua, text));
                }
                self.alignment = alignment;
            }
            _ => {
                let text = format!("invalid format option '{}'", char::from(letter));
                return Err(self.arguments.bad(1, &text));
            }
        }
        Ok(())
    }

    /// Converts between little-endian order and the format's byte order.
    fn in_byte_order(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        if self.big_endian {
            bytes.reverse();
        }
        bytes
    }
}

pub(crate) fn open(library: &Library<'_>) -> mlua::Result<()> {
    library.function("pack", pack)?;
    library.function("unpack", unpack)?;
    library.function("size", size)
}

/// Implements `struct.pack`, which encodes its further arguments as the format in the first one describes.
fn pack(arguments: &Arguments<'_>, meter: &Rc<Meter>) -> mlua::Result<LuaString> {
    let text = arguments.string(1)?;
    let text = text.as_bytes();
    let mut format = Format::new(arguments, &text);
    let mut output = Output::new(meter);

    // The position of the last argument that was used, which at first is the format.
    let mut place = 1;
    while let Some(option) = format.next()? {
        meter.charge(1)?;
        for _ in 0..format.padding(output.bytes.len(), &option) {
            output.push(0)?;
        }

        let takes_argument = matches!(
            option.letter,
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' | b'f' | b'd' | b'c' | b's'
        );
        place += usize::from(takes_argument);

        match option.letter {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let value = to_unsigned(arguments.number(place)?);
                let mut bytes = value.to_le_bytes().to_vec();
                bytes.resize(option.bytes, 0);
                output.extend(&format.in_byte_order(bytes))?;
            }
            b'x' => output.push(0)?,
            b'f' => {
                let number = arguments.number(place)? as f32;
                output.extend(&format.in_byte_order(number.to_le_bytes().to_vec()))?;
            }
            b'd' => {
                let number = arguments.number(place)?;
                output.extend(&format.in_byte_order(number.to_le_bytes().to_vec()))?;
            }
            // `cN` takes the first N bytes of a string, `c0` all of it, and `s` all of it with a terminating NUL.
            b'c' | b's' => {
                let text = arguments.string(place)?;
                let text = text.as_bytes();
                let length = if option.bytes == 0 { text.len() } else { option.bytes };
                let part = text.get(..length);
                output.extend(part.ok_or_else(|| arguments.bad(place + 1, "string too short"))?)?;
                if option.letter == b's' {
                    output.push(0)?;
                }
            }
            letter => format.apply_setting(letter)?,
        }
    }

    arguments.lua.create_string(&output.bytes)
}

/// Decodes a little-endian integer into a Lua number. Only its lowest eight bytes count.
fn integer(bytes: &[u8], signed: bool) -> f64 {
    let value = bytes.iter().rev().fold(0u64, |sum, byte| sum << 8 | u64::from(*byte));
    if !signed {
        return value as f64;
    }

    // The mask covers the sign bit and all higher bits, which are set if the number is negative.
    let bits = u32::try_from(bytes.len() * 8).unwrap_or(0);
    let mask = u64::MAX.wrapping_shl(bits.wrapping_sub(1));
    (if value & mask == 0 { value } else { value | mask }).cast_signed() as f64
}

/// Implements `struct.unpack(format, data, offset)`. Returns the decoded values, followed by the 1-based position after
/// them. The option `c0` replaces the preceding number by a string of that length.
fn unpack(arguments: &Arguments<'_>, meter: &Rc<Meter>) -> mlua::Result<MultiValue> {
    let text = arguments.string(1)?;
    let data = arguments.string(2)?;
    let text = text.as_bytes();
    let data = data.as_bytes();
    let offset = arguments.integer_or(3, 1)?;
    if offset == 0 {
        return Err(arguments.bad(3, "offset must be 1 or greater"));
    }

    let too_short = || arguments.bad(2, "data string too short");
    let mut position = usize::try_from(offset).map_err(|_| too_short())? - 1;

    let mut format = Format::new(arguments, &text);
    let mut values = Vec::new();
    while let Some(option) = format.next()? {
        meter.charge(1)?;
        position = position.saturating_add(format.padding(position, &option));
        let part = |bytes: usize| {
            position.checked_add(bytes).and_then(|end| data.get(position..end)).ok_or_else(too_short)
        };
        let bytes = part(option.bytes)?;

        if values.len() >= VALUES_MAX {
            return Err(error_at(arguments.lua, "stack overflow (too many results)"));
        }

        let mut consumed = option.bytes;
        match option.letter {
            letter @ (b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I') => {
                let bytes = format.in_byte_order(bytes.to_vec());
                let is_signed = letter.is_ascii_lowercase();
                values.push(Value::Number(integer(&bytes, is_signed)));
            }
            b'x' => {}
            b'f' => {
                let bytes = format.in_byte_order(bytes.to_vec()).try_into().unwrap_or_default();
                values.push(Value::Number(f32::from_le_bytes(bytes).into()));
            }
            b'd' => {
                let bytes = format.in_byte_order(bytes.to_vec()).try_into().unwrap_or_default();
                values.push(Value::Number(f64::from_le_bytes(bytes)));
            }
            b'c' => {
                if consumed == 0 {
                    let Some(Value::Number(length)) = values.pop() else {
                        return Err(error_at(arguments.lua, "format 'c0' needs a previous size"));
                    };
                    consumed = usize::try_from(to_integer(length)).unwrap_or(usize::MAX);
                }
                values.push(Value::String(arguments.lua.create_string(part(consumed)?)?));
            }
            b's' => {
                let rest = data.get(position..).unwrap_or_default();
                let Some(end) = rest.iter().position(|byte| *byte == 0) else {
                    return Err(error_at(arguments.lua, "unfinished string in data"));
                };
                values.push(Value::String(arguments.lua.create_string(part(end)?)?));
                consumed = end + 1;
            }
            letter => format.apply_setting(letter)?,
        }

        position += consumed;
    }

    values.push(Value::Integer(i64::try_from(position + 1).unwrap_or(i64::MAX)));
    Ok(MultiValue::from_vec(values))
}

/// Implements `struct.size`, which returns the number of bytes that a format packs, including padding.
fn size(arguments: &Arguments<'_>, meter: &Rc<Meter>) -> mlua::Result<usize> {
    let text = arguments.string(1)?;
    let text = text.as_bytes();
    let mut format = Format::new(arguments, &text);

    let mut position = 0usize;
    while let Some(option) = format.next()? {
        meter.charge(1)?;
        position = position.saturating_add(format.padding(position, &option));
        match option.letter {
            b's' => return Err(arguments.bad(1, "option 's' has no fixed size")),
            b'c' if option.bytes == 0 => return Err(arguments.bad(1, "option 'c0' has no fixed size")),
            letter if !letter.is_ascii_alphanumeric() => format.apply_setting(letter)?,
            _ => {}
        }
        position = position.saturating_add(option.bytes);
    }
    Ok(position)
}
