//! Runs scripts on a reusable Lua state.

use crate::functions::{self, FunctionLibrary};
use crate::host::{Call, Ended, Host, run_with_host};
use crate::library::base::compile_script;
use crate::library::calls::with_commands;
use crate::meter::USUAL_MEMORY_BYTES;
use crate::number::{LUA_DIGITS, general};
use crate::raise::{is_memory_error, is_out_of_memory, out_of_memory, thrown, type_name};
use crate::recent::LruCache;
use crate::registered::{FunctionInfo, RegisteredFunction};
use crate::reply::{Converter, set_field};
use crate::sandbox::Sandbox;
use crate::script::{Script, ScriptFlags};
use crate::stack::{Item, Stack};
use kvorum_model::{Cause, ErrorReply, Reply};
use mlua::{Function, RegistryKey, Value};
use std::rc::Rc;

/// Estimated overhead of a key or argument in bytes.
const ARGUMENT_BYTES: usize = 64;

/// The maximum number of scripts, and separately of libraries, that are cached in compiled form.
const COMPILED_MAX: usize = 4096;

/// The cache size charged for each function of a library, in addition to its name and description.
const FUNCTION_BYTES: usize = 32;

/// Limits for all scripts of an interpreter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum memory of a Lua state in bytes, including libraries and compiled scripts. Also the maximum
    /// size of a reply.
    pub memory_bytes_max: usize,
    /// The maximum total source size of the scripts cached in compiled form. Function libraries have a
    /// separate limit of twice this size.
    pub compiled_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { memory_bytes_max: USUAL_MEMORY_BYTES, compiled_bytes_max: 512 * 1024 }
    }
}

/// A script or function to execute.
struct Job<'a> {
    function: &'a RegistryKey,
    /// The name by which error messages refer to the script or function.
    name: &'a str,
    flags: ScriptFlags,
    is_library: bool,
}

/// A Lua interpreter for one thread. It needs 1 MiB of that thread's stack.
///
/// One Lua state serves many scripts. It is replaced before the next script if it has become unusable, or if
/// the data that a script left behind cannot be cleared.
pub struct Interpreter {
    limits: Limits,
    sandbox: Option<Rc<Sandbox>>,
    /// The cache of compiled scripts, which are kept in Lua's registry. A direct mlua handle would take one
    /// of only 8,000 slots, which the arguments of library functions need too.
    compiled: LruCache<Rc<RegistryKey>>,
    libraries: LruCache<Rc<[RegisteredFunction]>>,
}

impl Interpreter {
    /// Creates an interpreter. Its Lua state is created when the first script needs it.
    pub fn new(limits: Limits) -> Interpreter {
        let compiled = LruCache::new(limits.compiled_bytes_max, COMPILED_MAX);
        let libraries = LruCache::new(2 * limits.compiled_bytes_max, COMPILED_MAX);
        Interpreter { limits, sandbox: None, compiled, libraries }
    }

    /// Checks that a script compiles, for `SCRIPT LOAD`.
    pub fn check(&mut self, script: &Script) -> Result<(), ErrorReply> {
        self.prepare(script).map(|_| ())
    }

    /// Runs a script. A script error is returned as an error reply, and the script's earlier writes are kept,
    /// as in Redis. Only the error for exceeding the memory limit has the cause [`Cause::TooLarge`].
    pub fn run(&mut self, script: &Script, call: &Call<'_>, host: &mut dyn Host) -> Result<Reply, Ended> {
        let function = match self.prepare(script) {
            Ok(function) => function,
            Err(error) => return Ok(Reply::Error(error)),
        };

        let digest = script.digest();
        let job =
            Job { function: &function, name: digest.as_str(), flags: script.flags(), is_library: false };
        self.execute(&job, call, host)
    }

    /// Loads a library and returns its functions, for `FUNCTION LOAD`.
    pub fn functions(&mut self, library: &FunctionLibrary) -> Result<Vec<FunctionInfo>, ErrorReply> {
        Ok(self.prepare_library(library)?.iter().map(|function| function.info.clone()).collect())
    }

    /// Calls a function of a library, like [`run`](Interpreter::run) does for a script. The library's local
    /// variables may be reset between calls, and are not shared with other threads.
    pub fn call_function(
        &mut self,
        library: &FunctionLibrary,
        name: &str,
        call: &Call<'_>,
        host: &mut dyn Host,
    ) -> Result<Reply, Ended> {
        let functions = match self.prepare_library(library) {
            Ok(functions) => functions,
            Err(error) => return Ok(Reply::Error(error)),
        };

        let Some(function) = functions.iter().find(|function| function.info.name == name) else {
            return Ok(Reply::Error(ErrorReply::new("ERR Function not found")));
        };

        let job = Job { function: &function.function, name, flags: function.info.flags, is_library: true };
        self.execute(&job, call, host)
    }

    /// Runs a compiled script or function, and after an error reply discards the Lua state if it is broken.
    fn execute(&mut self, job: &Job<'_>, call: &Call<'_>, host: &mut dyn Host) -> Result<Reply, Ended> {
        let outcome = self.call(job, call, host);
        if matches!(outcome, Ok(Reply::Error(_))) {
            self.discard_if_broken();
        }
        outcome
    }

    /// Runs a compiled script or function with `host`, under the limits of `call`. A failure of the script becomes an
    /// error reply. `Err` means that it was ended early, which includes running out of memory if the host can run it
    /// again with more.
    fn call(&self, job: &Job<'_>, call: &Call<'_>, host: &mut dyn Host) -> Result<Reply, Ended> {
        // A script that declares flags without `no-writes` is refused at once. One without a `#!lua` line may run, and
        // fails only if it calls a write command.
        if call.read_only && !job.flags.undeclared && !job.flags.no_writes {
            let text = "ERR Can not execute a script with write flag using *_ro command.";
            return Ok(Reply::Error(ErrorReply::new(text)));
        }

        // The callers have created the Lua state while they compiled the job.
        let Some(sandbox) = &self.sandbox else { return Ok(Reply::Error(no_memory(self.limits))) };
        let lua = &sandbox.lua;
        let meter = &sandbox.meter;

        host.begin(job.flags);
        meter.start(call.instructions_max, call.seed, call.read_only || job.flags.no_writes);
        let run = || sandbox.main.with_stack(|stack| run_job(sandbox, stack, job, call));
        let result = run_with_host(host, || with_commands(lua, meter, run));

        // The reason for an early end takes precedence over the error with which it unwound the script.
        if let Some(ended) = meter.finish() {
            return Err(ended);
        }

        match result {
            Ok(reply) => Ok(reply),
            Err(error) if !is_out_of_memory(&error) => {
                Ok(Reply::Error(ErrorReply::of_script(format!("ERR {error}"))))
            }
            Err(_) if host.has_more_memory() => Err(Ended::OverBudget),
            Err(_) => Ok(Reply::Error(no_memory(self.limits))),
        }
    }

    /// Returns the functions that a library registers, from the cache or else by running its code. The Lua state is first
    /// cleaned up or replaced if it lacks free memory.
    fn prepare_library(&mut self, library: &FunctionLibrary) -> Result<Rc<[RegisteredFunction]>, ErrorReply> {
        let sandbox = self.ready_sandbox()?;
        let digest = library.digest();
        if let Some(functions) = self.libraries.get(&digest) {
            return Ok(functions);
        }

        let functions: Rc<[RegisteredFunction]> =
            functions::load(&sandbox, library).inspect_err(|_| self.discard_if_broken())?.into();
        let bytes_of = |RegisteredFunction { info, .. }: &RegisteredFunction| {
            FUNCTION_BYTES + info.name.len() + info.description.as_ref().map_or(0, String::len)
        };

        // Charge the cache for the registered functions if they are larger than the source text: a short loop
        // can register many.
        let bytes = library.text().len().max(functions.iter().map(bytes_of).sum());

        self.libraries.insert(digest, functions.clone(), bytes);
        Ok(functions)
    }

    /// Returns a Lua state with enough free memory for a script, creating it if necessary.
    fn ready_sandbox(&mut self) -> Result<Rc<Sandbox>, ErrorReply> {
        self.make_room();
        if let Some(sandbox) = &self.sandbox {
            return Ok(sandbox.clone());
        }

        let fresh = Rc::new(Sandbox::new(self.limits.memory_bytes_max).map_err(|_| no_memory(self.limits))?);
        self.sandbox = Some(fresh.clone());
        Ok(fresh)
    }

    /// Returns the compiled form of a script, from the cache or else by compiling it. The Lua state is first cleaned up
    /// or replaced if it lacks free memory.
    fn prepare(&mut self, script: &Script) -> Result<Rc<RegistryKey>, ErrorReply> {
        let sandbox = self.ready_sandbox()?;
        let digest = script.digest();
        if let Some(function) = self.compiled.get(&digest) {
            return Ok(function);
        }

        let stored =
            |function: Function| sandbox.lua.create_registry_value(function).map_err(|e| e.to_string());
        let function = compile_script(&sandbox.lua, script.lua(), "@user_script").and_then(stored);
        let function = function.map(Rc::new).map_err(|message| {
            self.discard_if_broken();
            ErrorReply::new(format!("ERR Error compiling script (new function): {message}"))
        })?;

        self.compiled.insert(digest, function.clone(), script.text().len());
        Ok(function)
    }

    /// Cleans up after earlier scripts, and collects garbage if more than half of the memory limit is in use. Discards
    /// the Lua state, with everything that was compiled in it, if that fails or leaves more than half in use.
    fn make_room(&mut self) {
        let Some(sandbox) = &self.sandbox else { return };
        let is_full = || sandbox.lua.used_memory() > self.limits.memory_bytes_max / 2;
        let mut is_broken = sandbox.tidy().is_err();
        if is_full() {
            sandbox.lua.expire_registry_values();
            // Collect twice, because the first cycle may have begun before the last script ended.
            is_broken |= sandbox.lua.gc_collect().is_err() || sandbox.lua.gc_collect().is_err();
        }

        if is_broken || is_full() {
            self.discard();
        }
    }

    /// Discards the state if it has become unusable. Called after an error, so that a broken state fails one
    /// script and not all later ones.
    fn discard_if_broken(&mut self) {
        if self.sandbox.as_ref().is_some_and(|sandbox| !sandbox.is_usable()) {
            self.discard();
        }
    }

    /// Drops the Lua state, and the cached scripts and libraries, which refer to it.
    fn discard(&mut self) {
        self.compiled.clear();
        self.libraries.clear();
        self.sandbox = None;
    }
}

/// Passes the keys and arguments to a script or function, runs it, and converts its result or error to a reply.
fn run_job(sandbox: &Sandbox, stack: &Stack<'_>, job: &Job<'_>, call: &Call<'_>) -> mlua::Result<Reply> {
    let lua = &sandbox.lua;
    let meter = &sandbox.meter;
    let argument_bytes = call.keys.iter().chain(call.args).map(|word| word.len() + ARGUMENT_BYTES).sum();
    meter.measured(lua, stack, argument_bytes, |stack| {
        // Functions get keys and arguments as parameters, scripts as globals.
        let push_words = |words: &[&[u8]], is_wanted: bool| match is_wanted {
            true => stack.push_sequence(words.iter(), |word| stack.push(Item::String(word))),
            false => stack.push(Item::Nil),
        };

        // For a function, this sets the globals to nil, which removes those of an earlier script.
        stack.push_registered(&sandbox.globals)?;
        set_field(stack, || stack.push(Item::String(b"KEYS")), || push_words(call.keys, !job.is_library))?;
        set_field(stack, || stack.push(Item::String(b"ARGV")), || push_words(call.args, !job.is_library))?;

        stack.push_registered(&sandbox.run)?;
        stack.push_registered(job.function)?;
        push_words(call.keys, job.is_library)?;
        push_words(call.args, job.is_library)
    })?;

    // This calls the sandbox's `run` with three arguments: the script or function, and its two parameters.
    let has_succeeded = stack.call_protected(3);
    // The result or the raised value is now on top of the stack.
    meter.measured(lua, stack, 0, |stack| {
        if has_succeeded {
            return stack.pop(|value| Converter::new(meter, stack).reply(value, 0));
        }
        match sandbox.take_raised(stack)? {
            raised if is_memory_error(&raised) => Err(out_of_memory()),
            raised => failure(sandbox, job.name, raised).map(Reply::Error),
        }
    })
}

fn no_memory(limits: Limits) -> ErrorReply {
    let limit = limits.memory_bytes_max;
    let text = format!("ERR not enough memory: the script is over the limit of {limit} bytes of Lua memory");
    ErrorReply::new(text).because_of(Cause::TooLarge)
}

/// Builds the error reply for a value raised by a script, including the position of the error.
fn failure(sandbox: &Sandbox, name: &str, raised: Value) -> mlua::Result<ErrorReply> {
    // An error of a Rust function is opaque until it is converted to the Lua value that it stands for.
    let raised = thrown(&sandbox.lua, &sandbox.meter, raised)?;
    let text = match &raised {
        Value::Table(table) => match plain_text(&table.raw_get("err")?) {
            Some(text) => text,
            None => "ERR the script raised a table without a field 'err'".to_owned(),
        },
        other => format!("ERR {}", plain_text(other).unwrap_or_else(|| type_name(other).to_owned())),
    };

    let text = match sandbox.meter.failed_at.take() {
        Some(place) => format!("{text} script: {name}, on {place}."),
        None => text,
    };
    Ok(ErrorReply::of_script(text))
}

/// Returns the text of a string, number or boolean, and `None` for other types.
fn plain_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.to_string_lossy()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Number(number) => Some(general(*number, LUA_DIGITS)),
        Value::Boolean(truth) => Some(truth.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(number: usize) -> Script {
        Script::new(format!("return {number}").into()).unwrap()
    }

    #[test]
    fn the_number_of_compiled_scripts_is_bounded() {
        let mut interpreter = Interpreter::new(Limits::default());
        (0..COMPILED_MAX + 100).for_each(|number| interpreter.check(&script(number)).unwrap());
        assert_eq!(interpreter.compiled.len(), COMPILED_MAX);
    }

    #[test]
    fn a_state_without_free_handles_is_replaced() {
        let mut interpreter = Interpreter::new(Limits::default());
        let sandbox = interpreter.ready_sandbox().unwrap();
        let leaked: Vec<_> = std::iter::from_fn(|| sandbox.lua.create_table().ok()).collect();
        assert!(interpreter.check(&script(1)).is_err(), "{} handles were not all", leaked.len());
        interpreter.check(&script(1)).unwrap();
    }
}
