//! Sets: random members.

use super::super::distinct::without;
use super::super::pick::{Count, chosen};
use crate::args::Args;
use crate::context::Context;
use crate::element::{Choice, INDEPENDENT_POPS_MEMBERS_MAX, Part, Sample};
use crate::error::{ErrorReply, Stop};
use crate::hints::WholeRead;
use crate::number::at_least;
use crate::packed::Packed;
use crate::reply::Reply;
use crate::value_type::ValueType;

/// The maximum size of a set that `SPOP` rewrites in order to get rid of its tombstones.
const REWRITTEN_MAX: u64 = INDEPENDENT_POPS_MEMBERS_MAX;
/// `SPOP` rewrites a set of up to `REWRITTEN_MAX` members if it had to skip at least this many tombstones.
const CROSSED_MIN: u64 = 2_048;
/// `SPOP` also rewrites a set of up to `REWRITTEN_MAX` members if it had to skip at least this many
/// tombstones per remaining member.
const CROSSED_FOR_MEMBER_MIN: u64 = 4;
/// The number of skipped tombstones at which `SPOP` rewrites a set if another command is already waiting for
/// the set's elements. It is lower than `CROSSED_MIN`: `SPOP` joins the pending read, because a pop in
/// between would invalidate it.
const CROSSED_TO_JOIN_MIN: u64 = CROSSED_MIN / 8;

/// Implements `SRANDMEMBER`. Without a count, it replies with one member or nil. A positive count selects distinct
/// members, and a negative one allows repetitions. Of a large set, only a random sample is read, and the choice is made
/// from that.
pub(super) fn srandmember<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let wanted = match args.from(2) {
        [] => None,
        [count] => Some(Count::parse(count)?),
        _ => return Err(ErrorReply::syntax().into()),
    };

    let count = wanted.map_or(1, Count::size);
    let Sample { elements: set, population } = context.sample(args.at(1), ValueType::Set, count)?;
    let share = |member| Reply::Bulk(set.share(member));

    let Some(wanted) = wanted else {
        let place = if set.is_empty() { 0 } else { context.random().usize(..set.len()) };
        return Ok(set.iter().nth(place).map_or(Reply::Nil, share));
    };

    let mut room = context.room();
    let chosen = chosen(set.iter().collect(), population, wanted, context.random(), &mut room)?;
    for member in &chosen {
        room.take(member.len())?;
    }
    Ok(Reply::Array(chosen.into_iter().map(share).collect()))
}

/// Reads the members to pop from. Returns the whole set, which causes it to be rewritten, once skipping
/// previously popped members costs more than rewriting the remaining ones.
fn part_to_pop(context: &Context<'_, '_>, key: &[u8], wanted: usize) -> Result<Packed, Stop> {
    // `crossed` counts the deleted elements that scans have skipped.
    let before = context.view().crossed();
    let part = context.part(key, ValueType::Set, &Part::Random(wanted));
    let skipped = context.view().crossed() - before;

    // `whole_read` is `None` unless the set is expanded and has at most that many members. Otherwise it tells whether a
    // read of the whole set has not begun, is awaited, or is done.
    let should_rewrite = match context.whole_read(key, REWRITTEN_MAX) {
        None => false,
        Some(WholeRead::None) => {
            // The second test asks whether `CROSSED_FOR_MEMBER_MIN` deleted elements were skipped for each member.
            skipped >= CROSSED_MIN || context.whole_read(key, skipped / CROSSED_FOR_MEMBER_MIN).is_some()
        }
        // Another command awaits such a read, which a pop of a part would invalidate, so the threshold is lower.
        Some(WholeRead::Awaited) => skipped >= CROSSED_TO_JOIN_MIN,
        Some(WholeRead::Done) => true,
    };

    if !should_rewrite || matches!(part, Err(Stop::Error(_))) {
        return part;
    }
    // The part is no longer needed, even if reading it has stopped. Forgetting it makes the caller's write replace the
    // whole set instead of only that part.
    context.forget_part(key);
    context.collection(key, ValueType::Set)
}

/// Implements `SPOP`: removes random members, and replies with one member or nil, or with a set if a count is given. Of
/// a large set, usually only a random part is read, and writing the rest of that part back stores only the removals.
pub(super) fn spop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let wanted = match args.from(2) {
        [] => None,
        [count] => Some(at_least(0, count, "ERR value is out of range, must be positive")?),
        _ => return Err(ErrorReply::syntax().into()),
    };

    let set = part_to_pop(context, args.at(1), wanted.unwrap_or(1))?;
    let mut choice = Choice::new(context.random(), wanted.unwrap_or(1), set.len());
    let mut popped = Vec::new();
    let rest = without(&set, 1, |member| {
        let is_taken = choice.takes_next();
        if is_taken {
            popped.push(Reply::Bulk(set.share(member)));
        }
        is_taken
    });

    if let Some(rest) = rest {
        context.put_collection(args.at(1), ValueType::Set, rest, set.expires_at())?;
    }
    Ok(if wanted.is_some() { Reply::Set(popped) } else { popped.pop().unwrap_or(Reply::Nil) })
}
