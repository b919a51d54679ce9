//! Limits the number of long units that run at the same time, so that endless scripts cannot take all threads.

use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of running units with scripts, and of those across groups.
pub(crate) const RUNNING_MAX: usize = 8;

/// The maximum number of other running units. Together with the scripts, they must leave threads for prefetches.
const COMMANDS_MAX: usize = 6;

/// The share of one script, which clients may send again and again if it does not end.
const SAME_SCRIPT_MAX: usize = RUNNING_MAX - 2;

/// The number of further units that may run briefly. A few disk reads must not wait for units that take minutes.
const BRIEF_MAX: usize = 2;

/// Scripts are told apart by their hash modulo this number.
const SCRIPT_CLASSES: u64 = 256;

/// The permission for a unit to run.
#[derive(Default)]
pub(super) struct Slot {
    _permits: Vec<OwnedSemaphorePermit>,
    /// Whether the unit must give the slot up unless it ends soon.
    pub(super) is_brief: bool,
}

pub struct Slots {
    brief: Arc<Semaphore>,
    commands: Arc<Semaphore>,
    scripts: Arc<Semaphore>,
    by_script: Vec<Arc<Semaphore>>,
    /// These are separate because a transaction across groups waits for the holds of other units in its slot.
    pub across_groups: Semaphore,
}

impl Default for Slots {
    fn default() -> Slots {
        Slots {
            brief: Arc::new(Semaphore::new(BRIEF_MAX)),
            commands: Arc::new(Semaphore::new(COMMANDS_MAX)),
            scripts: Arc::new(Semaphore::new(RUNNING_MAX)),
            by_script: (0..SCRIPT_CLASSES).map(|_| Arc::new(Semaphore::new(SAME_SCRIPT_MAX))).collect(),
            across_groups: Semaphore::new(RUNNING_MAX),
        }
    }
}

impl Slots {
    /// Waits until a unit may run. `script_hash` identifies its first script, if it has one. If no lasting slot is free,
    /// a unit that `may_be_brief` also takes one of the slots for brief runs.
    pub(super) async fn acquire(&self, script_hash: Option<u64>, may_be_brief: bool) -> Slot {
        tokio::select! {
            biased;
            permits = self.acquire_lasting(script_hash) => Slot { _permits: permits, is_brief: false },
            Ok(permit) = Arc::clone(&self.brief).acquire_owned(), if may_be_brief => {
                Slot { _permits: vec![permit], is_brief: true }
            }
        }
    }

    /// Waits for the permits of a run without a deadline: one for commands, or one for this script and one for scripts in
    /// general.
    async fn acquire_lasting(&self, script_hash: Option<u64>) -> Vec<OwnedSemaphorePermit> {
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

    fn take_all(slots: &Slots, script_hash: Option<u64>, may_be_brief: bool) -> Vec<Slot> {
        let context = &mut Context::from_waker(Waker::noop());
        let mut taken = Vec::new();
        while let Poll::Ready(slot) = pin!(slots.acquire(script_hash, may_be_brief)).poll(context) {
            taken.push(slot);
        }
        taken
    }

    // Regression: a script that only needed a few disk reads waited until an endless one had ended.
    #[test]
    fn a_cold_unit_gets_a_brief_slot_only_if_all_others_are_taken() {
        let taken = take_all(&Slots::default(), Some(1), true);
        assert_eq!(
            Vec::from_iter(taken.iter().map(|slot| slot.is_brief)),
            [&[false; 6][..], &[true; 2]].concat()
        );
    }

    // Regression: the retries of one endless script took all slots, also those of commands.
    #[test]
    fn one_script_leaves_slots_for_other_scripts_and_for_commands() {
        let slots = Slots::default();
        let taken = [Some(1), Some(2), None].map(|script_hash| take_all(&slots, script_hash, false));
        assert_eq!(taken.map(|permits| permits.len()), [6, 2, 6]);
    }
}
