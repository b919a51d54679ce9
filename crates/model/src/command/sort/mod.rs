//! `SORT` and `SORT_RO`.

mod options;
mod order;
mod pattern;

use super::access::{OW_UPDATE, RO_ACCESS};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::event::EventClasses;
use crate::packed::{COPIED_BYTES_MAX, Packed, Packer};
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::keys::{KeyPlace, KeySpec};
use crate::spec::{Available, CommandSpec, DataFn, Run};
use crate::value_type::ValueType;
use bytes::Bytes;
use options::Options;
use pattern::{LookupBudget, Pattern};

const SOURCE: KeySpec = KeySpec::range(1, 1, RO_ACCESS);
const BY_AND_GET: KeySpec = KeySpec { access: RO_ACCESS, place: KeyPlace::Made(options::makes_keys) };
const DESTINATION: KeySpec =
    KeySpec { access: OW_UPDATE, place: KeyPlace::Unknown(options::place_of_destination) };

const BY: Argument = Argument::key_pattern("by-pattern", 1).token("BY").optional();
const LIMIT: Argument = Argument::block("limit", &[Argument::integer("offset"), Argument::integer("count")])
    .token("LIMIT")
    .optional();
const GET: Argument = Argument::key_pattern("get-pattern", 1).token("GET").optional().multiple_with_token();
const ORDER: Argument =
    Argument::one_of("order", &[Argument::word("asc", "ASC"), Argument::word("desc", "DESC")]).optional();
const ALPHA: Argument = Argument::word("sorting", "ALPHA").optional();
const STORE: Argument = Argument::key("destination", 2).token("STORE").optional();

const fn spec(name: &'static str, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, -2, Group::Generic, Run::Data(run))
        .category(
            Categories::LIST.with(Categories::SET).with(Categories::SORTED_SET).with(Categories::DANGEROUS),
        )
        .available(Available::No)
        .costs("O(N*log(N)) where N is the number of elements; O(N) if they are not sorted.")
        .differs(
            "The `BY` and `GET` patterns of a command read at most 10,000 keys. `ALPHA` compares bytes and \
             ignores the locale.",
        )
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("sort", sort)
        .key_specs(&[SOURCE, BY_AND_GET, DESTINATION])
        .flags(Flags::WRITE.with(Flags::DENYOOM))
        .arguments(&[KEY, BY, LIMIT, GET, ORDER, ALPHA, STORE])
        .events(|change| change.written(EventClasses::LIST, "sortstore"))
        .docs(
            "1.0.0",
            "Sorts the elements of a list, set or sorted set, and returns them or stores them as a list.",
        ),
    spec("sort_ro", sort_ro)
        .key_specs(&[SOURCE, BY_AND_GET])
        .flags(Flags::READONLY)
        .arguments(&[KEY, BY, LIMIT, GET, ORDER, ALPHA])
        .docs("7.0.0", "Returns the elements of a list, set or sorted set in order."),
];

fn sort<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let options = Options::read(args, true)?;
    answer(context, args.at(1), &options)
}

fn sort_ro<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let options = Options::read(args, false)?;
    answer(context, args.at(1), &options)
}

/// Returns the collection to sort and its type. An absent key is an empty list.
fn source(context: &Context<'_, '_>, key: &[u8]) -> Result<(Packed, ValueType), Stop> {
    match context.record(key)? {
        None => Ok((Packed::default(), ValueType::List)),
        Some(record)
            if matches!(record.value_type, ValueType::List | ValueType::Set | ValueType::SortedSet) =>
        {
            let value_type = record.value_type;
            Ok((context.elements_of(key, record)?, value_type))
        }
        Some(_) => Err(ErrorReply::wrong_type().into()),
    }
}

/// Executes a parsed `SORT` or `SORT_RO`: orders the elements under `key`, applies `LIMIT`, looks up the `GET`
/// patterns, and returns or stores the values. Patterns that may reach other slots are refused unless the view has all
/// slots.
fn answer<'r>(context: &mut Context<'_, 'r>, key: &'r [u8], options: &Options<'r>) -> Result<Reply, Stop> {
    if let Some(option) = options.option_outside_slot_of(key)
        && !context.has_all_slots()?
    {
        let text = format!(
            "ERR {option} option of SORT denied in cluster mode when keys formed by the pattern may be in different slots."
        );
        return Err(ErrorReply::new(text).into());
    }

    let (collection, value_type) = source(context, key)?;
    let elements: Vec<&[u8]> = match value_type {
        ValueType::SortedSet => collection.pairs().map(|(_, member)| member).collect(),
        _ => collection.iter().collect(),
    };

    let mut budget = LookupBudget::new(context);
    let ordered = order::ordered(context, elements, value_type, options, &mut budget)?;
    let chosen = ordered.get(options.limit_range(ordered.len())).unwrap_or_default();

    // Without `GET`, the elements themselves are returned.
    let patterns = if options.get.is_empty() { &[Pattern::Element][..] } else { &options.get };
    if options.store.is_none() {
        context.room().take_items(chosen.len().saturating_mul(patterns.len()))?;
    }

    let mut columns = Vec::with_capacity(patterns.len());
    for pattern in patterns {
        columns.push(pattern.look_up(context, chosen, &mut budget)?);
    }

    // Each pattern has yielded a column. The result lists the values of all patterns for one element after another.
    let values =
        chosen.iter().flat_map(|element| columns.iter().map(|column| column.of(element, &collection)));
    match options.store {
        None => reply(context, values),
        Some(destination) => store(context, destination, values),
    }
}

/// Returns the array reply of `SORT`, with nil for missing values. Fails if they exceed the size limit of a reply.
fn reply(context: &Context<'_, '_>, values: impl Iterator<Item = Option<Bytes>>) -> Result<Reply, Stop> {
    let mut room = context.room();
    let mut replies = Vec::new();
    for value in values {
        room.take(value.as_ref().map_or(0, Bytes::len))?;
        replies.push(value.map_or(Reply::Nil, Reply::Bulk));
    }
    Ok(Reply::Array(replies))
}

/// Replaces `key` with a list of `values`, in which missing ones are empty strings, and returns its length. Without
/// values, the key is deleted.
fn store<'r>(
    context: &mut Context<'_, 'r>,
    key: &'r [u8],
    values: impl Iterator<Item = Option<Bytes>>,
) -> Result<Reply, Stop> {
    let mut list = Packer::new(0);
    // Stop early: each element takes at least one byte, so a list of `COPIED_BYTES_MAX` elements already
    // exceeds the size limit.
    for value in values.take(COPIED_BYTES_MAX) {
        list.push(&value.unwrap_or_default());
    }

    let length = list.len();
    if length == 0 {
        context.delete_present(key)?;
    } else {
        // Reading the old value makes the write purge its separately stored elements, if it has any.
        context.prepare_overwrite(key)?;
        context.put_collection(key, ValueType::List, list, None)?;
    }
    Ok(Reply::count(length))
}
