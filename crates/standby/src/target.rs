//! Writes to a namespace that refuses the writes of clients.
//!
//! Every transaction checks the stored position and replaces it. So a transaction of an earlier task, or one whose outcome
//! was unknown, can no longer take effect once another task has claimed the namespace.

use crate::concurrency::for_each;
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

pub(crate) const POSITION: &str = "position";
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
    /// While a whole cluster is copied, the number of members that are complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) copied_members: Option<usize>,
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

    /// Returns the write that stores a string under an internal key.
    pub(crate) fn internal(name: &str, value: &[u8]) -> Write {
        Write::Patch { key: internal_key(name), patch: Patch::of_string(value).to_bytes() }
    }

    pub(crate) fn delete(key: Bytes) -> Write {
        Write::Patch { key, patch: Bytes::from_static(Patch::DELETE) }
    }
}

pub(crate) fn internal_key(name: &str) -> Bytes {
    [INTERNAL_PREFIX, name.as_bytes()].concat().into()
}

/// A client of a primary may have overwritten the key. The default matches no source, so nothing is applied on top of it.
pub(crate) fn decode_position(stored: &[u8]) -> StoredPosition {
    serde_json::from_slice(stored).unwrap_or_default()
}

impl Site {
    /// Executes commands in one namespace durably, either all or none.
    pub(crate) async fn transact(
        &self,
        namespace: NamespaceId,
        commands: Vec<Vec<&[u8]>>,
    ) -> Result<Vec<Reply>> {
        let commands: Vec<_> = commands.into_iter().map(|words| (namespace, words)).collect();
        self.transact_across(&commands).await
    }

    /// Executes commands in any namespaces as one durable transaction, and notifies the node's clients of the writes. An
    /// error reply of any command is returned as the error.
    async fn transact_across(&self, commands: &[(NamespaceId, Vec<&[u8]>)]) -> Result<Vec<Reply>> {
        let mut requests = Vec::with_capacity(commands.len());
        for (namespace, words) in commands {
            let args = Args::new(words);
            requests.push(Request { namespace: *namespace, spec: resolve_forwarded(args)?, args });
        }

        let mut session = Session::new();
        session.transaction_mode = TransactionMode::AllOrNothing;
        session.consistency.durability = Some(Durability::Synced);
        let mut outcome = Box::pin(self.node.run_transaction(&mut session, &requests, &Watched::new()))
            .await?
            .durable()
            .await?;

        let mut messages = Vec::new();
        // The replies do not name the written keys after a flush, a lost answer or an unknown outcome.
        let may_have_unreported_writes = match &mut outcome {
            TransactionOutcome::Done(replies) => {
                for reply in replies {
                    reply.take_messages(&mut messages);
                }
                session.lost_answer() || requests.iter().any(|request| request.spec.name == FLUSH)
            }
            other => matches!(other, TransactionOutcome::Error(error) if error.is_unknown()),
        };
        if may_have_unreported_writes && self.node.pubsub().publishes_writes() {
            messages.push(Publication::any_written());
        }
        for message in messages {
            self.server.notify(message);
        }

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

    /// Reads the strings under the internal keys with these `names` in one transaction. That of a missing key is empty.
    /// Despite its name, the command `READ_POSITION` reads any internal key.
    pub(crate) async fn read_internals(
        &self,
        namespace: NamespaceId,
        names: &[String],
    ) -> Result<Vec<Bytes>> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let keys: Vec<_> = names.iter().map(|name| internal_key(name)).collect();
        let commands = keys.iter().map(|key| vec![READ_POSITION.as_bytes(), key]).collect();
        self.transact(namespace, commands).await?.into_iter().map(string_of).collect()
    }

    /// Returns the string under an internal key, which is empty if the key is missing.
    pub(crate) async fn read_internal(&self, namespace: NamespaceId, name: &str) -> Result<Bytes> {
        Ok(self.read_internals(namespace, &[name.to_owned()]).await?.pop().unwrap_or_default())
    }

    /// Executes writes that include an internal key, whichever task has claimed the namespace.
    pub(crate) async fn write_internal(&self, namespace: NamespaceId, writes: &[Write]) -> Result<()> {
        self.transact(namespace, writes.iter().map(Write::words).collect()).await.map(drop)
    }

    /// Returns the position of a namespace that holds a state of its source.
    pub(crate) async fn position_of_standby(&self, info: &NamespaceInfo) -> Result<Option<StoredPosition>> {
        match info.settings.link().role {
            Role::Standby { .. } | Role::Copying { has_state: true, .. } => {
                Ok(Some(decode_position(&self.read_internal(info.id, POSITION).await?)))
            }
            _ => Ok(None),
        }
    }

    /// Makes the versions of further writes exceed all that a source in this epoch has given out.
    pub(crate) async fn raise_epochs_above(&self, namespaces: Vec<NamespaceId>, epoch: u64) -> Result<()> {
        let least = epoch.saturating_add(EPOCH_GAP);
        let raised = for_each(namespaces, |id| {
            Box::pin(async move { Ok(self.namespaces().raise_epochs(id, least, EPOCH_GAP).await?) })
        });
        raised.await.map(drop)
    }
}

/// Returns the value in a reply to [`READ_POSITION`].
pub(crate) fn string_of(reply: Reply) -> Result<Bytes> {
    match reply {
        Reply::Bulk(value) => Ok(value),
        Reply::Error(error) => Err(error),
        _ => Err(failure("an internal key of the standby cannot be read")),
    }
}

/// Returns an internal key for each shard of a namespace, in the order of the shards. It tries the hash tags `{0}`, `{1}`
/// and so on until each shard has one. Because of the tag, a longer key that begins with it is in the same shard.
fn marks_of(namespace: NamespaceId) -> Vec<Bytes> {
    let mut marks = BTreeMap::new();
    let mut keys = (0_u32..).map(|tag| internal_key(&format!("{{{tag}}}")));
    while marks.len() < namespace.shards().into()
        && let Some(key) = keys.next()
    {
        marks.entry(namespace.index_of(&key)).or_insert(key);
    }
    marks.into_values().collect()
}

/// A namespace that this task has claimed. If it holds the link of the cluster, the claim covers all members.
pub(crate) struct Target<'s> {
    pub(crate) site: &'s Site,
    pub(crate) namespace: NamespaceId,
    /// The position that the next transaction stores.
    pub(crate) position: StoredPosition,
    stored: Bytes,
    /// The results of [`marks_of`], by the number of shards.
    marks: BTreeMap<u16, Vec<Bytes>>,
}

impl<'s> Target<'s> {
    /// Claims a namespace for the task of a link with this revision. From then on, no transaction of an earlier task can
    /// commit. Fails if a task of a later revision has claimed it.
    pub(crate) async fn claim(site: &'s Site, namespace: NamespaceId, revision: u64) -> Result<Target<'s>> {
        let stored = site.read_internal(namespace, POSITION).await?;
        let position = decode_position(&stored);
        if position.revision > revision {
            return Err(ErrorReply::new("TRYAGAIN the role of the namespace has changed"));
        }

        let position = StoredPosition { revision, ..position };
        let mut target = Target { site, namespace, position, stored, marks: BTreeMap::new() };
        // Every commit checks and replaces the stored position, so this one shuts out the earlier tasks.
        target.commit(Vec::new()).await.map(|()| target)
    }

    fn mark(&mut self, namespace: NamespaceId, shard: u16) -> &Bytes {
        &self.marks.entry(namespace.shards()).or_insert_with(|| marks_of(namespace))[usize::from(shard)]
    }

    /// Returns an internal key in the shard of `key`.
    pub(crate) fn staging_key(&mut self, namespace: NamespaceId, key: &[u8], number: usize) -> Bytes {
        [self.mark(namespace, namespace.index_of(key)), number.to_string().as_bytes()].concat().into()
    }

    /// Executes `writes` in the claimed namespace and stores the position, atomically.
    pub(crate) async fn commit(&mut self, writes: Vec<Write>) -> Result<()> {
        self.commit_in(self.namespace, writes).await
    }

    /// Like [`Target::commit`], for writes in one member.
    pub(crate) async fn commit_in(&mut self, namespace: NamespaceId, writes: Vec<Write>) -> Result<()> {
        self.commit_across(writes.into_iter().map(|write| (namespace, write)).collect()).await
    }

    /// Executes writes in several namespaces and stores the position, atomically. Fails if another transaction has
    /// changed the stored position since this task last stored it.
    pub(crate) async fn commit_across(&mut self, mut writes: Vec<(NamespaceId, Write)>) -> Result<()> {
        // A standby refuses the writes of clients. Its shards recognise this transaction by an internal key, so one
        // is deleted in each shard that it writes to.
        let mut shards = BTreeSet::new();
        for (namespace, write) in &writes {
            match write {
                Write::Flush => shards.extend((0..namespace.shards()).map(|shard| (*namespace, shard))),
                Write::Patch { key, .. } | Write::Publish { key, .. } => {
                    shards.insert((*namespace, namespace.index_of(key)));
                }
            }
        }
        for (namespace, shard) in shards {
            writes.push((namespace, Write::delete(self.mark(namespace, shard).clone())));
        }

        // The sequence number makes each stored position unique, so that the check detects any other transaction.
        self.position.sequence += 1;
        let position = to_json(&self.position);
        writes.push((self.namespace, Write::internal(POSITION, &position)));

        let key = internal_key(POSITION);
        let mut commands = vec![(self.namespace, vec![CHECK_POSITION.as_bytes(), &key, &self.stored])];
        commands.extend(writes.iter().map(|(namespace, write)| (*namespace, write.words())));
        self.site.transact_across(&commands).await?;
        self.stored = position;
        Ok(())
    }
}
