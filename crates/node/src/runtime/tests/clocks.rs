//! Incorrect wall clocks, and purging that depends on time.

use super::available::{end, local_value, quorum, until, value, wait_until_connected, wait_until_rebuilt};
use super::*;
use crate::TransactionOutcome;
use kvorum_engine::Clock;
use kvorum_execute::Watched;
use kvorum_model::Reply;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

const HOUR_MS: i64 = 3_600_000;

/// The system clock with an adjustable offset.
#[derive(Default)]
struct OffsetClock {
    machine: SystemClock,
    ahead_ms: AtomicI64,
}

impl Clock for OffsetClock {
    fn monotonic(&self) -> Duration {
        self.machine.monotonic()
    }

    fn unix_ms(&self) -> u64 {
        self.machine.unix_ms().saturating_add_signed(self.ahead_ms.load(Relaxed))
    }

    fn boot(&self) -> Duration {
        self.machine.boot()
    }
}

async fn run_command(node: &Node, line: &str) -> Reply {
    let words = words([line]);
    let requests = requests(NamespaceId::ZERO, &words);
    loop {
        match node.serve_transaction(&mut Session::new(), &requests, &Watched::new()).await {
            TransactionOutcome::Done(replies) if !matches!(replies[0], Reply::Error(_)) => {
                return replies[0].clone();
            }
            // The shard's leader is changing: retry.
            _ => tokio::task::yield_now().await,
        }
    }
}

/// Returns how `node` sees node `n0`: whether its clock is wrong, and how many shards it leads.
fn first(node: &Node) -> (bool, usize) {
    let status = node.cluster_status().unwrap();
    let first = status.nodes.iter().find(|node| node.name == "n0").unwrap();
    (first.clock_wrong, first.leads)
}

/// Starts a cluster with keys that expire in an hour. Also returns the clock of the first node.
async fn with_keys(nodes: usize) -> (World, Arc<OffsetClock>) {
    let clock = Arc::new(OffsetClock::default());
    let world = World::with_parts(nodes, BTreeMap::new(), BTreeMap::from([(0, clock.clone() as _)]));
    world.wait_for_leaders().await;
    world.split_groups().await;
    for number in 0..32 {
        assert_eq!(run_command(world.node(1), &format!("SET k{number} v EX 3600")).await, Reply::Ok);
    }
    (world, clock)
}

async fn assert_keys_exist(world: &World) {
    let nodes: Vec<&Node> = world.running().collect();
    for number in 0..32 {
        let node = nodes[number % nodes.len()];
        assert_eq!(run_command(node, &format!("GET k{number}")).await, Reply::bulk("v"));
    }
}

/// Regression: as soon as a node whose clock was two hours ahead became leader, half of the keys with a
/// one-hour TTL expired.
#[test]
fn a_single_wrong_clock_expires_no_keys() {
    run(async {
        let (world, clock) = with_keys(3).await;
        let other = world.node(1);
        until("it leads something", other, || matches!(first(other), (false, 1..))).await;
        for ahead_ms in [2 * HOUR_MS, -48 * HOUR_MS] {
            clock.ahead_ms.store(ahead_ms, Relaxed);
            until("it leads nothing", other, || {
                let times = (world.node(0).now_ms(), other.now_ms());
                assert!(times.0.abs_diff(times.1) < 10_000, "{times:?}");
                first(other) == (true, 0)
            })
            .await;
            assert_keys_exist(&world).await;
            clock.ahead_ms.store(0, Relaxed);
            until("its clock is right", other, || !first(other).0).await;
        }
    });
}

/// Regression: a leader purged the elements of collections that had expired by its plain clock.
#[test]
fn clocks_that_all_jump_ahead_purge_no_collection() {
    run(async {
        let clock = Arc::new(OffsetClock::default());
        let world =
            World::with_parts(3, BTreeMap::new(), (0..3).map(|node| (node, clock.clone() as _)).collect());
        world.wait_for_leaders().await;
        run_command(world.node(1), "XADD stream 1-1 f v").await;
        run_command(world.node(1), "EXPIRE stream 3600").await;
        let expired_ms = world.node(1).now_ms().saturating_add_signed(HOUR_MS * 3 / 2);

        clock.ahead_ms.store(2 * HOUR_MS, Relaxed);
        for node in world.running() {
            until("it follows the clocks", node, || node.now_ms() > expired_ms).await;
            assert_eq!(node.sweep_orphans().unwrap(), 0);
            assert_eq!(node.stats().orphans_purged, 0);
        }
    });
}

/// Regression: a starting node became leader before it had compared its clock with the others, so keys that
/// it considered expired could be overwritten.
#[test]
fn a_node_that_starts_with_a_wrong_clock_expires_no_keys() {
    run(async {
        let (mut world, clock) = with_keys(3).await;
        for _ in 0..3 {
            for number in 0..3 {
                end(&mut world, number, true).await;
            }
            clock.ahead_ms.store(2 * HOUR_MS, Relaxed);
            // With only two nodes running, no majority agrees on the time yet.
            (0..2).for_each(|number| world.open(number));
            assert_keys_exist(&world).await;
            world.open(2);
            assert_keys_exist(&world).await;
        }
        let other = world.node(1);
        until("its clock is known as wrong", other, || first(other) == (true, 0)).await;
        assert_keys_exist(&world).await;
    });
}

/// With two nodes, no majority can show whose clock is wrong. The node that kept running remembers the time
/// that they agreed on.
#[test]
fn a_restarted_node_of_a_pair_adopts_the_time_of_the_other() {
    run(async {
        let (mut world, clock) = with_keys(2).await;
        end(&mut world, 0, true).await;
        clock.ahead_ms.store(2 * HOUR_MS, Relaxed);
        world.open(0);
        assert_keys_exist(&world).await;
        let (one, other) = (world.node(0), world.node(1));
        until("it goes by that", other, || one.now_ms().abs_diff(other.now_ms()) < 10_000).await;
        until("they differ", other, || other.cluster_status().unwrap().clocks_differ).await;
    });
}

/// Regression: a write from a node whose clock was ahead won over all later writes until real time caught up,
/// which could take hours or years.
#[test]
fn a_write_with_a_future_timestamp_loses_against_later_writes() {
    run(async {
        let (mut world, clock) = with_keys(3).await;
        wait_until_connected(&world, 3).await;
        for key in [b"k", b"l"] {
            world.node(1).entity().put(key, b"before", quorum(3, 3)).await.unwrap();
        }
        for number in 0..3 {
            end(&mut world, number, true).await;
        }
        clock.ahead_ms.store(48 * HOUR_MS, Relaxed);
        world.open(0);
        for key in [b"k", b"l"] {
            world.node(0).entity().put(key, b"ahead", quorum(1, 3)).await.unwrap();
        }
        clock.ahead_ms.store(0, Relaxed);
        world.open(1);
        world.open(2);
        wait_until_connected(&world, 3).await;
        for node in world.running() {
            until("what was written alone arrives", node, || {
                local_value(node, b"l").as_deref() == Some(b"ahead")
            })
            .await;
        }
        world.node(1).entity().put(b"k", b"later", quorum(2, 3)).await.unwrap();
        for node in world.running() {
            until("the later write wins", node, || local_value(node, b"k").as_deref() == Some(b"later"))
                .await;
            assert_eq!(value(node, b"k", quorum(2, 3)).await.as_deref(), Some(&b"later"[..]));
        }
    });
}

/// Regression test: the node could record that it was alive before it had opened its replicas, and then took them for
/// current although the others might have purged tombstones.
#[test]
fn a_node_that_was_off_for_the_grace_period_rebuilds_after_any_number_of_starts() {
    run(async {
        let clock = Arc::new(OffsetClock::default());
        let mut world = World::with_parts(3, BTreeMap::new(), BTreeMap::from([(0, clock.clone() as _)]));
        wait_until_connected(&world, 3).await;
        world.node(0).entity().put(b"k", b"v", quorum(3, 3)).await.unwrap();
        wait_until_rebuilt(&world).await;
        for number in 0..3 {
            end(&mut world, number, true).await;
        }

        clock.ahead_ms.store(11 * 24 * HOUR_MS, Relaxed);
        for _ in 0..5 {
            world.open(0);
            let node = world.node(0);
            let is_rebuilding = || node.stats().available.contains(&("namespaces_rebuilding", 1));
            until("the replica is being rebuilt", node, is_rebuilding).await;
            end(&mut world, 0, true).await;
        }
    });
}

/// Regression: only the refusals of repairs were counted, and not those of the writes of clients.
#[test]
fn a_replica_counts_the_writes_that_it_refuses_as_too_far_ahead() {
    run(async {
        let world = World::new(3);
        wait_until_connected(&world, 3).await;
        world.node(0).entity().put(b"k", b"before", quorum(3, 3)).await.unwrap();

        let refused = || {
            let counts = world.node(1).stats().available;
            counts.into_iter().find(|(name, _)| *name == "versions_refused_ahead").unwrap().1
        };
        let ahead_ms = world.node(0).now_ms().saturating_add_signed(HOUR_MS);

        // The node may notice that its versions are ahead and move them back, so each attempt moves them ahead again.
        for _ in 0..200 {
            world.node(0).inner.hybrid.stamp(ahead_ms);
            _ = world.node(0).entity().put(b"k", b"ahead", quorum(3, 3)).await;
        }
        assert!(refused() >= 100, "{} refusals were counted", refused());
    });
}

/// Regression: replicas in a cluster received no GC watermarks, so they kept every version of every key
/// forever.
#[test]
fn replicas_purge_overwritten_values() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        for value in 0..9 {
            world.put(b"k", &[value]).await;
        }
        world.wait_until_applied(b"k", &[8]).await;
        for node in world.running() {
            let shard = shard_of(NamespaceId::ZERO, b"k");
            until("history goes", node, || {
                let old = node.inner.tree(shard).unwrap().get(&user_key(b"k"), &View::at(1));
                matches!(old, Err(kvorum_engine::Error::HistoryGone { .. }))
            })
            .await;
        }
    });
}
