//! `requirepass` and the users file in real processes. The unit tests of the server cover the cases of the rule.

use crate::administration::stop;
use crate::cluster::{Cluster, call_with_retry};
use crate::credentials_site::Site;
use crate::process::{Node, Reply, http, program, run};
use kvorum_testkit::until;

#[test]
fn a_changed_password_is_applied_and_an_unchanged_one_is_not() {
    for count in [1, 3] {
        let mut site = Site::start(count, "", "");
        site.call(0, "ACL SETUSER default -flushall");
        for (password, accepted) in [("old", "old"), ("new", "new"), ("", "new"), ("old", "old")] {
            site.configure(0, password, "");
            site.restart(0);
            assert_eq!(site.accepted(0, "old new"), accepted);
        }

        let mut client = site.nodes[0].connect();
        assert_eq!(client.call(&["AUTH", "old"]), Reply::ok());
        assert!(matches!(client.call(&["FLUSHALL"]), Reply::Error(text) if text.starts_with("NOPERM")));

        site.call(0, "CONFIG SET requirepass typed");
        site.restart(0);
        assert_eq!(site.accepted(0, "old typed"), "typed");

        site.configure(0, "reloaded", "");
        site.nodes[0].signal("HUP");
        until("the password is applied", || site.accepted(count - 1, "typed reloaded") == "reloaded");
    }
}

#[test]
fn a_changed_users_file_is_applied_as_a_whole() {
    for count in [1, 3] {
        let mut site = Site::start(count, "secret", "user gone on >1\nuser edited on >1\nuser same on >1");
        site.call(0, "ACL SETUSER same resetpass >2");
        site.call(0, "ACL SETUSER typed on >1");

        site.configure(0, "secret", "user same  on >1 # a comment\nuser gone on >1\nuser edited on >1");
        site.restart(0);
        assert_eq!(site.accepted(0, "same:1 same:2"), "same:2", "the file has the same users");

        site.configure(0, "secret", "user edited on >2\nuser same  on >1 # a comment\nuser added on >1");
        site.restart(0);
        let logins = "gone:1 edited:1 edited:2 same:1 same:2 typed:1 added:1";
        assert_eq!(site.accepted(0, logins), "edited:2 same:1 typed:1 added:1");

        site.call(0, "ACL SAVE");
        site.call(0, "ACL DELUSER typed");
        site.restart(0);
        assert_eq!(site.accepted(0, "typed:1"), "", "what the node wrote is no change");

        site.configure(0, "secret", "nonsense");
        site.nodes[0].signal("HUP");
        until("the invalid file is listed", || site.lists(0, "credentials_not_applied"));
        assert_eq!(site.accepted(0, "added:1"), "added:1");

        site.configure(0, "secret", "");
        until("the corrected file is applied", || !site.lists(0, "credentials_not_applied"));
        assert_eq!(site.accepted(0, "added:1 secret"), "secret");
    }
}

#[test]
fn a_rollout_is_applied_once_and_is_a_problem_until_it_is_complete() {
    let mut site = Site::start(3, "old", "");
    site.call(0, "ACL SETUSER default -flushall");
    site.configure(0, "new", "user app on >1");
    site.restart(0);
    site.restart(1);
    assert_eq!(site.accepted(1, "old new app:1"), "new app:1", "unchanged settings undo nothing");
    until("the differences are listed", || site.lists(2, "has read: `requirepass`, the users file"));

    site.call(0, "ACL DELUSER app");
    site.call(0, "CONFIG SET requirepass typed");
    for number in [1, 2] {
        site.configure(number, "new", "user app on >1");
        site.restart(number);
        assert_eq!(site.accepted(number, "new typed app:1"), "typed");
    }
    until("the nodes agree", || !site.lists(0, "credentials_differ"));
}

/// Regression: each node used its own `requirepass`, so one that joined without it served all data without a login.
#[test]
fn a_node_that_joins_without_a_password_needs_that_of_the_cluster() {
    let cluster = Cluster::new(2);
    let founder = cluster.start_with(0, &["--requirepass", "secret"]);
    let mut client = founder.connect();
    assert_eq!(client.call(&["AUTH", "secret"]), Reply::ok());
    assert_eq!(call_with_retry(&mut client, &["SET", "k", "v"]), Reply::ok());

    let joined = cluster.join(1, 0);
    let mut client = joined.connect();
    let reply = call_with_retry(&mut client, &["GET", "k"]);
    assert!(matches!(&reply, Reply::Error(text) if text.starts_with("NOAUTH")), "{reply:?}");
    assert_eq!(joined.http("GET /v1/ns/0/keys/k", b"").status, 401);

    assert_eq!(client.call(&["AUTH", "secret"]), Reply::ok());
    assert_eq!(call_with_retry(&mut client, &["GET", "k"]), Reply::bulk("v"));
}

/// Regression: a new node ignored its settings, so revoked credentials outlasted the replacement of every node.
#[test]
fn a_new_node_serves_only_once_the_cluster_has_its_credentials() {
    let mut site = Site { nodes: Vec::new(), cluster: Cluster::new(2) };
    let config = |site: &Site, number| format!("--config={}", site.file(number, "toml").display());
    site.configure(0, "old", "user gone on >1");
    site.nodes.push(site.cluster.start_with(0, &[&config(&site, 0)]));
    site.call(0, "ACL SETUSER default -flushall");

    site.configure(1, "new", "");
    let founder = site.cluster.peers[0].to_string();
    site.nodes.push(site.cluster.start_with(1, &[&config(&site, 1), "--join", &founder]));
    until("the node has the cluster's users", || {
        let root = "Authorization: Basic cm9vdDpyb290";
        let status = http(site.nodes[1].http, "GET /v1/status", &[root], b"");
        status.text().contains("the users file is not the cluster's")
    });
    assert_eq!(site.nodes[1].http("GET /readyz", b"").status, 503);
    let reply = site.nodes[1].connect().call(&["PING"]);
    assert!(matches!(&reply, Reply::Error(text) if text.starts_with("LOADING")), "{reply:?}");

    site.configure(0, "new", "");
    site.nodes[0].signal("HUP");
    site.call(1, "DBSIZE");
    assert_eq!(site.accepted(1, "old new gone:1"), "new");
}

/// Regression: the backup of a cluster has no record of a node's settings, so the restored node ignored its own.
#[test]
fn a_restored_node_applies_its_credentials() {
    for count in [1, 3] {
        let site = Site::start(count, "old", "user gone on >1");
        site.call(0, "ACL SETUSER default -flushall");
        site.call(0, "ACL SETUSER typed on >1");
        site.call(0, "DBSIZE");
        let backup = site.file(0, "backup").display().to_string();
        let server = format!("redis://default:old@{}", site.nodes[0].resp);
        let output = run(program().args(["backup", &backup, "--server", &server]));
        assert!(output.status.success(), "{output:?}");
        site.nodes.into_iter().for_each(Node::kill);

        let mut restored = Site { nodes: Vec::new(), cluster: Cluster::new(2) };
        for (number, role) in [&[][..], &["--peer", "127.0.0.1:0"]].into_iter().enumerate() {
            restored.configure(number, "new", "");
            let config = format!("--config={}", restored.file(number, "toml").display());
            let flags = [&["--restore-from", &backup, &config], role].concat();
            restored.nodes.push(Node::start(&restored.cluster.data(number), &flags));

            restored.call(number, "DBSIZE");
            assert_eq!(restored.accepted(number, "old new gone:1 typed:1"), "new typed:1");
        }
    }
}

/// Regression: the stored rule `nopass` switched `requirepass` off for good.
#[test]
fn a_node_with_a_password_never_starts_open() {
    let mut site = Site::start(1, "secret", "");
    site.call(0, "ACL SETUSER default nopass");
    site.restart(0);
    assert_eq!(site.accepted(0, "secret any"), "secret");
}

/// Regression: `/readyz` did not wait for the users file, so a load balancer sent clients that were refused.
#[test]
fn a_node_is_ready_only_once_it_has_applied_its_users_file() {
    let mut site = Site::start(3, "", "");
    for password in 1..=3 {
        stop(site.nodes.remove(0));
        site.configure(0, "", &format!("user app on >{password}"));
        site.nodes.insert(0, site.launch(0));

        until("the node is ready", || site.nodes[0].http("GET /readyz", b"").status == 200);
        let reply = site.nodes[0].connect().call(&["INFO", "cluster"]);
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    }
}

#[test]
fn a_password_that_was_added_by_command_leaves_the_old_one_valid() {
    let mut site = Site::start(1, "old", "");
    site.call(0, "ACL SETUSER default >new");
    site.configure(0, "new", "");
    site.restart(0);
    assert_eq!(site.accepted(0, "old new"), "old new");

    site.call(0, "ACL SETUSER default <old");
    site.restart(0);
    assert_eq!(site.accepted(0, "old new"), "new");
}

#[test]
fn a_users_file_that_does_not_protect_the_node_is_logged() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users");
    std::fs::write(&file, "").unwrap();

    let flags = ["--users-file", file.to_str().unwrap()];
    let (node, mut log) = Node::start_that_logs(&folder.path().join("data"), &flags);
    node.connect().call(&["PING"]);
    // The end of the log makes the test fail instead of hang.
    node.signal("TERM");
    log.wait_for(&["WARN", "clients need no password"]);
}

/// Regression test: only a change of the stored users or `CONFIG SET` revoked tokens.
#[test]
fn a_token_stays_revoked_when_a_former_password_returns_to_the_settings() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("password");
    std::fs::write(&file, "first").unwrap();
    let node = Node::start(&folder.path().join("data"), &["--requirepass-file", file.to_str().unwrap()]);

    let login =
        http(node.http, "POST /v1/session", &["Content-Type: application/json"], br#"{"password": "first"}"#);
    let login: serde_json::Value = serde_json::from_slice(&login.raw).unwrap();
    let authorization = format!("Authorization: Bearer {}", login["token"].as_str().unwrap());

    for password in ["second", "first"] {
        std::fs::write(&file, password).unwrap();
        node.signal("HUP");
        until("the password is applied", || node.connect().call(&["AUTH", password]) == Reply::ok());
    }
    assert_eq!(http(node.http, "GET /v1/status", &[&authorization], b"").status, 401);
}

/// Regression test: until the node had its users, these routes needed no password.
#[test]
fn a_node_that_waits_for_its_password_does_not_show_its_state() {
    let cluster = Cluster::new(3);
    let file = cluster.data(0).with_extension("acl");
    std::fs::write(&file, "user default on >secret ~* +@all").unwrap();
    let flags = [format!("--peers={}", cluster.list()), format!("--users-file={}", file.display())];
    let node = cluster.start_with(0, &[&flags[0], &flags[1]]);

    assert_eq!(http(node.http, "GET /healthz", &[], b"").status, 200);
    assert_eq!(http(node.http, "GET /v1/status", &[], b"").status, 503);
}
