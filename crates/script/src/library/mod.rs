//! The libraries available to scripts, implemented in Rust. They replace Redis' C libraries, and those of
//! Lua's functions that lack resource limits.

pub(crate) mod base;
pub(crate) mod bit;
pub(crate) mod calls;
pub(crate) mod json;
pub(crate) mod json_config;
mod json_reader;
pub(crate) mod msgpack;
mod msgpack_reader;
pub(crate) mod os;
pub(crate) mod packed;
pub(crate) mod random;
pub(crate) mod redis;
pub(crate) mod string;

use crate::meter::Meter;
use crate::raise::Arguments;
use mlua::{IntoLuaMulti, Lua, MultiValue, Table};
use std::rc::Rc;

/// A builder for a Lua table of Rust functions, which all charge their cost to the running script's resource
/// limits.
pub(crate) struct Library<'l> {
    pub(crate) lua: &'l Lua,
    pub(crate) meter: &'l Rc<Meter>,
    pub(crate) table: Table,
}

impl<'l> Library<'l> {
    pub(crate) fn new(lua: &'l Lua, meter: &'l Rc<Meter>) -> mlua::Result<Library<'l>> {
        Ok(Library { lua, meter, table: lua.create_table()? })
    }

    /// Adds a Lua function called `name` to the table. It calls `run` with its arguments and the meter, through which
    /// `run` charges its cost to the running script.
    pub(crate) fn function<R: IntoLuaMulti>(
        &self,
        name: &str,
        run: impl Fn(&Arguments<'_>, &Rc<Meter>) -> mlua::Result<R> + 'static,
    ) -> mlua::Result<()> {
        let meter = Rc::clone(self.meter);
        let function = self
            .lua
            .create_function(move |lua, values: MultiValue| run(&Arguments { lua, values }, &meter))?;
        self.table.raw_set(name, function)
    }
}
