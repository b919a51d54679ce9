//! Postpones the hook that counts instructions while Lua's stack is full.
//!
//! Lua limits a C function, and a hook, to 8,000 stack slots including those that are in use. mlua's hook needs more than
//! 20 free ones, which it lacks if it happens to run between a call with thousands of results, such as `unpack`, and the
//! instruction that consumes them. It would then fail a correct script.

#![expect(unsafe_code, reason = "Lua's C interface")]

use crate::meter::HOOK_INSTRUCTIONS;
use mlua::{Lua, Result, ffi};
use std::ffi::c_int;
use std::sync::OnceLock;

/// `LUAI_MAXCSTACK` in Lua 5.1.
const STACK_SLOTS: c_int = 8_000;

/// The number of free slots that is enough for mlua's hook and the collection of garbage in it.
const HOOK_SLOTS: c_int = 64;

/// The function through which mlua calls the global hook. It is the same for all Lua states.
static MLUA_HOOK: OnceLock<ffi::lua_Hook> = OnceLock::new();

/// Replaces mlua's global hook with [`call_if_room`], which postpones it while Lua's stack is too full for it. The hook
/// must be set to run after every [`HOOK_INSTRUCTIONS`]. Coroutines inherit the wrapper. Must be called while no Lua
/// code is running.
pub(crate) fn postpone_on_full_stack(lua: &Lua) -> Result<()> {
    let wrap = |state| {
        // SAFETY: `state` is the main thread, and these calls only read and write its fields.
        unsafe {
            if let Some(hook) = ffi::lua_gethook(state) {
                MLUA_HOOK.get_or_init(|| hook);
                schedule_hook_after(state, HOOK_INSTRUCTIONS as c_int);
            }
        }
    };
    // SAFETY: the closure does not use the stack.
    unsafe { lua.exec_raw((), wrap) }
}

/// Makes Lua call [`call_if_room`] after this many instructions.
///
/// # Safety
/// `state` must be a live Lua thread.
unsafe fn schedule_hook_after(state: *mut ffi::lua_State, instructions: c_int) {
    // SAFETY: the caller provides a live thread.
    unsafe { ffi::lua_sethook(state, Some(call_if_room), ffi::LUA_MASKCOUNT, instructions) };
}

/// Calls mlua's hook, which counts instructions, if Lua's stack has enough free slots for it. Otherwise tries again
/// after the very next instruction, so that no loop can evade the hook.
unsafe extern "C-unwind" fn call_if_room(state: *mut ffi::lua_State, event: *mut ffi::lua_Debug) {
    // SAFETY: Lua passes the running thread and its event. An error that mlua's hook raises crosses only this frame,
    // which owns nothing.
    unsafe {
        if ffi::lua_gettop(state) > STACK_SLOTS - HOOK_SLOTS {
            schedule_hook_after(state, 1);
            return;
        }

        schedule_hook_after(state, HOOK_INSTRUCTIONS as c_int);
        if let Some(hook) = MLUA_HOOK.get() {
            hook(state, event);
        }
    }
}
