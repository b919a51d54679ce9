//! `kvorum ready`, the health check of the container image.

use crate::certificates::Authority;
use crate::process::{Node, command, program, run};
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
