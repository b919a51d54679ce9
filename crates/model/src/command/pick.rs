//! Random selection, shared by `SPOP`, `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`.

use crate::element::Part;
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
    /// Describes which elements to read from a large collection: `count` random ones, among which the command
    /// then chooses.
    pub(super) fn part(self) -> Part<'static> {
        match self {
            Count::Different(count) | Count::Any(count) => Part::Random(count),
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

/// Parses the words after the key for a collection of pairs: a count, optionally followed by `option`, which
/// requests both halves of each pair.
pub(super) fn count_of_pairs(words: &[&[u8]], option: &[u8]) -> Result<(Count, bool), ErrorReply> {
    let (count, options) = words.split_first().ok_or_else(ErrorReply::syntax)?;
    let wanted = Count::parse(count)?;
    let has_both = match options {
        [] => false,
        [word] if word.eq_ignore_ascii_case(option) => true,
        _ => return Err(ErrorReply::syntax()),
    };
    // With values or scores, the reply has two items per element, so twice the count must fit in an `i64`.
    if has_both && number::integer(count)?.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(ErrorReply::new("ERR value is out of range"));
    }
    Ok((wanted, has_both))
}

/// Selects a fixed number of elements from a sequence of known length in one pass. Every selection is equally
/// likely.
pub(super) struct Choice {
    random: fastrand::Rng,
    wanted: usize,
    coming: usize,
}

impl Choice {
    pub(super) fn new(random: fastrand::Rng, wanted: usize, of: usize) -> Choice {
        Choice { random, wanted, coming: of }
    }

    /// Whether the next element is chosen.
    pub(super) fn takes_next(&mut self) -> bool {
        if self.coming == 0 || self.wanted == 0 {
            return false;
        }
        let is_taken = self.wanted >= self.coming || self.random.usize(..self.coming) < self.wanted;
        self.coming -= 1;
        self.wanted -= usize::from(is_taken);
        is_taken
    }
}

/// Randomly chooses the requested number of elements from `all`. A selection with repeats is first charged to
/// the reply's size budget `room`; otherwise a small collection could exhaust memory.
pub(super) fn chosen<T: Copy>(
    all: Vec<T>,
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
            (0..count).filter_map(|_| random.choice(&all).copied()).collect()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_selections_are_equally_likely() {
        let mut seen = std::collections::BTreeMap::new();
        for seed in 0..6_000 {
            let mut choice = Choice::new(fastrand::Rng::with_seed(seed), 2, 4);
            let chosen: Vec<bool> = (0..4).map(|_| choice.takes_next()).collect();
            assert_eq!(chosen.iter().filter(|is_taken| **is_taken).count(), 2);
            *seen.entry(chosen).or_insert(0) += 1;
        }
        assert_eq!(seen.len(), 6);
        assert!(seen.values().all(|times| (850..1_150).contains(times)), "{seen:?}");
        let mut all = Choice::new(fastrand::Rng::with_seed(1), 9, 3);
        assert_eq!([(); 4].map(|()| all.takes_next()), [true, true, true, false]);
    }
}
