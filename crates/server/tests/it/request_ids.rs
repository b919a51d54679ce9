//! A request id covers every write of the command table, and outlasts a flush.

use crate::client::{Client, TestServer, encode, start, start_on};
use crate::cluster::Cluster;
use kvorum_engine::{Clock, Parts};
use kvorum_model::{Args, Run, resolve, table};
use kvorum_node::{Node, NodeParts, NodeSettings};
use kvorum_testkit::{sampled, until};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Commands that each change something when they run in this order. `DUMPED` and `SHA` stand for a serialized
/// value and the name of [`SCRIPT`].
const WRITES: &str = "
    SET s 1, FLUSHALL, FLUSHDB, SETV s 2, SETNX s2 1, SETEX s 900 3, PSETEX s 900000 4, GETSET s 5, GETEX s EX 900,
    INCR s, DECR s, INCRBY s 2, DECRBY s 2, INCRBYFLOAT s 1.5, APPEND s 0, SETRANGE s 0 7, GETDEL s2,
    MSET a 1 b 2, MSETNX c 1 d 2, MSETEX 2 a 3 b 4 EX 900, DELEX a IFEQ 3, DELIFEQ b 4, DEL c, UNLINK d,
    SETBIT bits 1 1, BITFIELD bits SET u8 8 1, BITOP OR bits2 bits, PFADD p x, PFMERGE p2 p, PFDEBUG TODENSE p,
    EXPIRE s 800, PEXPIRE s 700000, EXPIREAT s 9000000000, PEXPIREAT s 9100000000000, PERSIST s,
    RENAME s a, RENAMENX a b, COPY b c, COPY b c DB 1, MOVE b 1, RESTORE d 0 DUMPED,
    HSET h a 1, HMSET h b 1, HSETNX h c 1, HSETEX h FIELDS 1 d 1, HINCRBY h a 1, HINCRBYFLOAT h a 1.5, HDEL h b,
    HGETDEL h FIELDS 1 c, HGETEX h EX 900 FIELDS 1 a, HEXPIRE h 800 FIELDS 1 a, HPEXPIRE h 700000 FIELDS 1 a,
    HEXPIREAT h 9000000000 FIELDS 1 a, HPEXPIREAT h 9100000000000 FIELDS 1 a, HPERSIST h FIELDS 1 a,
    RPUSH l 1 2 3 4 5 6 7 8 9 10 11 12 13 14, LPUSH l 0, LPUSHX l 0, RPUSHX l 15, LSET l 0 9, LINSERT l AFTER 5 5,
    LREM l 1 5, LTRIM l 1 -1, SORT l STORE sorted, LPOP l, RPOP l, LMPOP 1 l LEFT, LMOVE l m LEFT LEFT,
    RPOPLPUSH l m, BLPOP l 1, BRPOP l 1, BLMPOP 1 1 l LEFT, BLMOVE l m LEFT LEFT 1, BRPOPLPUSH l m 1,
    SADD t a b c d, SREM t a, SMOVE t u b, SINTERSTORE v t t, SUNIONSTORE v t u, SDIFFSTORE v t u, SPOP t,
    ZADD z 1 a 2 b 3 c 4 d 5 e 6 f 7 g 8 h 9 i 10 j 11 k, ZINCRBY z 1 k, ZRANGESTORE y z 0 1, ZUNIONSTORE y2 1 z,
    ZINTERSTORE y3 1 z, ZDIFFSTORE y4 1 z, ZREM z a, ZREMRANGEBYRANK z 0 0, ZREMRANGEBYSCORE z 3 3,
    ZREMRANGEBYLEX y - +, ZPOPMIN z, ZPOPMAX z, ZMPOP 1 z MIN, BZPOPMIN z 1, BZPOPMAX z 1, BZMPOP 1 1 z MIN,
    GEOADD g 13 38 a, GEOSEARCHSTORE g2 g FROMMEMBER a BYRADIUS 1 km, GEORADIUS g 13 38 1 km STORE g3,
    GEORADIUSBYMEMBER g a 1 km STORE g4,
    XADD x 1-0 f v, XADD x 2-0 f v, XADD x 3-0 f v, XADD x 4-0 f v, XADD x 5-0 f v, XGROUP CREATE x g 0,
    XGROUP CREATECONSUMER x g c, XREADGROUP GROUP g c COUNT 4 STREAMS x >, XREADGROUP GROUP g c BLOCK 1 STREAMS x >,
    XCLAIM x g d 0 1-0, XAUTOCLAIM x g e 0 0, XACK x g 1-0, XACKDEL x g IDS 1 2-0, XDEL x 3-0, XDELEX x IDS 1 4-0,
    XTRIM x MAXLEN 1, XSETID x 9-0, XGROUP SETID x g 0, XGROUP DELCONSUMER x g c, XGROUP DESTROY x g,
    JSON.SET j $ [1], JSON.ARRAPPEND j $ 2 3, JSON.ARRINSERT j $ 0 true, JSON.TOGGLE j $[0], JSON.NUMINCRBY j $[1] 1,
    JSON.NUMMULTBY j $[1] 2, JSON.NUMPOWBY j $[1] 2, JSON.ARRPOP j, JSON.ARRTRIM j $ 0 1, JSON.MERGE j $[0] 5,
    JSON.DEL j $[0], JSON.CLEAR j, JSON.FORGET j, JSON.MSET j $ \"a\", JSON.STRAPPEND j $ \"b\",
    BF.RESERVE f 0.01 100, BF.ADD f a, BF.MADD f b c, BF.INSERT f ITEMS d, BF.LOADCHUNK f 2 x,
    EVAL return(redis.call('INCR','n')) 0, EVALSHA SHA 0, FCALL count 0, EVAL return(redis.call('FLUSHDB')) 0";

const SCRIPT: &str = "return(redis.call('INCR','n'))";
const LIBRARY: &[u8] =
    b"#!lua name=counter\nredis.register_function('count', function() return redis.call('INCR', 'n') end)";

/// Writes without an example: `REAP` deletes only what has expired, and the others refuse a request id.
const OTHERS: [&str; 7] = [
    "reap",
    "ft.create",
    "ft.dropindex",
    "function|load",
    "function|delete",
    "function|flush",
    "function|restore",
];

fn examples() -> impl Iterator<Item = Vec<&'static [u8]>> {
    let lines = WRITES.split(",\n").flat_map(|line| line.trim().split(", "));
    lines.map(|line| line.split(' ').map(str::as_bytes).collect())
}

#[test]
fn every_write_of_the_command_table_has_an_example() {
    let mut covered: BTreeSet<_> = examples().map(|words| resolve(Args::new(&words)).unwrap().name).collect();
    covered.extend(OTHERS);
    let all = table().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let writes = all.filter(|spec| spec.is_write() && !matches!(spec.run, Run::Container));
    let missing: Vec<_> = writes.map(|spec| spec.name).filter(|name| !covered.contains(name)).collect();
    assert_eq!(missing, [""; 0]);
}

fn call_once(client: &mut Client, id: &str, is_multi: bool, words: &[&[u8]]) -> String {
    client.script(&[(&format!("CLIENT REQUESTID {id}"), "+OK|")]);
    if !is_multi {
        client.send(&encode(words));
        return client.reply();
    }
    client.send(&[encode(&[b"MULTI"]), encode(words), encode(&[b"EXEC"])].concat());
    assert_eq!(client.reply() + &client.reply(), "+OK|+QUEUED|");
    client.reply()
}

/// Runs every example on one server, flushes, and retries them all on another.
fn check_retries(first: &TestServer, second: &TestServer, place: &str) {
    let (mut client, mut other) = (first.connect(), second.connect());
    client.send(&encode(&[b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY]));
    assert_eq!(client.reply(), "$7|counter|");
    let load = encode(&[b"SCRIPT", b"LOAD", SCRIPT.as_bytes()]);
    client.script(&[("SET dumped value", "+OK|")]);
    client.send(&[encode(&[b"DUMP", b"dumped"]), load.clone()].concat());
    other.send(&load);
    let (dumped, sha, _) = (client.bytes(), client.bytes(), other.bytes());
    let fill = |word: &'static [u8]| match word {
        b"DUMPED" => &dumped[..],
        b"SHA" => &sha[..],
        word => word,
    };
    for is_multi in sampled(2, [false, true]) {
        let can_run = |words: &Vec<&[u8]>| !is_multi || words[0] != b"MOVE" && !words.contains(&&b"DB"[..]);
        let all: Vec<Vec<&[u8]>> = examples().map(|words| words.into_iter().map(fill).collect()).collect();
        let all = || all.iter().filter(|words| can_run(words)).enumerate();
        let id = |at: usize| format!("{place}-{is_multi}-{at}");
        let replies: Vec<_> =
            all().map(|(at, words)| call_once(&mut client, &id(at), is_multi, words)).collect();
        client.script(&[("FLUSHALL", "+OK|"), ("SET kept 1", "+OK|")]);
        for ((at, words), reply) in all().zip(replies) {
            let context = format!("{}: {}", id(at), words.join(&b' ').escape_ascii());
            assert!(!reply.trim_start_matches("*1|").starts_with('-'), "{context}: {reply}");
            assert_eq!(call_once(&mut other, &id(at), is_multi, words), reply, "{context}");
            assert_eq!(other.call("KEYS *"), "*1|$4|kept|", "{context}");
        }
    }
}

/// Regression test: a flush ignored its request id, and deleted those of earlier requests.
#[test]
fn no_write_is_executed_twice_on_one_node() {
    let server = start();
    check_retries(&server, &server, "standalone");
}

#[test]
fn no_write_is_executed_twice_in_one_group_or_across_groups() {
    let cluster = Cluster::new();
    check_retries(cluster.server(0), cluster.server(1), "one");
    cluster.regroup(4);
    check_retries(cluster.server(1), cluster.server(2), "four");
}

/// Regression test: a database that was never written had no tree for the record.
#[test]
fn a_request_that_begins_in_an_unused_database_is_remembered() {
    let (standalone, cluster) = (start(), Cluster::new());
    for mut client in [standalone.connect(), cluster.connect(0)] {
        client.script(&[("SELECT 5", "+OK|"), ("CLIENT REQUESTID flush", "+OK|"), ("FLUSHDB", "+OK|")]);
        client.script(&[("SET k v", "+OK|"), ("CLIENT REQUESTID flush", "+OK|"), ("FLUSHDB", "+OK|")]);
        client.script(&[("EXISTS k", ":1|")]);
        for _ in 0..2 {
            client.script(&[("SELECT 6", "+OK|"), ("CLIENT REQUESTID count", "+OK|"), ("MULTI", "+OK|")]);
            client.script(&[("EXISTS k", "+QUEUED|"), ("SELECT 5", "+QUEUED|"), ("INCR n", "+QUEUED|")]);
            client.script(&[("EXEC", "*3|:0|+OK|:1|")]);
        }
    }
}

#[test]
fn a_write_that_cannot_be_remembered_refuses_and_consumes_its_request_id() {
    let cluster = Cluster::new();
    let (mut client, mut of_cluster) = (cluster.connect(0), cluster.server(0).connect_cluster());
    for name in &OTHERS[1..] {
        client.script(&[("CLIENT REQUESTID id", "+OK|")]);
        let reply = client.call(&format!(
            "{} sync{}",
            name.replace('|', " "),
            if *name == "ft.create" { " SCHEMA a TAG" } else { "" }
        ));
        assert!(reply.starts_with("-ERR request ids"), "{name}: {reply}");
        client.script(&[("INCR n", ":1|"), ("DEL n", ":1|")]);
    }
    of_cluster.script(&[("CLIENT REQUESTID id", "+OK|")]);
    assert!(of_cluster.call("FLUSHDB").starts_with("-ERR request ids"));
}

/// Regression test: these requests ignored their id, so a retry deleted what others had written since.
#[test]
fn a_request_id_is_refused_where_a_retry_would_delete_again() {
    let server = start();
    let mut client = server.connect();
    client.script(&[("SET kept 1", "+OK|"), ("CLIENT REQUESTID id", "+OK|")]);
    assert!(client.call("NAMESPACE DROP 0").starts_with("-ERR request ids do not cover NAMESPACE DROP"));
    for request in ["DELETE /v1/ns/0", "DELETE /v0/entity?id=a", "PUT /v0/entity?id=a"] {
        assert_eq!(crate::http::ask(&server, request, "Idempotency-Key: id\r\n", b"").0, 400, "{request}");
    }
    let body = br#"[["CLIENT", "REQUESTID", "id"], ["FUNCTION", "FLUSH"]]"#;
    let response =
        crate::http::ask(&server, "POST /v1/ns/0/commands", "Content-Type: application/json\r\n", body).2;
    assert!(String::from_utf8_lossy(&response).contains("ERR request ids do not cover FUNCTION FLUSH"));
    client.script(&[("EXISTS kept", ":1|")]);
}

/// The system's clock, on a machine that has been suspended for `suspended_ms`.
struct SuspendedClock {
    real: Arc<dyn Clock>,
    suspended_ms: Arc<AtomicU64>,
}

impl Clock for SuspendedClock {
    fn monotonic(&self) -> Duration {
        self.real.monotonic()
    }

    fn unix_ms(&self) -> u64 {
        self.real.unix_ms() + self.suspended_ms.load(Relaxed)
    }

    fn boot(&self) -> Duration {
        self.real.boot() + Duration::from_millis(self.suspended_ms.load(Relaxed))
    }
}

/// Starts a standalone node and a cluster, whose clocks are `suspended_ms` ahead of the system's.
pub(crate) fn start_with_clocks_ahead(suspended_ms: &Arc<AtomicU64>) -> (TestServer, Cluster) {
    let of_nodes = Arc::clone(suspended_ms);
    let open = move |settings| {
        let real = NodeParts::real()?;
        let clock =
            SuspendedClock { real: Arc::clone(&real.storage.clock), suspended_ms: Arc::clone(&of_nodes) };
        let storage = Parts::new(Arc::clone(&real.storage.fs), Arc::new(clock));
        Node::open_with(settings, NodeParts { storage, ..real })
    };

    let folder = Arc::new(tempfile::tempdir().unwrap());
    let node = open(NodeSettings::new(folder.path().join("data"))).unwrap();
    (start_on(node, folder, |_| {}), Cluster::opened_by(open))
}

/// Regression test: a client's id with the prefix of the server's own ids was forgotten after a minute, like those.
#[test]
fn a_request_id_with_the_prefix_of_the_server_is_remembered_like_any_other() {
    let suspended_ms = Arc::new(AtomicU64::new(0));
    let (standalone, cluster) = start_with_clocks_ahead(&suspended_ms);
    let mut clients = [standalone.connect(), cluster.connect(0)];
    let increment = [("CLIENT REQUESTID kvorum:1", "+OK|"), ("INCR n", ":1|")];

    for client in &mut clients {
        client.script(&increment);
        client.script(&[("SET timer 1 EX 100", "+OK|")]);
    }

    suspended_ms.store(120_000, Relaxed);
    for client in &mut clients {
        until("the time has passed", || client.call("EXISTS timer") == ":0|");
        client.script(&increment);
    }
}

/// Regression test: a cluster cut a deletion into portions of 10,000 keys, and only the first one in each group had an
/// idempotency record. A retry executed the others again.
#[test]
fn a_retried_deletion_of_very_many_keys_keeps_newer_values() {
    const KEYS: usize = 24_000;

    let check = |client: &mut Client, command: &str, prefix: &str, id: &str| {
        let keys = String::from_iter((0..KEYS).map(|number| format!(" {prefix}{number}")));
        let pairs = String::from_iter((0..KEYS).map(|number| format!(" {prefix}{number} 1")));
        let all = format!(":{KEYS}|");

        for remaining in [":0|", all.as_str()] {
            assert_eq!(client.call(&format!("MSET{pairs}")), "+OK|");
            assert_eq!(client.call(&format!("CLIENT REQUESTID {id}")), "+OK|");
            assert_eq!(client.call(&format!("{command}{keys}")), all, "{id}");
            assert_eq!(client.call(&format!("EXISTS{keys}")), remaining, "{id}");
        }
    };

    let standalone = start();
    check(&mut standalone.connect(), "DEL", "d", "standalone");

    let cluster = Cluster::new();
    let mut client = cluster.connect(1);
    check(&mut client, "DEL", "d", "one-group");
    check(&mut client, "UNLINK", "{a}", "one-shard");

    cluster.regroup(2);
    check(&mut client, "DEL", "d", "two-groups");
}
