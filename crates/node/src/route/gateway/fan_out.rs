//! The first attempt at a pipeline that was split by group.

use super::first_attempt::BegunAttempt;
use super::layout::Layout;
use super::router::{RouteOptions, Router};
use super::split::ShardPart;
use crate::route::calls::gateway::Tried;
use crate::route::wire::forward_codec::COMMANDS_MAX;
use crate::runtime::now;
use kvorum_catalog::offload;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::words::ReadMode;
use kvorum_sync::StoreId;

const _: () = assert!(offload::WORDS_MIN <= COMMANDS_MAX);

impl Router<'_> {
    /// Sends each group's commands once to its leader and returns the outcomes. Returns an empty list if the
    /// groups must be tried individually, because a leader is unknown, a request has an idempotency key, or
    /// followers may serve reads. `are_short` says that short replies are expected.
    pub(crate) async fn first_attempt(
        &self,
        parts: &[ShardPart<'_>],
        options: RouteOptions<'_>,
        are_short: bool,
    ) -> Vec<Option<Tried>> {
        let layout = self.layout();
        let begun = now();
        let leaders: Option<Vec<_>> =
            parts.iter().map(|part| self.first_leader(&layout, part, options)).collect();
        let Some(leaders) = leaders else { return Vec::new() };

        let mut outcomes = vec![None; parts.len()];
        let mut shared = Vec::with_capacity(parts.len());
        let mut others: Vec<Boxed<'_, ()>> = Vec::new();
        for ((part, leader), tried) in parts.iter().zip(leaders).zip(&mut outcomes) {
            let commands = part.pieces.iter().map(|piece| (piece.spec, piece.args()));
            match self.begin_attempt(leader, part.shard, commands, are_short) {
                attempt @ BegunAttempt::Shared(..) => shared.push((attempt, tried)),
                attempt => {
                    others.push(Box::pin(
                        async move { *tried = Some(self.finish_attempt(attempt, begun).await) },
                    ));
                }
            }
        }

        // Another task sends the shared attempts, so they advance while the others are awaited.
        join(others).await;
        for (attempt, tried) in shared {
            *tried = Some(self.finish_attempt(attempt, begun).await);
        }
        outcomes
    }

    /// Returns the leader of the group of `part`, if its commands can be sent there in a batch. Returns `None` if the
    /// group has no leader, a follower may serve the commands, they have too many arguments, or a request has an
    /// idempotency key.
    fn first_leader(
        &self,
        layout: &Layout,
        part: &ShardPart<'_>,
        options: RouteOptions<'_>,
    ) -> Option<StoreId> {
        let Layout(map) = layout;
        let (_, group_row) = map.group_of(part.shard)?;
        let (_, leader) = group_row.manager()?;
        let at_leader = options.read == ReadMode::Leader
            || options.read == ReadMode::Follower && leader == self.cluster.me
            || part.pieces.iter().any(|piece| piece.spec.is_write() || piece.spec.runs_scripts());

        // A batch is executed on a network thread, together with the commands of other connections.
        let words: usize = part.pieces.iter().map(|piece| piece.words.len()).sum();
        (at_leader && words < offload::WORDS_MIN && options.id.is_none()).then_some(leader)
    }
}
