//! Finds an earlier execution of a request whose keys were in other replica groups at that time.
//!
//! A leader looks for the idempotency record of a request in the shard of its first key. That is not enough for a
//! `DEL` that was divided among groups, as it is with very many keys. After a split or
//! merge it is divided into other commands, some of which would find no record and run again. The gateway node
//! therefore reads the records of such a request itself, before it routes it.
//!
//! A flush has no keys at all. With an idempotency key it runs as a batch across groups, which has one record.

use super::layout::shards_used;
use super::retry::RetrySafety;
use super::router::{Router, ShardResponse};
use super::scan::unexpected_reply;
use super::split::{SplitRequests, is_divisible, unknown};
use crate::route::wire::forward_codec::{ForwardReply, Work};
use bytes::Bytes;
use kvorum_catalog::Mode;
use kvorum_catalog::keys::shard_of;
use kvorum_execute::idempotency::{OWN_KEYS, recorded_reply, with_record_namespace};
use kvorum_execute::{Request, Written};
use kvorum_model::{ErrorReply, Reply};

const DIVIDED_DIFFERENTLY: &str = "UNKNOWN this request id was used before the replica groups of the keys \
    changed, or for another command: this attempt executed nothing";

impl Router<'_> {
    /// Returns whether [`Router::recall_command`] must run before `request` is routed with the request id `id`.
    pub(crate) fn needs_recall(&self, request: &Request<'_>, id: &[u8]) -> bool {
        // The server retries its own ids within one call of the router, which notices a split itself.
        if id.starts_with(OWN_KEYS) {
            return false;
        }
        shards_used(request.namespace, request.spec, request.args)
            .is_some_and(|shards| shards.count > 1 && is_divisible(request.spec))
    }

    /// Returns the reply to a command that must not be executed because of an earlier attempt, or `None` if
    /// it can be routed as usual. That reply is the one recorded under the request id `id`, or an error if the records
    /// cannot be read or belong to a command that was divided differently among the groups.
    pub(crate) async fn recall_command(&self, request: &Request<'_>, id: &[u8]) -> Option<Reply> {
        let whole = std::slice::from_ref(request);
        let records = match self.read_idempotency_records(request, id).await {
            Ok(records) => records,
            Err(error) => return Some(Reply::Error(error)),
        };
        if let Some(reply) = records.iter().find_map(|record| recorded_reply(record, whole)) {
            return Some(reply);
        }

        // If the earlier attempt was divided in the same way, each leader recognizes its own command, and the
        // groups that the attempt did not reach can still execute theirs.
        let divided = SplitRequests::with_id(&self.layout(), whole, Some(0));
        let is_recognized = |record: &Bytes| {
            let mut pieces = divided.parts.iter().flat_map(|part| &part.pieces);
            pieces
                .any(|piece| recorded_reply(record, &[Request { args: piece.args(), ..*request }]).is_some())
        };
        if records.iter().all(is_recognized) {
            return None;
        }
        Some(Reply::Error(ErrorReply::new(DIVIDED_DIFFERENTLY)))
    }

    /// Fails if `id` has a record that is not that of the whole `request`. A store may still hold the records of its
    /// portions from before cluster version 4, which a batch across groups does not recognize.
    pub(crate) async fn check_was_not_divided(
        &self,
        request: &Request<'_>,
        id: &[u8],
    ) -> Result<(), ErrorReply> {
        let records = self.read_idempotency_records(request, id).await?;
        let whole = std::slice::from_ref(request);
        if records.iter().any(|record| recorded_reply(record, whole).is_none()) {
            return Err(ErrorReply::new(DIVIDED_DIFFERENTLY));
        }
        Ok(())
    }

    /// Executes `FLUSHDB` or `FLUSHALL`, unless that has already been done under the request id `id`. It runs as a
    /// transaction across groups, which has a single idempotency record, and is refused where that is not possible.
    pub(crate) async fn flush_once(&self, request: &Request<'_>, id: &[u8], written: &mut Written) -> Reply {
        let request = with_record_namespace(self.node.inner.namespaces.databases(), request);
        let refusal = if request.namespace.mode() != Mode::Strong {
            "ERR request ids need a strong namespace"
        } else if self.own_shards {
            "ERR request ids do not cover a flush on the listener for cluster clients: nothing was flushed"
        } else {
            let mut replies = self.run_across(&[request], Some((0, id)), written).await;
            return replies.pop().unwrap_or_else(|| Reply::Error(unknown(request.spec)));
        };
        Reply::Error(ErrorReply::new(refusal))
    }

    /// Returns the idempotency records that the groups of the keys of `request` have for `id`.
    async fn read_idempotency_records(
        &self,
        request: &Request<'_>,
        id: &[u8],
    ) -> Result<Vec<Bytes>, ErrorReply> {
        let Request { namespace, spec, args } = *request;
        let Some(shards) = shards_used(namespace, spec, args) else { return Ok(Vec::new()) };
        if namespace.mode() != Mode::Strong {
            return Ok(Vec::new());
        }

        // The request must not wait for a group that has none of its keys.
        let mut left = self.layout().divide(shards);
        left.retain(|group| spec.keys_of(args).any(|key| group.contains(shard_of(namespace, key))));

        let mut records = Vec::new();
        while let Some(group) = left.pop() {
            let work = Work::RecordsOfShards(group.count, Bytes::copy_from_slice(id));
            match self.ask(group, namespace, RetrySafety::Read, &work, None).await {
                // The group has been split meanwhile, so each of its parts is asked.
                ShardResponse::SeveralGroups { .. } => left.extend(self.layout().divide(group)),
                response => match self.read(group.first, response)? {
                    ForwardReply::Page { keys: found, .. } => records.extend(found),
                    answer => return Err(unexpected_reply(&answer)),
                },
            }
        }
        Ok(records)
    }
}
