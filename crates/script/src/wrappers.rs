//! Wrappers around three of Lua's own C functions. They run in the frame of the call, so errors and their positions are those
//! of the original. Such an error crosses only the wrapper's frame, which owns nothing.

#![expect(unsafe_code, reason = "Lua's C interface")]

use mlua::{Function, Lua, Result, ffi};
use std::cell::Cell;
use std::ffi::c_int;

/// Shifting this many elements needs no check.
const SHORT_SHIFT: i64 = 1024;

/// The most elements that a KiB of Lua's memory can hold.
const ELEMENTS_PER_KIB: i64 = 64;

thread_local! {
    static GUARDED_INSERTS: Cell<u64> = const { Cell::new(0) };
}

/// Returns how often the scripts of this thread have passed a table with a metatable to `table.insert`. That function
/// ignores metatables, and is the only way to write into a read-only proxy.
pub(crate) fn guarded_inserts() -> u64 {
    GUARDED_INSERTS.get()
}

/// Wraps `table.insert`. The wrapper counts the calls on a table with a metatable, which may be a read-only proxy that
/// must be cleared afterwards (see [`guarded_inserts`]). If a position is given, it also refuses one that would shift
/// too many elements (see [`check_shift`]).
pub(crate) fn counting_insert(lua: &Lua, insert: &Function) -> Result<Function> {
    unsafe extern "C-unwind" fn call(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: a C function has 20 free slots, and the closure's upvalue is the original.
        unsafe {
            if ffi::lua_gettop(state) > 0 && ffi::lua_getmetatable(state, 1) != 0 {
                ffi::lua_pop(state, 1);
                GUARDED_INSERTS.set(GUARDED_INSERTS.get() + 1);
            }
            if ffi::lua_gettop(state) == 3 {
                check_shift(state);
            }
            call_original(state)
        }
    }
    wrap(lua, insert, call)
}

/// Wraps `table.remove`, so that it refuses a position that would shift too many elements (see [`check_shift`]).
pub(crate) fn checked_remove(lua: &Lua, remove: &Function) -> Result<Function> {
    unsafe extern "C-unwind" fn call(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: the arguments are on the stack, and the closure's upvalue is the original.
        unsafe {
            // For a position below 1, the original does nothing.
            if ffi::lua_gettop(state) > 1 && ffi::lua_tointeger_(state, 2) as c_int > 0 {
                check_shift(state);
            }
            call_original(state)
        }
    }
    wrap(lua, remove, call)
}

/// Raises an error if more elements lie between a position and the end of a table than can exist. Lua would shift them all
/// in a loop that no time limit can interrupt. That takes a negative position, or a sparse table with a huge length.
///
/// # Safety
/// The running C function must have at least two arguments, and its frames must own nothing.
unsafe fn check_shift(state: *mut ffi::lua_State) {
    // SAFETY: the arguments are only read, and the message has no format specifier.
    unsafe {
        if ffi::lua_type(state, 1) != ffi::LUA_TTABLE || ffi::lua_isnumber(state, 2) == 0 {
            return;
        }

        // Lua truncates both numbers in the same way.
        let length = ffi::lua_objlen(state, 1) as c_int;
        let position = ffi::lua_tointeger_(state, 2) as c_int;
        let shifted = i64::from(length) - i64::from(position);
        // `LUA_GCCOUNT` gives the memory in use in KiB, which bounds the number of elements that can exist.
        if shifted > SHORT_SHIFT
            && shifted > i64::from(ffi::lua_gc(state, ffi::LUA_GCCOUNT, 0)) * ELEMENTS_PER_KIB
        {
            ffi::luaL_argerror(state, 2, c"position out of bounds".as_ptr());
        }
    }
}

/// Wraps `tonumber`, so that plain decimals do not go through the C library's `strtod`, which is many times slower. Both
/// round correctly, so the results are the same.
pub(crate) fn quick_tonumber(lua: &Lua, tonumber: &Function) -> Result<Function> {
    unsafe extern "C-unwind" fn call(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: the string stays on the stack while it is read, and the closure's upvalue is the original.
        unsafe {
            if ffi::lua_gettop(state) == 1 && ffi::lua_type(state, 1) == ffi::LUA_TSTRING {
                let mut length = 0;
                let bytes = ffi::lua_tolstring(state, 1, &raw mut length);
                if let Some(number) = plain_decimal(std::slice::from_raw_parts(bytes.cast(), length)) {
                    ffi::lua_pushnumber(state, number);
                    return 1;
                }
            }
            call_original(state)
        }
    }
    wrap(lua, tonumber, call)
}

/// Parses a number that consists only of digits, a point and a minus sign.
fn plain_decimal(text: &[u8]) -> Option<f64> {
    let is_plain = text.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'-'));
    if !is_plain {
        return None;
    }
    str::from_utf8(text).ok()?.parse().ok()
}

fn wrap(lua: &Lua, original: &Function, wrapper: ffi::lua_CFunction) -> Result<Function> {
    // SAFETY: the original is on the stack, and the closure replaces it. mlua catches a failed allocation.
    unsafe { lua.exec_raw(original, |state| ffi::lua_pushcclosure(state, wrapper, 1)) }
}

/// Runs the wrapped function in the wrapper's own frame, and returns the number of its results.
///
/// # Safety
/// The first upvalue of the running closure must be a C function that uses no upvalues.
unsafe fn call_original(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the caller's stack holds the arguments, as the original expects.
    unsafe { ffi::lua_tocfunction(state, ffi::lua_upvalueindex(1)).map_or(0, |original| original(state)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quick_tonumber_agrees_with_the_original() {
        let lua = Lua::new();
        let original: Function = lua.globals().get("tonumber").unwrap();
        let quick = quick_tonumber(&lua, &original).unwrap();

        let mut dice = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let mut character =
                || char::from(dice.choice(*b"0123456789012345678901234567890123456789..--ex ").unwrap());
            let text: String = std::iter::repeat_with(&mut character).take(25).collect();
            let text = &text[..dice.usize(..25)];
            let bits = |function: &Function| function.call::<Option<f64>>(text).unwrap().map(f64::to_bits);
            assert_eq!(bits(&quick), bits(&original), "{text:?}");
        }
    }
}
