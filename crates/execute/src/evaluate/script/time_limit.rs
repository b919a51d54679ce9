//! Ends a long script that runs for too long, and keeps one that may be endless from delaying others until then.

use super::cpu_time::CpuTimer;
use super::long_scripts::RunGuard;
use super::remote_reads::RemoteReads;
use super::{ScriptEnv, aborted};
use crate::evaluate::long::memory::CommandMemory;
use crate::settings::SCRIPT_TIME_DEFAULT_MS;
use kvorum_catalog::boot_time::now;
use kvorum_model::{Cause, ErrorReply};
use kvorum_script::Ended;
use kvorum_sync::Moment;
use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// A script may be endless if its data has not grown for the first of these times, or after the second.
const IDLE_MICROS_MAX: u64 = 1_000_000;
const HOLDING_MICROS_MAX: u64 = 10_000_000;

/// A script that has ended once keeps its keys for this multiple of that time, or up to `max_script_time` if that is set.
const SLOWER_FACTOR_MAX: u32 = 4;

/// The CPU time that every script gets unless `max_script_time` is set. It gets more only if that leaves room for others.
const GUARANTEED: Duration = Duration::from_secs(3);

/// A script across groups uses little CPU time while it waits for its reads. They may take this multiple of
/// `max_script_time`, because it holds locks meanwhile.
const WAITING_FACTOR: u64 = 4;

/// The disk space that a script may waste beyond its guaranteed time, unless twice `memory` is less.
const REPLACED_BYTES_MAX: u64 = 1 << 30;

const KILLED: &str = "ERR Error running script: Script killed by user with SCRIPT KILL.";

/// The run of a long unit, which holds the keys of its scripts.
pub(crate) trait Holder {
    /// Returns whether the run must stop without a result, for example because its request has ended.
    fn is_abandoned(&self) -> bool;

    /// Returns the duration of an earlier run that has reached its end.
    fn ended_after(&self) -> Option<Duration>;

    fn release_keys(&self);
}

/// Follows one long script.
pub(super) struct TimeLimit<'t> {
    env: &'t ScriptEnv<'t>,
    memory: &'t CommandMemory<'t>,
    listed: RunGuard<'t>,
    begun: Moment,
    /// The highest size of the data so far, and the number of distinct reads from other groups.
    progress: Cell<[u64; 2]>,
    progressed: Cell<Moment>,
    is_suspected: Cell<bool>,
    /// The elapsed time and the CPU time that the server has taken to store the script's writes.
    paused_micros: Cell<u64>,
    paused_cpu: Cell<Duration>,
    overtime: OnceCell<Option<OwnedSemaphorePermit>>,
}

/// The beginning of work that does not count against a script.
pub(super) struct Pause {
    begun: Moment,
    used_cpu: Duration,
}

impl Pause {
    pub(super) fn begin(timer: &CpuTimer) -> Pause {
        Pause { begun: now(), used_cpu: timer.used() }
    }
}

impl<'t> TimeLimit<'t> {
    pub(super) fn new(
        env: &'t ScriptEnv<'t>,
        memory: &'t CommandMemory<'t>,
        listed: RunGuard<'t>,
    ) -> TimeLimit<'t> {
        TimeLimit {
            env,
            memory,
            listed,
            begun: now(),
            progress: Cell::default(),
            progressed: Cell::new(now()),
            is_suspected: Cell::new(false),
            paused_micros: Cell::new(0),
            paused_cpu: Cell::default(),
            overtime: OnceCell::new(),
        }
    }

    /// Ends a pause, so that its time does not count against the script.
    pub(super) fn resume(&self, timer: &CpuTimer, pause: &Pause) {
        self.paused_micros.update(|sum| sum + now().micros_since(pause.begun));
        self.paused_cpu.update(|sum| sum + timer.used().saturating_sub(pause.used_cpu));
        self.progressed.set(now());
    }

    fn has_used(&self, timer: &CpuTimer, cpu: Duration) -> bool {
        timer.exceeds(cpu.saturating_add(self.paused_cpu.get()))
    }

    /// Fails if the script must end. `data_bytes` is the size of its writes, and of its Lua memory if that is large. A
    /// script that may be endless goes on, but releases its keys, so that their writers need not wait.
    pub(super) fn check(&self, timer: &CpuTimer, data_bytes: u64) -> Result<(), Ended> {
        if self.listed.is_killed() {
            return Err(Ended::Interrupted(ErrorReply::new(KILLED).because_of(Cause::ScriptKilled)));
        }

        let idle_micros = self.note_progress(data_bytes);
        if let Some(holder) = self.env.holder {
            if holder.is_abandoned() {
                return Err(Ended::WouldRead);
            }
            if self.may_be_endless(holder, idle_micros) && !self.is_suspected.replace(true) {
                holder.release_keys();
            }
        }

        match self.reason_to_abort(timer, idle_micros) {
            Some(reason) => Err(Ended::Interrupted(aborted(&reason))),
            None => Ok(()),
        }
    }

    /// Returns whether the script has made no progress for a while, or has run for long. A script that has reached its
    /// end in an earlier run is trusted for a multiple of that run's time, or without a limit if `max_script_time` is
    /// set.
    fn may_be_endless(&self, holder: &dyn Holder, idle_micros: u64) -> bool {
        let elapsed_micros = now().micros_since(self.begun).saturating_sub(self.paused_micros.get());
        let is_trusted = holder.ended_after().is_some_and(|earlier| {
            let is_similar =
                Duration::from_micros(elapsed_micros) < GUARANTEED.max(earlier * SLOWER_FACTOR_MAX);
            is_similar || self.env.local.settings.max_script_time_ms.is_some()
        });
        !is_trusted && (idle_micros > IDLE_MICROS_MAX || elapsed_micros > HOLDING_MICROS_MAX)
    }

    fn query_micros(&self) -> u64 {
        self.env.remote_reads.map_or(0, RemoteReads::micros)
    }

    /// Records the script's progress, and returns the time since its data last reached a new maximum or it last sent a
    /// new read to another group.
    fn note_progress(&self, data_bytes: u64) -> u64 {
        let [most_bytes, _] = self.progress.get();
        let reads = self.env.remote_reads.map_or(0, RemoteReads::distinct);
        let progress = [most_bytes.max(data_bytes), reads];
        if self.progress.replace(progress) != progress {
            self.progressed.set(now());
        }
        now().micros_since(self.progressed.get())
    }

    /// Returns why a long script must be aborted, or `None` if it may go on. The limits on its CPU time and on its reads
    /// from other groups always apply. Unless `max_script_time` is set, it is also aborted after `GUARANTEED` if it is in
    /// the way of others or wastes disk space.
    fn reason_to_abort(&self, timer: &CpuTimer, idle_micros: u64) -> Option<String> {
        let setting = self.env.local.settings.max_script_time_ms;
        let limit_ms = setting.unwrap_or(SCRIPT_TIME_DEFAULT_MS);
        if self.has_used(timer, Duration::from_millis(limit_ms)) {
            return Some(format!("it is over the limit of {limit_ms} ms of CPU time (max_script_time)"));
        }

        let waiting_ms = setting.map_or(limit_ms, |ms| ms.saturating_mul(WAITING_FACTOR));
        if self.query_micros() / 1000 > waiting_ms {
            return Some(format!(
                "its reads from several replica groups are over the limit of {waiting_ms} ms (see max_script_time)"
            ));
        }

        let has_waited_long = u128::from(self.query_micros() / WAITING_FACTOR) > GUARANTEED.as_micros();
        if setting.is_some() || !(has_waited_long || self.has_used(timer, GUARANTEED)) {
            return None;
        }

        let is_idle = Duration::from_micros(idle_micros) > GUARANTEED;
        let enter_overtime = || Arc::clone(&self.env.local.long_scripts.overtime).try_acquire_owned().ok();

        // Across groups there is no snapshot, so a script cannot go on without its locks.
        let complaint = if is_idle && self.env.holder.is_none() {
            "it has locked keys of several replica groups without reading or writing anything new"
        } else if is_idle && self.memory.is_awaited() {
            "another script needs its memory, and its data has not grown"
        } else if self.memory.replaced_bytes()
            > REPLACED_BYTES_MAX.min(2 * self.env.local.settings.memory_bytes)
        {
            "it has kept replacing large collections, which take disk space until it ends,"
        } else if self.overtime.get_or_init(enter_overtime).is_none() {
            "too many scripts have been running"
        } else {
            return None;
        };
        Some(format!("{complaint} for {} seconds (set max_script_time to allow that)", GUARANTEED.as_secs()))
    }
}
