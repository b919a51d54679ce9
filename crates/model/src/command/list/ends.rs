//! Lists: pushing, popping and moving elements at the ends.

use super::position::elements_from;
use crate::args::Args;
use crate::context::Context;
use crate::effects::Value;
use crate::element::{End, List};
use crate::error::{ErrorReply, Stop};
use crate::event::{Event, EventClasses, KeyChange};
use crate::number::{at_least, count_option};
use crate::packed::{Elements, Packed, Packer, Run};
use crate::reply::Reply;
use crate::value_type::ValueType;
use std::iter::Take;

/// The maximum overhead per element, in bytes, in a list that is stored as a single value.
const LENGTH_BYTES: usize = 3;

/// A key, and the elements that were taken from its list.
type Popped<'r> = (&'r [u8], Vec<Reply>);

impl End {
    pub(super) fn read(word: &[u8]) -> Result<End, ErrorReply> {
        if word.eq_ignore_ascii_case(b"LEFT") {
            Ok(End::Left)
        } else if word.eq_ignore_ascii_case(b"RIGHT") {
            Ok(End::Right)
        } else {
            Err(ErrorReply::syntax())
        }
    }
}

/// Implements `LPUSH` and `RPUSH`, or with `only_present` `LPUSHX` and `RPUSHX`, which do not create a list. Returns
/// the new length.
fn push<'r>(
    context: &mut Context<'_, 'r>,
    args: Args<'r>,
    end: End,
    only_present: bool,
) -> Result<Reply, Stop> {
    let key = args.at(1);
    let elements = args.from(2);

    let list = match context.list(key)? {
        List::Packed(list) => list,
        List::Long(list) => {
            let elements = elements.iter().map(|element| Value::Borrowed(element));
            return Ok(Reply::count(list.push(context, elements, end)?));
        }
    };

    // An absent key is read as an empty packed list, so only this path needs the check.
    if only_present && list.is_empty() {
        return Ok(Reply::Integer(0));
    }

    let bytes =
        elements.iter().fold(list.bytes(), |sum, element| sum.saturating_add(element.len() + LENGTH_BYTES));
    let mut packer = Packer::new(bytes);
    match end {
        End::Left => {
            // Each element is prepended in turn, so the last argument becomes the head.
            for element in elements.iter().rev() {
                packer.push(element);
            }
            packer.run(list.iter().rest());
        }
        End::Right => {
            packer.run(list.iter().rest());
            for element in elements {
                packer.push(element);
            }
        }
    }

    let length = packer.len();
    context.put_collection(key, ValueType::List, packer, list.expires_at())?;
    Ok(Reply::count(length))
}

pub(super) fn lpush<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    push(context, args, End::Left, false)
}

pub(super) fn rpush<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    push(context, args, End::Right, false)
}

pub(super) fn lpushx<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    push(context, args, End::Left, true)
}

pub(super) fn rpushx<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    push(context, args, End::Right, true)
}

/// Splits a list into up to `count` elements at one end, in list order, and the remaining elements.
fn split(list: &Packed, end: End, count: usize) -> (Take<Elements<'_>>, Run<'_>) {
    let count = count.min(list.len());
    match end {
        End::Left => (list.iter().take(count), elements_from(list, count).rest()),
        End::Right => {
            let tail = elements_from(list, list.len() - count);
            (tail.clone().take(count), list.iter().until(&tail))
        }
    }
}

/// Removes up to `count` elements at one end of the list under `key`, and returns them in the order in which a client
/// would have popped them one by one.
fn take<'r>(
    context: &mut Context<'_, 'r>,
    key: &'r [u8],
    list: List<'r>,
    end: End,
    count: usize,
) -> Result<Vec<Reply>, Stop> {
    let mut replies: Vec<Reply> = match list {
        List::Long(list) => list.take(context, end, count)?.into_iter().map(Reply::Bulk).collect(),
        List::Packed(list) => {
            context.room().take_items(count.min(list.len()))?;

            let (taken, others) = split(&list, end, count);
            let replies = taken.map(|element| Reply::Bulk(list.share(element))).collect();
            let mut remaining = Packer::new(list.bytes());
            remaining.run(others);
            context.put_collection(key, ValueType::List, remaining, list.expires_at())?;
            replies
        }
    };

    // So far, the elements are in the order of the list.
    if end == End::Right {
        replies.reverse();
    }
    Ok(replies)
}

/// Implements `LPOP` and `RPOP`: one element without a count, and otherwise an array. `name` is the command name for
/// error messages.
fn pop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>, end: End, name: &str) -> Result<Reply, Stop> {
    let key = args.at(1);
    let count = match args.from(2) {
        [] => None,
        [count] => Some(at_least(0, count, "ERR value is out of range, must be positive")?),
        _ => return Err(ErrorReply::wrong_arity(name).into()),
    };

    match (count, context.list(key)?) {
        (None, list) if list.is_empty() => Ok(Reply::Nil),
        (None, List::Long(list)) => Ok(Reply::Bulk(list.pop(context, end)?)),
        (None, list) => Ok(take(context, key, list, end, 1)?.pop().unwrap_or(Reply::Nil)),
        (Some(_), list) if list.is_empty() => Ok(Reply::NilArray),
        (Some(0), _) => Ok(Reply::Array(Vec::new())),
        (Some(count), list) => Ok(Reply::Array(take(context, key, list, end, count)?)),
    }
}

pub(super) fn lpop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    pop(context, args, End::Left, "lpop")
}

pub(super) fn rpop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    pop(context, args, End::Right, "rpop")
}

/// Parses `numkeys key … LEFT | RIGHT [COUNT count]`.
pub(super) fn parse_several<'r>(words: &'r [&'r [u8]]) -> Result<(&'r [&'r [u8]], End, usize), ErrorReply> {
    let (key_count, words) = words.split_first().ok_or_else(ErrorReply::syntax)?;
    let key_count = at_least(1, key_count, "ERR numkeys should be greater than 0")?;
    let (keys, options) = words.split_at_checked(key_count).ok_or_else(ErrorReply::syntax)?;

    let (end, options) = options.split_first().ok_or_else(ErrorReply::syntax)?;
    let end = End::read(end)?;
    Ok((keys, end, count_option(options)?))
}

/// Takes up to `count` elements from the first list that has any. Returns its key with them.
pub(super) fn pop_from_first_list<'r>(
    context: &mut Context<'_, 'r>,
    keys: &'r [&'r [u8]],
    end: End,
    count: usize,
) -> Result<Option<Popped<'r>>, Stop> {
    for key in keys {
        let list = context.list(key)?;
        if !list.is_empty() {
            return Ok(Some((key, take(context, key, list, end, count)?)));
        }
    }
    Ok(None)
}

pub(super) fn lmpop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let (keys, end, count) = parse_several(args.from(1))?;
    let Some((key, taken)) = pop_from_first_list(context, keys, end, count)? else {
        return Ok(Reply::NilArray);
    };
    Ok(Reply::Array(vec![Reply::bulk(key), Reply::Array(taken)]))
}

/// Moves one element between two lists, or within one list, and returns it, or nil if the source is absent. `ends` are
/// the end of the source and the end of the destination.
pub(super) fn move_between<'r>(
    context: &mut Context<'_, 'r>,
    args: Args<'r>,
    ends: (End, End),
) -> Result<Reply, Stop> {
    let source = args.at(1);
    let destination = args.at(2);
    let (source_end, destination_end) = ends;

    let list = context.list(source)?;
    if list.is_empty() {
        return Ok(Reply::Nil);
    }

    if source != destination {
        // The destination is read first, so that a key of another type fails before anything is taken.
        let target = context.list(destination)?;
        let Some(Reply::Bulk(element)) = take(context, source, list, source_end, 1)?.pop() else {
            return Ok(Reply::Nil);
        };

        match target {
            List::Packed(target) => {
                let longer =
                    pack_with_element(&element, destination_end, target.iter().rest(), target.bytes());
                context.put_collection(destination, ValueType::List, longer, target.expires_at())?;
            }
            List::Long(target) => {
                target.push(context, std::iter::once(Value::Owned(element.clone())), destination_end)?;
            }
        }
        return Ok(Reply::Bulk(element));
    }

    // From here on, the source is also the destination. Taking and pushing at the same end changes nothing.
    let list = match list {
        List::Packed(list) => list,
        List::Long(list) if source_end == destination_end => {
            return Ok(Reply::Bulk(list.end(context, source_end)?));
        }
        List::Long(list) => return Ok(Reply::Bulk(list.rotate(context, source_end)?)),
    };

    let (mut taken, others) = split(&list, source_end, 1);
    let Some(element) = taken.next() else { return Ok(Reply::Nil) };
    let moved = Reply::Bulk(list.share(element));
    if source_end != destination_end && list.len() > 1 {
        let rotated = pack_with_element(element, destination_end, others, list.bytes());
        context.put_collection(source, ValueType::List, rotated, list.expires_at())?;
    }
    Ok(moved)
}

/// Encodes `others`, with `element` added at one end, as a single list value. `bytes` is the size of the list
/// without the element.
fn pack_with_element(element: &[u8], end: End, others: Run<'_>, bytes: usize) -> Packer {
    let mut packer = Packer::new(bytes.saturating_add(element.len() + LENGTH_BYTES));
    match end {
        End::Left => {
            packer.push(element);
            packer.run(others);
        }
        End::Right => {
            packer.run(others);
            packer.push(element);
        }
    }
    packer
}

/// Parses the ends of the source and the destination of `LMOVE` or `BLMOVE`.
pub(super) fn parse_ends(args: Args<'_>) -> Result<(End, End), ErrorReply> {
    Ok((End::read(args.at(3))?, End::read(args.at(4))?))
}

pub(super) fn lmove<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    move_between(context, args, parse_ends(args)?)
}

pub(super) fn rpoplpush<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    move_between(context, args, (End::Right, End::Left))
}

fn pop_event(end: End) -> &'static str {
    if end == End::Left { "lpop" } else { "rpop" }
}

pub(super) fn pop_events(change: &KeyChange<'_>, end: End) -> Vec<Event> {
    change.modified(EventClasses::LIST, pop_event(end))
}

/// Returns the events of `LMPOP` or `BLMPOP`, whose number of keys is word `numkeys`.
pub(super) fn pop_several_events(change: &KeyChange<'_>, numkeys: usize) -> Vec<Event> {
    parse_several(change.args.from(numkeys)).map(|(_, end, _)| pop_events(change, end)).unwrap_or_default()
}

pub(super) fn lmove_events(change: &KeyChange<'_>) -> Vec<Event> {
    parse_ends(change.args).map(|(from, to)| move_events(change, from, to)).unwrap_or_default()
}

pub(super) fn rpoplpush_events(change: &KeyChange<'_>) -> Vec<Event> {
    move_events(change, End::Right, End::Left)
}

/// Returns the keyspace events of a move between lists for one changed key: the pop for the source, the push for the
/// destination, or the push and then the pop if they are the same key.
fn move_events(change: &KeyChange<'_>, from: End, to: End) -> Vec<Event> {
    let source = change.args.at(1);
    let destination = change.args.at(2);
    if change.key != destination {
        return pop_events(change, from);
    }

    let mut events = change.written(EventClasses::LIST, if to == End::Left { "lpush" } else { "rpush" });
    if source == destination {
        events.push((EventClasses::LIST, pop_event(from)));
    }
    events
}
