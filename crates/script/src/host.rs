//! The interface to a script's host, which executes its commands and decides when it must end.

use crate::script::ScriptFlags;
use kvorum_model::{Args, CommandSpec, ErrorReply, Reply};
use scoped_tls_hkt::scoped_thread_local;
use std::time::Duration;

scoped_thread_local!(
    /// The host of the script running on this thread. It is a thread-local because the Lua functions outlive
    /// any one host, and recreating them for each run would slow down short scripts.
    static mut HOST: for<'h> &'h mut dyn Host
);

/// Calls `run` with `host` installed as the current thread's host.
pub(crate) fn run_with_host<T>(host: &mut dyn Host, run: impl FnOnce() -> T) -> T {
    HOST.set(host, run)
}

/// Calls `ask` with the host of the running script. Returns `None` while a library is loading, since it has
/// no host.
pub(crate) fn with_host<T>(ask: impl FnOnce(&mut dyn Host) -> T) -> Option<T> {
    HOST.is_set().then(|| HOST.with(|host| ask(host)))
}

/// The environment of a running script.
pub trait Host {
    /// Executes a command of the script. Name, arity, the flag `noscript` and the read-only mode
    /// have been checked.
    ///
    /// `redis.call` raises an error reply, and `redis.pcall` returns it. [`Ended`] ends the script at once, even
    /// within a `pcall`.
    fn call(&mut self, command: &'static CommandSpec, words: Args<'_>) -> Result<Reply, Ended>;

    /// Receives the flags of the script or function before it runs.
    fn begin(&mut self, _flags: ScriptFlags) {}

    /// Called every few thousand instructions. Returns the reason if the script must end:
    /// [`Ended::OverBudget`] if it has run too long for this thread, or [`Ended::Interrupted`] if it has run
    /// too long altogether or was killed by `SCRIPT KILL`.
    ///
    /// Implementations must check the time on each call, because a single instruction that concatenates long
    /// strings can take a millisecond.
    fn interrupted(&self) -> Option<Ended> {
        None
    }

    /// Returns whether the host runs a script again with more memory after [`Ended::OverBudget`]. If so, a script
    /// that runs out of memory ends for that reason instead of getting an error.
    fn has_more_memory(&self) -> bool {
        false
    }

    /// Called from time to time with the size of the script's Lua memory, once that is above the usual limit. May wait.
    fn reserve_memory(&mut self, _bytes: usize) -> Result<(), Ended> {
        Ok(())
    }

    /// Called if the script goes on after it has run out of memory.
    fn note_caught_memory_error(&mut self) {}

    /// Returns the CPU time that the script has used, for `os.clock`.
    fn cpu_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether the caller may execute the command, for `redis.acl_check_cmd`.
    fn allows(&self, _command: &'static CommandSpec, _words: Args<'_>) -> bool {
        true
    }

    /// Receives a line of `redis.log`.
    fn log(&mut self, _level: LogLevel, _line: &str) {}
}

/// The levels of `redis.log`, the least important first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "each is the level of this name in Redis")]
pub enum LogLevel {
    Debug,
    Verbose,
    Notice,
    Warning,
}

/// The parameters of one execution of a script.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// The key names that the script receives as `KEYS`.
    pub keys: &'a [&'a [u8]],
    /// The arguments that the script receives as `ARGV`.
    pub args: &'a [&'a [u8]],
    /// Whether write commands are refused, as by `EVAL_RO`. Scripts with the flag `no-writes` are
    /// always read-only.
    pub read_only: bool,
    /// The seed of `math.random`. A repeated execution must get the same one.
    pub seed: u64,
    /// The number of instructions after which the script ends with [`Ended::OverBudget`].
    pub instructions_max: u64,
}

/// The reason why a script ended without a reply. All of its effects must be discarded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ended {
    /// Data must be read from the disk first; then run the script again from the start.
    WouldRead,
    /// The script has used up the instructions of its [`Call`], the host's time limit, or the memory of a small
    /// interpreter. The caller should run it again with higher limits.
    OverBudget,
    /// The host has ended the script; the client gets this error.
    Interrupted(ErrorReply),
}
