//! Users in a real process: persistence, files, backups, the audit log, and that no secret leaks.

use crate::backup::{backup, restore, succeeded};
use crate::process::{Client, Node, Reply, command, command_that_logs, http, run};
use std::path::Path;
use std::process::Stdio;

fn ok(client: &mut Client, line: &str) {
    assert_eq!(client.call(&line.split(' ').collect::<Vec<_>>()), Reply::ok(), "{line}");
}

fn error(client: &mut Client, line: &str) -> String {
    match client.call(&line.split(' ').collect::<Vec<_>>()) {
        Reply::Error(text) => text,
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn users_survive_kill_9_and_come_back_from_a_backup() {
    let folder = tempfile::tempdir().unwrap();
    let (data, copy, again) =
        (folder.path().join("data"), folder.path().join("backup"), folder.path().join("again"));
    let node = Node::start(&data, &[]);
    let mut client = node.connect();
    ok(&mut client, "ACL SETUSER app on >secret ~app:* +get +set");
    ok(&mut client, "ACL SETUSER default >admin");
    node.kill();
    let check = |node: &Node| {
        let mut client = node.connect();
        assert!(error(&mut client, "PING").starts_with("NOAUTH"));
        ok(&mut client, "AUTH app secret");
        ok(&mut client, "SET app:1 x");
        assert!(error(&mut client, "SET other x").starts_with("NOPERM"));
        ok(&mut client, "AUTH admin");
    };
    let node = Node::start(&data, &[]);
    check(&node);
    succeeded(&backup(&node, &copy, &["--requirepass", "admin"]));
    succeeded(&restore(&copy, &again));
    check(&Node::start(&again, &[]));
}

#[test]
fn an_acl_file_is_read_at_the_first_start_and_by_command() {
    let folder = tempfile::tempdir().unwrap();
    let (data, file) = (folder.path().join("data"), folder.path().join("users.acl"));
    std::fs::write(&file, "user default on >admin ~* &* +@all\nuser a on >p -@all +get ~a\n").unwrap();
    let flags = ["--users-file", file.to_str().unwrap()];
    let node = Node::start(&data, &flags);
    let mut client = node.connect();
    assert!(error(&mut client, "PING").starts_with("NOAUTH"));
    ok(&mut client, "AUTH a p");
    ok(&mut client, "AUTH admin");
    ok(&mut client, "ACL SETUSER b on >p");
    ok(&mut client, "ACL SAVE");
    let saved = std::fs::read_to_string(&file).unwrap();
    assert_eq!(saved.lines().count(), 3, "{saved}");
    std::fs::write(&file, "user default on >admin +@all\nuser c +nosuch\n").unwrap();
    assert!(error(&mut client, "ACL LOAD").contains("Unknown command"));
    ok(&mut client, "AUTH b p");
    ok(&mut client, "AUTH admin");
    std::fs::write(&file, "user default on >admin +@all\nuser c on\n").unwrap();
    ok(&mut client, "ACL LOAD");
    let names = Reply::Array(vec![Reply::bulk("c"), Reply::bulk("default")]);
    assert_eq!(client.call(&["ACL", "USERS"]), names);
    node.kill();
    let node = Node::start(&data, &["--reset-default-user", "--requirepass", "new"]);
    ok(&mut node.connect(), "AUTH new");
    node.kill();

    // Regression: with stored users, a node started in spite of an invalid file, and kept the users that it revoked.
    std::fs::write(&file, "user default on nopass +@all\nnonsense\n").unwrap();
    for data in [data, folder.path().join("fresh")] {
        assert_refused(&data, &flags, "users.acl:2");
    }
}

/// Asserts that a node ends by itself, with this reason.
fn assert_refused(data: &Path, flags: &[&str], reason: &str) {
    let output = run(&mut command(data, flags));
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains(reason), "{text}");
}

/// Regression test: the reset was only in the normal log.
#[test]
fn the_reset_of_the_default_user_is_audited() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let node = Node::start(&data, &[]);
    ok(&mut node.connect(), "ACL SETUSER default resetpass >lost");
    node.kill();

    let audit = folder.path().join("audit.log");
    let _node = Node::start(&data, &["--reset-default-user", "--audit", audit.to_str().unwrap()]);
    kvorum_testkit::until("the reset is in the audit log", || {
        std::fs::read_to_string(&audit).is_ok_and(|text| text.contains("user_changed"))
    });
}

/// Regression test: a file without the user `default` stored that user with `nopass`, which overrode
/// `requirepass`.
#[test]
fn a_users_file_never_switches_off_a_password_silently() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users.acl");
    let flags = ["--users-file", file.to_str().unwrap(), "--requirepass", "secret"];
    let needs = |node: &Node, password: &str| {
        let mut client = node.connect();
        assert!(error(&mut client, "GET k").starts_with("NOAUTH"));
        ok(&mut client, &format!("AUTH {password}"));
        client
    };
    for (name, text) in [("empty", ""), ("others", "user app on >p +get ~*\n")] {
        let data = folder.path().join(name);
        std::fs::write(&file, text).unwrap();
        let node = Node::start(&data, &flags);
        ok(&mut needs(&node, "secret"), "ACL LOAD");
        ok(&mut needs(&node, "secret"), "ACL SETUSER default resetpass >stored");
        ok(&mut needs(&node, "stored"), "ACL LOAD");
        node.kill();
        needs(&Node::start(&data, &flags), "stored");
    }

    for password in ["nopass", ">other"] {
        std::fs::write(&file, format!("user default on {password} ~* +@all\n")).unwrap();
        assert_refused(&folder.path().join("open"), &flags, "lacks the password in `requirepass`");
    }
}

/// Regression test: a further rule `db=` added to the namespaces, whereas it replaces them in Valkey.
#[test]
fn a_user_who_is_moved_to_another_database_loses_the_first() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    let mut client = node.connect();
    for line in ["ACL SETUSER u on >pw ~* +@all db=3", "ACL SETUSER u db=4", "AUTH u pw", "SELECT 4"] {
        ok(&mut client, line);
    }
    assert!(error(&mut client, "SELECT 3").starts_with("NOPERM"));
}

/// Regression test: a login in a transaction took effect only after its other commands had run as the former user.
#[test]
fn no_command_of_a_transaction_follows_a_login() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    ok(&mut node.connect(), "ACL SETUSER reader on >pw ~* +@read +@transaction");
    ok(&mut node.connect(), "SET k v");

    let transaction = |commands: &[&str]| {
        let mut client = node.connect();
        ok(&mut client, "MULTI");
        for line in commands {
            assert_eq!(client.call(&Vec::from_iter(line.split(' '))), Reply::Simple("QUEUED".into()));
        }
        client.call(&["EXEC"])
    };
    for login in ["AUTH reader pw", "AUTH reader wrong", "HELLO 2 AUTH reader pw"] {
        let reply = transaction(&[login, "DEL k"]);
        assert!(matches!(&reply, Reply::Error(text) if text.starts_with("EXECABORT")), "{login}: {reply:?}");
    }

    let replies = Reply::Array(vec![Reply::bulk("v"), Reply::ok()]);
    assert_eq!(transaction(&["GET k", "AUTH reader pw"]), replies);
}

/// Appends the contents of all files below a directory to `found`, except for `BALLAST`, which only reserves
/// disk space.
fn files(folder: &Path, found: &mut Vec<u8>) {
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files(&path, found);
        } else if !path.ends_with("BALLAST") {
            found.extend(std::fs::read(path).unwrap_or_default());
        }
    }
}

#[test]
fn no_password_and_no_value_gets_into_a_log_or_a_reply() {
    let folder = tempfile::tempdir().unwrap();
    let (data, log, audit) =
        (folder.path().join("data"), folder.path().join("log"), folder.path().join("audit"));
    let mut program = command_that_logs("trace", &data, &["--requirepass", "MARKED-0", "--audit"]);
    let node = Node::spawn(program.arg(&audit).stderr(Stdio::from(std::fs::File::create(&log).unwrap())));
    let mut client = node.connect();
    assert!(error(&mut client, "AUTH MARKED-1").starts_with("WRONGPASS"));
    // The password is given in place of the user name.
    assert!(error(&mut client, "AUTH MARKED-2 x").starts_with("WRONGPASS"));
    ok(&mut client, "AUTH MARKED-0");
    ok(&mut client, "CONFIG SET slowlog-log-slower-than 0");
    ok(&mut client, "ACL SETUSER app on >MARKED-3 ~app:* +set +get");
    assert!(error(&mut client, "ACL SETUSER app <MARKED-4").contains("redacted"));
    ok(&mut client, "CONFIG SET requirepass MARKED-0");
    ok(&mut client, "AUTH app MARKED-3");
    ok(&mut client, "SET app:1 MARKED-5");
    assert!(error(&mut client, "SET other MARKED-6").starts_with("NOPERM"));
    // The headers encode `app:MARKED-7` (a wrong password) and `app:MARKED-3` (the right one) in base64.
    for (header, status) in [("YXBwOk1BUktFRC03", 401), ("YXBwOk1BUktFRC0z", 200)] {
        let header = format!("Authorization: Basic {header}");
        assert_eq!(http(node.http, "GET /v1/ns/0/keys/app:1", &[&header], b"").status, status);
    }
    ok(&mut client, "AUTH MARKED-0");
    ok(&mut client, "ACL SETUSER default >MARKED-8");
    ok(&mut client, "AUTH MARKED-8");
    let mut told = Vec::new();
    for line in
        ["ACL LOG 100", "ACL LIST", "ACL GETUSER app", "CLIENT LIST", "INFO everything", "CONFIG GET *"]
    {
        told.extend(format!("{:?}", client.call(&line.split(' ').collect::<Vec<_>>())).into_bytes());
    }
    let metrics = http(node.http, "GET /metrics", &["Authorization: Bearer MARKED-8"], b"");
    told.extend(metrics.raw);
    node.signal("TERM");
    node.wait();
    let audited = std::fs::read_to_string(&audit).unwrap();
    for event in ["login_failed", "login", "denied", "user_changed", "config_changed"] {
        assert!(audited.contains(&format!("\"event\":\"{event}\"")), "{event}: {audited}");
    }
    let denied = audited.lines().find(|line| line.contains("\"denied\"")).unwrap();
    assert!(denied.contains("\"object\":\"other\"") && denied.contains("\"user\":\"app\""), "{denied}");
    told.extend(audited.into_bytes());
    told.extend(std::fs::read(&log).unwrap());
    let told = String::from_utf8_lossy(&told);
    let shown = told.lines().find(|line| line.contains("MARKED-"));
    assert_eq!(shown, None);
    // Only hashes of the passwords are stored.
    let mut stored = Vec::new();
    files(&data, &mut stored);
    let stored = String::from_utf8_lossy(&stored);
    assert!(!stored.contains("MARKED-3") && !stored.contains("MARKED-8") && stored.contains("app:1"));
}

/// Regression test: the audit log was opened after the startup message was printed. A node that had reported
/// its start could still exit because of a wrong path, and its audit log was briefly missing.
#[test]
fn an_audit_log_that_cannot_be_opened_fails_before_the_start_lines() {
    let folder = tempfile::tempdir().unwrap();
    let missing = folder.path().join("none/audit");
    let ended = run(command(&folder.path().join("data"), &["--audit"]).arg(&missing));
    assert_ne!(ended.status.code(), Some(0));
    assert_eq!(String::from_utf8_lossy(&ended.stdout), "");
    let told = String::from_utf8_lossy(&ended.stderr);
    assert!(told.contains(&format!("the audit log {}", missing.display())), "{told}");
}

/// Regression test: the limit on repeated log lines dropped all but 20 changes of users in ten seconds.
#[test]
fn the_normal_log_records_every_administrative_change() {
    let folder = tempfile::tempdir().unwrap();
    let mut program = crate::process::command_that_logs("info", &folder.path().join("data"), &[]);
    let log_path = folder.path().join("log");
    let node = Node::spawn(program.stderr(std::fs::File::create(&log_path).unwrap()));

    let mut client = node.connect();
    for number in 0..50 {
        ok(&mut client, &format!("ACL SETUSER user{number} off"));
    }
    node.signal("TERM");
    assert_eq!(node.wait().0, Some(0));

    let log = std::fs::read_to_string(&log_path).unwrap();
    assert_eq!(log.matches("user_changed").count(), 50, "{log}");
}

#[test]
fn sighup_reopens_the_audit_log() {
    let folder = tempfile::tempdir().unwrap();
    let (audit, moved) = (folder.path().join("audit"), folder.path().join("audit.1"));
    let mut program = command(&folder.path().join("data"), &["--audit"]);
    let node = Node::spawn(program.arg(&audit).stderr(Stdio::null()));
    let mut client = node.connect();
    std::fs::rename(&audit, &moved).unwrap();
    node.signal("HUP");
    // Generate audit events until the node has handled `SIGHUP` and reopened the log; until then they go to
    // the renamed file.
    while !audit.exists() {
        ok(&mut client, "CONFIG SET timeout 0");
    }
    node.signal("TERM");
    assert_eq!(node.wait().0, Some(0));
    assert!(std::fs::read_to_string(&audit).unwrap().contains("config_changed"));
}

#[test]
fn clearing_the_password_with_config_set_logs_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    let (node, mut log) = Node::start_that_logs(&folder.path().join("data"), &["--requirepass", "secret"]);
    let mut client = node.connect();
    ok(&mut client, "AUTH secret");
    assert_eq!(client.call(&["CONFIG", "SET", "requirepass", ""]), Reply::ok());
    // Stop the node so that its log ends: if the warning is missing, the test then fails instead of hanging.
    node.signal("TERM");
    log.wait_for(&["clients need no password", "CONFIG SET"]);
}

/// Regression test: the saved line of `default` brought back the former password, and revoked the configured one.
#[test]
fn loading_the_users_does_not_undo_a_change_of_requirepass() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users.acl");
    std::fs::write(&file, "").unwrap();
    let start = |password| {
        let flags = ["--users-file", file.to_str().unwrap(), "--requirepass", password];
        let node = Node::start(&folder.path().join("data"), &flags);
        let mut client = node.connect();
        ok(&mut client, &format!("AUTH {password}"));
        (node, client)
    };

    let (node, mut client) = start("old");
    ok(&mut client, "ACL SAVE");
    node.kill();

    let (_node, mut client) = start("new");
    assert!(error(&mut client, "ACL LOAD").contains("lacks the password in `requirepass`"));
    assert!(error(&mut client, "AUTH old").starts_with("WRONGPASS"));
}
