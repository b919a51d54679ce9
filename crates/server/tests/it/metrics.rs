//! `/metrics`, as a scraper reads it.

use crate::client::{TestServer, start};
use crate::cluster::Cluster;
use crate::http::ask;
use crate::long_scripts::on_one_node_and_on_three;
use kvorum_testkit::until;
use std::collections::BTreeSet;
use std::path::Path;

fn scrape(server: &TestServer, line: &str, headers: &str) -> String {
    let (status, head, body) = ask(server, line, headers, b"");
    assert_eq!(status, 200, "{head}");
    String::from_utf8(body).unwrap()
}

/// The value of a sample.
fn value(text: &str, sample: &str) -> f64 {
    let found = text.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' '));
    found.unwrap_or_else(|| panic!("no {sample} in {text}")).parse().unwrap()
}

/// Regression test: a standalone node measured only the commits of RESP clients, so their alert missed HTTP writes.
#[test]
fn the_commit_of_an_http_write_is_measured() {
    let server = start();
    let commits = || value(&scrape(&server, "GET /metrics", ""), "kvorum_commit_duration_seconds_count");

    let before = commits();
    assert_eq!(ask(&server, "PUT /v1/ns/0/keys/a", "", b"x").0, 200);
    assert!(commits() > before);
}

#[test]
fn commands_are_measured() {
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("SET a x", "+OK|"),
        ("GET a", "$1|x|"),
        ("GET none", "$-1|"),
        ("INCR a", "-ERR value is not an integer or out of range|"),
        ("MULTI", "+OK|"),
        ("SET b 1", "+QUEUED|"),
        ("EXEC", "*1|+OK|"),
    ]);
    let text = scrape(&server, "GET /metrics", "");
    let at = |sample: &str| value(&text, sample);
    assert_eq!(at("kvorum_command_duration_seconds_count{command=\"get\"}"), 2.0);
    assert_eq!(at("kvorum_command_duration_seconds_bucket{command=\"get\",le=\"+Inf\"}"), 2.0);
    assert_eq!(at("kvorum_errors_total{code=\"ERR\"}"), 1.0);
    assert_eq!(at("kvorum_namespace_operations_total{namespace=\"0\",kind=\"read\"}"), 2.0);
    assert_eq!(at("kvorum_namespace_operations_total{namespace=\"0\",kind=\"write\"}"), 3.0);
    assert_eq!(at("kvorum_keyspace_misses_total{namespace=\"0\"}"), 1.0);
    // Both writes waited for a sync of the write-ahead log.
    assert!(
        at("kvorum_commit_duration_seconds_count") >= 2.0
            && at("kvorum_wal_sync_duration_seconds_count") >= 1.0
    );
    assert!(at("kvorum_commit_duration_seconds_sum") > 0.0 && at("kvorum_disk_free_bytes") > 0.0);
    assert_eq!(at("kvorum_open_connections{protocol=\"resp\"}"), 1.0);
    let again = scrape(&server, "GET /metrics", "");
    let sample =
        "kvorum_http_request_duration_seconds_count{route=\"/metrics\",method=\"GET\",status=\"200\"}";
    assert_eq!(value(&again, sample), 1.0);
}

#[test]
fn keys_that_expire_and_connections_are_counted() {
    let server = start();
    let mut client = server.connect();
    client.script(&[("SET a x PX 1", "+OK|"), ("SELECT 3", "+OK|"), ("SET b x PX 1", "+OK|")]);
    until("the key has expired", || client.call("GET b") == "$-1|");
    client.script(&[("GET b", "$-1|"), ("SELECT 0", "+OK|"), ("EXISTS a", ":0|")]);
    assert!(client.call("INFO stats").contains("|expired_keys:2|"));
    let text = scrape(&server, "GET /metrics", "");
    let expired =
        ["0", "3"].map(|name| value(&text, &format!("kvorum_expired_keys_total{{namespace=\"{name}\"}}")));
    assert_eq!(expired, [1.0, 1.0]);
    let connections = ["resp", "http"]
        .map(|protocol| value(&text, &format!("kvorum_connections_total{{protocol=\"{protocol}\"}}")));
    assert_eq!(connections, [1.0, 1.0]);
    assert_eq!(value(&text, "kvorum_read_only{reason=\"disk_full\"}"), 0.0);
    assert!(text.contains("kvorum_cache_requests_total{result=\"hit\"}"));
    client.script(&[("CONFIG RESETSTAT", "+OK|")]);
    assert!(client.call("INFO stats").contains("|expired_keys:0|"));
}

#[test]
fn every_name_is_documented() {
    let server = start();
    server.connect().call("SET a 1");
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/metrics.md");
    let page = std::fs::read_to_string(page).unwrap();
    let plain = scrape(&server, "GET /metrics", "Accept: text/plain\r\n");
    let names: Vec<&str> =
        plain.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len(), "a name comes twice");
    for name in &names {
        assert!(page.contains(&format!("| `{name}` |")), "{name} is not in docs/reference/metrics.md");
    }
    assert!(names.contains(&"kvorum_engine_trees") && !names.contains(&"kvorum_engine_flushes"));

    let with_parameter = scrape(&server, "GET /metrics?former=no", "Accept: text/plain\r\n");
    assert!(with_parameter.contains("\nkvorum_engine_trees "));
    assert!(!plain.contains("# EOF") && scrape(&server, "GET /metrics", "").ends_with("# EOF\n"));
}

/// Regression test: the counts were only reported for namespaces with a replica on the node.
#[test]
fn every_node_reports_the_operations_that_it_has_served() {
    let cluster = Cluster::new();
    assert_eq!(cluster.connect(0).call("NAMESPACE CREATE single shards 1 replication 1"), "+OK|");

    for server in cluster.running() {
        let mut client = server.connect();
        until("the namespace is known", || client.call("SELECT single") == "+OK|");
        client.script(&[("SET a 1", "+OK|"), ("GET a", "$1|1|")]);

        let hits = "kvorum_keyspace_hits_total{namespace=\"single\"} 1\n";
        until("the hit is reported", || scrape(server, "GET /metrics", "").contains(hits));
    }
}

/// Regression test: such a namespace and those without a label of their own gave two samples of the same series.
#[test]
fn a_namespace_named_other_is_added_to_the_other_namespaces() {
    on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        let names = std::iter::once("other".to_owned()).chain((0..100).map(|number| format!("n{number}")));
        for name in names {
            assert_eq!(client.call(&format!("NAMESPACE CREATE {name} shards 1")), "+OK|");
        }
        for name in ["other", "n99"] {
            client.script(&[(&format!("SELECT {name}"), "+OK|"), ("SET a 1", "+OK|"), ("GET a", "$1|1|")]);
        }

        let hits = "kvorum_keyspace_hits_total{namespace=\"other\"} 2\n";
        until("the hits are reported", || scrape(server, "GET /metrics", "").contains(hits));
        let text = scrape(server, "GET /metrics", "");
        assert_eq!(text.matches("kvorum_namespace_keys{namespace=\"other\"}").count(), 1);
    });
}
