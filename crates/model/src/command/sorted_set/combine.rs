//! Unions, intersections and differences of sorted sets. Plain sets are also accepted as inputs; their
//! members have the score 1.

use super::change::store;
use super::entry::{Entry, entries, reply};
use super::{READ, STORE, spec};
use crate::args::Args;
use crate::command::access::{OW_UPDATE, RO_ACCESS};
use crate::command::set::intersection_limit;
use crate::context::Context;
use crate::element::{Builder, MergedMember, Operand, ResultBound, SetMerge};
use crate::error::{Cause, ErrorReply, Stop};
use crate::event::result_stored;
use crate::float;
use crate::number;
use crate::packed::{Packed, Packer};
use crate::reply::Reply;
use crate::room::ITEM_BYTES;
use crate::spec::argument::{Argument, KEYS};
use crate::spec::keys::KeySpec;
use crate::spec::{CommandSpec, DataFn};
use crate::value_type::ValueType;
use foldhash::{HashMap, HashMapExt};

const SOURCES: &[KeySpec] = &[KeySpec::counted(1, RO_ACCESS)];
const DESTINATION_AND_SOURCES: &[KeySpec] =
    &[KeySpec::range(1, 1, OW_UPDATE), KeySpec::counted(2, RO_ACCESS)];
const NUMKEYS: Argument = Argument::integer("numkeys");
const SOURCE: Argument = Argument::key("key", 1).multiple();
const DESTINATION: Argument = Argument::key("destination", 0);
const WEIGHTS: Argument = Argument::integer("weight").token("WEIGHTS").optional().multiple();
const AGGREGATE: Argument = Argument::one_of(
    "aggregate",
    &[Argument::word("sum", "SUM"), Argument::word("min", "MIN"), Argument::word("max", "MAX")],
)
.token("AGGREGATE")
.optional();
const WITH_SCORES: Argument = Argument::word("withscores", "WITHSCORES").optional();

const ALL_INPUTS: &str = "O(N log(N)) where N is the number of members of all sets.";
const OPERAND_TYPES: &[ValueType] = &[ValueType::Set, ValueType::SortedSet];

const fn read(name: &'static str, run: DataFn) -> CommandSpec {
    spec(name, -3, run).key_specs(SOURCES).flags(READ).costs(ALL_INPUTS)
}

const fn storing(name: &'static str, run: DataFn) -> CommandSpec {
    spec(name, -4, run)
        .key_specs(DESTINATION_AND_SOURCES)
        .flags(STORE)
        .events(result_stored)
        .costs(ALL_INPUTS)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    read("zunion", zunion)
        .arguments(&[NUMKEYS, KEYS, WEIGHTS, AGGREGATE, WITH_SCORES])
        .docs("6.2.0", "Returns the union of sorted sets, with aggregated scores."),
    read("zinter", zinter)
        .arguments(&[NUMKEYS, KEYS, WEIGHTS, AGGREGATE, WITH_SCORES])
        .docs("6.2.0", "Returns the intersection of sorted sets, with aggregated scores."),
    read("zdiff", zdiff)
        .arguments(&[NUMKEYS, KEYS, WITH_SCORES])
        .docs("6.2.0", "Returns the members of the first sorted set that are in none of the others."),
    read("zintercard", zintercard)
        .arguments(&[NUMKEYS, KEYS, Argument::integer("limit").token("LIMIT").optional()])
        .docs("7.0.0", "Counts the members of the intersection of sorted sets."),
    storing("zunionstore", zunionstore)
        .arguments(&[DESTINATION, NUMKEYS, SOURCE, WEIGHTS, AGGREGATE])
        .docs("2.0.0", "Stores the union of sorted sets."),
    storing("zinterstore", zinterstore)
        .arguments(&[DESTINATION, NUMKEYS, SOURCE, WEIGHTS, AGGREGATE])
        .docs("2.0.0", "Stores the intersection of sorted sets."),
    storing("zdiffstore", zdiffstore)
        .arguments(&[DESTINATION, NUMKEYS, SOURCE])
        .docs("6.2.0", "Stores the members of the first sorted set that are in none of the others."),
];

/// A set operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Inter,
    Diff,
}

impl Operation {
    fn bound(self) -> ResultBound {
        match self {
            Operation::Union => ResultBound::None,
            Operation::Inter => ResultBound::Smallest,
            Operation::Diff => ResultBound::First,
        }
    }
}

/// How the scores of a member are combined.
#[derive(Debug, Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn join(self, total: f64, next: f64) -> f64 {
        match self {
            Aggregate::Sum => number_or_zero(total + next),
            Aggregate::Min if next < total => next,
            Aggregate::Max if next > total => next,
            Aggregate::Min | Aggregate::Max => total,
        }
    }
}

/// Replaces NaN with 0, which is Redis' convention for ∞ − ∞ and 0 · ∞.
fn number_or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// One input of a set operation, with its weight.
struct Input<'r> {
    key: &'r [u8],
    /// The members that can affect the result. A long command reads them later, page by page.
    elements: Packed,
    is_set: bool,
    /// The total number of members, including those that were not read.
    size: usize,
    weight: f64,
}

impl<'r> Input<'r> {
    fn of(key: &&'r [u8], operand: Operand) -> Input<'r> {
        let is_set = operand.value_type == Some(ValueType::Set);
        Input { key, elements: operand.elements, is_set, size: operand.size, weight: 1.0 }
    }

    /// The members with their scores, not weighted yet.
    fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut elements = self.elements.iter();
        std::iter::from_fn(move || {
            let score = if self.is_set { 1.0 } else { float::score(elements.next()?) };
            Some(Entry { score, member: elements.next()? })
        })
    }
}

/// The score of a member in the result of a set operation, and the input set whose buffer holds the member's
/// name.
struct Found<'v> {
    score: f64,
    from: &'v Packed,
    /// For an intersection, the number of sets after the first that contain the member.
    also_in: usize,
}

/// A parsed command, with its input sets already read.
struct Request<'r> {
    inputs: Vec<Input<'r>>,
    aggregate: Aggregate,
    has_scores: bool,
}

/// The kind of result, which determines the options allowed besides `WEIGHTS` and `AGGREGATE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Members,
    Stored,
}

impl<'r> Request<'r> {
    /// Parses the words starting with the number of keys at `numkeys_index`, and reads the keys. As in Redis,
    /// the keys are checked before the options that follow them.
    fn read(
        context: &Context<'_, 'r>,
        args: Args<'r>,
        numkeys_index: usize,
        operation: Operation,
        outcome: Outcome,
    ) -> Result<Request<'r>, Stop> {
        let keys = input_keys(args, numkeys_index)?;
        let options = args.from(numkeys_index + 1 + keys.len());
        let inputs = read_inputs(context, keys, operation)?;
        let mut request = Request { inputs, aggregate: Aggregate::Sum, has_scores: false };
        let has_weights = operation != Operation::Diff;
        request.take_options(options, has_weights, outcome)?;
        Ok(request)
    }

    /// Parses the options after the input keys: `WEIGHTS` and `AGGREGATE` if `has_weights`, and `WITHSCORES` unless the
    /// result is stored.
    fn take_options(
        &mut self,
        mut options: &[&[u8]],
        has_weights: bool,
        outcome: Outcome,
    ) -> Result<(), ErrorReply> {
        while let [word, rest @ ..] = options {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);

            options = match rest {
                _ if has_weights && is(b"WEIGHTS") && rest.len() >= self.inputs.len() => {
                    let (weights, rest) = rest.split_at(self.inputs.len());
                    for (input, weight) in self.inputs.iter_mut().zip(weights) {
                        let weight = float::parse(weight);
                        input.weight =
                            weight.ok_or_else(|| ErrorReply::new("ERR weight value is not a float"))?;
                    }
                    rest
                }
                [how, rest @ ..] if has_weights && is(b"AGGREGATE") => {
                    self.aggregate = match how.to_ascii_uppercase().as_slice() {
                        b"SUM" => Aggregate::Sum,
                        b"MIN" => Aggregate::Min,
                        b"MAX" => Aggregate::Max,
                        _ => return Err(ErrorReply::syntax()),
                    };
                    rest
                }
                rest if outcome == Outcome::Members && is(b"WITHSCORES") => {
                    self.has_scores = true;
                    rest
                }
                _ => return Err(ErrorReply::syntax()),
            };
        }
        Ok(())
    }

    /// Puts the smallest set first. Redis sums the scores in this order, which affects rounding.
    fn order_inputs(&mut self, operation: Operation) {
        if operation != Operation::Diff {
            self.inputs.sort_by_key(|input| input.size);
        }
    }

    /// Starts to compute the result of a long command.
    fn merge(&mut self, context: &Context<'_, '_>, operation: Operation) -> Result<SetMerge<'r>, Stop> {
        self.order_inputs(operation);
        let keys: Vec<&[u8]> = self.inputs.iter().map(|input| input.key).collect();
        SetMerge::new(context, &keys, OPERAND_TYPES, operation.bound())
    }

    /// Returns the score of a member that [`merge`](Self::merge) has found: its scores in the inputs that contain it,
    /// each multiplied by the input's weight, and then aggregated.
    fn score_of(&self, member: &MergedMember, operation: Operation) -> f64 {
        let weighted =
            |(index, score): &(usize, f64)| self.inputs.get(*index).map_or(1.0, |input| input.weight) * score;
        let mut scores = member.scores.iter().map(weighted);
        let first = number_or_zero(scores.next().unwrap_or_default());
        // As in `combine`, only a union replaces a later NaN (0 · ∞) with 0 before it is aggregated.
        let is_union = operation == Operation::Union;
        scores.fold(first, |total, next| {
            self.aggregate.join(total, if is_union { number_or_zero(next) } else { next })
        })
    }

    /// Computes the union, intersection or difference of the inputs, sorted by score and member. The scores of a member
    /// are multiplied by the weights of their inputs and aggregated, and NaN (0 · ∞) becomes 0. Each member comes with
    /// the input whose buffer holds its name.
    fn combine(&mut self, operation: Operation) -> Vec<(&Packed, Entry<'_>)> {
        self.order_inputs(operation);
        let Some((first, others)) = self.inputs.split_first() else { return Vec::new() };

        let mut found: HashMap<&[u8], Found<'_>> = HashMap::with_capacity(first.size);
        let weight = if operation == Operation::Diff { 1.0 } else { first.weight };
        for entry in first.entries() {
            let score = number_or_zero(weight * entry.score);
            found.insert(entry.member, Found { score, from: &first.elements, also_in: 0 });
        }

        for (sets_before, input) in others.iter().enumerate() {
            for entry in input.entries() {
                let score = input.weight * entry.score;
                match operation {
                    Operation::Union => {
                        let score = number_or_zero(score);
                        found
                            .entry(entry.member)
                            .and_modify(|known| known.score = self.aggregate.join(known.score, score))
                            .or_insert(Found { score, from: &input.elements, also_in: 0 });
                    }
                    Operation::Inter => {
                        // The member remains a candidate only if every earlier input had it too. Unlike in a union, a
                        // NaN is passed to `join` as it is.
                        if let Some(known) = found.get_mut(entry.member)
                            && known.also_in == sets_before
                        {
                            known.score = self.aggregate.join(known.score, score);
                            known.also_in += 1;
                        }
                    }
                    Operation::Diff => {
                        found.remove(entry.member);
                    }
                }
            }
        }

        // Only an intersection counts `also_in`, so for the other operations every member passes.
        let in_all = if operation == Operation::Inter { others.len() } else { 0 };
        let mut result: Vec<_> = found
            .into_iter()
            .filter(|(_, found)| found.also_in == in_all)
            .map(|(member, found)| (found.from, Entry { score: found.score, member }))
            .collect();
        result.sort_unstable_by(|(_, one), (_, other)| one.compare(other));
        result
    }
}

/// Returns the keys that follow their number, which is at `numkeys_index`.
fn input_keys<'r>(args: Args<'r>, numkeys_index: usize) -> Result<&'r [&'r [u8]], ErrorReply> {
    let count = number::integer(args.at(numkeys_index))?;
    if count < 1 {
        let name = String::from_utf8_lossy(args.name()).to_ascii_lowercase();
        return Err(ErrorReply::new(format!("ERR at least 1 input key is needed for '{name}' command")));
    }

    args.from(numkeys_index + 1)
        .get(..usize::try_from(count).unwrap_or(usize::MAX))
        .ok_or_else(ErrorReply::syntax)
}

/// Reads the members of the input sets that can affect the result, and fails if they exceed the limit for a reply. A
/// long command reads only their types and sizes here, and merges the members later.
fn read_inputs<'r>(
    context: &Context<'_, '_>,
    keys: &[&'r [u8]],
    operation: Operation,
) -> Result<Vec<Input<'r>>, Stop> {
    if context.is_long() {
        return keys
            .iter()
            .map(|key| Ok(Input::of(key, context.operand_without_members(key, OPERAND_TYPES)?)))
            .collect();
    }

    let mut bytes = 0u64;
    let bytes_max = context.reply_bytes_max();
    let all = context.operands(keys, OPERAND_TYPES, operation.bound(), &mut |set| {
        // In a sorted set, each member takes two elements: its score and its name.
        let members = set.elements.len() / if set.value_type == Some(ValueType::Set) { 1 } else { 2 };
        bytes = bytes.saturating_add(set.elements.bytes() as u64 + ITEM_BYTES * members as u64);
        if bytes > bytes_max {
            let text = format!("ERR the input sets are over the limit of {bytes_max} bytes");
            return Err(ErrorReply::new(text).because_of(Cause::TooLarge));
        }
        Ok(())
    })?;
    Ok(keys.iter().zip(all).map(|(key, operand)| Input::of(key, operand)).collect())
}

/// Implements `ZUNION`, `ZINTER` and `ZDIFF`. A long command (one on the slow path) merges the sets page by page
/// instead of reading them whole.
fn answer<'r>(context: &Context<'_, 'r>, args: Args<'r>, operation: Operation) -> Result<Reply, Stop> {
    let mut request = Request::read(context, args, 1, operation, Outcome::Members)?;
    let has_scores = request.has_scores;
    if !context.is_long() {
        return Ok(reply(request.combine(operation).into_iter(), has_scores));
    }

    let mut merge = request.merge(context, operation)?;
    let mut result = Packer::unlimited(0);
    let mut room = context.room();
    while let Some(member) = merge.next(context)? {
        room.take_items(1)?;
        room.take(member.name.len())?;
        Entry { score: request.score_of(&member, operation), member: &member.name }.pack(&mut result);
    }

    // The merge yields the members in the order of their hashes, so they still have to be sorted by score.
    let result = result.into_packed(None)?;
    let mut sorted: Vec<_> = entries(&result).collect();
    sorted.sort_unstable_by(Entry::compare);
    Ok(reply(sorted.into_iter().map(|entry| (&result, entry)), has_scores))
}

/// Implements `ZUNIONSTORE`, `ZINTERSTORE` and `ZDIFFSTORE`, and returns the size of the result. A long command (one on
/// the slow path) merges the sets page by page instead of reading them whole.
fn store_result<'r>(
    context: &mut Context<'_, 'r>,
    args: Args<'r>,
    operation: Operation,
) -> Result<Reply, Stop> {
    let mut request = Request::read(context, args, 2, operation, Outcome::Stored)?;
    if context.is_long() {
        let mut merge = request.merge(context, operation)?;
        let mut result = Builder::sorted_set(args.at(1));
        while let Some(member) = merge.next(context)? {
            // Adding 0 turns −0 into 0.
            let score = float::score_bytes(request.score_of(&member, operation) + 0.0);
            result.add(context, (member.name, score.to_vec()))?;
        }
        return result.finish(context, None).map(Reply::count);
    }

    let entries: Vec<_> = request.combine(operation).into_iter().map(|(_, entry)| entry).collect();
    store(context, args.at(1), &entries)
}

fn zunion<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    answer(context, args, Operation::Union)
}

fn zinter<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    answer(context, args, Operation::Inter)
}

fn zdiff<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    answer(context, args, Operation::Diff)
}

/// Implements `ZINTERCARD`: counts the members of the intersection, up to `LIMIT`. A long command (one on the slow
/// path) merges the sets page by page instead of reading them whole.
fn zintercard<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let keys = input_keys(args, 1)?;
    // As in Redis, a key of the wrong type is reported before an invalid option, so this error is returned only later.
    let limit = intersection_limit(args.from(2 + keys.len()));

    if context.is_long() {
        let merge = SetMerge::new(context, keys, OPERAND_TYPES, ResultBound::Smallest)?;
        return merge.count(context, limit?).map(Reply::count);
    }

    // Looking up some members of the smallest set may reach the limit cheaply. If it does not, nothing is known yet.
    if let Ok(limit) = limit
        && context.finds_common_members(keys, OPERAND_TYPES, limit)?
    {
        return Ok(Reply::count(limit));
    }

    let inputs = read_inputs(context, keys, Operation::Inter)?;
    let limit = limit?;
    let mut request = Request { inputs, aggregate: Aggregate::Sum, has_scores: false };
    Ok(Reply::count(request.combine(Operation::Inter).len().min(limit)))
}

fn zunionstore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    store_result(context, args, Operation::Union)
}

fn zinterstore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    store_result(context, args, Operation::Inter)
}

fn zdiffstore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    store_result(context, args, Operation::Diff)
}
