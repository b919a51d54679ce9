//! Routes commands again after their replica group was split while they were waiting or being retried.

use super::layout::Layout;
use super::router::{PartResult, RouteOptions, Router, set_all};
use super::split::{Piece, ShardPart, unknown};
use crate::route::across::undeclared::Need;
use crate::route::wire::forward_codec::CommandOutcome;
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::{NamespaceId, ShardRange};
use kvorum_execute::leader::Command;
use kvorum_execute::{Interruption, Request, Session};
use kvorum_model::{ErrorReply, Reply};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

impl Router<'_> {
    /// Returns the groups according to the newest cluster map.
    pub(crate) fn layout(&self) -> Layout {
        Layout(self.cluster.control.map())
    }

    /// Returns whether the group of `part` cannot execute the commands at the indexes `left`, because it has been
    /// split or the next one uses an undeclared key of another group.
    pub(crate) fn must_reroute(&self, part: &ShardPart<'_>, namespace: NamespaceId, left: &[usize]) -> bool {
        let layout = self.layout();
        let next = left.first().and_then(|index| part.pieces.get(*index));
        let needs_other_groups = |piece: &Piece<'_>| {
            let request = Request { namespace, spec: piece.spec, args: piece.args() };
            self.node.inner.across.undeclared.expects(&request, Need::OtherGroups)
        };

        // A script that has recently used undeclared keys of other groups is taken to need the whole namespace.
        let shards = if next.is_some_and(needs_other_groups) {
            ShardRange::all_of(namespace)
        } else {
            ShardRange { first: part.shard, count: part.shards }
        };
        !layout.is_one_group(shards)
    }

    /// Remembers the commands of `list` that a leader has returned because they use keys of other groups.
    pub(crate) fn note_undeclared(
        &self,
        namespace: NamespaceId,
        list: &[Command<'_>],
        outcomes: &[CommandOutcome],
    ) {
        for ((spec, args), outcome) in list.iter().zip(outcomes) {
            if *outcome == CommandOutcome::OtherGroups {
                let request = Request { namespace, spec, args: *args };
                self.node.inner.across.undeclared.note(&request, Need::OtherGroups);
            }
        }
    }

    /// Executes the unfinished commands of `part`, at the indexes `left`, after their replica group was split.
    /// `outcomes` and `last_op` are the outcomes and the highest log position written so far. `may_be_done` says that
    /// an earlier attempt may have executed the command with the idempotency key. Trailing outcomes are omitted if the
    /// replies are large in total.
    pub(crate) async fn finish_in_new_groups(
        &self,
        part: &ShardPart<'_>,
        (namespace, left, may_be_done): (NamespaceId, &[usize], bool),
        options: RouteOptions<'_>,
        (mut outcomes, last_op): (Vec<CommandOutcome>, u64),
    ) -> PartResult {
        // This session only collects the highest log position that is written in each group.
        let mut session = Session::new();
        session.written.note(part.shard, last_op);

        let pieces: Vec<&Piece<'_>> = left.iter().filter_map(|index| part.pieces.get(*index)).collect();
        // Only commands at the end of the group's list can be left for a later call.
        let may_stop = left.first().is_some_and(|first| first + left.len() == part.pieces.len());
        let rerouted = self.reroute(namespace, &pieces, options, may_be_done, may_stop, &mut session).await;

        let answered = rerouted.len();
        set_all(&mut outcomes, left, rerouted);
        if let Some(next) = left.get(answered) {
            outcomes.truncate(*next);
        }

        (outcomes, std::mem::take(&mut session.written.shards).into_iter().collect())
    }

    /// Routes and executes `pieces` (commands, or their per-group portions) as requests of their own, and
    /// returns their outcomes. Their writes are noted in `session`. With `may_stop`, stops early if the
    /// replies are large in total. `may_be_done` says that the piece with the idempotency key may have been
    /// executed already.
    fn reroute<'f>(
        &'f self,
        namespace: NamespaceId,
        pieces: &'f [&'f Piece<'_>],
        options: RouteOptions<'f>,
        may_be_done: bool,
        may_stop: bool,
        session: &'f mut Session,
    ) -> Boxed<'f, Vec<CommandOutcome>> {
        Box::pin(async move {
            let mut outcomes = Vec::with_capacity(pieces.len());
            let mut interruption: Option<Interruption> = None;

            // One at a time, so that the commands take effect in the order in which they were sent.
            for piece in pieces {
                if let Some(interruption) = &interruption
                    && interruption.refuses(piece.spec)
                {
                    outcomes.push(CommandOutcome::Reply(Reply::Error(interruption.error())));
                    continue;
                }
                if may_stop && interruption.is_none() && !outcomes.is_empty() && options.has_enough() {
                    break;
                }

                let id = options.id.filter(|(index, _)| *index == piece.at).map(|(_, id)| (0, id));
                let may_have_run = may_be_done && id.is_some();
                let requests = [Request { namespace, spec: piece.spec, args: piece.args() }];

                // A call may return no reply yet, and the next one continues from `session`. Each gets its own byte
                // count, so that the earlier replies do not make it stop.
                let mut replies = Vec::new();
                while replies.is_empty() {
                    let replied = AtomicU64::new(0);
                    replies = self
                        .requests(&requests, RouteOptions { id, replied: &replied, ..options }, session, None)
                        .await;
                }
                options.replied.fetch_add(replies.iter().map(Reply::value_bytes).sum(), Relaxed);

                let Some(mut reply) = replies.pop() else { break };
                // A refusal of this attempt says nothing about the earlier one.
                if may_have_run && was_not_executed(&reply) {
                    reply = Reply::Error(unknown(piece.spec));
                }
                if interruption.is_none() {
                    interruption = Interruption::by_reply(piece.spec, &reply);
                }
                outcomes.push(CommandOutcome::Reply(reply));
            }
            outcomes
        })
    }
}

/// Returns whether `reply` is a routing error, so that this attempt was not executed. That says nothing about
/// an earlier attempt.
fn was_not_executed(reply: &Reply) -> bool {
    reply.error().is_some_and(ErrorReply::is_temporary_refusal)
}
