//! Backups of a whole cluster, taken through any node and restored on a standalone node.

use super::available::{end, quorum, until};
use super::*;
use crate::Error;
use crate::backup::{self, Held, Page};
use kvorum_catalog::Mode;
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_engine::fs::StdFs;
use kvorum_execute::consistency::{Consistency, Quorum};
use kvorum_model::Reply;
use kvorum_testkit::sized;
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

/// Takes a backup through `node` into `target`. Returns the backup's manifest and the number of bytes sent.
async fn take(node: &Node, target: &Path) -> crate::Result<(Page, u64)> {
    let begun = boot_time::now();
    loop {
        match take_once(node, target).await {
            // The nodes' retry timeout can be shorter than an election on a busy machine.
            Err(Error::NotNow(_)) if within_timeout(begun) => {}
            taken => return taken,
        }
    }
}

async fn take_once(node: &Node, target: &Path) -> crate::Result<(Page, u64)> {
    let (node, target) = (node.clone(), target.to_owned());
    let taken = tokio::task::spawn_blocking(move || {
        let held = backup::held(&StdFs, &target)?;
        let mut backup = node.backup_without(&Held::parse(&held.text())?)?.expect("no other backup");
        let mut stream = Vec::new();
        while let Some(piece) = backup.next_piece()? {
            stream.extend_from_slice(&piece);
        }
        let page = backup::receive(&StdFs, &mut &stream[..], &target, &held, &mut |_| ())?;
        Ok((page, stream.len() as u64))
    });
    taken.await.unwrap()
}

/// Restores a backup and opens a standalone node on it.
async fn restored(world: &World, source: &Path, name: &str) -> Node {
    let (source, data): (PathBuf, PathBuf) = (source.to_owned(), world.dir.path().join(name));
    let open = move || {
        let (_, damages) = backup::inspect(&StdFs, &source, &mut |_| ()).unwrap();
        assert!(damages.is_empty(), "{damages:?}");
        backup::restore(
            &NodeParts::real().unwrap(),
            &source,
            &data,
            &backup::RestoreOptions::default(),
            &mut |_| (),
        )
        .unwrap();
        let mut settings = NodeSettings::new(data);
        settings.memory_bytes = 16 << 20;
        Node::open(settings).unwrap()
    };
    tokio::task::spawn_blocking(open).await.unwrap()
}

async fn run_line(node: &Node, line: &str) -> Reply {
    let words = words([line]);
    node.serve(&mut Session::new(), &requests(NamespaceId::ZERO, &words)).await.remove(0)
}

async fn get(node: &Node, key: &str) -> Option<String> {
    match run_line(node, &format!("GET {key}")).await {
        Reply::Bulk(value) => Some(String::from_utf8(value.to_vec()).unwrap()),
        Reply::Nil => None,
        other => panic!("{other:?}"),
    }
}

fn key_count() -> usize {
    sized(30, 100)
}

/// Starts five nodes with data that is replicated three times, so that no node has all of it.
async fn five_nodes_with_data() -> World {
    let world = World::new(5);
    world.spread_shards().await;
    available::wait_until_connected(&world, 5).await;
    for number in 0..key_count() {
        let line = format!("SET key:{number} {number}");
        assert_eq!(run_line(world.node(number % 5), &line).await, Reply::Ok, "{line}");
        let (key, value) = (format!("e{number}"), format!("entity {number}"));
        let node = world.node(number % 5);
        node.entity().put(key.as_bytes(), value.as_bytes(), Quorum::default()).await.unwrap();
    }
    for number in (0..key_count()).step_by(10) {
        run_line(world.node(1), &format!("DEL key:{number}")).await;
        world.node(2).entity().delete(format!("e{number}").as_bytes(), Quorum::default()).await.unwrap();
    }
    world
}

async fn assert_has_all_data(node: &Node) {
    for number in 0..key_count() {
        let is_there = number % 10 != 0;
        assert_eq!(get(node, &format!("key:{number}")).await, is_there.then(|| number.to_string()));
        let entity = node.entity().get(format!("e{number}").as_bytes(), Quorum::default()).await.unwrap();
        let value = entity.map(|entry| String::from_utf8(entry.value.to_vec()).unwrap());
        assert_eq!(value, is_there.then(|| format!("entity {number}")));
    }
}

/// A client writes `first`, gets the acknowledgement, and then writes `second`, which is in another
/// shard.
async fn write_in_turn(node: Node, stop: Arc<AtomicBool>, done: Arc<AtomicU64>) {
    let mut round = 0;
    while !stop.load(SeqCst) {
        round += 1;
        for key in ["first", "second"] {
            assert_eq!(run_line(&node, &format!("SET {key} {round}")).await, Reply::Ok);
        }
        done.store(round, SeqCst);
    }
}

/// Regression: a backup silently contained only the data of the node that took it.
#[test]
fn a_backup_through_any_node_is_a_consistent_snapshot_of_the_cluster() {
    run(async {
        let world = five_nodes_with_data().await;
        let shards = |key: &[u8]| shard_of(NamespaceId::ZERO, key);
        assert_ne!(shards(b"first"), shards(b"second"));
        // A group has a fourth member while one of its replicas moves.
        let has_three = |status: &ClusterStatus| status.shards.iter().all(|shard| shard.members.len() == 3);
        within("no node has everything", world.node(0), world.node(0).cluster_until(has_three)).await;
        let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let load = tokio::spawn(write_in_turn(world.node(3).clone(), Arc::clone(&stop), Arc::clone(&done)));
        let target = world.dir.path().join("backup");
        for taker in 0..sized(2, 3) {
            let begun = done.load(SeqCst);
            until("the client goes on", world.node(3), || done.load(SeqCst) > begun).await;
            let before = done.load(SeqCst);
            let (page, sent) = take(world.node(taker), &target).await.unwrap();
            assert!(
                page.parts.as_ref().is_some_and(|parts| parts.nodes.len() == 5 && parts.absent.is_empty())
            );
            assert_eq!(taker > 0, sent < page.bytes(), "only what is new is sent again");
            let node = restored(&world, &target, &format!("restored-{taker}")).await;
            assert_has_all_data(&node).await;
            let mut last = [0, 0];
            for (last, key) in last.iter_mut().zip(["first", "second"]) {
                *last = get(&node, key).await.unwrap().parse::<u64>().unwrap();
            }
            let [first, second] = last;
            assert!(second >= before, "{second} was acknowledged before, at {before}");
            assert!(first == second || first == second + 1, "{second} came after {first}");
            assert_eq!(run_line(&node, "SET key:1 newer").await, Reply::Ok);
            assert_eq!(get(&node, "key:1").await.as_deref(), Some("newer"), "its versions are above");
            node.entity().put(b"e1", b"newer", quorum(1, 1)).await.unwrap();
            assert_eq!(&node.entity().get(b"e1", quorum(1, 1)).await.unwrap().unwrap().value[..], b"newer");
        }
        stop.store(true, SeqCst);
        load.await.unwrap();
    });
}

#[test]
fn a_backup_tolerates_a_dead_node_but_not_a_shard_without_a_leader() {
    run(async {
        let mut world = five_nodes_with_data().await;
        end(&mut world, 4, false).await;
        world.wait_for_leaders().await;
        let target = world.dir.path().join("backup");
        let (page, _) = take(world.node(0), &target).await.unwrap();
        assert_eq!(page.parts.unwrap().absent, ["n4"]);
        assert_has_all_data(&restored(&world, &target, "restored").await).await;
        // Two of a shard's three replicas may now be down.
        end(&mut world, 3, false).await;
        end(&mut world, 2, false).await;
        let refused = take_once(world.node(0), &target).await;
        let Err(Error::NotNow(why)) = refused else { panic!("{refused:?}") };
        assert!(why.contains("would be incomplete") && why.contains("has no leader"), "{why}");
        let (_, damages) = backup::inspect(&StdFs, &target, &mut |_| ()).unwrap();
        assert!(damages.is_empty(), "the last whole one stays");
    });
}

/// Regression test: an available namespace counted as unused if no responding node had trees for it, even if its
/// only replica was down.
#[test]
fn a_backup_is_refused_if_only_a_dead_node_has_an_available_namespace() {
    run(async {
        let mut world = World::new(3);
        world.wait_for_leaders().await;
        available::wait_until_connected(&world, 3).await;

        let mut settings = NamespaceSettings::new(Mode::Available);
        settings.replication = Some(1);
        let single = world.node(0).namespaces().create("single", settings).await.unwrap().id;
        for node in world.running() {
            until("the namespace is known", node, || node.inner.namespaces.get(single.id()).is_some()).await;
        }
        let replies = available::execute(world.node(0), single, Consistency::default(), &["SET k v"]).await;
        assert_eq!(replies, ["OK"]);

        let holder = (0..3).find(|at| world.node(*at).inner.has_trees(single)).unwrap();
        end(&mut world, holder, false).await;
        world.wait_for_leaders().await;

        let taker = world.node((holder + 1) % 3);
        let target = world.dir.path().join("backup");
        let begun = boot_time::now();
        loop {
            let refused = take_once(taker, &target).await;
            let Err(Error::NotNow(why)) = refused else { panic!("{refused:?}") };
            if why.contains(&format!("namespace single may have entries only on n{holder}")) {
                break;
            }
            // On a busy machine, an election can be the first obstacle.
            assert!(within_timeout(begun), "{why}");
        }
    });
}

/// Regression test: one running replica without data was taken as proof that a namespace was unused, although the two
/// others could have acknowledged its first writes without it.
#[test]
fn a_backup_names_an_available_namespace_whose_first_writes_may_be_on_dead_nodes() {
    run(async {
        let mut world = World::new(5);
        world.wait_for_leaders().await;
        available::wait_until_connected(&world, 5).await;

        let settings = NamespaceSettings::new(Mode::Available);
        let fresh = world.node(0).namespaces().create("fresh", settings).await.unwrap().id;
        for node in world.running() {
            until("the namespace is known", node, || node.inner.namespaces.get(fresh.id()).is_some()).await;
        }

        // Database 0 must keep its majority, because a backup without any data is refused.
        let members = world.node(0).cluster_status().unwrap().shards.remove(0).members;
        let (survivors, others): (Vec<_>, Vec<_>) =
            (0..5).partition(|at| members.contains(&format!("n{at}")));
        assert_eq!(others.len(), 2);
        for number in others {
            end(&mut world, number, false).await;
        }

        let begun = boot_time::now();
        let page = loop {
            let taker = world.node(survivors[0]).clone();
            let take = move || Ok(taker.partial_backup_without(&HashSet::new())?.unwrap().page);
            match tokio::task::spawn_blocking(take).await.unwrap() {
                Err(Error::NotNow(_)) if within_timeout(begun) => {}
                taken => break taken.unwrap(),
            }
        };

        let missing = page.parts.unwrap().missing.join("; ");
        assert!(missing.contains("namespace fresh may have entries only on "), "{missing}");
        assert!(!missing.contains("namespace entity"), "{missing}");
    });
}

/// Regression: a node that had just lost its disk produced an empty backup.
#[test]
fn a_backup_through_a_rebuilding_node_gets_the_data_from_other_nodes() {
    run(async {
        let mut world = five_nodes_with_data().await;
        end(&mut world, 1, false).await;
        world.empty_directory(1);
        let address = world.addresses[0].to_string();
        world.open_as(1, Bootstrap::Join(address));
        let taker = world.node(1).clone();
        let knows = |status: &ClusterStatus| status.nodes.iter().filter(|node| node.reachable).count() == 5;
        within("it is one of the cluster", &taker, taker.cluster_until(knows)).await;
        let target = world.dir.path().join("backup");
        let taken = take(&taker, &target).await.unwrap();
        assert!(taken.0.parts.is_some());
        assert_has_all_data(&restored(&world, &target, "restored").await).await;
    });
}

#[test]
fn a_node_takes_part_in_one_backup_at_a_time() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        let backup = |number: usize| {
            let node = world.node(number).clone();
            tokio::task::spawn_blocking(move || node.backup_without(&HashSet::new()).unwrap())
        };
        let first = backup(0).await.unwrap();
        assert!(first.is_some());
        assert!(backup(1).await.unwrap().is_none());
        drop(first);
        assert!(backup(1).await.unwrap().is_some(), "a finished backup has released all nodes");
    });
}

/// Regression: if a backup ended between its marks and its checkpoints, deleted data kept its space for ten minutes.
#[test]
fn a_mark_retains_no_history_once_its_backup_has_ended() {
    run(async {
        let world = World::new(3);
        let shard = shard_of(NamespaceId::ZERO, b"k");
        let (node, mark) = loop {
            world.put(b"k", b"old").await;
            let Some(node) = world.leader(b"k").map(|at| world.node(at)) else { continue };
            let cluster = node.inner.cluster.get().unwrap();
            cluster.pause_shards().await;
            let marks = BTreeMap::from_iter(cluster.mark_shards(node.now_ms()).await);
            if let Some(mark) = marks.get(&shard).copied().flatten() {
                break (node, mark);
            }
        };
        world.put(b"k", b"new").await;
        let tree = node.inner.tree(shard).unwrap();
        let is_released = || tree.get(&user_key(b"k"), &View::at(mark.version())).is_err();
        until("the history is released", node, is_released).await;
    });
}

fn lengthen_first_table(data: &Path) {
    let tables = std::fs::read_dir(data.join("tables")).unwrap();
    let Some(first) = tables.map(|entry| entry.unwrap().path()).min() else { return };

    let file = std::fs::File::options().write(true).open(first).unwrap();
    file.set_len(file.metadata().unwrap().len() + 2).unwrap();
}

/// Regression test: each file cost a request and a piece of the stream, and small namespaces have thousands of files.
#[test]
fn small_files_share_the_pieces_of_a_backup() {
    for size in [1, 3] {
        run(async {
            let world = World::new(size);
            world.wait_for_leaders().await;
            for number in 0..100 {
                assert_eq!(run_line(world.node(0), &format!("SET key:{number} {number}")).await, Reply::Ok);
            }

            let node = world.node(0).clone();
            let directories: Vec<_> =
                (0..size).map(|at| world.node(at).settings().data_dir.clone()).collect();
            let read_all = move || {
                let mut backup = node.backup().unwrap().unwrap();
                // Bytes beyond the end of a table must not be taken for the start of the next one.
                directories.iter().for_each(|data| lengthen_first_table(data));
                std::iter::from_fn(|| backup.next_piece().unwrap()).collect::<Vec<_>>()
            };
            let pieces = tokio::task::spawn_blocking(read_all).await.unwrap();

            let target = world.dir.path().join("backup");
            let stream = pieces.concat();
            let page =
                backup::receive(&StdFs, &mut &stream[..], &target, &Held::default(), &mut |_| ()).unwrap();
            assert!(
                2 * pieces.len() < page.files.len(),
                "{} pieces, {} files",
                pieces.len(),
                page.files.len()
            );

            let node = restored(&world, &target, "restored").await;
            assert_eq!(run_line(&node, "DBSIZE").await, Reply::Integer(100));
        });
    }
}
