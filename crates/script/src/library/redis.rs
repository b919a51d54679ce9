//! The Lua table `redis`, with those of its functions that need no access to the database.

use crate::library::{Library, calls};
use crate::meter::BYTES_PER_STEP;
use crate::raise::{Arguments, Raised};
use crate::reply::error_text;
use crate::script::sha1_hex;
use mlua::{Table, Value};

/// The Redis version whose scripting API is implemented.
const REDIS_VERSION: &str = "7.4.0";
const REDIS_VERSION_NUMBER: u32 = 0x0007_0400;

/// The levels of `redis.log` and the targets of `redis.set_repl`, with Redis' values.
const CONSTANTS: [(&str, u32); 9] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];

/// Returns the error that `redis.*` functions raise: a table whose message starts with an error code.
pub(crate) fn raised(text: &str) -> mlua::Error {
    Raised::Reply(format!("ERR {text}")).into()
}

/// Creates a table with a single field, the form of status and error replies.
pub(crate) fn table_with_field(
    arguments: &Arguments<'_>,
    name: &str,
    value: impl mlua::IntoLua,
) -> mlua::Result<Table> {
    let table = arguments.lua.create_table_with_capacity(0, 1)?;
    table.raw_set(name, value)?;
    Ok(table)
}

/// Fills the Lua table `redis` with its constants and functions. Those for replication control and debugging exist only
/// for compatibility, and have no effect.
pub(crate) fn open(library: &Library<'_>) -> mlua::Result<()> {
    for (name, value) in CONSTANTS {
        library.table.raw_set(name, value)?;
    }
    library.table.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    library.table.raw_set("REDIS_VERSION_NUM", REDIS_VERSION_NUMBER)?;

    library.function("sha1hex", |arguments, meter| {
        if arguments.len() != 1 {
            return Err(raised("wrong number of arguments"));
        }
        // An argument that is not a string is hashed as the empty string.
        let Ok(text) = arguments.string(1) else { return Ok(sha1_hex(b"")) };
        meter.charge(text.as_bytes().len() as u64 / BYTES_PER_STEP)?;
        Ok(sha1_hex(&text.as_bytes()))
    })?;

    library.function("error_reply", |arguments, _| match arguments.get(1) {
        Some(Value::String(text)) if arguments.len() == 1 => {
            let text = text.to_string_lossy();
            table_with_field(arguments, "err", error_text(text.strip_prefix('-').unwrap_or(&text)))
        }
        _ => table_with_field(arguments, "err", "ERR wrong number or type of arguments"),
    })?;
    library.function("status_reply", |arguments, _| match arguments.get(1) {
        Some(Value::String(text)) if arguments.len() == 1 => table_with_field(arguments, "ok", text),
        _ => table_with_field(arguments, "err", "ERR wrong number or type of arguments"),
    })?;

    library.function("setresp", |arguments, meter| {
        if arguments.len() != 1 {
            return Err(raised("redis.setresp() requires one argument."));
        }
        match arguments.integer(1) {
            Ok(version @ (2 | 3)) => meter.protocol.set(if version == 3 { 3 } else { 2 }),
            _ => return Err(raised("RESP version must be 2 or 3.")),
        }
        Ok(())
    })?;

    // Add `call`, `pcall` and the other functions that need the host.
    calls::open(library)?;

    // Effects are always replicated to all replicas, so this only validates its argument.
    library.function("set_repl", |arguments, _| {
        if arguments.len() != 1 {
            return Err(raised("redis.set_repl() requires one argument."));
        }
        if arguments.integer(1).is_ok_and(|flags| flags & !3 != 0) {
            let text = "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.";
            return Err(raised(text));
        }
        Ok(())
    })?;

    library.function("replicate_commands", |_, _| Ok(true))?;
    library.function("breakpoint", |_, _| Ok(false))?;
    library.function("debug", |_, _| Ok(()))
}
