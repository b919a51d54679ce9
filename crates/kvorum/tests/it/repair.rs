//! Tests with clusters of real processes: repair of damaged stores, checks that maintenance is safe, and
//! recovery from the loss of a majority.

use crate::administration::{get, kvorum, problem, stop, wait_healthy};
use crate::backup::{backup, last_backup};
use crate::cluster::{Cluster, call_with_retry, check, wait_formed, write_all};
use crate::process::{Client, Node, Reply, encode, run};
use kvorum_testkit::until;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Starts a healthy cluster of three nodes and writes the test keys. Returns the cluster, its nodes and the
/// numbers of the acknowledged keys.
fn filled() -> (Cluster, Vec<Node>, BTreeSet<usize>) {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    let acknowledged = write_all(nodes[0].resp);
    wait_healthy(&nodes);
    (cluster, nodes, acknowledged)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path()).collect()
}

fn flip_a_bit(path: &Path) {
    let mut bytes = std::fs::read(path).expect("a file");
    bytes[20] ^= 4;
    std::fs::write(path, bytes).expect("a writable file");
}

/// Copies the contents of a directory over those of another, which stays the same directory.
fn copy_contents(from: &Path, to: &Path) {
    let script = r#"mkdir -p "$1" && find "$1" -mindepth 1 -delete && cp -a "$0"/. "$1""#;
    assert!(run(Command::new("sh").args(["-c", script]).args([from, to])).status.success());
}

/// Copies the directory of a running node, as a snapshot of its virtual machine does.
fn snapshot(cluster: &Cluster, node: &Node, number: usize) -> PathBuf {
    let copy = cluster.data(99);
    node.signal("STOP");
    copy_contents(&cluster.data(number), &copy);
    node.signal("CONT");
    copy
}

/// Regression test: a node whose log had lost its last writes still counted towards a majority, and those
/// writes were then overwritten on all replicas.
#[test]
fn a_node_with_a_truncated_log_waits_for_the_others_and_is_rebuilt() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    wait_healthy(&nodes);
    nodes.pop().expect("a node").kill();
    let acknowledged = write_all(nodes[0].resp);
    nodes.into_iter().for_each(Node::kill);
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "wal");
    for segment in files(&cluster.data(1).join("wal")).into_iter().filter(is_segment) {
        std::fs::OpenOptions::new()
            .write(true)
            .open(segment)
            .and_then(|file| file.set_len(8192))
            .expect("a segment");
    }
    let nodes = std::thread::scope(|scope| {
        let damaged = scope.spawn(|| cluster.start(1));
        let stale = cluster.start(2);
        until("no majority", || problem(&stale, "node_unreachable").is_some());
        assert!(matches!(stale.connect().call(&["GET", "key:0"]), Reply::Error(_)));
        assert!(!cluster.data(1).join("damaged").exists(), "the others cannot do without it yet");
        [cluster.start(0), damaged.join().expect("a started node"), stale]
    });
    wait_healthy(&nodes);
    check(&mut nodes[1].connect(), &acknowledged);
    assert!(cluster.data(1).join("damaged/wal").exists());
}

#[test]
fn a_node_that_was_rolled_back_while_the_others_ran_is_rebuilt() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    wait_healthy(&nodes);
    let copy = snapshot(&cluster, &nodes[2], 2);
    let acknowledged = write_all(nodes[0].resp);
    wait_healthy(&nodes);
    stop(nodes.pop().expect("a node"));
    copy_contents(&copy, &cluster.data(2));
    nodes.push(cluster.start(2));
    assert!(cluster.data(2).join("damaged").exists());
    wait_healthy(&nodes);
    check(&mut nodes[2].connect(), &acknowledged);
}

/// Regression test: after a majority had been rolled back, the node that still had the lost writes silently
/// followed the new leaders, and ready nodes returned different results.
#[test]
fn a_node_keeps_writes_that_a_rolled_back_majority_has_forgotten() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    wait_healthy(&nodes);
    let copy = snapshot(&cluster, &nodes[2], 2);
    nodes.remove(1).kill();
    let acknowledged = write_all(nodes[0].resp);
    // Once `cluster verify` finds the two remaining replicas equal, both have applied all writes.
    until("the writes are applied", || {
        kvorum(&nodes[0], "cluster verify")
            .is_err_and(|text| text.matches("the other replicas are equal").count() >= 16)
    });
    nodes.pop().expect("a node").kill();
    stop(nodes.pop().expect("a node"));
    copy_contents(&copy, &cluster.data(2));
    let forgetful = [cluster.start(1), cluster.start(2)];
    write_all_again(&forgetful[0]);

    let witness = cluster.start(0);
    until("it has diverged", || problem(&witness, "diverged").is_some());
    assert_eq!(witness.http("GET /readyz", b"").status, 503);
    assert!(kvorum(&forgetful[0], "cluster verify").is_err());
    forgetful.into_iter().for_each(Node::kill);

    // Regression test: while no node served, the status offered to empty each of them.
    until("the advice has changed", || {
        let status = kvorum(&witness, "cluster status").unwrap_or_else(|text| text);
        status.contains("do not empty any node") && !status.contains("with an empty data directory")
    });
    until("it is recovered", || kvorum(&witness, "cluster recover n1 n2").is_ok());
    check(&mut witness.connect(), &acknowledged);
}

/// Writes other keys to all shards, so that the two histories differ.
fn write_all_again(node: &Node) {
    let mut client = node.connect();
    for number in 0..100 {
        call_with_retry(&mut client, &["SET", &format!("other:{number}"), "1"]);
    }
}

/// Damages the tables of a stopped node that contain `text`. Returns their paths.
fn damage_tables(cluster: &Cluster, number: usize, text: &str) -> Vec<PathBuf> {
    let contains = |path: &PathBuf| {
        std::fs::read(path).is_ok_and(|bytes| bytes.windows(text.len()).any(|part| part == text.as_bytes()))
    };
    let tables: Vec<PathBuf> =
        files(&cluster.data(number).join("tables")).into_iter().filter(contains).collect();
    assert!(!tables.is_empty());
    tables.iter().for_each(|path| flip_a_bit(path));
    tables
}

/// Regression test: with damaged SSTables on one replica, reads failed through every node although two
/// replicas were intact, and nothing reported or repaired the damage.
#[test]
fn damaged_tables_fail_no_read_and_are_replaced() {
    let (cluster, mut nodes, acknowledged) = filled();
    assert_eq!(nodes[1].connect().call(&["SAVE"]), Reply::ok());
    // Kill the nodes instead of stopping them, so that the node to be damaged does not transfer the
    // leadership of its shards.
    std::mem::take(&mut nodes).into_iter().for_each(Node::kill);
    let damaged = damage_tables(&cluster, 1, "key:");
    let nodes = cluster.start_all();
    check(&mut nodes[0].connect(), &acknowledged);
    until("the damaged tables are gone", || {
        let _ = kvorum(&nodes[0], "cluster verify");
        !damaged.iter().any(|path| path.exists())
    });
    wait_healthy(&nodes);
    assert!(!cluster.data(1).join("damaged").exists(), "only the replicas are replaced");

    // The problem may have ended before any scrape, so the alert needs a counter.
    let damaged_files = |node: &Node| {
        let metrics = node.http("GET /metrics", b"").text();
        let count = metrics.lines().find_map(|line| line.strip_prefix("kvorum_damaged_files_total "));
        count.unwrap().parse::<usize>().unwrap()
    };
    assert!((1..=damaged.len()).contains(&damaged_files(&nodes[1])));
    assert_eq!(damaged_files(&nodes[0]), 0);
}

#[test]
fn a_node_with_a_damaged_available_namespace_restarts_with_a_new_store() {
    let cluster = Cluster::new(3);
    let start = |number| cluster.start_with(number, &["--peers", &cluster.list(), "--stress"]);
    let nodes = [0, 1, 2].map(start);
    wait_healthy(&nodes);
    assert_eq!(nodes[0].http("PUT /v0/entity?id=precious&ack=3&from=3", b"value").status, 201);
    assert_eq!(nodes[2].connect().call(&["SAVE"]), Reply::ok());
    damage_tables(&cluster, 2, "precious");
    until("the store is replaced", || cluster.data(2).join("damaged").exists());
    until("all replicas have the value", || {
        nodes[0].http("GET /v0/entity?id=precious&ack=3&from=3", b"").raw == b"value"
    });
    wait_healthy(&nodes[..2]);
}

/// Regression test: the empty node waited for the entries in a damaged file, and the node with that file waited for the
/// empty node before it replaced its store.
#[test]
fn an_empty_node_and_a_damaged_one_do_not_wait_for_each_other() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    wait_healthy(&nodes);
    let entity = |name: &str| format!("/v0/entity?id={name}&ack=3&from=3");
    let names: Vec<String> =
        (0..40).map(|number| format!("other{number}")).chain(["precious".into()]).collect();
    for name in &names {
        assert_eq!(nodes[0].http(&format!("PUT {}", entity(name)), b"value").status, 201);
    }

    assert_eq!(nodes[0].connect().call(&["SAVE"]), Reply::ok());
    nodes.into_iter().for_each(Node::kill);
    damage_tables(&cluster, 0, "precious");
    std::fs::remove_dir_all(cluster.data(2)).expect("its data");

    let nodes = [cluster.start(0), cluster.start(1), cluster.join(2, 1)];
    until("the damaged store is replaced", || cluster.data(0).join("damaged").exists());
    for name in &names {
        until("all replicas have the value", || {
            nodes[1].http(&format!("GET {}", entity(name)), b"").raw == b"value"
        });
    }
    wait_healthy(&nodes[1..]);
}

/// Regression test: a removal makes all nodes incomplete, but a node did without damaged entries only if its other
/// sources were complete.
#[test]
fn nodes_finish_their_copies_after_a_removal_although_one_of_them_is_damaged() {
    let cluster = Cluster::new(4);
    let nodes = cluster.start_all();
    wait_healthy(&nodes);

    let entity = |name: &str| format!("/v0/entity?id={name}&ack=3&from=3");
    let names: Vec<String> = (0..200).map(|number| format!("precious{number}")).collect();
    for name in &names {
        assert_eq!(nodes[0].http(&format!("PUT {}", entity(name)), b"value").status, 201);
    }

    assert_eq!(nodes[0].connect().call(&["SAVE"]), Reply::ok());
    nodes.into_iter().for_each(Node::kill);
    damage_tables(&cluster, 0, "precious");

    let nodes = [cluster.start(0), cluster.start(1), cluster.start(2)];
    until("the lost node is removed", || {
        crate::administration::kvorum(&nodes[1], "cluster remove n3 --force").is_ok()
    });
    for name in &names {
        until("all replicas have the value", || {
            nodes[1].http(&format!("GET {}", entity(name)), b"").raw == b"value"
        });
    }

    // Regression: the removed node stayed in the metrics, so the alert for an unreachable node kept firing.
    assert!(!nodes[1].http("GET /metrics", b"").text().contains(r#"kvorum_peer_up{node="n3"}"#));
}

#[test]
fn the_scrub_reports_damage_that_no_client_has_read() {
    let cluster = Cluster::new(1);
    let node = Node::start(&cluster.data(0), &["--stress"]);
    write_all(node.resp);
    assert_eq!(node.connect().call(&["SAVE"]), Reply::ok());
    damage_tables(&cluster, 0, "key:");
    until("it is reported", || {
        problem(&node, "file_damaged").is_some_and(|problem| problem["severity"] == "error")
    });
}

/// Regression test: the node recorded the time of the backup when it had sent the last byte, which silenced the alert.
#[test]
fn a_backup_that_contains_a_damaged_file_does_not_count_as_a_success() {
    let cluster = Cluster::new(1);
    let node = Node::start(&cluster.data(0), &[]);
    write_all(node.resp);
    assert!(backup(&node, &cluster.data(0).with_file_name("intact"), &[]).status.success());
    let intact = last_backup(&node);

    damage_tables(&cluster, 0, "key:");
    assert!(!backup(&node, &cluster.data(0).with_file_name("damaged"), &[]).status.success());
    assert_eq!(last_backup(&node), intact);
}

/// Regression test: a node was ready before it had any replica, so an orchestrator went on and destroyed the
/// majority.
#[test]
fn all_nodes_can_be_replaced_one_after_the_other_by_waiting_for_readiness() {
    let (cluster, mut nodes, acknowledged) = filled();
    for number in 0..3 {
        nodes.remove(0).kill();
        let next = (number + 1) % 3;
        until("the next may not stop", || {
            kvorum(&nodes[0], &format!("cluster may-stop n{next}"))
                .is_err_and(|why| why.contains("no majority"))
        });
        std::fs::remove_dir_all(cluster.data(number)).expect("its data");
        nodes.push(cluster.join(number, next));
        until("it is ready", || nodes[2].http("GET /readyz", b"").status == 200);
    }
    kvorum(&nodes[0], "cluster may-stop n1 --wait 120").expect("it may stop");
    check(&mut nodes[0].connect(), &acknowledged);
}

/// Runs the `kvorum cluster` commands that the manual gives for disaster recovery, on a cluster that has lost
/// the nodes n2 and n3.
#[test]
fn the_commands_of_the_disaster_recovery_page_work() {
    let cluster = Cluster::new(4);
    let first = cluster.start_with(1, &[]);
    let mut nodes = vec![first, cluster.join(2, 1), cluster.join(3, 1)];
    let acknowledged = write_all(nodes[0].resp);
    until("three replicas", || {
        get(&nodes[0], "/v1/cluster")["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3)
    });
    wait_healthy(&nodes);
    until("three voters", || kvorum(&nodes[0], "cluster may-stop n1").is_ok());
    nodes.split_off(1).into_iter().for_each(Node::kill);
    until("both count as lost", || kvorum(&nodes[0], "cluster recover --dry-run n2 n3").is_ok());
    let status = kvorum(&nodes[0], "cluster status").expect("a status");
    assert!(status.contains("control plane has no leader") && !status.contains("remove --force"), "{status}");

    let page = include_str!("../../../../docs/operations/disaster-recovery.md");
    let mut lines = page.lines().peekable();
    let mut commands = 0;
    while let Some(line) = lines.next() {
        let Some(words) = line.strip_prefix("$ kvorum ") else { continue };
        let printed = kvorum(&nodes[0], words).expect(line);
        while let Some(expected) = lines.next_if(|line| !line.starts_with(['$', '`'])) {
            assert!(expected == "…" || printed.contains(expected), "{line}: no `{expected}` in {printed}");
        }
        commands += 1;
    }
    assert!(commands >= 3);
    check(&mut nodes[0].connect(), &acknowledged);
    // Regression test: a removed node started, and served clients or deleted its shards before it exited.
    let peer = cluster.peers[2].to_string();
    let returned = run(&mut crate::process::command(&cluster.data(2), &["--name", "n2", "--peer", &peer]));
    let (printed, logged) =
        (String::from_utf8_lossy(&returned.stdout), String::from_utf8_lossy(&returned.stderr));
    assert!(logged.contains("removed from its cluster") && !printed.contains("resp"), "{printed}{logged}");
    std::fs::remove_dir_all(cluster.data(2)).expect("its data");
    nodes.push(cluster.join(2, 1));
    wait_healthy(&nodes);
}

/// Regression test: a consumer that had received the lost writes continued without an error.
#[test]
fn a_recovery_makes_the_cursors_of_the_change_feed_invalid() {
    let (_cluster, mut nodes, _) = filled();
    let mut client = nodes[0].connect();
    assert_eq!(call_with_retry(&mut client, &["NAMESPACE", "SET", "0", "history", "1h"]), Reply::ok());
    let cursor_at_end = |client: &mut Client| {
        let Reply::Array(page) = call_with_retry(client, &["CHANGES", "$"]) else { panic!("no page") };
        let Reply::Bulk(cursor) = &page[0] else { panic!("no cursor in {page:?}") };
        String::from_utf8_lossy(cursor).into_owned()
    };
    let earlier = cursor_at_end(&mut client);
    let mut waiting = nodes[0].connect();
    waiting.send(&encode(&["CHANGES", &earlier, "BLOCK", "0"])).expect("a connection");

    nodes.split_off(1).into_iter().for_each(Node::kill);
    until("the cluster is recovered", || kvorum(&nodes[0], "cluster recover n1 n2").is_ok());
    let mut client = nodes[0].connect();
    assert_eq!(call_with_retry(&mut client, &["SET", "after", "1"]), Reply::ok());

    let is_gone = |reply: &Reply| matches!(reply, Reply::Error(text) if text.starts_with("HISTORYGONE"));
    let reply = call_with_retry(&mut client, &["CHANGES", &earlier]);
    assert!(is_gone(&reply), "{reply:?}");
    // The outage may have ended the wait, with an empty page or another error.
    if let Reply::Array(page) = waiting.read().expect("a reply") {
        assert_eq!(page[1], Reply::Array(Vec::new()));
    }

    let later = cursor_at_end(&mut client);
    assert!(matches!(client.call(&["CHANGES", &later]), Reply::Array(_)));
}

/// Regression test: a draining leader waited for a majority among the other replicas, which a shard of two
/// replicas never has.
#[test]
fn either_node_of_a_cluster_of_two_can_be_drained_and_removed() {
    let cluster = Cluster::new(2);
    let nodes = [cluster.start_with(0, &[]), cluster.join(1, 0)];
    let acknowledged = write_all(nodes[0].resp);
    wait_healthy(&nodes);
    for words in [
        "cluster drain n0",
        "cluster drain n0 --end",
        "cluster drain n1",
        "cluster drain n1 --end",
        "cluster remove n0",
    ] {
        kvorum(&nodes[1], words).expect(words);
    }
    check(&mut nodes[1].connect(), &acknowledged);
}

/// Regression test: a missing manifest and an empty `FORMAT` file were not reported as damage, so the node
/// did not repair itself.
#[test]
fn a_node_without_its_manifest_or_with_an_empty_format_file_is_rebuilt() {
    let (cluster, mut nodes, acknowledged) = filled();
    let is_manifest =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("MANIFEST"));
    for number in [2, 1] {
        nodes.remove(number).kill();
        let data = cluster.data(number);
        match number {
            2 => files(&data).into_iter().filter(is_manifest).try_for_each(std::fs::remove_file),
            _ => std::fs::write(data.join("FORMAT"), ""),
        }
        .expect("a damaged file");
        nodes.insert(number, cluster.start(number));
        wait_healthy(&nodes);
        check(&mut nodes[number].connect(), &acknowledged);
    }
}

#[test]
fn zones_are_shown_and_too_few_are_a_problem() {
    let cluster = Cluster::new(3);
    let start = |(number, zone)| cluster.start_with(number, &["--peers", &cluster.list(), "--zone", zone]);
    let nodes = [(0, "east"), (1, "east"), (2, "west")].map(start);
    let text = "the loss of zone east would stop the control plane and 16 shards";
    until("it is reported", || {
        problem(&nodes[2], "zone_holds_majority").is_some_and(|problem| problem["text"] == text)
    });
    // Zones arrive in heartbeats, so this node may learn them later than the one that reported the problem.
    until("another node shows the zones", || {
        kvorum(&nodes[0], "cluster status")
            .is_ok_and(|status| status.contains("ZONE") && status.contains("west"))
    });
}

/// Regression test: an isolated node kept serving a user forever, although the others may have deleted that
/// user.
#[test]
fn a_node_without_a_majority_refuses_users_until_it_has_one_again() {
    let (cluster, mut nodes, _) = filled();
    let mut client = nodes[0].connect();
    assert_eq!(
        call_with_retry(&mut client, &["ACL", "SETUSER", "u", "on", ">secret", "~*", "&*", "+@all"]),
        Reply::ok()
    );
    assert_eq!(client.call(&["AUTH", "u", "secret"]), Reply::ok());
    nodes.split_off(1).into_iter().for_each(Node::kill);
    let mut is_refused = || matches!(client.call(&["PUBLISH", "news", "1"]), Reply::Error(text) if text.starts_with("CLUSTERDOWN"));
    until("the user is refused", &mut is_refused);
    assert_eq!(nodes[0].connect().call(&["PUBLISH", "news", "1"]), Reply::Integer(0));
    // Regression test: an isolated node replied to `ACL DELUSER` from its local copy of the users, although
    // the other nodes may have created that user.
    assert!(matches!(nodes[0].connect().call(&["ACL", "DELUSER", "unknown"]), Reply::Error(_)));
    let _back = cluster.start(1);
    until("the user is served", || !is_refused());
}

/// Regression test: for a moment after its start, a node checked passwords against the users that it had
/// stored, or against none, although it could already forward commands.
#[test]
fn a_node_that_starts_joins_or_resumes_never_accepts_an_old_password() {
    let cluster = Cluster::new(5);
    let mut nodes = vec![cluster.start_with(0, &[]), cluster.join(1, 0), cluster.join(2, 0)];
    until("three voters", || kvorum(&nodes[0], "cluster may-stop n2").is_ok());
    let mut admin = nodes[0].connect();
    let mut set_password = |password| {
        until("a new password", || admin.call(&["CONFIG", "SET", "requirepass", password]) == Reply::ok());
    };
    let attempt =
        encode(&["AUTH", "old"]).into_iter().chain(encode(&["SET", "key", "1"])).collect::<Vec<_>>();
    let expect_refused = |client: &mut Client, node: &str| {
        let replies = [client.read().expect("a reply"), client.read().expect("a reply")];
        assert!(matches!(replies[1], Reply::Error(_)), "{node}: {replies:?}");
    };
    set_password("old");
    until("n2 has the password", || nodes[2].connect().call(&["AUTH", "old"]) == Reply::ok());
    nodes.pop().expect("a node").kill();
    set_password("new");
    for (node, what) in [(&|| cluster.join(2, 0), "restarted"), (&|| cluster.join(3, 0), "joined")]
        as [(&dyn Fn() -> Node, _); 2]
    {
        nodes.push(node());
        let mut client = nodes.last().expect("a node").connect();
        client.send(&attempt).expect("a connection");
        expect_refused(&mut client, what);
    }

    set_password("old");
    until("n3 has the password", || nodes[3].connect().call(&["AUTH", "old"]) == Reply::ok());
    let mut client = nodes[3].connect();
    client.call(&["PING"]);
    nodes[3].signal("STOP");
    // The injected fault is the `SIGSTOP` above. The pause must outlast the period for which a node trusts
    // its copy of the ACL users.
    let paused = tokio::time::Instant::now();
    set_password("new");
    until("the pause is long", || paused.elapsed() > Duration::from_secs(5));
    client.send(&attempt).expect("a connection");
    nodes[3].signal("CONT");
    expect_refused(&mut client, "resumed");
}

/// Regression: a joining node held a `BRPOP` back until it knew its users, and then popped a job for the
/// client although that had disconnected seconds before.
#[test]
fn a_pop_that_was_held_back_takes_nothing_for_a_client_that_has_left() {
    let cluster = Cluster::new(2);
    let first = cluster.start_with(0, &[]);
    until("a job", || first.connect().call(&["RPUSH", "queue", "job"]) == Reply::Integer(1));
    first.signal("STOP");
    let second = cluster.join(1, 0);
    let mut consumer = TcpStream::connect(second.resp).expect("a connection");
    consumer.write_all(&encode(&["BRPOP", "queue", "0"])).expect("a connection");
    consumer.shutdown(Shutdown::Write).expect("a connection");
    // The injected fault is the `SIGSTOP` of the first node. The pause must outlast the time for which a
    // blocking command still serves a client that has closed its sending side.
    let paused = tokio::time::Instant::now();
    until("the pause is long", || paused.elapsed() > Duration::from_secs(1));
    first.signal("CONT");
    let mut reply = String::new();
    consumer.read_to_string(&mut reply).expect("a closed connection");
    assert!(!reply.contains("job"), "{reply}");
    assert_eq!(call_with_retry(&mut first.connect(), &["LLEN", "queue"]), Reply::Integer(1));
}

/// Regression test: a recovery looked up the lost nodes by name at each step. It removed their replacements,
/// which joined as soon as the control plane worked again.
#[test]
fn a_recovery_admits_the_empty_nodes_that_wait_under_the_names_of_the_lost_ones() {
    let (cluster, mut nodes, acknowledged) = filled();
    nodes.split_off(1).into_iter().for_each(Node::kill);
    for number in [1, 2] {
        std::fs::remove_dir_all(cluster.data(number)).expect("its data");
        nodes.push(cluster.join(number, 0));
    }
    until("both count as lost", || kvorum(&nodes[0], "cluster recover --dry-run n1 n2").is_ok());
    kvorum(&nodes[0], "cluster recover n1 n2").expect("a recovery");
    wait_formed(&nodes);
    check(&mut nodes[2].connect(), &acknowledged);
}
