//! `NAMESPACE …`, `SELECT name` and `CONSISTENCY`.

use crate::client::{Client, encode, start};
use crate::cluster::Cluster;
use crate::http::ask;
use kvorum_testkit::{sized, until};

fn list(client: &mut Client, name: &str) -> String {
    let all = client.call("NAMESPACE LIST");
    let start = all.find(&format!("$4|name|${}|{name}|", name.len()));
    let Some(rest) = start.and_then(|start| all.get(start..)) else { return String::new() };
    rest.split("*14|").next().unwrap().to_owned()
}

#[test]
fn namespaces_are_managed_with_commands() {
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("SELECT users", "-ERR no such namespace|"),
        ("NAMESPACE CREATE users shards 4 durability written", "+OK|"),
        ("NAMESPACE CREATE users", "-ERR namespace users already exists|"),
        ("SELECT users", "+OK|"),
        ("SET a 1", "+OK|"),
        ("INCR a", ":2|"),
        ("FLUSHALL", "+OK|"),
        ("DBSIZE", ":1|"),
        ("NAMESPACE SET users history 1h read follower", "+OK|"),
        ("NAMESPACE SET users shards 8", "-ERR shards cannot be changed after creation|"),
        ("NAMESPACE SET missing read stale", "-ERR there is no namespace missing|"),
        ("NAMESPACE SET users read", "-ERR wrong number of arguments for 'namespace|set' command|"),
        ("NAMESPACE CREATE other mode", "-ERR the setting mode has no value|"),
        ("NAMESPACE CREATE other mode weak", "-ERR mode must be strong or available, not \"weak\"|"),
        ("NAMESPACE CREATE free mode available", "+OK|"),
        ("NAMESPACE DROP entity", "-ERR entity is a built-in namespace and cannot be dropped|"),
        ("NAMESPACE NOSUCH", "-ERR unknown subcommand 'NOSUCH'. Try NAMESPACE HELP.|"),
    ]);
    assert_eq!(
        list(&mut client, "users"),
        "$4|name|$5|users|$4|mode|$6|strong|$6|shards|$1|4|$11|replication|$7|default|$10|durability|$7|written|$7|history|$2|1h|$4|read|$8|follower|"
    );
    assert!(list(&mut client, "free").contains("$5|grace|$3|10d|$9|conflicts|$6|newest|"));
    client.script(&[
        ("MULTI", "+OK|"),
        ("NAMESPACE DROP users", "-ERR Command not allowed inside a transaction|"),
        ("DISCARD", "+OK|"),
        ("NAMESPACE DROP users", "+OK|"),
        ("GET a", "-ERR there is no namespace users any more: it was dropped|"),
        ("SELECT 0", "+OK|"),
        ("GET a", "$-1|"),
    ]);
    assert!(client.call("NAMESPACE HELP").contains("+CREATE name [setting value [setting value ...]]|"));
}

#[test]
fn pipelined_changes_are_answered_in_order() {
    let server = start();
    let mut client = server.connect();
    client.send(
        b"SET a 1\r\nNAMESPACE CREATE n1\r\nSELECT n1\r\nSET a 2\r\nGET a\r\nSELECT 0\r\nGET a\r\nNAMESPACE DROP n1\r\nSELECT n1\r\n",
    );
    for reply in ["+OK|", "+OK|", "+OK|", "+OK|", "$1|2|", "+OK|", "$1|1|", "+OK|"] {
        assert_eq!(client.reply(), reply);
    }
    assert_eq!(client.reply(), "-ERR no such namespace|");
}

/// Regression test: a cluster reported the class that the connection had asked for, although it syncs every write.
#[test]
fn consistency_reports_that_a_cluster_syncs_strong_namespaces() {
    let cluster = Cluster::new();
    let mut client = cluster.connect(0);
    client.script(&[
        ("CONSISTENCY DURABILITY buffered", "*4|$4|read|$6|leader|$10|durability|$6|synced|"),
        ("SELECT entity", "+OK|"),
        ("CONSISTENCY ACK 1 FROM 1", "*6|$3|ack|:1|$4|from|:1|$10|durability|$8|buffered|"),
    ]);
}

#[test]
fn consistency_reports_the_effective_settings() {
    let server = start();
    let mut client = server.connect();
    let strong = |read: &str, durability: &str| {
        format!("*4|$4|read|${}|{read}|$10|durability|${}|{durability}|", read.len(), durability.len())
    };
    assert_eq!(client.call("CONSISTENCY"), strong("leader", "synced"));
    assert_eq!(client.call("CONSISTENCY READ Follower DURABILITY written"), strong("follower", "written"));
    assert_eq!(client.call("CONSISTENCY READ default"), strong("leader", "written"));
    assert_eq!(client.call("CONSISTENCY READ stale COLOUR red"), "-ERR syntax error|");
    assert_eq!(client.call("CONSISTENCY"), strong("leader", "written"), "all or nothing");
    client.script(&[
        ("CONSISTENCY READ", "-ERR syntax error|"),
        ("CONSISTENCY READ never", "-ERR syntax error|"),
        ("CONSISTENCY ACK 0", "-ERR ACK and FROM must be positive integers or DEFAULT|"),
        ("CONSISTENCY ACK 2 FROM 3", "-ERR from is 3, but the cluster has 1 node|"),
        ("NAMESPACE CREATE safe durability synced read stale", "+OK|"),
        ("SELECT safe", "+OK|"),
    ]);
    assert_eq!(
        client.call("CONSISTENCY"),
        "*8|$4|read|$5|stale|$6|age-ms|:0|$10|age-max-ms|:10000|$10|durability|$6|synced|",
        "never less than the namespace asks for"
    );
    assert_eq!(client.call("SELECT entity"), "+OK|");
    assert_eq!(client.call("CONSISTENCY ACK 1 FROM 1"), "*6|$3|ack|:1|$4|from|:1|$10|durability|$7|written|");
    assert_eq!(client.call("RESET"), "+RESET|");
    assert_eq!(client.call("CONSISTENCY"), strong("leader", "synced"));
    assert!(client.call("HELLO 3").starts_with('%'));
    assert!(client.call("CONSISTENCY").starts_with("%2|"));
}

/// Returns whether a reply rejects a write to the full namespace `users` and reports what is using the space.
fn is_full(reply: &str) -> bool {
    let reason = reply.strip_prefix("-OOM the namespace users has reached its max-size of 4MiB: ");
    reason
        .is_some_and(|reason| reason.contains(" MiB") && reason.ends_with("delete keys, or raise the limit|"))
}

/// Writes values of 256 KiB to the selected namespace until it is full. Returns how many were accepted.
fn fill(client: &mut Client) -> usize {
    let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(256 << 10).collect();
    let is_taken = |key: &usize| {
        client.send(&encode(&[b"SET", key.to_string().as_bytes(), &value]));
        let reply = client.reply();
        assert!(reply == "+OK|" || is_full(&reply), "{reply}");
        reply == "+OK|"
    };
    (0..100).take_while(is_taken).count()
}

#[test]
fn a_full_namespace_accepts_deletes_and_does_not_affect_others() {
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("NAMESPACE CREATE users max-size 4MiB", "+OK|"),
        ("SELECT users", "+OK|"),
        ("RPUSH list a b", ":2|"),
        ("SET old 1", "+OK|"),
    ]);
    assert!(client.call("NAMESPACE LIST").contains("$8|max-size|$4|4MiB|"));
    let taken = fill(&mut client);
    assert!((12..=17).contains(&taken), "{taken} values of 256 KiB");
    for command in ["RPUSH list c", "INCR n"] {
        let reply = client.call(command);
        assert!(is_full(&reply) && reply.contains("keys and values take 4."), "{reply}");
    }
    client.send(&encode(&[b"EVAL", b"return redis.call('SET', 'a', 1)", b"0"]));
    assert!(client.reply().starts_with("-OOM the namespace users"), "scripts, too");
    client.script(&[("MULTI", "+OK|"), ("DEL old", "+QUEUED|"), ("SET new 1", "+QUEUED|")]);
    assert!(is_full(&client.call("EXEC")));
    client.script(&[("DEL old", ":1|")]);
    client.script(&[("LPOP list", "$1|a|"), ("EXPIRE list 100", ":1|"), ("STRLEN 0", ":262144|")]);
    let put = |name: &str| ask(&server, &format!("PUT /v1/ns/{name}/keys/k"), "", b"v").0;
    assert_eq!((put("users"), put("0")), (507, 200));
    assert_eq!(server.connect().call("SET k v"), "+OK|");
    // Deleting keys frees space without a restart, and without further writes that would trigger compaction.
    for key in 0..taken {
        assert_eq!(client.call(&format!("DEL {key}")), ":1|");
    }
    until("writes are accepted", || !is_full(&client.call("SET new 1")));
    assert!(fill(&mut client) > 0);
    assert_eq!(client.call("NAMESPACE SET users max-size off"), "+OK|");
    assert_eq!(fill(&mut client), 100);
}

#[test]
fn every_node_of_a_cluster_enforces_the_size_limit() {
    let cluster = Cluster::new();
    let mut admin = cluster.connect(0);
    assert_eq!(admin.call("NAMESPACE CREATE users max-size 4MiB shards 12"), "+OK|");
    for at in 0..3 {
        let mut client = cluster.connect(at);
        until("the node knows the namespace", || client.call("SELECT users") == "+OK|");
        let taken = fill(&mut client);
        // The 4 MiB limit holds although the namespace's shards are led by different nodes, because each node
        // learns immediately of the others' writes.
        assert!(taken <= 20, "{taken} values of 256 KiB");
        // A namespace at its size limit still accepts deletions. The key exists, because the first iteration
        // wrote it.
        assert_eq!(client.call(&format!("DEL {at}")), ":1|");
        assert_eq!(cluster.connect(at).call("SET k v"), "+OK|");
    }
}

/// Writes 64 MiB to keys that hold 4 MiB together, in a namespace that is limited to 20 MiB.
fn overwrite_within_the_limit(client: &mut Client, value_bytes: usize) {
    assert_eq!(client.call("NAMESPACE CREATE cache max-size 20MiB shards 4"), "+OK|");
    until("the node knows the namespace", || client.call("SELECT cache") == "+OK|");
    let keys: Vec<String> = (0..(4 << 20) / value_bytes).map(|key| key.to_string()).collect();
    let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(value_bytes).collect();
    for round in 0..sized(7, 16) {
        for batch in keys.chunks((256 << 10) / value_bytes) {
            let commands = batch.iter().map(|key| encode(&[b"SET", key.as_bytes(), &value]));
            client.send(&commands.collect::<Vec<_>>().concat());
            for _ in batch {
                let reply = client.reply();
                assert!(!reply.starts_with("-OOM"), "round {round}: {reply}");
            }
        }
    }
    assert_eq!(client.call("DBSIZE"), format!(":{}|", keys.len()));
}

// Regression: old versions counted towards the limit until they were compacted.
#[test]
fn overwritten_values_do_not_fill_a_namespace() {
    // Cover both small values and values of 64 KiB, which are stored in blob files.
    for value_bytes in [2 << 10, 64 << 10] {
        overwrite_within_the_limit(&mut start().connect(), value_bytes);
    }
}

/// Regression test: overwriting a key that had been read left the size of its tree unchanged, so the measurement was
/// discarded as too early, and writes to a nearly empty namespace were refused.
#[test]
fn overwriting_hot_keys_does_not_fill_a_namespace() {
    let server = start();
    let cluster = Cluster::new();
    for mut client in [server.connect(), cluster.connect(0)] {
        assert_eq!(client.call("NAMESPACE CREATE hot max-size 1MiB shards 1"), "+OK|");
        until("the node knows the namespace", || client.call("SELECT hot") == "+OK|");

        let overwrite = [encode(&[b"STRLEN", b"k"]), encode(&[b"SET", b"k", &[b'v'; 3000]])].concat();
        for round in 0..150 {
            client.send(&overwrite.repeat(10));
            for _ in 0..20 {
                let reply = client.reply();
                assert!(!reply.starts_with("-OOM"), "round {round}: {reply}");
            }
        }
    }
}

/// Regression test: an available namespace stores expired keys for its grace period of ten days, and they counted
/// towards `max-size` for that long.
#[test]
fn expired_keys_do_not_keep_an_available_namespace_full() {
    let server = start();
    let cluster = Cluster::new();
    for mut client in [server.connect(), cluster.connect(0)] {
        assert_eq!(client.call("NAMESPACE CREATE brief mode available max-size 1MiB shards 1"), "+OK|");
        until("the node knows the namespace", || client.call("SELECT brief") == "+OK|");

        let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(256 << 10).collect();
        let mut keys = 0..;
        until("the namespace is full", || {
            let key = keys.next().unwrap().to_string();
            client.send(&encode(&[b"SET", key.as_bytes(), &value, b"EX", b"3"]));
            client.reply().starts_with("-OOM")
        });

        until("all keys have expired", || client.call("DBSIZE") == ":0|");
        until("the namespace has room", || client.call("SET k v") == "+OK|");
    }
}

/// Regression test: the estimate of the expired keys hid a small share of keys that live longer, although there were few
/// enough to count them.
#[test]
fn a_few_lasting_keys_among_many_expired_ones_fill_an_available_namespace() {
    let server = start();
    let mut client = server.connect();
    client.script(&[("NAMESPACE CREATE mixed mode available shards 1", "+OK|"), ("SELECT mixed", "+OK|")]);

    for key in 0..2_000 {
        let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(16_000).collect();
        let lifetime_ms: &[u8] = if key % 25 == 0 { b"3600000" } else { b"1" };
        client.send(&encode(&[b"SET", key.to_string().as_bytes(), &value, b"PX", lifetime_ms]));
        assert_eq!(client.reply(), "+OK|");
    }

    client.script(&[("SAVE", "+OK|"), ("NAMESPACE SET mixed max-size 1MiB", "+OK|")]);
    until("the namespace is full", || client.call("SET k v").starts_with("-OOM"));
}

#[test]
fn history_does_not_fill_a_namespace_in_a_cluster() {
    overwrite_within_the_limit(&mut Cluster::new().connect(0), 64 << 10);
}

#[test]
fn values_in_blob_files_count_towards_the_limit() {
    let server = start();
    let mut client = server.connect();
    client.script(&[("NAMESPACE CREATE users max-size 4MiB", "+OK|"), ("SELECT users", "+OK|")]);
    fill(&mut client);
    // `SAVE` flushes the values to blob files. After the deletion, a write succeeds as soon as the
    // namespace's size has been measured again.
    client.script(&[("SAVE", "+OK|"), ("DEL 0 1", ":2|")]);
    until("writes are accepted", || !is_full(&client.call("SET new 1")));
    let taken = fill(&mut client);
    assert!(taken <= 4, "{taken} values of 256 KiB");
}

// Regression: the error said to delete something, although only the history kept the namespace full. Then it
// advised `history 0`, without saying that this destroys the only copy of the deleted data.
#[test]
fn a_namespace_that_its_history_keeps_full_says_so_and_warns_against_shortening_it() {
    let server = start();
    let mut client = server.connect();
    client.script(&[("NAMESPACE CREATE users max-size 4MiB history 1h", "+OK|"), ("SELECT users", "+OK|")]);
    let value = "v".repeat(4 << 10);
    let fill = |client: &mut Client| {
        let replies = (0..2000).map(|field| client.call(&format!("HSET hash {field} {value}")));
        replies.into_iter().find(|reply| reply != ":1|").unwrap()
    };
    let advice = "the history of 1h has passed. A shorter history would permanently discard";
    let refusal = fill(&mut client);
    assert!(is_full(&refusal) && refusal.contains(advice), "{refusal}");
    assert!(!refusal.contains("history 0"), "{refusal}");
    // The keys of a namespace that is small enough to be counted stop counting with the flush.
    assert_eq!(client.call("FLUSHDB"), "+OK|");
    until("the advice has ended", || !client.call("SET new 1").contains(advice));
    // So do the elements of a deleted collection.
    assert!(fill(&mut client).contains(advice));
    assert_eq!(client.call("DEL hash"), ":1|");
    until("writes are accepted", || !is_full(&client.call("SET new 2")));
    assert_eq!(client.call("GET new"), "$1|2|");
}
