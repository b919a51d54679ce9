//! Three nodes in one process, with real sockets between them.

mod all_keys;
mod available;
mod backup;
mod batching;
mod cache_miss;
mod cancellations;
mod clocks;
#[path = "../../tests/it/cluster_fixture.rs"]
mod cluster_fixture;
mod conflicts;
mod control_links;
mod diverged;
mod dropped;
mod full;
mod history;
mod hung_syncs;
mod interrupted_commits;
mod lagging_role;
mod long_replies;
mod lost_outcome;
mod many_namespaces;
mod memory_excess;
mod one_group;
mod round_trips;
mod throttling;
mod two_nodes;
mod unreached_writers;
mod verification;

use crate::node::{Node, NodeParts};
use crate::runtime::ClusterStatus;
use cluster_fixture::{TIMEOUT, World, settings, within};
use kvorum_catalog::keys::{shard_of, user_key};
use kvorum_catalog::{NamespaceId, boot_time};
use kvorum_engine::fs::sim::{Fault, Operation, SimFs};
use kvorum_engine::{Attributes, Batch, Clock, Durability, SystemClock, View};
use kvorum_execute::settings::{Bootstrap, NodeSettings, PeerListener};
use kvorum_execute::{Request, Session};
use kvorum_model::Args;
use kvorum_replica::{Done, Draft, Outbox, WriteSet};
use kvorum_sync::Refusal;
use kvorum_testkit::until_async;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

fn within_timeout(begun: kvorum_sync::Moment) -> bool {
    u128::from(boot_time::now().micros_since(begun)) < TIMEOUT.as_micros()
}

impl World {
    fn new(nodes: usize) -> World {
        World::with_disks(nodes, BTreeMap::new())
    }

    fn with_disks(nodes: usize, disks: BTreeMap<usize, SimFs>) -> World {
        World::with_parts(nodes, disks, BTreeMap::new())
    }

    fn with_parts(
        nodes: usize,
        disks: BTreeMap<usize, SimFs>,
        clocks: BTreeMap<usize, Arc<dyn Clock>>,
    ) -> World {
        World { disks, clocks, ..World::empty(|_| {}) }.found(nodes)
    }

    fn kill(&mut self, number: usize) {
        kill(self.nodes[number].take().unwrap());
    }

    /// Removes the data of a node that has ended. One of its threads may still be closing the store.
    fn empty_directory(&self, number: usize) {
        let data = self.dir.path().join(format!("n{number}"));
        let lock = std::fs::File::open(data.join("LOCK")).unwrap();
        lock.lock().unwrap();
        std::fs::remove_dir_all(data).unwrap();
    }

    /// Returns the number of the running node that leads the shard of `key`.
    fn leader(&self, key: &[u8]) -> Option<usize> {
        let shard = shard_of(NamespaceId::ZERO, key);
        (0..self.nodes.len()).find(|at| {
            self.nodes[*at].as_ref().is_some_and(|node| {
                node.inner.namespaces.read_replica(shard, kvorum_replica::ShardReplica::leads) == Some(true)
            })
        })
    }

    /// Writes a key through its leader, whichever node that is.
    async fn put(&self, key: &[u8], value: &[u8]) {
        let standalone = self.running().find(|node| node.inner.standalone().is_some());
        if let Some(node) = standalone {
            return within("a write is answered", node, two_nodes::set(node, key, value)).await;
        }
        loop {
            let node = self.leader(key).map(|at| self.node(at));
            let done = match node {
                Some(node) => within("a write is answered", node, propose(node, key, value)).await,
                None => {
                    tokio::task::yield_now().await;
                    Done::Refused(Refusal::NotLeader(None))
                }
            };
            match done {
                Done::Committed => return,
                Done::Refused(_) | Done::Cancelled => self.wait_for_leaders().await,
                // Retrying after an unknown outcome is harmless, because it writes the same value.
                Done::Unknown => self.wait_for_leaders().await,
                other => panic!("{other:?}"),
            }
        }
    }

    /// Waits until every running node shows the value at its applied index.
    async fn wait_until_applied(&self, key: &[u8], value: &[u8]) {
        for node in self.running() {
            within("the value is there", node, wait_for_value(node, key, value)).await;
        }
    }
}

/// Ends a node as a crash would. Dropping it is not enough: while one of its periodic workers holds a handle, it
/// continues to answer its peers.
fn kill(node: Node) {
    if let Some(cluster) = node.inner.cluster.get() {
        cluster.stop();
    }
    drop(node);
}

/// Proposes a write at a node, as commands do.
async fn propose(node: &Node, key: &[u8], value: &[u8]) -> Done {
    let shard = shard_of(NamespaceId::ZERO, key);
    let cluster = node.inner.cluster.get().unwrap();
    let mut wait = cluster.completions.begin();
    let (first, latched) = node.inner.namespaces.first_of_group(shard).unwrap();
    let mut writes = WriteSet::new();
    writes.in_shard(shard.index - first.index).put(&user_key(key), value, Attributes::default());
    let draft = Draft { token: wait.token(), wall_ms: node.now_ms(), writes, ..Draft::default() };
    let (mut out, mut batch) = (Outbox::default(), Batch::new());
    {
        let mut writer = latched.latch();
        let Some(replica) = writer.replica.as_deref_mut() else {
            return Done::Refused(Refusal::NotLeader(None));
        };
        if let Err(why) = replica.propose(boot_time::now(), draft, &mut batch, &mut out) {
            return Done::Refused(why);
        }
        match node.inner.store.write_admitted(&batch, Durability::Synced) {
            Ok(commit) => replica.stored(commit.sequence(), &mut out),
            Err(error) => replica.lost(error, &mut out),
        }
    }
    cluster.execute_effects(first, out);
    let answers = wait.await;
    answers.into_iter().next().unwrap().1
}

async fn wait_for_value(node: &Node, key: &[u8], value: &[u8]) {
    let shard = shard_of(NamespaceId::ZERO, key);
    let cluster = node.inner.cluster.get().unwrap();
    loop {
        let moved = cluster.signals.moved.notified();
        let found = node.inner.namespaces.read_replica(shard, |replica| {
            let view = View::at(replica.applied().op.version());
            replica.tree(shard).unwrap().get(&user_key(key), &view).unwrap().map(|found| found.value)
        });
        if found.flatten().as_deref() == Some(value) {
            return;
        }
        moved.await;
    }
}

/// Splits each line into words.
fn words<'l>(lines: impl IntoIterator<Item = &'l str>) -> Vec<Vec<&'l [u8]>> {
    lines.into_iter().map(|line| line.split(' ').map(str::as_bytes).collect()).collect()
}

/// Builds a buffer of requests from the words of each command.
fn requests<'w>(namespace: NamespaceId, words: &'w [Vec<&'w [u8]>]) -> Vec<Request<'w>> {
    let request = |words: &'w Vec<&'w [u8]>| Request::resolve(namespace, words).unwrap();
    words.iter().map(request).collect()
}

fn keys(count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|number| format!("key:{number}").into_bytes()).collect()
}

/// Runs a test on a runtime with a worker thread. Tasks that a node spawned for a request must be able to run
/// while the test waits, without yielding, for a data directory that such a task keeps locked.
fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    runtime.block_on(test);
}

#[test]
fn three_nodes_bootstrap_a_cluster_and_replicate_all_writes() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        let keys = keys(64);
        for key in &keys {
            world.put(key, b"first").await;
        }
        for key in &keys {
            world.wait_until_applied(key, b"first").await;
        }
        let status = world.node(0).cluster_status().unwrap();
        assert_eq!(status.nodes.len(), 3);
        assert!(status.shards.iter().all(|shard| shard.members.len() == 3));
    });
}

/// Starts three nodes, writes keys, kills a leader and overwrites the keys. Returns the cluster, the keys and
/// the number of the killed node.
async fn cluster_after_leader_death() -> (World, Vec<Vec<u8>>, usize) {
    let mut world = World::new(3);
    world.wait_for_leaders().await;
    let keys = keys(48);
    for key in &keys {
        world.put(key, b"before").await;
    }
    let victim = world.leader(&keys[0]).unwrap();
    drop(world.nodes[victim].take());
    for key in &keys {
        world.put(key, b"after").await;
    }
    (world, keys, victim)
}

#[test]
fn no_write_is_lost_when_a_leader_dies() {
    run(async {
        let (mut world, keys, victim) = cluster_after_leader_death().await;
        world.open(victim);
        world.wait_for_leaders().await;
        for key in &keys {
            world.wait_until_applied(key, b"after").await;
        }
    });
}

/// Regression: a leader that was nominated after a node had died considered that node reachable, sent it
/// messages every few milliseconds, and never became idle.
#[test]
fn shards_become_idle_although_a_node_is_dead() {
    run(async {
        let (world, _, _) = cluster_after_leader_death().await;
        for node in world.running() {
            let cluster = node.inner.cluster.get().unwrap();
            let is_ticked = |shard| node.inner.shard(shard).unwrap().is_ticked();
            let rests = until_async("the shards are idle", async || {
                !cluster.open_shards().into_iter().any(is_ticked)
            });
            within("no shard is ticked any more", node, rests).await;
        }
    });
}

#[test]
fn a_cluster_recovers_after_all_nodes_restart() {
    run(async {
        let mut world = World::new(3);
        world.wait_for_leaders().await;
        let keys = keys(32);
        for key in &keys {
            world.put(key, b"kept").await;
        }
        for node in &mut world.nodes {
            drop(node.take());
        }
        for number in 0..3 {
            world.open(number);
        }
        world.wait_for_leaders().await;
        for key in &keys {
            world.put(&[key.as_slice(), b":new"].concat(), b"written").await;
        }
        for key in &keys {
            world.wait_until_applied(key, b"kept").await;
        }
    });
}

/// Writes a key at a standalone node, as a connection does.
fn set_standalone(node: &Node, key: &[u8], value: &[u8]) {
    let words: [&[u8]; 3] = [b"SET", key, value];
    let request = Request::resolve(NamespaceId::ZERO, &words).unwrap();
    let (mut session, mut replies) = (Session::new(), Vec::new());
    while replies.is_empty() {
        let progress = node.execute(&mut session, &[request], &mut replies);
        if let Some(prefetch) = progress.blocked {
            session.resume(prefetch.run());
        }
        if let Some(commit) = progress.commit {
            commit.wait().unwrap();
        }
    }
    assert_eq!(replies, [kvorum_model::Reply::Ok]);
}

#[test]
fn a_standalone_node_bootstraps_a_cluster_that_others_join() {
    run(async {
        let mut world = World::new(0);
        let loopback = "127.0.0.1:0".parse().unwrap();
        let mut standalone = settings(&world.dir, 0, PeerListener::bind(loopback).unwrap(), Bootstrap::Alone);
        let cluster = standalone.cluster.take();
        let keys = keys(40);
        let node = Node::open(standalone.clone()).unwrap();
        for key in &keys {
            set_standalone(&node, key, b"alone");
        }
        node.shutdown().unwrap();
        drop(node);
        standalone.cluster = cluster.clone();
        world.addresses = vec![cluster.unwrap().listener.address()];
        world.nodes.push(Some(Node::open(standalone.clone()).unwrap()));
        world.wait_for_leaders().await;
        world.put(b"founded", b"yes").await;
        for number in 1..3 {
            let listener = PeerListener::bind(loopback).unwrap();
            world.addresses.push(listener.address());
            let join = Bootstrap::Join(world.addresses[0].to_string());
            let node = world.open_with(number, listener, join);
            world.nodes.push(Some(node));
        }
        for node in world.running() {
            let whole = |status: &ClusterStatus| {
                let whole = |shard: &crate::ShardStatus| shard.led && shard.members.len() == 3;
                !status.shards.is_empty() && status.shards.iter().all(whole)
            };
            within("every shard has three members", node, node.cluster_until(whole)).await;
        }
        for key in &keys {
            world.wait_until_applied(key, b"alone").await;
        }
        world.wait_until_applied(b"founded", b"yes").await;
        // The first node's store now belongs to the cluster, so it cannot be opened without cluster settings.
        drop(world.nodes[0].take());
        standalone.cluster = None;
        let refused = Node::open(standalone).err().unwrap().to_string();
        assert!(refused.contains("belongs to a cluster"), "{refused}");
    });
}

#[test]
fn a_leader_whose_log_fails_loses_its_leadership() {
    run(async {
        let disks: BTreeMap<usize, SimFs> =
            (0..3).map(|number| (number, SimFs::new(number as u64 + 1))).collect();
        let mut world = World::with_disks(3, disks.clone());
        world.wait_for_leaders().await;
        world.split_groups().await;
        let keys = keys(48);
        for key in &keys {
            world.put(key, b"before").await;
        }
        let faulty = world.leader(&keys[0]).unwrap();
        // Fail every sync, because some syncs of the log can be retried safely.
        disks[&faulty].inject(Fault { times: u64::MAX, ..Fault::once(Operation::Sync, "wal") });
        // The node's next write fails, and the control plane moves its leaderships to the other nodes.
        world.put(&keys[0], b"after").await;
        let name = format!("n{faulty}");
        let gave_way = |status: &ClusterStatus| {
            status.shards.iter().all(|shard| shard.led && shard.leader.as_ref() != Some(&name))
        };
        let other = world.node((faulty + 1) % 3);
        within("others lead", other, other.cluster_until(gave_way)).await;
        let status = world.node(faulty).cluster_status().unwrap();
        assert!(status.halted.is_some(), "it knows: {status:#?}");
        for key in &keys {
            world.put(key, b"after").await;
        }
        drop(world.nodes[faulty].take());
        world.disks.insert(faulty, disks[&faulty].after_kill());
        world.open(faulty);
        world.wait_for_leaders().await;
        for key in &keys {
            world.wait_until_applied(key, b"after").await;
        }
    });
}
