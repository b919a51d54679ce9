//! Writes to a namespace that refuses the writes of clients.
//!
//! Every transaction checks the stored position and replaces it. So a transaction of an earlier task, or one whose outcome
//! was unknown, can no longer take effect once another task has claimed the namespace.

use crate::messages::{CopyPlace, to_json};
use crate::site::{Result, Site, failure};
use bytes::Bytes;
use kvorum_catalog::link::{Point, Role};
use kvorum_model::{
    Args, CHECK_POSITION, ErrorReply, FLUSH, INTERNAL_PREFIX, PATCH, PUBLISH_STAGED, Patch, Publication,
    READ_POSITION, Reply, resolve_forwarded,
};
use kvorum_node::{
    Durability, NamespaceId, NamespaceInfo, Node, Request, Session, TransactionMode, TransactionOutcome,
    Watched,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const POSITION: &str = "position";
/// The least distance between the epochs of a standby and the last known one of its source. It covers the elections and
/// restarts of a source that cannot be reached.
const EPOCH_GAP: u64 = 64;

/// What a standby stores together with its data.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct StoredPosition {
    /// The revision of the link for which the last task ran.
    revision: u64,
    /// Counts the transactions, so that no two store the same value.
    sequence: u64,
    /// The standby's own number of disaster recoveries. After another one, its groups may be at different states.
    pub(crate) recoveries: u64,
    /// The state of the source that the standby has.
    pub(crate) source: Point,
    /// A time of this cluster at which the source had no later change, in Unix milliseconds.
    pub(crate) current_ms: u64,
    /// The term and the setting `history` of the source.
    pub(crate) term: u64,
    pub(crate) history_ms: u64,
    /// The place at which an unfinished copy continues.
    pub(crate) copy: Option<CopyPlace>,
}

impl StoredPosition {
    pub(crate) fn lag_ms(&self, node: &Node) -> u64 {
        node.now_ms().saturating_sub(self.current_ms)
    }
}

/// One step of a transaction.
pub(crate) enum Write {
    Flush,
    Patch { key: Bytes, patch: Bytes },
    Publish { staged: Bytes, key: Bytes, expires_at: String },
}

impl Write {
    fn words(&self) -> Vec<&[u8]> {
        match self {
            Write::Flush => vec![FLUSH.as_bytes()],
            Write::Patch { key, patch } => vec![PATCH.as_bytes(), key, patch],
            Write::Publish { staged, key, expires_at } => {
                vec![PUBLISH_STAGED.as_bytes(), staged, key, expires_at.as_bytes()]
            }
        }
    }

    fn string(key: Bytes, value: &[u8]) -> Write {
        Write::Patch { key, patch: Patch::of_string(value).to_bytes() }
    }
}

fn internal_key(name: &str) -> Bytes {
    [INTERNAL_PREFIX, name.as_bytes()].concat().into()
}

/// A client of a primary may have overwritten the key. The default matches no source, so nothing is applied on top of it.
fn decode(stored: &[u8]) -> StoredPosition {
    serde_json::from_slice(stored).unwrap_or_default()
}

impl Site {
    /// Executes commands durably, either all or none.
    pub(crate) async fn transact(
        &self,
        namespace: NamespaceId,
        commands: &[Vec<&[u8]>],
    ) -> Result<Vec<Reply>> {
        let request = |args| Ok(Request { namespace, spec: resolve_forwarded(args)?, args });
        let requests: Vec<_> =
            commands.iter().map(|words| Args::new(words)).map(request).collect::<Result<_>>()?;
        let mut session = Session::new();
        session.transaction_mode = TransactionMode::AllOrNothing;
        session.consistency.durability = Some(Durability::Synced);
        let mut outcome = Box::pin(self.node.run_transaction(&mut session, &requests, &Watched::new()))
            .await?
            .durable()
            .await?;
        let mut messages = Vec::new();
        let has_unnamed_writes = match &mut outcome {
            TransactionOutcome::Done(replies) => {
                replies.iter_mut().for_each(|reply| reply.take_messages(&mut messages));
                session.lost_answer() || requests.iter().any(|request| request.spec.name == FLUSH)
            }
            other => matches!(other, TransactionOutcome::Error(error) if error.is_unknown()),
        };
        messages.extend(
            (has_unnamed_writes && self.node.pubsub().publishes_writes()).then(Publication::any_written),
        );
        messages.into_iter().for_each(&*self.publish);
        match outcome {
            TransactionOutcome::Done(replies) => {
                replies.iter().find_map(Reply::error).cloned().map_or(Ok(replies), Err)
            }
            TransactionOutcome::Error(error) => Err(error),
            TransactionOutcome::Changed => {
                Err(failure("a transaction without watched keys has reported a change"))
            }
        }
    }

    /// Returns the string under an internal key, which is empty if the key is missing.
    pub(crate) async fn read_internal(&self, namespace: NamespaceId, name: &str) -> Result<Bytes> {
        match self.transact(namespace, &[vec![READ_POSITION.as_bytes(), &internal_key(name)]]).await?.pop() {
            Some(Reply::Bulk(value)) => Ok(value),
            _ => Err(failure("an internal key of the standby cannot be read")),
        }
    }

    pub(crate) async fn write_internal(
        &self,
        namespace: NamespaceId,
        name: &str,
        value: &[u8],
    ) -> Result<()> {
        self.transact(namespace, &[Write::string(internal_key(name), value).words()]).await.map(drop)
    }

    /// Returns the position of a namespace that holds a state of its source.
    pub(crate) async fn position_of_standby(&self, info: &NamespaceInfo) -> Result<Option<StoredPosition>> {
        match info.settings.link().role {
            Role::Standby { .. } | Role::Copying { has_state: true, .. } => {
                Ok(Some(decode(&self.read_internal(info.id, POSITION).await?)))
            }
            _ => Ok(None),
        }
    }
}

/// A namespace that this task has claimed.
pub(crate) struct Target<'s> {
    pub(crate) site: &'s Site,
    pub(crate) namespace: NamespaceId,
    /// The position that the next transaction stores.
    pub(crate) position: StoredPosition,
    stored: Bytes,
    /// An internal key in each shard, whose hash tag also places longer keys there.
    marks: BTreeMap<u16, Bytes>,
}

impl<'s> Target<'s> {
    /// Claims a namespace for the task of a link with this revision.
    pub(crate) async fn claim(site: &'s Site, namespace: NamespaceId, revision: u64) -> Result<Target<'s>> {
        let stored = site.read_internal(namespace, POSITION).await?;
        let position = decode(&stored);
        if position.revision > revision {
            return Err(ErrorReply::new("TRYAGAIN the role of the namespace has changed"));
        }
        let (mut marks, mut keys) =
            (BTreeMap::new(), (0_u32..).map(|tag| internal_key(&format!("{{{tag}}}"))));
        while marks.len() < namespace.shards().into()
            && let Some(key) = keys.next()
        {
            marks.entry(namespace.index_of(&key)).or_insert(key);
        }
        let mut target =
            Target { site, namespace, position: StoredPosition { revision, ..position }, stored, marks };
        target.commit(Vec::new()).await.map(|()| target)
    }

    /// Makes the versions of further writes exceed all that a source in this epoch has given out.
    pub(crate) async fn stay_above(&self, epoch: u64) -> Result<()> {
        Ok(self
            .site
            .node
            .namespaces()
            .raise_epochs(self.namespace, epoch.saturating_add(EPOCH_GAP), EPOCH_GAP)
            .await?)
    }

    /// Returns an internal key in the shard of `key`.
    pub(crate) fn staging_key(&self, key: &[u8], number: usize) -> Bytes {
        [&self.marks[&self.namespace.index_of(key)], number.to_string().as_bytes()].concat().into()
    }

    /// Executes `writes` and stores the position, atomically.
    pub(crate) async fn commit(&mut self, mut writes: Vec<Write>) -> Result<()> {
        // A leader recognises the writes of its standby by an internal key in each shard.
        let mut shards = BTreeSet::new();
        for write in &writes {
            match write {
                Write::Flush => shards.extend(0..self.namespace.shards()),
                Write::Patch { key, .. } | Write::Publish { key, .. } => {
                    _ = shards.insert(self.namespace.index_of(key));
                }
            }
        }
        let mark =
            |shard| Write::Patch { key: self.marks[shard].clone(), patch: Bytes::from_static(Patch::DELETE) };
        writes.extend(shards.iter().map(mark));
        self.position.sequence += 1;
        let (key, position) = (internal_key(POSITION), to_json(&self.position));
        writes.push(Write::string(key.clone(), &position));
        let check = vec![CHECK_POSITION.as_bytes(), &key, &self.stored];
        let commands: Vec<_> = [check].into_iter().chain(writes.iter().map(Write::words)).collect();
        self.site.transact(self.namespace, &commands).await?;
        self.stored = position;
        Ok(())
    }
}
