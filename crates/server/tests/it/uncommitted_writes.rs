//! What clients learn of a write whose sync is delayed.

use crate::client::{encode, start_on};
use crate::full_disks::{open_on, start_cluster};
use crate::http::ask;
use kvorum_engine::fs::sim::SimFs;
use kvorum_node::NodeSettings;
use kvorum_testkit::until;
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

/// Long enough for a node to regard its disk as slow after one sync.
const SYNC_TIME: Duration = Duration::from_millis(100);

/// Makes every sync of the log slow, and lets it wait while `gate` is locked for writing.
///
/// While its disk is fast, a node syncs on the threads that serve requests, so a sync that waited would stop the reads.
#[expect(clippy::disallowed_methods, reason = "the pause is the latency of the disk")]
fn slow_down(disk: &SimFs, gate: Arc<RwLock<()>>) {
    let same_disk = disk.clone();
    disk.slow_sync(".wal", Duration::ZERO, move || {
        slow_down(&same_disk, Arc::clone(&gate));
        std::thread::sleep(SYNC_TIME);
        drop(gate.read());
    });
}

/// Regression test: the route dropped the label of `GETV`, which says that a value can still be lost.
#[test]
fn the_json_route_does_not_return_a_value_before_it_is_committed() {
    let (cluster, disks) = start_cluster();
    let gate = Arc::new(RwLock::new(()));
    for disk in &disks {
        slow_down(disk, Arc::clone(&gate));
    }

    // Each node measures its disk with these writes.
    let mut reader = cluster.connect(0);
    for _ in 0..5 {
        until("the key is written", || reader.call("SET k before") == "+OK|");
    }

    let closed_gate = gate.write();
    let mut writer = cluster.connect(1);
    writer.send(&encode(&[b"SET", b"k", b"pending"]));
    until("the write is pending", || reader.call("GETV k").contains("pending"));

    let may_commit = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (_, _, body) = ask(cluster.server(0), "GET /get?key=k", "", b"");
            assert!(may_commit.load(SeqCst), "{}", String::from_utf8_lossy(&body));
        });

        // These round trips give the request time to be answered.
        for _ in 0..200 {
            reader.call("GETV k");
        }
        may_commit.store(true, SeqCst);
        drop(closed_gate);
    });

    for disk in &disks {
        disk.withdraw_slow_sync();
    }
}

/// Regression test: these commands write in a session of their own, which `WAIT` and `WAITAOF` did not know of.
#[test]
fn waiting_for_a_sync_covers_the_writes_to_another_database() {
    let disk = SimFs::new(1);
    let node = open_on(&disk, NodeSettings::new("/data")).unwrap();
    let server = start_on(node, Arc::new(tempfile::tempdir().unwrap()), |_| {});
    let mut setup = server.connect();
    setup.script(&[("MSET moved 1 copied 1", "+OK|"), ("SELECT 1", "+OK|"), ("SET other 1", "+OK|")]);

    let gate = Arc::new(RwLock::new(()));
    slow_down(&disk, Arc::clone(&gate));
    let closed_gate = gate.write();

    for command in ["MOVE moved 1", "COPY copied copied DB 1"] {
        let mut client = server.connect();
        assert!(client.call("CONSISTENCY DURABILITY buffered").contains("buffered"));
        client.script(&[("WAITAOF 0 0 0", "*2|:1|:0|"), (command, ":1|"), ("WAITAOF 0 0 0", "*2|:0|:0|")]);
    }

    drop(closed_gate);
    disk.withdraw_slow_sync();
}
