//! Takes the memory that long commands need away from the caches.

use super::memory_right::MemoryRight;
use crate::local_store::LocalStore;
use kvorum_model::{Stop, Visit};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

/// A command that reads more than this many bytes of elements in one visit is assumed to keep them in memory.
const STREAMED_BYTES_MAX: u64 = 1 << 20;

/// The same for a command of a script, which then keeps its right to much memory until it ends.
const SCRIPT_STREAMED_BYTES_MAX: u64 = 16 << 20;

/// The memory that a command needs for each element that it keeps, in addition to twice its size.
const KEPT_ELEMENT_BYTES: u64 = 64;

/// The memory of a command that is evaluated on a thread that may block.
pub(crate) struct CommandMemory<'m> {
    local: &'m LocalStore,
    borrowed: RefCell<BorrowedMemory>,
    /// Whether the command or script has the right to keep much data in memory.
    has_right: Cell<bool>,
    lacks_right: Cell<bool>,
    /// Scripts share a right of their own, because they keep the replies of their commands until they end.
    is_script: Cell<bool>,
    /// The size of the last collection that was staged under each key, and of all those that it has replaced.
    staged_bytes: RefCell<BTreeMap<Vec<u8>, u64>>,
    replaced_bytes: Cell<u64>,
}

impl<'m> CommandMemory<'m> {
    pub(crate) fn new(local: &'m Arc<LocalStore>) -> CommandMemory<'m> {
        let borrowed = BorrowedMemory::new(local).into();
        CommandMemory {
            local,
            borrowed,
            has_right: Cell::new(false),
            lacks_right: Cell::new(false),
            is_script: Cell::new(false),
            staged_bytes: RefCell::default(),
            replaced_bytes: Cell::new(0),
        }
    }

    /// Runs a script, which competes for the scripts' right to keep much data instead of that of commands.
    pub(crate) fn as_script<T>(&self, run: impl FnOnce() -> T) -> T {
        self.release_right();
        self.is_script.set(true);
        let outcome = run();

        self.release_right();
        self.is_script.set(false);
        outcome
    }

    fn shared_right(&self) -> &'m MemoryRight {
        if self.is_script.get() {
            &self.local.long_scripts.much_memory
        } else {
            &self.local.long_commands.much_memory
        }
    }

    /// Waits for the right to keep much data, until `check` fails.
    pub(crate) fn acquire_right<E>(&self, check: impl Fn() -> Result<(), E>) -> Result<(), E> {
        if !self.has_right.get() {
            self.shared_right().acquire(check)?;
            self.has_right.set(true);
        }
        Ok(())
    }

    fn release_right(&self) {
        if self.has_right.take() {
            self.shared_right().release();
        }
    }

    /// Returns whether another unit is waiting for the right that this one has.
    pub(crate) fn is_awaited(&self) -> bool {
        self.has_right.get() && self.shared_right().is_awaited()
    }

    pub(crate) fn grow(&self, bytes: u64) {
        self.borrowed.borrow_mut().grow(bytes, 2 * self.local.limits.reply_bytes_max);
    }

    /// Starts the count of staged bytes for a new collection, and counts an earlier one under its key as replaced.
    pub(crate) fn begin_staging(&self, owner: &[u8]) {
        let former_bytes = self.staged_bytes.borrow_mut().insert(owner.to_vec(), 0);
        self.replaced_bytes.set(self.replaced_bytes.get() + former_bytes.unwrap_or(0));
    }

    /// Returns the size of the staged collections that were replaced. They stay on disk until the unit has ended.
    pub(crate) fn replaced_bytes(&self) -> u64 {
        self.replaced_bytes.get()
    }

    /// Accounts for a staged piece. Flushing and compacting that many small entries takes memory beyond that of the
    /// write buffers.
    pub(crate) fn note_staged_piece(&self, owner: &[u8], bytes: u64) {
        *self.staged_bytes.borrow_mut().entry(owner.to_vec()).or_default() += bytes;
        self.borrowed.borrow_mut().grow(2 * bytes, self.local.limits.reply_bytes_max);
    }

    /// Runs `visit` with a visitor that accounts for its elements, and passes them to `each`. Once they are many, a
    /// command waits until no other one keeps many, or until `check` fails. A script's command stops instead, because
    /// only the script can wait within its limits: see [`CommandMemory::take_lack_of_right`].
    pub(crate) fn visit_and_account(
        &self,
        each: Visit<'_>,
        check: impl Fn() -> Result<(), Stop>,
        visit: impl FnOnce(Visit<'_>) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let is_script = self.is_script.get();
        let bytes_max = if is_script { SCRIPT_STREAMED_BYTES_MAX } else { STREAMED_BYTES_MAX };
        let mut bytes = 0;
        let mut acquired = Ok(());

        visit(&mut |rest, value| {
            if bytes >= bytes_max {
                acquired = self.acquire_right(|| if is_script { Err(Stop::WouldRead) } else { check() });
                if acquired.is_err() {
                    self.lacks_right.set(is_script);
                    return ControlFlow::Break(());
                }
                // The caches give up the memory of the elements so far.
                self.grow(std::mem::take(&mut bytes));
            }
            bytes += 2 * (rest.len() + value.len()) as u64 + KEPT_ELEMENT_BYTES;
            each(rest, value)
        })?;
        acquired
    }

    /// Returns whether the script's last command has stopped for the right to keep much data.
    pub(crate) fn take_lack_of_right(&self) -> bool {
        self.lacks_right.take()
    }

    /// Gives up the right to keep much data at the end of a command, unless a script has called it.
    pub(crate) fn release_right_after_command(&self) {
        if !self.is_script.get() {
            self.release_right();
        }
    }

    pub(crate) fn into_borrowed(self) -> BorrowedMemory {
        self.borrowed.replace_with(|borrowed| BorrowedMemory::new(&borrowed.local))
    }
}

impl Drop for CommandMemory<'_> {
    fn drop(&mut self) {
        self.release_right();
    }
}

/// Memory that the caches give up until this is dropped.
pub(crate) struct BorrowedMemory {
    local: Arc<LocalStore>,
    bytes: u64,
}

impl BorrowedMemory {
    pub(crate) fn new(local: &Arc<LocalStore>) -> BorrowedMemory {
        BorrowedMemory { local: Arc::clone(local), bytes: 0 }
    }

    /// Borrows up to `bytes` more, as long as the total stays within `total_max`.
    pub(crate) fn grow(&mut self, bytes: u64, total_max: u64) {
        let more = bytes.min(total_max.saturating_sub(self.bytes));
        if more > 0 {
            self.bytes += more;
            self.local.lend_to_long_commands(|lent| lent + more);
        }
    }
}

impl Drop for BorrowedMemory {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.local.lend_to_long_commands(|lent| lent - self.bytes);
        }
    }
}
