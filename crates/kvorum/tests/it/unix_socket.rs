//! The Redis protocol on a Unix socket.

use crate::process::{Client, Node, Reply, command, run};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;

#[test]
fn a_unix_socket_serves_clients_and_is_replaced_after_a_kill() {
    let folder = tempfile::tempdir().unwrap();
    let (data, socket) = (folder.path().join("data"), folder.path().join("socket"));
    let flags = ["--unix-socket", socket.to_str().unwrap(), "--unix-socket-permissions", "660"];
    let connect = || Client::over(UnixStream::connect(&socket).unwrap());
    let node = Node::start(&data, &flags);
    assert_eq!(socket.metadata().unwrap().permissions().mode() & 0o777, 0o660);
    let value = "v".repeat(1 << 20);
    assert_eq!(connect().call(&["SET", "key", &value]), Reply::ok());
    node.kill();
    let node = Node::start(&data, &flags);
    let refused = run(&mut command(&folder.path().join("other"), &flags));
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && error.contains("cannot listen on"), "{error}");
    assert_eq!(connect().call(&["GET", "key"]), Reply::bulk(&value));
    node.signal("TERM");
    assert_eq!(node.wait().0, Some(0));
    assert!(!socket.exists());
}

#[test]
fn a_file_at_the_path_of_the_socket_is_kept() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("notes");
    std::fs::write(&file, "text").unwrap();
    let refused = run(&mut command(&folder.path().join("data"), &["--unix-socket", file.to_str().unwrap()]));
    assert!(!refused.status.success());
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "text");
}
