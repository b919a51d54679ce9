//! A store must not start with a `--wal-dir` that does not fit it.

use crate::administration::stop;
use crate::backup::{kvorum, refused};
use crate::cluster::{Cluster, wait_formed};
use crate::process::{ANY_PORTS, Node, Reply, run};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

fn copy_files(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    std::fs::set_permissions(to, from.metadata().expect("the original").permissions())
        .expect("its permissions");
    for file in std::fs::read_dir(from).expect("a list") {
        let file = file.expect("an entry");
        std::fs::copy(file.path(), to.join(file.file_name())).expect("a copy");
    }
}

/// Regression test: nothing showed which of two copies of a log was in use, so the writes in that one were lost.
#[test]
fn a_store_does_not_start_from_the_original_of_a_copied_log() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let default = data.join("wal");
    let logs = [default.clone(), folder.path().join("first"), folder.path().join("second"), default.clone()];
    let flags =
        |log: &Path| if log == default { Vec::new() } else { vec![format!("--wal-dir={}", log.display())] };
    let start = |log: &Path| Node::start(&data, &Vec::from_iter(flags(log).iter().map(String::as_str)));

    let node = start(&default);
    assert_eq!(node.connect().call(&["SET", "k", "0"]), Reply::ok());
    stop(node);

    for (count, pair) in (1..).zip(logs.windows(2)) {
        let [original, copy] = pair else { unreachable!() };
        let _ = std::fs::remove_dir_all(copy);
        copy_files(original, copy);
        let node = start(copy);
        assert_eq!(node.connect().call(&["INCR", "k"]), Reply::Integer(count));
        node.kill();

        let output = run(kvorum(&["check"]).arg(&data).args(flags(original)));
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(!output.status.success() && report.contains("wal_dir"), "{output:?}");
        let error = refused(&run(kvorum(&[]).arg("--data").arg(&data).args(flags(original)).args(ANY_PORTS)));
        assert!(error.contains("wal_dir"), "{error}");

        stop(start(copy));
    }
}

/// Regression test: before its first flush or clean shutdown, nothing showed a store that its log was missing.
#[test]
fn a_store_does_not_start_without_its_separate_log() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let log = folder.path().join("log");
    let flags = ["--wal-dir", log.to_str().unwrap()];

    let node = Node::start(&data, &flags);
    assert_eq!(node.connect().call(&["SET", "k", "v"]), Reply::ok());
    node.kill();

    let error = refused(&run(kvorum(&[]).arg("--data").arg(&data).args(ANY_PORTS)));
    assert!(error.contains("wal_dir"), "{error}");

    let error = refused(&run(kvorum(&["--wal-dir"]).arg(&data).arg("--data").arg(&data).args(ANY_PORTS)));
    assert!(error.contains("is the directory of the store"), "{error}");

    // An empty directory stands for a lost log only once that is confirmed, however often it is tried.
    let empty = folder.path().join("empty");
    DirBuilder::new().mode(0o700).create(&empty).unwrap();
    let start = || refused(&run(kvorum(&["--wal-dir"]).arg(&empty).arg("--data").arg(&data).args(ANY_PORTS)));
    for _ in 0..2 {
        let error = start();
        assert!(error.contains("not mounted") && error.contains("LOG_OPENINGS"), "{error}");
    }

    std::fs::remove_file(data.join("LOG_OPENINGS")).unwrap();
    for _ in 0..2 {
        let error = start();
        assert!(error.contains("damaged") && error.contains("--salvage"), "{error}");
    }

    assert_eq!(Node::start(&data, &flags).connect().call(&["GET", "k"]), Reply::bulk("v"));
}

/// Regression test: the missing log counted as damage, so the node gave up its intact store.
#[test]
fn a_node_of_a_cluster_keeps_its_store_if_wal_dir_is_missing_or_wrong() {
    let cluster = Cluster::new(3);
    let peers = format!("--peers={}", cluster.list());
    let log = format!("--wal-dir={}", cluster.data(0).with_extension("log").display());
    let mut nodes = vec![cluster.start_with(0, &[&peers, &log])];
    nodes.extend([1, 2].map(|number| cluster.start_with(number, &[&peers])));
    wait_formed(&nodes);
    stop(nodes.remove(0));

    let flags = ["--name=n0", &format!("--peer={}", cluster.peers[0]), &peers];
    let error = refused(&run(kvorum(&[]).arg("--data").arg(cluster.data(0)).args(flags).args(ANY_PORTS)));
    assert!(error.contains("set wal_dir"), "{error}");

    let mistyped = format!("--wal-dir={}", cluster.data(0).with_extension("lg").display());
    let error =
        refused(&run(kvorum(&[&mistyped]).arg("--data").arg(cluster.data(0)).args(flags).args(ANY_PORTS)));
    assert!(error.contains("does not exist"), "{error}");

    let mount_point = cluster.data(0).with_extension("mount");
    DirBuilder::new().mode(0o700).recursive(true).create(mount_point.join("logs")).unwrap();
    let parent = format!("--wal-dir={}", mount_point.display());
    let error =
        refused(&run(kvorum(&[&parent]).arg("--data").arg(cluster.data(0)).args(flags).args(ANY_PORTS)));
    assert!(error.contains("holds no log, but other files"), "{error}");

    // This log is shorter than the node's own, so it also looks damaged.
    let other = cluster.data(0).with_extension("other");
    stop(Node::start(&other, &[]));
    let foreign = format!("--wal-dir={}", other.join("wal").display());
    let error =
        refused(&run(kvorum(&[&foreign]).arg("--data").arg(cluster.data(0)).args(flags).args(ANY_PORTS)));
    assert!(error.contains("another store"), "{error}");

    let copy = cluster.data(0).with_extension("copy");
    copy_files(&cluster.data(0).with_extension("log"), &copy);
    stop(cluster.start_with(0, &[&peers, &log]));
    let outdated = format!("--wal-dir={}", copy.display());
    let error =
        refused(&run(kvorum(&[&outdated]).arg("--data").arg(cluster.data(0)).args(flags).args(ANY_PORTS)));
    assert!(error.contains("an older copy"), "{error}");

    // A log of release 0.4.0 does not name its store, and neither does a default log that was left behind.
    for name in ["OWNER", "OPENINGS"] {
        std::fs::remove_file(copy.join(name)).unwrap();
    }
    let error =
        refused(&run(kvorum(&[&outdated]).arg("--data").arg(cluster.data(0)).args(flags).args(ANY_PORTS)));
    assert!(error.contains("an older copy"), "{error}");

    nodes.insert(0, cluster.start_with(0, &[&peers, &log]));
    wait_formed(&nodes);
    assert!(!cluster.data(0).join("damaged").exists());

    stop(nodes.remove(1));
    let empty = format!("--wal-dir={}", cluster.data(1).with_extension("log").display());
    let flags = ["--name=n1", &format!("--peer={}", cluster.peers[1]), &peers, &empty];
    let error = refused(&run(kvorum(&[]).arg("--data").arg(cluster.data(1)).args(flags).args(ANY_PORTS)));
    assert!(error.contains("move its files"), "{error}");
}

/// Regression test: everything in both directories was set aside with the store, and deleted with the next one.
#[test]
fn a_node_that_replaces_its_store_leaves_other_files_in_its_directories() {
    replace_store_beside_other_files(|data| data.with_extension("log"));
}

/// Regression test: the subdirectory that contained the log was set aside as a whole.
#[test]
fn a_node_that_replaces_its_store_leaves_other_files_beside_a_log_in_its_data_directory() {
    replace_store_beside_other_files(|data| data.join("fast/log"));
}

/// `log_of` returns the directory of the log for a data directory.
fn replace_store_beside_other_files(log_of: fn(&Path) -> PathBuf) {
    let cluster = Cluster::new(3);
    let peers = format!("--peers={}", cluster.list());
    let log = log_of(&cluster.data(0));
    let flag = format!("--wal-dir={}", log.display());
    let mut nodes = vec![cluster.start_with(0, &[&peers, &flag])];
    nodes.extend([1, 2].map(|number| cluster.start_with(number, &[&peers])));
    wait_formed(&nodes);
    assert_eq!(nodes[0].connect().call(&["SAVE"]), Reply::ok());
    stop(nodes.remove(0));

    let data = cluster.data(0);
    let own_names: Vec<_> = std::fs::read_dir(&data)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").file_name())
        .collect();
    std::fs::write(log.join("notes.txt"), "not a part of the log").expect("a writable directory");
    std::fs::create_dir(data.join("backups")).expect("a writable directory");
    std::fs::write(data.join("backups/monday"), "not a part of the store").expect("a writable directory");
    std::fs::write(data.join("CURRENT"), "damaged").expect("a writable directory");
    nodes.insert(0, cluster.start_with(0, &[&peers, &flag]));
    wait_formed(&nodes);

    assert!(log.join("damaged/OWNER").exists());
    assert!(log.join("notes.txt").exists());
    assert!(data.join("backups/monday").exists());

    // The new store must not find a file of the old one.
    for name in own_names.iter().filter(|name| !["LOCK", "PEERS", "fast"].iter().any(|stays| name == stays)) {
        assert!(data.join("damaged").join(name).exists(), "{} was not moved", name.display());
    }
}

/// Regression test: two stores that had never used `--wal-dir` had no ids, so one replayed the log of the other.
#[test]
fn a_store_does_not_start_with_the_default_log_of_another_one() {
    let folder = tempfile::tempdir().unwrap();
    let stores = [folder.path().join("first"), folder.path().join("second")];
    for data in &stores {
        let node = Node::start(data, &[]);
        assert_eq!(node.connect().call(&["SET", "k", "v"]), Reply::ok());
        node.kill();
    }

    let log = format!("--wal-dir={}", stores[0].join("wal").display());
    std::fs::rename(stores[1].join("wal"), folder.path().join("moved")).unwrap();
    let error = refused(&run(kvorum(&[&log]).arg("--data").arg(&stores[1]).args(ANY_PORTS)));
    assert!(error.contains("another store"), "{error}");
}

/// Regression test: both commands reported "no damage", and the salvaged store lacked the writes in the log.
#[test]
fn a_check_or_salvage_without_the_separate_log_says_that_it_is_missing() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let log = folder.path().join("log");
    let saved = folder.path().join("saved");
    let flags = ["--wal-dir", log.to_str().unwrap()];

    let node = Node::start(&data, &flags);
    assert_eq!(node.connect().call(&["SET", "k", "v"]), Reply::ok());
    node.kill();

    assert!(run(kvorum(&["check"]).arg(&data).args(flags)).status.success());
    for options in [&[][..], &["--salvage", saved.to_str().unwrap()]] {
        let output = run(kvorum(&["check"]).arg(&data).args(options));
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(!output.status.success() && report.contains("wal_dir"), "{report}");
    }
}

/// Regression test: the trees that the older directory did not know were taken for dropped ones, and their names were
/// erased from the log.
#[test]
fn an_older_copy_of_the_data_directory_is_refused_if_the_log_has_newer_databases() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let copy = folder.path().join("copy");
    let log = folder.path().join("log");
    let flags = ["--wal-dir", log.to_str().unwrap(), "--wal-retention", "all"];

    Node::start(&data, &flags).kill();
    assert!(std::process::Command::new("cp").arg("-r").args([&data, &copy]).status().unwrap().success());

    let node = Node::start(&data, &flags);
    let mut client = node.connect();
    assert_eq!([client.call(&["SELECT", "1"]), client.call(&["SET", "k", "v"])], [Reply::ok(), Reply::ok()]);
    node.kill();

    let error = refused(&run(kvorum(&[]).arg("--data").arg(&copy).args(flags).args(ANY_PORTS)));
    assert!(error.contains("older than the log"), "{error}");
}

/// Regression test: after a crash, nothing showed a new store that the empty directory could not be its log.
#[test]
fn a_store_does_not_leave_its_log_behind_for_a_separate_one() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let log = folder.path().join("log");
    let flags = ["--wal-dir", log.to_str().unwrap()];

    let node = Node::start(&data, &[]);
    assert_eq!(node.connect().call(&["SET", "k", "v"]), Reply::ok());
    node.kill();

    let error = refused(&run(kvorum(&[]).arg("--data").arg(&data).args(flags).args(ANY_PORTS)));
    assert!(error.contains("move its files"), "{error}");

    std::fs::rename(data.join("wal"), &log).unwrap();
    assert_eq!(Node::start(&data, &flags).connect().call(&["GET", "k"]), Reply::bulk("v"));
}

/// Regression tests: the values in another store's log replaced those of the salvaged store, and a `--wal-dir` that the
/// store did not use hid its log, with the report "no damage".
#[test]
fn a_salvage_with_a_wrong_log_directory_fails() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let stores = [
        ("first", Some(path("first-log"))),
        ("second", Some(path("second-log"))),
        ("third", None),
        ("fourth", None),
    ];
    for (name, log) in &stores {
        let flags: Vec<&str> = log.iter().flat_map(|log| ["--wal-dir", log]).collect();
        let node = Node::start(&folder.path().join(name), &flags);
        assert_eq!(node.connect().call(&["SET", "k", name]), Reply::ok());
        node.kill();
    }
    let salvage = |store: &str, log: &str| {
        run(&mut kvorum(&["check", &path(store), "--wal-dir", &path(log), "--salvage", &path("saved")]))
    };

    for log in ["second-log", "fourth/wal"] {
        let error = refused(&salvage("first", log));
        assert!(error.contains("another store"), "{error}");
    }
    assert!(!folder.path().join("saved").exists());

    for (log, reason) in [("absent", "the log is still in"), ("fourth/wal", "another store")] {
        let error = refused(&salvage("third", log));
        assert!(error.contains(reason), "{error}");
    }
    assert!(!folder.path().join("saved").exists());

    for log in ["absent", "fourth/wal"] {
        let output = run(&mut kvorum(&["check", &path("third"), "--wal-dir", &path(log)]));
        assert!(!output.status.success(), "{log}: {output:?}");
    }
}

/// Regression test: `check` took the store's own log under another name, or an old copy of its log, for one that the
/// given directory hides.
#[test]
fn the_check_accepts_each_log_with_which_the_store_starts() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let check = |log: &Path| {
        let output = run(&mut kvorum(&["check", data.to_str().unwrap(), "--wal-dir", log.to_str().unwrap()]));
        assert!(output.status.success(), "{output:?}");
    };
    let write = |flags: &[&str]| {
        let node = Node::start(&data, flags);
        assert_eq!(node.connect().call(&["SET", "k", "v"]), Reply::ok());
        node.kill();
    };

    write(&[]);
    check(&data.join("../data/wal"));

    let copy = folder.path().join("copy");
    copy_files(&data.join("wal"), &copy);
    write(&["--wal-dir", copy.to_str().unwrap()]);
    check(&copy);

    // The state after the files of the default log have been moved, before the next start.
    stop(Node::start(&data, &["--wal-dir", copy.to_str().unwrap()]));
    std::fs::remove_dir_all(data.join("wal")).unwrap();
    std::fs::create_dir(data.join("wal")).unwrap();
    for id_file in [data.join("LOG_ID"), copy.join("OWNER")] {
        std::fs::remove_file(id_file).unwrap();
    }
    check(&copy);
}

/// Regression test: the link was set aside with the store, so the new log was created on the device of the data.
#[test]
fn a_node_that_replaces_its_store_keeps_a_link_to_the_directory_of_its_log() {
    let cluster = Cluster::new(3);
    let peers = format!("--peers={}", cluster.list());
    let mut nodes: Vec<Node> = (0..3).map(|number| cluster.start_with(number, &[&peers])).collect();
    wait_formed(&nodes);
    stop(nodes.remove(0));

    let data = cluster.data(0);
    let link = data.join("wal");
    let log = data.with_extension("log");
    std::fs::rename(&link, &log).expect("a writable directory");
    std::os::unix::fs::symlink(&log, &link).expect("a writable directory");

    std::fs::write(data.join("CURRENT"), "damaged").expect("a writable directory");
    nodes.insert(0, cluster.start_with(0, &[&peers]));
    wait_formed(&nodes);

    assert!(data.join("damaged/CURRENT").exists());
    assert!(link.is_symlink());
    assert!(log.join("damaged").exists());
}

/// Regression test: only a log in `--wal-dir` was tied to its store. If the device behind a link was not mounted after
/// a crash, the node started without its acknowledged writes.
#[test]
fn a_store_does_not_start_if_the_link_to_its_log_leads_to_an_empty_directory() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let log = folder.path().join("log");
    let unmounted = folder.path().join("unmounted");
    DirBuilder::new().mode(0o700).create(&data).unwrap();
    DirBuilder::new().mode(0o700).create(&log).unwrap();
    std::os::unix::fs::symlink(&log, data.join("wal")).unwrap();

    let node = Node::start(&data, &[]);
    assert_eq!(node.connect().call(&["SET", "k", "1"]), Reply::ok());
    node.kill();

    std::fs::rename(&log, &unmounted).unwrap();
    DirBuilder::new().mode(0o700).create(&log).unwrap();
    let check = run(kvorum(&["check"]).arg(&data));
    assert!(!check.status.success(), "{check:?}");
    let error = refused(&run(kvorum(&[]).arg("--data").arg(&data).args(ANY_PORTS)));
    assert!(error.contains("does not hold the log"), "{error}");

    std::fs::remove_dir_all(&log).unwrap();
    std::fs::rename(&unmounted, &log).unwrap();
    let node = Node::start(&data, &[]);
    assert_eq!(node.connect().call(&["INCR", "k"]), Reply::Integer(2));
}
