//! Translates the stamps of a source into the time of this cluster, although the clocks of the two need not agree.

use kvorum_history::Stamp;

/// The difference between the two clocks, as far as the pages so far have shown it.
#[derive(Clone, Copy, Default)]
pub(crate) struct SourceClock {
    offset_ms: Option<i64>,
}

impl SourceClock {
    /// Notes that `newest` was the source's highest stamp at the local time `read_ms`. A source without writes can have an
    /// old one, so the smallest difference is the best.
    pub(crate) fn observe(&mut self, newest: Stamp, read_ms: u64) {
        let offset_ms = read_ms.cast_signed() - newest.time_ms().cast_signed();
        self.offset_ms = Some(self.offset_ms.map_or(offset_ms, |known| known.min(offset_ms)));
    }

    /// Returns the local time at which the source issued a stamp.
    pub(crate) fn local_ms(self, stamp: Stamp) -> u64 {
        stamp.time_ms().saturating_add_signed(self.offset_ms.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: the last write counted as made at the time of each read, so a standby that lacked it had no lag.
    #[test]
    fn a_stamp_keeps_its_time_while_the_source_is_idle() {
        let last_write = Stamp::first_of(5_000);
        let mut clock = SourceClock::default();
        for read_ms in [1_000, 1_300, 1_900] {
            clock.observe(last_write, read_ms);
            assert_eq!(clock.local_ms(last_write), 1_000);
        }
        assert_eq!(clock.local_ms(Stamp::first_of(4_800)), 800);
    }
}
