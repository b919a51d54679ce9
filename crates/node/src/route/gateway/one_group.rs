//! The short route for a pipeline whose keys are all in one replica group. Nothing needs to be split or merged,
//! and the first attempt nearly always succeeds. Otherwise the router continues from its outcome.

use super::layout::Layout;
use super::layout::shards_used;
use super::router::{FirstAttempt, Router};
use crate::node::Node;
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply};
use crate::runtime::{Cluster, now};
use kvorum_catalog::words::ReadMode;
use kvorum_catalog::{Mode, ShardId};
use kvorum_execute::limits::ATOMIC_KEYS_MAX;
use kvorum_execute::namespaces::ReplicationMode;
use kvorum_execute::{Request, Session};
use kvorum_model::{Reply, Run};
use kvorum_sync::StoreId;
use std::sync::Arc;

/// The maximum size of a pipeline on this route.
const BYTES_MAX: usize = 128 << 10;

/// The group and the leader to which all requests of a pipeline go.
pub(crate) struct ShortRoute {
    layout: Layout,
    shard: ShardId,
    leader: StoreId,
}

impl Node {
    /// Returns the route if the router would send all `requests` unchanged to one leader: they are data commands with
    /// keys, and no scripts, all in one replica group of a replicated strong namespace, small in total, and not for a
    /// follower.
    pub(crate) fn short_route(
        &self,
        cluster: &Cluster,
        session: &Session,
        requests: &[Request<'_>],
    ) -> Option<ShortRoute> {
        let first @ &Request { namespace, .. } = requests.first()?;
        let is_replicated = namespace.mode() == Mode::Strong
            && cluster.standalone.replication_mode() == ReplicationMode::Replicated;
        if !is_replicated
            || session.request_id.is_some()
            || session.has_partial_replies()
            || !self.has(namespace)
        {
            return None;
        }

        let map = cluster.control.map();
        // If one group has the whole namespace, no key has to be hashed. Otherwise the first request chooses the group.
        let (group, row) = match map.group_of(ShardId { namespace: namespace.id(), index: 0 })? {
            whole @ (shards, _) if shards.count == namespace.shards() => whole,
            _ => map.group_of(shards_used(namespace, first.spec, first.args)?.first)?,
        };
        let (_, leader) = row.manager()?;

        let mut writes = false;
        let mut words = 0;
        let mut bytes = 0;
        for Request { namespace: request_namespace, spec, args } in requests {
            let has_key =
                spec.reads_string || spec.writes_string.is_some() || spec.keys_of(*args).next().is_some();
            if *request_namespace != namespace
                || !matches!(spec.run, Run::Data(_))
                || spec.runs_scripts()
                || !has_key
            {
                return None;
            }
            // A command that makes keys from patterns, such as `SORT`, may use any group.
            if group.count < namespace.shards()
                && (spec.makes_keys(*args) || !group.covers(shards_used(namespace, spec, *args)?))
            {
                return None;
            }

            writes = writes || spec.is_write();
            words += args.len();
            bytes += args.words().iter().map(|word| word.len()).sum::<usize>();
        }

        let is_for_leader = writes || self.read_mode(session, namespace) == ReadMode::Leader;
        let is_small = words <= ATOMIC_KEYS_MAX && bytes <= BYTES_MAX;
        (is_for_leader && is_small).then(|| ShortRoute { layout: Layout(map), shard: group.first, leader })
    }

    /// Sends the requests once. Returns their replies if all have one, and otherwise the outcome of this attempt.
    pub(crate) async fn try_short_route(
        &self,
        cluster: &Arc<Cluster>,
        route: ShortRoute,
        session: &mut Session,
        requests: &[Request<'_>],
    ) -> Result<Vec<Reply>, FirstAttempt> {
        let ShortRoute { shard, leader, .. } = route;
        let lost_answer = &*session.lost_answer;
        let waits = &*session.waits;
        let router = Router { node: self, cluster, own_shards: false, lost_answer, waits };

        let attempt = router.begin_attempt(
            leader,
            shard,
            requests.iter().map(Request::command),
            session.expects_short_replies,
        );
        let tried = router.finish_attempt(attempt, now()).await;

        let is_reply = |outcome: &CommandOutcome| matches!(outcome, CommandOutcome::Reply(_));
        match tried {
            Ok(ForwardReply::CommandOutcome { all, last })
                if all.len() == requests.len() && all.iter().all(is_reply) =>
            {
                // `last` is the highest version that the requests have written, for `WAIT`. A leader's data is not
                // stale.
                session.written.note(shard, last);
                session.age_ms = 0;
                let reply =
                    |outcome| if let CommandOutcome::Reply(reply) = outcome { Some(reply) } else { None };
                Ok(all.into_iter().filter_map(reply).collect())
            }
            tried => Err((route.layout, tried)),
        }
    }
}
