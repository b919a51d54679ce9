//! The `cjson` library. It encodes and decodes exactly like Lua CJSON 2.1, because scripts store and compare
//! the JSON as text.

use crate::library::Library;
use crate::library::json_config::{Config, DEPTH_MAX, InvalidNumbers};
use crate::library::json_reader::Reader;
use crate::meter::{Meter, Output};
use crate::number::{LUA_DIGITS, general};
use crate::raise::{Arguments, error_at, type_name};
use kvorum_model::Invariant;
use mlua::{Lua, Table, Value};
use std::cell::Cell;
use std::fmt::Write as _;
use std::rc::Rc;

pub(crate) fn open(library: &Library<'_>) -> mlua::Result<()> {
    fill(library, &library.meter.json)
}

/// Adds the functions of one `cjson` instance, which share `config`.
fn fill(library: &Library<'_>, config: &Rc<Config>) -> mlua::Result<()> {
    let settings = Rc::clone(config);
    library.function("encode", move |arguments, meter| {
        if arguments.len() != 1 {
            return Err(arguments.bad(1, "expected 1 argument"));
        }
        let value = arguments.get(1).cloned().unwrap_or_default();
        let mut writer = Writer { lua: arguments.lua, config: &settings, meter, output: Output::new(meter) };
        writer.value(&value, 0)?;
        arguments.lua.create_string(&writer.output.bytes)
    })?;

    let settings = Rc::clone(config);
    library.function("decode", move |arguments, meter| {
        if arguments.len() != 1 {
            return Err(arguments.bad(1, "expected 1 argument"));
        }
        let text = arguments.string(1)?;
        Reader::new(arguments.lua, &text.as_bytes(), &settings, meter).document()
    })?;

    // `cjson.new` creates another instance with its own default settings.
    library.function("new", |arguments, meter| {
        let fresh = Library::new(arguments.lua, meter)?;
        fill(&fresh, &Rc::new(Config::default()))?;
        Ok(fresh.table)
    })?;

    library.table.raw_set("null", Value::NULL)?;
    library.table.raw_set("_NAME", "cjson")?;
    library.table.raw_set("_VERSION", "2.1.0")?;
    add_settings_functions(library, config)
}

/// Adds the functions with which a script reads and changes the settings of one `cjson` instance. Each changes a setting
/// only if its argument is given, and returns the current value.
///
/// The three numbers for `integer_setting` are the lowest and highest accepted value, and the cap to which a higher
/// accepted value is lowered.
fn add_settings_functions(library: &Library<'_>, config: &Rc<Config>) -> mlua::Result<()> {
    let settings = Rc::clone(config);
    library.function("encode_sparse_array", move |arguments, _| {
        check_argument_count(arguments, 3)?;
        let convert = boolean_setting(arguments, 1, &settings.sparse_convert)?;
        let ratio = integer_setting(arguments, 2, &settings.sparse_ratio, 0, i32::MAX, i32::MAX)?;
        let safe = integer_setting(arguments, 3, &settings.sparse_safe, 0, i32::MAX, i32::MAX)?;
        Ok((convert, ratio, safe))
    })?;
    let settings = Rc::clone(config);
    library.function("encode_max_depth", move |arguments, _| {
        check_argument_count(arguments, 1)?;
        integer_setting(arguments, 1, &settings.encode_depth_max, 1, i32::MAX, DEPTH_MAX)
    })?;
    let settings = Rc::clone(config);
    library.function("decode_max_depth", move |arguments, _| {
        check_argument_count(arguments, 1)?;
        integer_setting(arguments, 1, &settings.decode_depth_max, 1, i32::MAX, DEPTH_MAX)
    })?;
    let settings = Rc::clone(config);
    library.function("encode_number_precision", move |arguments, _| {
        check_argument_count(arguments, 1)?;
        integer_setting(arguments, 1, &settings.precision, 1, 14, 14)
    })?;
    let settings = Rc::clone(config);
    library.function("encode_keep_buffer", move |arguments, _| {
        check_argument_count(arguments, 1)?;
        boolean_setting(arguments, 1, &settings.keeps_buffer)
    })?;
    let settings = Rc::clone(config);
    library.function("decode_invalid_numbers", move |arguments, _| {
        check_argument_count(arguments, 1)?;
        boolean_setting(arguments, 1, &settings.reads_invalid)
    })?;
    let settings = Rc::clone(config);
    library.function("encode_invalid_numbers", move |arguments, _| {
        check_argument_count(arguments, 1)?;
        if !arguments.lacks(1) {
            settings.invalid.set(match arguments.get(1) {
                Some(Value::Boolean(false)) => InvalidNumbers::Refuse,
                Some(Value::Boolean(true)) => InvalidNumbers::Write,
                _ => match arguments.string(1)?.to_string_lossy().as_str() {
                    "off" => InvalidNumbers::Refuse,
                    "on" => InvalidNumbers::Write,
                    "null" => InvalidNumbers::Null,
                    other => return Err(arguments.bad(1, &format!("invalid option '{other}'"))),
                },
            });
        }
        Ok(match settings.invalid.get() {
            InvalidNumbers::Refuse => Value::Boolean(false),
            InvalidNumbers::Write => Value::Boolean(true),
            InvalidNumbers::Null => Value::String(arguments.lua.create_string("null")?),
        })
    })
}

fn check_argument_count(arguments: &Arguments<'_>, count: usize) -> mlua::Result<()> {
    if arguments.len() > count { Err(arguments.bad(count + 1, "found too many arguments")) } else { Ok(()) }
}

/// Updates an integer setting from the optional argument at `place`, and returns its current value. A value outside
/// `low..=high` is an error, and one above `cap` is silently lowered to it.
fn integer_setting(
    arguments: &Arguments<'_>,
    place: usize,
    setting: &Cell<i32>,
    low: i32,
    high: i32,
    cap: i32,
) -> mlua::Result<i32> {
    if !arguments.lacks(place) {
        let value =
            i32::try_from(arguments.integer(place)?).ok().filter(|value| (low..=high).contains(value));
        let value =
            value.ok_or_else(|| arguments.bad(1, &format!("expected integer between {low} and {high}")))?;
        setting.set(value.min(cap));
    }
    Ok(setting.get())
}

/// Updates a boolean setting from an optional argument, and returns its current value.
fn boolean_setting(arguments: &Arguments<'_>, place: usize, setting: &Cell<bool>) -> mlua::Result<bool> {
    if !arguments.lacks(place) {
        setting.set(match arguments.get(place) {
            Some(Value::Boolean(on)) => *on,
            _ => match arguments.string(place)?.to_string_lossy().as_str() {
                "on" => true,
                "off" => false,
                other => return Err(arguments.bad(place, &format!("invalid option '{other}'"))),
            },
        });
    }
    Ok(setting.get())
}

struct Writer<'a> {
    lua: &'a Lua,
    config: &'a Config,
    meter: &'a Meter,
    output: Output,
}

impl Writer<'_> {
    fn refuse<T>(&self, value: &Value, why: &str) -> mlua::Result<T> {
        Err(error_at(self.lua, format!("Cannot serialise {}: {why}", type_name(value))))
    }

    /// Writes a Lua value as JSON. `depth` is the number of tables that enclose it.
    fn value(&mut self, value: &Value, depth: i32) -> mlua::Result<()> {
        self.meter.charge(1)?;
        match value {
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Integer(number) => self.number(*number as f64, value),
            Value::Number(number) => self.number(*number, value),
            Value::Boolean(truth) => self.output.extend(if *truth { b"true" } else { b"false" }),
            Value::Table(table) => self.table(table, depth + 1),
            Value::Nil => self.output.extend(b"null"),
            // This is `cjson.null`.
            Value::LightUserData(pointer) if pointer.0.is_null() => self.output.extend(b"null"),
            _ => self.refuse(value, "type not supported"),
        }
    }

    /// Writes `text` as a quoted JSON string. Like Lua CJSON, it also escapes `/`, and copies bytes above 127 unchanged.
    fn string(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.output.push(b'"')?;
        let mut plain_from = 0;
        for (at, byte) in text.iter().enumerate() {
            let escaped: &[u8] = match byte {
                b'"' => b"\\\"",
                b'\\' => b"\\\\",
                b'/' => b"\\/",
                0x08 => b"\\b",
                b'\t' => b"\\t",
                b'\n' => b"\\n",
                0x0c => b"\\f",
                b'\r' => b"\\r",
                // An empty escape stands for the form `\u00XX`, which is written below.
                0..0x20 | 0x7f => b"",
                _ => continue,
            };
            self.output.extend(text.get(plain_from..at).expect_or_default())?;
            plain_from = at + 1;
            if escaped.is_empty() {
                let mut code = String::new();
                let _ = write!(code, "\\u{byte:04x}");
                self.output.extend(code.as_bytes())?;
            } else {
                self.output.extend(escaped)?;
            }
        }
        self.output.extend(text.get(plain_from..).expect_or_default())?;
        self.output.push(b'"')
    }

    /// Writes a number as JSON with the configured precision. NaN and the infinities are refused, or written as `null` or
    /// as in C, depending on the settings. `value` is only for the error message.
    fn number(&mut self, number: f64, value: &Value) -> mlua::Result<()> {
        if !number.is_finite() {
            match self.config.invalid.get() {
                InvalidNumbers::Refuse => return self.refuse(value, "must not be NaN or Inf"),
                InvalidNumbers::Null => return self.output.extend(b"null"),
                InvalidNumbers::Write if number.is_nan() => return self.output.extend(b"nan"),
                InvalidNumbers::Write => {}
            }
        }
        let digits = usize::try_from(self.config.precision.get()).unwrap_or(LUA_DIGITS);
        self.output.extend(general(number, digits).as_bytes())
    }

    /// Writes a Lua table as a JSON array if it is one, and otherwise as an object. An empty table is an object.
    fn table(&mut self, table: &Table, depth: i32) -> mlua::Result<()> {
        if depth > self.config.encode_depth_max.get() {
            return Err(error_at(self.lua, format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let length = self.array_length(table)?;
        if length <= 0 {
            return self.object(table, depth);
        }
        self.output.push(b'[')?;
        for place in 1..=length {
            if place > 1 {
                self.output.push(b',')?;
            }
            self.value(&table.raw_get(place)?, depth)?;
        }
        self.output.push(b']')
    }

    /// Returns the length of a table if it is an array, and zero or less otherwise. An excessively sparse array is an
    /// error, unless the settings convert it to an object.
    fn array_length(&self, table: &Table) -> mlua::Result<i32> {
        let mut highest_key = 0;
        let mut count = 0i32;
        for pair in table.pairs::<Value, Value>() {
            self.meter.charge(1)?;
            let (key, _) = pair?;
            match key {
                Value::Integer(key) if key >= 1 => {
                    // A key too large for an `int` becomes the minimum value, so the table is encoded as an
                    // object.
                    highest_key = i32::try_from(key).map_or(i32::MIN, |key| key.max(highest_key));
                    count = count.saturating_add(1);
                }
                // mlua passes a whole number as a float only if it is too large for an integer.
                Value::Number(key) if key >= 1.0 && key.floor() == key => {
                    highest_key = i32::MIN;
                    count = count.saturating_add(1);
                }
                _ => return Ok(-1),
            }
        }

        // A ratio of 0 turns the check off, and an array of up to `sparse_safe` elements always passes it.
        let ratio = self.config.sparse_ratio.get();
        let is_too_sparse = ratio > 0
            && highest_key > count.saturating_mul(ratio)
            && highest_key > self.config.sparse_safe.get();
        if is_too_sparse {
            if !self.config.sparse_convert.get() {
                return Err(error_at(self.lua, "Cannot serialise table: excessively sparse array"));
            }
            return Ok(-1);
        }
        Ok(highest_key)
    }

    /// Writes a Lua table as a JSON object. Number keys are written in quotes, and keys that are neither numbers nor
    /// strings are an error.
    fn object(&mut self, table: &Table, depth: i32) -> mlua::Result<()> {
        self.output.push(b'{')?;
        for (place, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            if place > 0 {
                self.output.push(b',')?;
            }
            match &key {
                Value::String(name) => self.string(&name.as_bytes())?,
                Value::Integer(number) => self.number_key(*number as f64, &key)?,
                Value::Number(number) => self.number_key(*number, &key)?,
                _ => return self.refuse(&key, "table key must be a number or string"),
            }
            self.output.push(b':')?;
            self.value(&value, depth)?;
        }
        self.output.push(b'}')
    }

    fn number_key(&mut self, number: f64, key: &Value) -> mlua::Result<()> {
        self.output.push(b'"')?;
        self.number(number, key)?;
        self.output.push(b'"')
    }
}
