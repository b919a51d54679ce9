//! The wait times of slow commands, as reported by `/v1/slowlog`.

use crate::client::{TestServer, start_in, start_on, start_with};
use crate::cluster::Cluster;
use crate::eviction::pipeline;
use crate::http::ask;
use kvorum_node::{Node, NodeSettings};
use serde_json::{Value, json};
use std::sync::Arc;

/// The newest entries, the newest first.
fn newest(server: &TestServer, count: usize) -> Vec<Value> {
    let (status, _, body) = ask(server, &format!("GET /v1/slowlog?limit={count}"), "", b"");
    assert_eq!(status, 200);
    serde_json::from_slice::<Value>(&body).unwrap()["entries"].as_array().unwrap().clone()
}

fn micros(entry: &Value, part: &str) -> u64 {
    entry[&format!("{part}_micros")].as_u64().unwrap_or_else(|| panic!("no {part}: {entry}"))
}

#[test]
fn entries_include_the_commit_wait_and_cover_keys_and_transactions() {
    let server = start_with(|settings| settings.slow_log_micros = 0);
    let mut client = server.connect();
    client.script(&[("SET a 1", "+OK|"), ("GET b", "$-1|")]);
    let [get, set] = &newest(&server, 2)[..] else { panic!("two commands") };
    assert!(micros(set, "commit") > 0 && set["command"] == json!(["SET", "a", "1"]), "{set}");
    assert_eq!((micros(get, "commit"), micros(get, "forward")), (0, 0), "{get}");
    // The duration consists of execution time and disk wait, without the commit wait. The first write waits
    // for the disk because it creates the database's files.
    let (all, parts) = (set["micros"].as_u64().unwrap(), micros(set, "work") + micros(set, "disk"));
    assert!(all.abs_diff(parts) <= 1, "{set}");
    client.script(&[("KEYS a", "*1|$1|a|"), ("MULTI", "+OK|"), ("INCR a", "+QUEUED|"), ("EXEC", "*1|:2|")]);
    client.script(&[("CLIENT TRACE 4bf92f35", "+OK|"), ("GET a", "$1|2|")]);
    assert_eq!(newest(&server, 1)[0]["trace"], "4bf92f35");
    let commands: Vec<_> = newest(&server, 3).iter().map(|entry| entry["command"][0].clone()).collect();
    assert_eq!(commands, ["GET", "INCR", "KEYS"]);
}

/// Regression: the disk wait was not included in any measurement of a command.
#[test]
fn disk_reads_count_towards_the_duration_of_a_command() {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    let node = Node::open(NodeSettings::new(folder.path().join("data"))).unwrap();
    let server = start_on(node.clone(), Arc::clone(&folder), |_| {});
    assert_eq!(server.connect().call("SET cold value"), "+OK|");
    node.flush().unwrap();
    drop((server, node));
    let server = start_in(folder, |settings| settings.slow_log_micros = 0);
    assert_eq!(server.connect().call("GET cold"), "$5|value|");
    let entry = &newest(&server, 1)[0];
    let (all, work, disk) = (entry["micros"].as_u64().unwrap(), micros(entry, "work"), micros(entry, "disk"));
    assert!(disk > 0 && all >= disk && all - disk <= work + 1, "{entry}");
}

#[test]
fn a_cluster_reports_commit_and_forwarding_times_separately() {
    let cluster = Cluster::new();
    let mut entries = Vec::new();
    // The database has one leader, so two of the three nodes forward its commands.
    for at in 0..3 {
        let mut client = cluster.connect(at);
        client.script(&[("CONFIG SET slowlog-log-slower-than 0", "+OK|")]);
        for number in 0..20 {
            assert_eq!(client.call(&format!("SET k{number} v")), "+OK|");
        }
        entries.extend(newest(cluster.server(at), 20));
    }
    let (forwarded, own): (Vec<&Value>, _) = entries.iter().partition(|entry| micros(entry, "forward") > 0);
    assert!(
        !forwarded.is_empty() && !own.is_empty(),
        "{} of {} were forwarded",
        forwarded.len(),
        entries.len()
    );
    assert!(own.iter().all(|entry| micros(entry, "commit") > 0), "{own:?}");
    // The leader samples the replication lag of the other nodes once per second.
    let metrics = |at| String::from_utf8(ask(cluster.server(at), "GET /metrics", "", b"").2).unwrap();
    let has_all = |at: usize| {
        let samples = [
            "kvorum_leader_changes_total{namespace=\"0\",reason=\"timeout\"} ",
            "kvorum_shards{namespace=\"0\",state=\"rebuilding\"} ",
            &format!("kvorum_replication_lag_entries{{namespace=\"0\",node=\"n{}\"}} ", (at + 1) % 3),
        ];
        let metrics = metrics(at);
        samples.iter().all(|sample| metrics.contains(sample))
    };
    assert!((0..3).cycle().take(30_000).any(has_all), "{}", metrics(0));
}

/// Regression: slow HTTP requests were not recorded, and their trace ids were dropped at the node.
#[test]
fn slow_http_requests_are_recorded_with_their_trace_id() {
    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    let server = start_with(|settings| settings.slow_log_micros = 0);
    let parent = format!("traceparent: 00-{TRACE}-00f067aa0ba902b7-01\r\n");
    assert_eq!(ask(&server, "PUT /v1/ns/3/keys/a%20b", &parent, b"value").0, 200);
    // Requests that are not on keys are excluded, because the console polls the status every other second.
    assert_eq!(ask(&server, "GET /v1/status", &parent, b"").0, 200);
    let entry = &newest(&server, 1)[0];
    assert_eq!(entry["command"], json!(["HTTP", "PUT", "/v1/ns/3/keys/a%20b"]));
    assert_eq!((&entry["trace"], &entry["namespace"]), (&json!(TRACE), &json!("3")));
    assert!(entry["commit_micros"].as_u64() > Some(0), "{entry}");
    let bad = format!("traceparent: 00-{}-00f067aa0ba902b7-01\r\n", TRACE.to_uppercase());
    assert_eq!(ask(&server, "GET /get?key=a", &bad, b"").0, 404);
    let entry = &newest(&server, 1)[0];
    assert_eq!((&entry["command"][1], &entry["trace"]), (&json!("GET"), &json!("")));
    // `SLOWLOG GET` returns only the six fields per entry that Redis clients expect.
    let mut client = server.connect();
    let reply = client.call("SLOWLOG GET 1");
    assert!(reply.starts_with("*1|*6|:") && reply.contains("|*3|$4|HTTP|$3|GET|$10|/get?key=a|"), "{reply}");
}

/// Sends a slow `SORT` among many reads, by itself and in a transaction, and expects an entry for it.
fn check_sort_among_reads(server: &TestServer, elements: usize) {
    let mut client = server.connect();
    let numbers: Vec<_> = (0..elements).map(|at| format!("{}.5", at * 7919 % elements)).collect();
    client.call("DEL list");
    client.call(&format!("RPUSH list {}", numbers.join(" ")));
    client.script(&[("CONFIG SET slowlog-log-slower-than 1000", "+OK|")]);

    let mut lines = vec!["GET absent".to_owned(); 180];
    lines.insert(90, "SORT list LIMIT 0 1".to_owned());
    let transaction = [&["MULTI".to_owned()], &lines[..], &["EXEC".to_owned()]].concat();

    for lines in [lines, transaction] {
        // The first run fills the caches, because a read from the disk has always been attributed.
        pipeline(&mut client, &lines);
        client.script(&[("SLOWLOG RESET", "+OK|")]);
        pipeline(&mut client, &lines);

        let entries = newest(server, 128);
        let address = client.address().to_string();
        let is_sort = |entry: &Value| entry["command"][0] == "SORT" && entry["client"] == address;
        assert!(entries.iter().any(is_sort), "{elements} elements, {}: {entries:?}", lines[0]);
    }
}

/// Regression: each command got the mean duration of its batch.
#[test]
fn a_slow_command_in_a_pipeline_gets_its_entry() {
    let single = start_with(|_| {});
    let cluster = Cluster::new();

    for server in [&single, cluster.server(0), cluster.server(1), cluster.server(2)] {
        check_sort_among_reads(server, 6_000);
        check_sort_among_reads(server, 20_000);
    }
}

/// Regression: the wait for a commit was divided among the commands in a cluster, and left out on one node.
#[test]
fn the_latency_of_each_pipelined_write_includes_the_whole_commit() {
    const WRITES: usize = 16;
    let single = start_with(|_| {});
    let cluster = Cluster::new();

    for server in [&single, cluster.server(0), cluster.server(1), cluster.server(2)] {
        let mut client = server.connect();
        client.script(&[("MSET a 1", "+OK|"), ("CONFIG SET slowlog-log-slower-than 0", "+OK|")]);
        pipeline(&mut client, &vec!["SET a 1".to_owned(); WRITES]);

        let metrics = String::from_utf8(ask(server, "GET /metrics", "", b"").2).unwrap();
        let name = "kvorum_command_duration_seconds_sum{command=\"set\"} ";
        let seconds: f64 = metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap();

        let parts =
            |entry: &Value| micros(entry, "work") + micros(entry, "commit") + micros(entry, "forward");
        let logged: u64 = newest(server, WRITES).iter().map(parts).sum();
        assert!(seconds * 1e6 + 1.0 >= logged as f64, "{seconds} s, but {logged} µs in the slow log");

        // Parts of a divided wait could never add up to more than the time that has passed.
        kvorum_testkit::until("the waits overlap", || {
            let begun = tokio::time::Instant::now();
            pipeline(&mut client, &vec!["SET a 1".to_owned(); WRITES]);
            let passed = begun.elapsed().as_micros();
            u128::from(newest(server, WRITES).iter().map(parts).sum::<u64>()) > passed
        });
    }
}

/// Regression test: a transaction in an HTTP request did not claim its measurements, so their entries stayed in the
/// slow log of the leader.
#[test]
fn a_transaction_over_http_can_stay_out_of_the_slow_log() {
    let single = start_with(|_| {});
    let cluster = Cluster::new();
    let headers = "Content-Type: application/json\r\nKvorum-Slow-Log: skip\r\n";
    let script = "for i = 1, 1000000 do end return redis.call('INCR', KEYS[1])";
    let body = json!([["MULTI"], ["EVAL", script, "1", "a"], ["EXEC"]]).to_string();

    for server in [&single, cluster.server(0), cluster.server(1), cluster.server(2)] {
        server.connect().script(&[
            ("SET a 0", "+OK|"),
            ("CONFIG SET slowlog-log-slower-than 0", "+OK|"),
            ("SLOWLOG RESET", "+OK|"),
        ]);

        let (_, _, response) = ask(server, "POST /v1/ns/0/commands", headers, body.as_bytes());
        let response: Value = serde_json::from_slice(&response).unwrap();
        assert_eq!(response["replies"][2], json!([1]));

        let entries = newest(server, 128);
        assert!(entries.iter().all(|entry| entry["command"][0] != "EVAL"), "{entries:?}");
    }
}
