//! Lists: commands that only read.

use super::position::{elements_from, resolve_index};
use crate::args::Args;
use crate::context::Context;
use crate::element::{List, LongReply};
use crate::error::{ErrorReply, Stop};
use crate::number;
use crate::packed::Packed;
use crate::reply::{Container, Reply, StringArray};
use std::ops::ControlFlow;

pub(super) fn llen<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(Reply::count(context.list(args.at(1))?.len()))
}

pub(super) fn lindex<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let list = context.list(args.at(1))?;
    if list.is_empty() {
        // As in Redis, `LINDEX` on a missing key returns nil without validating the index argument.
        return Ok(Reply::Nil);
    }

    let Some(place) = resolve_index(number::integer(args.at(2))?, list.len()) else { return Ok(Reply::Nil) };
    Ok(match list {
        List::Long(list) => Reply::Bulk(list.get(context, place)?),
        List::Packed(list) => {
            elements_from(&list, place).next().map_or(Reply::Nil, |element| Reply::Bulk(list.share(element)))
        }
    })
}

/// Implements `LRANGE`: replies with the elements from `start` to `stop`, inclusive. Those of a packed list (a single
/// value) are returned as one slice of it, and those of a long list are read from their separate entries.
pub(super) fn lrange<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let start = number::integer(args.at(2))?;
    let stop = number::integer(args.at(3))?;

    let list = context.list(args.at(1))?;
    let wanted = number::places(start, stop, list.len());

    let list = match list {
        List::Packed(list) => list,
        List::Long(list) => {
            let mut room = context.room();
            let mut elements = StringArray::new(wanted.len());
            let mut fits = Ok(());
            let is_backward = false;
            // The items are charged as they are read. A long range then exhausts the budget of work first, which lets
            // the caller send it page by page instead of refusing it.
            list.visit(context, wanted, is_backward, |element| {
                fits = room.take_items(1).and_then(|()| room.take(element.len()));
                elements.push(element);
                if fits.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            fits?;
            return Ok(elements.finish()?);
        }
    };

    let first = elements_from(&list, wanted.start);
    let mut after_last = first.clone();
    after_last.by_ref().take(wanted.len()).for_each(drop);
    Ok(Reply::strings(Container::Array, &list, first.until(&after_last)))
}

pub(super) fn paged_range<'r>(context: &Context<'_, 'r>, args: Args<'r>) -> Result<Option<LongReply>, Stop> {
    let start = number::integer(args.at(2))?;
    let stop = number::integer(args.at(3))?;
    let List::Long(list) = context.list(args.at(1))? else { return Ok(None) };
    let wanted = number::places(start, stop, list.len());
    if wanted.is_empty() { Ok(None) } else { list.paged_reply(context, &wanted).map(Some) }
}

/// The options of `LPOS`.
struct Search {
    /// The first match to return, counted from 1. A negative rank searches from the end.
    rank: i64,
    /// The number of matches to return as an array, 0 for all. `None` returns a single match.
    count: Option<usize>,
    /// The maximum number of elements to examine, 0 for all.
    length_max: usize,
}

impl Search {
    /// Parses the options `RANK`, `COUNT` and `MAXLEN` of `LPOS`.
    fn read(options: &[&[u8]]) -> Result<Search, ErrorReply> {
        let mut search = Search { rank: 1, count: None, length_max: 0 };
        for option in options.chunks(2) {
            let [name, value] = option else { return Err(ErrorReply::syntax()) };
            if name.eq_ignore_ascii_case(b"RANK") {
                search.rank = rank(value)?;
            } else if name.eq_ignore_ascii_case(b"COUNT") {
                search.count = Some(number::at_least(0, value, "ERR COUNT can't be negative")?);
            } else if name.eq_ignore_ascii_case(b"MAXLEN") {
                search.length_max = number::at_least(0, value, "ERR MAXLEN can't be negative")?;
            } else {
                return Err(ErrorReply::syntax());
            }
        }
        Ok(search)
    }

    /// Returns the indexes of the elements that `LPOS` reports, in the order in which they are found. `rank` is the
    /// first match to report, counted from 1, or from the end if it is negative. For `count` and `length_max`, 0 means
    /// no limit.
    fn places(&self, context: &Context<'_, '_>, list: &List<'_>, wanted: &[u8]) -> Result<Vec<usize>, Stop> {
        let examined = if self.length_max == 0 { list.len() } else { self.length_max.min(list.len()) };
        let skipped = usize::try_from(self.rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
        let count = match self.count {
            None => 1,
            Some(0) => usize::MAX,
            Some(count) => count,
        };

        match list {
            List::Packed(list) => Ok(self.packed_places(list, wanted, examined, skipped, count)),
            List::Long(list) => {
                let is_backward = self.rank < 0;
                let mut found =
                    list.search(context, wanted, is_backward, examined, skipped.saturating_add(count))?;
                found.drain(..skipped.min(found.len()));
                Ok(found)
            }
        }
    }

    /// Returns the indexes of up to `count` elements of a packed list that equal `wanted`, after the first `skipped`
    /// matches. Only `examined` elements are searched, from the end if the rank is negative.
    fn packed_places(
        &self,
        list: &Packed,
        wanted: &[u8],
        examined: usize,
        skipped: usize,
        count: usize,
    ) -> Vec<usize> {
        let first = if self.rank > 0 { 0 } else { list.len() - examined };
        let elements = elements_from(list, first).take(examined).enumerate();
        let matches = elements.filter(|(_, element)| *element == wanted).map(|(offset, _)| first + offset);

        if self.rank > 0 {
            return matches.skip(skipped).take(count).collect();
        }
        // A packed list can only be read forwards, so all matches are collected and then reversed.
        let all: Vec<usize> = matches.collect();
        all.into_iter().rev().skip(skipped).take(count).collect()
    }
}

/// Parses the argument of `RANK` in `LPOS`. Rejects 0, and `i64::MIN`, which cannot be negated.
fn rank(text: &[u8]) -> Result<i64, ErrorReply> {
    match number::integer(text)? {
        0 => Err(ErrorReply::new(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
        )),
        i64::MIN => {
            let most = i64::MAX;
            Err(ErrorReply::new(format!("ERR value is out of range, value must between -{most} and {most}")))
        }
        rank => Ok(rank),
    }
}

/// Implements `LPOS`: replies with the index of a matching element or with nil, or with an array of indexes if `COUNT`
/// is given.
pub(super) fn lpos<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let search = Search::read(args.from(3))?;
    let list = context.list(args.at(1))?;
    let places = search.places(context, &list, args.at(2))?;

    if search.count.is_none() {
        return Ok(places.first().map_or(Reply::Nil, |place| Reply::count(*place)));
    }
    context.room().take_items(places.len())?;
    Ok(Reply::Array(places.into_iter().map(Reply::count).collect()))
}
