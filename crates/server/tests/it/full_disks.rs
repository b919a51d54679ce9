//! The same commands run on a full disk, however they are sent, on one node and on three.

use crate::client::{Client, TestServer, encode, start, start_on};
use crate::cluster::Cluster;
use kvorum_engine::Parts;
use kvorum_engine::fs::sim::SimFs;
use kvorum_node::{Node, NodeParts, NodeSettings};
use kvorum_testkit::{until, until_some};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;

/// Each can be repeated a few times.
const REMOVING: &[&str] = &[
    "LPOP short",
    "RPOP long 2",
    "BRPOP short 1",
    "LTRIM long 1 -1",
    "LREM long 1 e",
    "XTRIM stream MAXLEN 0",
    "HDEL hash a",
    "ZREM zset a",
    "ZPOPMIN zset",
    "SPOP set",
];
const MOVING: &[&str] =
    &["LMOVE long active LEFT RIGHT", "RPOPLPUSH long active", "EXPIRE string 1000", "GETEX string EX 2000"];
const ADDING: &[&str] =
    &["SET string new", "RPUSH short e", "HSET hash new 1", "INCR counter", "XADD stream * f v"];

const CALL: &str = "return(redis.call(unpack(ARGV)))";
const TAKE_JOB: &str = "return(redis.call('RPUSH',KEYS[2],redis.call('LPOP',KEYS[1])))";

pub(crate) fn open_on(disk: &SimFs, settings: NodeSettings) -> kvorum_node::Result<Node> {
    let real = NodeParts::real()?;
    let storage = Parts::new(Arc::new(disk.clone()), Arc::clone(&real.storage.clock));
    Node::open_with(settings, NodeParts { storage, ..real })
}

pub(crate) fn start_cluster() -> (Cluster, Vec<SimFs>) {
    let disks = Arc::new(Mutex::new(Vec::new()));
    let opened = Arc::clone(&disks);
    let cluster = Cluster::opened_by(move |settings| {
        let disk = SimFs::new(opened.lock().len() as u64);
        opened.lock().push(disk.clone());
        open_on(&disk, settings)
    });
    (cluster, disks.lock().clone())
}

/// Leaves this many MiB free, as if another program had taken the rest.
fn leave_free(disk: &SimFs, server: &TestServer, mib: u64) {
    let used: u64 = disk.files().iter().map(|(_, bytes)| bytes).sum();
    disk.set_capacity(used + (mib << 20));
    until("the disk is full", || server.node.measures().is_full);
}

/// Sends the lines as a pipeline, until no reply is caused by a change of leaders.
fn definite(client: &mut Client, lines: &[&str]) -> Vec<String> {
    until_some("the outcome is known", || {
        let encoded =
            lines.iter().flat_map(|line| encode(&Vec::from_iter(line.split(' ').map(str::as_bytes))));
        client.send(&Vec::from_iter(encoded));

        let replies = Vec::from_iter(lines.iter().map(|_| client.reply()));
        let is_temporary = |reply: &String| reply.contains("TRYAGAIN") || reply.contains("UNKNOWN");
        (!replies.iter().any(is_temporary)).then_some(replies)
    })
}

fn add_data(client: &mut Client) {
    let letters = "a b c d e f g h i j k l m n o p q r s t u v w x y z";
    let lines = [
        format!("RPUSH short {letters} {letters}"),
        format!("RPUSH long{}", " e".repeat(1000)),
        format!("HSET hash {letters}"),
        format!("SADD set {letters}"),
        format!("ZADD zset 1 {}", letters.replace(' ', " 1 ")),
        "XADD stream * f v".to_owned(),
        "SET string old".to_owned(),
    ];
    let replies = definite(client, &Vec::from_iter(lines.iter().map(String::as_str)));
    assert!(!replies.iter().any(|reply| reply.starts_with('-')), "{replies:?}");
}

fn assert_outcome(client: &mut Client, lines: &[&str], is_accepted: bool) {
    let reply = definite(client, lines).pop().unwrap();
    let is_expected = if is_accepted {
        !reply.split('|').any(|part| part.starts_with('-'))
    } else {
        reply.contains("disk full")
    };
    assert!(is_expected, "{lines:?}: {reply}");
}

fn check_rule(client: &mut Client, has_half_reserve: bool) {
    for (lines, is_accepted) in [(REMOVING, true), (MOVING, has_half_reserve), (ADDING, false)] {
        for line in lines {
            assert_outcome(client, &[line], is_accepted);
            assert_outcome(client, &["MULTI", "LPOP long", "SPOP set", line, "EXEC"], is_accepted);
            assert_outcome(client, &[&format!("EVAL {CALL} 0 {line}")], is_accepted);
        }
    }
    assert_outcome(client, &[&format!("EVAL {TAKE_JOB} 2 long active")], has_half_reserve);

    // A refused command does not take the others of its pipeline with it.
    let replies = definite(client, &["SET string new", "LPOP long", "GET string"]);
    assert!(replies[0].contains("disk full"), "{replies:?}");
    assert_eq!(replies[1..], ["$1|e|", "$3|old|"]);
}

/// Regression test: a pop was refused unless it deleted more bytes than it wrote.
#[test]
fn a_full_node_lets_workers_drain_their_queues() {
    let disk = SimFs::new(1);
    let node = open_on(&disk, NodeSettings::new("/data")).unwrap();
    let server = start_on(node, Arc::new(tempfile::tempdir().unwrap()), |_| {});
    add_data(&mut server.connect());

    for (free_mib, has_half_reserve) in [(56, true), (20, false)] {
        leave_free(&disk, &server, free_mib);
        check_rule(&mut server.connect(), has_half_reserve);
    }
}

/// Regression test: a leader refused every command that left a value, and its followers had another rule.
#[test]
fn a_full_cluster_lets_workers_drain_their_queues() {
    let (cluster, disks) = start_cluster();
    cluster.regroup(4);
    add_data(&mut cluster.connect(0));

    for (free_mib, has_half_reserve) in [(56, true), (20, false)] {
        disks.iter().enumerate().for_each(|(at, disk)| leave_free(disk, cluster.server(at), free_mib));
        check_rule(&mut cluster.connect(1), has_half_reserve);
    }
}

fn check_history_rule(client: &mut Client, leave_free: impl Fn(u64)) {
    add_data(client);
    assert_outcome(client, &["NAMESPACE SET 0 history 1h"], true);

    leave_free(56);
    assert_outcome(client, &["LPOP long"], true);
    leave_free(20);
    until("pops are refused", || definite(client, &["LPOP long"])[0].contains("disk full"));

    assert_outcome(client, &["NAMESPACE SET 0 history off"], true);
    until("pops are accepted", || definite(client, &["LPOP long"]) == ["$1|e|"]);
}

/// Regression test: writes that the history kept took the whole reserve, so that no compaction could free it afterwards.
#[test]
fn removals_that_a_history_keeps_leave_half_of_the_reserve() {
    let disk = SimFs::new(1);
    let node = open_on(&disk, NodeSettings::new("/data")).unwrap();
    let server = start_on(node, Arc::new(tempfile::tempdir().unwrap()), |_| {});
    check_history_rule(&mut server.connect(), |mib| leave_free(&disk, &server, mib));

    let (cluster, disks) = start_cluster();
    check_history_rule(&mut cluster.connect(0), |mib| {
        disks.iter().enumerate().for_each(|(at, disk)| leave_free(disk, cluster.server(at), mib));
    });
}

/// Sends a command that takes the slow path while removals have to wait for their turn.
fn remove_slowly(client: &mut Client, fill_disks: impl FnOnce()) {
    let keys = Vec::from_iter((0..600).map(|number| format!("{number:01000}")));
    let large = format!("MSET {} v", keys.join(" v "));
    let huge = format!("RPUSH huge first{}", " e".repeat(10_000));
    assert_eq!(definite(client, &[&large, &huge]), ["+OK|", ":10001|"]);
    fill_disks();

    // These tombstones use up the rate of the next second.
    assert!(definite(client, &[&format!("DEL {}", keys.join(" "))])[0].starts_with(':'));
    let reply = until_some("the outcome is known", || {
        client.send(&encode(&[b"LREM", b"huge", b"-1", b"first"]));
        Some(client.reply()).filter(|reply| !reply.contains("TRYAGAIN") || reply.contains("interrupted"))
    });
    assert!(reply == ":1|" || reply.contains("UNKNOWN"), "{reply}");
    until("the element is removed", || definite(client, &["LREM huge 1 first", "LLEN huge"])[1] == ":10000|");
}

/// Regression test: each wait for the pace of removals cost a long command one of its runs, so it failed.
#[test]
fn a_long_command_waits_for_its_turn_on_a_full_disk() {
    let disk = SimFs::new(1);
    let node = open_on(&disk, NodeSettings::new("/data")).unwrap();
    let server = start_on(node, Arc::new(tempfile::tempdir().unwrap()), |_| {});
    remove_slowly(&mut server.connect(), || leave_free(&disk, &server, 20));

    let (cluster, disks) = start_cluster();
    remove_slowly(&mut cluster.connect(0), || {
        disks.iter().enumerate().for_each(|(at, disk)| leave_free(disk, cluster.server(at), 20));
    });
}

/// Regression test: the node with space reported no problem while its writes timed out, and the others were not ready.
#[test]
fn a_group_is_full_if_a_majority_of_its_disks_is() {
    let (cluster, disks) = start_cluster();
    add_data(&mut cluster.connect(0));
    (1..3).for_each(|at| leave_free(&disks[at], cluster.server(at), 20));

    for at in 0..3 {
        let node = &cluster.server(at).node;
        until("the node reports the group, and is ready", || {
            let problems = node.problems();
            problems.iter().any(|problem| problem.code == "group_full")
                && !problems.iter().any(kvorum_node::Problem::is_unready)
        });
    }
    let mut client = cluster.connect(0);
    until("writes are refused", || definite(&mut client, &["SET other 1"])[0].contains("disk full"));
    check_rule(&mut client, true);

    disks.iter().for_each(|disk| disk.set_capacity(u64::MAX / 2));
    until("writes are accepted", || definite(&mut client, &["SET other 2"]) == ["+OK|"]);
}

/// Returns the size of the files in a directory. A file with several names counts once.
fn bytes_in(dir: &Path, seen: &mut Vec<u64>) -> u64 {
    use std::os::unix::fs::MetadataExt;

    let mut bytes = 0;
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            bytes += bytes_in(&entry.path(), seen);
        } else if !seen.contains(&metadata.ino()) {
            seen.push(metadata.ino());
            bytes += metadata.len();
        }
    }
    bytes
}

/// Regression test: the metrics left out checkpoints, the ballast file and the next segment of the log.
#[test]
fn every_file_is_accounted_for() {
    let server = start();
    let mut client = server.connect();
    let mut rng = fastrand::Rng::with_seed(1);
    for key in 0..100 {
        let value = Vec::from_iter((0..20_000).map(|_| rng.u8(..)));
        client.send(&encode(&[b"SET", key.to_string().as_bytes(), &value]));
        assert_eq!(client.reply(), "+OK|");
    }
    client.script(&[("SAVE", "+OK|"), ("FLUSHALL", "+OK|")]);

    until("the checkpoint alone has the values, and the sum is right", || {
        server.node.flush().unwrap();
        let measures = server.node.measures();
        let store = &measures.store;
        let of_store = store.table_bytes + store.blob_bytes + store.wal_bytes + store.wal_next_bytes;

        let counted = of_store + store.obsolete_bytes + measures.other_files.bytes();
        let found = bytes_in(&server.node.settings().data_dir, &mut Vec::new());
        measures.other_files.checkpoint_bytes > 2_000_000 && counted.abs_diff(found) < 64 << 10
    });
}

/// Regression test: the full node tried to create the trees of the namespace for the backup, and its error ended the
/// whole backup.
#[test]
fn a_cluster_is_backed_up_although_a_full_node_lacks_an_available_namespace() {
    let (cluster, disks) = start_cluster();
    let mut client = cluster.connect(1);
    client.script(&[("NAMESPACE CREATE fresh mode available", "+OK|"), ("SELECT fresh", "+OK|")]);
    let mut full = cluster.connect(0);
    until("the namespace is known", || full.call("SELECT fresh") == "+OK|");

    leave_free(&disks[0], cluster.server(0), 20);
    assert_eq!(client.call("SET a 1"), "+OK|");

    let backup = cluster.server(1).node.backup().unwrap().unwrap();
    assert_eq!(backup.page.parts.as_ref().unwrap().missing, [""; 0]);
}
