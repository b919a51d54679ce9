//! A Lua state with the globals of Redis, and nothing else.

use crate::functions;
use crate::hook;
use crate::library::{Library, base, bit, json, msgpack, os, packed, random, redis, string};
use crate::meter::{HOOK_INSTRUCTIONS, Meter};
use crate::raise::SANDBOX_CHUNK;
use crate::stack::{MainThread, Unlimited};
use crate::wrappers::{checked_remove, counting_insert, guarded_inserts, quick_tonumber};
use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, RegistryKey, StdLib, Table, Value, VmState};
use std::cell::Cell;
use std::rc::Rc;

/// Lua's built-in globals that scripts can use directly.
const PLAIN: [&str; 14] = [
    "assert",
    "error",
    "getmetatable",
    "ipairs",
    "next",
    "rawequal",
    "select",
    "tonumber",
    "tostring",
    "type",
    "_VERSION",
    "math",
    "string",
    "table",
];

/// Lua's own functions that only the sandbox calls.
const INNER: [&str; 8] =
    ["collectgarbage", "pcall", "xpcall", "rawget", "rawset", "setmetatable", "unpack", "coroutine"];

const LIBRARIES: [&str; 10] =
    ["string", "table", "math", "coroutine", "redis", "cjson", "cmsgpack", "struct", "bit", "os"];

/// The number of free mlua handles (references from Rust to Lua values) below which a Lua state counts as
/// broken.
const SPARE_HANDLES: usize = 16;

/// The parts of a Lua state that running a script needs.
pub(crate) struct Sandbox {
    pub(crate) lua: Lua,
    pub(crate) main: MainThread,
    pub(crate) meter: Rc<Meter>,
    /// The real table of globals, which scripts cannot modify.
    pub(crate) globals: RegistryKey,
    /// Runs a compiled script. Returns true and its result, or false and the value that it raised.
    pub(crate) run: RegistryKey,
    /// A table through which a raised value passes from the stack to mlua.
    raised: RegistryKey,
    /// Creates the globals for a function library, and a function that exposes the remaining globals once the
    /// library has loaded.
    pub(crate) library_globals: Function,
    /// The read-only proxies that scripts see instead of the real tables. They are empty unless one of Lua's
    /// built-in functions has written into them.
    views: RegistryKey,
    /// The result of [`guarded_inserts`] when the proxies were last known to be empty.
    tidied_at: Cell<u64>,
}

impl Sandbox {
    /// Creates a Lua state with the read-only globals of Redis, and a hook that meters instructions and memory. The
    /// memory limit applies once the state is set up, and must leave room for the libraries.
    pub(crate) fn new(memory_bytes_max: usize) -> mlua::Result<Sandbox> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        let meter = Rc::new(Meter::new(memory_bytes_max));

        // Wrap three built-in functions: `tonumber` for speed, and the others to bound how many elements they shift.
        let native = lua.globals();
        native.raw_set("tonumber", quick_tonumber(&lua, &native.raw_get("tonumber")?)?)?;
        let table: Table = native.raw_get("table")?;
        table.raw_set("insert", counting_insert(&lua, &table.raw_get("insert")?)?)?;
        table.raw_set("remove", checked_remove(&lua, &table.raw_get("remove")?)?)?;

        // `globals` is the real table behind what scripts see. `inner` has the built-in functions for `globals.lua`.
        let inner = lua.create_table()?;
        let globals = lua.create_table()?;
        for name in PLAIN {
            globals.raw_set(name, native.raw_get::<Value>(name)?)?;
            inner.raw_set(name, native.raw_get::<Value>(name)?)?;
        }
        for name in INNER {
            inner.raw_set(name, native.raw_get::<Value>(name)?)?;
        }

        // Scripts get a copy of `coroutine`, in which `globals.lua` replaces some functions.
        let coroutine = lua.create_table()?;
        native
            .raw_get::<Table>("coroutine")?
            .for_each(|name: Value, value: Value| coroutine.raw_set(name, value))?;
        globals.raw_set("coroutine", coroutine)?;
        let redis = add_libraries(&lua, &meter, &globals, native.raw_get("pcall")?)?;

        // `registering` is the table `redis` that a function library sees while it loads.
        let registering = Library::new(&lua, &meter)?;
        functions::open(&registering, &redis)?;
        let helpers = base::helpers(&lua, &meter)?;
        // `globals.lua` hides the globals and libraries behind read-only proxies, which it returns as `views`.
        let build = lua.load(include_str!("globals.lua")).set_name(SANDBOX_CHUNK).set_mode(ChunkMode::Text);
        let (visible_globals, views, string_metatable, run, library_globals): (
            Table,
            Table,
            Table,
            Function,
            Function,
        ) = build.call((inner, helpers, globals.clone(), LIBRARIES.to_vec(), registering.table))?;
        lua.set_globals(visible_globals)?;
        lua.set_type_metatable::<LuaString>(Some(string_metatable));

        let hook_meter = Rc::clone(&meter);
        let triggers = HookTriggers::new().every_nth_instruction(HOOK_INSTRUCTIONS);
        lua.set_global_hook(triggers, move |lua, _| {
            hook_meter.charge(HOOK_INSTRUCTIONS.into())?;
            hook_meter.collect(lua)?;
            Ok(VmState::Continue)
        })?;
        hook::postpone_on_full_stack(&lua)?;

        let globals = lua.create_registry_value(globals)?;
        let run = lua.create_registry_value(run)?;
        let views = lua.create_registry_value(views)?;
        let raised = lua.create_registry_value(lua.create_table()?)?;
        let main = MainThread::of(&lua)?;

        lua.gc_collect()?;
        lua.set_memory_limit(memory_bytes_max)?;
        Ok(Sandbox {
            lua,
            main,
            meter,
            globals,
            run,
            raised,
            library_globals,
            views,
            tidied_at: Cell::new(guarded_inserts()),
        })
    }

    /// Returns whether the state can still create the handles that every script needs.
    pub(crate) fn is_usable(&self) -> bool {
        (0..SPARE_HANDLES).map(|_| self.lua.create_table()).collect::<mlua::Result<Vec<_>>>().is_ok()
    }

    /// Clears the proxy tables, so that no data leaks from one script to the next.
    ///
    /// The proxies are the empty, read-only tables that scripts see instead of the real globals and libraries.
    pub(crate) fn tidy(&self) -> mlua::Result<()> {
        // Only `table.insert` can write into a proxy. If it has not been given a table with a metatable since the last
        // call, all are still empty.
        let inserts = guarded_inserts();
        let inserts_at_last_call = self.tidied_at.replace(inserts);
        if inserts == inserts_at_last_call {
            debug_assert!(
                self.main.has_only_empty_tables(&self.views),
                "only table.insert writes into a proxy"
            );
            return Ok(());
        }

        if self.main.has_only_empty_tables(&self.views) {
            return Ok(());
        }
        self.lua.registry_value::<Vec<Table>>(&self.views)?.iter().try_for_each(Table::clear)
    }

    /// Removes the value that a script has raised from the top of the stack.
    pub(crate) fn take_raised(&self, stack: &Unlimited<'_>) -> mlua::Result<Value> {
        // The value passes through a table in the registry, from which mlua can read it.
        stack.pop_into(&self.raised)?;
        let holder: Table = self.lua.registry_value(&self.raised)?;
        let raised = holder.raw_get(1)?;
        holder.clear()?;
        Ok(raised)
    }
}

/// Adds the libraries implemented in Rust to `globals`, replaces some built-in functions of `string` and `math` and some
/// global ones, and returns the `redis` table. `pcall` is Lua's own, which `string.gsub` needs.
fn add_libraries(lua: &Lua, meter: &Rc<Meter>, globals: &Table, pcall: Function) -> mlua::Result<Table> {
    let string_library = Library { lua, meter, table: globals.raw_get("string")? };
    string::open(&string_library, pcall)?;
    // `string.dump` produces bytecode, which the sandbox never loads.
    string_library.table.raw_set("dump", Value::Nil)?;

    random::open(&Library { lua, meter, table: globals.raw_get("math")? })?;
    base::open(&Library { lua, meter, table: globals.clone() })?;

    let open = |name: &str, open: fn(&Library<'_>) -> mlua::Result<()>| -> mlua::Result<Table> {
        let library = Library::new(lua, meter)?;
        open(&library)?;
        globals.raw_set(name, &library.table)?;
        Ok(library.table)
    };

    open("cjson", json::open)?;
    open("cmsgpack", msgpack::open)?;
    open("struct", packed::open)?;
    open("bit", bit::open)?;
    open("os", os::open)?;
    open("redis", redis::open)
}
