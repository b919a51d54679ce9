//! Sets: intersection, union and difference.

use super::super::distinct::Distinct;
use crate::args::Args;
use crate::context::Context;
use crate::element::{Builder, ResultBound, SetMerge, in_reply_order, sort_if_intset};
use crate::error::{Cause, ErrorReply, Stop};
use crate::number::at_least;
use crate::packed::{Packed, Packer};
use crate::reply::{Container, Reply};
use crate::value_type::ValueType;

/// A member, and the set that contains it.
type Found<'s> = (&'s Packed, &'s [u8]);

/// The function that computes a set operation, and which of its input sets, if any, is a superset of the
/// result.
type Combine = (for<'s> fn(&'s [Packed]) -> Vec<Found<'s>>, ResultBound);

const INTERSECTION: Combine = (intersection, ResultBound::Smallest);
const UNION: Combine = (union, ResultBound::None);
const DIFFERENCE: Combine = (difference, ResultBound::First);

/// Reads the relevant members of the sets under `keys`; absent sets are empty. All are in memory at once, so their
/// total size is bounded by the reply limit. `within` says which set, if any, contains the whole result; of a much
/// larger one, only the members that it shares with that set are read.
fn sets(context: &Context<'_, '_>, keys: &[&[u8]], within: ResultBound) -> Result<Vec<Packed>, Stop> {
    let mut bytes = 0u64;
    let bytes_max = context.reply_bytes_max();
    let all = context.operands(keys, &[ValueType::Set], within, &mut |set| {
        bytes = bytes.saturating_add(set.elements.bytes() as u64);
        if bytes > bytes_max {
            let limit = ErrorReply::origin_of_reply_limit(bytes_max);
            let text = format!("ERR the input sets are over the limit of {bytes_max} bytes ({limit})");
            return Err(ErrorReply::new(text).because_of(Cause::TooLarge));
        }
        Ok(())
    })?;
    Ok(all.into_iter().map(|set| set.elements).collect())
}

/// Returns the members that are in all of `sets`, each with the smallest set, whose buffer holds it.
fn intersection(sets: &[Packed]) -> Vec<Found<'_>> {
    let Some(smallest) = sets.iter().min_by_key(|set| set.len()) else { return Vec::new() };
    let candidates = Distinct::of(smallest.iter());

    // For each member of the smallest set, the number of consecutive input sets, from the first on, that
    // contain it.
    let mut found_in = vec![0; candidates.len()];
    for (sets_before, set) in sets.iter().enumerate() {
        let mut is_result_empty = true;
        for member in set.iter() {
            let slot = candidates.place(member).and_then(|place| found_in.get_mut(place));
            if let Some(times) = slot.filter(|times| **times == sets_before) {
                *times += 1;
                is_result_empty = false;
            }
        }
        if is_result_empty {
            return Vec::new();
        }
    }

    let all = candidates.words().zip(found_in).filter(|(_, times)| *times == sets.len());
    all.map(|(member, _)| (smallest, member)).collect()
}

/// Returns each distinct member of `sets` once, with the first set that contains it.
fn union(sets: &[Packed]) -> Vec<Found<'_>> {
    let mut members = Distinct::default();
    let mut all = Vec::new();
    for set in sets {
        for member in set.iter() {
            // A new member gets the next index, and a known one its earlier index.
            if members.insert(member) == all.len() {
                all.push((set, member));
            }
        }
    }
    all
}

/// Returns the members of the first set that are in none of the others, each with that set.
fn difference(sets: &[Packed]) -> Vec<Found<'_>> {
    let Some((first, others)) = sets.split_first() else { return Vec::new() };
    let mut members = Distinct::of(first.iter());
    for member in others.iter().flat_map(Packed::iter) {
        if members.left() == 0 {
            break;
        }
        members.mark_found(member);
    }
    members.missing().map(|(_, member)| (first, member)).collect()
}

/// Implements `SINTER`, `SUNION` and `SDIFF`. A long command merges the sets page by page instead of reading them
/// whole. Long means that it runs on the slow path, because it has exceeded the budget of a network thread.
fn reply(context: &Context<'_, '_>, args: Args<'_>, (combine, within): Combine) -> Result<Reply, Stop> {
    // On both paths, a small set of integers is returned in numerical order, as in Redis.
    if context.is_long() {
        let mut merge = SetMerge::new(context, args.from(1), &[ValueType::Set], within)?;
        let mut result = Packer::unlimited(0);
        let mut room = context.room();
        while let Some(member) = merge.next(context)? {
            room.take(member.name.len())?;
            result.push(&member.name);
        }

        let result = in_reply_order(result.into_packed(None)?)?;
        return Ok(Reply::strings(Container::Set, &result, result.iter().rest()));
    }

    let sets = sets(context, args.from(1), within)?;
    let mut members = combine(&sets);
    sort_if_intset(&mut members, |(_, member)| member);
    Ok(Reply::Set(members.into_iter().map(|(set, member)| Reply::Bulk(set.share(member))).collect()))
}

/// Implements `SINTERSTORE`, `SUNIONSTORE` and `SDIFFSTORE`, and returns the size of the result. An empty result
/// deletes the destination. A long command (one on the slow path) merges the sets page by page instead of reading them
/// whole. `within` says which input, if any, contains the whole result.
fn store<'r>(
    context: &mut Context<'_, 'r>,
    args: Args<'r>,
    (combine, within): Combine,
) -> Result<Reply, Stop> {
    if context.is_long() {
        let mut merge = SetMerge::new(context, args.from(2), &[ValueType::Set], within)?;
        let mut result = Builder::set(args.at(1));
        while let Some(member) = merge.next(context)? {
            result.add(context, (member.name, Vec::new()))?;
        }
        return result.finish(context, None).map(Reply::count);
    }

    let sets = sets(context, args.from(2), within)?;
    let members = combine(&sets);
    if members.is_empty() {
        context.delete_present(args.at(1))?;
    } else {
        let result = Packer::of(members.iter().map(|(_, member)| *member));
        context.put_result(args.at(1), ValueType::Set, result)?;
    }
    Ok(Reply::count(members.len()))
}

pub(super) fn sinter<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    reply(context, args, INTERSECTION)
}

pub(super) fn sunion<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    reply(context, args, UNION)
}

pub(super) fn sdiff<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    reply(context, args, DIFFERENCE)
}

pub(super) fn sinterstore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    store(context, args, INTERSECTION)
}

pub(super) fn sunionstore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    store(context, args, UNION)
}

pub(super) fn sdiffstore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    store(context, args, DIFFERENCE)
}

/// Implements `SINTERCARD`: counts the members of the intersection, up to `LIMIT`. A long command (one on the slow
/// path) merges the sets page by page instead of reading them whole.
pub(super) fn sintercard<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let count = at_least(1, args.at(1), "ERR numkeys should be greater than 0")?;
    let Some((keys, options)) = args.from(2).split_at_checked(count) else {
        return Err(ErrorReply::new("ERR Number of keys can't be greater than number of args").into());
    };
    let limit = intersection_limit(options)?;

    if context.is_long() {
        let merge = SetMerge::new(context, keys, &[ValueType::Set], ResultBound::Smallest)?;
        return merge.count(context, limit).map(Reply::count);
    }

    // Looking up some members of the smallest set may reach the limit cheaply. If it does not, nothing is known yet.
    if context.finds_common_members(keys, &[ValueType::Set], limit)? {
        return Ok(Reply::count(limit));
    }

    let operands = sets(context, keys, ResultBound::Smallest)?;
    let common = intersection(&operands).len();
    Ok(Reply::count(common.min(limit)))
}

/// Parses the options of `SINTERCARD` or `ZINTERCARD`, and returns the maximum number of members to count. `LIMIT 0`,
/// like none at all, means no limit.
pub(crate) fn intersection_limit(mut options: &[&[u8]]) -> Result<usize, ErrorReply> {
    let mut limit = 0;
    while let Some((word, rest)) = options.split_first() {
        let Some((value, rest)) = rest.split_first() else { return Err(ErrorReply::syntax()) };
        if !word.eq_ignore_ascii_case(b"LIMIT") {
            return Err(ErrorReply::syntax());
        }

        limit = at_least(0, value, "ERR LIMIT can't be negative")?;
        options = rest;
    }
    Ok(if limit == 0 { usize::MAX } else { limit })
}
