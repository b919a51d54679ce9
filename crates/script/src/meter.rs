//! Counts the resources that the running script uses, and stores why it must end.

use crate::host::{Ended, with_host};
use crate::library::json_config;
use crate::raise::{Raised, out_of_memory};
use crate::registered::RegisteredFunction;
use crate::stack::{Stack, Unlimited};
use mlua::{Lua, Value};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// The Lua memory of a short script.
pub(crate) const USUAL_MEMORY_BYTES: usize = 16 << 20;

/// The number of instructions between calls of the hook that counts them.
pub(crate) const HOOK_INSTRUCTIONS: u32 = 1_000;

/// The number of steps, each costing about one Lua instruction, between two calls of
/// [`Host::interrupted`](crate::Host::interrupted).
const INTERRUPT_CHECK_STEPS: u64 = 2_000;

/// The number of bytes that can be copied or searched at about the cost of one instruction.
pub(crate) const BYTES_PER_STEP: u64 = 64;

/// Bytes that the garbage collector visits at the cost of about one instruction.
pub(crate) const COLLECTED_BYTES_PER_STEP: u64 = 32;

/// The maximum growth of the thread's stack at which a script may still call back into Lua. Lua limits itself
/// to 200 nested calls, but restarts that count in each coroutine.
const STACK_BYTES_MAX: usize = 256 * 1024;

/// The state of the running script, shared by all functions that scripts can call.
pub(crate) struct Meter {
    used: Cell<u64>,
    max: Cell<u64>,
    check_interrupt_at: Cell<u64>,
    ended: RefCell<Option<Ended>>,
    /// Whether write commands are refused.
    pub(crate) is_read_only: Cell<bool>,
    /// The bytes of Lua memory in use after the last garbage collection that was forced by memory pressure.
    collected: Cell<usize>,
    /// The position of the thread's stack when the script began.
    stack_start: Cell<usize>,
    /// The size limit for a string that is built outside Lua's own memory.
    pub(crate) bytes_max: usize,
    /// A Lua error value, stored here while the error propagates through Rust code, whose errors cannot carry
    /// Lua values.
    pub(crate) carried: RefCell<Option<Value>>,
    /// The error or panic of a command, until the function that can raise it takes it.
    pub(crate) failure: Cell<Option<std::thread::Result<mlua::Error>>>,
    /// The protocol version of replies to the script, as `redis.setresp` sets it.
    pub(crate) protocol: Cell<u8>,
    /// The state of `math.random`.
    pub(crate) random: Cell<u64>,
    /// The position of the script's error, as messages name it: `@user_script:1`.
    pub(crate) failed_at: RefCell<Option<String>>,
    /// The functions registered so far, while a library loads.
    pub(crate) registered: RefCell<Option<Vec<RegisteredFunction>>>,
    /// Settings of `cjson`.
    pub(crate) json: Rc<json_config::Config>,
}

impl Meter {
    /// Creates a meter for a Lua state with this memory limit. No instruction limit applies until a script starts.
    pub(crate) fn new(bytes_max: usize) -> Meter {
        Meter {
            used: Cell::new(0),
            max: Cell::new(u64::MAX),
            check_interrupt_at: Cell::new(u64::MAX),
            ended: RefCell::new(None),
            is_read_only: Cell::new(true),
            collected: Cell::new(0),
            stack_start: Cell::new(stack_position()),
            bytes_max,
            carried: RefCell::new(None),
            failure: Cell::new(None),
            protocol: Cell::new(2),
            random: Cell::new(0),
            failed_at: RefCell::new(None),
            registered: RefCell::new(None),
            json: Rc::default(),
        }
    }

    /// Resets the meter for a new script with the given instruction limit.
    pub(crate) fn start(&self, instructions_max: u64, seed: u64, is_read_only: bool) {
        self.used.set(0);
        self.max.set(instructions_max);
        self.check_interrupt_at.set(INTERRUPT_CHECK_STEPS);
        self.ended.replace(None);
        self.is_read_only.set(is_read_only);
        self.collected.set(0);
        self.stack_start.set(stack_position());
        self.protocol.set(2);
        self.random.set(seed);
        self.failed_at.replace(None);
        self.json.reset();
    }

    /// Stops metering after a script has run. Returns the reason why the script was ended early, if it was.
    pub(crate) fn finish(&self) -> Option<Ended> {
        self.max.set(u64::MAX);
        self.check_interrupt_at.set(u64::MAX);
        self.carried.replace(None);
        self.ended.replace(None)
    }

    /// Records why the script must end, and returns the error that unwinds it. The first reason wins.
    pub(crate) fn end(&self, why: Ended) -> mlua::Error {
        self.ended.borrow_mut().get_or_insert(why);
        Raised::Ended.into()
    }

    /// Ends a script that has run out of memory, if its host can run it again with more. Otherwise tells the host that
    /// the script goes on after the error.
    pub(crate) fn request_more_memory(&self) -> mlua::Result<()> {
        if with_host(|host| host.has_more_memory()) == Some(true) {
            return Err(self.end(Ended::OverBudget));
        }
        with_host(|host| host.note_caught_memory_error());
        Ok(())
    }

    /// Fails once the script has ended, so that no `pcall` can keep it running.
    pub(crate) fn check(&self) -> mlua::Result<()> {
        if self.ended.borrow().is_some() { Err(Raised::Ended.into()) } else { Ok(()) }
    }

    /// Charges `steps`, each worth about one Lua instruction, against the script's instruction limit. Fails
    /// if the script must end: because it is over that limit, or because the host, which is asked every
    /// `INTERRUPT_CHECK_STEPS`, interrupts it.
    pub(crate) fn charge(&self, steps: u64) -> mlua::Result<()> {
        self.check()?;
        let used = self.used.get().saturating_add(steps);
        self.used.set(used);

        if used > self.max.get() {
            return Err(self.end(Ended::OverBudget));
        }

        if used >= self.check_interrupt_at.get() {
            self.check_interrupt_at.set(used.saturating_add(INTERRUPT_CHECK_STEPS));
            if let Some(ended) = with_host(|host| host.interrupted()).flatten() {
                return Err(self.end(ended));
            }
        }
        Ok(())
    }

    /// Runs `run`, which allocates about `bytes` of Lua memory, or fails if that would exceed the limit.
    ///
    /// Lua's own memory limit is lifted during `run`, so only this estimate is checked.
    pub(crate) fn measured<T>(
        &self,
        lua: &Lua,
        stack: &Stack<'_>,
        bytes: usize,
        run: impl FnOnce(&Unlimited<'_>) -> mlua::Result<T>,
    ) -> mlua::Result<T> {
        if bytes > 0 {
            self.reserve(lua, bytes)?;
        }
        stack.unlimited(lua, run)
    }

    /// Waits until the script may allocate `bytes` more, or fails if that would exceed the limit.
    pub(crate) fn reserve(&self, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        let total = lua.used_memory().saturating_add(bytes);
        if total > self.bytes_max {
            return Err(out_of_memory());
        }
        self.reserve_with_host(total)
    }

    /// Asks the host for `total` bytes of Lua memory if that is more than usual. The host may wait, or end the script.
    fn reserve_with_host(&self, total: usize) -> mlua::Result<()> {
        if total > USUAL_MEMORY_BYTES {
            with_host(|host| host.reserve_memory(total)).transpose().map_err(|ended| self.end(ended))?;
        }
        Ok(())
    }

    /// Collects garbage early when memory runs short: Lua 5.1 fails at the limit without a collection. It collects once
    /// more than half of the limit is in use, and the use has grown by an eighth of the limit since the last such
    /// collection.
    pub(crate) fn collect(&self, lua: &Lua) -> mlua::Result<()> {
        let used = lua.used_memory();
        self.reserve_with_host(used)?;

        if used > self.bytes_max / 2 && used > self.collected.get().saturating_add(self.bytes_max / 8) {
            self.charge(used as u64 / COLLECTED_BYTES_PER_STEP)?;
            lua.gc_collect()?;
            self.collected.set(lua.used_memory());
        }
        Ok(())
    }

    /// Fails if the thread's stack is too small for another level of calls.
    pub(crate) fn check_stack(&self) -> mlua::Result<()> {
        self.check()?;
        if stack_position().abs_diff(self.stack_start.get()) > STACK_BYTES_MAX {
            return Err(Raised::text("C stack overflow").into());
        }
        Ok(())
    }
}

/// Returns the approximate current position of the thread's stack.
#[inline(never)]
fn stack_position() -> usize {
    let local = 0u8;
    std::ptr::from_ref(std::hint::black_box(&local)).addr()
}

/// A buffer for a script's data outside Lua's memory, subject to the same size limit.
pub(crate) struct Output {
    pub(crate) bytes: Vec<u8>,
    bytes_max: usize,
}

impl Output {
    pub(crate) fn new(meter: &Meter) -> Output {
        Output { bytes: Vec::new(), bytes_max: meter.bytes_max }
    }

    pub(crate) fn extend(&mut self, more: &[u8]) -> mlua::Result<()> {
        if self.bytes.len().saturating_add(more.len()) > self.bytes_max {
            return Err(out_of_memory());
        }
        self.bytes.extend_from_slice(more);
        Ok(())
    }

    pub(crate) fn push(&mut self, byte: u8) -> mlua::Result<()> {
        self.extend(&[byte])
    }
}
