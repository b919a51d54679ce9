//! Executes the small transactions that are ready on a thread one after the other, as a single log entry. If one
//! of them needs more, such as a disk read, nothing is stored and each is executed by itself.

use super::batcher::BATCHED_TIMEOUTS_MS;
use super::leader_executor::{LeaderExecutor, NotExecuted};
use super::prefetched::Prefetched;
use super::waiting::QueuedTransaction;
use crate::execute::idempotency_record_key;
use crate::execute::leader::{self, Command, Evaluated};
use crate::node::Node;
use crate::route::wire::forward_batch::resolved;
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply};
use crate::runtime::now;
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::Run;

/// The limits for a transaction that shares a log entry.
const WORDS_MAX: usize = 64;
const BYTES_MAX: usize = 8 << 10;

impl LeaderExecutor<'_> {
    /// Executes a transaction without watched keys together with others. `list` is `commands` with their entries in
    /// the command table. Returns `None` if the transaction was not executed and must run by itself.
    pub(super) async fn share_transaction(
        &self,
        commands: &[Vec<Bytes>],
        list: &[Command<'_>],
        id: Option<&[u8]>,
    ) -> Option<ForwardReply> {
        // The transactions get the same version, so none of them may be able to observe it.
        let is_plain = |(spec, args): &Command<'_>| {
            matches!(spec.run, Run::Data(_)) && !spec.runs_scripts() && !(spec.uses_version)(*args)
        };
        let (words, begun) = (commands.iter().flatten(), now());
        let can_share = words.clone().count() <= WORDS_MAX
            && words.map(Bytes::len).sum::<usize>() <= BYTES_MAX
            && list.iter().all(is_plain)
            && list.iter().any(|(spec, _)| spec.is_write())
            && BATCHED_TIMEOUTS_MS.contains(&(self.until.micros_since(begun) / 1000));
        let queued = can_share.then(|| QueuedTransaction {
            commands: commands.to_vec(),
            record_key: id.map(idempotency_record_key),
        })?;
        let (first, _) = self.node.inner.namespaces.first_of_group(self.shard)?;
        let reply = self
            .node
            .inner
            .batcher
            .transactions
            .join(self.node, (self.namespace, first), queued, execute)
            .await;
        self.note_commit(begun, 0);
        // Without a reply, the node is shutting down.
        reply.unwrap_or_else(|_| Some(ForwardReply::one(0, CommandOutcome::Unknown)))
    }
}

async fn execute(
    node: Node,
    group: (NamespaceId, ShardId),
    all: Vec<QueuedTransaction>,
) -> Vec<Option<ForwardReply>> {
    match try_execute(&node, group, &all).await {
        Some(replies) => replies.into_iter().map(Some).collect(),
        None => vec![None; all.len()],
    }
}

/// Returns `None` if nothing was executed.
async fn try_execute(
    node: &Node,
    (namespace, shard): (NamespaceId, ShardId),
    all: &[QueuedTransaction],
) -> Option<Vec<ForwardReply>> {
    let here = LeaderExecutor::shared(node, namespace, shard, *BATCHED_TIMEOUTS_MS.start())?;
    let words: Vec<Vec<&[u8]>> = all
        .iter()
        .flat_map(|one| &one.commands)
        .map(|words| words.iter().map(Bytes::as_ref).collect())
        .collect();
    let (list, nothing) = (resolved(&words).ok()?, Prefetched::default());
    let lengths: Vec<_> = all.iter().map(|one| (one.commands.len(), one.record_key.as_deref())).collect();
    let submitted = here.cluster.with_outbound_data(|| {
        here.at_leader(|replica, pending_reads, turn, out| {
            here.check_keys(replica, &list, std::iter::empty())?;
            replica.capacity().map_err(|_| NotExecuted::Capacity)?;
            let context = here.context(replica, pending_reads, &nothing, turn)?;
            let evaluated =
                leader::transactions(&context, &list, &lengths).filter(|_| !here.awaits_successor(replica));
            let (replies, item, dependencies) = evaluated.ok_or(NotExecuted::Capacity)?;
            Ok((
                replies,
                here.submit(
                    replica,
                    pending_reads,
                    item.into_iter().collect(),
                    dependencies,
                    None,
                    turn,
                    out,
                ),
            ))
        })
    });
    let (replies, in_flight) = submitted.ok()?;
    let item = (in_flight.items() > 0).then_some(0);
    let fates = here.settle(in_flight).await;
    let outcome = |reply| ForwardReply::one(fates.kept.version(), fates.of(Evaluated { reply, item }));
    Some(replies.into_iter().map(outcome).collect())
}
