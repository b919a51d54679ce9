//! `INFO`, as monitoring tools read it.

use crate::client::{Client, encode, start, start_in, start_with};
use crate::cluster::Cluster;
use kvorum_model::INTERNAL_PREFIX;
use kvorum_testkit::until;

fn lines(client: &mut Client, words: &str) -> Vec<String> {
    client.call(words).split('|').skip(1).filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

// Regression: the number of entries in the trees was reported, so that every overwrite and deletion
// counted as a key.
#[test]
fn info_keyspace_counts_keys_and_not_versions() {
    let server = start();
    let mut client = server.connect();
    for value in 0..100 {
        client.call(&format!("SET k{} {value}", value % 3));
    }
    client.script(&[("SET k2 v EX 1000", "+OK|"), ("SELECT entity", "+OK|"), ("SET e v", "+OK|")]);
    let keyspace = lines(&mut client, "INFO keyspace");
    let [heading, of_zero] = &keyspace[..] else { panic!("{keyspace:?}") };
    assert_eq!(heading, "# Keyspace");
    let ttl = of_zero.strip_prefix("db0:keys=3,expires=1,avg_ttl=").and_then(|ttl| ttl.parse::<u64>().ok());
    assert!(ttl.is_some_and(|ttl| (900_000..=1_000_000).contains(&ttl)), "{of_zero}");
    assert_eq!(
        lines(&mut client, "INFO namespaces"),
        ["# Namespaces", "namespace_entity:keys=1,expires=0,avg_ttl=0"]
    );
}

// Regression: the keys in which a standby keeps its position were counted, unlike in `DBSIZE`.
#[test]
fn info_keyspace_leaves_out_internal_keys() {
    let cluster = Cluster::new();
    let standalone = start();
    let internal_key = [INTERNAL_PREFIX, b"position"].concat();

    for server in [cluster.server(0), &standalone] {
        let mut client = server.connect();
        client.send(&encode(&[b"MSET", &internal_key, b"1", b"a", b"1"]));
        assert_eq!(client.reply(), "+OK|");

        until("the node has both keys", || lines(&mut client, "INFO keyspace").len() == 2);
        assert_eq!(lines(&mut client, "INFO keyspace")[1], "db0:keys=1,expires=0,avg_ttl=0");
    }
}

// Regression: only an `INFO` outside a transaction counted the keys, so one inside showed the last count, however old.
#[test]
fn info_in_a_transaction_counts_the_keys() {
    let reports_the_key = |mut client: Client| {
        client.script(&[("MULTI", "+OK|"), ("INFO keyspace", "+QUEUED|")]);
        client.call("EXEC").contains("|db0:keys=1,")
    };

    let server = start();
    assert_eq!(server.connect().call("SET a 1"), "+OK|");
    assert!(reports_the_key(server.connect()));

    let cluster = Cluster::new();
    assert_eq!(cluster.connect(0).call("SET a 1"), "+OK|");
    until("a node reports the key", || (0..3).any(|at| reports_the_key(cluster.connect(at))));
}

#[test]
fn info_has_the_fields_that_monitoring_tools_read() {
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("SET a 1", "+OK|"),
        ("GET a", "$1|1|"),
        ("MGET a none", "*2|$1|1|$-1|"),
        ("INCRBY a x", "-ERR value is not an integer or out of range|"),
    ]);
    let info = lines(&mut client, "INFO");
    let value = |name: &str| {
        let found = info.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        found.unwrap_or_else(|| panic!("no {name} in {info:?}")).to_owned()
    };
    assert_eq!(["keyspace_hits", "keyspace_misses", "evicted_keys"].map(value), ["2", "1", "0"]);
    for number in [
        "expired_keys",
        "instantaneous_ops_per_sec",
        "total_commands_processed",
        "used_memory",
        "used_memory_peak",
        "total_system_memory",
        "mem_fragmentation_ratio",
        "master_repl_offset",
        "connected_clients",
    ] {
        assert!(value(number).parse::<f64>().is_ok(), "{number}");
    }
    assert_eq!((value("role"), value("master_replid").len()), ("master".to_owned(), 40));
    assert_eq!(value("errorstat_ERR"), "count=1");
    assert!(!info.iter().any(|line| line.starts_with("cmdstat_")), "asked for only");
    let commands = lines(&mut client, "INFO commandstats");
    assert!(commands.iter().any(|line| line.starts_with("cmdstat_get:calls=1,usec=")), "{commands:?}");
    let failed = |line: &String| line.starts_with("cmdstat_incrby:") && line.ends_with(",failed_calls=1");
    assert!(commands.iter().any(failed), "{commands:?}");
    let times = lines(&mut client, "INFO latencystats");
    assert!(times.iter().any(|line| line.starts_with("latency_percentiles_usec_get:p50=")), "{times:?}");
}

// Regression: transactions, timed-out blocking commands and denied commands were not counted.
#[test]
fn info_counts_transactions_timeouts_and_denials() {
    let server = start();
    let (mut client, mut admin) = (server.connect(), server.connect());
    for line in ["MULTI", "NONE", "EXEC", "MULTI", "EXEC", "BLPOP q 0.001", "AUTH u p", "WATCH a b"] {
        client.call(line);
    }
    let info = admin.call("INFO everything");
    for wanted in [
        "|cmdstat_exec:calls=2,",
        "|errorstat_EXECABORT:count=1|",
        "|cmdstat_blpop:calls=1,",
        "|acl_access_denied_auth:1|",
        "|watching_clients:1|total_watched_keys:2|",
    ] {
        assert!(info.contains(wanted), "{wanted} is missing in {info}");
    }
    admin.call("CONFIG GET port");
    assert!(admin.call("LATENCY HISTOGRAM config").contains("|config|get|"));
}

// Regression: `run_id` was the id of the store, so clients did not notice that the script cache was gone.
#[test]
fn run_id_changes_at_every_start() {
    let folder = std::sync::Arc::new(tempfile::tempdir().unwrap());
    let [first, second] = [(); 2].map(|()| {
        let server = start_in(folder.clone(), |_| {});
        let info = lines(&mut server.connect(), "INFO server");
        info.iter().find_map(|line| line.strip_prefix("run_id:")).unwrap().to_owned()
    });
    assert!(first.len() == 40 && first.bytes().all(|byte| byte.is_ascii_hexdigit()), "{first}");
    assert_ne!(first, second);
}

// Regression: the name was a constant.
#[test]
fn info_names_the_allocator_of_the_program() {
    let server = start_with(|settings| settings.allocator = "mimalloc");
    assert!(server.connect().call("INFO memory").contains("|mem_allocator:mimalloc|"));
}

// Regression: a script's error code reached the operator's terminal unchanged.
#[test]
fn error_codes_of_scripts_are_escaped() {
    let server = start();
    let mut client = server.connect();
    client.call(r"EVAL return{err='A\27[2J:B\32text'} 0");
    assert_eq!(lines(&mut client, "INFO errorstats"), ["# Errorstats", r"errorstat_A\x1b[2J\x3aB:count=1"]);
}
