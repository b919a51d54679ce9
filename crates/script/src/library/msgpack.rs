//! The `cmsgpack` library. It chooses the same MessagePack encodings as Redis' library.

use crate::library::Library;
use crate::library::msgpack_reader::{unpack, unpack_limit, unpack_one};
use crate::meter::{Meter, Output};
use crate::number::to_integer;
use crate::raise::Arguments;
use kvorum_model::Invariant;
use mlua::{LuaString, Table, Value};
use std::rc::Rc;

/// Tables nested deeper are written as nil, as in Redis.
const DEPTH_MAX: usize = 16;

pub(crate) fn open(library: &Library<'_>) -> mlua::Result<()> {
    library.function("pack", pack)?;
    library.function("unpack", unpack)?;
    library.function("unpack_one", unpack_one)?;
    library.function("unpack_limit", unpack_limit)?;
    library.table.raw_set("_NAME", "cmsgpack")?;
    library.table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    library.table.raw_set("_COPYRIGHT", "")?;
    library.table.raw_set("_DESCRIPTION", "MessagePack C implementation for Lua")
}

/// Implements `cmsgpack.pack`, which concatenates the encodings of all its arguments.
fn pack(arguments: &Arguments<'_>, meter: &Rc<Meter>) -> mlua::Result<LuaString> {
    if arguments.len() == 0 {
        return Err(arguments.bad(0, "MessagePack pack needs input."));
    }

    let mut writer = Writer { meter, output: Output::new(meter) };
    for value in &arguments.values {
        writer.value(value, 0)?;
    }
    arguments.lua.create_string(&writer.output.bytes)
}

struct Writer<'m> {
    meter: &'m Meter,
    output: Output,
}

/// The header formats of a type with a length: a single byte if the length fits, and otherwise a tag followed
/// by an 8-, 16- or 32-bit length.
struct Head {
    short: u8,
    short_max: usize,
    tag8: Option<u8>,
    tag16: u8,
    tag32: u8,
}

const STRING: Head = Head { short: 0xa0, short_max: 31, tag8: Some(0xd9), tag16: 0xda, tag32: 0xdb };
const ARRAY: Head = Head { short: 0x90, short_max: 15, tag8: None, tag16: 0xdc, tag32: 0xdd };
const MAP: Head = Head { short: 0x80, short_max: 15, tag8: None, tag16: 0xde, tag32: 0xdf };

impl Writer<'_> {
    /// Writes the shortest MessagePack header for a string, array or map of this length.
    fn head(&mut self, head: &Head, length: usize) -> mlua::Result<()> {
        let [.., b3, b2, b1, b0] = (length as u64).to_be_bytes();
        match (length, head.tag8) {
            _ if length <= head.short_max => self.output.push(head.short | b0),
            (0..=0xff, Some(tag)) => self.output.extend(&[tag, b0]),
            (0..=0xffff, _) => self.output.extend(&[head.tag16, b1, b0]),
            _ => self.output.extend(&[head.tag32, b3, b2, b1, b0]),
        }
    }

    /// Writes the MessagePack encoding of a Lua value. Nil, unsupported types and tables that are nested too deeply are
    /// all written as nil (`0xc0`).
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.meter.charge(1)?;
        match value {
            Value::String(text) => {
                self.head(&STRING, text.as_bytes().len())?;
                self.output.extend(&text.as_bytes())
            }
            Value::Boolean(truth) => self.output.push(if *truth { 0xc3 } else { 0xc2 }),
            Value::Integer(number) => self.integer(*number),
            Value::Number(number) => self.number(*number),
            Value::Table(table) if depth < DEPTH_MAX => self.table(table, depth),
            _ => self.output.push(0xc0),
        }
    }

    /// Writes a number in the first MessagePack form that holds it exactly: an integer, a 32-bit float (`0xca`), or a
    /// 64-bit float (`0xcb`).
    fn number(&mut self, number: f64) -> mlua::Result<()> {
        let whole = to_integer(number);
        if whole as f64 == number {
            return self.integer(whole);
        }

        let short = number as f32;
        if f64::from(short) == number {
            self.output.push(0xca)?;
            return self.output.extend(&short.to_be_bytes());
        }

        self.output.push(0xcb)?;
        self.output.extend(&number.to_be_bytes())
    }

    /// Writes an integer in its shortest MessagePack encoding: a single byte, or a tag followed by 1 to 8 big-endian
    /// bytes.
    fn integer(&mut self, number: i64) -> mlua::Result<()> {
        let bytes = number.to_be_bytes();
        let (tag, width) = match number {
            -32..=127 => (None, 1),
            128..=0xff => (Some(0xcc), 1),
            0x100..=0xffff => (Some(0xcd), 2),
            0x1_0000..=0xffff_ffff => (Some(0xce), 4),
            0x1_0000_0000.. => (Some(0xcf), 8),
            -128..-32 => (Some(0xd0), 1),
            -32_768..-128 => (Some(0xd1), 2),
            -2_147_483_648..-32_768 => (Some(0xd2), 4),
            _ => (Some(0xd3), 8),
        };

        if let Some(tag) = tag {
            self.output.push(tag)?;
        }
        self.output.extend(bytes.get(8 - width..).expect_or_default())
    }

    /// Writes a Lua table as a MessagePack array if its keys are exactly 1 to n, or if it is empty, and otherwise as a
    /// map.
    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let mut count = 0;
        let mut highest_key = 0;
        let mut is_array = true;
        for pair in table.pairs::<Value, Value>() {
            self.meter.charge(1)?;
            count += 1;
            let (key, _) = pair?;
            match key {
                Value::Integer(key) if (1..=i64::from(i32::MAX)).contains(&key) => {
                    highest_key = highest_key.max(key);
                }
                _ => is_array = false,
            }
        }

        if is_array && usize::try_from(highest_key) == Ok(count) {
            self.head(&ARRAY, count)?;
            for place in 1..=count {
                self.value(&table.raw_get(place)?, depth + 1)?;
            }
            return Ok(());
        }

        self.head(&MAP, count)?;
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            self.value(&key, depth + 1)?;
            self.value(&value, depth + 1)?;
        }
        Ok(())
    }
}
