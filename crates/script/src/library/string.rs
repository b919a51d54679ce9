//! Metered versions of `string.find`, `match`, `gmatch`, `gsub` and `rep`, the functions of Lua's string
//! library that could otherwise run without bound.

use crate::library::Library;
use crate::meter::{BYTES_PER_STEP, Meter, Output};
use crate::pattern::{Capture, Matcher};
use crate::raise::{Arguments, Raised, error_at, out_of_memory, type_name};
use kvorum_model::Invariant;
use mlua::{Error, Function, Lua, MultiValue, Value};
use std::cell::Cell;
use std::rc::Rc;

/// The characters that have a special meaning in patterns.
const SPECIAL: &[u8] = b"^$*+?.([%-";

/// Replaces the built-in functions in Lua's `string` table with versions that count their cost.
pub(crate) fn open(library: &Library<'_>, protected_call: Function) -> mlua::Result<()> {
    library.function("find", |arguments, meter| find(arguments, meter, true))?;
    library.function("match", |arguments, meter| find(arguments, meter, false))?;
    library.function("gmatch", each_match)?;
    library.table.raw_set("gfind", library.table.raw_get::<Value>("gmatch")?)?;
    library.function("gsub", move |arguments, meter| substitute(arguments, meter, &protected_call))?;
    library.function("rep", repeat)
}

/// Prefixes the error for a malformed pattern with the script's position.
fn with_position(lua: &Lua, error: Error) -> Error {
    match &error {
        Error::ExternalError(inner) => match inner.downcast_ref::<Raised>() {
            Some(Raised::Text(text)) => error_at(lua, String::from_utf8_lossy(text)),
            _ => error,
        },
        _ => error,
    }
}

fn place(at: usize) -> Value {
    Value::Integer(at as i64)
}

/// Converts Lua's 1-based start index, which counts from the end if negative, to a byte offset.
fn start(init: i64, length: usize) -> usize {
    if init < 0 {
        length.saturating_sub(usize::try_from(init.unsigned_abs()).unwrap_or(usize::MAX))
    } else {
        usize::try_from(init.saturating_sub(1)).unwrap_or(0).min(length)
    }
}

/// Converts a capture to its Lua value: the captured part of `text`, or a 1-based position for `()`.
fn captured(lua: &Lua, text: &[u8], capture: Capture) -> mlua::Result<Value> {
    match capture {
        Capture::Place(at) | Capture::Open(at) => Ok(place(at + 1)),
        Capture::Part(from, to) => {
            lua.create_string(text.get(from..to).expect_or_default()).map(Value::String)
        }
    }
}

/// Returns all captures of the match at `from..to`. If there are none and `whole` is set, returns the whole match.
fn all_captures(
    lua: &Lua,
    text: &[u8],
    matcher: &Matcher<'_>,
    from: usize,
    to: usize,
    whole: bool,
) -> mlua::Result<Vec<Value>> {
    let count = if whole { matcher.captures().max(1) } else { matcher.captures() };
    (0..count).map(|index| captured(lua, text, matcher.capture(index, from, to)?)).collect()
}

/// Returns the offset of the first occurrence of `part` at or after `from`, and charges the script for the bytes that
/// are scanned and compared.
fn plain_find(text: &[u8], part: &[u8], from: usize, meter: &Meter) -> mlua::Result<Option<usize>> {
    let rest = text.get(from..).unwrap_or_default();
    let Some((first, _)) = part.split_first() else { return Ok(Some(from)) };

    let mut steps = 0;
    for (at, byte) in rest.iter().enumerate() {
        if byte == first {
            steps += 1 + part.len() as u64 / BYTES_PER_STEP;
            if rest.get(at..).is_some_and(|rest| rest.starts_with(part)) {
                meter.charge(steps + at as u64 / BYTES_PER_STEP)?;
                return Ok(Some(from + at));
            }
            // Charge in batches during the search, so that the script's limits can end a long one.
            if steps > 1_000 {
                meter.charge(std::mem::take(&mut steps))?;
            }
        }
    }

    meter.charge(steps + rest.len() as u64 / BYTES_PER_STEP)?;
    Ok(None)
}

/// Implements `string.find(text, pattern, init, plain)` if `returns_positions` is set, and otherwise `string.match`.
/// Both return the captures of the first match, or nil. `find` puts the 1-based first and last position of the match
/// before them, and `match` returns the whole match if the pattern has no captures.
fn find(arguments: &Arguments<'_>, meter: &Rc<Meter>, returns_positions: bool) -> mlua::Result<MultiValue> {
    let lua = arguments.lua;
    let text = arguments.string(1)?;
    let pattern = arguments.string(2)?;
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    let from = start(arguments.integer_or(3, 1)?, text.len());

    let is_plain = arguments.get(4).is_some_and(|plain| !matches!(plain, Value::Nil | Value::Boolean(false)));
    // Lua 5.1 looks for special characters only before the first NUL byte.
    let visible = pattern.split(|byte| *byte == 0).next().unwrap_or_default();
    if returns_positions && (is_plain || !visible.iter().any(|byte| SPECIAL.contains(byte))) {
        let found = plain_find(&text, &pattern, from, meter)?;
        return Ok(match found {
            Some(at) => MultiValue::from_vec(vec![place(at + 1), place(at + pattern.len())]),
            None => MultiValue::from_vec(vec![Value::Nil]),
        });
    }

    let search = || -> mlua::Result<Vec<Value>> {
        let anchored = pattern.first() == Some(&b'^');
        let items = pattern.get(usize::from(anchored)..).expect_or_default();
        let mut matcher = Matcher::new(&text, items, meter);
        for at in from..=text.len() {
            if let Some(end) = matcher.at(at)? {
                let mut results =
                    if returns_positions { vec![place(at + 1), place(end)] } else { Vec::new() };
                results.extend(all_captures(lua, &text, &matcher, at, end, !returns_positions)?);
                return Ok(results);
            }
            if anchored {
                break;
            }
        }
        Ok(vec![Value::Nil])
    };

    search().map(MultiValue::from_vec).map_err(|error| with_position(lua, error))
}

/// Implements `string.gmatch`. Returns a Lua iterator function, each call of which returns the captures of the next
/// match (or the whole match if the pattern has none), and nil after the last one.
fn each_match(arguments: &Arguments<'_>, meter: &Rc<Meter>) -> mlua::Result<Function> {
    let text = arguments.string(1)?;
    let pattern = arguments.string(2)?;
    let next = Cell::new(0);
    let meter = Rc::clone(meter);

    arguments.lua.create_function(move |lua, ()| {
        let text = text.as_bytes();
        let pattern = pattern.as_bytes();
        let search = || -> mlua::Result<Vec<Value>> {
            let mut matcher = Matcher::new(&text, &pattern, &meter);
            for at in next.get()..=text.len() {
                if let Some(end) = matcher.at(at)? {
                    // After an empty match, advance by one byte so that it is not found again.
                    next.set(if end == at { end + 1 } else { end });
                    return all_captures(lua, &text, &matcher, at, end, true);
                }
            }
            next.set(text.len() + 1);
            Ok(vec![Value::Nil])
        };
        search().map(MultiValue::from_vec).map_err(|error| with_position(lua, error))
    })
}

/// Implements `string.gsub(text, pattern, replacement, count_max)`, and returns the new string and the number of
/// matches. The replacement is a template, a table that is indexed by the first capture, or a function of the captures.
/// `pcall` is Lua's own, through which such a function is called.
fn substitute(
    arguments: &Arguments<'_>,
    meter: &Rc<Meter>,
    pcall: &Function,
) -> mlua::Result<(Value, usize)> {
    meter.check_stack()?;
    let lua = arguments.lua;
    let source = arguments.string(1)?;
    let pattern = arguments.string(2)?;
    let text = source.as_bytes();
    let pattern = pattern.as_bytes();

    let replacement = match arguments.get(3) {
        Some(Value::Integer(_) | Value::Number(_)) => Value::String(arguments.string(3)?),
        Some(value @ (Value::String(_) | Value::Table(_) | Value::Function(_))) => value.clone(),
        _ => return Err(arguments.bad(3, "string/function/table expected")),
    };
    let count_max =
        if arguments.lacks(4) { usize::MAX } else { usize::try_from(arguments.integer(4)?).unwrap_or(0) };

    let mut output = Output::new(meter);
    let mut replace = || -> mlua::Result<usize> {
        let anchored = pattern.first() == Some(&b'^');
        let items = pattern.get(usize::from(anchored)..).expect_or_default();
        let mut matcher = Matcher::new(&text, items, meter);

        let mut at = 0;
        let mut count = 0;
        while count < count_max {
            let found = matcher.at(at)?;
            if let Some(end) = found {
                count += 1;
                let whole = text.get(at..end).expect_or_default();
                // `None` means that the replacement has been written already. Nil or false keeps the matched text.
                let value = match &replacement {
                    Value::String(template) => {
                        expand(&template.as_bytes(), &text, &matcher, at, end, &mut output)?;
                        None
                    }
                    Value::Table(table) => {
                        Some(table.get::<Value>(captured(lua, &text, matcher.capture(0, at, end)?)?)?)
                    }
                    function => {
                        let captures = all_captures(lua, &text, &matcher, at, end, true)?;
                        Some(call_back(meter, pcall, function.clone(), captures)?)
                    }
                };

                match value {
                    None => {}
                    Some(Value::Nil | Value::Boolean(false)) => output.extend(whole)?,
                    Some(value @ (Value::String(_) | Value::Integer(_) | Value::Number(_))) => {
                        let text = lua.coerce_string(value)?.ok_or_else(out_of_memory)?;
                        output.extend(&text.as_bytes())?;
                    }
                    Some(other) => {
                        let text = format!("invalid replacement value (a {})", type_name(&other));
                        return Err(Raised::text(text).into());
                    }
                }
            }

            match found {
                Some(end) if end > at => at = end,
                // Without a match, or after an empty one, keep one byte and go on after it.
                _ => {
                    let Some(byte) = text.get(at) else { break };
                    output.push(*byte)?;
                    at += 1;
                }
            }
            if anchored {
                break;
            }
        }

        output.extend(text.get(at..).unwrap_or_default())?;
        Ok(count)
    };

    let count = replace().map_err(|error| with_position(lua, error))?;
    Ok((Value::String(lua.create_string(&output.bytes)?), count))
}

/// Writes a replacement template, substituting the whole match at `from..to` for `%0`, and captures for `%1` to `%9`.
/// Any other byte after a `%` stands for itself.
fn expand(
    template: &[u8],
    text: &[u8],
    matcher: &Matcher<'_>,
    from: usize,
    to: usize,
    output: &mut Output,
) -> mlua::Result<()> {
    let mut bytes = template.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            output.push(byte)?;
            continue;
        }

        match bytes.next().unwrap_or(0) {
            b'0' => output.extend(text.get(from..to).expect_or_default())?,
            digit @ b'1'..=b'9' => match matcher.capture(usize::from(digit - b'1'), from, to)? {
                Capture::Part(from, to) => output.extend(text.get(from..to).expect_or_default())?,
                Capture::Place(at) | Capture::Open(at) => output.extend((at + 1).to_string().as_bytes())?,
            },
            other => output.push(other)?,
        }
    }
    Ok(())
}

/// Calls a script's function through Lua's `pcall`, which preserves error values, and propagates any error.
fn call_back(meter: &Meter, call: &Function, function: Value, arguments: Vec<Value>) -> mlua::Result<Value> {
    meter.check_stack()?;
    let mut values = vec![function];
    values.extend(arguments);
    let (has_succeeded, result): (bool, Value) = call.call(MultiValue::from_vec(values))?;
    if has_succeeded {
        return Ok(result);
    }

    // A Rust error cannot hold a Lua value, so the meter carries the raised value until the error is caught.
    match result {
        Value::Error(error) => Err(*error),
        Value::String(text) => {
            // Propagate the error message unchanged, because it already includes the script's file and line.
            meter.carried.replace(Some(Value::String(text)));
            Err(Raised::Carried.into())
        }
        other => {
            meter.carried.replace(Some(other));
            Err(Raised::Carried.into())
        }
    }
}

/// Implements `string.rep`, after checking the size of the result against the script's limits.
fn repeat(arguments: &Arguments<'_>, meter: &Rc<Meter>) -> mlua::Result<Value> {
    let text = arguments.string(1)?;
    let count = usize::try_from(arguments.integer(2)?).unwrap_or(0);
    let text = text.as_bytes();
    let bytes = text.len().checked_mul(count).ok_or_else(out_of_memory)?;

    meter.reserve(arguments.lua, bytes)?;
    meter.charge(bytes as u64 / BYTES_PER_STEP)?;
    arguments.lua.create_string(text.repeat(if text.is_empty() { 0 } else { count })).map(Value::String)
}
