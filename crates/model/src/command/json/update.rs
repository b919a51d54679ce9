//! The commands that change numbers, booleans, strings or arrays in place.

use super::document::{no_key, no_path_or, parsed, wrong_value_type};
use super::nearest_index;
use super::replies::{self, Format};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::json::{Arithmetic, Budget, Json, Layout, Number, Path, Place, parse};
use crate::number::integer;
use crate::reply::Reply;
use crate::view::Record;
use std::cmp::{Ordering, Reverse};

/// The number of elements of an array that are moved in the time of one step.
const MOVES_PER_STEP: usize = 8;

/// Which of several changed values the reply to a legacy path describes.
#[derive(Clone, Copy)]
enum Reported {
    /// The last one that the path has selected.
    LastSelected,
    /// The last one in the order in which Redis changes arrays whose elements move: see [`order_of_moves`].
    LastMoved,
}

/// The results of a change for the selected values. A value of another type has none.
struct Results<T> {
    all: Vec<Option<T>>,
    /// The index of the result for a legacy path.
    reported: Option<usize>,
}

impl Results<Reply> {
    /// Returns the reply to `path`. `problem` completes the error for a legacy path without a result.
    fn into_reply(mut self, path: &Path<'_>, problem: &str) -> Result<Reply, Stop> {
        if path.is_legacy {
            return self.reported.and_then(|index| self.all[index].take()).ok_or_else(|| no_path_or(problem));
        }
        Ok(Reply::Array(self.all.into_iter().map(|result| result.unwrap_or(Reply::Nil)).collect()))
    }
}

/// A document that a command is about to change.
struct Update<'u, 'r> {
    key: &'r [u8],
    record: &'u Record,
    path: &'u Path<'r>,
    budget: &'u Budget,
}

impl<'u, 'r> Update<'u, 'r> {
    /// Applies `change` to each value that the path selects. `change` returns `None` for a value of the wrong type, and
    /// the document is stored unless it does so for all. `reported` chooses the one result that a legacy path (one
    /// without `$`) replies with: the last in the order of selection (`LastSelected`), or in the order in which Redis
    /// changes arrays whose elements move (`LastMoved`).
    fn apply<T>(
        &self,
        context: &mut Context<'_, 'r>,
        reported: Reported,
        mut change: impl FnMut(&mut Json<'u>) -> Result<Option<T>, Stop>,
    ) -> Result<Results<T>, Stop> {
        let mut root = parsed(self.key, self.record, self.budget)?;
        let places = self.path.places(&root, self.budget)?;
        // Charge the memory and the time for the results.
        self.budget.copy(2 * size_of::<Reply>(), places.len())?;

        // A change can move the values within its own, so the deeper places come first.
        let mut order = Vec::from_iter(0..places.len());
        order.sort_by_key(|index| Reverse(places[*index].len()));
        // The order of Redis depends on the names of members, so it is computed before the document changes.
        let indexes_by_moves = match reported {
            Reported::LastMoved if self.path.is_legacy => Some(indexes_in_order_of_moves(&root, &places)),
            _ => None,
        };

        let mut all = Vec::from_iter(places.iter().map(|_| None));
        for index in order {
            if let Some(value) = root.at_mut(&places[index]) {
                all[index] = change(value)?;
            }
        }

        let reported_index = match indexes_by_moves {
            Some(indexes) => indexes.into_iter().rfind(|index| all[*index].is_some()),
            None => all.iter().rposition(Option::is_some),
        };
        if reported_index.is_some() {
            context.replace_document(self.key, self.record, &root, self.budget)?;
        }
        Ok(Results { all, reported: reported_index })
    }
}

/// Returns the indexes of `places`, sorted by [`order_of_moves`].
fn indexes_in_order_of_moves(root: &Json<'_>, places: &[Place]) -> Vec<usize> {
    let mut indexes = Vec::from_iter(0..places.len());
    indexes.sort_by(|one, other| order_of_moves(root, &places[*one], &places[*other]));
    indexes
}

/// Compares two places (lists of child indexes) by the order in which Redis changes arrays whose elements move: inner
/// values before outer ones, elements from the last to the first, and members by their names.
fn order_of_moves(root: &Json<'_>, one: &[usize], other: &[usize]) -> Ordering {
    let common = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    let (Some(one_index), Some(other_index)) = (one.get(common), other.get(common)) else {
        return other.len().cmp(&one.len());
    };
    let name = |index: usize| root.at(&one[..common]).and_then(|parent| parent.name_at(index));
    name(*one_index).cmp(&name(*other_index)).then(other_index.cmp(one_index))
}

pub(super) fn numincrby<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    calculate(context, args, Arithmetic::Add)
}

pub(super) fn nummultby<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    calculate(context, args, Arithmetic::Multiply)
}

pub(super) fn numpowby<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    calculate(context, args, Arithmetic::Power)
}

/// Implements `JSON.NUMINCRBY`, `JSON.NUMMULTBY` and `JSON.NUMPOWBY`. The reply has the new numbers, as JSON text in
/// RESP2 and as an array in RESP3.
fn calculate<'r>(
    context: &mut Context<'_, 'r>,
    args: Args<'r>,
    arithmetic: Arithmetic,
) -> Result<Reply, Stop> {
    let key = args.at(1);
    let budget = &context.json_budget();
    let path = &Path::parse(args.at(2), budget)?;
    let record = &context.document(key)?.ok_or_else(no_key)?;
    let Json::Number(operand) = parse(args.at(3), budget)? else {
        return Err(ErrorReply::new("ERR bad input number").into());
    };

    let results = Update { key, record, path, budget }.apply(context, Reported::LastSelected, |value| {
        let Json::Number(number) = value else { return Ok(None) };
        *number = arithmetic.apply(*number, operand)?;
        Ok(Some(*number))
    })?;

    let as_json = |result: &Option<Number>| result.map_or(Json::Null, Json::Number);
    // For a legacy path (one without `$`), the text is the last changed number instead of an array.
    let value = if path.is_legacy {
        let index = results.reported.ok_or_else(|| no_path_or("does not contains a number"))?;
        as_json(&results.all[index])
    } else {
        Json::Array(results.all.iter().map(as_json).collect())
    };
    let text = replies::text(Layout::default(), budget, |writer| writer.value(&value))?;
    let numbers = results.all.iter().map(|result| result.map_or(Reply::Nil, replies::number));
    Ok(Reply::by_protocol(text, Reply::Array(numbers.collect())))
}

/// Implements `JSON.TOGGLE`: negates each selected boolean, and replies with the new values as 0 or 1. For a legacy
/// path (one without `$`), the reply is only the last of them, as the text `true` or `false`.
pub(super) fn toggle<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let budget = &context.json_budget();
    let path = &Path::parse(args.at(2), budget)?;
    let record = &context.document(key)?.ok_or_else(no_key)?;

    let results = Update { key, record, path, budget }.apply(context, Reported::LastSelected, |value| {
        let Json::Boolean(truth) = value else { return Ok(None) };
        *truth = !*truth;
        Ok(Some(if path.is_legacy {
            Reply::bulk(truth.to_string())
        } else {
            Reply::Integer((*truth).into())
        }))
    })?;
    results.into_reply(path, "not a bool")
}

/// Implements `JSON.STRAPPEND key [path] json-string`: appends to each selected string, and replies with the new
/// lengths. For a legacy path (one without `$`), the reply is only the last of them.
pub(super) fn strappend<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let budget = &context.json_budget();
    // The path is optional, and precedes the text.
    let path = &if args.len() > 3 { Path::parse(args.at(2), budget)? } else { Path::root() };
    let record = &context.document(key)?.ok_or_else(no_key)?;
    let Json::String(suffix) = parse(args.get(3).unwrap_or(args.at(2)), budget)? else {
        return Err(wrong_value_type("string"));
    };

    let results = Update { key, record, path, budget }.apply(context, Reported::LastSelected, |value| {
        let Json::String(text) = value else { return Ok(None) };
        budget.copy(text.len() + suffix.len(), 1)?;
        *text = [&**text, &*suffix].concat().into();
        Ok(Some(Reply::count(text.len())))
    })?;
    results.into_reply(path, "not a string")
}

pub(super) fn arrappend<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    insert(context, args, None, args.from(3))
}

pub(super) fn arrinsert<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    insert(context, args, Some(integer(args.at(3))?), args.from(4))
}

/// Implements `JSON.ARRINSERT` and `JSON.ARRAPPEND`: inserts the values in `texts` into each selected array, before the
/// element at `index`, or after the last one if that is `None`. Replies with the new lengths.
fn insert<'r>(
    context: &mut Context<'_, 'r>,
    args: Args<'r>,
    index: Option<i64>,
    texts: &[&'r [u8]],
) -> Result<Reply, Stop> {
    let key = args.at(1);
    let budget = &context.json_budget();
    let path = &Path::parse(args.at(2), budget)?;
    let values = texts.iter().map(|text| parse(text, budget)).collect::<Result<Vec<_>, _>>()?;
    let bytes = values.iter().map(Json::memory_bytes).sum();
    let record = &context.document(key)?.ok_or_else(no_key)?;

    // A legacy path (one without `$`) replies with the length of the array that Redis changes last. Redis visits the
    // arrays in another order if elements move, as they do for an insertion but not for an append.
    let reported = if index.is_some() { Reported::LastMoved } else { Reported::LastSelected };
    let results = Update { key, record, path, budget }.apply(context, reported, |value| {
        let Json::Array(elements) = value else { return Ok(None) };
        let position = index.map_or(Ok(elements.len()), |index| insertion_point(index, elements.len()))?;

        budget.copy(bytes, 1)?;
        budget.step((elements.len() - position) / MOVES_PER_STEP)?;
        elements.splice(position..position, values.iter().cloned());
        Ok(Some(Reply::count(elements.len())))
    })?;
    results.into_reply(path, "not an array")
}

fn insertion_point(index: i64, length: usize) -> Result<usize, ErrorReply> {
    let distance = usize::try_from(index.unsigned_abs()).ok().filter(|distance| *distance <= length);
    let distance = distance.ok_or_else(|| ErrorReply::new("ERR index out of bounds"))?;
    Ok(if index < 0 { length - distance } else { distance })
}

/// Implements `JSON.ARRPOP key [FORMAT format] [path [index]]`: removes one element from each selected array, by
/// default the last, and replies with the elements. An index out of range stands for the nearest element. For a legacy
/// path (one without `$`), the reply is only the element from the array that Redis would change last.
pub(super) fn arrpop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let (format, words) = match args.from(2) {
        [option, name, rest @ ..] if option.eq_ignore_ascii_case(b"FORMAT") => {
            (Format::parse(name, b"STRINGS")?, rest)
        }
        words => (Format::Text, words),
    };
    let key = args.at(1);
    let budget = &context.json_budget();
    let path = &words.first().map_or(Ok(Path::root()), |text| Path::parse(text, budget))?;
    let index = words.get(1).map_or(Ok(-1), |word| integer(word))?;
    if path.is_legacy && format != Format::Text {
        return Err(ErrorReply::new("ERR Legacy paths are supported only with FORMAT STRINGS").into());
    }
    let record = &context.document(key)?.ok_or_else(no_key)?;

    let results = Update { key, record, path, budget }.apply(context, Reported::LastMoved, |value| {
        let Json::Array(elements) = value else { return Ok(None) };
        if elements.is_empty() {
            return Ok(Some(Reply::Nil));
        }

        let position = nearest_index(index, elements.len());
        budget.step((elements.len() - position) / MOVES_PER_STEP)?;
        format.reply(&elements.remove(position), Layout::default(), budget).map(Some)
    })?;
    results.into_reply(path, "not an array")
}

/// Implements `JSON.ARRTRIM key path start stop`: keeps only the elements from `start` to `stop`, inclusive, of each
/// selected array, and replies with the new lengths. Negative indexes count from the end. For a legacy path (one
/// without `$`), the reply is only the length of the array that Redis would change last.
pub(super) fn arrtrim<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let budget = &context.json_budget();
    let path = &Path::parse(args.at(2), budget)?;
    let start = integer(args.at(3))?;
    let stop = integer(args.at(4))?;
    let record = &context.document(key)?.ok_or_else(no_key)?;

    let results = Update { key, record, path, budget }.apply(context, Reported::LastMoved, |value| {
        let Json::Array(elements) = value else { return Ok(None) };
        let length = elements.len();
        budget.step(length / MOVES_PER_STEP)?;

        // `nearest_index` clamps an index to the array, but a start beyond the end must leave it empty.
        let is_beyond_end = usize::try_from(start).is_ok_and(|start| start >= length);
        let first = if is_beyond_end { length } else { nearest_index(start, length) };
        elements.truncate(nearest_index(stop, length) + 1);
        elements.drain(..first.min(elements.len()));
        Ok(Some(Reply::count(elements.len())))
    })?;
    results.into_reply(path, "not an array")
}
