//! Builds paged replies for large collections on the node that holds the snapshot, and tracks the replies
//! that other nodes are fetching.

use crate::base::paths::ExecutionPath;
use crate::evaluate::SnapshotView;
use crate::local_store::LocalStore;
use bytes::Bytes;
use kvorum_catalog::tasks::spawn_blocking;
use kvorum_catalog::{Error, NamespaceId, Result};
use kvorum_engine::{Sequence, Snapshot, Tree};
use kvorum_model::{Args, CommandSpec, LongReply, Reply, Stop};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of replies that other nodes may be fetching at once.
const OPEN_MAX: usize = 1_024;

/// A reply is discarded if no page was fetched for this long. Clients that stop reading are disconnected
/// sooner.
const OPEN_FOR: Duration = Duration::from_secs(90);

/// An owned copy of a command whose reply may be built page by page.
pub struct LongRequest {
    pub namespace: NamespaceId,
    spec: &'static CommandSpec,
    pub words: Vec<Bytes>,
}

impl LongRequest {
    /// Returns `None` if the command does not support paged replies.
    pub fn of(namespace: NamespaceId, spec: &'static CommandSpec, args: Args<'_>) -> Option<LongRequest> {
        let words = || args.words().iter().map(|word| Bytes::copy_from_slice(word)).collect();
        spec.long_reply.map(|_| LongRequest { namespace, spec, words: words() })
    }
}

/// The snapshot, tree and time from which a paged reply is built.
pub struct State {
    pub local: Arc<LocalStore>,
    pub snapshot: Snapshot,
    /// The tree of the replica to read from. With `None`, the current tree of the key's shard is used.
    pub tree: Option<Tree>,
    pub now_ms: u64,
}

/// The remainder of a paged reply, on the node that holds the snapshot.
pub struct Pages {
    pub state: State,
    namespace: NamespaceId,
    reply: LongReply,
    /// The write-ahead log sequence of the newest data that the reply has read.
    pub sequence: Sequence,
    /// The latest expiry time among the expired data that the reply omits.
    pub expired: Option<u64>,
}

impl Pages {
    /// Starts a paged reply. Returns `None` if the command must be executed normally, which includes commands
    /// that fail. Blocks. The result records the newest write and the latest expiry on which the reply depends.
    pub fn begin(state: State, request: &LongRequest) -> Option<Pages> {
        let namespace = request.namespace;
        let now_ms = state.now_ms;
        let words: Vec<&[u8]> = request.words.iter().map(Bytes::as_ref).collect();

        let view = state.view(namespace);
        let reply = LongReply::begin(request.spec.long_reply?, Args::new(&words), &view, now_ms).ok()??;
        // The keys count towards the hot keys, without the size of the reply, which is not known yet.
        state.local.accesses.note(now_ms, (namespace, request.spec, Args::new(&words)), || 0);

        let sequence = view.sequence();
        let expired = view.expired();
        Some(Pages { state, namespace, reply, sequence, expired })
    }

    /// Returns the number of remaining elements. A pair counts as one.
    pub fn left(&self) -> usize {
        self.reply.left()
    }

    /// Builds the next page of the reply. Blocks.
    pub fn next_page(&mut self) -> Result<Reply> {
        let view = self.state.view(self.namespace);
        kvorum_catalog::reach!("path/paged");
        let page = self.reply.next(&view, self.state.now_ms, self.state.local.limits.thresholds.page_bytes);

        match page {
            // `mutation` changes the page only in a test that plants a bug on purpose.
            Ok(page) => Ok(self.state.local.mutation.apply(ExecutionPath::Paged, page)),
            Err(Stop::Error(error)) => Err(Error::Storage(error.text().to_owned())),
            Err(Stop::WouldRead | Stop::TooLong) => Err(Error::Storage("a page was not read".into())),
        }
    }
}

impl State {
    fn view(&self, namespace: NamespaceId) -> SnapshotView<'_> {
        SnapshotView::new(&self.local, &self.snapshot, self.tree.as_ref(), namespace, self.now_ms)
    }
}

/// Runs `read` on a thread that may wait for the disk.
pub async fn blocking<R: Send + 'static>(read: impl FnOnce() -> R + Send + 'static) -> Result<R> {
    spawn_blocking(read).await.map_err(|error| Error::Storage(error.to_string()))
}

/// The replies that other nodes are fetching. Ids are random, so that an id from before a restart does not
/// match another reply.
#[derive(Default)]
pub struct OpenReads(Mutex<BTreeMap<u64, (Duration, Pages)>>);

impl OpenReads {
    /// Stores the remainder of a new reply. Returns whether there was room for it.
    pub fn keep(&self, now: Duration, id: u64, pages: Pages) -> bool {
        let mut open = self.0.lock();
        let has_room = open.len() < OPEN_MAX;
        if has_room {
            open.insert(id, (now, pages));
        }
        has_room
    }

    /// Puts back a reply that was taken out to build a page. Skips the capacity check, so that new replies
    /// cannot displace those that clients are reading.
    pub fn put_back(&self, now: Duration, id: u64, pages: Pages) {
        self.0.lock().insert(id, (now, pages));
    }

    pub fn take(&self, id: u64) -> Option<Pages> {
        self.0.lock().remove(&id).map(|(_, pages)| pages)
    }

    /// Discards the replies that are no longer being fetched.
    pub fn forget(&self, now: Duration) {
        let mut discarded = Vec::new();
        self.0.lock().retain(|_, (used, pages)| {
            let is_used = now.saturating_sub(*used) < OPEN_FOR;
            if !is_used {
                discarded.push(pages.left());
            }
            is_used
        });

        if !discarded.is_empty() {
            tracing::debug!(
                replies = discarded.len(),
                "discarded paged replies that were no longer being fetched"
            );
        }
    }
}
