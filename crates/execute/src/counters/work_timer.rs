//! Measures single commands where they are evaluated, because a connection knows only the time of a whole batch.

use crate::base::request::Request;
use kvorum_catalog::boot_time::now;
use kvorum_model::{Flags, Reply, Run, Stop};
use std::sync::OnceLock;
use std::time::Duration;

/// Shorter evaluations are not reported.
pub const REPORTED_WORK_MIN: Duration = Duration::from_millis(1);

/// A command that takes constant time for each argument is measured only if it has more words than this.
const QUICK_WORDS_MAX: usize = 32;

/// Receives a command and the duration of its evaluation. It may be called under latches.
pub type WorkObserver = Box<dyn Fn(&Request<'_>, Duration) + Send + Sync>;

/// Reports slow evaluations to the server.
#[derive(Default)]
pub struct WorkTimer(OnceLock<WorkObserver>);

impl Request<'_> {
    /// Returns whether the work of this command can be worth two readings of the clock.
    #[inline]
    pub fn may_be_slow(&self) -> bool {
        let is_quick = self.spec.flags.has(Flags::FAST) || self.spec.writes_string.is_some();
        (!is_quick || self.args.len() > QUICK_WORDS_MAX) && !matches!(self.spec.run, Run::Session(_))
    }
}

impl WorkTimer {
    /// Sets the observer. Only the first call has an effect.
    pub fn report_to(&self, observer: WorkObserver) {
        let _ = self.0.set(observer);
    }

    /// Runs `evaluate`, and reports its duration unless it is short or will be repeated.
    #[inline]
    pub(crate) fn measure(
        &self,
        request: &Request<'_>,
        evaluate: impl FnOnce() -> Result<Reply, Stop>,
    ) -> Result<Reply, Stop> {
        // The commands of a block are measured one by one.
        let begun = (request.may_be_slow() && !request.spec.is_block()).then(now);
        let outcome = evaluate();

        // Any `Stop` other than an error means that the command will be evaluated again.
        if let Some(begun) = begun
            && matches!(outcome, Ok(_) | Err(Stop::Error(_)))
            && let took = Duration::from_micros(now().micros_since(begun))
            && took >= REPORTED_WORK_MIN
            && let Some(observer) = self.0.get()
        {
            observer(request, took);
        }
        outcome
    }
}
