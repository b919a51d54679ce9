//! Direct access to Lua's stack, for the values that pass between every script and its commands. mlua's handles cost
//! more than the commands of a typical script do.
//!
//! Lua reports errors with `longjmp`, which must not cross Rust frames that own anything. The methods here therefore
//! use only operations that cannot fail: raw table access, and allocation while the memory limit is lifted. An
//! allocation may also call the finalizer of an error object, so the limit is lifted only where a call can succeed.

#![expect(unsafe_code, reason = "Lua's C interface")]

use mlua::{Error, Function, Lua, RegistryKey, Result, ffi};
use std::ffi::c_int;
use std::marker::PhantomData;
use std::mem::MaybeUninit;

/// The number of slots that a method may use above the values that it leaves on the stack.
const SPARE_SLOTS: c_int = 4;

/// Lua allows 200 nested calls from C, each of which has a frame. Fewer frames than this leave room for a finalizer.
const SHALLOW_CALLS: c_int = 100;

/// The main thread of a Lua state, which the handle keeps alive.
pub(crate) struct MainThread {
    state: *mut ffi::lua_State,
    _lua: Lua,
}

/// The stack of a running function or of the main thread. The state's memory limit applies.
pub(crate) struct Stack<'l> {
    state: *mut ffi::lua_State,
    lua: PhantomData<&'l Lua>,
}

/// A stack while the memory limit is lifted, so that values can be created.
pub(crate) struct Unlimited<'s>(&'s Stack<'s>);

/// A value on the stack.
#[derive(Clone, Copy)]
pub(crate) enum Item<'s> {
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'s [u8]),
    Table(StackTable),
    /// A function, a coroutine or an error object.
    Other,
}

/// A table on the stack, by its absolute index.
#[derive(Clone, Copy)]
pub(crate) struct StackTable(c_int);

/// A function for Lua that reads its arguments from the stack.
pub(crate) trait StackFunction {
    /// Pushes one result and returns `true`, or returns `false` to have an error raised. Must not panic.
    fn call(stack: &mut Stack<'_>) -> bool;
}

/// Creates a Lua function that runs `F` directly on Lua's stack and returns one result. If `F` reports a failure, the
/// function calls `raise`, its upvalue, which raises the error after the frames of `F` have returned.
pub(crate) fn create_function<F: StackFunction>(lua: &Lua, raise: &Function) -> Result<Function> {
    unsafe extern "C-unwind" fn call<F: StackFunction>(state: *mut ffi::lua_State) -> c_int {
        if !F::call(&mut Stack { state, lua: PhantomData }) {
            // SAFETY: the closure has one upvalue, and the emptied stack has room for it. The error crosses only this
            // frame, which owns nothing.
            unsafe {
                ffi::lua_settop(state, 0);
                ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
                ffi::lua_call(state, 0, 1);
            }
        }
        1
    }
    // SAFETY: `raise` is on the stack, and the closure replaces it. mlua catches a failed allocation.
    unsafe { lua.exec_raw(raise, |state| ffi::lua_pushcclosure(state, call::<F>, 1)) }
}

impl MainThread {
    /// Must be called while no Lua code is running.
    pub(crate) fn of(lua: &Lua) -> Result<MainThread> {
        let mut state = std::ptr::null_mut();
        // SAFETY: the closure does not use the state.
        unsafe { lua.exec_raw::<()>((), |current| state = current) }?;
        Ok(MainThread { state, _lua: lua.clone() })
    }

    /// Returns whether the registry has a sequence of empty tables under `key`. Must be called while no Lua code is
    /// running.
    pub(crate) fn has_only_empty_tables(&self, key: &RegistryKey) -> bool {
        let state = self.state;
        // SAFETY: an idle thread has at least 20 free slots, of which four are used. Each value is checked to be a
        // table before it is used as one, and nothing is allocated.
        unsafe {
            let height = ffi::lua_gettop(state);
            let mut are_empty =
                ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, key.id().into()) == ffi::LUA_TTABLE;
            // The sequence is now at `height + 1`, and each of its tables in turn at `height + 2`.
            let mut place = 1;
            while are_empty && ffi::lua_rawgeti(state, height + 1, place) == ffi::LUA_TTABLE {
                ffi::lua_pushnil(state);
                are_empty = ffi::lua_next(state, height + 2) == 0;
                ffi::lua_settop(state, height + 1);
                place += 1;
            }
            ffi::lua_settop(state, height);
            are_empty
        }
    }

    /// Calls `work` with the stack, and removes what that has left there.
    pub(crate) fn with_stack<T>(&self, work: impl FnOnce(&Stack<'_>) -> Result<T>) -> Result<T> {
        let stack = Stack::<'_> { state: self.state, lua: PhantomData };
        let height = stack.height();
        let result = work(&stack);
        // SAFETY: no item outlives `work`, and the handle keeps the state alive.
        unsafe { ffi::lua_settop(self.state, height) };
        result
    }
}

impl Stack<'_> {
    fn height(&self) -> c_int {
        // SAFETY: the state is alive.
        unsafe { ffi::lua_gettop(self.state) }
    }

    /// Returns all values, which in a function are its arguments.
    pub(crate) fn items(&self) -> impl ExactSizeIterator<Item = Item<'_>> + Clone {
        (0..self.height()).map(|below| self.item(below + 1))
    }

    /// Removes all values.
    pub(crate) fn clear(&mut self) {
        // SAFETY: no item borrows the stack.
        unsafe { ffi::lua_settop(self.state, 0) };
    }

    /// Returns the value at an absolute index. A string is valid only until the value is removed.
    fn item(&self, index: c_int) -> Item<'_> {
        // SAFETY: the index is on the stack, and no value is converted, so nothing is allocated. The callers remove a
        // value only after the last use of its item.
        unsafe {
            match ffi::lua_type(self.state, index) {
                ffi::LUA_TNIL => Item::Nil,
                ffi::LUA_TBOOLEAN => Item::Boolean(ffi::lua_toboolean(self.state, index) != 0),
                ffi::LUA_TNUMBER => Item::Number(ffi::lua_tonumber(self.state, index)),
                ffi::LUA_TTABLE => Item::Table(StackTable(index)),
                ffi::LUA_TSTRING => {
                    let mut length = 0;
                    let bytes = ffi::lua_tolstring(self.state, index, &raw mut length);
                    Item::String(std::slice::from_raw_parts(bytes.cast(), length))
                }
                _ => Item::Other,
            }
        }
    }

    /// Calls `work` while the memory limit of `lua`, the state of this stack, is lifted. The caller must have checked
    /// that what `work` creates fits.
    pub(crate) fn unlimited<T>(
        &self,
        lua: &Lua,
        work: impl FnOnce(&Unlimited<'_>) -> Result<T>,
    ) -> Result<T> {
        // A limit of 0 means none. The call returns the previous limit.
        let limit = lua.set_memory_limit(0)?;
        let unlimited = Unlimited(self);
        let result = unlimited.check_call_depth().and_then(|()| work(&unlimited));
        lua.set_memory_limit(limit)?;
        result
    }

    /// Calls the function below the `arguments` top values in protected mode. The function must return whether it has
    /// succeeded, and a value. That value, or the function's error, replaces the function and its arguments. Returns
    /// `false` if the function reported a failure or raised an error.
    pub(crate) fn call_protected(&self, arguments: u8) -> bool {
        let arguments = c_int::from(arguments);
        assert!(self.height() > arguments);
        // SAFETY: the function and its arguments are on the stack, and pushing them has left spare slots.
        unsafe {
            if ffi::lua_pcall(self.state, arguments, 2, 0) != ffi::LUA_OK {
                return false;
            }
            let has_succeeded = ffi::lua_toboolean(self.state, -2) != 0;
            ffi::lua_remove(self.state, -2);
            has_succeeded
        }
    }
}

impl Unlimited<'_> {
    /// Fails if calls are nested too deeply for the collector to call a finalizer. Any allocation may do that, and the
    /// resulting Lua error would jump across Rust frames.
    fn check_call_depth(&self) -> Result<()> {
        unsafe extern "C-unwind" fn nothing(_: *mut ffi::lua_State) -> c_int {
            0
        }
        let state = self.reserve()?;
        // SAFETY: there is room for the thread, and Lua only writes to the record of the frame.
        let is_shallow = unsafe {
            // A coroutine also counts the calls of the threads that have resumed it.
            let is_main = ffi::lua_pushthread(state) != 0;
            ffi::lua_pop(state, 1);
            // `lua_getstack` returns 0 if there is no frame at that depth.
            let mut frame = MaybeUninit::<ffi::lua_Debug>::uninit();
            is_main && ffi::lua_getstack(state, SHALLOW_CALLS, frame.as_mut_ptr()) == 0
        };
        if is_shallow {
            return Ok(());
        }

        // Otherwise find out by trying one more call, of a function that does nothing.
        // SAFETY: the call is protected, and there is room for its error.
        if unsafe { ffi::lua_cpcall(state, nothing, std::ptr::null_mut()) } == ffi::LUA_OK {
            return Ok(());
        }
        self.pop(|_| Err(Error::runtime("C stack overflow")))
    }

    /// Makes room for one more value, and returns the state.
    fn reserve(&self) -> Result<*mut ffi::lua_State> {
        // SAFETY: growing the stack cannot fail for lack of memory.
        let has_room = unsafe { ffi::lua_checkstack(self.0.state, 1 + SPARE_SLOTS) } != 0;
        if has_room { Ok(self.0.state) } else { Err(Error::StackError) }
    }

    /// Pushes a value other than a table.
    pub(crate) fn push(&self, item: Item<'_>) -> Result<()> {
        let state = self.reserve()?;
        // SAFETY: there is room, and allocation cannot fail. Lua copies the string.
        unsafe {
            match item {
                Item::Boolean(truth) => ffi::lua_pushboolean(state, truth.into()),
                Item::Number(number) => ffi::lua_pushnumber(state, number),
                Item::String(bytes) => _ = ffi::lua_pushlstring(state, bytes.as_ptr().cast(), bytes.len()),
                Item::Nil | Item::Table(_) | Item::Other => ffi::lua_pushnil(state),
            }
        }
        Ok(())
    }

    /// Pushes a value from the registry.
    pub(crate) fn push_registered(&self, key: &RegistryKey) -> Result<()> {
        // SAFETY: there is room, and the registry is a table.
        unsafe { ffi::lua_rawgeti(self.reserve()?, ffi::LUA_REGISTRYINDEX, key.id().into()) };
        Ok(())
    }

    /// Pushes a table with one element for each of `items`, which `push` pushes.
    pub(crate) fn push_sequence<T>(
        &self,
        items: impl Iterator<Item = T>,
        mut push: impl FnMut(T) -> Result<()>,
    ) -> Result<()> {
        let table = self.push_table(items.size_hint().0, 0)?;
        for (place, item) in (1..).zip(items) {
            push(item)?;
            assert_eq!(self.0.height(), table.0 + 1);
            // SAFETY: the table and the element are on the stack, and allocation cannot fail.
            unsafe { ffi::lua_rawseti(self.0.state, table.0, place) };
        }
        Ok(())
    }

    /// Pushes an empty table with room for this many elements and other fields.
    pub(crate) fn push_table(&self, elements: usize, fields: usize) -> Result<StackTable> {
        let capacity = |count: usize| c_int::try_from(count).unwrap_or(0);
        // SAFETY: there is room, and allocation cannot fail.
        unsafe { ffi::lua_createtable(self.reserve()?, capacity(elements), capacity(fields)) };
        Ok(StackTable(self.0.height()))
    }

    /// Removes the two top values, a key and its value, and stores them in the table below them.
    pub(crate) fn set_field(&self) -> Result<()> {
        let height = self.0.height();
        assert!(height >= 3 && matches!(self.0.item(height - 2), Item::Table(_)));
        // For these keys `lua_rawset` would raise a Lua error, which must not jump across Rust frames.
        match self.0.item(height - 1) {
            Item::Nil => return Err(Error::runtime("table index is nil")),
            Item::Number(number) if number.is_nan() => return Err(Error::runtime("table index is NaN")),
            _ => {}
        }
        // SAFETY: the table, a valid key and the value are on the stack, and allocation cannot fail.
        unsafe { ffi::lua_rawset(self.0.state, height - 2) };
        Ok(())
    }

    /// Removes the top value and passes it to `read`.
    pub(crate) fn pop<T>(&self, read: impl FnOnce(Item<'_>) -> T) -> T {
        let height = self.0.height();
        assert!(height > 0);
        let result = read(self.0.item(height));
        // SAFETY: the item does not outlive `read`.
        unsafe { ffi::lua_settop(self.0.state, height - 1) };
        result
    }

    /// Removes the top value and stores it as the first element of the table that the registry has under `key`.
    pub(crate) fn pop_into(&self, key: &RegistryKey) -> Result<()> {
        self.push_registered(key)?;
        let height = self.0.height();
        assert!(height >= 2 && matches!(self.0.item(height), Item::Table(_)));
        // SAFETY: the value and the table are on the stack, and allocation cannot fail.
        unsafe {
            ffi::lua_insert(self.0.state, -2);
            ffi::lua_rawseti(self.0.state, -2, 1);
            ffi::lua_settop(self.0.state, height - 2);
        }
        Ok(())
    }

    /// Returns the index of a table after checking that it is still on the stack.
    fn index_of(&self, table: StackTable) -> c_int {
        assert!(table.0 <= self.0.height() && matches!(self.0.item(table.0), Item::Table(_)));
        table.0
    }

    /// Returns whether a table has few entries, none of which has a string as its key. This is cheaper than looking up
    /// several fields.
    pub(crate) fn is_short_without_fields(&self, table: StackTable) -> Result<bool> {
        const ENTRIES_MAX: usize = 8;

        let table = self.index_of(table);
        let state = self.reserve()?;
        // SAFETY: there is room for a key and a value, and the key on top is nil or one of the table.
        unsafe {
            let height = ffi::lua_gettop(state);
            ffi::lua_pushnil(state);
            for _ in 0..=ENTRIES_MAX {
                if ffi::lua_next(state, table) == 0 {
                    return Ok(true);
                }
                ffi::lua_settop(state, height + 1);
                if ffi::lua_type(state, -1) == ffi::LUA_TSTRING {
                    break;
                }
            }
            ffi::lua_settop(state, height);
        }
        Ok(false)
    }

    /// Passes a field of a table to `read`.
    pub(crate) fn field<T>(
        &self,
        table: StackTable,
        name: &str,
        read: impl FnOnce(Item<'_>) -> T,
    ) -> Result<T> {
        let table = self.index_of(table);
        self.push(Item::String(name.as_bytes()))?;
        // SAFETY: the table and the key are on the stack.
        unsafe { ffi::lua_rawget(self.0.state, table) };
        Ok(self.pop(read))
    }

    /// Passes an element of a table to `read`. Elements are numbered from 1.
    pub(crate) fn element<T>(
        &self,
        table: StackTable,
        place: usize,
        read: impl FnOnce(Item<'_>) -> T,
    ) -> Result<T> {
        let place = c_int::try_from(place).map_err(|_| Error::StackError)?;
        // SAFETY: there is room, and the table is on the stack.
        unsafe { ffi::lua_rawgeti(self.reserve()?, self.index_of(table), place.into()) };
        Ok(self.pop(read))
    }

    /// Passes each key and value of a table to `read`, which must not change the table.
    pub(crate) fn pairs(
        &self,
        table: StackTable,
        mut read: impl FnMut(Item<'_>, Item<'_>) -> Result<()>,
    ) -> Result<()> {
        let table = self.index_of(table);
        self.push(Item::Nil)?;
        let key = self.0.height();
        // SAFETY: the top value is nil or the previous key, which is still in the table. There is a spare slot.
        while unsafe { ffi::lua_next(self.0.state, table) } != 0 {
            self.pop(|value| read(self.0.item(key), value))?;
        }
        Ok(())
    }
}
