//! Commands that the server runs for itself.

use super::caller::publish_messages;
use crate::shared::Shared;
use kvorum_model::{Args, Publication, Reply, resolve_forwarded};
use kvorum_node::{NamespaceId, Request, Session};

/// Runs a write on behalf of the server, and returns its reply once it is durable, or `None` if it failed.
pub(crate) async fn run_internal(shared: &Shared, namespace: NamespaceId, words: &[&[u8]]) -> Option<Reply> {
    let args = Args::new(words);
    let request = Request { namespace, spec: resolve_forwarded(args).ok()?, args };

    let mut session = Session::new();
    let mut replies = shared.node.serve(&mut session, &[request]).await;
    publish_messages(shared, &mut session, &mut replies);

    let reply = replies.pop()?;
    // A write with an unknown outcome may have happened without its invalidations, so clear all client-side caches.
    if reply.error().is_some_and(|error| error.is_unknown()) && shared.node.pubsub().publishes_writes() {
        shared.publish(Publication::any_written(), None);
    }
    if reply.is_error() { None } else { Some(reply) }
}
