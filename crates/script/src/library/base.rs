//! Global functions implemented in Rust, and the helpers for the sandbox's own Lua code.

use crate::library::Library;
use crate::meter::{COLLECTED_BYTES_PER_STEP, Meter, Output};
use crate::raise::{Arguments, OUT_OF_MEMORY, error_at, position, script_frame, thrown};
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Lua, MultiValue, Table, Value};
use std::rc::Rc;

/// The free Lua memory below which a caught error causes a collection.
const SPARE_KIB: usize = 16;

/// Adds the global functions that replace Lua's built-in ones.
pub(crate) fn open(library: &Library<'_>) -> mlua::Result<()> {
    library.function("loadstring", |arguments, _| {
        let text = arguments.string(1)?;
        let name = if arguments.lacks(2) { text.clone() } else { arguments.string(2)? };
        compile(arguments.lua, &text.as_bytes(), &name.as_bytes())
    })?;

    library.function("load", load)?;
    library.function("collectgarbage", collect)?;
    library.function("gcinfo", |arguments, _| Ok(arguments.lua.used_memory() / 1024))
}

/// Returns the table of Rust helpers with which `globals.lua` implements `pcall`, `xpcall` and coroutines. Scripts
/// cannot see it.
pub(crate) fn helpers(lua: &Lua, meter: &Rc<Meter>) -> mlua::Result<Table> {
    let library = Library::new(lua, meter)?;
    library.table.raw_set("nearly_full_kib", (meter.bytes_max / 1024).saturating_sub(SPARE_KIB))?;
    // `check` fails if the script has been ended, and `room` also if the thread's stack is nearly used up.
    library.function("check", |_, meter| meter.check())?;
    library.function("room", |_, meter| meter.check_stack())?;

    // Record the script's source line when an error is raised, because it is lost once the Lua stack is
    // unwound.
    library.function("failed", |arguments, meter| {
        let place = script_frame(arguments.lua);
        let place = place.and_then(|frame| Some(format!("{}:{}", frame.source, frame.line?)));
        meter.failed_at.replace(place);
        Ok(arguments.get(1).cloned().unwrap_or_default())
    })?;

    library.function("position", |arguments, _| Ok(position(arguments.lua)))?;
    // Turns the opaque error of a Rust function into the Lua value that Redis would have raised.
    library.function("thrown", |arguments, meter| {
        thrown(arguments.lua, meter, arguments.get(1).cloned().unwrap_or_default())
    })?;

    // Scripts that were written before Redis 7 expect the text of an error from `pcall`, not a table.
    library.function("caught", |arguments, meter| {
        let value = thrown(arguments.lua, meter, arguments.get(1).cloned().unwrap_or_default())?;
        if matches!(&value, Value::String(text) if *text == OUT_OF_MEMORY) {
            // Charge for the garbage collection that the sandbox has just run.
            meter.charge(meter.bytes_max as u64 / COLLECTED_BYTES_PER_STEP)?;
        }

        if let Value::Table(table) = &value
            && let text @ (Value::String(_) | Value::Integer(_) | Value::Number(_)) = table.raw_get("err")?
        {
            return Ok(text);
        }
        Ok(value)
    })?;

    Ok(library.table)
}

/// Compiles source text. Binary chunks are refused, because they could compromise the process. As in Lua,
/// returns nil and the message on error.
fn compile(lua: &Lua, text: &[u8], name: &[u8]) -> mlua::Result<MultiValue> {
    // Lua takes the chunk name as a C string, which ends at a NUL byte.
    let name = name.split(|byte| *byte == 0).next().unwrap_or_default();
    let name = String::from_utf8_lossy(name).into_owned();
    let compiled = lua.load(text).set_name(name).set_mode(ChunkMode::Text).into_function();

    let failed =
        |text: &str| Ok(MultiValue::from_vec(vec![Value::Nil, Value::String(lua.create_string(text)?)]));
    match compiled {
        Ok(function) => Ok(MultiValue::from_vec(vec![Value::Function(function)])),
        Err(Error::SyntaxError { message, .. }) => failed(&message),
        Err(error @ Error::MemoryError(_)) => Err(error),
        Err(error) => failed(&error.to_string()),
    }
}

/// Implements Lua's `load`: calls the reader function until it returns nil or an empty string, and compiles the
/// concatenated source text. Returns nil and the error if the reader or the compilation fails.
fn load(arguments: &Arguments<'_>, meter: &Rc<Meter>) -> mlua::Result<MultiValue> {
    let Some(Value::Function(reader)) = arguments.get(1) else {
        return Err(arguments.mismatch(1, "function"));
    };

    let mut text = Output::new(meter);
    loop {
        // The reader is script code, which may call `load` again.
        meter.check_stack()?;
        let part = match reader.call::<Value>(()) {
            Ok(part) => part,
            Err(error) => {
                let raised = thrown(arguments.lua, meter, Value::Error(Box::new(error)))?;
                return Ok(MultiValue::from_vec(vec![Value::Nil, raised]));
            }
        };
        match part {
            Value::Nil => break,
            Value::String(part) if part.as_bytes().is_empty() => break,
            Value::String(part) => text.extend(&part.as_bytes())?,
            _ => return Err(error_at(arguments.lua, "reader function must return a string")),
        }
    }

    let name = if arguments.lacks(2) { None } else { Some(arguments.string(2)?) };
    let name = name.as_ref().map(|name| name.as_bytes().to_vec());
    compile(arguments.lua, &text.bytes, name.as_deref().unwrap_or(b"=(load)"))
}

/// Implements `collectgarbage`. Scripts can request a collection, but cannot reconfigure the collector.
fn collect(arguments: &Arguments<'_>, meter: &Rc<Meter>) -> mlua::Result<Value> {
    let lua = arguments.lua;
    let option = if arguments.lacks(1) { None } else { Some(arguments.string(1)?) };
    let option = option.map_or_else(|| "collect".to_owned(), |option| option.to_string_lossy());

    match option.as_str() {
        "count" => {
            let bytes = lua.used_memory() as f64;
            Ok(Value::Number(bytes / 1024.0))
        }
        "collect" | "step" => {
            meter.charge(lua.used_memory() as u64 / COLLECTED_BYTES_PER_STEP)?;
            lua.gc_collect()?;
            Ok(if option == "step" { Value::Boolean(true) } else { Value::Integer(0) })
        }
        // These options are ignored. The results are constants, so that scripts that use them still run.
        "stop" | "restart" => Ok(Value::Integer(0)),
        "setpause" | "setstepmul" => Ok(Value::Integer(200)),
        _ => Err(arguments.bad(1, &format!("invalid option '{option}'"))),
    }
}

/// Compiles the text of a script or a library of functions; the error is Lua's message.
pub(crate) fn compile_script(lua: &Lua, text: &[u8], name: &str) -> Result<Function, String> {
    let compiled = lua.load(text).set_name(name).set_mode(ChunkMode::Text).into_function();
    compiled.map_err(|error| match error {
        Error::SyntaxError { message, .. } | Error::RuntimeError(message) | Error::MemoryError(message) => {
            message
        }
        other => other.to_string(),
    })
}
