//! Starts a paged reply on the leader of a group, and builds each page when the gateway node requests it.

use super::leader_executor::LeaderExecutor;
use super::shard_scan::pending;
use crate::node::Node;
use crate::route::wire::forward_batch::resolved;
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply};
use bytes::Bytes;
use kvorum_catalog::{Error, Result};
use kvorum_execute::{LongRequest, Pages, ReadDependencies, State, blocking, user_lock};
use kvorum_model::{Args, ErrorReply, Reply};
use kvorum_sync::StoreId;
use std::sync::Arc;

/// A page from the leader, with the leader's id, the id of the open reply, the total number of elements, and
/// the number left after this page.
pub(crate) struct RemotePage {
    pub(crate) at: StoreId,
    pub(crate) id: u64,
    pub(crate) all: usize,
    pub(crate) left: usize,
    pub(crate) page: Reply,
}

impl RemotePage {
    fn into_answer(self) -> ForwardReply {
        let count = |count: usize| Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX));
        let ids = [self.at.0, self.id].map(|id| Reply::Integer(id.cast_signed()));
        let [at, id] = ids;
        let all = vec![at, id, count(self.all), count(self.left), self.page];
        ForwardReply::one(0, CommandOutcome::Reply(Reply::Array(all)))
    }

    /// Decodes a page. Returns `None` if the command must be executed normally.
    pub(crate) fn of(answer: ForwardReply) -> Result<Option<RemotePage>> {
        let wrong = || Error::Storage("another node sent a malformed page".into());
        let ForwardReply::CommandOutcome { all, .. } = answer else { return Err(wrong()) };
        let words = match all.into_iter().next() {
            Some(CommandOutcome::Reply(Reply::Array(words))) => words,
            Some(CommandOutcome::Reply(Reply::Nil)) => return Ok(None),
            Some(CommandOutcome::Reply(Reply::Error(error))) => {
                return Err(Error::Storage(error.text().to_owned()));
            }
            _ => return Err(wrong()),
        };
        let Ok([Reply::Integer(at), Reply::Integer(id), Reply::Integer(all), Reply::Integer(left), page]) =
            <[Reply; 5]>::try_from(words)
        else {
            return Err(wrong());
        };
        let count = |count: i64| usize::try_from(count).map_err(|_| wrong());
        let (at, id) = (StoreId(at.cast_unsigned()), id.cast_unsigned());
        Ok(Some(RemotePage { at, id, all: count(all)?, left: count(left)?, page }))
    }
}

impl LeaderExecutor<'_> {
    /// Starts a paged reply on the newest state of the group, and returns once all writes in that state are
    /// committed.
    pub(super) async fn begin_long(&self, words: &[Bytes]) -> ForwardReply {
        let whole = || ForwardReply::one(0, CommandOutcome::Reply(Reply::Nil));
        let list: Vec<&[u8]> = words.iter().map(Bytes::as_ref).collect();
        let spec = resolved(std::slice::from_ref(&list)).ok().and_then(|list| Some(list.first()?.0));
        let asked = spec.and_then(|spec| LongRequest::of(self.namespace, spec, Args::new(&list)));
        let Some(asked) = asked else { return whole() };
        let local = Arc::clone(&self.node.inner.local);
        let looked = self.when_unlocked(
            words.get(1).map(|key| user_lock(key)).into_iter().collect(),
            |replica, pending_reads, turn, out| {
                let dependencies =
                    ReadDependencies { wanted: true, ops: pending(replica)?, ..ReadDependencies::default() };
                let now_ms = self.time_for_scan(replica);
                let (snapshot, tree) = (local.store.snapshot(), replica.tree(self.shard).cloned());
                let state = State { local: Arc::clone(&local), snapshot, tree, now_ms };
                let last_time_ms = replica.item_time_ms(now_ms);
                Ok((
                    state,
                    last_time_ms,
                    self.submit(replica, pending_reads, Vec::new(), dependencies, None, turn, out),
                ))
            },
        );
        let (state, last_time_ms, in_flight) = match looked.await {
            Ok(looked) => looked,
            Err(reply) => return reply,
        };
        let begun = blocking(move || {
            let mut pages = Pages::begin(state, &asked)?;
            Some((pages.left(), pages.next_page(), pages))
        });
        let (all, page, pages) = match begun.await {
            Ok(Some((all, Ok(page), pages))) => (all, page, pages),
            Ok(None) => return whole(),
            Ok(Some((_, Err(error), _))) | Err(error) => return ForwardReply::Refused(error.error_reply()),
        };
        let mut completions = vec![in_flight];
        if pages.expired.is_some_and(|expired| expired > last_time_ms) {
            match self.carry_time() {
                Ok(carrier) => completions.push(carrier),
                Err(not) => return not.answer(1),
            }
        }
        for wait in completions {
            if !self.settle(wait).await.are_reads_confirmed() {
                return ForwardReply::one(0, CommandOutcome::Again);
            }
        }
        let (at, left) = (self.cluster.me, pages.left());
        let (id, now) = (self.node.inner.cursors.lock().draw(), self.node.inner.clock.monotonic());
        if left > 0 && !self.node.inner.open_reads.keep(now, id, pages) {
            return ForwardReply::Refused(ErrorReply::new(
                "BUSY too many long replies are being read from this node",
            ));
        }
        RemotePage { at, id, all, left, page }.into_answer()
    }
}

/// Returns the next page of a reply that this node holds, for another node or a local client.
pub(crate) async fn next_page(node: &Node, id: u64) -> ForwardReply {
    let gone = || ForwardReply::Refused(ErrorReply::new("ERR the rest of this reply was discarded"));
    let (open, clock) = (&node.inner.open_reads, &node.inner.clock);
    let Some(mut pages) = open.take(id) else { return gone() };
    let Ok((page, pages)) = blocking(move || (pages.next_page(), pages)).await else { return gone() };
    let Some(cluster) = node.inner.cluster.get() else { return gone() };
    let left = pages.left();
    if left > 0 {
        open.put_back(clock.monotonic(), id, pages);
    }
    match page {
        Ok(page) => RemotePage { at: cluster.me, id, all: 0, left, page }.into_answer(),
        Err(error) => ForwardReply::Refused(error.error_reply()),
    }
}
