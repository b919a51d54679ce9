//! The files that Redis would load are current or lose their names, and files that are put in their place are loaded.

use super::{Directory, Server};
use crate::cluster::Cluster;
use crate::process::{Client, Node, Reply, command, encode, run};
use kvorum_testkit::{copy_directory, until};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";

impl Server {
    /// Returns whether the exit status is 0.
    fn stop(mut self, signal: Signal) -> bool {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
        self.0.wait().unwrap().success()
    }
}

impl Directory {
    /// Returns a directory with only the files of Redis.
    fn without_store(&self) -> Directory {
        let copy = Directory::new();
        fs::create_dir(copy.path("appendonlydir")).unwrap();
        let logs = fs::read_dir(self.path("appendonlydir")).into_iter().flatten();
        let logs = logs.map(|entry| format!("appendonlydir/{}", entry.unwrap().file_name().display()));

        for name in logs.chain(["dump.rdb".to_owned()]).filter(|name| self.path(name).exists()) {
            fs::copy(self.path(&name), copy.path(&name)).unwrap();
        }
        copy
    }

    /// Returns the value that the key `k` has in the files of Redis.
    fn saved_value(&self, options: &str) -> String {
        let copy = self.without_store();
        let _server = copy.start(options);
        copy.cli("get k")
    }

    fn names_in(&self, directory: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(directory)).unwrap();
        let mut names =
            Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
        names.sort();
        names
    }
}

/// Regression test: `dump.rdb` stayed as Redis had left it.
#[test]
fn the_rules_of_save_replace_the_dump() {
    let directory = Directory::with_dump("old");
    let _server = directory.start("--save 3600 1");
    assert_eq!(directory.cli("config get save"), "save\n3600 1");
    directory.cli("set k new");

    let mut command = directory.command("redis-cli", "-s s -e config set save");
    assert!(crate::process::run(command.arg("1 1")).status.success());
    until("a snapshot is complete", || !directory.cli("info persistence").contains("rdb_saves:0"));

    assert_eq!(directory.saved_value(""), "new");
    assert!(!directory.path("kvorum-data/checkpoints").exists());
}

#[test]
fn a_stop_writes_the_dump_when_redis_would() {
    let directory = Directory::with_dump("old");
    for (options, command, is_saved) in [
        ("", "", true),
        ("--shutdown-on-sigterm nosave", "", false),
        ("--shutdown-on-sigint nosave", "", true),
        ("--save --appendonly yes", "", false),
        ("", "shutdown", true),
        ("", "shutdown nosave", false),
    ] {
        let mut server = directory.start(options);
        let before = fs::read(directory.path("dump.rdb")).unwrap();
        let is_changed = || fs::read(directory.path("dump.rdb")).unwrap() != before;
        directory.cli("incr n");

        if command.is_empty() {
            assert!(server.stop(Signal::TERM));
        } else {
            directory.cli(command);
            assert_eq!(is_changed(), is_saved, "when the connection of {command} ends");
            assert!(server.0.wait().unwrap().success());
        }
        assert_eq!(is_changed(), is_saved, "{options} {command}");
    }
}

/// Returns the commands that fill a server with values in all their stored forms, and those that read them.
fn all_types() -> (Vec<String>, Vec<String>) {
    let many = |each: &dyn Fn(u32) -> String| Vec::from_iter((0..2_100).map(each)).join(" ");
    let long = "n".repeat(300);
    let writes = format!(
        "SET string a PXAT 9000000000000|SETRANGE paged 200000 x|RPUSH list a b|SADD set a|ZADD sorted 1.5 a -inf b|\
         HSET hash a 1|RPUSH long-list {0}|LINSERT long-list BEFORE 700 x|SADD long-set {0} {long}|ZADD long-sorted {1} 1 {long}|\
         HSET long-hash {1} {long} 1|HSET timed a 1 b 2 c 3|HPEXPIREAT timed 9000000000000 FIELDS 1 a|\
         PEXPIREAT long-set 9000000000001|HSET all-timed a 1|HPEXPIREAT all-timed 9000000000000 FIELDS 1 a|\
         XADD stream 1-1 a b|XADD stream 2-1 c d|XDEL stream 2-1|XGROUP CREATE stream g 0|XREADGROUP GROUP g c STREAMS stream >|\
         XGROUP CREATE empty g 0 MKSTREAM|JSON.SET json $ [1,{{}}]|BF.RESERVE filter 0.01 300000|BF.ADD filter a|SELECT 9|SET k nine",
        many(&|number| number.to_string()),
        many(&|number| format!("{number} m{number}")),
    );

    let keys = "string paged list set sorted hash long-list long-set long-sorted long-hash timed all-timed stream empty json filter";
    let mut reads = vec!["SELECT 0".to_owned(), "DBSIZE".to_owned()];
    reads.extend(keys.split(' ').flat_map(|key| [format!("DUMP {key}"), format!("PEXPIRETIME {key}")]));
    reads.extend(["FCALL answer 0", "SELECT 9", "GET k"].map(String::from));
    (writes.split('|').map(String::from).collect(), reads)
}

fn call_all(client: &mut Client<impl Read + Write>, commands: &[String]) -> Vec<Reply> {
    let call = |command: &String| {
        let reply = client.call(&Vec::from_iter(command.split(' ')));
        assert!(!matches!(reply, Reply::Error(_)), "{command:.40}: {reply:?}");
        reply
    };
    commands.iter().map(call).collect()
}

#[test]
fn a_snapshot_has_every_type() {
    let (writes, reads) = all_types();
    let directory = Directory::new();
    let server = directory.start("");

    let mut client = Client::over(UnixStream::connect(directory.path("s")).unwrap());
    let library = "#!lua name=app\nredis.register_function('answer', function() return 42 end)";
    assert_eq!(client.call(&["FUNCTION", "LOAD", library]), Reply::bulk("app"));
    call_all(&mut client, &writes);
    let expected = call_all(&mut client, &reads);
    assert!(server.stop(Signal::TERM));

    let copy = directory.without_store();
    let node = Node::start(copy.0.path(), &[]);
    for ((command, expected), found) in reads.iter().zip(expected).zip(call_all(&mut node.connect(), &reads))
    {
        assert!(found == expected, "{command}");
    }
}

/// Regression test: a snapshot was loaded and written without its indexes.
#[test]
fn indexes_are_loaded_and_saved() {
    let directory = Directory::new();
    let files = concat!(env!("CARGO_MANIFEST_DIR"), "/../transfer/src/format/rdb_indexes");
    fs::copy(format!("{files}/unsupported.rdb"), directory.path("dump.rdb")).unwrap();
    directory.assert_refused("", "search index with the alias library");

    fs::copy(format!("{files}/supported.rdb"), directory.path("dump.rdb")).unwrap();
    let server = directory.start("");
    assert_eq!(directory.cli("-n 3 ft.create own schema n numeric"), "OK");
    assert!(server.stop(Signal::TERM));

    let copy = directory.without_store();
    let _server = copy.start("");
    assert_eq!(copy.cli("ft.search books @name:emma nocontent"), "1\nbook:1");
    assert_eq!(copy.cli("ft.search people @city:{oslo} nocontent"), "1\np:1");
    assert_eq!(copy.cli("-n 3 ft._list"), "own");
}

/// Regression test: Redis loaded the log as it had left it.
#[test]
fn the_log_is_complete_after_a_stop_and_invalid_before() {
    let options = "--appendonly yes --save";
    let directory = Directory::new();
    fs::write(directory.path("appendonly.aof"), encode(&["SET", "k", "old"])).unwrap();

    for value in ["new", "newer"] {
        let mut server = directory.start(options);
        directory.cli(&format!("set k {value}"));
        assert!(!directory.path("appendonly.aof").exists());
        directory.without_store().assert_refused(options, "lacks the latest writes");

        directory.cli("shutdown nosave");
        assert!(server.0.wait().unwrap().success());
        assert_eq!(directory.saved_value(options), value);

        assert_eq!(directory.names_in("appendonlydir").len(), 2);
        assert!(!directory.path("dump.rdb").exists());
    }
}

#[test]
fn a_kill_during_a_snapshot_loses_nothing() {
    let options = "--appendonly yes";
    let directory = Directory::new();
    for round in 1..=6 {
        let server = directory.start(options);
        assert_eq!(directory.cli("incr k"), round.to_string());

        // Each step of a snapshot changes this record, so each round is killed at a later step.
        let record = || fs::read(directory.path("kvorum-data/REDIS_FILES")).unwrap();
        let mut last = record();
        let mut changes = 0;
        std::thread::scope(|scope| {
            let save = scope.spawn(|| directory.cli_fails("save"));
            while changes < round && !save.is_finished() {
                let now = record();
                changes += usize::from(now != last);
                last = now;
            }
            kill_process(Pid::from_child(&server.0), Signal::KILL).unwrap();
        });
    }

    assert!(directory.start(options).stop(Signal::TERM));
    assert_eq!(directory.saved_value(options), "6");
    assert_eq!(directory.names_in("appendonlydir").len(), 2);
}

/// Regression test: the server started with the data of its store, which was empty.
#[test]
fn a_dump_that_is_put_back_is_restored() {
    let directory = Directory::new();
    let server = directory.start("");
    directory.cli("set k saved");
    directory.cli("save");
    let backup = fs::read(directory.path("dump.rdb")).unwrap();
    directory.cli("flushall");
    directory.cli("set other 1");
    assert!(server.stop(Signal::TERM));

    // A file that cannot be loaded leaves the store in place.
    fs::write(directory.path("dump.rdb"), &backup[..backup.len() - 3]).unwrap();
    directory.assert_refused("", "cannot load dump.rdb");
    assert_eq!(directory.names_in("."), ["dump.rdb", "kvorum-data"]);

    fs::write(directory.path("dump.rdb"), backup).unwrap();
    let server = directory.start("");
    assert_eq!(directory.cli("mget k other"), "saved");
    directory.cli("set k later");
    drop(server);

    let _server = directory.start("");
    assert_eq!(directory.cli("get k"), "later");
    let former = Node::start(&directory.path("replaced-kvorum-data-1"), &[]);
    assert_eq!(former.connect().call(&["GET", "other"]), Reply::bulk("1"));
}

/// Regression test: the archive brought back the store's records, but its newer log was replayed.
#[test]
fn an_archive_that_is_extracted_over_the_directory_is_restored() {
    let directory = Directory::new();
    let archive = Directory::new();
    for value in ["archived", "later"] {
        let server = directory.start("");
        directory.cli(&format!("set k {value}"));
        assert!(server.stop(Signal::TERM));
        if value == "archived" {
            copy_directory(&directory.path("."), &archive.path("."));
        }
    }

    copy_directory(&archive.path("."), &directory.path("."));
    let _server = directory.start("");
    assert_eq!(directory.cli("get k"), "archived");
}

/// The store of such an archive can have writes that its dump lacks.
#[test]
fn an_archive_of_a_killed_server_that_is_extracted_over_the_directory_is_refused() {
    let directory = Directory::new();
    let archive = Directory::new();
    let server = directory.start("");
    directory.cli("save");
    drop(server);
    fs::remove_file(directory.path("s")).unwrap();
    copy_directory(&directory.path("."), &archive.path("."));

    assert!(directory.start("").stop(Signal::TERM));
    copy_directory(&archive.path("."), &directory.path("."));
    directory.assert_refused("", "an older copy has been put over the store");
}

#[test]
fn writes_that_redis_has_added_to_the_log_are_loaded() {
    let options = "--appendonly yes";
    let directory = Directory::new();
    let server = directory.start(options);
    directory.cli("set k 1");
    assert!(server.stop(Signal::TERM));

    let manifest = fs::read_to_string(directory.path(MANIFEST)).unwrap();
    fs::write(directory.path(MANIFEST), manifest + "file appendonly.aof.1.incr.aof seq 1 type i\n").unwrap();
    fs::write(directory.path("appendonlydir/appendonly.aof.1.incr.aof"), encode(&["INCR", "k"])).unwrap();

    let _server = directory.start(options);
    assert_eq!(directory.cli("get k"), "2");
}

/// Regression test: the server started with the data of its store, and only logged a warning.
#[test]
fn a_dump_that_is_put_back_beside_unsaved_writes_is_refused() {
    let directory = Directory::new();
    let server = directory.start("");
    directory.cli("save");
    directory.cli("set k unsaved");
    drop(server);

    let dump = fs::File::options().write(true).open(directory.path("dump.rdb")).unwrap();
    let recorded = directory.path("kvorum-data/REDIS_FILES").metadata().unwrap().modified().unwrap();
    dump.set_modified(recorded + std::time::Duration::from_secs(2)).unwrap();
    directory.assert_refused("", "To load the file, move the store out of the directory; to keep");

    fs::remove_file(directory.path("dump.rdb")).unwrap();
    let _server = directory.start("");
    assert_eq!(directory.cli("get k"), "unsaved");
}

#[test]
fn an_old_log_does_not_replace_the_store_when_it_is_switched_on() {
    let directory = Directory::new();
    fs::write(directory.path("appendonly.aof"), encode(&["SET", "k", "old"])).unwrap();
    assert!(directory.start("").stop(Signal::TERM));

    directory.assert_refused("--appendonly yes", "another program has written appendonly.aof");
}

#[test]
fn a_dump_that_cannot_be_replaced_loses_its_name() {
    let directory = Directory::with_dump("old");
    let server = directory.start("");
    directory.cli("namespace create named");
    directory.cli("-n named set k 1");

    assert!(directory.cli("shutdown").contains("namespace named contains keys"));
    assert_eq!(directory.cli("set k new"), "OK");
    assert!(!server.stop(Signal::TERM));
    assert_eq!(directory.names_in("."), ["dump.rdb.outdated", "kvorum-data"]);

    fs::rename(directory.path("kvorum-data"), directory.path("elsewhere")).unwrap();
    directory.assert_refused("", "dump.rdb.outdated is an old snapshot");
}

#[test]
fn files_lose_their_names_when_the_store_is_served_without_them() {
    let directory = Directory::new();
    assert!(directory.start("--appendonly yes").stop(Signal::TERM));

    drop(Node::start(&directory.path("kvorum-data"), &[]));
    assert!(!directory.path("dump.rdb").exists() && !directory.path(MANIFEST).exists());

    assert!(directory.start("--appendonly yes").stop(Signal::TERM));
    assert_eq!(directory.names_in("."), ["appendonlydir", "dump.rdb", "kvorum-data"]);
    assert_eq!(directory.names_in("appendonlydir").len(), 2);
}

/// Regression test: the snapshot of release 0.5.0 took the place of the store, which had later writes.
#[test]
fn a_snapshot_of_the_previous_release_does_not_replace_the_store() {
    let directory = Directory::new();
    assert!(directory.start("").stop(Signal::TERM));
    let record = directory.path("kvorum-data/REDIS_FILES_SAVED");
    let of_the_stop = fs::read(&record).unwrap();

    let server = directory.start("");
    for command in ["set k saved", "save", "set k later"] {
        directory.cli(command);
    }
    drop(server);
    // That release does not know the record, and so leaves it.
    fs::write(record, of_the_stop).unwrap();

    let _server = directory.start("");
    assert_eq!(directory.cli("get k"), "later");
}

/// Regression test: `dump.rdb` kept its name and its old data beside a store that had newer data.
#[test]
fn without_rules_a_dump_is_current_after_a_stop_or_has_lost_its_name() {
    let directory = Directory::with_dump("old");
    assert!(directory.start("").stop(Signal::TERM));

    let server = directory.start("--save");
    directory.cli("set k new");
    assert!(server.stop(Signal::TERM));
    assert_eq!(directory.names_in("."), ["dump.rdb.outdated", "kvorum-data"]);

    let server = directory.start("--save");
    directory.cli("save");
    directory.cli("set k newer");
    assert!(server.stop(Signal::TERM));
    assert_eq!(directory.saved_value(""), "newer");
}

/// Regression test: the reply was `OK`, but no log was written, so Redis started empty with `appendonly yes`.
#[test]
fn a_log_that_is_switched_on_is_written() {
    let directory = Directory::new();
    fs::write(directory.path("redis.conf"), "port 0\nunixsocket s\nmemory 256MiB\nloglevel nothing\n")
        .unwrap();
    let server = Server::start(&mut directory.command("redis-server", "redis.conf"));
    assert_eq!(directory.cli("config get appendonly"), "appendonly\nno");

    for command in ["config set appendonly yes", "config rewrite", "set k new"] {
        assert_eq!(directory.cli(command), "OK");
    }
    assert!(server.stop(Signal::TERM));

    assert!(fs::read_to_string(directory.path("redis.conf")).unwrap().contains("appendonly yes"));
    fs::remove_file(directory.path("dump.rdb")).unwrap();
    assert_eq!(directory.saved_value("--appendonly yes"), "new");
}

/// Regression test: without an earlier snapshot of Valkey, a field with a time to live got the encoding of Redis.
#[test]
fn the_files_of_a_valkey_server_stay_readable_for_valkey() {
    let directory = Directory::new();
    let options = "--port 0 --unixsocket s --memory 256MiB --loglevel nothing";
    let server = Server::start(&mut directory.command("valkey-server", options));
    directory.cli("hset h f v");
    assert!(server.stop(Signal::TERM));
    // Releases before Valkey 9 read only this header.
    assert!(fs::read(directory.path("dump.rdb")).unwrap().starts_with(b"REDIS"));

    let server = directory.start("");
    directory.cli("hexpire h 100000 fields 1 f");
    assert!(server.stop(Signal::TERM));
    assert!(fs::read(directory.path("dump.rdb")).unwrap().starts_with(b"VALKEY080"));
}

/// Regression test: the files of `log2` counted as parts of `log`, so its server took them for another program's writes.
#[test]
fn servers_can_share_the_directory_of_their_logs() {
    let directory = Directory::new();
    let servers = ["log", "log2"].map(|name| {
        directory.start(&format!(
            "--appendonly yes --appendfilename {name} --dbfilename {name}.rdb --unixsocket {name}.s"
        ))
    });
    for server in servers {
        assert!(server.stop(Signal::TERM));
    }
}

/// Regression tests: an old log of Redis made every snapshot fail once `appendonly` was on, and after that was off again,
/// Redis did not start, or started empty if its configuration still had `appendonly yes`.
#[test]
fn the_log_follows_appendonly_while_the_server_runs() {
    let directory = Directory::new();
    fs::create_dir(directory.path("appendonlydir")).unwrap();
    fs::write(directory.path(MANIFEST), "file appendonly.aof.1.incr.aof seq 1 type i\n").unwrap();
    fs::write(directory.path("appendonlydir/appendonly.aof.1.incr.aof"), encode(&["SET", "k", "old"]))
        .unwrap();

    let server = directory.start("");
    directory.cli("config set appendonly yes");
    assert_eq!(directory.cli("save"), "OK");

    directory.without_store().assert_refused("--appendonly yes", "lacks the latest writes");

    directory.cli("config set appendonly no");
    directory.cli("set k new");
    assert!(server.stop(Signal::TERM));
    assert_eq!(directory.saved_value(""), "new");
    fs::remove_file(directory.path("dump.rdb")).unwrap();
    assert_eq!(directory.saved_value("--appendonly yes"), "new");
}

/// Regression test: the stop failed for a snapshot that the settings no longer asked for.
#[test]
fn a_log_that_is_switched_off_needs_no_snapshot() {
    let directory = Directory::new();
    let server = directory.start("--appendonly yes --save");
    for command in ["config set appendonly no", "namespace create shop", "-n shop set k v"] {
        assert_eq!(directory.cli(command), "OK");
    }
    assert!(server.stop(Signal::TERM));
    assert!(!directory.path(MANIFEST).exists());
}

/// Regression test: a trial beside a running Redis deleted the file to which that was appending.
#[cfg(target_os = "linux")]
#[test]
fn the_log_of_a_running_redis_is_left_alone() {
    let options = "--appendonly yes";
    let directory = Directory::new();
    fs::create_dir(directory.path("appendonlydir")).unwrap();
    fs::write(directory.path(MANIFEST), "file appendonly.aof.1.incr.aof seq 1 type i\n").unwrap();
    let mut log = fs::File::create(directory.path("appendonlydir/appendonly.aof.1.incr.aof")).unwrap();
    log.write_all(&encode(&["SET", "k", "1"])).unwrap();

    directory.assert_refused(options, "another program is writing");

    drop(log);
    let _server = directory.start(options);
    assert_eq!(directory.cli("get k"), "1");
}

/// Regression test: the cluster began empty, and only the log of that node said so.
#[test]
fn a_new_node_of_a_cluster_does_not_ignore_a_dump() {
    let directory = Directory::with_dump("1");
    let cluster = Cluster::new(3);
    let output = run(&mut command(&directory.path("."), &["--name", "n1", "--peers", &cluster.list()]));
    assert!(String::from_utf8_lossy(&output.stderr).contains("cannot load"), "{output:?}");
}
