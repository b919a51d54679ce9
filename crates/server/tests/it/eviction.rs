//! Eviction on a standalone node.

use crate::client::{Client, TestServer, encode, start, start_in};
use crate::http::ask;
use crate::long_scripts::on_one_node_and_on_three;
use kvorum_testkit::until;
use std::ops::Range;
use std::sync::Arc;

/// The `max-size` of the caches in these tests.
pub(crate) const LIMIT: usize = 2 << 20;

/// The size of a value, and approximately that of its entry.
pub(crate) const VALUE_BYTES: usize = 2 << 10;

/// The number of values that reach the limit.
pub(crate) const CAPACITY: usize = LIMIT / VALUE_BYTES;

/// The number of values at which writers wait for eviction.
const CEILING: usize = CAPACITY * 11 / 10;

const PIPELINE: usize = 32;

/// Connects to a server, and makes database 0 a cache with this policy.
pub(crate) fn cache(server: &TestServer, policy: &str) -> Client {
    let mut client = server.connect();
    assert_eq!(client.call(&format!("CONFIG SET maxmemory 2mb maxmemory-policy {policy}")), "+OK|");
    client
}

pub(crate) fn value() -> String {
    "v".repeat(VALUE_BYTES)
}

pub(crate) fn pipeline(client: &mut Client, lines: &[String]) -> Vec<String> {
    let request = |line: &String| encode(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    client.send(&lines.iter().flat_map(request).collect::<Vec<_>>());
    lines.iter().map(|_| client.reply()).collect()
}

/// Writes a value to each numbered key, and calls `between` after each pipeline. No write may fail.
pub(crate) fn write(
    client: &mut Client,
    keys: Range<usize>,
    options: &str,
    mut between: impl FnMut(&mut Client),
) {
    let value = value();
    for keys in keys.collect::<Vec<_>>().chunks(PIPELINE) {
        let lines: Vec<_> = keys.iter().map(|key| format!("SET key:{key} {value}{options}")).collect();
        pipeline(client, &lines).iter().for_each(|reply| assert_eq!(reply, "+OK|"));
        between(client);
    }
}

pub(crate) fn number(client: &mut Client, command: &str) -> usize {
    client.call(command).trim_matches([':', '|']).parse().unwrap()
}

pub(crate) fn info(client: &mut Client, field: &str) -> usize {
    let text = client.call("INFO memory stats");
    text.split('|').find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok()).unwrap()
}

/// Regression: the value was the most recently used, so all other keys were evicted before it.
#[test]
fn a_value_that_is_larger_than_the_cache_is_evicted_alone() {
    let server = start();
    let mut client = cache(&server, "allkeys-lru");
    write(&mut client, 0..CAPACITY / 2, "", |_| ());
    assert_eq!(client.call(&format!("SET large {}", "v".repeat(LIMIT))), "+OK|");
    until("the key is evicted", || client.call("EXISTS large") == ":0|");
    assert_eq!(number(&mut client, "DBSIZE"), CAPACITY / 2);
}

/// Regression test: if half of the cache had to go, all keys were candidates, so they were evicted in key order.
#[test]
fn a_cache_that_is_made_much_smaller_keeps_the_keys_that_were_read_last() {
    on_one_node_and_on_three(|server| {
        let mut client = cache(server, "allkeys-lru");
        assert_eq!(client.call("CONFIG SET maxmemory 8mb"), "+OK|");
        write(&mut client, 0..3 * CAPACITY, "", |_| ());

        let names: Vec<String> = (0..3 * CAPACITY).step_by(100).map(|key| format!("key:{key}")).collect();
        let recent = names.join(" ");
        assert_eq!(number(&mut client, &format!("TOUCH {recent}")), names.len());

        assert_eq!(client.call("CONFIG SET maxmemory 2mb"), "+OK|");
        until("keys are evicted", || number(&mut client, "DBSIZE") <= CAPACITY);
        assert_eq!(number(&mut client, &format!("EXISTS {recent}")), names.len());
    });
}

#[test]
fn a_cache_takes_ten_times_its_size_and_keeps_the_keys_that_are_read() {
    let server = start();
    let mut other = server.connect();
    other.script(&[("SELECT 1", "+OK|"), ("SET job 1", "+OK|")]);
    let mut client = cache(&server, "allkeys-lru");
    client.script(&[("MSET get 1 mget 1 script 1 touch 1 inspected 1", "+OK|"), ("HSET hash f 1", ":1|")]);
    let mut rounds = 0;
    write(&mut client, 0..10 * CAPACITY, "", |client| {
        client.script(&[
            ("GET get", "$1|1|"),
            ("MGET mget none", "*2|$1|1|$-1|"),
            ("HGET hash f", "$1|1|"),
            ("TOUCH touch", ":1|"),
            ("EVAL return(redis.call('GET','script')) 0", "$1|1|"),
        ]);
        pipeline(client, &["EXISTS", "TTL", "TYPE"].map(|command| format!("{command} inspected")));
        rounds += 1;
        let keys = number(client, "DBSIZE");
        let least = if rounds * PIPELINE > CAPACITY { CAPACITY * 8 / 10 } else { 0 };
        assert!((least..=CEILING + PIPELINE).contains(&keys), "{keys} keys after {rounds} pipelines");
    });
    client.script(&[("EXISTS inspected", ":0|"), (&format!("EXISTS key:{}", 10 * CAPACITY - 1), ":1|")]);
    until("all evictions are counted", || {
        info(&mut client, "evicted_keys") + number(&mut client, "DBSIZE") == 10 * CAPACITY + 6
    });
    assert!((LIMIT * 8 / 10..LIMIT * 12 / 10).contains(&info(&mut client, "maxmemory_used")));
    let metrics = String::from_utf8(ask(&server, "GET /metrics", "", b"").2).unwrap();
    let evicted =
        metrics.lines().find_map(|line| line.strip_prefix("kvorum_evicted_keys_total{namespace=\"0\"} "));
    assert!(evicted.unwrap().parse::<usize>().unwrap() >= 10 * CAPACITY - CEILING - PIPELINE);
    other.script(&[("GET job", "$1|1|"), ("DBSIZE", ":1|")]);
}

#[test]
fn transactions_scripts_and_http_wait_for_eviction() {
    let server = start();
    let mut client = cache(&server, "allkeys-lru");
    let value = "v".repeat(LIMIT / 8);
    for key in 0..24 {
        let lines = [
            "MULTI".to_owned(),
            format!("SET a{key} {value}"),
            format!("SET b{key} {value}"),
            "EXEC".to_owned(),
        ];
        assert_eq!(pipeline(&mut client, &lines)[3], "*2|+OK|+OK|");
    }
    let script = |key| format!("EVAL return(redis.call('SET',KEYS[1],ARGV[1])) 1 script{key} {value}");
    assert_eq!(pipeline(&mut client, &(0..32).map(script).collect::<Vec<_>>()), ["+OK|"; 32]);
    for key in 0..32 {
        assert_eq!(ask(&server, &format!("PUT /v1/ns/0/keys/http{key}"), "", value.as_bytes()).0, 200);
    }
    assert!(number(&mut client, "DBSIZE") <= 10);
}

#[test]
fn an_eviction_is_published_and_counts_as_a_change() {
    let server = start();
    let mut client = cache(&server, "allkeys-lru");
    client.script(&[("CONFIG SET notify-keyspace-events Ke", "+OK|"), ("SET idle 1", "+OK|")]);
    let [mut subscriber, mut watcher, mut tracker] = [(); 3].map(|()| server.connect());
    assert!(subscriber.call("SUBSCRIBE __keyspace@0__:idle").ends_with(":1|"));
    watcher.script(&[("WATCH idle", "+OK|"), ("MULTI", "+OK|"), ("SET other 1", "+QUEUED|")]);
    assert!(tracker.call("HELLO 3").starts_with('%'));
    tracker.script(&[("CLIENT TRACKING ON", "+OK|"), ("GET idle", "$1|1|")]);
    write(&mut client, 0..3 * CAPACITY, "", |_| {});
    assert_eq!(client.call("EXISTS idle"), ":0|");
    assert!(subscriber.reply().ends_with("|evicted|"));
    assert_eq!(watcher.call("EXEC"), "*-1|");
    assert_eq!(tracker.reply(), ">2|$10|invalidate|*1|$4|idle|");
    assert!(client.call("|evict idle 1").starts_with("-ERR unknown command"));
}

#[test]
fn volatile_lru_evicts_only_keys_with_a_time_to_live() {
    let server = start();
    let mut client = cache(&server, "volatile-lru");
    let (kept, value) = (CAPACITY / 2, value());
    write(&mut client, 0..kept, "", |_| {});
    write(&mut client, kept..3 * CAPACITY, " EX 1000", |_| {});
    let all_kept = (0..kept).fold("EXISTS".to_owned(), |command, key| format!("{command} key:{key}"));
    assert_eq!(number(&mut client, &all_kept), kept);
    let replies = (0..CAPACITY).map(|key| client.call(&format!("SET lasting:{key} {value}")));
    let refusal = replies.into_iter().find(|reply| reply != "+OK|").unwrap();
    let expected = "-OOM the namespace 0 has reached its max-size of 2MiB: volatile-lru finds no key with a time to live";
    assert!(refusal.starts_with(expected), "{refusal}");
    assert!(client.call("SET new 1 EX 1000").starts_with(expected));
    assert_eq!(ask(&server, "PUT /v1/ns/0/keys/new", "", b"1").0, 507);
    assert_eq!(number(&mut client, &all_kept), kept);
    // Writes succeed again as soon as there is something to evict.
    pipeline(&mut client, &(0..kept).map(|key| format!("EXPIRE key:{key} 1000")).collect::<Vec<_>>());
    assert_eq!(client.call(&format!("SET new {value}")), "+OK|");
}

// The elements of a deleted collection stay readable until compaction. If they counted, every eviction of a
// collection would be followed by more until the cache was empty.
#[test]
fn large_collections_are_evicted_whole_and_free_their_space_at_once() {
    let server = start();
    let mut client = cache(&server, "allkeys-lru");
    let field = |field| format!(" field:{field} {}", "v".repeat(200));
    let fields: String = (0..500).map(field).collect();
    for key in 0..60 {
        assert_eq!(client.call(&format!("HSET hash:{key}{fields}")), ":500|");
        let keys = number(&mut client, "DBSIZE");
        assert!((key.min(15)..=24).contains(&keys), "{keys} hashes of 106 KB after {key} were written");
    }
    for key in 0..60 {
        assert!([0, 500].contains(&number(&mut client, &format!("HLEN hash:{key}"))));
    }
    assert_eq!(server.node.sweep_orphans().unwrap(), 0, "eviction has written the purge markers");
}

#[test]
fn data_that_is_overwritten_deleted_or_expired_causes_no_eviction() {
    let server = start();
    let mut client = cache(&server, "allkeys-lru");
    let keys = CAPACITY * 8 / 10;
    (0..3).for_each(|_| write(&mut client, 0..keys, "", |_| {}));
    assert_eq!(client.call("FLUSHDB"), "+OK|");
    write(&mut client, keys..2 * keys, " PX 1", |_| {});
    until("all keys are gone", || number(&mut client, "DBSIZE") == 0);
    write(&mut client, 0..keys, "", |_| {});
    assert_eq!((number(&mut client, "DBSIZE"), info(&mut client, "evicted_keys")), (keys, 0));
}

#[test]
fn a_cache_keeps_evicting_after_a_restart_and_shrinks_to_a_lower_limit() {
    let server = start();
    write(&mut cache(&server, "allkeys-lru"), 0..2 * CAPACITY, "", |_| {});
    let folder = Arc::clone(&server.folder);
    drop(server);
    let server = start_in(folder, |_| {});
    let mut client = server.connect();
    assert!(client.call("CONFIG GET maxmemory*").ends_with("|2097152|$16|maxmemory-policy|$11|allkeys-lru|"));
    until("the size is measured", || info(&mut client, "maxmemory_used") != 0);
    write(&mut client, 2 * CAPACITY..4 * CAPACITY, "", |_| {});
    assert!((CAPACITY * 8 / 10..=CEILING + PIPELINE).contains(&number(&mut client, "DBSIZE")));
    assert_eq!(client.call("CONFIG SET maxmemory 1mb"), "+OK|");
    until("keys are evicted", || number(&mut client, "DBSIZE") <= CAPACITY / 2);
}

#[test]
fn nothing_is_evicted_without_a_policy_or_while_expiry_is_held() {
    for setting in ["eviction noeviction", "expiry held"] {
        let server = start();
        let mut client = cache(&server, "allkeys-lru");
        assert_eq!(client.call(&format!("NAMESPACE SET 0 {setting}")), "+OK|");
        let value = "v".repeat(LIMIT / 8);
        let taken = (0..20).take_while(|key| client.call(&format!("SET {key} {value}")) == "+OK|").count();
        assert_eq!((taken, number(&mut client, "DBSIZE")), (8, 8), "{setting}");
        client
            .script(&[("NAMESPACE SET 0 eviction allkeys-lru expiry active", "+OK|"), ("SET new 1", "+OK|")]);
        until("a key is evicted", || info(&mut client, "evicted_keys") != 0);
    }
}

fn refused(client: &mut Client, command: &str, reason: &str) {
    let reply = client.call(command);
    assert!(reply.starts_with("-ERR") && reply.contains(reason), "{command}: {reply}");
}

#[test]
fn maxmemory_and_its_policy_belong_to_the_selected_namespace() {
    let server = start();
    let (mut client, mut other) = (server.connect(), server.connect());
    let settings = |limit: &str, policy: &str| {
        format!("*4|$9|maxmemory|${}|{limit}|$16|maxmemory-policy|${}|{policy}|", limit.len(), policy.len())
    };
    client.script(&[
        ("NAMESPACE CREATE cache", "+OK|"),
        ("SELECT cache", "+OK|"),
        ("CONFIG SET maxmemory 50mb maxmemory-policy allkeys-lrm", "+OK|"),
        ("CONFIG GET maxmemory*", &settings("52428800", "allkeys-lru")),
        ("CONFIG SET MaxMemory 100mb maxmemory-policy Volatile-LRU timeout 100", "+OK|"),
        ("CONFIG GET maxmemory*", &settings("104857600", "volatile-lru")),
    ]);
    let shown = "|maxmemory:104857600|maxmemory_human:100.00M|maxmemory_policy:volatile-lru|";
    assert!(client.call("INFO memory").contains(shown));
    assert!(client.call("EVAL return(redis.call('INFO','memory')) 0").contains(shown));
    assert!(client.call("NAMESPACE LIST").contains("|max-size|$6|100MiB|$8|eviction|$12|volatile-lru|"));
    assert_eq!(other.call("CONFIG GET maxmemory*"), settings("0", "noeviction"));
    assert!(
        other.call("INFO memory").contains("|maxmemory:0|maxmemory_human:0B|maxmemory_policy:noeviction|")
    );
    let (status, _, body) = ask(
        &server,
        "PUT /v1/ns/cache",
        "Content-Type: application/json\r\n",
        br#"{"eviction": "allkeys-lru"}"#,
    );
    let body = String::from_utf8(body).unwrap();
    assert!(status == 200 && body.contains(r#""eviction":"allkeys-lru""#), "{status} {body}");
    refused(
        &mut client,
        "CONFIG SET maxmemory 0 maxmemory-policy allkeys-mru",
        "allkeys-lru or volatile-lru",
    );
    refused(&mut client, "CONFIG SET maxmemory 0 timeout never", "timeout");
    refused(&mut client, "CONFIG SET maxmemory 1 timeout 5", "must be 0 or at least 1048576");
    refused(&mut client, "CONFIG SET maxmemory much", "must be a memory value");
    refused(&mut client, "CONFIG SET maxmemory 0 maxmemory 0", "duplicate parameter");
    refused(&mut client, "NAMESPACE SET cache history 1h", "cannot be combined with history");
    client.script(&[("MULTI", "+OK|"), ("CONFIG SET maxmemory 0", "+QUEUED|")]);
    assert!(client.call("EXEC").contains("not possible inside MULTI"));
    client.script(&[
        ("CONFIG GET maxmemory*", &settings("104857600", "allkeys-lru")),
        ("CONFIG GET timeout", "*2|$7|timeout|$3|100|"),
        ("CONFIG SET maxmemory 0", "+OK|"),
        ("CONFIG GET maxmemory*", &settings("0", "allkeys-lru")),
        ("SELECT entity", "+OK|"),
    ]);
    refused(&mut client, "CONFIG SET maxmemory-policy allkeys-lru", "only strong namespaces");
}
