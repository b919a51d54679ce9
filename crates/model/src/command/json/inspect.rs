//! The commands that report a property of each value that a path selects.
//!
//! They differ in their replies for a missing key or value, because those of Redis do.

use super::document::{no_key, no_path, no_path_or, optional_path, parsed, wrong_value_type};
use super::replies;
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::json::{Budget, Json, compact_text, parse};
use crate::number::integer;
use crate::reply::Reply;

/// The outcome of [`inspect`].
enum Found {
    NoKey {
        is_legacy: bool,
    },
    /// A legacy path has selected nothing.
    NoValue,
    /// A legacy path has selected a value that does not have the property.
    OtherType,
    Reply(Reply),
}

/// Applies `property` to the values that the path after the word `key_index` selects, or only to the first for a legacy
/// path (one without `$`). `property` returns `None` for a value of the wrong type, which is nil in an array reply.
fn inspect(
    context: &Context<'_, '_>,
    args: Args<'_>,
    key_index: usize,
    budget: &Budget,
    property: impl Fn(&Json<'_>) -> Result<Option<Reply>, Stop>,
) -> Result<Found, Stop> {
    let key = args.at(key_index);
    let path = optional_path(args, key_index + 1, budget)?;
    let Some(record) = context.document(key)? else { return Ok(Found::NoKey { is_legacy: path.is_legacy }) };

    let root = parsed(key, &record, budget)?;
    let values = path.values(&root, budget)?;
    if path.is_legacy {
        let Some(first) = values.first() else { return Ok(Found::NoValue) };
        return Ok(property(first)?.map_or(Found::OtherType, Found::Reply));
    }

    // Charge the memory and the time for one reply for each value.
    budget.copy(size_of::<Reply>(), values.len())?;
    replies::array(values, |value| Ok(property(value)?.unwrap_or(Reply::Nil))).map(Found::Reply)
}

/// Implements `JSON.TYPE`. In RESP3, the reply is wrapped in one more array.
pub(super) fn type_of<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let name = |value: &Json<'_>| Ok(Some(Reply::text(value.type_name())));
    let reply = match inspect(context, args, 1, &context.json_budget(), name)? {
        Found::Reply(reply) => reply,
        Found::NoKey { .. } | Found::NoValue | Found::OtherType => Reply::Nil,
    };
    Ok(Reply::by_protocol(reply.clone(), Reply::Array(vec![reply])))
}

/// Implements `JSON.STRLEN`: reports the length in bytes of each string that the path selects. The replies for a
/// missing key or value are those of Redis, and depend on whether the path is a legacy one (without `$`).
pub(super) fn strlen<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let length = |value: &Json<'_>| match value {
        Json::String(text) => Ok(Some(Reply::count(text.len()))),
        _ => Ok(None),
    };
    match inspect(context, args, 1, &context.json_budget(), length)? {
        Found::Reply(reply) => Ok(reply),
        Found::NoKey { is_legacy: true } => Ok(Reply::Nil),
        Found::NoKey { is_legacy: false } => Err(no_key()),
        Found::NoValue => Err(no_path()),
        Found::OtherType => Err(wrong_value_type("string")),
    }
}

/// Implements `JSON.ARRLEN`: reports the length of each array that the path selects. The replies for a missing key or
/// value are those of Redis, and depend on whether the path is a legacy one (without `$`).
pub(super) fn arrlen<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let length = |value: &Json<'_>| match value {
        Json::Array(elements) => Ok(Some(Reply::count(elements.len()))),
        _ => Ok(None),
    };
    match inspect(context, args, 1, &context.json_budget(), length)? {
        Found::Reply(reply) => Ok(reply),
        Found::NoKey { is_legacy: true } => Ok(Reply::Nil),
        Found::NoKey { is_legacy: false } => Err(no_key()),
        Found::NoValue => Err(no_path()),
        Found::OtherType => Err(no_path_or("not an array")),
    }
}

/// Implements `JSON.OBJLEN`: reports the number of members of each object that the path selects. The replies for a
/// missing key or value are those of Redis, and depend on whether the path is a legacy one (without `$`).
pub(super) fn objlen<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let length = |value: &Json<'_>| match value {
        Json::Object(members) => Ok(Some(Reply::count(members.len()))),
        _ => Ok(None),
    };
    match inspect(context, args, 1, &context.json_budget(), length)? {
        Found::Reply(reply) => Ok(reply),
        Found::NoKey { is_legacy: true } | Found::NoValue => Ok(Reply::Nil),
        Found::NoKey { is_legacy: false } => Err(no_path_or("not an object")),
        Found::OtherType => Err(wrong_value_type("object")),
    }
}

/// Implements `JSON.OBJKEYS`: reports the member names of each object that the path selects. The replies for a missing
/// key or value are those of Redis, and depend on whether the path is a legacy one (without `$`).
pub(super) fn objkeys<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let budget = &context.json_budget();
    let names = |value: &Json<'_>| match value {
        Json::Object(members) => replies::array(members, |(name, _)| replies::string(name, budget)).map(Some),
        _ => Ok(None),
    };
    match inspect(context, args, 1, budget, names)? {
        Found::Reply(reply) => Ok(reply),
        Found::NoKey { is_legacy: true } | Found::NoValue => Ok(Reply::Nil),
        Found::NoKey { is_legacy: false } => Err(no_key()),
        Found::OtherType => Err(no_path_or("not an object")),
    }
}

pub(super) fn resp<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let budget = &context.json_budget();
    match inspect(context, args, 1, budget, |value| replies::tagged(value, budget).map(Some))? {
        Found::Reply(reply) => Ok(reply),
        Found::NoKey { .. } => Ok(Reply::Nil),
        Found::NoValue | Found::OtherType => Err(no_path()),
    }
}

/// Implements `JSON.DEBUG MEMORY`, which reports the length of each selected value's compact text.
pub(super) fn memory<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let budget = &context.json_budget();
    let size = |value: &Json<'_>| Ok(Some(Reply::count(compact_text(value, 0, budget)?.len())));
    match inspect(context, args, 2, budget, size)? {
        Found::Reply(reply) => Ok(reply),
        Found::NoKey { is_legacy: true } => Ok(Reply::Integer(0)),
        Found::NoKey { is_legacy: false } => Ok(Reply::Array(Vec::new())),
        Found::NoValue | Found::OtherType => Err(no_path()),
    }
}

/// Implements `JSON.ARRINDEX key path value [start [stop]]`: reports for each selected array the index of the first
/// element that equals the value, or -1. `stop` is excluded, and 0 stands for the end.
pub(super) fn arrindex<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    if args.len() > 6 {
        return Err(ErrorReply::wrong_arity("json.arrindex").into());
    }
    let budget = &context.json_budget();
    let start = args.get(4).map_or(Ok(0), integer)?;
    let stop = args.get(5).map_or(Ok(0), integer)?;
    let wanted = parse(args.at(3), budget)?;
    // Each comparison is charged to the budget by the size of the wanted value.
    let steps_per_element = wanted.memory_bytes() / size_of::<Json<'_>>();

    let find_index = |value: &Json<'_>| {
        let Json::Array(elements) = value else { return Ok(None) };
        for index in searched_range(start, stop, elements.len()) {
            budget.step(steps_per_element)?;
            if elements[index].equals(&wanted, |number, other_number| number == other_number) {
                return Ok(Some(Reply::count(index)));
            }
        }
        Ok(Some(Reply::Integer(-1)))
    };
    match inspect(context, args, 1, budget, find_index)? {
        Found::Reply(reply) => Ok(reply),
        Found::NoKey { .. } | Found::NoValue => Err(no_path()),
        Found::OtherType => Err(wrong_value_type("array")),
    }
}

/// Returns the indexes that `JSON.ARRINDEX` examines. `stop` is excluded, and 0 stands for the end.
fn searched_range(start: i64, stop: i64, length: usize) -> std::ops::Range<usize> {
    let distance = usize::try_from(stop.unsigned_abs()).unwrap_or(usize::MAX);
    let end = if stop > 0 { distance.min(length) } else { length.saturating_sub(distance) };
    super::nearest_index(start, length)..end
}
