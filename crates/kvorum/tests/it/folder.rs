//! A node's data directory: its permissions, and what is reported and salvaged when part of it is missing.

use crate::process::{Node, Reply, command, run};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

/// Returns every file and directory in `dir` that grants any permission to other users.
fn open_to_others(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a folder") {
        let path = entry.expect("an entry").path();
        let mode = path.metadata().expect("it is there").permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            found.push(format!("{} {mode:o}", path.display()));
        }
        if path.is_dir() {
            found.extend(open_to_others(&path));
        }
    }
    found
}

/// Regression test: data directories were created according to the umask, and were readable by every local
/// user.
#[test]
fn data_files_are_private_under_any_umask() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (data, log) = (folder.path().join("data"), folder.path().join("log"));
    // An empty directory as `mkdir` creates it for the node, which is no reason for a warning.
    std::fs::create_dir(&data).expect("a folder");
    std::fs::set_permissions(&data, Permissions::from_mode(0o755)).expect("its owner may");
    let plain = command(&data, &["--wal-dir", log.to_str().expect("a path in UTF-8")]);
    let mut wide = Command::new("sh");
    wide.args(["-c", "umask 000; exec \"$0\" \"$@\""]).arg(plain.get_program()).args(plain.get_args());
    let node = Node::spawn(&mut wide);
    let mut client = node.connect();
    assert_eq!(client.call(&["SET", "key", "value"]), Reply::ok());
    assert_eq!(client.call(&["SAVE"]), Reply::ok());
    assert_eq!(open_to_others(folder.path()), Vec::<String>::new());
    drop(node);
    std::fs::set_permissions(&data, Permissions::from_mode(0o755)).expect("its owner may");
    let (_node, mut said) =
        Node::start_that_logs(&data, &["--wal-dir", log.to_str().expect("a path in UTF-8")]);
    said.wait_for(&["chmod -R go= ", data.to_str().expect("a path in UTF-8")]);
}

/// Regression test: `check` reported no damage although the node did not start, and `--salvage` then left an
/// empty store and exited with status 0.
#[test]
fn a_missing_current_file_is_reported_by_serve_check_and_salvage() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (data, saved) = (folder.path().join("data"), folder.path().join("saved"));
    let node = Node::start(&data, &[]);
    assert_eq!(node.connect().call(&["SET", "key", "value"]), Reply::ok());
    node.signal("TERM");
    assert_eq!(node.wait().0, Some(0));
    std::fs::remove_file(data.join("CURRENT")).expect("it is there");
    let program = |words: &[&str]| {
        let output = run(Command::new(env!("CARGO_BIN_EXE_kvorum")).args(words));
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let (data_name, saved_name) = (data.to_str().expect("UTF-8"), saved.to_str().expect("UTF-8"));
    for (code, text) in [
        program(&["serve", "--data", data_name, "--resp", "127.0.0.1:0", "--http", "127.0.0.1:0"]),
        program(&["check", data_name]),
        program(&["check", data_name, "--salvage", saved_name]),
    ] {
        assert!(code == Some(1) && text.contains("CURRENT"), "{code:?}: {text}");
    }
    let node = Node::start(&saved, &[]);
    assert_eq!(node.connect().call(&["GET", "key"]), Reply::bulk("value"));
}
