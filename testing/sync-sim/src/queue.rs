//! The event queue in virtual time, and the network links between nodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use crate::dice::Dice;
use crate::plan::Plan;

/// The scheduled events in order of time. Events with the same time keep their insertion order.
#[derive(Debug)]
pub(crate) struct Queue<E> {
    order: BinaryHeap<Reverse<(u64, u64)>>,
    waiting: BTreeMap<u64, E>,
    numbers: u64,
}

impl<E> Queue<E> {
    pub(crate) fn new() -> Self {
        Self { order: BinaryHeap::new(), waiting: BTreeMap::new(), numbers: 0 }
    }

    pub(crate) fn add(&mut self, time: u64, event: E) {
        self.numbers += 1;
        self.order.push(Reverse((time, self.numbers)));
        self.waiting.insert(self.numbers, event);
    }

    /// Removes and returns the next event, unless it is later than `until`.
    pub(crate) fn next(&mut self, until: u64) -> Option<(u64, E)> {
        let Reverse((time, number)) = self.order.peek().copied()?;
        if time > until {
            return None;
        }
        self.order.pop();
        self.waiting.remove(&number).map(|event| (time, event))
    }
}

/// The directed links that are cut, each with the number of active faults that cut it.
#[derive(Debug, Default)]
pub(crate) struct CutLinks(BTreeMap<(usize, usize), u32>);

impl CutLinks {
    pub(crate) fn add(&mut self, way: (usize, usize)) {
        *self.0.entry(way).or_insert(0) += 1;
    }

    /// Ends one fault on a link. Returns whether the link is now restored.
    pub(crate) fn heal(&mut self, way: (usize, usize)) -> bool {
        let Some(count) = self.0.get_mut(&way) else { return false };
        *count -= 1;
        let opens = *count == 0;
        if opens {
            self.0.remove(&way);
        }
        opens
    }

    pub(crate) fn has(&self, way: (usize, usize)) -> bool {
        self.0.contains_key(&way)
    }

    /// Returns whether the link between two nodes is cut in either direction, so that they cannot be
    /// connected.
    pub(crate) fn part(&self, one: usize, other: usize) -> bool {
        self.has((one, other)) || self.has((other, one))
    }

    /// Returns the delay of each copy of a message that is sent now. The result is empty if all copies are
    /// lost.
    pub(crate) fn flights(&self, way: (usize, usize), now: u64, plan: &Plan, dice: &mut Dice) -> Vec<u64> {
        let stormy = now < plan.heal_at;
        let copies = if stormy && dice.chance(plan.duplicates) { 2 } else { 1 };
        let mut flights = Vec::with_capacity(copies);
        for _ in 0..copies {
            if self.has(way) || (stormy && dice.chance(plan.loss)) {
                continue;
            }
            let late = stormy && dice.chance(plan.late);
            flights.push(if late { dice.range(2_000, 400_000) } else { dice.range(100, 1_500) });
        }
        flights
    }
}
