//! Random selection, shared by `SPOP`, `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`.

use crate::element::Choice;
use crate::error::ErrorReply;
use crate::number;
use crate::room::ReplyBudget;

/// How many random elements a command asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Count {
    /// This many distinct elements, or all if there are fewer.
    Different(usize),
    /// This many elements, chosen with replacement.
    Any(usize),
}

impl Count {
    /// Returns the number of elements.
    pub(super) fn size(self) -> usize {
        match self {
            Count::Different(count) | Count::Any(count) => count,
        }
    }

    /// Parses a count. A negative count allows repeated elements.
    pub(super) fn parse(text: &[u8]) -> Result<Count, ErrorReply> {
        let count = number::integer(text)?;
        if count == i64::MIN {
            let most = i64::MAX;
            let text = format!("ERR value is out of range, value must between -{most} and {most}");
            return Err(ErrorReply::new(text));
        }

        let size = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
        Ok(if count >= 0 { Count::Different(size) } else { Count::Any(size) })
    }
}

/// Parses the words after the key of `HRANDFIELD` or `ZRANDMEMBER`: a count, optionally followed by `option`
/// (`WITHVALUES` or `WITHSCORES`). Returns the count, and whether the option is present.
pub(super) fn count_of_pairs(words: &[&[u8]], option: &[u8]) -> Result<(Count, bool), ErrorReply> {
    let (count, options) = words.split_first().ok_or_else(ErrorReply::syntax)?;
    let wanted = Count::parse(count)?;

    let has_option = match options {
        [] => false,
        [word] if word.eq_ignore_ascii_case(option) => true,
        _ => return Err(ErrorReply::syntax()),
    };

    // With values or scores, the reply has two items per element, so twice the count must fit in an `i64`.
    if has_option && number::integer(count)?.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(ErrorReply::new("ERR value is out of range"));
    }
    Ok((wanted, has_option))
}

/// Randomly chooses the requested number of elements from `all`, a sample of a collection of `population`
/// elements. A selection with repeats is first charged to the reply's size budget `room`; otherwise a small
/// collection could exhaust memory.
pub(super) fn chosen<T: Copy>(
    all: Vec<T>,
    population: usize,
    wanted: Count,
    mut random: fastrand::Rng,
    room: &mut ReplyBudget,
) -> Result<Vec<T>, ErrorReply> {
    Ok(match wanted {
        _ if all.is_empty() => all,
        Count::Different(count) => {
            let mut choice = Choice::new(random, count, all.len());
            all.into_iter().filter(|_| choice.takes_next()).collect()
        }
        Count::Any(count) => {
            room.take_items(count)?;
            // Drawing uniformly from a mere sample would repeat elements too often.
            if all.len() < population {
                return Ok(with_repeats(all, population, count, random));
            }
            (0..count).filter_map(|_| random.choice(&all).copied()).collect()
        }
    })
}

/// Draws `count` of `population` elements with replacement, given at least `count` distinct random ones.
fn with_repeats<T: Copy>(
    mut sample: Vec<T>,
    population: usize,
    count: usize,
    mut random: fastrand::Rng,
) -> Vec<T> {
    random.shuffle(&mut sample);

    let mut used = 0;
    let draw = |_| {
        // The first `used` elements of the sample have been drawn before, and each is hit again with the probability
        // 1 / `population`. Any other index means a new element, for which the next one of the shuffled sample stands.
        let index = random.usize(..population).min(used);
        used += usize::from(index == used);
        sample.get(index).copied()
    };
    (0..count).filter_map(draw).collect()
}
