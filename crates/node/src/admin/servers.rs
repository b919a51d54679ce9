//! Requests between the servers of different nodes. The node treats their bytes as opaque.
//!
//! ```text
//! request  := version 5 (1) · bytes                     a call on the `Forward` channel
//! response := bytes
//! ```

use crate::node::{Inner, Node};
use crate::runtime::Cluster;
use bytes::Bytes;
use kvorum_catalog::tasks::{Boxed, join, spawn_blocking};
use kvorum_sync::{Lane, StoreId};
use kvorum_transport::{CallError, Channel};
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::Duration;

const QUESTION: u8 = 5;

/// The timeout for a request from this node's server (its client-facing layer) to that of another node.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

type ServerHandler = dyn Fn(&[u8]) -> Result<Vec<u8>, String> + Send + Sync;

/// The handler for requests from other nodes' servers. Empty until this node's server runs.
#[derive(Default)]
pub(crate) struct ServerAnswers(RwLock<Option<Arc<ServerHandler>>>);

/// The outcome of a request to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeAnswer {
    /// The name of the node.
    pub node: String,
    /// The node's response, or the reason why there is none.
    pub answer: Result<Bytes, String>,
}

impl Node {
    /// The name of this node in its cluster; `None` for a node without one.
    pub fn name(&self) -> Option<&str> {
        self.inner.settings.cluster.as_ref().map(|cluster| cluster.name.as_str())
    }

    /// Sets the handler for requests from other servers. `answer` may block briefly. It must not keep the
    /// node alive.
    pub fn answer_servers(&self, answer: impl Fn(&[u8]) -> Result<Vec<u8>, String> + Send + Sync + 'static) {
        *self.inner.server_answers.0.write() = Some(Arc::new(answer));
    }

    /// Sends an opaque request to the server (the client-facing layer) of every other node concurrently, and
    /// returns their responses. Waits for at most a second.
    pub async fn ask_servers(&self, question: &[u8]) -> Vec<NodeAnswer> {
        let Some(cluster) = self.inner.cluster.get() else { return Vec::new() };
        let stores = others(cluster);
        let body = encode_question(question);
        let asked = stores.iter().map(|store| -> Boxed<'_, _> { Box::pin(ask(cluster, *store, &body)) });
        let answers = join(asked.collect()).await;

        let named =
            |(store, answer): (&StoreId, _)| NodeAnswer { node: cluster.control.name(*store), answer };
        stores.iter().zip(answers).map(named).collect()
    }

    /// Asks the server of one other node. `None`: there is no other node of this name.
    pub async fn ask_server(&self, node: &str, question: &[u8]) -> Option<Result<Bytes, String>> {
        let cluster = self.inner.cluster.get()?;
        let store = others(cluster).into_iter().find(|store| cluster.control.name(*store) == node)?;
        Some(ask(cluster, store, &encode_question(question)).await)
    }
}

/// Returns the body of the peer call that carries `question`.
fn encode_question(question: &[u8]) -> Bytes {
    [&[QUESTION], question].concat().into()
}

/// The nodes that have not left, without this one.
pub(crate) fn others(cluster: &Cluster) -> Vec<StoreId> {
    let map = cluster.control.map();
    let stays = map.nodes.iter().filter(|(_, row)| row.state != kvorum_control::NodeState::Left);
    stays.map(|(store, _)| *store).filter(|store| *store != cluster.me).collect()
}

/// Sends a request to another node. The error is a human-readable message.
pub(crate) async fn ask(cluster: &Cluster, store: StoreId, body: &Bytes) -> Result<Bytes, String> {
    let call =
        cluster.transport.call(store, Lane::Data(0), Channel::Forward, body.clone(), ANSWER_WITHIN).await;
    call.map_err(|error| match error {
        CallError::NotSent(_) => "it cannot be reached".to_owned(),
        CallError::Lost(_) => format!("no answer within {} s", ANSWER_WITHIN.as_secs()),
        CallError::Refused(reason) => reason,
    })
}

/// Returns whether the body of a peer call is a request from another node's server to this node's server.
pub(crate) fn is_question(body: &[u8]) -> bool {
    body.first() == Some(&QUESTION)
}

/// Handles a request from another node's server.
pub(crate) async fn answer(inner: Arc<Inner>, body: Bytes) -> Result<Bytes, String> {
    // The handler may read system files, which must not block the peer network threads.
    let answering = spawn_blocking(move || {
        let answer = inner.server_answers.0.read().clone().ok_or("its server is not running")?;
        answer(body.get(1..).unwrap_or_default())
    });
    answering.await.unwrap_or_else(|error| Err(error.to_string())).map(Bytes::from)
}
