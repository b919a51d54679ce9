//! Conversion between replies and Lua values, by the rules of Redis 7.

use crate::meter::Meter;
use crate::number::to_integer;
use kvorum_model::{Container, ErrorReply, Reply, decimal_text, double_text};
use mlua::{Lua, Table, Value};

/// The maximum nesting depth of a script's reply.
const REPLY_DEPTH_MAX: usize = 128;

/// The estimated size of a reply element, in addition to its contents.
const ELEMENT_BYTES: usize = 64;

/// Converts a command's reply to the value that a script sees after `redis.setresp(protocol)`.
pub(crate) fn to_lua(lua: &Lua, reply: &Reply, protocol: u8) -> mlua::Result<Value> {
    let three = protocol == 3;
    let string = |bytes: &[u8]| Ok(Value::String(lua.create_string(bytes)?));
    match reply {
        Reply::Ok => named(lua, "ok", string(b"OK")?),
        Reply::Simple(text) => named(lua, "ok", string(text.as_bytes())?),
        Reply::Error(error) => named(lua, "err", string(error_text(error.text()).as_bytes())?),
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Bulk(bytes) => string(bytes),
        Reply::Nil | Reply::NilArray => Ok(if three { Value::Nil } else { Value::Boolean(false) }),
        Reply::Array(items) => sequence(lua, items.iter(), protocol),
        Reply::Set(items) if three => {
            let members = lua.create_table()?;
            for item in items {
                members.raw_set(to_lua(lua, item, protocol)?, true)?;
            }
            named(lua, "set", Value::Table(members))
        }
        Reply::Set(items) => sequence(lua, items.iter(), protocol),
        Reply::Map(pairs) | Reply::ByKey(pairs) if three => {
            let fields = lua.create_table()?;
            for (key, value) in pairs {
                fields.raw_set(to_lua(lua, key, protocol)?, to_lua(lua, value, protocol)?)?;
            }
            named(lua, "map", Value::Table(fields))
        }
        Reply::Strings(strings) if three && strings.container() != Container::Array => {
            to_lua(lua, &strings.unpack(), protocol)
        }
        Reply::Strings(strings) => {
            let table = lua.create_table_with_capacity(strings.iter().len(), 0)?;
            for (place, bytes) in strings.iter().enumerate() {
                table.raw_set(place + 1, string(bytes)?)?;
            }
            Ok(Value::Table(table))
        }
        Reply::Pairs(pairs) if three => nested(lua, pairs, protocol),
        Reply::ByKey(pairs) => nested(lua, pairs, protocol),
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            sequence(lua, pairs.iter().flat_map(|(key, value)| [key, value]), protocol)
        }
        Reply::Double(number) | Reply::Decimal(number) if three => {
            named(lua, "double", Value::Number(*number))
        }
        Reply::Double(number) => string(double_text(*number).as_bytes()),
        Reply::Decimal(number) => string(decimal_text(*number).as_bytes()),
        Reply::Boolean(truth) if three => Ok(Value::Boolean(*truth)),
        Reply::Boolean(truth) => Ok(Value::Integer((*truth).into())),
        Reply::Verbatim(text) if three => {
            let parts = lua.create_table()?;
            parts.raw_set("string", text.as_str())?;
            parts.raw_set("format", "txt")?;
            named(lua, "verbatim_string", Value::Table(parts))
        }
        Reply::Verbatim(text) => string(text.as_bytes()),
        Reply::Publishing(publishing) => to_lua(lua, &publishing.reply, protocol),
    }
}

/// Converts pairs to a table of two-element tables.
fn nested(lua: &Lua, pairs: &[(Reply, Reply)], protocol: u8) -> mlua::Result<Value> {
    let table = lua.create_table_with_capacity(pairs.len(), 0)?;
    for (place, (first, second)) in pairs.iter().enumerate() {
        table.raw_set(place + 1, sequence(lua, [first, second].into_iter(), protocol)?)?;
    }
    Ok(Value::Table(table))
}

/// Estimates the size of a reply as a Lua value, in bytes.
pub(crate) fn lua_bytes(reply: &Reply) -> usize {
    const STRING: usize = 48;
    const TABLE: usize = 160;
    const ELEMENT: usize = 40;
    let all = |items: &[Reply]| TABLE + items.iter().map(|item| ELEMENT + lua_bytes(item)).sum::<usize>();
    match reply {
        Reply::Bulk(bytes) => STRING + bytes.len(),
        Reply::Simple(text) => TABLE + STRING + text.len(),
        Reply::Verbatim(text) => 2 * TABLE + STRING + text.len(),
        Reply::Array(items) | Reply::Set(items) => all(items),
        Reply::Strings(strings) => {
            TABLE + strings.iter().map(|bytes| ELEMENT + STRING + bytes.len()).sum::<usize>()
        }
        Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            let pair =
                |(first, second): &(Reply, Reply)| TABLE + 2 * ELEMENT + lua_bytes(first) + lua_bytes(second);
            TABLE + pairs.iter().map(pair).sum::<usize>()
        }
        Reply::Map(pairs) => {
            let pair = |(key, value): &(Reply, Reply)| 2 * ELEMENT + lua_bytes(key) + lua_bytes(value);
            TABLE + pairs.iter().map(pair).sum::<usize>()
        }
        _ => TABLE,
    }
}

fn named(lua: &Lua, name: &str, value: Value) -> mlua::Result<Value> {
    let table = lua.create_table_with_capacity(0, 1)?;
    table.raw_set(name, value)?;
    Ok(Value::Table(table))
}

fn sequence<'r>(lua: &Lua, items: impl Iterator<Item = &'r Reply>, protocol: u8) -> mlua::Result<Value> {
    let table = lua.create_table_with_capacity(items.size_hint().0, 0)?;
    for (place, item) in items.enumerate() {
        table.raw_set(place + 1, to_lua(lua, item, protocol)?)?;
    }
    Ok(Value::Table(table))
}

/// Returns an error message as scripts see it, always with a code in front.
pub(crate) fn error_text(text: &str) -> String {
    let (code, message) = text.split_once(' ').unwrap_or(("ERR", text));
    format!("{code} {}", message.trim_matches(['\r', '\n']))
}

/// Converts a script's return value to a reply.
pub(crate) struct Converter<'m> {
    meter: &'m Meter,
    bytes: usize,
}

impl<'m> Converter<'m> {
    pub(crate) fn new(meter: &'m Meter) -> Converter<'m> {
        Converter { meter, bytes: 0 }
    }

    /// Converts a value to a reply. Fails if the script has been ended or the reply is too large.
    pub(crate) fn reply(&mut self, value: &Value, depth: usize) -> mlua::Result<Reply> {
        self.meter.charge(1)?;
        self.take(ELEMENT_BYTES)?;
        let three = self.meter.protocol.get() == 3;
        Ok(match value {
            Value::String(text) => Reply::Bulk(self.bulk(text)?),
            Value::Boolean(truth) if three => Reply::Boolean(*truth),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(to_integer(*number)),
            Value::Table(_) if depth >= REPLY_DEPTH_MAX => {
                Reply::Error(ErrorReply::new("ERR reached lua stack limit"))
            }
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => Reply::Nil,
        })
    }

    fn take(&mut self, bytes: usize) -> mlua::Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > self.meter.bytes_max { Err(crate::raise::out_of_memory()) } else { Ok(()) }
    }

    fn bulk(&mut self, text: &mlua::LuaString) -> mlua::Result<bytes::Bytes> {
        let text = text.as_bytes();
        self.take(text.len())?;
        Ok(bytes::Bytes::copy_from_slice(&text))
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<Reply> {
        if let Value::String(text) = table.raw_get("err")? {
            return Ok(Reply::Error(ErrorReply::new(text.to_string_lossy())));
        }
        if let Value::String(text) = table.raw_get("ok")? {
            let text = text.to_string_lossy().replace(['\r', '\n'], " ");
            return Ok(if text == "OK" { Reply::Ok } else { Reply::Simple(text.into()) });
        }
        match table.raw_get("double")? {
            Value::Number(number) => return Ok(Reply::Double(number)),
            Value::Integer(number) => return Ok(Reply::Double(number as f64)),
            _ => {}
        }
        if let Value::String(text) = table.raw_get("big_number")? {
            return Ok(Reply::Bulk(text.to_string_lossy().replace(['\r', '\n'], " ").into()));
        }
        if let Value::Table(parts) = table.raw_get("verbatim_string")?
            && let (Value::String(_), Value::String(text)) =
                (parts.raw_get("format")?, parts.raw_get("string")?)
        {
            return Ok(Reply::Verbatim(text.to_string_lossy()));
        }
        if let Value::Table(fields) = table.raw_get("map")? {
            let mut pairs = Vec::new();
            for pair in fields.pairs::<Value, Value>() {
                let (key, value) = pair?;
                pairs.push((self.reply(&key, depth)?, self.reply(&value, depth)?));
            }
            return Ok(Reply::Map(pairs));
        }
        if let Value::Table(members) = table.raw_get("set")? {
            let mut items = Vec::new();
            for pair in members.pairs::<Value, Value>() {
                items.push(self.reply(&pair?.0, depth)?);
            }
            return Ok(Reply::Set(items));
        }
        let mut items = Vec::new();
        loop {
            let item = table.raw_get(items.len() + 1)?;
            if let Value::Nil = item {
                return Ok(Reply::Array(items));
            }
            items.push(self.reply(&item, depth)?);
        }
    }
}
