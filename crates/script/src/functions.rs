//! Parsing and loading of function libraries, for `FUNCTION LOAD` and `FCALL`.

use crate::library::Library;
use crate::library::redis::raised;
use crate::meter::Meter;
use crate::raise::{Arguments, thrown};
use crate::registered::{FunctionInfo, RegisteredFunction};
use crate::sandbox::Sandbox;
use crate::script::{Digest, ScriptFlags};
use bytes::Bytes;
use kvorum_model::{ErrorReply, Invariant};
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Table, Value};
use std::rc::Rc;

/// The maximum number of instructions that a library may execute while it registers its functions.
const LOAD_INSTRUCTIONS_MAX: u64 = 10_000_000;

/// The maximum number of functions that one library may register.
const FUNCTIONS_MAX: usize = 10_000;

const BAD_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and must be at least one \
                        character long";

/// The source code of a library, and the name from its first line: `#!lua name=mylib`.
#[derive(Debug, Clone)]
pub struct FunctionLibrary {
    text: Bytes,
    digest: Digest,
    name: String,
    /// The offset of the Lua code. It points at the newline that ends the first line, so that line numbers
    /// are preserved.
    lua_at: usize,
}

fn is_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

impl FunctionLibrary {
    /// Parses the first line of a library, such as `#!lua name=mylib`, without compiling the code. The errors are those
    /// of `FUNCTION LOAD`.
    pub fn new(text: Bytes) -> Result<FunctionLibrary, ErrorReply> {
        let error = |text: &str| ErrorReply::new(format!("ERR {text}"));
        if !text.starts_with(b"#!") {
            return Err(error("Missing library metadata"));
        }

        let lua_at = text.iter().position(|byte| *byte == b'\n');
        let lua_at = lua_at.ok_or_else(|| error("Invalid library metadata"))?;
        let line = String::from_utf8_lossy(text.get(2..lua_at).expect_or_default()).into_owned();
        let mut words = line.split_ascii_whitespace().peekable();
        let engine = words.next_if(|word| !word.contains('=')).unwrap_or_default();

        let mut name = None;
        for word in words {
            let value = word.get(..5).filter(|start| start.eq_ignore_ascii_case("name=")).and(word.get(5..));
            let Some(value) = value else {
                return Err(error(&format!("Invalid metadata value given: {word}")));
            };

            let unquoted = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
            let value = unquoted('"').or_else(|| unquoted('\'')).unwrap_or(value);
            if name.replace(value.to_owned()).is_some() {
                return Err(error("Invalid metadata value, name argument was given multiple times"));
            }
        }

        let name = name.ok_or_else(|| error("Library name was not given"))?;
        if !engine.eq_ignore_ascii_case("lua") {
            return Err(error(&format!("Engine '{engine}' not found")));
        }
        if !is_name(&name) {
            return Err(error(BAD_NAME));
        }

        Ok(FunctionLibrary { digest: Digest::of(&text), text, name, lua_at })
    }

    /// Returns the full source code.
    pub fn text(&self) -> &Bytes {
        &self.text
    }

    /// Returns the library's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the digest of the full source code.
    pub fn digest(&self) -> Digest {
        self.digest
    }
}

/// Runs a library's code, with restricted globals and an instruction limit, and returns the functions that it registers.
pub(crate) fn load(
    sandbox: &Sandbox,
    library: &FunctionLibrary,
) -> Result<Vec<RegisteredFunction>, ErrorReply> {
    let fail = |text: String| ErrorReply::new(format!("ERR Error registering functions: {text}"));
    let (globals, expose_all_globals): (Table, Function) =
        sandbox.library_globals.call(()).map_err(|error| fail(error.to_string()))?;

    let text = library.text.get(library.lua_at..).expect_or_default();
    let chunk = sandbox.lua.load(text).set_name("@user_function").set_mode(ChunkMode::Text);
    let chunk = chunk.set_environment(globals).into_function().map_err(|error| {
        let text = match error {
            Error::SyntaxError { message, .. } => message,
            other => other.to_string(),
        };
        ErrorReply::new(format!("ERR Error compiling function: {text}"))
    })?;

    let meter = &sandbox.meter;
    // `redis.register_function` adds to this list, and fails while there is none.
    meter.registered.replace(Some(Vec::new()));
    let seed = 0;
    let is_read_only = true;
    meter.start(LOAD_INSTRUCTIONS_MAX, seed, is_read_only);

    // The sandbox's `run` returns whether the chunk has succeeded, and its result or the value that it raised.
    let outcome = sandbox
        .lua
        .registry_value::<Function>(&sandbox.run)
        .and_then(|run| run.call::<(bool, Value)>(&chunk));
    let failure = match outcome {
        Ok((true, _)) => None,
        Ok((false, value)) => Some(
            thrown(&sandbox.lua, meter, value).map_or_else(|_| String::new(), |value| error_message(&value)),
        ),
        Err(error) => Some(format!("ERR {error}")),
    };

    let registered = meter.registered.take().unwrap_or_default();
    let was_ended_early = meter.finish().is_some();
    if was_ended_early {
        return Err(fail("ERR FUNCTION LOAD timeout".to_owned()));
    }
    if let Some(text) = failure {
        return Err(fail(text));
    }
    if registered.is_empty() {
        return Err(ErrorReply::new("ERR No functions registered"));
    }

    // The library has loaded, so its functions may now see the remaining globals.
    expose_all_globals.call::<()>(()).map_err(|error| fail(error.to_string()))?;
    Ok(registered)
}

/// Formats a raised Lua value as an error message: the field `err` of a table, which has its own error code, or a
/// string after `ERR`.
fn error_message(value: &Value) -> String {
    let text = match value {
        Value::Table(table) => table.raw_get::<Value>("err").ok(),
        _ => None,
    };
    match (text, value) {
        (Some(Value::String(text)), _) => text.to_string_lossy(),
        (_, Value::String(text)) => format!("ERR {}", text.to_string_lossy()),
        _ => "ERR".to_owned(),
    }
}

/// Fills the `redis` table that a function library sees while it is loading. It gets `register_function`, and from the
/// full table `redis` only `log`, the log levels and the version.
pub(crate) fn open(library: &Library<'_>, redis: &Table) -> mlua::Result<()> {
    redis.for_each(|name: String, value: Value| {
        let is_available = name.starts_with("LOG_") || name.starts_with("REDIS_") || name == "log";
        if is_available { library.table.raw_set(name, value) } else { Ok(()) }
    })?;

    library.function("register_function", |arguments, meter| {
        if meter.registered.borrow().is_none() {
            return Err(raised("redis.register_function can only be called on FUNCTION LOAD command"));
        }

        let (info, function) = match arguments.len() {
            1 => named(arguments)?,
            2 => positional(arguments)?,
            _ => return Err(raised("wrong number of arguments to redis.register_function")),
        };
        register(meter, RegisteredFunction { info, function: arguments.lua.create_registry_value(function)? })
    })
}

/// Adds a function to those of the library that is being loaded. Fails if its name is invalid or taken, or if there are
/// too many.
fn register(meter: &Rc<Meter>, new: RegisteredFunction) -> mlua::Result<()> {
    if !is_name(&new.info.name) {
        return Err(raised(BAD_NAME));
    }

    let mut registered = meter.registered.borrow_mut();
    let functions = registered.get_or_insert_default();
    if functions.iter().any(|other| other.info.name == new.info.name) {
        return Err(raised("Function already exists in the library"));
    }
    if functions.len() == FUNCTIONS_MAX {
        return Err(raised(&format!("a library can register at most {FUNCTIONS_MAX} functions")));
    }

    functions.push(new);
    Ok(())
}

/// Returns a string, or a number as Lua formats it. Returns `None` for other types.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.to_string_lossy()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Number(number) => Some(crate::number::general(*number, crate::number::LUA_DIGITS)),
        _ => None,
    }
}

/// Reads the arguments of `redis.register_function(name, callback)`.
fn positional(arguments: &Arguments<'_>) -> mlua::Result<(FunctionInfo, Function)> {
    let Some(name) = arguments.get(1).and_then(text) else {
        return Err(raised("first argument to redis.register_function must be a string"));
    };
    let Some(Value::Function(function)) = arguments.get(2) else {
        return Err(raised("second argument to redis.register_function must be a function"));
    };

    let info = FunctionInfo { name, description: None, flags: ScriptFlags::default() };
    Ok((info, function.clone()))
}

/// Reads the arguments of `redis.register_function{function_name = …, callback = …}`.
fn named(arguments: &Arguments<'_>) -> mlua::Result<(FunctionInfo, Function)> {
    let Some(Value::Table(table)) = arguments.get(1) else {
        let text = "calling redis.register_function with a single argument is only applicable to Lua table \
                    (representing named arguments).";
        return Err(raised(text));
    };

    let mut name = None;
    let mut description = None;
    let mut function = None;
    let mut flags = ScriptFlags::default();

    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        let Some(key) = text(&key) else {
            return Err(raised("named argument key given to redis.register_function is not a string"));
        };

        let must_be =
            |what: &str| raised(&format!("{key} argument given to redis.register_function must be a {what}"));
        match (key.to_ascii_lowercase().as_str(), value) {
            ("function_name", value) => name = Some(text(&value).ok_or_else(|| must_be("string"))?),
            ("description", value) => description = Some(text(&value).ok_or_else(|| must_be("string"))?),
            ("callback", Value::Function(value)) => function = Some(value),
            ("callback", _) => return Err(must_be("function")),
            ("flags", Value::Table(names)) => {
                for flag in names.sequence_values::<Value>() {
                    let flag = text(&flag?).unwrap_or_default().to_ascii_lowercase();
                    if !flags.set(flag.as_bytes()) {
                        return Err(raised("unknown flag given"));
                    }
                }
            }
            ("flags", _) => {
                let text =
                    "flags argument to redis.register_function must be a table representing function flags";
                return Err(raised(text));
            }
            _ => return Err(raised("unknown argument given to redis.register_function")),
        }
    }

    let name = name.ok_or_else(|| raised("redis.register_function must get a function name argument"))?;
    let function = function.ok_or_else(|| raised("redis.register_function must get a callback argument"))?;
    Ok((FunctionInfo { name, description, flags }, function))
}
