//! The fast path for string reads on the leader of their group. As on a standalone node, the values go from the
//! trees into the connection's output without the latch.
//!
//! The replies are valid if the replica led the same epoch before and after the reads, so that nothing was
//! retracted in between, if a quorum confirms that epoch afterwards, and if the entries that were read are
//! committed. All connections that are ready on a thread share that confirmation.

use super::leader_executor::{LeaderExecutor, NotExecuted};
use crate::node::Node;
use crate::runtime::now;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::words::ReadMode;
use kvorum_catalog::{NamespaceId, ShardId, ShardRange, has_test_mutation, reach};
use kvorum_execute::counters::ExecutionPath;
use kvorum_execute::leader::{BufferedStrings, Ops, ReadDependencies, read_into_buffer};
use kvorum_execute::standalone::{StringEncoding, StringsRead};
use kvorum_execute::{Request, Session};
use kvorum_replica::{ShardReplica, Trees};
use kvorum_sync::{Epoch, OpId};

/// The time after which unconfirmed reads take the general path, which has its own timeout.
const CONFIRMED_WITHIN_MS: u64 = 250;

/// The state of a leader before the reads.
struct Leadership {
    namespace: NamespaceId,
    shards: ShardRange,
    trees: Trees,
    /// The epoch, and the number of transactions across groups that have been prepared in it.
    epoch: (Epoch, u64),
    committed: OpId,
    time_ms: u64,
}

impl Node {
    /// Like [`Node::read_strings`], for requests that all read a string in one replica group that this node leads.
    /// Encodes the values into `buffer` without the latch, and then waits until the leadership and the uncommitted
    /// entries that were read are confirmed.
    ///
    /// The replies may be sent when this returns. If it serves no request, `buffer` is unchanged.
    pub async fn read_strings_as_leader(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        buffer: &mut Vec<u8>,
        form: &StringEncoding,
    ) -> StringsRead {
        let Some(Leadership { namespace, shards, trees, epoch, committed, time_ms }) =
            self.leadership(session, requests)
        else {
            return StringsRead::default();
        };

        let local = &self.inner.local;
        let tree_of = |key: &[u8]| {
            let offset = shards.offset(shard_of(namespace, key))?;
            let tree = trees.as_slice().get(usize::from(offset))?;
            // `mutation` plants a bug, only in tests.
            if local.mutation.is(ExecutionPath::LeaderRead) { None } else { Some(tree) }
        };

        let start = buffer.len();
        let mut pending = Ops::new();
        let time_ms =
            if has_test_mutation!("leader-read-by-own-clock") { self.inner.time.now() } else { time_ms };
        reach!("read/leadership-checked");

        // A key that a clear has deleted is found as a tombstone with the version of that clear.
        let BufferedStrings { lengths, found, is_full } =
            read_into_buffer(local, requests, tree_of, time_ms, buffer, form, |entry| {
                let op = OpId::from_version(entry.version);
                if op > committed {
                    pending.push(op);
                }
            });
        if has_test_mutation!("leader-read-ignores-pending") {
            pending.clear();
        }

        // If one request needs the general path, all of them take it, and so need only one quorum round.
        let is_complete = lengths.len() == requests.len() || is_full;
        let read_at = now();
        let rounds = &self.inner.batcher.read_rounds;
        let is_confirmed = is_complete
            && rounds.join(self, (namespace, shards.first, epoch), pending, confirm).await.is_ok();
        if !is_confirmed {
            buffer.truncate(start);
            return StringsRead::default();
        }

        reach!("path/leader-read");
        self.count_for_leader(session, requests.get(..lengths.len()).unwrap_or(requests), None);
        session.waits.committed(read_at, 0);
        local.note_plain_reads(namespace, requests.iter().map(Request::command), &lengths, time_ms);
        StringsRead { answered: lengths.len(), found, commit: None }
    }

    /// Returns the state of this node's replica for reading strings without its latch. Returns `None` unless all
    /// requests read a string, not in the stale mode, in one group that this node leads and that has no unresolved
    /// prepared transaction.
    fn leadership(&self, session: &Session, requests: &[Request<'_>]) -> Option<Leadership> {
        let first = requests.first()?;
        let namespace = first.namespace;
        if self.inner.for_plain_reads(namespace).is_none() || session.has_partial_replies() {
            return None;
        }

        let shard = |request: &Request<'_>| shard_of(namespace, request.args.at(1));
        let leadership = self.inner.namespaces.read_replica(shard(first), |replica| {
            let epoch = settled_epoch(replica)?;
            let committed = replica.commit_index();
            let time_ms = replica.time_ms(self.inner.time.now());
            let shards = replica.group().shards;
            let trees = replica.trees().clone();
            Some(Leadership { namespace, shards, trees, epoch, committed, time_ms })
        })??;

        let has_all_keys =
            leadership.shards.count == namespace.shards() || has_test_mutation!("leader-read-of-other-group");
        let is_string_read_in_group = |request: &Request<'_>| {
            (request.spec.reads_string || has_test_mutation!("leader-read-of-any-command"))
                && request.namespace == namespace
                && (has_all_keys || leadership.shards.contains(shard(request)))
        };
        let is_eligible = self.read_mode(session, namespace) != ReadMode::Stale
            && requests.iter().all(is_string_read_in_group);
        is_eligible.then_some(leadership)
    }
}

/// Confirms the string reads of several connections at once: this node must still lead in `epoch`, and the `pending`
/// log items that each has read must be committed. Returns one unit value for each connection if so, and otherwise an
/// empty list. The second part of `epoch` is the number of prepared transactions across groups, which must not have
/// changed either.
async fn confirm(
    node: Node,
    (namespace, shard, epoch): (NamespaceId, ShardId, (Epoch, u64)),
    pending: Vec<Ops>,
) -> Vec<()> {
    let Some(leader) = LeaderExecutor::shared(&node, namespace, shard, CONFIRMED_WITHIN_MS) else {
        return Vec::new();
    };

    let mut ops: Ops = pending.iter().flatten().copied().collect();
    if ops.is_empty() && has_test_mutation!("leader-read-not-confirmed") {
        return vec![(); pending.len()];
    }

    ops.sort_unstable();
    ops.dedup();
    let dependencies = ReadDependencies { wanted: true, ops, ..ReadDependencies::default() };
    let submitted = leader.cluster.with_outbound_data(|| {
        leader.at_leader_unthrottled(|replica, pending_reads, batch_context, out| {
            // A split or merge also begins a higher epoch.
            if settled_epoch(replica) != Some(epoch) {
                return Err(NotExecuted::NotLeader(None));
            }
            Ok(leader.submit_reads(replica, pending_reads, dependencies, batch_context, out))
        })
    });
    let Ok(in_flight) = submitted else { return Vec::new() };

    if leader.settle(in_flight).await.are_reads_confirmed() { vec![(); pending.len()] } else { Vec::new() }
}

/// Returns [`Leadership::epoch`], or `None` if the trees may lack the writes of a committed transaction.
fn settled_epoch(replica: &ShardReplica) -> Option<(Epoch, u64)> {
    if has_test_mutation!("leader-read-ignores-prepared") {
        return Some((replica.next_op()?.epoch(), 0));
    }
    Some((replica.next_op()?.epoch(), replica.transactions()?.settled_prepares()?))
}
