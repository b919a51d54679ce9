//! Links between namespaces of different clusters.

use crate::client::{Client, TestServer, start};
use crate::cluster::Cluster;
use kvorum_testkit::until;

/// Makes database 0 of `standby` follow that of `source`, and waits until `value` has been replicated.
fn link(source: &TestServer, standby: &TestServer, value: &str) {
    let add = format!("STANDBY ADD redis://{}/0", standby.resp);
    let follow = format!("STANDBY FOLLOW redis://{}/0 REPLACE", source.resp);
    source.connect().script(&[(&add, "+OK|")]);
    standby.connect().script(&[(&follow, "+OK|")]);

    // A new standby closes the connections that were open when it noticed its role.
    let read = |command: &str| standby.connect().call(command);
    until("the standby has its copy", || read("STANDBY STATUS").contains("role|$7|standby|"));
    source.connect().script(&[(&format!("SET key {value}"), "+OK|")]);
    until("the write is replicated", || read("GET key").contains(value));
}

/// Returns the time of the last state that a promoted standby has in common with its former source.
fn complete_until(client: &mut Client) -> String {
    let status = client.call("STANDBY STATUS");
    let mut fields = status.split('|').skip_while(|field| *field != "complete_until");
    let time = fields.nth(2).unwrap().to_owned();
    assert!(time.ends_with('Z'), "{status}");
    time
}

fn check_linking_again(source: &TestServer, standby: &TestServer) {
    link(source, standby, "first");

    source.connect().script(&[("STANDBY REMOVE", "+OK|")]);
    let mut client = standby.connect();
    client.script(&[("STANDBY PROMOTE", "+OK|")]);
    until("the promotion is complete", || client.call("SET own 1") == "+OK|");

    // A former source that returns needs the last common state in order to rejoin.
    let common_state = complete_until(&mut client);
    client.script(&[("STANDBY REMOVE", "+OK|")]);
    assert_eq!(complete_until(&mut client), common_state);

    link(source, standby, "second");
}

/// Regression test: the promotion of a removed standby superseded its source when they were linked again, so that
/// neither accepted writes.
#[test]
fn separated_namespaces_can_be_linked_again() {
    check_linking_again(&start(), &start());
    check_linking_again(Cluster::new().server(0), &start());
}

/// Regression test: a connection that had last asked for the term counted as one that manages the link, so an
/// application kept it for ever.
#[test]
fn a_connection_that_has_read_the_status_is_closed_when_the_primary_moves() {
    let cluster = Cluster::new();
    for standby in [&start(), cluster.server(0)] {
        let source = start();
        let mut application = standby.connect();
        assert!(application.call("STANDBY STATUS").contains("role|$7|primary|"));

        link(&source, standby, "first");
        application.is_closed();
    }
}

/// Regression test: during the first copy, `FORCE` promoted a standby beside its live source, so both accepted writes.
#[test]
fn a_standby_in_the_cluster_of_its_source_cannot_be_promoted_before_its_removal() {
    let cluster = Cluster::new();
    for server in [&start(), cluster.server(0)] {
        server.connect().script(&[
            ("NAMESPACE CREATE source", "+OK|"),
            ("NAMESPACE CREATE standby", "+OK|"),
            ("SELECT source", "+OK|"),
            ("SET key value", "+OK|"),
            ("STANDBY ADD standby", "+OK|"),
        ]);

        let mut client = server.connect();
        client.script(&[("SELECT standby", "+OK|"), ("STANDBY FOLLOW source", "+OK|")]);
        let reply = client.call("STANDBY PROMOTE FORCE");
        assert!(reply.contains("first STANDBY REMOVE"), "{reply}");
    }
}
