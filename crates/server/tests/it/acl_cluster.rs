//! Users of a cluster: changes on one node apply to all nodes.

use crate::acl::Reads;
use crate::client::{Client, TestServer, encode, start_in, start_on};
use crate::cluster::{Cluster, wait_for_leaders};
use kvorum_node::{Bootstrap, ClusterSettings, Node, NodeSettings, PeerListener};
use kvorum_testkit::until;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Ends a wait that would otherwise hang. It says nothing about how long a change should take.
const WITHIN: Duration = Duration::from_secs(60);

#[expect(clippy::disallowed_methods, reason = "a deadline for waits on real nodes")]
fn now() -> Instant {
    Instant::now()
}

/// Repeats a call until it has this reply, for `WITHIN` at most.
pub(crate) fn call_until(client: &mut Client, words: &str, wanted: &str) {
    call_until_fits(client, words, |reply| reply == wanted);
}

/// Repeats a call until its reply fits, for `WITHIN` at most.
pub(crate) fn call_until_fits(client: &mut Client, words: &str, fits: impl Fn(&str) -> bool) {
    let begun = now();
    loop {
        let reply = client.call(words);
        if fits(&reply) {
            return;
        }
        assert!(begun.elapsed() < WITHIN, "{words}: {reply}");
    }
}

#[test]
fn a_permission_revoked_on_one_node_is_revoked_on_all() {
    let cluster = Cluster::new();
    let mut admin = cluster.connect(0);
    admin.script(&[("ACL SETUSER u on >p ~a* +@all", "+OK|"), ("SET a1 x", "+OK|"), ("SET b1 y", "+OK|")]);
    let mut users: Vec<Client> = (0..3).map(|at| cluster.connect(at)).collect();
    for user in &mut users {
        call_until(user, "AUTH u p", "+OK|");
        user.script(&[("GET a1", "$1|x|"), ("GET b1", "-NOPERM No permissions to access a key|")]);
        // The script may run on another node, which receives the rules with it.
        user.send(&encode(&[b"EVAL", b"return redis.pcall('GET', 'b1')", b"1", b"a1"]));
        let reply = user.reply();
        assert!(
            reply.starts_with("-NOPERM ACL failure in script: No permissions to access a key"),
            "{reply}"
        );
        user.send(&encode(&[b"EVAL", b"return redis.pcall('INCR', KEYS[1])", b"1", b"a1"]));
        assert!(user.reply().contains("not an integer"));
    }
    assert_eq!(cluster.connect(1).call("ACL SETUSER u -get -incr"), "+OK|");
    for user in &mut users {
        call_until(user, "GET a1", "-NOPERM User u has no permissions to run the 'get' command|");
        user.send(&encode(&[b"EVAL", b"return redis.pcall('INCR', KEYS[1])", b"1", b"a1"]));
        let reply = user.reply();
        assert!(reply.contains("User u has no permissions to run the 'incr' command"), "{reply}");
    }
    assert_eq!(cluster.connect(2).call("ACL DELUSER u"), ":1|");
    users.iter_mut().for_each(Client::is_closed);
    let lists: Vec<String> = (0..3).map(|at| cluster.connect(at).call("ACL LIST")).collect();
    assert!(lists.iter().all(|list| *list == lists[0]), "{lists:?}");
}

#[test]
fn a_revocation_on_another_node_takes_effect_in_the_middle_of_a_pipeline() {
    let cluster = Cluster::new();
    cluster.connect(0).script(&[("ACL SETUSER u on >p ~a +@all", "+OK|"), ("SET a x", "+OK|")]);
    let mut user = cluster.connect(1);
    call_until(&mut user, "AUTH u p", "+OK|");
    let reads = Reads::new(&mut user);
    assert_eq!(cluster.connect(2).call("ACL SETUSER u resetkeys"), "+OK|");
    reads.until_refused();
}

// Regression: `CONFIG SET requirepass` changed only the settings of the node that received it.
#[test]
fn config_set_requirepass_applies_to_all_nodes() {
    let cluster = Cluster::new();
    let mut admin = cluster.connect(0);
    admin.script(&[("CONFIG SET requirepass secret", "+OK|"), ("CONFIG GET requirepass", "*0|")]);
    for at in 0..3 {
        call_until(&mut cluster.connect(at), "AUTH secret", "+OK|");
        assert_eq!(cluster.connect(at).call("PING"), "-NOAUTH Authentication required.|");
    }
    admin.send(&encode(&[b"CONFIG", b"SET", b"requirepass", b""]));
    assert_eq!(admin.reply(), "+OK|");
    for at in 0..3 {
        until("the node needs no password", || cluster.connect(at).call("PING") == "+PONG|");
    }
}

fn clustered(server: &TestServer, name: &str, bootstrap: Bootstrap) -> (NodeSettings, String) {
    let listener = PeerListener::bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = listener.address().to_string();
    let mut settings = NodeSettings::new(server.folder.path().join(name));
    settings.memory_bytes = 64 << 20;
    let mut cluster = ClusterSettings::new(name.to_owned(), listener);
    cluster.bootstrap = bootstrap;
    settings.cluster = Some(cluster);
    (settings, address)
}

#[test]
fn the_users_of_a_node_carry_over_to_the_cluster_that_it_bootstraps() {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    let alone = start_in(Arc::clone(&folder), |_| {});
    alone
        .connect()
        .script(&[("ACL SETUSER u on >p +@all ~*", "+OK|"), ("ACL SETUSER default >secret", "+OK|")]);
    let (first, address) = clustered(&alone, "data", Bootstrap::Alone);
    let (second, _) = clustered(&alone, "n2", Bootstrap::Join(address));
    drop(alone);
    let first = Node::open(first).unwrap();
    wait_for_leaders(&first);
    let first = start_on(first, Arc::clone(&folder), |_| {});
    let second = start_on(Node::open(second).unwrap(), folder, |_| {});
    // The second node receives the users together with the cluster map.
    let mut client = second.connect();
    let begun = now();
    loop {
        let reply = client.call("PING");
        if reply == "-NOAUTH Authentication required.|" {
            break;
        }
        assert!(begun.elapsed() < WITHIN, "the node did not join: {reply}");
    }
    client.script(&[("AUTH u p", "+OK|"), ("AUTH secret", "+OK|")]);
    let mut first = first.connect();
    first.script(&[("PING", "-NOAUTH Authentication required.|"), ("AUTH u p", "+OK|")]);
    assert_eq!(first.call("ACL DELUSER u"), ":1|");
    call_until(&mut client, "ACL USERS", "*1|$7|default|");
}

/// Regression test: the reset deleted the stored user, so the other nodes, which had no `requirepass`, needed no
/// password any more.
#[test]
fn resetting_the_default_user_gives_the_whole_cluster_the_new_password() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.connect(0).call("ACL SETUSER default resetpass >lost -set"), "+OK|");
    call_until(&mut cluster.connect(1), "AUTH lost", "+OK|");

    cluster.stop(0);
    cluster.start_with(0, |settings| {
        settings.reset_default_user = true;
        settings.requirepass = Some("new".into());
    });

    for at in 0..3 {
        until("the node accepts the new password", || cluster.connect(at).call("AUTH new") == "+OK|");

        // `AUTH` already works while the restarted node still holds other commands back to apply its settings.
        let mut client = cluster.connect(at);
        let reply = kvorum_testkit::until_some("the node has loaded its users", || {
            Some(client.call("GET k")).filter(|reply| !reply.starts_with("-LOADING"))
        });
        assert!(reply.starts_with("-NOAUTH"), "{reply}");
        assert!(client.call("AUTH lost").starts_with("-WRONGPASS"));
        client.script(&[("AUTH new", "+OK|"), ("SET k v", "+OK|")]);
    }
}

/// Regression test: a request was identified by the words that its node had forwarded. Those have the rules of the user,
/// and the text of a script instead of its digest if the node knows it.
#[test]
fn the_retry_of_a_script_gets_its_reply_under_other_rules_and_by_digest() {
    const SCRIPT: &[u8] = b"return redis.call('INCR', KEYS[1])";

    let cluster = Cluster::new();
    for server in [&crate::client::start(), cluster.server(0)] {
        let mut admin = server.connect();
        admin.script(&[("ACL SETUSER u on >p ~* +@all -flushall", "+OK|")]);
        admin.send(&encode(&[b"SCRIPT", b"LOAD", SCRIPT]));
        let loaded = admin.reply();
        let digest = loaded.split('|').nth(1).unwrap();

        let attempt = |command: &[u8], script: &[u8]| {
            let mut client = server.connect();
            client.script(&[("AUTH u p", "+OK|"), ("CLIENT REQUESTID once", "+OK|")]);
            client.send(&encode(&[command, script, b"1", b"counter"]));
            client.reply()
        };
        assert_eq!(attempt(b"EVALSHA", digest.as_bytes()), ":1|");

        admin.script(&[("ACL SETUSER u -rpush", "+OK|")]);
        assert_eq!(attempt(b"EVALSHA", digest.as_bytes()), ":1|");

        admin.script(&[("SCRIPT FLUSH", "+OK|")]);
        assert_eq!(attempt(b"EVALSHA", digest.as_bytes()), ":1|");
        assert_eq!(attempt(b"EVAL", SCRIPT), ":1|");
        assert!(attempt(b"EVAL", b"return redis.call('DECR', KEYS[1])").contains("another command"));
    }
}
