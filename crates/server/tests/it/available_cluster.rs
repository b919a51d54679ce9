//! Available namespaces on three nodes, one of which stops and returns.

use crate::client::TestServer;
use crate::cluster::Cluster;
use crate::http::ask;
use kvorum_testkit::until;
use std::time::Duration;
use tokio::time::Instant;

/// How long a coordinator waits for replicas.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

// Regression: a replica without a connection counted as failed at once, even if it returned in time.
#[test]
fn a_request_waits_for_a_replica_that_is_reconnecting() {
    let mut cluster = Cluster::new();
    until("all replicas accept a write", || {
        ask(cluster.server(0), "PUT /v0/entity?id=x&ack=3&from=3", "", b"v").0 == 201
    });
    cluster.stop(2);
    let address = cluster.server(0).http;
    let read = move || {
        let (mut client, begun) = (TestServer::connect_to(address), Instant::now());
        client.send(b"GET /v0/entity?id=x&ack=3&from=3 HTTP/1.1\r\nHost: localhost\r\n\r\n");
        let (head, _) = client.response();
        // On a slow machine the node may return too late, but the request must not fail before its timeout.
        assert!(head.starts_with("HTTP/1.1 200") || begun.elapsed() >= REQUEST_TIMEOUT, "{head}");
    };
    read();
    let reader = std::thread::spawn(read);
    cluster.start(2);
    reader.join().unwrap();
}
