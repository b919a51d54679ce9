//! Client tracking while a node is unreachable.

use super::{World, run, within};
use crate::pubsub::{Subscriber, Topic};
use bytes::Bytes;
use kvorum_model::Publication;
use std::sync::Arc;
use tokio::sync::watch;

/// Counts the invalidations of all copies.
struct Cache(watch::Sender<usize>);

impl Subscriber for Cache {
    fn deliver(&self, publication: &Arc<Publication>, _: Option<&Bytes>) {
        self.0.send_modify(|count| *count += usize::from(publication.is_any_written()));
    }
}

/// Copies were invalidated only when the connection came back, which it never does to a node that is removed.
#[test]
fn copies_that_were_made_while_a_node_was_unreachable_do_not_outlive_its_removal() {
    run(async {
        let mut world = World::new(3);
        world.settle().await;
        world.nodes[2] = None;
        world.settle().await;
        let node = world.node(0);
        let (sender, mut count) = watch::channel(0);
        node.pubsub().subscribe(Topic::Written, &Bytes::new(), 0, Arc::new(Cache(sender)));
        node.pubsub().known().await;
        while node.nodes().remove_lost("n2").await.is_err() {}
        within("all copies are invalidated", node, count.wait_for(|count| *count > 0)).await.unwrap();
    });
}
