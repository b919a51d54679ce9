//! Periodic ticks for groups with work in flight. Idle groups are not ticked, and the timer does not run
//! while all groups are idle.

use kvorum_catalog::ShardId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;

/// The tick interval of a busy group, which bounds how late a timeout is noticed. Each tick may send the commit
/// index to the followers, which costs as much as a few commands.
const TICK_EVERY: Duration = Duration::from_millis(10);

/// The set of groups that are not idle.
#[derive(Default)]
pub(crate) struct Ticks {
    busy: Mutex<BTreeSet<ShardId>>,
    woken: Notify,
}

impl Ticks {
    /// Registers a group that has work in flight. It is ticked until it becomes idle.
    pub(crate) fn add(&self, shard: ShardId) {
        let mut busy = self.busy.lock();
        let was_empty = busy.is_empty();
        busy.insert(shard);
        drop(busy);

        if was_empty {
            self.woken.notify_one();
        }
    }

    /// Ticks the busy groups forever. `tick` must remove the groups that have become idle from the list.
    pub(crate) async fn run(&self, mut tick: impl FnMut(&mut Vec<ShardId>)) {
        let mut interval = tokio::time::interval(TICK_EVERY);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut shards = Vec::new();

        loop {
            while self.busy.lock().is_empty() {
                self.woken.notified().await;
            }
            interval.tick().await;

            shards.clear();
            // Empty the set before ticking, so that a group that becomes busy again meanwhile is not lost.
            shards.extend(std::mem::take(&mut *self.busy.lock()));

            tick(&mut shards);
            self.busy.lock().extend(shards.drain(..));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::testing::shard_id;
    use std::cell::RefCell;

    #[test]
    fn busy_shards_are_ticked_until_they_are_idle() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let ticks = Ticks::default();
        let ticked = RefCell::new(Vec::new());
        let (first, second) = (shard_id(1), shard_id(2));
        ticks.add(first);
        runtime.unwrap().block_on(async {
            let run = ticks.run(|shards| {
                shards.retain(|shard| {
                    ticked.borrow_mut().push(*shard);
                    if ticked.borrow().len() == 2 {
                        ticks.add(second);
                    }
                    // The first shard becomes idle after two ticks.
                    *shard == second || ticked.borrow().len() < 2
                });
            });
            tokio::select! {
                () = run => {}
                () = tokio::time::sleep(TICK_EVERY * 5) => {}
            }
        });
        let ticked = ticked.into_inner();
        assert_eq!(ticked[..2], [first, first]);
        assert!(ticked.len() > 3 && ticked[2..].iter().all(|shard| *shard == second), "{ticked:?}");
    }
}
