//! Error propagation between Rust and Lua.
//!
//! A Rust function cannot raise a Lua value, only an [`mlua::Error`], which Lua sees as an opaque object.
//! Wherever a script could catch one, [`thrown`] turns it back into the value that Redis would have raised.

use crate::meter::Meter;
use mlua::debug::Debug;
use mlua::{Error, Lua, MultiValue, Value};
use std::fmt;

/// The chunk name of the sandbox's own Lua code. Error positions never refer to its frames.
pub(crate) const SANDBOX_CHUNK: &str = "=sandbox";

/// An error raised by a function implemented in Rust.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Raised {
    /// A string, as raised by `error("…")`.
    Text(Vec<u8>),
    /// A table with the field `err`, as raised by `redis.call`.
    Reply(String),
    /// An arbitrary Lua error value. It is stored in [`Meter::carried`], because a Rust error cannot hold it.
    Carried,
    /// The script has been aborted, for example at its instruction limit: see [`Meter::check`].
    Ended,
}

impl Raised {
    pub(crate) fn text(text: impl AsRef<[u8]>) -> Raised {
        Raised::Text(text.as_ref().to_vec())
    }
}

impl fmt::Display for Raised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Raised::Text(text) => f.write_str(&String::from_utf8_lossy(text)),
            Raised::Reply(text) => f.write_str(text),
            Raised::Carried => f.write_str("an error value of the script"),
            Raised::Ended => f.write_str("the script has ended"),
        }
    }
}

impl std::error::Error for Raised {}

impl From<Raised> for Error {
    fn from(raised: Raised) -> Error {
        Error::external(raised)
    }
}

/// Lua's message for a failed allocation.
pub(crate) const OUT_OF_MEMORY: &str = "not enough memory";

pub(crate) fn out_of_memory() -> Error {
    Error::MemoryError(OUT_OF_MEMORY.to_owned())
}

/// Converts a caught error to the value that Redis would have raised. Fails if the script has been ended,
/// which it must not be able to catch. A memory error ends it too if the host can run it again with more memory.
pub(crate) fn thrown(lua: &Lua, meter: &Meter, caught: Value) -> mlua::Result<Value> {
    meter.check()?;
    if is_memory_error(&caught) {
        meter.request_more_memory()?;
    }

    // Only the errors of Rust functions are opaque objects. Any other value was raised by Lua code, and stays as it is.
    let error = match caught {
        Value::Error(error) => error,
        other => return Ok(other),
    };

    let text = match original(&error) {
        Ok(Raised::Reply(text)) => {
            let table = lua.create_table_with_capacity(0, 1)?;
            table.raw_set("err", text.as_str())?;
            return Ok(Value::Table(table));
        }
        Ok(Raised::Carried) => return Ok(meter.carried.take().unwrap_or_default()),
        Ok(Raised::Text(text)) => text.clone(),
        Ok(Raised::Ended) => return Err(Raised::Ended.into()),
        Err(text) => text.into_bytes(),
    };
    Ok(Value::String(lua.create_string(text)?))
}

/// Extracts the `Raised` value from an error, or returns the message of any other error.
fn original(error: &Error) -> Result<&Raised, String> {
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => original(cause),
        Error::ExternalError(inner) => inner.downcast_ref::<Raised>().ok_or_else(|| inner.to_string()),
        Error::RuntimeError(text) | Error::MemoryError(text) => Err(text.clone()),
        Error::SyntaxError { message, .. } => Err(message.clone()),
        Error::StackError => Err("stack overflow".to_owned()),
        other => Err(other.to_string()),
    }
}

/// Returns whether a value that a script has raised reports a failed allocation.
pub(crate) fn is_memory_error(raised: &Value) -> bool {
    match raised {
        Value::Error(error) => is_out_of_memory(error),
        Value::String(text) => *text == OUT_OF_MEMORY,
        _ => false,
    }
}

/// Returns whether an error is a failed allocation in Lua or in a Rust function.
pub(crate) fn is_out_of_memory(error: &Error) -> bool {
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => is_out_of_memory(cause),
        Error::MemoryError(_) => true,
        _ => false,
    }
}

/// A frame of Lua's call stack.
pub(crate) struct Frame {
    /// The chunk name, such as `@user_script`.
    pub(crate) source: String,
    shown: String,
    /// The current line, or `None` if the function is not written in Lua.
    pub(crate) line: Option<usize>,
}

fn frame(debug: &Debug<'_>) -> Frame {
    let source = debug.source();
    Frame {
        source: source.source.unwrap_or_default().into_owned(),
        shown: source.short_src.unwrap_or_default().into_owned(),
        line: debug.current_line(),
    }
}

/// The maximum number of stack frames searched for one that belongs to the script.
const FRAMES_MAX: usize = 64;

/// Returns the frame that called the running function, skipping the sandbox's frames.
fn caller(lua: &Lua) -> Option<Frame> {
    (1..FRAMES_MAX)
        .map_while(|level| lua.inspect_stack(level, frame))
        .find(|found| found.source != SANDBOX_CHUNK)
}

/// Returns the innermost frame that runs the script's Lua code.
pub(crate) fn script_frame(lua: &Lua) -> Option<Frame> {
    let frames = (1..FRAMES_MAX).map_while(|level| lua.inspect_stack(level, frame));
    frames.into_iter().find(|found| found.line.is_some() && found.source != SANDBOX_CHUNK)
}

/// Returns the position prefix that Lua adds to messages, such as `user_script:1: `. It is empty if the
/// caller is not Lua code.
pub(crate) fn position(lua: &Lua) -> String {
    match caller(lua) {
        Some(Frame { shown, line: Some(line), .. }) => format!("{shown}:{line}: "),
        _ => String::new(),
    }
}

/// Creates an error whose message is prefixed with the caller's position.
pub(crate) fn error_at(lua: &Lua, text: impl AsRef<str>) -> Error {
    Raised::text(format!("{}{}", position(lua), text.as_ref())).into()
}

/// The arguments of a function implemented in Rust, read by the same rules as those of Lua's built-in
/// functions.
pub(crate) struct Arguments<'l> {
    pub(crate) lua: &'l Lua,
    pub(crate) values: MultiValue,
}

impl Arguments<'_> {
    /// Returns the argument at the 1-based position `place`, if there is one.
    pub(crate) fn get(&self, place: usize) -> Option<&Value> {
        self.values.get(place.checked_sub(1)?)
    }

    pub(crate) fn len(&self) -> usize {
        self.values.len()
    }

    /// Returns whether the argument at `place` is absent or nil.
    pub(crate) fn lacks(&self, place: usize) -> bool {
        self.get(place).is_none_or(Value::is_nil)
    }

    /// Reads a string argument, converting a number to text.
    pub(crate) fn string(&self, place: usize) -> mlua::Result<mlua::LuaString> {
        match self.get(place) {
            Some(Value::String(text)) => Ok(text.clone()),
            Some(number @ (Value::Integer(_) | Value::Number(_))) => {
                match self.lua.coerce_string(number.clone())? {
                    Some(text) => Ok(text),
                    None => Err(self.mismatch(place, "string")),
                }
            }
            _ => Err(self.mismatch(place, "string")),
        }
    }

    /// Reads a number argument, converting a numeric string.
    pub(crate) fn number(&self, place: usize) -> mlua::Result<f64> {
        match self.get(place) {
            Some(Value::Number(number)) => Ok(*number),
            Some(value @ (Value::Integer(_) | Value::String(_))) => {
                self.lua.coerce_number(value.clone())?.ok_or_else(|| self.mismatch(place, "number"))
            }
            _ => Err(self.mismatch(place, "number")),
        }
    }

    /// Like [`number`](Arguments::number), but truncates to an integer.
    pub(crate) fn integer(&self, place: usize) -> mlua::Result<i64> {
        self.number(place).map(crate::number::to_integer)
    }

    /// Like [`integer`](Arguments::integer), but returns `otherwise` if the argument is absent or nil.
    pub(crate) fn integer_or(&self, place: usize, otherwise: i64) -> mlua::Result<i64> {
        if self.lacks(place) { Ok(otherwise) } else { self.integer(place) }
    }

    /// Returns the error for an argument of the wrong type.
    pub(crate) fn mismatch(&self, place: usize, expected: &str) -> Error {
        let found = self.get(place).map_or("no value", type_name);
        self.bad(place, &format!("{expected} expected, got {found}"))
    }

    /// Returns Lua's "bad argument" error for the argument at the 1-based position `place`, with `what` as the reason.
    /// The name of the running function is taken from Lua's call stack.
    pub(crate) fn bad(&self, place: usize, what: &str) -> Error {
        let mut place = place;
        let mut name = "?".to_owned();
        let found = self.lua.inspect_stack(0, |debug| {
            let names = debug.names();
            (names.name.map(|name| name.into_owned()), names.name_what == Some("method"))
        });

        if let Some((found, is_method)) = found {
            name = found.unwrap_or(name);
            // In a call such as `text:find(…)`, Lua does not count the receiver as an argument.
            if is_method {
                place = place.saturating_sub(1);
                if place == 0 {
                    return error_at(self.lua, format!("calling '{name}' on bad self ({what})"));
                }
            }
        }

        error_at(self.lua, format!("bad argument #{place} to '{name}' ({what})"))
    }
}

/// The name of a value's type in Lua.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Nil => "nil",
        Value::Boolean(_) => "boolean",
        Value::Integer(_) | Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Table(_) => "table",
        Value::Function(_) => "function",
        Value::Thread(_) => "thread",
        _ => "userdata",
    }
}
