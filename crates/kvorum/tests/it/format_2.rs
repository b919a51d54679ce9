//! Stores of format 2, as release 0.2.0 wrote them, open whole: a standalone node, its backup, and a cluster.
//!
//! Each got large collections with the elements 0 to 199 and a flush. Then, only in the log, it got the
//! elements 200 to 249, two deletions of elements, two of whole sets, a function and a user. The nodes ran
//! with `--memory 16MiB`, the cluster with `--database-shards 1`. The zeros at the end of the log files are
//! left out.

use crate::backup::{restore, succeeded};
use crate::process::{Client, Node, Reply, run};
use crate::recorded::Release;
use crate::released::call_with_retry;
use kvorum_testkit::copy_directory;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

const SEGMENT_BYTES: u64 = 4 << 20;

pub(crate) const RELEASE: Release = Release { name: "format-2", network: "127.91.8" };

fn unpack(name: &str, data: &Path) {
    unpack_from(&RELEASE.fixture(name), data);
}

/// Copies a store, restores the zeros at the end of its log files, and checks it.
pub(crate) fn unpack_from(fixture: &Path, data: &Path) {
    copy_directory(fixture, data);
    for entry in std::fs::read_dir(data.join("wal")).expect("a log") {
        let path = entry.expect("an entry").path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            let file = std::fs::File::options().write(true).open(path).expect("a segment");
            file.set_len(SEGMENT_BYTES).expect("its zeros");
        }
    }
    succeeded(&check(data));
}

fn check(data: &Path) -> std::process::Output {
    run(Command::new(env!("CARGO_BIN_EXE_kvorum")).arg("check").arg(data))
}

pub(crate) fn has_everything(client: &mut Client) {
    let mut call = |command: &str| call_with_retry(client, &command.split(' ').collect::<Vec<_>>());
    let all = |prefix: &str, from| {
        Reply::Array((from..250).map(|number| Reply::bulk(&format!("{prefix}{number}"))).collect())
    };
    assert_eq!(call("LRANGE list 0 -1"), all("", 1));
    assert_eq!(call("ZRANGE zset 0 -1"), all("m", 0));
    let counts = [
        ("DBSIZE", 6),
        ("HLEN hash", 249),
        ("HEXISTS hash f7", 0),
        ("HSTRLEN hash f8", 1),
        ("HSTRLEN hash f249", 3),
        ("SINTERCARD 2 set set", 250),
        ("XLEN stream", 2),
        ("EXISTS deleted", 0),
        ("STRLEN overwritten", 6),
        ("FCALL answer 0", 42),
    ];
    counts
        .into_iter()
        .for_each(|(command, count)| assert_eq!(call(command), Reply::Integer(count), "{command}"));
    assert_eq!(call("AUTH app secret"), Reply::ok());
}

#[test]
fn a_standalone_node_and_its_backup_open() {
    let dir = TempDir::new().expect("a directory");
    let (data, restored) = (dir.path().join("data"), dir.path().join("restored"));
    unpack("node", &data);
    succeeded(&restore(&RELEASE.fixture("backup"), &restored));
    for data in [&data, &data, &restored] {
        let node = Node::start(data, &["--memory", "16MiB"]);
        has_everything(&mut node.connect());
        node.kill();
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn a_cluster_opens() {
    let _turn = RELEASE.take_turn("cluster");
    let dir = TempDir::new().expect("a directory");
    let peers = [1, 2, 3].map(|number| format!("n{number}={}", RELEASE.peer_address(number))).join(",");
    let start = |name: &str| {
        let data = dir.path().join(name);
        unpack(name, &data);
        Node::start(&data, &["--memory", "16MiB", "--name", name, "--peers", &peers])
    };
    let nodes = std::thread::scope(|scope| {
        ["n1", "n2", "n3"]
            .map(|name| scope.spawn(move || start(name)))
            .map(|start| start.join().expect("a node"))
    });
    for node in &nodes {
        has_everything(&mut node.connect());
    }
}

/// `kvorum check` names the trees (column families) in which old versions hide newer ones or cancelled writes
/// reappear, and says what to do. The fixture is described in the engine's tests.
#[test]
fn check_names_misordered_trees_and_the_remedy() {
    let output = check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../engine/tests/fixtures/misordered"));
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{text}");
    for expected in
        ["tree overwritten: old versions hide", "tree retracted: cancelled writes", "replace the node"]
    {
        assert!(text.contains(expected), "{text}");
    }
    assert!(!text.contains("healthy") && !text.contains("no damage"), "{text}");
}
