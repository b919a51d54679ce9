//! `kvorum ready`, the health check of the container image, and the similar `kvorum standby status --wait`.

use crate::certificates::Authority;
use crate::cluster::Cluster;
use crate::process::{Node, command, program, run};
use kvorum_testkit::until;
use std::net::TcpListener;

/// Regression test: the image's health check failed with a private authority, or after a password change.
#[test]
fn the_check_needs_neither_the_password_nor_a_trusted_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let signed = Authority::new(folder.path()).sign("server", 2500);
    let tls = [("KVORUM_TLS_CERTIFICATE", &signed.certificate), ("KVORUM_TLS_KEY", &signed.key)];
    let node = Node::spawn(command(&folder.path().join("data"), &["--requirepass", "new"]).envs(tls));
    let words = ["ready", "--wait", "60", "--http", &node.http.to_string()];
    let output = run(program().args(words).envs(tls).env("KVORUM_REQUIREPASS", "old"));
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn the_check_fails_while_a_node_waits_for_its_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let silent = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let peers = format!("a={},b={}", silent[0].local_addr().unwrap(), silent[1].local_addr().unwrap());
    let node = Node::start(folder.path(), &["--name", "a", "--peer", "127.0.0.1:0", "--peers", &peers]);
    let output = run(program().args(["ready", "--http", &node.http.to_string()]));
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}

/// Regression test: `ready --server` asked for the HTTP port with `INFO`, which needs the password.
#[test]
fn the_check_of_a_server_address_needs_no_password() {
    let is_ready =
        |node: &Node| run(program().args(["ready", "--server", &node.resp.to_string()])).status.success();
    let folder = tempfile::tempdir().unwrap();
    assert!(is_ready(&Node::start(folder.path(), &["--requirepass", "secret"])));

    let cluster = Cluster::new(3);
    let start = |number| cluster.start_with(number, &["--peers", &cluster.list(), "--requirepass", "secret"]);
    let first = start(0);
    assert!(!is_ready(&first), "the node has no majority");

    let _others = [start(1), start(2)];
    until("the node is ready", || is_ready(&first));
}

/// Regression test: the request for the HTTP port waited ten minutes for its reply, whatever `--wait` was.
#[test]
fn the_check_fails_if_the_server_accepts_connections_but_does_not_answer() {
    assert_fails_at_a_silent_port(&["ready"]);
}

/// Regression test: the login waited ten minutes for its reply, whatever `--wait` was.
#[test]
fn the_wait_for_a_standby_fails_if_the_server_accepts_connections_but_does_not_answer() {
    assert_fails_at_a_silent_port(&["standby", "status"]);
}

fn assert_fails_at_a_silent_port(subcommand: &[&str]) {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = silent.local_addr().expect("its address").to_string();
    let mut check =
        program().args(subcommand).args(["--wait", "1", "--server", &address]).spawn().expect("a process");

    until("the check has ended", || check.try_wait().expect("its state").is_some());
    assert_eq!(check.wait().expect("its exit status").code(), Some(1));
}
