//! The settings file, the users file and the password file, as people save them.

use crate::process::{Node, Reply, command, run};
use std::fs;

/// Regression test: comments and byte-order marks made a users file invalid.
#[test]
fn files_are_read_in_the_encodings_of_common_editors() {
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |text| format!("\u{feff}{text}").replace('\n', " \r\n").into_bytes(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.replace('\n', "\r").into_bytes(),
    ];
    for encode in encodings {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        for (name, text) in [
            ("kvorum.toml", "# Settings\nusers_file = 'users'\nrequirepass_file = 'password'\n"),
            ("users", "#Users\nuser app on >p#1 +ping # not +@all\n  # user old on nopass\n"),
            ("password", "pässword\n"),
        ] {
            fs::write(dir.join(name), encode(text)).unwrap();
        }
        let node = Node::spawn(command(&dir.join("data"), &["--config", "kvorum.toml"]).current_dir(dir));
        let mut client = node.connect();
        assert_eq!(client.call(&["AUTH", "app", "p#1"]), Reply::ok());
        assert!(matches!(client.call(&["DBSIZE"]), Reply::Error(text) if text.starts_with("NOPERM")));
        assert_eq!(client.call(&["AUTH", "pässword"]), Reply::ok());
        assert_eq!(client.call(&["CONFIG", "REWRITE"]), Reply::ok());
        assert!(!fs::read_to_string(dir.join("kvorum.toml")).unwrap().contains("pässword"));
    }
}

/// Regression test: `CONFIG SET` accepted a longer timeout than the file did, so the node did not start again.
#[test]
fn the_longest_timeout_that_config_set_accepts_can_be_saved() {
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("kvorum.toml");
    fs::write(&config, "").unwrap();
    let start = || Node::start(&folder.path().join("data"), &["--config", config.to_str().unwrap()]);

    let node = start();
    let mut client = node.connect();
    assert!(matches!(client.call(&["CONFIG", "SET", "timeout", "2147483648"]), Reply::Error(_)));
    assert_eq!(client.call(&["CONFIG", "SET", "timeout", "2147483647"]), Reply::ok());
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), Reply::ok());
    node.kill();

    let saved = start().connect().call(&["CONFIG", "GET", "timeout"]);
    assert_eq!(saved, Reply::Array(vec![Reply::bulk("timeout"), Reply::bulk("2147483647")]));
}

#[test]
fn the_password_file_is_reloaded() {
    let folder = tempfile::tempdir().unwrap();
    let (file, config) = (folder.path().join("password"), folder.path().join("kvorum.toml"));
    fs::write(&file, "old\n").unwrap();
    fs::write(&config, "").unwrap();
    let flags =
        ["--requirepass-file", file.to_str().unwrap(), "--config", config.to_str().unwrap(), "--log", "info"];
    let (node, mut log) = Node::start_that_logs(&folder.path().join("data"), &flags);
    for (text, logged, password) in [("", "is empty", "old"), ("new\n", "requirepass was changed", "new")] {
        fs::write(&file, text).unwrap();
        node.signal("HUP");
        log.wait_for(&[logged]);
        assert_eq!(node.connect().call(&["AUTH", password]), Reply::ok());
    }
    let mut client = node.connect();
    assert_eq!(client.call(&["AUTH", "new"]), Reply::ok());
    assert_eq!(client.call(&["CONFIG", "SET", "requirepass", "third"]), Reply::ok());
    assert!(
        matches!(client.call(&["CONFIG", "REWRITE"]), Reply::Error(text) if text.contains("change it there"))
    );
}

/// Regression test: the node reported that it was ready before it read the file, and quoted a password.
#[test]
fn an_invalid_users_file_is_refused_before_the_startup_message() {
    for flags in [&[][..], &["--peer", "127.0.0.1:0"]] {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("users");
        fs::write(&file, "\r\nuser app on hunter2\r\n").unwrap();
        let output = run(command(&folder.path().join("data"), flags).arg("--users-file").arg(&file));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
        assert!(error.contains("users:2: Syntax error in rule 2") && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn arguments_of_redis_server_get_a_pointer_to_ours() {
    let folder = tempfile::tempdir().unwrap();
    for (flags, advice) in [
        (&["--port", "1"][..], "use --resp "),
        (&["--dir=x"], "use --data "),
        (&["--daemonize", "yes"], "kvorum redis-server"),
        (&["redis.conf"], "kvorum redis-server redis.conf"),
    ] {
        let output = run(&mut command(folder.path(), flags));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(advice), "{error}");
    }
}

/// Regression test: multiples of the budget overflowed. `CONFIG REWRITE` can save such a value as `maxmemory`.
#[test]
fn a_node_starts_with_the_largest_memory_budget() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &["--memory", &i64::MAX.to_string()]);
    assert_eq!(node.connect().call(&["SET", "k", "v"]), Reply::ok());
    assert_eq!(node.connect().call(&["SAVE"]), Reply::ok());
}
