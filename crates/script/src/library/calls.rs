//! The functions of the table `redis` that call the host.

use crate::host::{LogLevel, with_host};
use crate::library::Library;
use crate::library::redis::raised;
use crate::meter::Meter;
use crate::number::shortest;
use crate::raise::Raised;
use crate::reply::{error_text, lua_bytes, push_named, push_reply};
use crate::stack::{Item, Stack, StackFunction, create_function};
use kvorum_model::{Args, Cause, CommandSpec, Flags, Reply, resolve};
use mlua::{Lua, LuaString, MultiValue, Value};
use scoped_tls_hkt::scoped_thread_local;
use smallvec::SmallVec;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;

/// Cost of a command in instructions.
const CALL_STEPS: u64 = 20;
/// Commands with up to this many words need no heap allocation for the word list.
const USUAL_WORDS: usize = 16;
const USUAL_NUMBERS: usize = 4;

scoped_thread_local!(
    /// The state that is running a script on this thread.
    static RUNNING: for<'r> Running<'r>
);

#[derive(Clone, Copy)]
struct Running<'r> {
    lua: &'r Lua,
    meter: &'r Meter,
}

/// Calls `run`, during which the script that `lua` runs can call commands.
pub(crate) fn with_commands<T>(lua: &Lua, meter: &Meter, run: impl FnOnce() -> T) -> T {
    RUNNING.set(Running { lua, meter }, run)
}

/// Adds the functions of the `redis` table that need the host: `call`, `pcall`, `log` and `acl_check_cmd`.
pub(crate) fn open(library: &Library<'_>) -> mlua::Result<()> {
    let meter = Rc::clone(library.meter);
    // `call` and `pcall` work directly on Lua's stack and cannot raise an error themselves. They store it in the meter,
    // and this function raises it.
    let raise = library.lua.create_function(move |_, ()| match meter.failure.take() {
        Some(failure) => Err::<(), _>(failure.unwrap_or_else(|panic| resume_unwind(panic))),
        None => Err(no_script()),
    })?;

    library.table.raw_set("call", create_function::<Command<true>>(library.lua, &raise)?)?;
    library.table.raw_set("pcall", create_function::<Command<false>>(library.lua, &raise)?)?;
    library.function("log", |arguments, _| log(arguments.lua, &arguments.values))?;
    library.function("acl_check_cmd", |arguments, _| allows(&arguments.values))
}

fn no_script() -> mlua::Error {
    raised("commands can only be called while a script runs")
}

/// Calls `run` with the words of a command, which the script has passed as strings or numbers. Returns an error message
/// instead if there are no arguments or one has another type.
fn with_words<'s, T>(
    arguments: impl ExactSizeIterator<Item = Item<'s>>,
    run: impl FnOnce(Args<'_>) -> T,
) -> Result<T, &'static str> {
    if arguments.len() == 0 {
        return Err("Please specify at least one argument for this redis lib call");
    }

    // A number gets an empty word at first, because its text can be borrowed only once `numbers` is complete.
    let mut numbers = SmallVec::<(usize, String), USUAL_NUMBERS>::new();
    let mut words = SmallVec::<&[u8], USUAL_WORDS>::with_capacity(arguments.len());
    for argument in arguments {
        words.push(match argument {
            Item::String(text) => text,
            Item::Number(number) => {
                numbers.push((words.len(), shortest(number)));
                &[]
            }
            _ => return Err("Lua redis lib command arguments must be strings or integers"),
        });
    }

    for (index, text) in &numbers {
        words[*index] = text.as_bytes();
    }
    Ok(run(Args::new(&words)))
}

/// `redis.call`, which raises errors, or `redis.pcall`, which returns them.
struct Command<const RAISES: bool>;

impl<const RAISES: bool> StackFunction for Command<RAISES> {
    /// Executes the command on the stack, pushes its reply and returns `true`. This function must not unwind, so it
    /// stores an error or a panic in the meter to be raised later, and returns `false`. Also returns `false` if no
    /// script is running.
    fn call(stack: &mut Stack<'_>) -> bool {
        let call = |running: Running<'_>| {
            let outcome = catch_unwind(AssertUnwindSafe(|| command(running, stack, RAISES)));
            let failure = match outcome {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(Ok(error)),
                Err(panic) => Some(Err(panic)),
            };
            let has_succeeded = failure.is_none();
            running.meter.failure.set(failure);
            has_succeeded
        };
        RUNNING.is_set() && RUNNING.with(call)
    }
}

/// Executes the command whose words are on the stack, and replaces them with its reply. An error reply is raised if
/// `raises` is set, as by `redis.call`, and is otherwise pushed as a table with the field `err`, as by `redis.pcall`.
fn command(Running { lua, meter }: Running<'_>, stack: &mut Stack<'_>, raises: bool) -> mlua::Result<()> {
    meter.charge(CALL_STEPS)?;
    let outcome = with_words(stack.items(), |words| execute(meter, words));

    // The arguments may have filled the stack.
    stack.clear();

    let reply_or_error = match outcome {
        Ok(executed) => executed?,
        // Invalid arguments are treated like an error reply.
        Err(text) => Err(format!("ERR {text}")),
    };
    match reply_or_error {
        Ok(reply) => meter
            .measured(lua, stack, lua_bytes(&reply), |stack| push_reply(stack, &reply, meter.protocol.get())),
        Err(text) if raises => Err(Raised::Reply(text).into()),
        Err(text) => meter.measured(lua, stack, text.len(), |stack| {
            push_named(stack, "err", || stack.push(Item::String(text.as_bytes())))
        }),
    }
}

/// Has the host execute a command if scripts may call it, and returns its reply or the text of its error reply. The
/// outer error means that the host has ended the script, or that there is no host.
fn execute(meter: &Meter, words: Args<'_>) -> mlua::Result<Result<Reply, String>> {
    let command = match admitted(words, meter.is_read_only.get()) {
        Ok(command) => command,
        Err(text) => return Ok(Err(format!("ERR {text}"))),
    };

    match with_host(|host| host.call(command, words)).ok_or_else(no_script)? {
        Ok(Reply::Error(error)) => Ok(Err(error_text(error.text()))),
        Ok(reply) => Ok(Ok(reply)),
        Err(why) => Err(meter.end(why)),
    }
}

/// Looks up a command, and checks that a script may call it.
fn admitted(words: Args<'_>, is_read_only: bool) -> Result<&'static CommandSpec, &'static str> {
    let command = resolve(words).map_err(|error| {
        if error.cause() == Cause::Arity {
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

/// Implements `redis.acl_check_cmd`: asks the host whether the script's user may execute the command in `arguments`.
fn allows(arguments: &MultiValue) -> mlua::Result<bool> {
    // The items borrow the bytes of the strings, so the guards for those bytes must be kept in a list first.
    let texts: Vec<_> = arguments.iter().map(|value| value.as_string().map(LuaString::as_bytes)).collect();
    let items = arguments.iter().zip(&texts).map(|(value, text)| match (value, text) {
        (_, Some(text)) => Item::String(text),
        (Value::Integer(number), _) => Item::Number(*number as f64),
        (Value::Number(number), _) => Item::Number(*number),
        _ => Item::Other,
    });

    let allows = |words: Args<'_>| match resolve(words) {
        Ok(command) => Ok(with_host(|host| host.allows(command, words)).unwrap_or(false)),
        Err(_) => Err(raised("Invalid command passed to redis.acl_check_cmd()")),
    };
    with_words(items, allows).map_err(raised)?
}

/// Implements `redis.log(level, ...)`: joins the string and number arguments with spaces, and passes the line to the
/// host.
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
