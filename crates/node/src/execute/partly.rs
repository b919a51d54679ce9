//! The progress of a command that is executed in chunks.

use kvorum_engine::{Durability, Sequence};
use kvorum_model::{CommandSpec, ErrorReply, Publication, Reply};

/// A partially executed command. Its connection keeps this state until the command has a reply.
pub(crate) struct Partly {
    /// The number of words processed, including the command name.
    pub(super) words: usize,
    pub(super) merged: Merged,
    /// The messages to publish with the reply.
    pub(super) messages: Vec<Publication>,
    /// Bytes of the replies so far.
    pub(super) bytes: u64,
    /// The dependencies of the reply so far.
    pub(super) rests_on: (Sequence, Durability),
}

/// The merged reply of the chunks so far.
pub(super) enum Merged {
    Ok,
    Sum(i64),
    List(Vec<Reply>),
}

impl Merged {
    /// Returns how the command's chunks are merged, or `None` if it cannot be split. This follows the command
    /// tips that cluster clients use.
    pub(super) fn of(spec: &CommandSpec) -> Option<Merged> {
        let says = |tip: &str| spec.tips.contains(&tip);
        match (says("request_policy:multi_shard"), says("response_policy:agg_sum")) {
            (true, true) => Some(Merged::Sum(0)),
            (true, false) if says("response_policy:all_succeeded") => Some(Merged::Ok),
            (true, false) => Some(Merged::List(Vec::new())),
            _ => None,
        }
    }

    pub(super) fn add(&mut self, reply: Reply) -> Result<(), ErrorReply> {
        match (self, reply) {
            (Merged::Ok, Reply::Ok) => Ok(()),
            (Merged::Sum(sum), Reply::Integer(more)) => {
                *sum += more;
                Ok(())
            }
            (Merged::List(all), Reply::Array(more)) => {
                all.extend(more);
                Ok(())
            }
            (_, Reply::Error(error)) => Err(error),
            (_, other) => Err(ErrorReply::new(format!("ERR a piece of the command answered {other:?}"))),
        }
    }

    pub(super) fn into_reply(self) -> Reply {
        match self {
            Merged::Ok => Reply::Ok,
            Merged::Sum(sum) => Reply::Integer(sum),
            Merged::List(all) => Reply::Array(all),
        }
    }
}
