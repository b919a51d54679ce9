//! Requests that are in flight while a copy replaces their namespace finish on the old data, or are repeated on the new.

use crate::client::{Client, TestServer, encode, start};
use crate::cluster::Cluster;
use kvorum_node::{NamespaceId, Request, Session};
use kvorum_testkit::sampled;
use std::collections::BTreeSet;
use std::time::Duration;

const KEYS: usize = 400;
const CREATE_INDEX: &str = "FT.CREATE index PREFIX 1 k SCHEMA field TAG";

/// Returns a client of database 0, which it has filled.
fn fill(server: &TestServer) -> Client {
    let pairs: String = (1..=KEYS).map(|key| format!(" k{key} v")).collect();
    let mut client = server.connect();
    client.script(&[("NAMESPACE SET 0 history 1h", "+OK|"), (&format!("MSET{pairs}"), "+OK|")]);
    client.call(CREATE_INDEX);
    client
}

/// Waits until the namespace `name` is another than `before`. The limit only ends a hang.
fn wait_for_copy(server: &TestServer, name: &str, before: NamespaceId) {
    let mut changes = server.node.namespaces().changes();
    let replaced = changes.wait_for(|()| server.node.current(before) != before);
    let waited = runtime().block_on(async { tokio::time::timeout(Duration::from_secs(180), replaced).await });
    assert!(waited.is_ok(), "{name} has not copied its source");
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Makes `name` copy database 0.
fn copy(server: &TestServer, name: &str) {
    let before = server.node.namespace(name.as_bytes()).unwrap();
    server.connect().script(&[(&format!("SELECT {name}"), "+OK|"), ("STANDBY FOLLOW 0 REPLACE", "+OK|")]);
    wait_for_copy(server, name, before);
}

/// Creates a standby of database 0, and returns its name.
fn add_standby(server: &TestServer, shards: u16) -> String {
    let name = format!("of{shards}");
    let create = format!("NAMESPACE CREATE {name} shards {shards}");
    server.connect().script(&[(&create, "+OK|"), (&format!("STANDBY ADD {name}"), "+OK|")]);
    server.connect().script(&[(&format!("SELECT {name}"), "+OK|"), (CREATE_INDEX, "+OK|")]);
    copy(server, &name);
    name
}

fn switch(server: &TestServer, name: &str) {
    let mut client = server.connect();
    // On a busy machine, a standby that has just finished its copy may still be too far behind, and the other nodes
    // may not have reported the newest map.
    let is_final = |reply: &String| !reply.ends_with("behind|") && !reply.ends_with("running nodes|");
    let reply = kvorum_testkit::until_some("the standby is ready", || {
        Some(client.call("STANDBY SWITCH")).filter(is_final)
    });
    assert_eq!(reply, "+OK|");

    client
        .script(&[(&format!("STANDBY REMOVE {name}"), "+OK|"), (&format!("NAMESPACE DROP {name}"), "+OK|")]);
}

/// Returns pipelines that read in different ways, each with its replies.
fn reads() -> Vec<(Vec<u8>, Vec<String>)> {
    let count =
        format!("local n = 0 for i = 1, {KEYS} do n = n + redis.call('EXISTS', 'k' .. i) end return n");
    let all = format!(":{KEYS}|");
    let transaction = ["+OK|", "+QUEUED|", "+QUEUED|", "*2|:1|:1|"].map(str::to_owned);
    vec![
        (b"GET k1\r\nGET k2\r\n".repeat(30), vec!["$1|v|".to_owned(); 60]),
        (encode(&[b"EVAL_RO", count.as_bytes(), b"0"]), vec![all.clone()]),
        (encode(&[b"EVAL", count.as_bytes(), b"0"]), vec![all.clone()]),
        (b"DBSIZE\r\nKEYS k7\r\n".to_vec(), vec![all, "*1|$2|k7|".to_owned()]),
        (b"MULTI\r\nEXISTS k1\r\nEXISTS k2\r\nEXEC\r\n".to_vec(), transaction.to_vec()),
        (b"WATCH k1\r\nUNWATCH\r\n".to_vec(), vec!["+OK|".to_owned(); 2]),
        (b"FT.SEARCH index *\r\n".to_vec(), vec!["*1|:0|".to_owned()]),
    ]
}

/// Reads a namespace in every way for as long as `replace` runs.
fn read_during(servers: &[&TestServer], name: &str, replace: impl FnOnce() + Send) {
    let mut readers = Vec::new();
    for (server, (pipeline, replies)) in servers.iter().cycle().zip(reads()) {
        let mut client = server.connect();
        client.script(&[(&format!("SELECT {name}"), "+OK|")]);
        readers.push((client, pipeline, replies));
    }

    std::thread::scope(|scope| {
        let replacing = scope.spawn(replace);
        let is_over = || replacing.is_finished();
        std::thread::scope(|scope| {
            for (mut client, pipeline, replies) in readers {
                scope.spawn(move || {
                    while !is_over() {
                        client.send(&pipeline);
                        for expected in &replies {
                            assert_eq!(
                                client.reply(),
                                *expected,
                                "{:.40}",
                                String::from_utf8_lossy(&pipeline)
                            );
                        }
                    }
                });
            }
        });
    });
}

fn reads_are_unaffected(servers: &[&TestServer]) {
    fill(servers[0]);
    let standby = add_standby(servers[0], 4);
    read_during(&servers[..1], &standby, || copy(servers[0], &standby));
    read_during(servers, "0", || switch(servers[0], &standby));
}

/// Regression: the dropped trees read as empty, and requests that still had the old id were refused.
#[test]
fn reads_are_unaffected_by_a_replacement_on_one_node() {
    reads_are_unaffected(&[&start()]);
}

/// Regression: requests waited for a leader of the dropped groups until they timed out.
#[test]
fn reads_are_unaffected_by_a_replacement_on_three_nodes() {
    let cluster = Cluster::new();
    let servers = [0, 1, 2].map(|at| cluster.server(at));
    reads_are_unaffected(&servers);

    cluster.regroup(2);
    reads_are_unaffected(&servers);
}

/// Returns the next cursor, and adds the keys of the page to `found`.
fn scan(client: &mut Client, cursor: u64, count: usize, found: &mut BTreeSet<String>) -> u64 {
    let reply = client.call(&format!("SCAN {cursor} COUNT {count}"));
    found.extend(reply.split('|').filter(|word| word.starts_with('k')).map(str::to_owned));
    reply.split('|').nth(2).expect(&reply).parse().unwrap()
}

/// Regression: a cursor was taken for a position among the shards of the copy.
#[test]
fn a_scan_across_a_change_of_shards_misses_no_key() {
    let cluster = Cluster::new();
    for server in [&start(), cluster.server(1)] {
        let mut client = fill(server);
        for shards in [64, 4] {
            let mut scans = Vec::new();
            let mut found = BTreeSet::new();
            let mut cursor = scan(&mut client, 0, 10, &mut found);
            while cursor != 0 {
                scans.push((cursor, found.clone()));
                cursor = scan(&mut client, cursor, 10, &mut found);
            }

            switch(server, &add_standby(server, shards));

            for (mut cursor, mut found) in sampled(8, scans) {
                while cursor != 0 {
                    assert!(cursor < 10_u64.pow(14), "Lua rounds {cursor}");
                    cursor = scan(&mut client, cursor, 150, &mut found);
                }
                assert_eq!(found.len(), KEYS, "with {shards} shards");
            }
        }
    }
}

/// Regression: the trees were dropped under the snapshot of a reply that had begun.
#[test]
fn a_paged_reply_finishes_on_the_old_data() {
    let server = start();
    let elements = format!(" {}", "x".repeat(200)).repeat(5000);
    fill(&server).script(&[(&format!("RPUSH list{elements}"), ":5000|")]);
    let request = Request::resolve(NamespaceId::ZERO, &[b"LRANGE", b"list", b"0", b"-1"]).unwrap();
    let runtime = runtime();
    let mut read = runtime.block_on(server.node.read_long(&Session::new(), &request)).unwrap().unwrap();

    switch(&server, &add_standby(&server, 4));
    server.node.upkeep().unwrap();

    let mut bytes = 0;
    while read.left() > 0 {
        let (page, rest) = runtime.block_on(read.next_page()).unwrap();
        bytes += page.value_bytes();
        read = rest;
    }
    assert!(bytes >= 5000 * 200, "{bytes}");
}
