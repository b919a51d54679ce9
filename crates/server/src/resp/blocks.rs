//! Forwards small `MULTI` blocks and `PUBLISH` together with the data commands around them, so that a pipeline
//! costs one round trip and one commit.
//!
//! Such commands wait among the pending requests under their own names, `MULTI` and `EXEC` included. When they are
//! forwarded, each block becomes [one command](kvorum_model::as_block), and `PUBLISH` stays on this node.

use super::pipeline::Pipeline;
use crate::session::publish;
use kvorum_model::{
    Args, CommandSpec, Invariant, Reply, Run, SessionCommand, as_block, can_be_block, check_channel,
    cross_database_spec, resolve,
};
use kvorum_node::{Interruption, Mode, Node, Request, transaction_replies};

fn is_multi(spec: &CommandSpec) -> bool {
    matches!(spec.run, Run::Session(SessionCommand::Multi))
}

fn is_exec(spec: &CommandSpec) -> bool {
    matches!(spec.run, Run::Session(SessionCommand::Exec))
}

/// Divides pending requests into units: whole blocks (the commands from `MULTI` to `EXEC`) and single commands.
pub(super) fn units<'p, 'r>(mut requests: &'p [Request<'r>]) -> impl Iterator<Item = &'p [Request<'r>]> {
    std::iter::from_fn(move || {
        let is_block = is_multi(requests.first()?.spec);
        let last = if is_block { requests.iter().position(|request| is_exec(request.spec))? } else { 0 };
        requests.split_off(..=last)
    })
}

/// Returns those commands of a block that are forwarded.
fn data_commands<'p, 'r>(
    commands: &'p [Request<'r>],
) -> impl Iterator<Item = (&'static CommandSpec, Args<'r>)> + Clone + 'p {
    commands.iter().filter(|request| !request.spec.is_publish()).map(|request| (request.spec, request.args))
}

/// Executes a request if it is a `PUBLISH`.
fn execute_if_publish(node: &Node, request: &Request<'_>) -> Option<Reply> {
    let Run::Session(command) = request.spec.run else { return None };
    Some(publish(node.pubsub(), command, request.args).unwrap_or_else(Reply::Error))
}

/// Returns whether some of `requests` are not data commands.
pub(super) fn has_deferred(requests: &[Request<'_>]) -> bool {
    requests.iter().any(|request| matches!(request.spec.run, Run::Session(_)))
}

/// Returns `count`, raised so that this many of `requests` do not end within a block (from `MULTI` to `EXEC`).
pub(super) fn whole_blocks(requests: &[Request<'_>], count: usize) -> usize {
    let mut end = 0;
    for unit in units(requests) {
        end += unit.len();
        if end >= count {
            return end;
        }
    }
    count
}

/// The commands that stand for the blocks among some requests.
pub(super) struct Blocks<'r>(Vec<(&'static CommandSpec, Vec<&'r [u8]>)>);

impl<'r> Blocks<'r> {
    pub(super) fn of(requests: &[Request<'r>]) -> Blocks<'r> {
        let block = |unit: &[Request<'r>]| {
            let [_multi, commands @ .., _exec] = unit else { return None };
            Some(as_block(&data_commands(commands)))
        };
        Blocks(units(requests).filter_map(block).collect())
    }

    /// Returns what is forwarded for `requests`: one command for each block (from `MULTI` to `EXEC`), and the other
    /// requests as they are. `PUBLISH` is left out, because this node executes it when the replies arrive. `self` must hold
    /// the blocks of the same `requests`.
    pub(super) fn forwarded<'b>(&'b self, requests: &[Request<'b>]) -> Vec<Request<'b>> {
        let mut blocks = self.0.iter();
        let forwarded = |unit: &[Request<'b>]| match unit {
            [request] => (!request.spec.is_publish()).then_some(*request),
            _ => {
                let (spec, words) = blocks.next()?;
                Some(Request { namespace: unit.first()?.namespace, spec, args: Args::new(words) })
            }
        };
        units(requests).filter_map(forwarded).collect()
    }
}

impl Pipeline {
    /// Returns whether the next commands may wait among the pending requests although they are not data commands.
    /// That requires a plain connection whose commands are all forwarded.
    pub(super) fn may_defer(&self) -> bool {
        let session = &self.session;
        session.shared.node.is_replicated()
            && session.client.endpoint.is_plain_resp()
            && session.namespace.mode() == Mode::Strong
            && session.is_plain()
            && self.refusal.is_none()
            && !session.shared.is_observed()
    }

    /// Returns whether a command is a `PUBLISH` that may wait among the pending requests.
    pub(super) fn defers_publish(&self, spec: &CommandSpec) -> bool {
        spec.is_publish() && self.may_defer()
    }

    /// Adds a block (a transaction from `MULTI` to `EXEC`) to `pending` if `commands` begin with one that is complete,
    /// small and permitted, so that it is forwarded with the data commands around it. Returns the number of its
    /// commands, with `MULTI` and `EXEC`, or else 0.
    pub(super) fn defer_block<'r>(
        &self,
        commands: impl Iterator<Item = Args<'r>>,
        pending: &mut Vec<Request<'r>>,
    ) -> usize {
        if !self.may_defer() {
            return 0;
        }

        let start = pending.len();
        let namespace = self.session.namespace;
        for (index, args) in commands.enumerate() {
            let Ok(spec) = resolve(args) else { break };
            // A block is `MULTI`, then data commands within one database or `PUBLISH`, and then `EXEC`.
            let is_expected = match spec.run {
                Run::Data(_) => index > 0 && cross_database_spec(spec, args).is_none(),
                _ if index == 0 => is_multi(spec),
                _ => is_exec(spec) || spec.is_publish() && check_channel(args.at(1)).is_ok(),
            };
            if !is_expected || !self.session.is_allowed(spec, args) {
                break;
            }

            pending.push(Request { namespace, spec, args });
            if is_exec(spec) {
                let queued = pending.get(start + 1..start + index).expect_or_default();
                if can_be_block(data_commands(queued)) {
                    return index + 1;
                }
                break;
            }
        }

        // There is no such block, so its commands take the ordinary path.
        pending.truncate(start);
        0
    }

    /// Replaces the replies to `forwarded` with one for each of the leading `requests` that they cover, and executes
    /// `PUBLISH`. The commands of a block get their own replies, and its `EXEC` gets `OK` or the block's error. A block
    /// is a transaction from `MULTI` to `EXEC`, which was forwarded as one command. A `PUBLISH` behind a write that has
    /// failed for a temporary reason is refused.
    pub(super) fn spread_replies(&mut self, requests: &[Request<'_>], forwarded: &[Request<'_>]) {
        let node = &self.session.shared.node;
        let forwarded_replies = std::mem::take(&mut self.replies);
        let mut answered = forwarded.iter().zip(forwarded_replies);
        let mut refusal: Option<Interruption> = None;

        for unit in units(requests) {
            if let [request] = unit
                && request.spec.is_publish()
            {
                match &refusal {
                    Some(interruption) => self.replies.push(Reply::Error(interruption.error())),
                    None => self.replies.extend(execute_if_publish(node, request)),
                }
                continue;
            }

            let Some((request, reply)) = answered.next() else { return };
            if refusal.is_none() {
                let request = std::slice::from_ref(request);
                refusal = node.interruption(&self.session.node, request, std::slice::from_ref(&reply));
            }

            let [_multi, commands @ .., _exec] = unit else {
                self.replies.push(reply);
                continue;
            };
            // The `OK` for `MULTI`, and for the commands of a failed block, are placeholders for `gather_replies`.
            let (replies, exec) = match transaction_replies(reply, data_commands(commands).count()) {
                Ok(replies) => {
                    let mut replies = replies.into_iter();
                    let reply = |request| execute_if_publish(node, request).or_else(|| replies.next());
                    (commands.iter().filter_map(reply).collect(), Reply::Ok)
                }
                Err(error) => (vec![Reply::Ok; commands.len()], Reply::Error(error)),
            };
            self.replies.extend([Reply::Ok].into_iter().chain(replies).chain([exec]));
        }
    }
}

/// Turns [spread](Pipeline::spread_replies) replies into those of the protocol: the commands of a block (from `MULTI`
/// to `EXEC`) get `QUEUED`, and `EXEC` has their replies unless it has an error.
pub(super) fn gather_replies(requests: &[Request<'_>], mut replies: &mut [Reply]) {
    for unit in units(requests) {
        let Some(unit_replies) = replies.split_off_mut(..unit.len()) else { return };
        if let [multi, commands @ .., exec] = unit_replies {
            *multi = Reply::Ok;
            let take_reply = |reply: &mut Reply| std::mem::replace(reply, Reply::Simple("QUEUED".into()));
            let results = Reply::Array(commands.iter_mut().map(take_reply).collect());
            if !exec.is_error() {
                *exec = results;
            }
        }
    }
}
