//! The progress of a command that is executed in chunks.

use kvorum_engine::{Durability, Sequence};
use kvorum_model::{CommandSpec, ErrorReply, Publication, Reply};

/// A partially executed command. Its connection keeps this state until the command has a reply.
pub(crate) struct ChunkProgress {
    /// The number of words processed, including the command name.
    pub(crate) words: usize,
    pub(crate) merged: Merged,
    /// The messages to publish with the reply.
    pub(crate) messages: Vec<Publication>,
    /// The total size in bytes of the replies to the chunks executed so far.
    pub(crate) bytes: u64,
    /// The log sequence that the chunks so far depend on, and the durability that it must reach before the
    /// reply is sent.
    pub(crate) depends_on: (Sequence, Durability),
}

/// The merged reply of the chunks so far.
pub(crate) enum Merged {
    Ok,
    Sum(i64),
    List(Vec<Reply>),
}

impl Merged {
    /// Returns how the command's chunks are merged, or `None` if it cannot be split. This follows the command
    /// tips that cluster clients use.
    pub(crate) fn of(spec: &CommandSpec) -> Option<Merged> {
        let has_tip = |tip: &str| spec.tips.contains(&tip);
        if !has_tip("request_policy:multi_shard") {
            return None;
        }

        if has_tip("response_policy:agg_sum") {
            Some(Merged::Sum(0))
        } else if has_tip("response_policy:all_succeeded") {
            Some(Merged::Ok)
        } else {
            Some(Merged::List(Vec::new()))
        }
    }

    /// Merges the reply to one chunk into that of the whole command. Fails if it is an error or of another kind.
    pub(crate) fn add(&mut self, reply: Reply) -> Result<(), ErrorReply> {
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
            (_, other) => Err(ErrorReply::new(format!("ERR a chunk of the command returned {other:?}"))),
        }
    }

    pub(crate) fn into_reply(self) -> Reply {
        match self {
            Merged::Ok => Reply::Ok,
            Merged::Sum(sum) => Reply::Integer(sum),
            Merged::List(all) => Reply::Array(all),
        }
    }
}
