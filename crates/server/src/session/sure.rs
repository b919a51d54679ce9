//! Writes whose answer must not get lost with the node that led their shard.
//!
//! If a leader dies before it answers, the node that asked it can't know whether it has executed a write, and must not repeat it. The client is told that the
//! outcome is unknown. For a pop that would be too late: what was popped is nowhere else. The same holds for scripts and transactions, by which queue
//! libraries move their jobs. These get an idempotency key, so that the next leader answers what the first one did.
//!
//! Other writes could be read back, but few programs do: a worker that is told `UNKNOWN` of its heartbeat ends. They get a key as well when they come by
//! themselves, as long as a node has few of them.

use super::{Queue, Session};
use crate::time;
use kvorum_model::{CommandSpec, Run};
use kvorum_node::{Mode, Request};

/// Words of a write that gets a key although it takes nothing: more could be for several shards, and for one of them in several pieces.
const SPARE_WORDS_MAX: usize = 1_000;

/// Commands that answer with what they take away.
const TAKING: [&str; 11] = [
    "lpop",
    "rpop",
    "lmpop",
    "lmove",
    "rpoplpush",
    "spop",
    "zpopmin",
    "zpopmax",
    "zmpop",
    "getdel",
    "xreadgroup",
];

fn is_taking(spec: &CommandSpec) -> bool {
    spec.is_write() && (spec.runs_scripts() || TAKING.contains(&spec.name))
}

impl Session {
    /// Gives requests that another node may execute an idempotency key, if they need one: they can have one if only one of them writes. Answers how many are
    /// to be executed together. Those behind come next: libraries send scripts without waiting for the answers, and each needs a key of its own.
    pub(crate) fn make_sure(&mut self, requests: &[Request<'_>]) -> usize {
        let writes = |at: &usize| requests.get(*at).is_some_and(|request| request.spec.is_write());
        let Some(taking) = requests.iter().position(|request| is_taking(request.spec)) else {
            if let [write] = requests
                && write.spec.is_write()
                && self.has_spare_for(write)
            {
                self.name_by_itself();
            }
            return requests.len();
        };
        let other = (0..requests.len()).filter(|at| *at != taking).find(writes);
        if other.is_some() && !self.shared.request_ids.has_spare(time::now()) {
            return requests.len();
        }
        if other.is_some_and(|other| other < taking) {
            return taking;
        }
        self.name_by_itself();
        other.unwrap_or(requests.len())
    }

    fn has_spare_for(&self, write: &Request<'_>) -> bool {
        let can_have_one = matches!(write.spec.run, Run::Data(_)) && write.namespace.mode() == Mode::Strong;
        can_have_one
            && write.args.len() <= SPARE_WORDS_MAX
            && self.shared.request_ids.has_spare_for_plain(time::now())
    }

    /// The same for a transaction.
    pub(crate) fn make_queue_sure(&mut self, queue: &Queue) {
        let writes = |spec: &CommandSpec| spec.is_write() && matches!(spec.run, Run::Data(_));
        if queue.commands.iter().any(|command| writes(command.spec)) {
            self.name_by_itself();
        }
    }

    /// Names the request, unless the client has.
    fn name_by_itself(&mut self) {
        if self.node.request_id.is_none() {
            self.node.request_id = Some(self.shared.request_ids.make());
        }
    }
}
