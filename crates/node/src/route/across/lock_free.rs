//! Reads several groups at one moment without locks.
//!
//! The first round watches all keys, and the second reads each group on condition that its keys are unchanged. All
//! values were then current between the two rounds.

use crate::route::gateway::layout::{Layout, shards_used};
use crate::route::gateway::retry::RetrySafety;
use crate::route::gateway::router::{Router, ShardResponse};
use crate::route::gateway::split::{ShardPart, SplitRequests, is_divisible};
use crate::route::gateway::transactions::transaction_replies;
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply, Work};
use bytes::Bytes;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::{NamespaceId, ShardRange};
use kvorum_execute::Request;
use kvorum_execute::watched::decode_versions;
use kvorum_model::Reply;
use std::collections::BTreeSet;

/// The time after which a round is given up, in milliseconds. The retry under locks has the usual timeout.
const ROUND_MS: u64 = 250;

impl Router<'_> {
    /// Reads keys of several groups at one moment without locks: first watches all keys, then reads each group on
    /// condition that its keys are unchanged. Returns `None` if that fails or `requests` are not plain reads, so that
    /// they must be executed under locks. All replies are in memory at once, so several requests are accepted only if
    /// `are_short` says that short replies are expected.
    pub(super) async fn read_without_locks(
        &self,
        layout: &Layout,
        requests: &[Request<'_>],
        are_short: bool,
    ) -> Option<Vec<Reply>> {
        if !are_short && requests.len() > 1 {
            return None;
        }

        let namespace = requests.first()?.namespace;
        // A plain read names all of its keys, and either lies in one group or can be split by key.
        let is_plain = |Request { namespace: its_namespace, spec, args }: &Request<'_>| {
            let can_split = is_divisible(spec)
                || shards_used(*its_namespace, spec, *args).is_none_or(|shards| layout.is_one_group(shards));
            *its_namespace == namespace
                && !spec.is_write()
                && !spec.runs_scripts()
                && !spec.makes_keys(*args)
                && can_split
        };
        if !requests.iter().all(is_plain) {
            return None;
        }
        let SplitRequests { parts, mut merging } = SplitRequests::of(layout, requests);

        let watches = parts.iter().map(|part| -> Boxed<'_, _> { Box::pin(self.watch_part(namespace, part)) });
        let watched: Vec<_> = join(watches.collect()).await.into_iter().collect::<Option<_>>()?;

        let reads = parts
            .iter()
            .zip(watched)
            .map(|(part, watched)| -> Boxed<'_, _> { Box::pin(self.read_part(namespace, part, watched)) });
        merging.reply_bytes_max = self.node.inner.limits.reply_bytes_max;
        for (part, replies) in parts.iter().zip(join(reads.collect()).await) {
            for (piece, reply) in part.pieces.iter().zip(replies?) {
                merging.add(piece, CommandOutcome::Reply(reply), || self.refusal(part.shard));
            }
        }

        kvorum_catalog::reach!("path/read-across-groups");
        Some(merging.into_replies())
    }

    /// Runs the first round of a read without locks in one group: returns the keys of `part`, each with the number by
    /// which the second round detects a change, as for `WATCH`. Returns `None` without a valid reply.
    async fn watch_part(&self, namespace: NamespaceId, part: &ShardPart<'_>) -> Option<Vec<(Bytes, u64)>> {
        let keys: BTreeSet<&[u8]> =
            part.pieces.iter().flat_map(|piece| piece.spec.keys_of(piece.args())).collect();
        let keys: Vec<Bytes> = keys.into_iter().map(Bytes::copy_from_slice).collect();

        match self.ask_part(namespace, part, Work::Versions(keys.clone())).await? {
            ForwardReply::Versions(numbers) => decode_versions(keys, &numbers),
            _ => None,
        }
    }

    /// Runs the second round of a read without locks in one group: executes `part` as a transaction, and returns its
    /// replies. Returns `None` if a watched key has changed, or there is no valid reply.
    async fn read_part(
        &self,
        namespace: NamespaceId,
        part: &ShardPart<'_>,
        watched: Vec<(Bytes, u64)>,
    ) -> Option<Vec<Reply>> {
        let commands = part
            .pieces
            .iter()
            .map(|piece| piece.words.iter().map(|word| Bytes::copy_from_slice(word)).collect())
            .collect();
        let work = Work::Transaction { watched, commands };

        let ForwardReply::CommandOutcome { mut all, .. } = self.ask_part(namespace, part, work).await? else {
            return None;
        };
        let CommandOutcome::Reply(reply) = all.pop()? else { return None };
        transaction_replies(reply, part.pieces.len()).ok()
    }

    /// Sends a read to the leader of the group of `part`. Returns `None` unless it has a reply within `ROUND_MS`.
    async fn ask_part(
        &self,
        namespace: NamespaceId,
        part: &ShardPart<'_>,
        work: Work<Bytes>,
    ) -> Option<ForwardReply> {
        let shards = ShardRange { first: part.shard, count: part.shards };
        match self.ask_within(ROUND_MS, shards, namespace, RetrySafety::Read, &work, None).await {
            ShardResponse::Reply(reply) => Some(reply),
            _ => None,
        }
    }
}
