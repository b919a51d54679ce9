//! The program under the names `redis-server` and `redis-cli`, and the data files of Redis.

#![expect(clippy::unwrap_used, reason = "a failure of the setup fails the test")]

mod files;

use crate::cluster::{Cluster, call_with_retry, wait_formed};
use crate::process::{Client, Node, Reply, encode, program, run};
use kvorum_testkit::until;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::{Ipv6Addr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use tempfile::{TempDir, tempdir};

/// A directory in which servers listen on a Unix socket.
struct Directory(TempDir);

/// A process that is killed on drop.
struct Server(Child);

impl Server {
    fn start(command: &mut Command) -> Server {
        let mut server = Server(command.stdout(Stdio::piped()).spawn().unwrap());
        let mut line = String::new();
        BufReader::new(server.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert!(line.contains("Ready to accept connections"), "{command:?}");
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

impl Directory {
    fn new() -> Directory {
        Directory(tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn command(&self, name: &str, arguments: &str) -> Command {
        let mut command = program();
        command.arg0(name).args(arguments.split_whitespace()).current_dir(&self.0).stdin(Stdio::null());
        command
    }

    fn server(&self, options: &str) -> Command {
        self.command(
            "redis-server",
            &format!("--port 0 --unixsocket s --memory 256MiB --loglevel nothing {options}"),
        )
    }

    fn start(&self, options: &str) -> Server {
        Server::start(&mut self.server(options))
    }

    fn assert_refused(&self, options: &str, reason: &str) {
        let output = run(&mut self.server(options));
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason),
            "{output:?}"
        );
        assert!(!String::from_utf8_lossy(&output.stdout).contains("Ready"), "{output:?}");
    }

    fn cli(&self, arguments: &str) -> String {
        let output = run(&mut self.command("redis-cli", &format!("-s s {arguments}")));
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    fn cli_fails(&self, arguments: &str) -> bool {
        !run(&mut self.command("redis-cli", &format!("-s s {arguments}"))).status.success()
    }

    /// Leaves only a `dump.rdb`, in which the key `k` has this value.
    fn with_dump(value: &str) -> Directory {
        let directory = Directory::new();
        let mut server = directory.start("--save");
        directory.cli(&format!("set k {value}"));
        assert_eq!(directory.cli("save"), "OK");

        directory.cli("shutdown");
        assert!(server.0.wait().unwrap().success());
        assert_eq!(fs::read_dir(&directory.0).unwrap().count(), 1);
        directory
    }
}

/// Regression test: the server ignored the variable, and served without a password.
#[test]
fn a_variable_that_asks_for_protection_is_not_ignored() {
    let directory = Directory::new();
    for variable in
        ["KVORUM_REQUIREPASS", "KVORUM_REQUIREPASS_FILE", "KVORUM_USERS_FILE", "KVORUM_TLS_CERTIFICATE"]
    {
        // Without the check, the missing directory ends the start with another error.
        let output = run(directory.server("--dir absent").env(variable, "secret"));
        assert!(String::from_utf8_lossy(&output.stderr).contains(variable), "{output:?}");
    }

    let output = run(directory.server("--dir absent --user app on >a").env("KVORUM_REQUIREPASS", "secret"));
    assert!(String::from_utf8_lossy(&output.stderr).contains("KVORUM_REQUIREPASS"), "{output:?}");

    // A health check in the same container needs the variable.
    Server::start(directory.server("--requirepass secret").env("KVORUM_REQUIREPASS", "secret"));
}

/// Regression test: only the text `0` stood for the default, so no client could use the socket.
#[test]
fn socket_permissions_of_zero_mean_the_default() {
    let directory = Directory::new();
    let _server = directory.start("--unixsocketperm 000");

    let mode = directory.path("s").metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

#[test]
fn a_dump_is_loaded_once_and_stays_unchanged() {
    let directory = Directory::with_dump("old");
    let dump = fs::read(directory.path("dump.rdb")).unwrap();

    let server = directory.start("");
    assert_eq!(directory.cli("getset k new"), "old");
    directory.assert_refused("--unixsocket other", "give each its own --dir");
    drop(server);

    let _server = directory.start("--save");
    assert_eq!(directory.cli("get k"), "new");
    assert_eq!(fs::read(directory.path("dump.rdb.outdated")).unwrap(), dump);
}

/// Regression test: unsaved changes of users outlasted a restart, so `nopass` switched `requirepass` off for good.
#[test]
fn each_start_has_exactly_the_configured_users() {
    let directory = Directory::new();
    fs::write(directory.path("redis.conf"), "port 0\nunixsocket s\nmemory 256MiB\nrequirepass first\n")
        .unwrap();
    let start = || Server::start(&mut directory.command("redis-server", "redis.conf"));

    let server = start();
    for (password, command) in [
        ("first", "acl setuser default on"),
        ("first", "config set requirepass second"),
        ("second", "config rewrite"),
        ("second", "acl setuser unsaved on >pw"),
        ("second", "acl setuser default nopass"),
    ] {
        assert_eq!(directory.cli(&format!("-a {password} {command}")), "OK");
    }
    drop(server);

    let server = start();
    assert!(directory.cli_fails("-e ping"));
    assert_eq!(directory.cli("-a second acl users"), "default");
    drop(server);

    directory.assert_refused("--requirepass s --user default on nopass", "switches `requirepass` off");
}

/// Regression test: the start deleted the stored users, and served without a login.
#[test]
fn a_store_with_lasting_users_is_not_opened_unasked() {
    let directory = Directory::new();
    let node = crate::process::Node::start(&directory.path("kvorum-data"), &[]);
    node.connect().call(&["ACL", "SETUSER", "default", ">stored"]);
    node.kill();
    for options in ["", "--user default on nopass ~* +@all"] {
        directory.assert_refused(options, "restricts the user `default`");
    }

    // As in Redis, a password that a client gives this server ends with it.
    let server = directory.start("--requirepass configured");
    directory.cli("-a configured acl setuser default resetpass >passing");
    drop(server);
    let _server = directory.start("");
    assert_eq!(directory.cli("ping"), "PONG");
}

/// Regression test: the store was served without a login.
#[test]
fn a_store_keeps_needing_its_password_without_redis_server() {
    let directory = Directory::new();
    fs::write(directory.path("redis.conf"), "port 0\nunixsocket s\nmemory 256MiB\nloglevel nothing\n")
        .unwrap();
    let server = Server::start(&mut directory.command("redis-server", "redis.conf"));
    directory.cli("config set requirepass configured");
    for command in ["config rewrite", "save"] {
        assert_eq!(directory.cli(&format!("-a configured {command}")), "OK");
    }
    drop(server);
    let data = directory.path("kvorum-data");

    let mut server = Server(crate::process::command(&data, &[]).stdout(Stdio::piped()).spawn().unwrap());
    let mut printed = String::new();
    BufReader::new(server.0.stdout.take().unwrap()).read_line(&mut printed).unwrap();
    assert_eq!(printed, "", "the node has started");
    assert!(!server.0.wait().unwrap().success());
    assert!(directory.path("dump.rdb").exists());

    Node::start(&data, &["--requirepass", "configured"]).kill();
    assert_eq!(Node::start(&data, &[]).connect().call(&["GET", "k"]), Reply::Nil);
}

/// Regression test: the command succeeded, and the next start undid it and evicted the keys.
#[test]
fn a_database_cannot_leave_the_configured_cache_until_the_next_start() {
    let directory = Directory::new();
    let _server = directory.start("--save");
    directory.cli("config set maxmemory 3mb maxmemory-policy allkeys-lru");
    for change in ["set 1 eviction noeviction", "set 1 max-size off", "create 21 eviction noeviction"] {
        assert!(directory.cli(&format!("namespace {change}")).contains("maxmemory"), "{change}");
    }

    for command in ["create queue max-size 3MiB", "set queue max-size off", "set 1 durability synced"] {
        assert_eq!(directory.cli(&format!("namespace {command}")), "OK");
    }
}

/// Regression test: the limit of the file had no effect under `noeviction`, and evicted after the next start.
#[test]
fn a_rewrite_with_an_evicting_policy_writes_the_limit_in_force() {
    let directory = Directory::new();
    fs::write(directory.path("redis.conf"), "port 0\nunixsocket s\nmemory 256MiB\nmaxmemory 3mb\n").unwrap();
    let _server = Server::start(&mut directory.command("redis-server", "redis.conf --loglevel nothing"));

    for command in ["config set maxmemory 0", "config set maxmemory-policy allkeys-lru", "config rewrite"] {
        assert_eq!(directory.cli(command), "OK");
    }
    assert!(fs::read_to_string(directory.path("redis.conf")).unwrap().contains("maxmemory 0\n"));
}

/// Regression test: loading a dump makes the store's epoch jump, which was taken for the sign of a restore.
#[test]
fn a_store_that_was_loaded_from_a_dump_does_not_count_as_restored() {
    let directory = Directory::with_dump("old");
    drop(directory.start(""));

    let flag = format!("--restore-from={}", directory.path("backup").display());
    let node = crate::process::Node::start(&directory.path("kvorum-data"), &[&flag]);
    kvorum_testkit::until("it is reported", || {
        crate::administration::problem(&node, "restore_skipped").is_some()
    });
}

#[test]
fn a_dump_of_another_program_is_neither_ignored_nor_replaced() {
    let directory = Directory::with_dump("first");
    let server = directory.start("");
    fs::copy(Directory::with_dump("second").path("dump.rdb"), directory.path("dump.rdb")).unwrap();
    assert!(directory.cli("save").contains("another program"));
    drop(server);

    directory.assert_refused("", "another program has written dump.rdb");
    fs::remove_dir_all(directory.path("kvorum-data")).unwrap();
    let _server = directory.start("");
    assert_eq!(directory.cli("get k"), "second");
}

#[test]
fn a_damaged_dump_is_refused_at_every_start() {
    let directory = Directory::with_dump("value");
    let dump = fs::read(directory.path("dump.rdb")).unwrap();
    fs::write(directory.path("dump.rdb"), &dump[..dump.len() - 3]).unwrap();
    (0..2).for_each(|_| directory.assert_refused("", "cannot load dump.rdb"));

    fs::write(directory.path("dump.rdb"), dump).unwrap();
    let _server = directory.start("");
    assert_eq!(directory.cli("get k"), "value");
}

#[test]
fn an_append_only_file_is_applied_once_despite_kills() {
    let directory = Directory::with_dump("outdated");
    let commands = [encode(&["SELECT", "20"]), encode(&["INCR", "n"]).repeat(20_000)];
    fs::write(directory.path("appendonly.aof"), commands.concat()).unwrap();

    let options = "--appendonly yes --databases 32";
    for step in
        ["restore.tmp", "restore.tmp/copy/appendonly.aof.kvorum-import", "restore.tmp/store", "CURRENT"]
    {
        let _server = Server(directory.server(options).stdout(Stdio::null()).spawn().unwrap());
        until(step, || [step, "FORMAT"].iter().any(|name| directory.path("kvorum-data").join(name).exists()));
    }

    let _server = directory.start(options);
    assert_eq!(directory.cli("-n 20 get n"), "20000");
    assert_eq!(directory.cli("dbsize"), "0");
}

#[test]
fn a_server_without_persistence_starts_empty() {
    let directory = Directory::new();
    let _other = directory.start("--save --unixsocket other");
    for _ in 0..2 {
        let _server = directory.start("--save");
        assert_eq!(directory.cli("incr n"), "1");
        assert!(directory.cli("config set appendonly yes").starts_with("ERR"));
    }

    let stores = fs::read_dir(&directory.0).unwrap().filter(|entry| entry.as_ref().unwrap().path().is_dir());
    assert_eq!(stores.count(), 2);
}

/// Regression test: the writes stayed in the memory of the process.
#[test]
fn writes_survive_a_kill_with_appendfsync_no() {
    let directory = Directory::new();
    let server = directory.start("--appendonly yes");
    assert_eq!(directory.cli("config set appendfsync no"), "OK");
    assert_eq!(directory.cli("config get appendfsync durability"), "appendfsync\nno\ndurability\nwritten");
    assert_eq!(directory.cli("incr n"), "1");
    drop(server);

    let _server = directory.start("--appendonly yes");
    assert_eq!(directory.cli("get n"), "1");
}

/// Regression test: `WAITAOF` confirmed writes that the next start discarded.
#[test]
fn a_temporary_store_confirms_no_write() {
    let directory = Directory::new();
    let _server = directory.start("--save");

    assert!(directory.cli("waitaof 1 0 500").starts_with("ERR WAITAOF cannot be used when numlocal is set"));
    assert_eq!(directory.cli("waitaof 0 0 0"), "0\n0");
}

/// Regression test: no database was changed if the selected one already had the value.
#[test]
fn maxmemory_applies_to_all_databases() {
    let directory = Directory::new();
    let _server = directory.start("");
    assert_eq!(directory.cli("namespace set 3 max-size 5MiB"), "OK");

    assert_eq!(directory.cli("config set maxmemory 0"), "OK");
    assert_eq!(directory.cli("-n 3 config get maxmemory"), "maxmemory\n0");
}

#[test]
fn removed_directives_lose_their_effect() {
    let directory = Directory::new();
    let server = directory.start(
        "--maxmemory 100mb --maxmemory-policy allkeys-lru --notify-keyspace-events Ex --slowlog-max-len 7 --user app on >pw +@all",
    );
    assert_eq!(
        directory.cli("-n 3 config get maxmemory*"),
        "maxmemory\n104857600\nmaxmemory-policy\nallkeys-lru"
    );
    assert_eq!(
        directory.cli("config get notify-* slowlog-max-len"),
        "notify-keyspace-events\nxE\nslowlog-max-len\n7"
    );
    assert_eq!(directory.cli("auth app pw"), "OK");
    drop(server);

    let _server = directory.start("");
    assert_eq!(directory.cli("-n 3 config get maxmemory*"), "maxmemory\n0\nmaxmemory-policy\nnoeviction");
    assert!(directory.cli("--user app -a pw acl users").lines().eq(["default"]));
    assert!(directory.cli_fails("auth app pw"));
}

#[test]
fn changed_settings_are_written_to_the_file_and_survive_a_kill() {
    let directory = Directory::new();
    let kept = "# Mine\nport 0\nunixsocket s\nmemory 256MiB\n";
    fs::write(directory.path("redis.conf"), format!("maxmemory 1mb\n{kept}")).unwrap();
    let start = || Server::start(&mut directory.command("redis-server", "redis.conf --loglevel nothing"));

    let server = start();
    directory
        .cli("-n 1 config set maxmemory 9mb maxmemory-policy allkeys-lru appendfsync always notify-keyspace-events Ex requirepass a#b");
    assert_eq!(
        directory.cli("-a a#b config get maxmemory"),
        "maxmemory\n9437184",
        "all databases have the limit"
    );
    assert_eq!(directory.cli("-a a#b config rewrite"), "OK");
    drop(server);

    let text = fs::read_to_string(directory.path("redis.conf")).unwrap();
    assert!(text.starts_with(&format!("maxmemory 9437184\n{kept}")), "{text}");
    assert!(!text.contains("durability"), "Redis must still accept the file: {text}");

    let _server = start();
    assert!(directory.cli_fails("-e ping"));
    assert_eq!(
        directory.cli("-a a#b config get appendfsync maxmemory notify-*"),
        "appendfsync\nalways\nmaxmemory\n9437184\nnotify-keyspace-events\nxE"
    );
}

/// Regression test: `ACL SAVE` and `CONFIG REWRITE` reported success, and the next start brought back the former users.
#[test]
fn changed_users_are_written_to_the_file() {
    for persistence in ["save ''", "save 60 1"] {
        let directory = Directory::new();
        let users = "user default on nopass ~* &* +@all\nuser app on >pw +@all\n";
        fs::write(directory.path("redis.conf"), format!("port 0\nunixsocket s\n{persistence}\n{users}"))
            .unwrap();
        let start = || Server::start(&mut directory.command("redis-server", "redis.conf --loglevel nothing"));

        let server = start();
        directory.cli("acl deluser app");
        directory.cli("acl setuser bob on >b ~it's +@all");
        assert!(directory.cli_fails("-e acl save"));
        directory.cli("config set requirepass new");
        assert_eq!(directory.cli("-a new config rewrite"), "OK");
        drop(server);

        let _server = start();
        assert!(directory.cli_fails("-e ping"));
        assert_eq!(directory.cli("-a new acl users"), "bob\ndefault");
        assert_eq!(directory.cli("--user bob -a b set it's 1"), "OK");
    }
}

/// Regression test: `SHUTDOWN SAVE` was refused without persistence, and otherwise left an outdated file.
#[test]
fn a_shutdown_saves_a_snapshot_on_request() {
    for options in ["--save", ""] {
        let directory = Directory::with_dump("old");
        let mut server = directory.start(options);
        directory.cli("set k new");
        directory.cli("shutdown save");
        assert!(server.0.wait().unwrap().success());

        _ = fs::remove_dir_all(directory.path("kvorum-data"));
        let _server = directory.start("");
        assert_eq!(directory.cli("get k"), "new");
    }
}

/// Regression test: a start without `appendonly yes` recorded the log as loaded, so its data was ignored later.
#[test]
fn a_log_that_was_not_loaded_is_not_ignored() {
    let directory = Directory::with_dump("old");
    fs::write(directory.path("appendonly.aof"), encode(&["SET", "k", "new"])).unwrap();
    drop(directory.start(""));

    directory.assert_refused("--appendonly yes", "appendonly.aof");
}

/// Regression test: the other way of starting the program loaded the outdated snapshot into a second store.
#[test]
fn a_dump_is_not_loaded_beside_the_store_that_has_it() {
    let directory = Directory::with_dump("old");
    drop(directory.start(""));

    let output = run(&mut directory.command("kvorum", "--data . --resp 127.0.0.1:0 --http off"));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("kvorum-data already has the data"),
        "{output:?}"
    );
}

/// Regression test: `maxmemory` without a policy limited the size of the store, which refused data that had fitted into Redis.
#[test]
fn only_a_cache_is_limited_by_maxmemory() {
    let directory = Directory::new();
    let _server = directory.start("--maxmemory 10mb");

    assert_eq!(directory.cli("config get maxmemory"), "maxmemory\n0");
}

/// Regression test: a snapshot failed while another one used the directory for the temporary copy.
#[test]
fn simultaneous_snapshots_succeed() {
    let directory = Directory::with_dump("value");
    let _server = directory.start("");

    std::thread::scope(|scope| {
        for arguments in ["--rdb one.rdb", "--rdb other.rdb", "-e save"] {
            let directory = &directory;
            scope.spawn(move || directory.cli(arguments));
        }
    });
}

#[test]
fn health_checks_have_the_exit_status_of_redis_cli() {
    let directory = Directory::with_dump("value");
    assert!(directory.cli_fails("ping"));

    let _server = directory.start("--requirepass -abc");
    assert_eq!(directory.cli("-a -abc --no-auth-warning ping"), "PONG");
    assert!(directory.cli("ping").starts_with("NOAUTH"));
    assert!(directory.cli("-a wrong --raw incr ping").starts_with("NOAUTH"));
    assert!(directory.cli_fails("-e ping"));
    assert_eq!(directory.cli("-a -abc hset h b 1 a 2"), "2");
    assert_eq!(directory.cli("-a -abc --json hgetall h"), r#"{"b":"1","a":"2"}"#);
}

#[test]
fn a_daemon_reports_its_start_and_removes_its_pid_file() {
    let directory = Directory::new();
    let options = "--daemonize yes --pidfile pid --logfile log";
    directory.assert_refused(&format!("{options} --aclfile missing"), "missing");

    assert!(run(&mut directory.server(options)).status.success());
    let pid = fs::read_to_string(directory.path("pid"));
    let info = directory.cli("info server");
    directory.cli("shutdown");

    assert!(info.contains(&format!("process_id:{}\r", pid.unwrap().trim())));
    assert!(fs::read_to_string(directory.path("log")).unwrap().contains("Ready to accept connections"));
    until("the file is removed", || !directory.path("pid").exists());
}

#[test]
fn a_snapshot_needs_access_to_all_keys_and_is_not_sent_to_replicas() {
    let directory = Directory::new();
    let _server = directory.start("--user app on >pw +@all ~app:*");
    assert!(directory.cli_fails("--user app -a pw --rdb copy.rdb"));
    assert!(!directory.path("copy.rdb").exists());
    assert!(directory.cli("sync").contains("cannot follow"));
}

/// Regression test: a node ignored the `dump.rdb` in its directory, and `SAVE` succeeded without replacing it.
#[test]
fn a_snapshot_of_a_node_or_cluster_fills_a_new_node() {
    for size in [1, 3] {
        let cluster = Cluster::new(size);
        let nodes = cluster.start_all();
        if size > 1 {
            wait_formed(&nodes);
        }
        let large = "x".repeat(20 << 20);
        // On a busy machine, such a large write can time out with `UNKNOWN`. Repeating it changes nothing.
        kvorum_testkit::until("the keys are written", || {
            call_with_retry(&mut nodes[0].connect(), &["MSET", "k", "old", "large", &large]) == Reply::ok()
        });

        let directory = Directory::new();
        let output =
            run(&mut directory.command("redis-cli", &format!("-u redis://{} --rdb dump.rdb", nodes[0].resp)));
        assert!(output.status.success(), "{output:?}");

        let node = Node::start(directory.0.path(), &[]);
        assert_eq!(node.connect().call(&["GETSET", "k", "new"]), Reply::bulk("old"));
        assert_eq!(node.connect().call(&["SAVE"]), Reply::ok());

        let other = Directory::new();
        fs::copy(directory.path("dump.rdb"), other.path("dump.rdb")).unwrap();
        let _server = other.start("");
        assert_eq!(other.cli("get k"), "new");
        assert_eq!(other.cli("strlen large"), large.len().to_string());
    }
}

/// Regression test: nothing listened at `::1`, and a password could not begin with a dash.
#[test]
fn a_node_serves_both_addresses_of_localhost() {
    let directory = tempdir().unwrap();
    let node = Node::start(directory.path(), &["--requirepass", "-abc"]);
    assert_eq!(node.connect().call(&["AUTH", "-abc"]), Reply::ok());

    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        let mut client = Client::connect((Ipv6Addr::LOCALHOST, node.resp.port()).into());
        assert_eq!(client.call(&["AUTH", "-abc"]), Reply::ok());
    }
}
