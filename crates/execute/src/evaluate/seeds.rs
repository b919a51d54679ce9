//! Random seeds for commands such as `SPOP` and `HRANDFIELD`. Each command gets a seed that stays the same
//! when it is evaluated again after a disk read.

use crate::cache::cursor::Cursors;
use parking_lot::Mutex;
use std::cell::Cell;
use xxhash_rust::xxh3::xxh3_64;

/// The seeds of consecutive commands. They derive from one base value, which is drawn on first use.
#[derive(Debug, Default)]
pub struct Seeds(Cell<Option<u64>>);

impl Seeds {
    /// Restores the seeds from a base returned by [`first`](Seeds::first).
    pub(crate) fn from(first: Option<u64>) -> Seeds {
        Seeds(Cell::new(first))
    }

    /// Returns the seed of the command at `index`.
    pub(crate) fn of(&self, index: usize, random: &Mutex<Cursors>) -> u64 {
        let first = self.0.get().unwrap_or_else(|| random.lock().draw());
        self.0.set(Some(first));
        seed_of(first, index)
    }

    /// Returns the value from which the random seeds of the commands from `index` on derive, or `None` if no
    /// seed has been drawn.
    pub(crate) fn first(&self, index: usize) -> Option<u64> {
        self.0.get().map(|first| first.wrapping_add(index as u64))
    }

    /// Skips `count` commands, so that the next one has index 0.
    pub fn pass(&self, count: usize) {
        self.0.set(self.first(count));
    }
}

/// Returns the seed of the command at `index`, given the base `first`.
pub fn seed_of(first: u64, index: usize) -> u64 {
    xxh3_64(&first.wrapping_add(index as u64).to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_keeps_its_seed_when_those_before_it_are_done() {
        let random = Mutex::new(Cursors::new(1));
        let seeds = Seeds::default();
        assert_eq!(seeds.first(3), None, "nothing was drawn");
        let [second, third] = [1, 2].map(|index| seeds.of(index, &random));
        assert_ne!(second, third);
        seeds.pass(1);
        assert_eq!([0, 1].map(|index| seeds.of(index, &random)), [second, third]);
        assert_eq!(Seeds::from(seeds.first(1)).of(0, &random), third);
        assert_ne!(Seeds::default().of(0, &random), second, "new for each buffer");
    }
}
