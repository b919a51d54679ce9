//! Simulated wall clocks, which may temporarily be wrong by hours or days, and checks of the times that
//! leaders assign to items.

use std::collections::BTreeMap;

use kvorum_sync::{OpId, StoreId};

use crate::dice::Dice;

/// The maximum skew between correct clocks, in milliseconds.
pub(crate) const GOOD_CLOCKS_MS: u64 = 5_000;

const HOUR_MS: u64 = 3_600_000;

/// The wall-clock time at the start of a run.
const WALL_BEGINS_MS: u64 = 1000 * HOUR_MS;

/// The length of a period during which a clock may be wrong.
const WRONG_FOR_MICROS: u64 = 300_000;

/// Returns the reading of a node's wall clock in milliseconds, when the node has counted `since_ms` since the
/// start. If `jumps` is true, the clock is occasionally hours or days ahead or behind.
pub(crate) fn wall_ms(seed: u64, store: StoreId, now_micros: u64, since_ms: u64, jumps: bool) -> u64 {
    let right = WALL_BEGINS_MS + since_ms;
    let turn = Dice::new(seed ^ (store.0 << 48) ^ (now_micros / WRONG_FOR_MICROS)).any();
    let off_ms = HOUR_MS + turn / 16 % (72 * HOUR_MS);
    match turn % 16 {
        0 if jumps => right + off_ms,
        1 if jumps => right - off_ms,
        _ => right,
    }
}

/// The time at which an item was evaluated, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Evaluated {
    /// The time for key expiry that the leader assigned to the log item, in milliseconds.
    pub(crate) time: u64,
    /// The reading of the leader's wall clock when it evaluated the log item, in milliseconds.
    pub(crate) wall: u64,
}

impl Evaluated {
    /// Returns whether the shard's time decreased from this item to `next`, although the clocks of both
    /// leaders were correct.
    fn falls_to(self, next: Evaluated) -> bool {
        self.time > next.time && self.time <= next.wall + GOOD_CLOCKS_MS
    }
}

/// The evaluation times of items, separated by whether they are known to be committed.
#[derive(Debug, Default)]
pub(crate) struct Times {
    proposed: BTreeMap<OpId, Evaluated>,
    committed: BTreeMap<OpId, Evaluated>,
}

impl Times {
    /// Records the time that a leader assigned to an item. Returns an error message if it is too far ahead of
    /// the leader's clock.
    pub(crate) fn proposed(&mut self, op: OpId, at: Evaluated) -> Option<String> {
        self.proposed.insert(op, at);
        let Evaluated { time, wall } = at;
        (time > wall + GOOD_CLOCKS_MS)
            .then(|| format!("time: {op} was evaluated at {time} ms, when the clock said {wall} ms"))
    }

    /// Records that an item is committed. Returns an error message if the time decreased between consecutive
    /// items although no clock was wrong.
    pub(crate) fn committed(&mut self, op: OpId) -> Option<String> {
        let at = self.proposed.remove(&op)?;
        self.committed.insert(op, at);
        let before = self.committed.range(..op).next_back().map(|(op, at)| (*op, *at));
        let after = self.committed.range(op..).nth(1).map(|(op, at)| (*op, *at));
        let here = Some((op, at));
        let pairs = [(before, here), (here, after)];
        pairs.into_iter().find_map(|(first, next)| self.falls(first?, next?))
    }

    fn falls(&self, (first, at): (OpId, Evaluated), (next, then): (OpId, Evaluated)) -> Option<String> {
        // Compare the times of two committed log items only if no item with an unknown outcome lies between
        // them, because such an item may have been evaluated with a wrong clock.
        let is_next = self.proposed.range(first..next).next().is_none();
        (is_next && at.falls_to(then))
            .then(|| format!("time: {first} was evaluated at {} ms, and {next} at {} ms", at.time, then.time))
    }
}
