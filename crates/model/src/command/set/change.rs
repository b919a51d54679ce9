//! Sets: adding and removing members.

use super::super::distinct::{Distinct, without};
use crate::args::Args;
use crate::context::Context;
use crate::element::{ByName, Part};
use crate::error::Stop;
use crate::event::{Event, EventClasses, KeyChange};
use crate::packed::{Packed, Packer};
use crate::reply::Reply;
use crate::value_type::ValueType;

/// The estimated overhead of a short packed element, in bytes.
const LENGTH_BYTES: usize = 2;

/// Adds members to the set under `key`, and returns how many are new. `set` is the whole set, or the part of it with
/// these members. Nothing is written if none is new.
fn add<'r>(
    context: &mut Context<'_, 'r>,
    key: &'r [u8],
    set: &Packed,
    members: &[&[u8]],
) -> Result<usize, Stop> {
    let mut members = Distinct::of(members.iter().copied());
    for member in set.iter() {
        if members.left() == 0 {
            break;
        }
        members.mark_found(member);
    }

    if members.left() == 0 {
        return Ok(0);
    }

    let lengths = members.missing().map(|(_, member)| member.len().saturating_add(LENGTH_BYTES));
    let mut packer = Packer::new(lengths.fold(set.bytes(), usize::saturating_add));
    packer.run(set.iter().rest());
    for (_, member) in members.missing() {
        packer.push(member);
    }
    context.put_collection(key, ValueType::Set, packer, set.expires_at())?;
    Ok(members.left())
}

/// Removes members and returns how many of them existed.
fn remove<'r>(
    context: &mut Context<'_, 'r>,
    key: &'r [u8],
    set: &Packed,
    members: &[&[u8]],
) -> Result<usize, Stop> {
    let mut members = Distinct::of(members.iter().copied());
    if let Some(rest) = without(set, 1, |member| members.mark_found(member).is_some()) {
        context.put_collection(key, ValueType::Set, rest, set.expires_at())?;
    }
    Ok(members.len() - members.left())
}

pub(super) fn sadd<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let members = args.from(2);

    let added = match context.by_name(key, ValueType::Set, members.iter().copied())? {
        ByName::Packed(set) => add(context, key, &set, members),
        ByName::Expanded(set) => set.add(context, members.iter().map(|member| (*member, &[][..]))),
    };
    added.map(Reply::count)
}

pub(super) fn srem<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let set = context.part(args.at(1), ValueType::Set, &Part::Named(args.from(2)))?;
    remove(context, args.at(1), &set, args.from(2)).map(Reply::count)
}

/// Implements `SMOVE`: moves a member to another set and replies with 1, or replies with 0 if the source does not have
/// it. Of a large set, only that member is read.
pub(super) fn smove<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let from = args.at(1);
    let to = args.at(2);
    let member = args.from(3);
    // As in Redis, the type of the destination is not checked if the source is absent.
    if context.meta(from)?.is_none() {
        return Ok(Reply::Integer(0));
    }

    let source = context.part(from, ValueType::Set, &Part::Named(member))?;
    let destination = context.part(to, ValueType::Set, &Part::Named(member))?;
    if from == to {
        return Ok(Reply::Integer(i64::from(source.iter().any(|candidate| candidate == args.at(3)))));
    }

    let moved = remove(context, from, &source, member)?;
    if moved > 0 {
        add(context, to, &destination, member)?;
    }
    Ok(Reply::count(moved))
}

pub(super) fn smove_events(change: &KeyChange<'_>) -> Vec<Event> {
    change.modified(EventClasses::SET, if change.key == change.args.at(1) { "srem" } else { "sadd" })
}
