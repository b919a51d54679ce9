//! Full disks. Replicas store the same data, so their disks usually fill up at the same time.

use super::available::until;
use super::one_group::exec;
use super::two_nodes::{serve, set};
use super::*;
use crate::TransactionOutcome;
use kvorum_catalog::Mode;
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_model::Reply;

/// Retries a command until its outcome is known. It can fail temporarily during a leadership transfer.
async fn retry_until_definite(node: &Node, words: &[&[u8]]) -> Reply {
    let asked = async {
        loop {
            match serve(node, words).await {
                Reply::Error(error) if ["TRYAGAIN", "UNKNOWN"].contains(&error.first_word()) => {}
                reply => break reply,
            }
        }
    };
    within("a command is answered", node, asked).await
}

/// Regression: each leader transferred its leadership to the next replica, whose disk was also full. Nothing
/// could be read, or deleted to free space.
#[test]
fn a_cluster_with_full_disks_serves_reads_and_deletes_and_recovers() {
    run(async {
        let disks: BTreeMap<usize, SimFs> = (0..3).map(|at| (at, SimFs::new(at as u64 + 1))).collect();
        let world = World::with_disks(3, disks.clone());
        world.wait_for_leaders().await;
        let keys = keys(12);
        for key in &keys {
            set(world.node(0), key, b"value").await;
        }
        for disk in disks.values() {
            let used: u64 = disk.files().iter().map(|(_, bytes)| bytes).sum();
            disk.set_capacity(used + (4 << 20));
        }
        for (at, key) in keys.iter().enumerate() {
            let node = world.node(at % 3);
            // Free space is checked only periodically, so some writes are still accepted.
            let refused = async {
                loop {
                    match retry_until_definite(node, &[b"SET", key, b"value"]).await {
                        Reply::Ok => {}
                        refused => break refused,
                    }
                }
            };
            let refused = within("a write is refused", node, refused).await;
            assert!(
                matches!(&refused, Reply::Error(error) if error.text().contains("disk full")),
                "{refused:?}"
            );
            assert_eq!(retry_until_definite(node, &[b"GET", key]).await, Reply::bulk("value"));
            retry_until_definite(node, &[b"DEL", key]).await;
            assert_eq!(retry_until_definite(node, &[b"GET", key]).await, Reply::Nil);
        }
        disks.values().for_each(|disk| disk.set_capacity(u64::MAX / 2));
        let writes =
            async { while retry_until_definite(world.node(0), &[b"SET", b"k", b"v"]).await != Reply::Ok {} };
        within("writes are taken again", world.node(0), writes).await;
    });
}

/// Regression: the error of a staged piece lost its cause on the way to the coordinator, so the transaction went on
/// and deleted the only copy.
#[test]
fn a_transaction_across_groups_ends_if_a_full_disk_refuses_a_large_result() {
    run(async {
        let disks: BTreeMap<usize, SimFs> = (0..3).map(|at| (at, SimFs::new(at as u64 + 1))).collect();
        let world = World::with_disks(3, disks.clone());
        world.wait_for_leaders().await;
        let settings = NamespaceSettings { groups: Some(2), ..NamespaceSettings::new(Mode::Strong) };
        let id = world.node(0).namespaces().create("two", settings).await.unwrap().id;
        let definite = async |node: &Node, lines: &str| {
            let attempts = async {
                loop {
                    match exec(node, id, lines).await {
                        TransactionOutcome::Error(error)
                            if ["TRYAGAIN", "UNKNOWN"].contains(&error.first_word()) => {}
                        outcome => break outcome,
                    }
                }
            };
            within("a transaction is answered", node, Box::pin(attempts)).await
        };
        for part in 0..10 {
            let members = String::from_iter((0..2_000).map(|member| format!(" {part}:{member}")));
            definite(world.node(0), &format!("SADD a{members}")).await;
        }
        for disk in disks.values() {
            disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum::<u64>() + (20 << 20));
        }
        for node in world.running() {
            until("the disk is full", node, || node.inner.store.admission().is_err()).await;
        }
        // One of the nodes leads the group of the result, and the others reach it over the network.
        for node in world.running() {
            let outcome = definite(node, "SUNIONSTORE b a · DEL a").await;
            assert!(
                matches!(&outcome, TransactionOutcome::Error(error) if error.text().contains("disk full")),
                "{outcome:?}"
            );
        }
    });
}

/// Returns a cluster and the index of a node that missed a large write of `k`, and was restarted with a full disk.
async fn behind_with_free_bytes(free_bytes: u64) -> (World, usize) {
    let disks: BTreeMap<usize, SimFs> = (0..3).map(|at| (at, SimFs::new(at as u64 + 1))).collect();
    let mut world = World::with_disks(3, disks.clone());
    world.wait_for_leaders().await;
    world.put(b"k", b"old").await;
    let behind = world.leader(b"k").unwrap();
    world.kill(behind);
    world.put(b"k", &vec![7; 100_000]).await;
    // An idle replica has stored its applied index. Otherwise the write would count as undecided after the restart, and
    // arrive with the next election instead of in a transfer.
    world.wait_until_applied(b"k", &vec![7; 100_000]).await;
    let shard = shard_of(NamespaceId::ZERO, b"k");
    for node in world.running() {
        let is_idle = || node.inner.namespaces.read_replica(shard, |replica| replica.is_idle()) == Some(true);
        until("the replica is idle", node, is_idle).await;
    }
    let disk = &disks[&behind];
    disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum::<u64>() + free_bytes);
    // The others pause until the node has noticed its full disk.
    world.nodes.iter_mut().for_each(|node| *node = None);
    world.open(behind);
    let node = world.node(behind);
    until("the disk is full", node, || node.inner.store.admission().is_err()).await;
    (0..3).filter(|at| *at != behind).for_each(|at| world.open(at));
    (world, behind)
}

/// Regression: log items could use the reserve of a full disk, but a transfer halted the replica.
#[test]
fn a_replica_catches_up_within_the_reserve_of_its_disk() {
    run(async {
        let (world, _) = behind_with_free_bytes(56 << 20).await;
        world.wait_until_applied(b"k", &vec![7; 100_000]).await;
    });
}

/// Regression: a halted replica waited for free space, and so never received the deletes that would have freed it.
#[test]
fn a_replica_that_a_full_disk_has_halted_receives_later_deletes() {
    run(async {
        let (world, behind) = behind_with_free_bytes(24 << 20).await;
        let node = world.node(behind);
        let cluster = node.inner.cluster.get().unwrap();
        until("the replica halts", node, || !cluster.replicas.halted.lock().is_empty()).await;
        let others = [1, 2].map(|step| world.node((behind + step) % 3));
        retry_until_definite(others[0], &[b"DEL", b"k"]).await;
        let has_deleted = || {
            for other in others {
                other.flush().unwrap();
                other.inner.store.compact().unwrap();
            }
            let tree = node.inner.tree(shard_of(NamespaceId::ZERO, b"k"));
            let found = tree.and_then(|tree| tree.get(&user_key(b"k"), &View::newest()).ok());
            found.is_some_and(|found| found.is_none_or(|found| found.value.is_empty()))
        };
        until("the delete arrives", node, has_deleted).await;
    });
}
