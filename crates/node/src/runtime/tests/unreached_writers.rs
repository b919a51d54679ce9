//! Client tracking while a node is unreachable.

use super::{World, run, within};
use bytes::Bytes;
use kvorum_execute::pubsub::{Subscriber, Topic};
use kvorum_model::Publication;
use std::sync::Arc;
use tokio::sync::watch;

/// Counts the messages that invalidate a client's whole cache.
struct Cache(watch::Sender<usize>);

impl Subscriber for Cache {
    fn deliver(&self, publication: &Arc<Publication>, _: Option<&Bytes>) {
        self.0.send_modify(|count| *count += usize::from(publication.is_any_written()));
    }
}

/// Regression: client caches were invalidated only on reconnection, which never happens if the unreachable
/// node is removed.
#[test]
fn client_caches_are_invalidated_when_an_unreachable_node_is_removed() {
    run(async {
        let mut world = World::new(3);
        world.wait_for_leaders().await;
        world.kill(2);
        world.wait_for_leaders().await;
        let node = world.node(0);
        let (sender, mut count) = watch::channel(0);
        node.pubsub().subscribe(Topic::Written, &Bytes::new(), 0, Arc::new(Cache(sender)));
        node.pubsub().known().await;
        while node.nodes().remove_lost("n2").await.is_err() {}
        within("all copies are invalidated", node, count.wait_for(|count| *count > 0)).await.unwrap();
    });
}
