//! Nodes whose stores refuse large writes, because a flush is behind.

use super::{World, requests, run, within, words};
use crate::Session;
use kvorum_catalog::NamespaceId;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Attributes, Batch, Clock, Durability, Store, SystemClock, TreeSettings};
use kvorum_model::Reply;
use parking_lot::Mutex;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// While this clock is stopped, writes that are ahead of their rate stay ahead.
struct StoppableClock {
    system: SystemClock,
    stopped_at: Mutex<Option<Duration>>,
}

impl Clock for StoppableClock {
    fn monotonic(&self) -> Duration {
        self.stopped_at.lock().unwrap_or_else(|| self.system.monotonic())
    }

    fn unix_ms(&self) -> u64 {
        self.system.unix_ms()
    }

    fn boot(&self) -> Duration {
        self.system.boot()
    }
}

fn write_until_refused(store: &Store) {
    let tree = store.tree("bulk", TreeSettings::default()).unwrap();
    for version in (1u64..).take_while(|_| store.admission().is_ok()) {
        let mut batch = Batch::new();
        batch.put(&tree, &version.to_be_bytes(), version, &[0; 16_384], Attributes::default());
        store.write_admitted(batch, Durability::Synced).unwrap().wait().unwrap();
    }
}

/// Regression test: a leader asked its store whether a write of any size would be accepted, even for reads.
#[test]
fn a_small_write_is_accepted_while_large_ones_are_refused() {
    for size in [1, 3] {
        run(async {
            let clock = Arc::new(StoppableClock { system: SystemClock::new(), stopped_at: Mutex::new(None) });
            let disks = (0..size).map(|number| (number, SimFs::new(number as u64))).collect();
            let clocks = (0..size).map(|number| (number, Arc::clone(&clock) as Arc<dyn Clock>)).collect();
            let world = World::with_parts(size, disks, clocks);
            world.wait_for_leaders().await;
            world.put(b"k", b"old").await;

            let number = world.leader(b"k").unwrap_or(0);
            let leader = world.node(number);
            let (release, released) = mpsc::channel::<()>();
            world.disks[&number].slow_sync(".sst", Duration::ZERO, move || _ = released.recv());
            *clock.stopped_at.lock() = Some(clock.system.monotonic());
            write_until_refused(&leader.inner.store);

            let words = words(["SET k new", "DBSIZE"]);
            let requests = requests(NamespaceId::ZERO, &words);
            let replies =
                within("it is answered", leader, leader.serve(&mut Session::new(), &requests)).await;
            assert_eq!(replies, [Reply::Ok, Reply::Integer(1)]);
            let mut watched = kvorum_execute::Watched::default();
            if size > 1 {
                let watching = leader.serve_watch(NamespaceId::ZERO, &[b"k"], &mut watched);
                within("the key is watched", leader, watching).await.unwrap();
            }
            assert!(leader.inner.store.admission().is_err());

            *clock.stopped_at.lock() = None;
            drop(release);
        });
    }
}
