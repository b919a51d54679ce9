//! The thread that makes snapshots by the rules of `save`.

use super::snapshots::Snapshotter;
use kvorum_node::Node;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_millis(200);

/// A snapshot is followed by a pause of this many times its duration, so that snapshots take at most a tenth of the time.
const PAUSE_FACTOR: u32 = 9;

/// The shortest pause after a failure, as in Redis.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Ends the thread on drop, and cancels its snapshot.
pub(crate) struct SaveSchedule {
    snapshotter: Arc<Snapshotter>,
    thread: Option<(Sender<()>, JoinHandle<()>)>,
}

impl SaveSchedule {
    /// Starts the thread, if the node keeps files of Redis.
    pub(crate) fn start(snapshotter: &Arc<Snapshotter>, node: &Node) -> Result<SaveSchedule, String> {
        let mut schedule = SaveSchedule { snapshotter: Arc::clone(snapshotter), thread: None };
        if snapshotter.rules().is_none() {
            return Ok(schedule);
        }

        let (stop, stopped) = mpsc::channel();
        let snapshotter = Arc::clone(snapshotter);
        let node = node.clone();
        let spawned = std::thread::Builder::new()
            .name("save".to_owned())
            .spawn(move || run(&snapshotter, &node, &stopped));

        schedule.thread = Some((stop, spawned.map_err(|error| format!("cannot start a thread: {error}"))?));
        Ok(schedule)
    }
}

impl Drop for SaveSchedule {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            self.snapshotter.cancel_others();
            drop(stop);
            _ = thread.join();
        }
    }
}

fn run(snapshotter: &Snapshotter, node: &Node, stopped: &Receiver<()>) {
    let since = |time_ms| Duration::from_millis(node.now_ms().saturating_sub(time_ms));

    let mut pause = CHECK_EVERY;
    while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        pause = CHECK_EVERY;
        if let Err(error) = snapshotter.follow_append_only() {
            tracing::error!(event = "snapshot_failed", "cannot apply appendonly: {error}");
            pause = RETRY_AFTER;
        }

        let stats = node.save_stats();
        if !snapshotter.rules().is_some_and(|rules| rules.is_due(since(stats.last_ms), stats.changes)) {
            continue;
        }

        #[expect(
            clippy::disallowed_methods,
            reason = "a step of the node's clock must not lengthen the pause"
        )]
        let began = std::time::Instant::now();
        let saved = node.save_without_checkpoint(|node| {
            snapshotter.save_by_rules(node).map_err(kvorum_node::Error::Invalid)
        });

        if let Err(error) = &saved
            && !snapshotter.is_stopping()
        {
            tracing::error!(event = "snapshot_failed", "the snapshot for Redis has failed: {error}");
        }
        pause = pause_after(began.elapsed(), saved.is_ok());
    }
}

fn pause_after(took: Duration, has_succeeded: bool) -> Duration {
    (took * PAUSE_FACTOR).max(if has_succeeded { CHECK_EVERY } else { RETRY_AFTER })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_take_at_most_a_tenth_of_the_time_even_if_they_fail() {
        let minute = Duration::from_mins(1);
        assert_eq!([true, false].map(|has_succeeded| pause_after(minute, has_succeeded)), [9 * minute; 2]);
        assert_eq!(pause_after(Duration::ZERO, false), RETRY_AFTER);
    }
}
