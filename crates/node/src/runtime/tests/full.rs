//! Full disks. Replicas store the same data, so their disks usually fill up at the same time.

use super::two_nodes::{serve, set};
use super::*;
use kvorum_model::Reply;

/// Retries a command until its outcome is known. It can fail temporarily during a leadership transfer.
async fn retry_until_definite(node: &Node, words: &[&[u8]]) -> Reply {
    let asked = async {
        loop {
            match serve(node, words).await {
                Reply::Error(error) if ["TRYAGAIN", "UNKNOWN"].contains(&error.code()) => {}
                reply => break reply,
            }
        }
    };
    within("a command is answered", node, asked).await
}

/// Regression: each leader transferred its leadership to the next replica, whose disk was also full. Nothing
/// could be read, or deleted to free space.
#[test]
fn a_cluster_with_full_disks_serves_reads_and_deletes_and_recovers() {
    run(async {
        let disks: BTreeMap<usize, SimFs> = (0..3).map(|at| (at, SimFs::new(at as u64 + 1))).collect();
        let world = World::with_disks(3, disks.clone());
        world.wait_for_leaders().await;
        let keys = keys(12);
        for key in &keys {
            set(world.node(0), key, b"value").await;
        }
        for disk in disks.values() {
            let used: u64 = disk.files().iter().map(|(_, bytes)| bytes).sum();
            disk.set_capacity(used + (4 << 20));
        }
        for (at, key) in keys.iter().enumerate() {
            let node = world.node(at % 3);
            // Free space is checked only periodically, so some writes are still accepted.
            let refused = async {
                loop {
                    match retry_until_definite(node, &[b"SET", key, b"value"]).await {
                        Reply::Ok => {}
                        refused => break refused,
                    }
                }
            };
            let refused = within("a write is refused", node, refused).await;
            assert!(
                matches!(&refused, Reply::Error(error) if error.text().contains("disk full")),
                "{refused:?}"
            );
            assert_eq!(retry_until_definite(node, &[b"GET", key]).await, Reply::bulk("value"));
            retry_until_definite(node, &[b"DEL", key]).await;
            assert_eq!(retry_until_definite(node, &[b"GET", key]).await, Reply::Nil);
        }
        disks.values().for_each(|disk| disk.set_capacity(u64::MAX / 2));
        let writes =
            async { while retry_until_definite(world.node(0), &[b"SET", b"k", b"v"]).await != Reply::Ok {} };
        within("writes are taken again", world.node(0), writes).await;
    });
}
