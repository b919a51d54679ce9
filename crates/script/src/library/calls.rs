//! The functions of the table `redis` that call the host.

use crate::host::{Ended, LogLevel, with_host};
use crate::library::Library;
use crate::library::redis::raised;
use crate::meter::Meter;
use crate::number::shortest;
use crate::raise::{Arguments, Raised};
use crate::reply::{error_text, lua_bytes, to_lua};
use kvorum_model::{Args, CommandSpec, Flags, Reply, Stop, resolve};
use mlua::{BorrowedBytes, Lua, MultiValue, Value};
use smallvec::SmallVec;

/// Cost of a command in instructions.
const CALL_STEPS: u64 = 20;
/// Commands with up to this many words need no heap allocation for the word list.
const USUAL_WORDS: usize = 6;

pub(crate) fn open(library: &Library<'_>) -> mlua::Result<()> {
    library.function("call", |arguments, meter| command(arguments, meter, true))?;
    library.function("pcall", |arguments, meter| command(arguments, meter, false))?;
    library.function("log", |arguments, _| log(arguments.lua, &arguments.values))?;
    library.function("acl_check_cmd", |arguments, _| allows(&arguments.values))
}

/// An argument of a command, as the script passed it.
enum Word {
    Text(BorrowedBytes),
    Number(String),
}

impl Word {
    fn as_slice(&self) -> &[u8] {
        match self {
            Word::Text(text) => text,
            Word::Number(text) => text.as_bytes(),
        }
    }
}

fn words(arguments: &MultiValue) -> Result<SmallVec<[Word; USUAL_WORDS]>, &'static str> {
    if arguments.is_empty() {
        return Err("Please specify at least one argument for this redis lib call");
    }
    let word = |value: &Value| match value {
        Value::String(text) => Ok(Word::Text(text.as_bytes())),
        Value::Integer(number) => Ok(Word::Number(shortest(*number as f64))),
        Value::Number(number) => Ok(Word::Number(shortest(*number))),
        _ => Err("Lua redis lib command arguments must be strings or integers"),
    };
    arguments.iter().map(word).collect()
}

/// Implements `redis.call`, which raises errors (`raises`), and `redis.pcall`, which returns them.
fn command(Arguments { lua, values }: &Arguments<'_>, meter: &Meter, raises: bool) -> mlua::Result<Value> {
    meter.charge(CALL_STEPS)?;
    let outcome = match words(values) {
        Ok(words) => execute(meter, &words)?,
        Err(text) => Err(format!("ERR {text}")),
    };
    match outcome {
        Ok(reply) => meter.measured(lua, lua_bytes(&reply), || to_lua(lua, &reply, meter.protocol.get())),
        Err(text) if raises => Err(Raised::Reply(text).into()),
        Err(text) => {
            let table = lua.create_table_with_capacity(0, 1)?;
            table.raw_set("err", text)?;
            Ok(Value::Table(table))
        }
    }
}

/// Executes a command; returns its reply or the text of its error.
fn execute(meter: &Meter, words: &[Word]) -> mlua::Result<Result<Reply, String>> {
    let words: SmallVec<[&[u8]; USUAL_WORDS]> = words.iter().map(Word::as_slice).collect();
    let words = Args::new(&words);
    let command = match admitted(words, meter.is_read_only.get()) {
        Ok(command) => command,
        Err(text) => return Ok(Err(format!("ERR {text}"))),
    };
    let done = with_host(|host| host.call(command, words));
    match done.ok_or_else(|| raised("commands can only be called while a script runs"))? {
        Ok(Reply::Error(error)) | Err(Stop::Error(error)) => Ok(Err(error_text(error.text()))),
        Ok(reply) => Ok(Ok(reply)),
        Err(Stop::WouldRead | Stop::TooLong) => Err(meter.end(Ended::WouldRead)),
    }
}

fn admitted(words: Args<'_>, is_read_only: bool) -> Result<&'static CommandSpec, &'static str> {
    let command = resolve(words).map_err(|error| {
        let is_arity = error.text().starts_with("ERR wrong number of arguments");
        if is_arity {
            "Wrong number of args calling Redis command from script"
        } else {
            "Unknown Redis command called from script"
        }
    })?;
    if command.flags.has(Flags::NOSCRIPT) {
        return Err("This Redis command is not allowed from script");
    }
    if is_read_only && (command.flags.has(Flags::WRITE) || command.is_publish()) {
        return Err("Write commands are not allowed from read-only scripts.");
    }
    Ok(command)
}

/// Implements `redis.acl_check_cmd`.
fn allows(arguments: &MultiValue) -> mlua::Result<bool> {
    let words = words(arguments).map_err(raised)?;
    let words: SmallVec<[&[u8]; USUAL_WORDS]> = words.iter().map(Word::as_slice).collect();
    let words = Args::new(&words);
    match resolve(words) {
        Ok(command) => Ok(with_host(|host| host.allows(command, words)).unwrap_or(false)),
        Err(_) => Err(raised("Invalid command passed to redis.acl_check_cmd()")),
    }
}

/// Implements `redis.log`.
fn log(lua: &Lua, line: &MultiValue) -> mlua::Result<()> {
    if line.len() < 2 {
        return Err(raised("redis.log() requires two arguments or more."));
    }
    let level = line.front().cloned().unwrap_or_default();
    let Some(level) = lua.coerce_number(level)? else {
        return Err(raised("First argument must be a number (log level)."));
    };
    let level = match crate::number::to_integer(level) {
        0 => LogLevel::Debug,
        1 => LogLevel::Verbose,
        2 => LogLevel::Notice,
        3 => LogLevel::Warning,
        _ => return Err(raised("Invalid debug level.")),
    };
    let mut parts = Vec::new();
    for part in line.iter().skip(1) {
        if let Value::String(_) | Value::Integer(_) | Value::Number(_) = part
            && let Some(text) = lua.coerce_string(part.clone())?
        {
            parts.push(text.to_string_lossy());
        }
    }
    with_host(|host| host.log(level, &parts.join(" ")));
    Ok(())
}
