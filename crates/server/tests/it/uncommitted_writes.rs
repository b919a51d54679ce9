//! What HTTP shows of a write whose commit is delayed.

use crate::client::encode;
use crate::full_disks::start_cluster;
use crate::http::ask;
use kvorum_testkit::until;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc;
use std::time::Duration;

/// Regression test: the route dropped the label of `GETV`, which says that a value can still be lost.
#[test]
fn the_json_route_does_not_return_a_value_before_it_is_committed() {
    let (cluster, disks) = start_cluster();
    let mut reader = cluster.connect(0);
    reader.script(&[("SET k before", "+OK|")]);

    let mut releases = Vec::new();
    for disk in &disks {
        let (release, released) = mpsc::channel::<()>();
        disk.slow_sync(".wal", Duration::ZERO, move || _ = released.recv());
        releases.push(release);
    }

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
        drop(releases);
    });
}
