//! The first attempt at a buffer's parts: all parts that one node leads are sent to it in a single request.

use super::batcher;
use super::forward_batch::{self, ForwardBatch};
use super::forward_codec::{COMMANDS_MAX, CommandOutcome, ForwardReply};
use super::retry::{Setback, TIMEOUT_MS};
use super::router::{ANSWER_WITHIN, ReadOptions, Router};
use super::split::Part;
use crate::limits::ASK_BYTES_MAX;
use crate::runtime::{now, with_data};
use bytes::Bytes;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::words::ReadMode;
use kvorum_sync::{Epoch, Lane, StoreId};
use kvorum_transport::{CallError, Channel};
use smallvec::SmallVec;
use std::time::Duration;

/// A node and the indexes of its parts.
type Asked = (StoreId, SmallVec<[usize; 8]>);

impl Router<'_> {
    /// Sends each part once to the leader of its shard and returns the outcomes. Returns an empty list if the
    /// parts must be tried individually, because a leader is unknown, a request has an idempotency key, or
    /// followers may serve reads.
    pub(super) async fn first_answers(
        &self,
        parts: &[Part<'_>],
        options: ReadOptions<'_>,
    ) -> Vec<Option<Result<ForwardReply, Setback>>> {
        let Some(nodes) = self.by_leader(parts, options) else { return Vec::new() };
        let mut all: Vec<Option<Result<ForwardReply, Setback>>> = parts.iter().map(|_| None).collect();
        let mut place = |(_, places): &Asked, answers: Result<Vec<ForwardReply>, Setback>| {
            let mut answers = answers.map(Vec::into_iter);
            for index in places {
                let Some(slot) = all.get_mut(*index) else { continue };
                *slot = Some(match &mut answers {
                    Ok(answers) => answers.next().ok_or(Setback::Lost),
                    Err(setback) => Err(*setback),
                });
            }
        };
        if let [only] = nodes.as_slice() {
            place(only, self.ask_leader(only, parts).await);
        } else {
            let asking =
                nodes.iter().map(|asked| -> Boxed<'_, _> { Box::pin(self.ask_leader(asked, parts)) });
            let answered = join(asking.collect()).await;
            nodes.iter().zip(answered).for_each(|(asked, answers)| place(asked, answers));
        }
        all
    }

    async fn ask_leader(
        &self,
        (to, places): &Asked,
        parts: &[Part<'_>],
    ) -> Result<Vec<ForwardReply>, Setback> {
        let of_node = || places.iter().filter_map(|index| parts.get(*index));
        if *to == self.cluster.me {
            let asked = forward_batch::for_own_node(TIMEOUT_MS as u32, &of_node());
            self.execute_here(asked).await
        } else {
            let body = self.encode_for(*to, of_node());
            self.ask_node(*to, parts, places, body).await
        }
    }

    /// Encodes the request for these parts, with this node's epoch confirmation for their reads.
    fn encode_for<'p, 'r: 'p>(
        &self,
        to: StoreId,
        parts: impl Iterator<Item = &'p Part<'r>> + Clone,
    ) -> Bytes {
        let map = self.cluster.control.map();
        let knows_epochs =
            map.nodes.get(&to).is_some_and(|row| row.info.speaks() >= forward_batch::EPOCHS_SINCE);
        let epoch_of = |part: &Part<'_>| {
            let reads = part.pieces.iter().any(|piece| !piece.spec.is_write());
            let confirmation = if reads { self.cluster.confirmation(part.shard) } else { None };
            confirmation.map_or(Epoch::ZERO, |confirmation| confirmation.epoch)
        };
        let epoch_of: &dyn Fn(&Part<'_>) -> Epoch = &epoch_of;
        forward_batch::encode(TIMEOUT_MS as u32, parts, knows_epochs.then_some(epoch_of))
    }

    fn by_leader(&self, parts: &[Part<'_>], options: ReadOptions<'_>) -> Option<SmallVec<[Asked; 4]>> {
        if options.id.is_some() {
            return None;
        }
        let map = self.cluster.control.map();
        let mut nodes: SmallVec<[Asked; 4]> = SmallVec::new();
        for (index, part) in parts.iter().enumerate() {
            let at_leader = options.read == ReadMode::Leader
                || part.pieces.iter().any(|piece| piece.spec.is_write() || piece.spec.runs_scripts());
            if !at_leader || part.pieces.len() > COMMANDS_MAX {
                return None;
            }
            let (_, leader) = map.shards.get(&part.shard)?.manager()?;
            match nodes.iter_mut().find(|(node, _)| *node == leader) {
                Some((_, places)) => places.push(index),
                None => nodes.push((leader, SmallVec::from_slice(&[index]))),
            }
        }
        Some(nodes)
    }

    async fn execute_here(&self, asked: ForwardBatch) -> Result<Vec<ForwardReply>, Setback> {
        // If the node is shutting down, the outcome is unknown.
        let answers = batcher::execute(self.node, self.cluster.me, asked).await.ok_or(Setback::Lost)?;
        if let Some(executed_at) = answers.executed_at {
            self.waits.committed(executed_at, answers.read_micros);
        }
        Ok(answers.all)
    }

    async fn ask_node(
        &self,
        to: StoreId,
        parts: &[Part<'_>],
        places: &[usize],
        body: Bytes,
    ) -> Result<Vec<ForwardReply>, Setback> {
        if body.len() > ASK_BYTES_MAX {
            // The parts fit when they are retried individually.
            return Err(Setback::NotSent);
        }
        let first = places.first().and_then(|index| parts.get(*index));
        let lane = first.map_or(Lane::Data(0), |part| with_data(part.shard));
        // Allow extra time for the reply to a request that times out on the other node.
        let within = ANSWER_WITHIN + Duration::from_millis(250);
        let begun = now();
        let called = self.cluster.transport.call(to, lane, Channel::Forward, body, within).await;
        self.waits.forwarded(begun);
        match called {
            Ok(body) => forward_batch::decode_answers(body, places.len()).map_err(|expected| {
                let from = self.cluster.control.name(to);
                tracing::warn!(from, ?expected, "an answer for forwarded commands makes no sense");
                Setback::Lost
            }),
            Err(CallError::NotSent(_)) => Err(Setback::NotSent),
            Err(CallError::Lost(_)) => Err(Setback::Lost),
            // A refusal means the command was not executed.
            Err(CallError::Refused(_)) => Err(Setback::NotHere(None)),
        }
    }
}

/// Returns whether every command of a part has a final outcome.
pub(super) fn is_whole(part: &Part<'_>, all: &[CommandOutcome]) -> bool {
    all.len() == part.pieces.len() && !all.contains(&CommandOutcome::Again)
}
