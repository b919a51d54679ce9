//! Conversion between replies and Lua values, by the rules of Redis 7.

use crate::meter::Meter;
use crate::number::to_integer;
use crate::stack::{Item, StackTable, Unlimited};
use kvorum_model::{Container, ErrorReply, Reply, decimal_text, double_text};

/// The maximum nesting depth of a script's reply.
const REPLY_DEPTH_MAX: usize = 128;

/// The estimated size of a reply element, in addition to its contents.
const ELEMENT_BYTES: usize = 64;

/// Pushes the value that a script sees for a command's reply after `redis.setresp(protocol)`.
///
/// A status or an error becomes a table with the single field `ok` or `err`. In RESP3, so do the types that Lua lacks,
/// with a field such as `map`, `set` or `double`. In RESP2 they become sequences or strings, and nil becomes `false`.
pub(crate) fn push_reply(stack: &Unlimited<'_>, reply: &Reply, protocol: u8) -> mlua::Result<()> {
    let is_resp3 = protocol == 3;
    let string = |bytes: &[u8]| stack.push(Item::String(bytes));
    let push = |reply: &Reply| push_reply(stack, reply, protocol);
    let pair = |(first, second): &(Reply, Reply)| stack.push_sequence([first, second].into_iter(), push);

    match reply {
        Reply::Ok => push_named(stack, "ok", || string(b"OK")),
        Reply::Simple(text) => push_named(stack, "ok", || string(text.as_bytes())),
        Reply::Error(error) => push_named(stack, "err", || string(error_text(error.text()).as_bytes())),
        Reply::Integer(number) => stack.push(Item::Number(*number as f64)),
        Reply::Bulk(bytes) => string(bytes),
        Reply::Nil | Reply::NilArray => stack.push(if is_resp3 { Item::Nil } else { Item::Boolean(false) }),
        Reply::Set(items) if is_resp3 => push_named(stack, "set", || {
            stack.push_table(0, 0)?;
            items
                .iter()
                .try_for_each(|item| set_field(stack, || push(item), || stack.push(Item::Boolean(true))))
        }),
        Reply::Array(items) | Reply::Set(items) => stack.push_sequence(items.iter(), push),
        Reply::Map(pairs) | Reply::ByKey(pairs) if is_resp3 => push_named(stack, "map", || {
            stack.push_table(0, 0)?;
            pairs.iter().try_for_each(|(key, value)| set_field(stack, || push(key), || push(value)))
        }),
        // `Strings` is a packed list. It is unpacked into an ordinary reply unless it becomes a flat sequence of
        // strings.
        Reply::Strings(strings) if strings.container() == Container::Scores => push(&strings.unpack()),
        Reply::Strings(strings) if is_resp3 && strings.container() != Container::Array => {
            push(&strings.unpack())
        }
        Reply::Strings(strings) => stack.push_sequence(strings.iter(), string),
        Reply::Pairs(pairs) if is_resp3 => stack.push_sequence(pairs.iter(), pair),
        Reply::ByKey(pairs) => stack.push_sequence(pairs.iter(), pair),
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            stack.push_sequence(pairs.iter().flat_map(|(key, value)| [key, value]), push)
        }
        Reply::Double(number) | Reply::Decimal(number) if is_resp3 => {
            push_named(stack, "double", || stack.push(Item::Number(*number)))
        }
        Reply::Double(number) => string(double_text(*number).as_bytes()),
        Reply::Decimal(number) => string(decimal_text(*number).as_bytes()),
        Reply::Boolean(truth) if is_resp3 => stack.push(Item::Boolean(*truth)),
        Reply::Boolean(truth) => stack.push(Item::Number(u8::from(*truth).into())),
        Reply::Verbatim(text) if is_resp3 => push_named(stack, "verbatim_string", || {
            push_named(stack, "string", || string(text.as_bytes()))?;
            set_field(stack, || string(b"format"), || string(b"txt"))
        }),
        Reply::Verbatim(text) => string(text.as_bytes()),
        // This holds the reply for RESP2 and then the one for RESP3.
        Reply::ByProtocol(both) => push(&both[usize::from(is_resp3)]),
        Reply::Publishing(publishing) => push(&publishing.reply),
    }
}

/// Pushes a table with a single field, whose value `push` pushes.
pub(crate) fn push_named(
    stack: &Unlimited<'_>,
    name: &str,
    push: impl FnOnce() -> mlua::Result<()>,
) -> mlua::Result<()> {
    stack.push_table(0, 1)?;
    set_field(stack, || stack.push(Item::String(name.as_bytes())), push)
}

/// Sets a field of the table on top of the stack.
pub(crate) fn set_field(
    stack: &Unlimited<'_>,
    push_key: impl FnOnce() -> mlua::Result<()>,
    push_value: impl FnOnce() -> mlua::Result<()>,
) -> mlua::Result<()> {
    push_key()?;
    push_value()?;
    stack.set_field()
}

/// Estimates the size of a reply as a Lua value, in bytes.
pub(crate) fn lua_bytes(reply: &Reply) -> usize {
    const STRING: usize = 48;
    const TABLE: usize = 160;
    const ELEMENT: usize = 40;
    let sequence_bytes =
        |items: &[Reply]| TABLE + items.iter().map(|item| ELEMENT + lua_bytes(item)).sum::<usize>();

    match reply {
        Reply::Bulk(bytes) => STRING + bytes.len(),
        Reply::Simple(text) => TABLE + STRING + text.len(),
        Reply::Verbatim(text) => 2 * TABLE + STRING + text.len(),
        Reply::Array(items) | Reply::Set(items) => sequence_bytes(items),
        Reply::Strings(strings) if strings.container() == Container::Scores => {
            let pair = |(member, _): (&[u8], f64)| 2 * TABLE + 2 * ELEMENT + STRING + member.len();
            TABLE + strings.scored().map(pair).sum::<usize>()
        }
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

/// Returns an error message as scripts see it, always with a code in front.
pub(crate) fn error_text(text: &str) -> String {
    let (code, message) = text.split_once(' ').unwrap_or(("ERR", text));
    format!("{code} {}", message.trim_matches(['\r', '\n']))
}

/// Converts a script's return value to a reply.
pub(crate) struct Converter<'m> {
    meter: &'m Meter,
    stack: &'m Unlimited<'m>,
    bytes: usize,
}

fn text_of(item: Item<'_>) -> Option<String> {
    if let Item::String(text) = item { Some(String::from_utf8_lossy(text).into_owned()) } else { None }
}

impl<'m> Converter<'m> {
    pub(crate) fn new(meter: &'m Meter, stack: &'m Unlimited<'m>) -> Converter<'m> {
        Converter { meter, stack, bytes: 0 }
    }

    /// Converts a Lua value to a reply by the rules of Redis: a number is truncated to an integer, and in RESP2 `true`
    /// becomes 1 and `false` nil. `depth` is the number of enclosing tables. Fails if the script has been ended or the
    /// reply is too large.
    pub(crate) fn reply(&mut self, value: Item<'_>, depth: usize) -> mlua::Result<Reply> {
        self.meter.charge(1)?;
        self.add_bytes(ELEMENT_BYTES)?;

        Ok(match value {
            Item::String(text) => {
                self.add_bytes(text.len())?;
                Reply::Bulk(bytes::Bytes::copy_from_slice(text))
            }
            Item::Boolean(truth) if self.meter.protocol.get() == 3 => Reply::Boolean(truth),
            Item::Boolean(true) => Reply::Integer(1),
            Item::Number(number) => Reply::Integer(to_integer(number)),
            Item::Table(_) if depth >= REPLY_DEPTH_MAX => {
                Reply::Error(ErrorReply::new("ERR reached lua stack limit"))
            }
            Item::Table(table) => self.table(table, depth + 1)?,
            _ => Reply::Nil,
        })
    }

    /// Counts `bytes` towards the size of the reply, and fails if that exceeds the limit.
    fn add_bytes(&mut self, bytes: usize) -> mlua::Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > self.meter.bytes_max { Err(crate::raise::out_of_memory()) } else { Ok(()) }
    }

    /// Converts a Lua table to a reply: the special reply that a field such as `err`, `ok` or `map` stands for, or else
    /// an array of its elements up to the first nil.
    fn table(&mut self, table: StackTable, depth: usize) -> mlua::Result<Reply> {
        let stack = self.stack;
        // For a short array, one pass over its keys is cheaper than looking up each special field.
        if !stack.is_short_without_fields(table)?
            && let Some(reply) = self.by_field(table, depth)?
        {
            return Ok(reply);
        }

        let mut items = Vec::new();
        let mut convert = |item: Item<'_>| match item {
            Item::Nil => None,
            item => Some(self.reply(item, depth)),
        };
        while let Some(item) = stack.element(table, items.len() + 1, &mut convert)? {
            items.push(item?);
        }
        Ok(Reply::Array(items))
    }

    /// Returns the reply for a Lua table with a field that says what it stands for, such as `err`, `map` or `set`.
    /// Returns `None` if it has no such field.
    fn by_field(&mut self, table: StackTable, depth: usize) -> mlua::Result<Option<Reply>> {
        let stack = self.stack;
        if let Some(reply) = self.scalar(table)? {
            return Ok(Some(reply));
        }
        if let Some(map) = stack.field(table, "map", |fields| self.map(fields, depth))?? {
            return Ok(Some(map));
        }
        stack.field(table, "set", |members| self.set(members, depth))?
    }

    /// Returns a field of a table if it is a string, which counts towards the size of the reply.
    fn text(&mut self, table: StackTable, field: &str) -> mlua::Result<Option<String>> {
        let text = self.stack.field(table, field, text_of)?;
        self.add_bytes(text.as_ref().map_or(0, String::len))?;
        Ok(text)
    }

    /// Returns the reply for a table that stands for a single value, by the first of the fields `err`, `ok`, `double`,
    /// `big_number` and `verbatim_string` that has the right type. Returns `None` if there is none.
    fn scalar(&mut self, table: StackTable) -> mlua::Result<Option<Reply>> {
        let stack = self.stack;
        let in_one_line = |text: String| text.replace(['\r', '\n'], " ");
        if let Some(text) = self.text(table, "err")? {
            return Ok(Some(Reply::Error(ErrorReply::of_script(text))));
        }
        if let Some(text) = self.text(table, "ok")?.map(in_one_line) {
            return Ok(Some(if text == "OK" { Reply::Ok } else { Reply::Simple(text.into()) }));
        }

        let double = |item: Item<'_>| if let Item::Number(number) = item { Some(number) } else { None };
        if let Some(number) = stack.field(table, "double", double)? {
            return Ok(Some(Reply::Double(number)));
        }
        if let Some(text) = self.text(table, "big_number")? {
            return Ok(Some(Reply::Bulk(in_one_line(text).into())));
        }

        stack.field(table, "verbatim_string", |parts| {
            let Item::Table(parts) = parts else { return Ok(None) };
            // The field `format` must be a string, but its value is not used.
            let format = stack.field(parts, "format", text_of)?;
            Ok(format.and(self.text(parts, "string")?).map(Reply::Verbatim))
        })?
    }

    /// Converts the field `map` of a script's result to a map reply. Returns `None` if it is not a table.
    fn map(&mut self, fields: Item<'_>, depth: usize) -> mlua::Result<Option<Reply>> {
        let Item::Table(fields) = fields else { return Ok(None) };

        let mut pairs = Vec::new();
        self.stack.pairs(fields, |key, value| {
            pairs.push((self.reply(key, depth)?, self.reply(value, depth)?));
            Ok(())
        })?;
        Ok(Some(Reply::Map(pairs)))
    }

    /// Converts the keys of the field `set` of a script's result to a set reply. Returns `None` if it is not a table.
    fn set(&mut self, members: Item<'_>, depth: usize) -> mlua::Result<Option<Reply>> {
        let Item::Table(members) = members else { return Ok(None) };

        let mut items = Vec::new();
        self.stack.pairs(members, |member, _| {
            items.push(self.reply(member, depth)?);
            Ok(())
        })?;
        Ok(Some(Reply::Set(items)))
    }
}
