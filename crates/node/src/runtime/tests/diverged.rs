//! A node that has committed data which the majority has forgotten.

use super::two_nodes::{serve, set};
use super::{World, run, within};
use kvorum_model::Reply;

/// Regression: the node forwarded commands to the other history, in which the id of a namespace may name another one.
#[test]
fn a_diverged_node_forwards_no_command() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        let leader = world.leader(b"key").unwrap();
        let follower = world.node((leader + 1) % 3);
        within("a write is forwarded", follower, set(follower, b"key", b"before")).await;

        follower.inner.cluster.get().unwrap().control.mark_diverged();
        let reply = serve(follower, &[b"SET", b"key", b"after"]).await;
        assert!(matches!(reply, Reply::Error(_)), "{reply:?}");

        let stored = serve(world.node(leader), &[b"GET", b"key"]).await;
        assert_eq!(stored, Reply::Bulk("before".into()));
    });
}
