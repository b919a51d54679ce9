//! Automatic idempotency keys for writes that another node executes.
//!
//! If a leader dies before it replies, the forwarding node cannot know whether the write was executed,
//! and reports an unknown outcome. A popped element would then be lost, and so would a job that a queue
//! library moves with a script or a transaction. With an idempotency key the request can be repeated, and
//! the next leader returns the original reply.
//!
//! The result of other writes could be read back, but few programs do that: a worker exits when its
//! heartbeat returns `UNKNOWN`. They get a key too if they are not pipelined and their rate is low.

use crate::request_ids::RequestIds;
use crate::time;
use kvorum_model::{CommandSpec, Run};
use kvorum_node::{Mode, Request, Session};

/// The most arguments of a plain write that gets a key. A longer one might be split within a shard.
const PLAIN_WORDS_MAX: usize = 1_000;

/// Commands whose reply is the only copy of the data that they remove.
const TAKING: [&str; 12] = [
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
    "hgetdel",
    "xreadgroup",
];

fn is_taking(request: &Request<'_>) -> bool {
    let spec = request.spec;
    spec.is_write() && (spec.runs_scripts() || TAKING.contains(&spec.name))
}

impl RequestIds {
    /// Gives `session` a key if `requests` need one, and returns how many of them to forward together.
    /// A key covers one write, so a pipeline of pops or scripts is forwarded in parts.
    pub(crate) fn assign(&self, session: &mut Session, requests: &[Request<'_>]) -> usize {
        let writes = |at: &usize| requests.get(*at).is_some_and(|request| request.spec.is_write());
        let Some(taking) = requests.iter().position(is_taking) else {
            if let [write] = requests
                && write.spec.is_write()
                && self.has_spare_for(write)
            {
                self.assign_if_unset(session);
            }
            return requests.len();
        };
        let other = (0..requests.len()).filter(|at| *at != taking).find(writes);
        if other.is_some() && !self.has_spare(time::now()) {
            return requests.len();
        }
        if other.is_some_and(|other| other < taking) {
            return taking;
        }
        self.assign_if_unset(session);
        other.unwrap_or(requests.len())
    }

    /// Gives `session` a key if the transaction of these commands writes.
    pub(crate) fn assign_to_transaction<'s>(
        &self,
        session: &mut Session,
        mut commands: impl Iterator<Item = &'s CommandSpec>,
    ) {
        if commands.any(|spec| spec.is_write() && matches!(spec.run, Run::Data(_))) {
            self.assign_if_unset(session);
        }
    }

    fn has_spare_for(&self, write: &Request<'_>) -> bool {
        let can_have_one = matches!(write.spec.run, Run::Data(_)) && write.namespace.mode() == Mode::Strong;
        can_have_one && write.args.len() <= PLAIN_WORDS_MAX && self.has_spare_for_plain(time::now())
    }

    /// A key that the client has chosen takes precedence.
    fn assign_if_unset(&self, session: &mut Session) {
        session.request_id.get_or_insert_with(|| self.make());
    }
}
