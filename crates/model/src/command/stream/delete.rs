//! Streams: `XDELEX` and `XACKDEL`, which take consumer groups into account when they delete entries.

use super::change::ids;
use super::entries::Stream;
use super::group::Group;
use super::id::StreamId;
use super::references::{Policy, read_by_all};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::number::at_least;
use crate::reply::Reply;

/// The result for one id, with its number in the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    NotFound = -1,
    Deleted = 1,
    StillReferenced = 2,
}

/// Parses the options of `XDELEX` and `XACKDEL`: a policy (`KEEPREF` by default) and `IDS count id …`, in either order.
/// Returns the ids unparsed.
fn options<'r>(mut words: &'r [&'r [u8]]) -> Result<(Policy, &'r [&'r [u8]]), ErrorReply> {
    let mut policy = None;
    let mut ids = None;
    while let [word, rest @ ..] = words {
        match (Policy::named(word), rest) {
            (Some(named), _) if policy.is_none() => {
                policy = Some(named);
                words = rest;
            }
            (None, [count, rest @ ..]) if word.eq_ignore_ascii_case(b"IDS") => {
                let count = at_least(1, count, "ERR Number of IDs must be a positive integer")?;
                let too_few = "ERR The `numids` parameter must match the number of arguments";
                let (listed, rest) = rest.split_at_checked(count).ok_or_else(|| ErrorReply::new(too_few))?;
                ids = Some(listed);
                words = rest;
            }
            _ => return Err(ErrorReply::syntax()),
        }
    }
    Ok((policy.unwrap_or(Policy::KeepRef), ids.ok_or_else(ErrorReply::syntax)?))
}

/// Implements `XDELEX`: deletes stream entries, with a policy for those that consumer groups still refer to. Replies
/// for each id with 1 if the entry was deleted, -1 if it was not found, or 2 if it stays because it is still
/// referenced.
pub(super) fn xdelex<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let stream = Stream::open(context, args.at(1))?;
    let (policy, words) = options(args.from(2))?;
    let Some(stream) = stream else { return Ok(none_found(words.len())) };

    let mut deletion = Deletion::new(context, stream, policy)?;
    let mut replies = Vec::with_capacity(words.len());
    for id in ids(words)? {
        replies.push(Reply::Integer(deletion.delete(context, id)? as i64));
    }

    deletion.save(context)?;
    Ok(Reply::Array(replies))
}

/// Implements `XACKDEL`: acknowledges entries in one consumer group, and then deletes them like `XDELEX`. Replies for
/// each id with 1 if the entry is gone, -1 if it was not pending in the group, or 2 if it stays because it is still
/// referenced.
pub(super) fn xackdel<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let stream = Stream::open(context, args.at(1))?;
    let (policy, words) = options(args.from(3))?;
    let Some(stream) = stream else { return Ok(none_found(words.len())) };
    let Some(mut group) = stream.group(context, args.at(2))? else { return Ok(none_found(words.len())) };

    let mut deletion = Deletion::new(context, stream, policy)?;
    // The command acknowledges in its own copy of the group, which is added back before the groups are saved.
    deletion.groups.retain(|other| other.name != group.name);

    let mut replies = Vec::with_capacity(words.len());
    for id in ids(words)? {
        let outcome = if !deletion.stream.acknowledge(context, &mut group, id)? {
            Outcome::NotFound
        } else if deletion.delete(context, id)? == Outcome::StillReferenced {
            Outcome::StillReferenced
        } else {
            // A pending entry that was deleted earlier counts as deleted too.
            Outcome::Deleted
        };
        replies.push(Reply::Integer(outcome as i64));
    }

    deletion.groups.push(group);
    deletion.save(context)?;
    Ok(Reply::Array(replies))
}

fn none_found(count: usize) -> Reply {
    Reply::Array(vec![Reply::Integer(Outcome::NotFound as i64); count])
}

/// A stream from which a command deletes entries.
struct Deletion<'r> {
    stream: Stream<'r>,
    policy: Policy,
    /// The groups whose pending entries the policy checks or removes.
    groups: Vec<Group>,
    /// The highest id that every group has read. Only `Policy::Acked` uses it.
    read_by_all: StreamId,
    /// The lowest id that the command has deleted.
    lowest_deleted: Option<StreamId>,
}

impl<'r> Deletion<'r> {
    fn new(context: &Context<'_, 'r>, stream: Stream<'r>, policy: Policy) -> Result<Deletion<'r>, Stop> {
        let groups = if policy == Policy::KeepRef { Vec::new() } else { stream.groups(context)? };
        let read_by_all = read_by_all(&groups);
        Ok(Deletion { stream, policy, groups, read_by_all, lowest_deleted: None })
    }

    /// Deletes the stream entry `id`. With `ACKED`, it stays if some group has not yet read or acknowledged it. With
    /// `DELREF`, it is also removed from the pending entries of the groups, even if the stream no longer has it.
    fn delete(&mut self, context: &mut Context<'_, 'r>, id: StreamId) -> Result<Outcome, Stop> {
        if self.policy == Policy::Acked && id > self.read_by_all {
            return Ok(Outcome::StillReferenced);
        }

        // With `KEEPREF`, `groups` is empty, so the second branch only concerns `ACKED`.
        for group in &mut self.groups {
            if self.policy == Policy::DelRef {
                self.stream.acknowledge(context, group, id)?;
            } else if self.stream.pending(context, group, id)?.is_some() {
                return Ok(Outcome::StillReferenced);
            }
        }

        if !self.stream.delete(context, id)? {
            return Ok(Outcome::NotFound);
        }
        self.lowest_deleted = Some(self.lowest_deleted.map_or(id, |lowest| lowest.min(id)));
        Ok(Outcome::Deleted)
    }

    /// Saves the groups and the stream after the deletions, and updates the stream's first id if that entry was
    /// deleted.
    fn save(mut self, context: &mut Context<'_, 'r>) -> Result<(), Stop> {
        for group in self.groups {
            self.stream.save_group(context, group)?;
        }

        if let Some(lowest) = self.lowest_deleted {
            if lowest == self.stream.state.first_id {
                self.stream.update_first_id(context)?;
            }
            context.record_event(self.stream.key, "xdel");
        }

        self.stream.save(context);
        Ok(())
    }
}
