//! A restricted user neither directs the node's credentials nor uses up what all users share.

use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Client, Node, Reply, http};
use serde_json::{Value, json};

fn call(client: &mut Client, line: &str) -> Reply {
    call_with_retry(client, &Vec::from_iter(line.split(' ')))
}

/// Returns a connection of the user `tenant`, who gets these rules.
fn tenant(node: &Node, rules: &str) -> Client {
    let mut client = node.connect();
    assert_eq!(call(&mut client, &format!("ACL SETUSER tenant reset on >secret {rules}")), Reply::ok());
    assert_eq!(call(&mut client, "AUTH tenant secret"), Reply::ok());
    client
}

#[track_caller]
fn assert_error(reply: &Reply, part: &str) {
    assert!(matches!(reply, Reply::Error(text) if text.contains(part)), "{reply:?}");
}

/// Regression test: the permission for the selected namespace was enough to make the node log in anywhere.
#[test]
fn only_an_unrestricted_administrator_links_to_another_cluster() {
    let cluster = Cluster::new(3);
    let other = Node::start(&cluster.data(8), &[]);
    let url = format!("redis://{}/0", other.resp);
    for nodes in [vec![Node::start(&cluster.data(9), &[])], cluster.start_all()] {
        for action in ["ADD", "follow"] {
            for rules in ["db=0 ~* +@all -acl", "db=0 ~* +@all", "~own:* +@all", "~* +@all -acl"] {
                assert_error(
                    &call(&mut tenant(&nodes[0], rules), &format!("STANDBY {action} {url}")),
                    "NOPERM",
                );
            }
            assert_error(
                &call(&mut tenant(&nodes[0], "db=0 ~* +@all"), &format!("STANDBY {action} 1")),
                "NOPERM",
            );
        }

        assert_eq!(call(&mut tenant(&nodes[0], "db=0,1 ~* +@all -acl"), "STANDBY ADD 1"), Reply::ok());
        assert_eq!(
            call(&mut tenant(&nodes[0], "~* +@all -flushall"), &format!("STANDBY ADD {url}")),
            Reply::ok()
        );
    }
}

/// Regression test: the scheme of the URL alone decided whether the password was encrypted.
#[test]
fn a_node_with_an_authority_for_standbys_does_not_log_in_without_tls() {
    let folder = tempfile::tempdir().unwrap();
    let authority = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/openssl/ca.pem");
    let flags = ["--standby-tls-authority", authority, "--standby-user", "unknown"];
    let node = Node::start(&folder.path().join("node"), &flags);
    let other = Node::start(&folder.path().join("other"), &[]);

    for action in ["ADD", "FOLLOW"] {
        let reply = call(&mut node.connect(), &format!("STANDBY {action} redis://{}/0", other.resp));
        assert_error(&reply, "must begin with rediss://");
    }
    assert_eq!(call(&mut other.connect(), "ACL LOG"), Reply::Array(Vec::new()));
}

/// Regression test: at the limit, a new token evicted the oldest one of any user.
#[test]
fn the_logins_of_a_tenant_do_not_end_those_of_others() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    assert_eq!(call(&mut tenant(&node, "+acl"), "ACL SETUSER default >secret"), Reply::ok());
    let log_in = |user: &str| {
        let body = json!({ "user": user, "password": "secret" }).to_string();
        let answer =
            http(node.http, "POST /v1/session", &["Content-Type: application/json"], body.as_bytes());
        let session: Value = serde_json::from_slice(&answer.raw).unwrap();
        format!("Authorization: Bearer {}", session["token"].as_str().unwrap())
    };

    let oldest = ["default", "tenant"].map(log_in);
    for _ in 0..1000 {
        log_in("tenant");
    }
    assert_eq!(oldest.map(|header| http(node.http, "GET /v1/session", &[&header], b"").status), [200, 401]);
}

/// Regression test: a tenant could give the user `default` a password, and log in with it.
#[test]
fn a_tenant_cannot_change_the_password_of_the_default_user() {
    let cluster = Cluster::new(3);
    for nodes in [vec![Node::start(&cluster.data(9), &[])], cluster.start_all()] {
        for rules in ["db=0 ~* +@all -acl", "~app:* +@all -acl"] {
            let mut client = tenant(&nodes[0], rules);
            assert_error(&call(&mut client, "CONFIG SET timeout 0 RequirePass mine"), "NOPERM");
        }
    }
}
