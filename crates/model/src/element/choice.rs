//! Selection sampling: a random subset of a sequence, without memory for the sequence.

/// Selects a fixed number of elements from a sequence of known length in one pass. Every selection is equally
/// likely.
pub(crate) struct Choice {
    random: fastrand::Rng,
    /// The number of elements that have yet to be chosen.
    wanted: usize,
    /// The number of elements of the sequence that have not been considered yet.
    remaining: usize,
}

impl Choice {
    pub(crate) fn new(random: fastrand::Rng, wanted: usize, total: usize) -> Choice {
        Choice { random, wanted, remaining: total }
    }

    /// Decides whether the next element of the sequence is chosen, and advances past it. Choosing it with the
    /// probability `wanted / remaining` makes every selection equally likely.
    pub(crate) fn takes_next(&mut self) -> bool {
        if self.remaining == 0 || self.wanted == 0 {
            return false;
        }

        let is_taken = self.wanted >= self.remaining || self.random.usize(..self.remaining) < self.wanted;
        self.remaining -= 1;
        self.wanted -= usize::from(is_taken);
        is_taken
    }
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
