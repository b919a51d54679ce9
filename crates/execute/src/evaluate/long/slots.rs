//! Limits the number of long units that run at the same time, so that endless scripts cannot take all threads.

use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of running units with scripts, and of those across groups.
pub(crate) const RUNNING_MAX: usize = 8;

/// The maximum number of other running units. Together with the scripts, they must leave threads for prefetches.
const COMMANDS_MAX: usize = 6;

/// The share of one script, which clients may send again and again if it does not end.
const SAME_SCRIPT_MAX: usize = RUNNING_MAX - 2;

/// Scripts are told apart by their hash modulo this number.
const SCRIPT_CLASSES: u64 = 256;

pub struct Slots {
    commands: Arc<Semaphore>,
    scripts: Arc<Semaphore>,
    by_script: Vec<Arc<Semaphore>>,
    /// These are separate because a transaction across groups waits for the holds of other units in its slot.
    pub across_groups: Semaphore,
}

impl Default for Slots {
    fn default() -> Slots {
        Slots {
            commands: Arc::new(Semaphore::new(COMMANDS_MAX)),
            scripts: Arc::new(Semaphore::new(RUNNING_MAX)),
            by_script: (0..SCRIPT_CLASSES).map(|_| Arc::new(Semaphore::new(SAME_SCRIPT_MAX))).collect(),
            across_groups: Semaphore::new(RUNNING_MAX),
        }
    }
}

impl Slots {
    /// Waits until a unit may run. `script_hash` identifies its first script, if it has one.
    pub(super) async fn acquire(&self, script_hash: Option<u64>) -> Vec<OwnedSemaphorePermit> {
        let limits = match script_hash {
            Some(hash) => vec![&self.by_script[(hash % SCRIPT_CLASSES) as usize], &self.scripts],
            None => vec![&self.commands],
        };

        let mut permits = Vec::new();
        for limit in limits {
            permits.extend(Arc::clone(limit).acquire_owned().await);
        }
        permits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    // Regression: the retries of one endless script took all slots, also those of commands.
    #[test]
    fn one_script_leaves_slots_for_other_scripts_and_for_commands() {
        let slots = Slots::default();
        let take_all = |script_hash| {
            let context = &mut Context::from_waker(Waker::noop());
            let attempts = std::iter::repeat_with(|| pin!(slots.acquire(script_hash)).poll(context));
            Vec::from_iter(attempts.take_while(Poll::is_ready))
        };

        let taken = [Some(1), Some(2), None].map(take_all);
        assert_eq!(taken.map(|permits| permits.len()), [6, 2, 6]);
    }
}
