//! A standalone node becomes replicated, and is killed during the transition.

use super::*;
use kvorum_model::Reply;
use kvorum_testkit::seeds;

/// Writes a key as a connection does, until it is acknowledged.
pub(super) async fn set(node: &Node, key: &[u8], value: &[u8]) {
    while serve(node, &[b"SET", key, value]).await != Reply::Ok {}
}

pub(super) async fn serve(node: &Node, words: &[&[u8]]) -> Reply {
    let request = Request::resolve(NamespaceId::ZERO, words).unwrap();
    node.serve(&mut Session::new(), &[request]).await.remove(0)
}

async fn version(node: &Node, key: &[u8]) -> u64 {
    loop {
        if let Reply::Bulk(version) = serve(node, &[b"SETV", key, b"again"]).await {
            return std::str::from_utf8(&version).unwrap().parse().unwrap();
        }
    }
}

/// `SEED=7 cargo test -p kvorum-node --lib killed_at_any_moment` repeats one run, and `SEEDS=200` runs more
/// seeds.
#[test]
fn a_node_may_be_killed_at_any_moment_of_becoming_replicated() {
    for seed in seeds(6) {
        println!("SEED={seed}");
        run(killed_when_replicated(seed));
    }
}

async fn killed_when_replicated(seed: u64) {
    let mut dice = fastrand::Rng::with_seed(seed);
    let disk = SimFs::new(seed + 1);
    let mut world = World::with_disks(1, BTreeMap::from([(0, disk.clone())]));
    world.wait_for_leaders().await;
    let keys = keys(24);
    let class = if dice.bool() { Durability::Synced } else { Durability::Written };
    world.node(0).set_durability(class);
    for key in &keys {
        set(world.node(0), key, b"alone").await;
    }
    let before = version(world.node(0), b"v").await;
    // Fail the disk at some point between the joining node's first message and the first replicated epoch.
    disk.off_at(disk.operations() + dice.u64(0..160));
    let listener = PeerListener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    world.addresses.push(listener.address());
    let join = Bootstrap::Join(world.addresses[0].to_string());
    let other = world.open_with(1, listener, join);
    world.nodes.push(Some(other));
    let was_off = {
        let two_nodes = |status: &ClusterStatus| {
            let has_two = |shard: &crate::ShardStatus| shard.led && shard.members.len() == 2;
            disk.is_off() || !status.shards.is_empty() && status.shards.iter().all(has_two)
        };
        let begun = boot_time::now();
        let node = world.node(0);
        let mut changes = node.inner.cluster.get().unwrap().control.changes();
        // A disk failure triggers no event, so poll.
        while !node.cluster_status().as_ref().is_some_and(two_nodes) {
            assert!(within_timeout(begun), "{:#?}", node.cluster_status());
            let _ = tokio::time::timeout(Duration::from_millis(20), changes.changed()).await;
        }
        disk.is_off()
    };
    drop(world.nodes[0].take());
    // Writes of the class `written` survive a killed process, but not a power failure.
    let left = if class == Durability::Synced { disk.after_power_loss() } else { disk.after_kill() };
    world.disks.insert(0, left);
    world.open(0);
    for node in [1, 0] {
        let node = world.node(node);
        for key in &keys {
            let read = async {
                loop {
                    match serve(node, &[b"GET", key]).await {
                        Reply::Error(error) => assert_eq!(error.first_word(), "TRYAGAIN"),
                        reply => break reply,
                    }
                }
            };
            let value = within("a read is answered", node, read).await;
            assert_eq!(value, Reply::bulk("alone"), "seed {seed}, off {was_off}");
        }
        let after = within("a write is answered", node, version(node, b"v")).await;
        assert!(after > before, "no op id comes twice: {after} after {before}, seed {seed}");
    }
}

/// Regression: a node that was stopping rejected a replica's jobs, and the replica resubmitted them
/// immediately. The recursion overflowed the stack.
#[test]
fn a_replica_waits_while_the_job_queue_is_full() {
    run(async {
        let mut world = World::new(1);
        world.wait_for_leaders().await;
        for key in &keys(64) {
            set(world.node(0), key, b"value").await;
        }
        let listener = PeerListener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        world.addresses.push(listener.address());
        let join = Bootstrap::Join(world.addresses[0].to_string());
        let other = world.open_with(1, listener, join);
        let cluster = Arc::clone(other.inner.cluster.get().unwrap());
        // Reject all further jobs, like a node that is stopping or whose job queue is full.
        cluster.jobs.stop();
        world.nodes.push(Some(other));
        let refused = async {
            while cluster.replicas.refused_jobs.lock().is_empty() {
                tokio::task::yield_now().await;
            }
            cluster.report_refused_jobs();
            assert!(
                !cluster.replicas.refused_jobs.lock().is_empty(),
                "it asked again, and was refused again"
            );
        };
        within("a job is refused", world.node(1), refused).await;
    });
}
