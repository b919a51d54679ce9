//! `ZADD` and `ZINCRBY`.

use super::entry::Entry;
use super::named::Named;
use super::{STORE, spec};
use crate::args::Args;
use crate::command::access::{RW_ACCESS_UPDATE, RW_UPDATE};
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::event::{Event, EventClasses, KeyChange};
use crate::float;
use crate::reply::Reply;
use crate::spec::CommandSpec;
use crate::spec::argument::{Argument, ArgumentKind, KEY};
use crate::spec::flags::Flags;
use smallvec::SmallVec;

const MEMBER: Argument = Argument::string("member");

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("zadd", -4, zadd)
        .key(RW_UPDATE)
        .flags(STORE.with(Flags::FAST))
        .arguments(&[
            KEY,
            Argument::one_of("condition", &[Argument::word("nx", "NX"), Argument::word("xx", "XX")])
                .since("3.0.2")
                .optional(),
            Argument::one_of("comparison", &[Argument::word("gt", "GT"), Argument::word("lt", "LT")])
                .since("6.2.0")
                .optional(),
            Argument::word("change", "CH").since("3.0.2").optional(),
            Argument::word("increment", "INCR").since("3.0.2").optional(),
            Argument::block("data", &[Argument::new("score", ArgumentKind::Double), MEMBER]).multiple(),
        ])
        .events(zadd_events)
        .costs(super::PER_MEMBER)
        .docs("1.2.0", "Adds members to a sorted set, or updates their scores."),
    spec("zincrby", 4, zincrby)
        .key(RW_ACCESS_UPDATE)
        .flags(STORE.with(Flags::FAST))
        .arguments(&[KEY, Argument::integer("increment"), MEMBER])
        .events(|change| change.written(EventClasses::SORTED_SET, "zincr"))
        .docs("1.2.0", "Increments the score of a member. A missing member counts as 0."),
];

/// The options of `ZADD`, between the key and the first score.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AddOptions {
    /// `NX`: only add new members, and do not update existing ones.
    pub(crate) only_new: bool,
    /// `XX`: only update existing members.
    pub(crate) only_present: bool,
    /// `GT`: change a score only if it rises.
    only_greater: bool,
    /// `LT`: change a score only if it falls.
    only_less: bool,
    /// `CH`: count changed scores too.
    pub(crate) counts_changes: bool,
    /// `INCR`: the numbers are added to the scores.
    increments: bool,
}

impl AddOptions {
    /// Applies the option `word`. Returns `false` if it is not an option.
    fn take(&mut self, word: &[u8]) -> bool {
        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        let flag = if is(b"NX") {
            &mut self.only_new
        } else if is(b"XX") {
            &mut self.only_present
        } else if is(b"GT") {
            &mut self.only_greater
        } else if is(b"LT") {
            &mut self.only_less
        } else if is(b"CH") {
            &mut self.counts_changes
        } else if is(b"INCR") {
            &mut self.increments
        } else {
            return false;
        };
        *flag = true;
        true
    }

    /// Parses the options that follow the key, and returns their number.
    fn take_all(&mut self, args: Args<'_>) -> usize {
        args.from(2).iter().take_while(|word| self.take(word)).count()
    }

    /// Fails if the options of `ZADD` contradict each other, or if `INCR` comes with more than one of the `pairs` of
    /// score and member.
    fn check(&self, pairs: usize) -> Result<(), ErrorReply> {
        let text = if self.only_new && self.only_present {
            "ERR XX and NX options at the same time are not compatible"
        } else if [self.only_new, self.only_greater, self.only_less].iter().filter(|set| **set).count() > 1 {
            "ERR GT, LT, and/or NX options at the same time are not compatible"
        } else if self.increments && pairs > 1 {
            "ERR INCR option supports a single increment-element pair"
        } else {
            return Ok(());
        };
        Err(ErrorReply::new(text))
    }

    /// Returns the new score of a member whose score is `current` (`None` if it is absent). Returns `None` if
    /// the options prevent the change.
    fn new_score(&self, current: Option<f64>, given: f64) -> Result<Option<f64>, ErrorReply> {
        let Some(current) = current else {
            return Ok((!self.only_present).then_some(given));
        };
        if self.only_new {
            return Ok(None);
        }

        let new = if self.increments { current + given } else { given };
        if new.is_nan() {
            return Err(ErrorReply::new("ERR resulting score is not a number (NaN)"));
        }

        let is_refused = (self.only_greater && new <= current) || (self.only_less && new >= current);
        Ok((!is_refused).then_some(new))
    }
}

fn zadd<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    add_words(context, args, AddOptions::default())
}

fn zincrby<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    // Redis reads options here as well: `ZINCRBY key NX member` is a syntax error, not a bad number.
    add_words(context, args, AddOptions { increments: true, ..AddOptions::default() })
}

fn zadd_events(change: &KeyChange<'_>) -> Vec<Event> {
    let mut options = AddOptions::default();
    options.take_all(change.args);
    change.written(EventClasses::SORTED_SET, if options.increments { "zincr" } else { "zadd" })
}

/// Parses and executes `ZADD` or `ZINCRBY`. `options` are those that the command's name implies.
fn add_words<'r>(
    context: &mut Context<'_, 'r>,
    args: Args<'r>,
    mut options: AddOptions,
) -> Result<Reply, Stop> {
    let option_count = options.take_all(args);
    let pairs = args.from(2 + option_count);
    if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
        return Err(ErrorReply::syntax().into());
    }
    options.check(pairs.len() / 2)?;

    let entry = |&[score, member]: &[&'r [u8]; 2]| float::number(score).map(|score| Entry { score, member });
    let given = pairs.as_chunks().0.iter().map(entry).collect::<Result<SmallVec<_, 2>, _>>()?;
    add(context, args.at(1), options, &given)
}

/// Adds members to the sorted set at `key`, or updates their scores, as far as `options` allow. The reply is that of
/// `ZADD`: the number of new members, plus with `CH` that of changed scores. With `INCR`, it is the new score, or nil
/// if the options have prevented the change.
pub(crate) fn add<'r>(
    context: &mut Context<'_, 'r>,
    key: &'r [u8],
    options: AddOptions,
    given: &[Entry<'r>],
) -> Result<Reply, Stop> {
    let named = Named::read(context, key, given.iter().map(|entry| entry.member))?;
    // This copy of the current scores is updated entry by entry, so that a repeated member sees its earlier change.
    let mut scores = named.scores();

    let mut added = 0;
    let mut changed = 0;
    let mut last_score = None;

    for entry in given {
        let Some(current) = named.place(entry.member).and_then(|index| scores.get_mut(index)) else {
            continue;
        };
        last_score = options.new_score(*current, entry.score)?;
        match (*current, last_score) {
            (None, Some(_)) => added += 1,
            (Some(old), Some(new)) if old != new => changed += 1,
            _ => continue,
        }
        *current = last_score;
    }
    named.store(context, scores)?;

    Ok(match last_score {
        Some(score) if options.increments => Reply::Double(score),
        None if options.increments => Reply::Nil,
        _ => Reply::Integer(added + if options.counts_changes { changed } else { 0 }),
    })
}
