//! `SIGHUP`, and limits that the system sets.

use crate::process::{Client, Node, Reply, command};
use kvorum_testkit::until;
use std::path::Path;
use std::process::{Command, Stdio};

/// Starts a node without a terminal, wherever the tests run.
fn start(data: &Path, settings: &Path) -> Node {
    let mut command = command(data, &["--config"]);
    Node::spawn(command.arg(settings).stderr(Stdio::null()))
}

/// Replaces a file atomically, because an earlier signal may still make the node read it.
fn replace(file: &Path, text: &str) {
    let new = file.with_extension("new");
    std::fs::write(&new, text).expect("a file");
    std::fs::rename(&new, file).expect("a new name");
}

// Regression test: `SIGHUP` killed the process in the middle of its work.
#[test]
fn sighup_reloads_the_settings_without_stopping_the_node() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("kvorum.toml");
    std::fs::write(&file, "timeout = 0\nmax_clients = 50\n").unwrap();
    let node = start(&folder.path().join("data"), &file);
    let mut client = node.connect();
    assert_eq!(client.call(&["CONFIG", "SET", "maxclients", "60"]), Reply::ok());
    let mut read_again = |text: &str, seconds: &str| {
        replace(&file, text);
        node.signal("HUP");
        let wanted = Reply::Array(vec![Reply::bulk("timeout"), Reply::bulk(seconds)]);
        until("the setting is applied", || client.call(&["CONFIG", "GET", "timeout"]) == wanted);
    };
    read_again("timeout = 1000\nmax_clients = 50\n", "1000");
    // An invalid file changes nothing, and the process is still alive for the next signal.
    replace(&file, "timeout = \"soon\"\n");
    node.signal("HUP");
    read_again("timeout = 2000\nmax_clients = 50\nrequirepass = \"secret\"\n", "2000");
    let kept = Reply::Array(vec![Reply::bulk("maxclients"), Reply::bulk("60")]);
    assert_eq!(client.call(&["CONFIG", "GET", "maxclients"]), kept, "the file says nothing new of it");
    let mut other = Client::connect(node.resp);
    while !matches!(other.call(&["GET", "k"]), Reply::Error(text) if text.starts_with("NOAUTH")) {
        other = Client::connect(node.resp);
    }
    node.signal("TERM");
    assert_eq!(node.wait().0, Some(0));
}

/// Regression test: at a terminal the signal stopped the server, whichever process sent it. Closing the
/// terminal must still stop it.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn sighup_stops_a_server_only_once_its_terminal_is_closed() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("kvorum.toml");
    std::fs::write(&file, "timeout = 0\n").unwrap();
    let program = command(&folder.path().join("data"), &["--config", file.to_str().unwrap()]);
    let words: Vec<_> = [program.get_program()].into_iter().chain(program.get_args()).collect();
    let line = words.iter().map(|word| format!("'{}'", word.to_str().unwrap())).collect::<Vec<_>>().join(" ");
    // `script` provides a terminal, and is installed almost everywhere.
    if Command::new("script").arg("--version").output().is_err() {
        return;
    }
    let terminal = Node::spawn(Command::new("script").args(["-qfc", &format!("exec {line}"), "/dev/null"]));
    let mut client = terminal.connect();
    let Reply::Bulk(info) = client.call(&["INFO", "server"]) else { panic!("INFO") };
    let info = String::from_utf8(info).unwrap();
    let process = info.lines().find_map(|line| line.strip_prefix("process_id:")).unwrap().trim().to_owned();
    for seconds in ["1000", "2000"] {
        replace(&file, &format!("timeout = {seconds}\n"));
        assert!(Command::new("kill").args(["-s", "HUP", &process]).status().unwrap().success());
        let wanted = Reply::Array(vec![Reply::bulk("timeout"), Reply::bulk(seconds)]);
        until("the setting is applied", || client.call(&["CONFIG", "GET", "timeout"]) == wanted);
    }
    terminal.kill();
    assert!(client.read().is_err(), "the server has ended");
}

// Regression test: clients used up all file descriptors, and the store could no longer write.
#[test]
fn clients_leave_files_for_the_store() {
    let folder = tempfile::tempdir().unwrap();
    let limited = |limits: &str, name: &str| {
        let program = command(&folder.path().join(name), &["--durability", "written"]);
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("ulimit {limits} && exec \"$0\" \"$@\"")]);
        Node::spawn(shell.arg(program.get_program()).args(program.get_args()))
    };
    let node = limited("-Sn 256", "soft");
    let clients: Vec<Client> = (0..300).map(|_| node.connect()).collect();
    for mut client in clients {
        assert_eq!(client.call(&["SET", "k", "v"]), Reply::ok(), "the soft limit is raised");
    }
    let node = limited("-n 256", "hard");
    assert!(
        node.lines.iter().any(|line| line.starts_with("clients 96 at most, not 10000")),
        "{:?}",
        node.lines
    );
    let mut first = node.connect();
    let mut refused = 0;
    let _others: Vec<Client> = (0..300)
        .filter_map(|_| {
            let mut client = node.connect();
            let served = client.send(b"PING\r\n").is_ok() && matches!(client.read(), Ok(Reply::Simple(_)));
            refused += usize::from(!served);
            served.then_some(client)
        })
        .collect();
    // Of 300 connections, 95 fit under the client limit, and 16 more are reserved for local clients.
    assert_eq!(refused, 300 - 95 - 16);
    assert_eq!(first.call(&["SET", "k", "v"]), Reply::ok());
}

// Regression: the store kept up to 512 tables open whatever the limit was, and no client could connect.
#[test]
fn the_store_leaves_files_for_clients() {
    let folder = tempfile::tempdir().unwrap();
    let start_limited = || {
        let flags = ["--durability", "written", "--database-shards", "480"];
        let program = command(&folder.path().join("data"), &flags);
        let mut shell = Command::new("sh");
        shell.args(["-c", "ulimit -n 256 && exec \"$0\" \"$@\""]);
        Node::spawn(shell.arg(program.get_program()).args(program.get_args()))
    };
    let keys: Vec<String> = (0..2000).map(|number| format!("key:{number}")).collect();
    let node = start_limited();
    let mut client = node.connect();
    for key in &keys {
        assert_eq!(client.call(&["SET", key, "v"]), Reply::ok());
    }
    // `SAVE` flushes the memtables, which writes an SSTable for each shard.
    assert_eq!(client.call(&["SAVE"]), Reply::ok());
    node.kill();
    let node = start_limited();
    let mut client = node.connect();
    for key in &keys {
        assert_eq!(client.call(&["GET", key]), Reply::bulk("v"));
    }
    let mut others: Vec<Client> = (0..95).map(|_| node.connect()).collect();
    for other in &mut others {
        assert_eq!(other.call(&["SET", "k", "v"]), Reply::ok());
    }
}

#[test]
fn changed_settings_are_written_into_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("kvorum.toml");
    std::fs::write(&file, "# mine\ntimeout = 0\n").unwrap();
    let node = start(&folder.path().join("data"), &file);
    let mut client = node.connect();
    assert_eq!(client.call(&["CONFIG", "SET", "timeout", "77", "requirepass", "secret"]), Reply::ok());
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), Reply::ok());
    // The rewritten file also gains `log`, because the node was started with a log level as a flag.
    let wanted = "# mine\ntimeout = 77\nlog = \"error\"\nrequirepass = \"secret\"\n";
    assert_eq!(std::fs::read_to_string(&file).unwrap(), wanted);
}
