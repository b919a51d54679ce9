//! The durations of commands that were executed together.
//!
//! Each command has waited for as long as the whole batch. Measured work belongs to its command. Only the rest, which
//! is the work of the quick commands, is divided.

use super::measured_work;
use crate::shared::Shared;
use kvorum_model::{CommandSpec, Run, SessionCommand};
use kvorum_node::{Request, Waited};
use std::ops::Range;
use std::time::Duration;

/// After this many entries for one wait, only commands with other names are logged, so that one pipeline does not
/// displace the whole slow log.
const SUSPECTS_MAX: usize = 16;

/// The times of one batch.
pub(crate) struct BatchTimes {
    count: usize,
    /// The waits of every command.
    waited: Waited,
    /// The wait for the disk of the first command alone, which counts among its measured time.
    first_read: Duration,
    /// Each command's part of the work that was not measured.
    share: Duration,
    /// The index and the work of each measured command, in order.
    measured: Vec<(usize, Duration)>,
}

impl BatchTimes {
    /// Attributes `took`, which includes `waited`, to requests that have just been executed.
    pub(crate) fn of(
        shared: &Shared,
        requests: &[Request<'_>],
        took: Duration,
        waited: Waited,
    ) -> BatchTimes {
        BatchTimes::new(requests.len(), measured_work::claim(shared, requests, took), took, waited)
    }

    /// Attributes `took`, the duration of a batch, to its `count` commands. `measured` holds the index and the work of
    /// some of them, in order. Of the remaining time, `waited` counts in full for every command, and the rest is shared
    /// equally.
    pub(crate) fn new(
        count: usize,
        measured: Vec<(usize, Duration)>,
        took: Duration,
        waited: Waited,
    ) -> BatchTimes {
        let mut rest = took.saturating_sub(measured.iter().map(|(_, work)| *work).sum());

        // Limit the waits to the time that is left: one for this node's own replica includes the measured work, which
        // must not count twice.
        let mut take = |wait: Duration| {
            let wait = wait.min(rest);
            rest -= wait;
            wait
        };
        let waited =
            Waited { disk: take(waited.disk), forward: take(waited.forward), commit: take(waited.commit) };

        let share = rest / u32::try_from(count).unwrap_or(u32::MAX).max(1);
        BatchTimes { count, waited, first_read: Duration::ZERO, share, measured }
    }

    /// Sets the time for which the first command has waited for the disk before the batch began.
    pub(crate) fn set_first_read(&mut self, time: Duration) {
        self.first_read = time;
        match self.measured.first_mut() {
            _ if time.is_zero() => {}
            Some((0, work)) => *work += time,
            _ => self.measured.insert(0, (0, time)),
        }
    }

    /// Returns the waits of the command at this index.
    pub(crate) fn waited(&self, index: usize) -> Waited {
        let first_read = if index == 0 { self.first_read } else { Duration::ZERO };
        Waited { disk: self.waited.disk + first_read, ..self.waited }
    }

    /// Visits the ranges of commands that have the same duration, in order.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(Range<usize>, Duration)) {
        let mut next = 0;
        for &(index, work) in &self.measured {
            visit(next..index, self.common());
            next = index + 1;
            visit(index..next, self.common() + work);
        }
        visit(next..self.count, self.common());
    }

    /// Returns the index and the duration of the commands that belong in the slow log, in order. `common` is the
    /// duration of a command whose work was not measured separately: the waits of the whole batch, and an equal `share`
    /// of the remaining work.
    pub(crate) fn slow(&self, requests: &[Request<'_>], threshold: Duration) -> Vec<(usize, Duration)> {
        if self.common() < threshold {
            let measured = self.measured.iter().map(|&(index, work)| (index, self.common() + work));
            return measured.filter(|(_, took)| *took >= threshold).collect();
        }

        // All commands were slow. If that is due to their wait, those that may have caused it stand for the others.
        // After `SUSPECTS_MAX` of those only other commands are added, so that one pipeline does not fill the slow log.
        let mut slow = Vec::new();
        let mut suspects = Vec::new();
        let mut measured = self.measured.iter().peekable();
        let logged = requests.iter().enumerate().filter(|(_, request)| is_logged(request.spec));
        for (index, request) in logged.clone() {
            if let Some((_, work)) = measured.next_if(|(measured_index, _)| *measured_index == index) {
                slow.push((index, self.common() + *work));
            } else if self.share >= threshold {
                slow.push((index, self.common()));
            } else if request.may_be_slow()
                && (suspects.len() < SUSPECTS_MAX || !suspects.contains(&std::ptr::from_ref(request.spec)))
            {
                suspects.push(std::ptr::from_ref(request.spec));
                slow.push((index, self.common()));
            }
        }

        // If no command is a likely cause, the first write, or else the first command, stands for the batch.
        if slow.is_empty() {
            let first = logged.min_by_key(|(_, request)| !request.spec.is_write());
            slow.extend(first.map(|(index, _)| (index, self.common())));
        }
        slow
    }

    /// Returns the duration of a command that was not measured.
    pub(crate) fn common(&self) -> Duration {
        self.waited.total() + self.share
    }
}

/// Returns whether a command can appear in the slow log. Of those that the session executes itself, only the ones that
/// work on keys can: the others wait by design, or may contain passwords.
pub(crate) fn is_logged(spec: &CommandSpec) -> bool {
    use SessionCommand::{
        CopyToDatabase, FlushWithIndexes, IndexDrop, IndexInfo, Move, ScanPermitted, Search,
    };

    let Run::Session(command) = spec.run else { return true };
    matches!(
        command,
        Search | IndexInfo | IndexDrop | FlushWithIndexes | ScanPermitted | Move | CopyToDatabase
    )
}
