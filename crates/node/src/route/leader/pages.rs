//! Starts a paged reply on the leader of a group, and builds each page when the gateway node requests it.

use super::leader_executor::LeaderExecutor;
use super::shard_scan::uncommitted_ops;
use crate::node::Node;
use crate::route::wire::forward_batch::resolved;
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply};
use bytes::Bytes;
use kvorum_catalog::{Error, Result};
use kvorum_execute::commit_records::user_lock;
use kvorum_execute::disk::{LongRequest, Pages, State, blocking};
use kvorum_execute::leader::ReadDependencies;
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
        let leader = Reply::Integer(self.at.0.cast_signed());
        let id = Reply::Integer(self.id.cast_signed());
        let all = vec![leader, id, count(self.all), count(self.left), self.page];
        ForwardReply::one(0, CommandOutcome::Reply(Reply::Array(all)))
    }

    /// Decodes a page from the leader's reply, an array of the leader's store id, the id of the open reply, the total
    /// number of elements, the number left, and the page. Returns `None` if the command must be executed normally.
    pub(crate) fn of(answer: ForwardReply) -> Result<Option<RemotePage>> {
        let malformed = || Error::Storage("another node sent a malformed page".into());
        let ForwardReply::CommandOutcome { all, .. } = answer else { return Err(malformed()) };
        let words = match all.into_iter().next() {
            Some(CommandOutcome::Reply(Reply::Array(words))) => words,
            Some(CommandOutcome::Reply(Reply::Nil)) => return Ok(None),
            Some(CommandOutcome::Reply(Reply::Error(error))) => {
                return Err(Error::Storage(error.text().to_owned()));
            }
            _ => return Err(malformed()),
        };

        let Ok([Reply::Integer(at), Reply::Integer(id), Reply::Integer(all), Reply::Integer(left), page]) =
            <[Reply; 5]>::try_from(words)
        else {
            return Err(malformed());
        };

        let count = |count: i64| usize::try_from(count).map_err(|_| malformed());
        let at = StoreId(at.cast_unsigned());
        let id = id.cast_unsigned();
        Ok(Some(RemotePage { at, id, all: count(all)?, left: count(left)?, page }))
    }
}

impl LeaderExecutor<'_> {
    /// Starts a paged reply on the newest state of the group, and returns once all writes in that state are committed.
    /// `words` are the command and its arguments. The reply is the first page, and this node keeps the rest for later
    /// requests. It is nil if the command must be executed normally.
    pub(super) async fn begin_long(&self, words: &[Bytes]) -> ForwardReply {
        let execute_normally = || ForwardReply::one(0, CommandOutcome::Reply(Reply::Nil));
        let list: Vec<&[u8]> = words.iter().map(Bytes::as_ref).collect();
        let spec =
            resolved(std::slice::from_ref(&list)).ok().and_then(|list| list.first().map(|(spec, _)| *spec));
        let request = spec.and_then(|spec| LongRequest::of(self.namespace, spec, Args::new(&list)));
        let Some(request) = request else { return execute_normally() };

        let local = Arc::clone(&self.node.inner.local);
        // The command's first argument is the key of the collection.
        let scope = words.get(1).map(|key| user_lock(key)).into_iter().collect();
        let submitting = self.when_unlocked(scope, |replica, pending_reads, batch_context, out| {
            let dependencies = ReadDependencies {
                wanted: true,
                ops: uncommitted_ops(replica)?,
                ..ReadDependencies::default()
            };
            let now_ms = self.time_for_scan(replica);
            let snapshot = local.store.snapshot();
            let tree = replica.tree(self.shard).cloned();
            let state = State { local: Arc::clone(&local), snapshot, tree, now_ms };

            let last_time_ms = replica.item_time_ms(now_ms);
            let in_flight = self.submit_reads(replica, pending_reads, dependencies, batch_context, out);
            Ok((state, last_time_ms, in_flight))
        });
        let (state, last_time_ms, in_flight) = match submitting.await {
            Ok(submitted) => submitted,
            Err(reply) => return reply,
        };

        let begun = blocking(move || {
            let mut pages = Pages::begin(state, &request)?;
            Some((pages.left(), pages.next_page(), pages))
        });
        let (all, page, pages) = match begun.await {
            Ok(Some((all, Ok(page), pages))) => (all, page, pages),
            Ok(None) => return execute_normally(),
            Ok(Some((_, Err(error), _))) | Err(error) => return ForwardReply::Refused(error.error_reply()),
        };

        let mut submitted = vec![in_flight];
        // What the reply treats as expired must stay so under the next leader, so log the current time.
        if pages.expired.is_some_and(|expired| expired > last_time_ms) {
            match self.propose_current_time() {
                Ok(time_item) => submitted.push(time_item),
                Err(not_executed) => return not_executed.answer(1),
            }
        }
        for in_flight in submitted {
            if !self.settle(in_flight).await.are_reads_confirmed() {
                return ForwardReply::one(0, CommandOutcome::Again);
            }
        }

        let left = pages.left();
        let id = self.node.inner.cursors.lock().draw();
        let now = self.node.inner.clock.monotonic();
        if left > 0 && !self.node.inner.open_reads.keep(now, id, pages) {
            return ForwardReply::Refused(ErrorReply::new(
                "BUSY too many long replies are being read from this node",
            ));
        }
        RemotePage { at: self.cluster.me, id, all, left, page }.into_answer()
    }
}

/// Returns the next page of the paged reply `id` that this node holds, for another node or a local client. The reply is
/// kept for the next request only if elements remain. The total `all` is sent only with the first page, and is 0 here.
pub(crate) async fn next_page(node: &Node, id: u64) -> ForwardReply {
    let gone = || ForwardReply::Refused(ErrorReply::new("ERR the rest of this reply was discarded"));
    let open_reads = &node.inner.open_reads;
    let Some(mut pages) = open_reads.take(id) else { return gone() };
    let Ok((page, pages)) = blocking(move || (pages.next_page(), pages)).await else { return gone() };
    let Some(cluster) = node.inner.cluster.get() else { return gone() };

    let left = pages.left();
    if left > 0 {
        open_reads.put_back(node.inner.clock.monotonic(), id, pages);
    }

    match page {
        Ok(page) => RemotePage { at: cluster.me, id, all: 0, left, page }.into_answer(),
        Err(error) => ForwardReply::Refused(error.error_reply()),
    }
}
