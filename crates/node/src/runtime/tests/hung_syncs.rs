//! Nodes on which a sync of the write-ahead log hangs.

use super::{World, requests, run, within, words};
use crate::Session;
use kvorum_catalog::NamespaceId;
use kvorum_catalog::keys::{shard_of, user_key};
use kvorum_engine::View;
use kvorum_engine::fs::sim::SimFs;
use kvorum_model::Reply;
use std::sync::mpsc;
use std::time::Duration;

const KEY: &[u8] = b"k";

/// Starts three nodes on simulated disks. Also returns the number of the node that leads the shard of `KEY`.
async fn world() -> (World, usize) {
    let world = World::with_disks(3, (0..3).map(|number| (number, SimFs::new(number as u64))).collect());
    world.wait_for_leaders().await;
    world.put(KEY, b"old").await;
    world.wait_until_applied(KEY, b"old").await;
    let leader = world.leader(KEY).unwrap();
    (world, leader)
}

/// The next sync of the node's log hangs until the returned sender is dropped.
fn hang(world: &World, number: usize) -> mpsc::Sender<()> {
    let (release, released) = mpsc::channel::<()>();
    world.disks[&number].slow_sync(".wal", Duration::ZERO, move || _ = released.recv());
    release
}

async fn poll(mut condition: impl FnMut() -> bool) {
    let mut ticks = tokio::time::interval(Duration::from_millis(10));
    while !condition() {
        ticks.tick().await;
    }
}

/// Regression: only completed syncs were measured, so one that never completed went unnoticed.
#[test]
fn a_sync_that_hangs_is_reported_and_its_node_loses_the_leadership() {
    run(async {
        let (world, leader) = world().await;
        let release = hang(&world, leader);
        let (hung, other) = (world.node(leader), world.node((leader + 1) % 3));
        let writer = other.clone();
        let write = tokio::spawn(async move {
            writer.serve(&mut Session::new(), &requests(NamespaceId::ZERO, &words(["SET k new"]))).await
        });
        let name = format!("n{leader}");
        let leads_nothing = other
            .cluster_until(|status| status.shards.iter().all(|shard| shard.leader.as_ref() != Some(&name)));
        within("the others lead", other, leads_nothing).await;
        let is_reported = || other.problems().iter().any(|problem| problem.code == "disk_stalled");
        within("it is reported", other, poll(is_reported)).await;
        drop(release);
        write.await.unwrap();
        within("it is ready again", hung, poll(|| hung.unready().is_none())).await;
    });
}

/// Regression: shutting down ended the unanswered requests of available namespaces, and panicked when it
/// spawned the tasks that store their hints, because it runs outside any Tokio runtime.
#[test]
fn a_node_shuts_down_while_a_replica_has_not_acknowledged_its_write() {
    run(async {
        let (mut world, _) = world().await;
        let release = hang(&world, 2);
        assert_eq!(
            world
                .node(0)
                .serve(&mut Session::new(), &requests(NamespaceId::ENTITY, &words(["SET k v"])))
                .await,
            [Reply::Ok]
        );
        let node = world.nodes[0].take().unwrap();
        let stopped = std::thread::spawn(move || node.shutdown()).join();
        drop(release);
        stopped.unwrap().unwrap();
    });
}

/// Regression: after a failover, a pipelined read was retried on the next leader, where it saw a later write
/// of the same pipeline.
#[test]
fn a_retried_read_does_not_see_a_later_write_of_its_pipeline() {
    run(async {
        let (mut world, leader) = world().await;
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        // The followers store the write but do not acknowledge it, so the leader dies without a reply.
        let releases = followers.map(|number| hang(&world, number));
        let gateway = world.node(followers[0]).clone();
        let pipeline = tokio::spawn(async move {
            gateway
                .serve(&mut Session::new(), &requests(NamespaceId::ZERO, &words(["GET k", "SET k new"])))
                .await
        });
        let has_write = |number: &usize| {
            let tree = world.node(*number).inner.tree(shard_of(NamespaceId::ZERO, KEY)).unwrap();
            tree.get(&user_key(KEY), &View::newest()).unwrap().is_some_and(|found| &*found.value == b"new")
        };
        within("a follower has the write", world.node(leader), poll(|| followers.iter().any(has_write)))
            .await;
        world.kill(leader);
        drop(releases);
        let replies = pipeline.await.unwrap();
        assert_ne!(replies[0], Reply::bulk("new"), "{replies:?}");
    });
}

/// Regression: a new epoch, as for a split, dropped the confirmation of a pipelined read but kept the writes around
/// it. The read could not be retried, and failed.
#[test]
fn a_pipelined_read_is_answered_if_the_next_epoch_keeps_the_writes_around_it() {
    run(async {
        let (world, leader) = world().await;
        let releases = [1, 2].map(|offset| hang(&world, (leader + offset) % 3));
        let (node, shard) = (world.node(leader), shard_of(NamespaceId::ZERO, KEY));
        let (lines, mut session) = (words(["SET k 1", "GET k", "SET k 2"]), Session::new());
        let pipeline = requests(NamespaceId::ZERO, &lines);
        let begin_epoch = async {
            let has_write = || {
                let found = node.inner.tree(shard).unwrap().get(&user_key(KEY), &View::newest()).unwrap();
                found.is_some_and(|found| &*found.value == b"2")
            };
            within("the leader has the write", node, poll(has_write)).await;
            let cluster = node.inner.cluster.get().unwrap();
            let last = cluster.control.map().group_of(shard).unwrap().1.nomination.clone().unwrap();
            let epoch = kvorum_sync::Epoch::new(last.epoch.get() + 1).unwrap();
            cluster
                .step(shard, kvorum_replica::ReplicaInput::Nominate { epoch, membership: last.membership });
            drop(releases);
        };
        let (replies, ()) = tokio::join!(node.serve(&mut session, &pipeline), begin_epoch);
        assert_eq!(replies, [Reply::Ok, Reply::bulk("1"), Reply::Ok]);
    });
}

/// Regression test: a leader accepted writes at full speed until it had to refuse those of all clients.
#[test]
fn a_leader_delays_its_replies_while_its_flushes_are_behind() {
    run(async {
        let (world, leader) = world().await;
        let (release, released) = mpsc::channel::<()>();
        world.disks[&leader].slow_sync(".sst", Duration::ZERO, move || _ = released.recv());

        let gateway = world.node((leader + 1) % 3);
        let store = &world.node(leader).inner.store;
        let value = "v".repeat(20_000);
        for key in 0..1000 {
            let line = format!("SET {key} {value}");
            let replies =
                gateway.serve(&mut Session::new(), &requests(NamespaceId::ZERO, &words([&*line]))).await;
            assert_eq!(replies, [Reply::Ok]);

            if !store.stats().longest_pause.is_zero() || store.admission().is_err() {
                break;
            }
        }

        assert!(!store.stats().longest_pause.is_zero(), "the pause comes before any refusal");
        drop(release);
    });
}
