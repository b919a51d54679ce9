//! A copy of a command, script or transaction, with all that its runs need to know about its request.

use crate::base::owned_requests::OwnedRequests;
use crate::base::request::TransactionMode;
use kvorum_catalog::{NamespaceId, ShardRange};
use kvorum_model::{CommandSpec, script_words};
use xxhash_rust::xxh3::xxh3_64;

#[derive(Debug)]
pub struct LongUnit {
    pub(super) requests: OwnedRequests,
    /// `None` for a single command or script.
    pub(super) transaction: Option<TransactionMode>,
    /// The shards that the unit can reach in each of its namespaces.
    pub(super) shards: Vec<ShardRange>,
    /// The databases that `FLUSHALL` clears, if the unit has that command.
    pub(super) databases: Vec<NamespaceId>,
    /// Whether the unit runs at the leader of a replica group.
    pub(super) is_replicated: bool,
    /// Whether the unit has left the latches for disk reads or holds, and not for the amount of its work.
    pub(super) may_be_brief: bool,
    /// The value from which the seeds of the commands derive.
    pub(super) seed: u64,
}

impl LongUnit {
    pub(super) fn may_write(&self) -> bool {
        self.requests.specs().any(CommandSpec::is_write)
    }

    /// Identifies the first script of the unit.
    pub(super) fn script_hash(&self) -> Option<u64> {
        self.requests.with_requests(|requests| {
            let script = requests.iter().find(|request| request.spec.runs_scripts())?;
            script_words(script.args).first().map(|name| xxh3_64(name))
        })
    }

    pub(super) fn reaches(&self, shards: ShardRange) -> bool {
        self.shards.iter().any(|own| own.covers(shards))
    }
}
