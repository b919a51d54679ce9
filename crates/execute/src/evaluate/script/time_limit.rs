//! Ends a long script that runs for too long, and keeps one that may be endless from delaying others until then.

use super::cpu_time::CpuTimer;
use super::long_scripts::RunGuard;
use super::{ScriptEnv, aborted};
use crate::settings::SCRIPT_TIME_DEFAULT_MS;
use kvorum_catalog::boot_time::now;
use kvorum_model::{Cause, ErrorReply};
use kvorum_script::Ended;
use kvorum_sync::Moment;
use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// A script may be endless if its writes have not grown for the first of these times, or after the second.
const IDLE_MICROS_MAX: u64 = 1_000_000;
const HOLDING_MICROS_MAX: u64 = 10_000_000;

/// The CPU time that every script gets unless `max_script_time` is set. It gets more only if that leaves room for others.
const GUARANTEED: Duration = Duration::from_secs(3);

/// A script across groups uses little CPU time while it waits for its reads. They may take this multiple of
/// `max_script_time`, because it holds locks meanwhile.
const WAITING_FACTOR: u64 = 4;

const KILLED: &str = "ERR Error running script: Script killed by user with SCRIPT KILL.";

/// The run of a long unit, which holds the keys of its scripts.
pub(crate) trait Holder {
    /// Returns whether the request has ended, so that nothing would take the result.
    fn is_abandoned(&self) -> bool;

    /// Releases the keys, unless the script is known to end.
    fn suspect_endless(&self);
}

/// Follows one long script.
pub(super) struct TimeLimit<'t> {
    env: &'t ScriptEnv<'t>,
    listed: RunGuard<'t>,
    begun: Moment,
    /// The highest size of the writes so far, and the time of the reads from other groups.
    progress: Cell<[u64; 2]>,
    progressed: Cell<Moment>,
    is_suspected: Cell<bool>,
    overtime: OnceCell<Option<OwnedSemaphorePermit>>,
}

impl<'t> TimeLimit<'t> {
    pub(super) fn new(env: &'t ScriptEnv<'t>, listed: RunGuard<'t>) -> TimeLimit<'t> {
        TimeLimit {
            env,
            listed,
            begun: now(),
            progress: Cell::default(),
            progressed: Cell::new(now()),
            is_suspected: Cell::new(false),
            overtime: OnceCell::new(),
        }
    }

    /// Fails if the script must end.
    pub(super) fn check(&self, timer: &CpuTimer, written_bytes: u64) -> Result<(), Ended> {
        if self.listed.is_killed() {
            return Err(Ended::Interrupted(ErrorReply::new(KILLED).because_of(Cause::ScriptKilled)));
        }

        let idle_micros = self.idle_micros(written_bytes);
        if let Some(holder) = self.env.holder {
            if holder.is_abandoned() {
                return Err(Ended::WouldRead);
            }
            let may_be_endless =
                idle_micros > IDLE_MICROS_MAX || now().micros_since(self.begun) > HOLDING_MICROS_MAX;
            if may_be_endless && !self.is_suspected.replace(true) {
                holder.suspect_endless();
            }
        }

        match self.reason_to_abort(timer, idle_micros) {
            Some(reason) => Err(Ended::Interrupted(aborted(&reason))),
            None => Ok(()),
        }
    }

    fn query_micros(&self) -> u64 {
        self.env.query_micros.map_or(0, Cell::get)
    }

    fn idle_micros(&self, written_bytes: u64) -> u64 {
        let [most_bytes, _] = self.progress.get();
        let progress = [most_bytes.max(written_bytes), self.query_micros()];
        if self.progress.replace(progress) != progress {
            self.progressed.set(now());
        }
        now().micros_since(self.progressed.get())
    }

    fn reason_to_abort(&self, timer: &CpuTimer, idle_micros: u64) -> Option<String> {
        let setting = self.env.local.settings.max_script_time_ms;
        let limit_ms = setting.unwrap_or(SCRIPT_TIME_DEFAULT_MS);
        if timer.exceeds(Duration::from_millis(limit_ms)) {
            return Some(format!("it is over the limit of {limit_ms} ms of CPU time (max_script_time)"));
        }

        let waiting_ms = setting.map_or(limit_ms, |ms| ms.saturating_mul(WAITING_FACTOR));
        if self.query_micros() / 1000 > waiting_ms {
            return Some(format!(
                "its reads from several replica groups are over the limit of {waiting_ms} ms (see max_script_time)"
            ));
        }

        if setting.is_some() || !timer.exceeds(GUARANTEED) {
            return None;
        }

        // Across groups there is no snapshot, so a script cannot go on without its locks.
        let complaint = if self.env.holder.is_none() && Duration::from_micros(idle_micros) > GUARANTEED {
            "it has locked keys of several replica groups without reading or writing more"
        } else if self
            .overtime
            .get_or_init(|| Arc::clone(&self.env.local.long_scripts.overtime).try_acquire_owned().ok())
            .is_none()
        {
            "too many scripts have been running"
        } else {
            return None;
        };
        Some(format!("{complaint} for {} seconds (set max_script_time to allow that)", GUARANTEED.as_secs()))
    }
}
