//! A member's in-memory log: the applied index, the items above it, and the end of their gap-free durable
//! prefix.
//!
//! ```text
//!      committed   applied index   items of former epochs     basis_end   1   2   ·   4   5   ·   7     serials of `epoch`
//! ─────────────────────┤  older (all adopted in one step)  ├──────────┼───┼───┼───┼───┼───┼───┤
//!                                                                      └ base         └ durable = 2, holes at 3 and 6
//! ```

use std::collections::VecDeque;

use crate::durable::Durable;
use crate::item::Item;
use crate::types::{Applied, Digest, Epoch, OpId};

pub(crate) const HELD: u8 = 1;
pub(crate) const DURABLE: u8 = 2;
pub(crate) const COMMITTED: u8 = 4;

/// The log's entry for one serial number of the adopted epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Slot {
    pub(crate) item: Item,
    /// Bit mask of the members that have the item durably (leader only).
    pub(crate) acks: u32,
    pub(crate) flags: u8,
    /// The head of the list of reads waiting for this item, as an index + 1 into the leader's slab.
    pub(crate) reads: u32,
    /// The serial at the head of the list of items waiting for this one to commit; 0 ends the list.
    /// `next_waiter` links this item into another item's list.
    pub(crate) first_waiter: u64,
    pub(crate) next_waiter: u64,
}

impl Slot {
    pub(crate) fn is(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Log {
    pub(crate) applied: Applied,
    pub(crate) epoch: Epoch,
    pub(crate) basis_end: OpId,
    /// The items of earlier epochs above the applied index, sorted by op id.
    older: VecDeque<Item>,
    /// Whether this replica's switch to the current epoch, including the items in `older`, is durable.
    pub(crate) settled: bool,
    ring: VecDeque<Slot>,
    base: u64,
    durable: u64,
}

impl Log {
    /// Rebuilds the in-memory log from the durable state. Items of the adopted epoch go into the ring and count as
    /// durable, and those inherited from earlier epochs go into `older`.
    pub(crate) fn recover(durable: &Durable) -> Log {
        let mut log = Log {
            applied: durable.applied,
            epoch: durable.epoch,
            basis_end: durable.basis_end,
            older: VecDeque::new(),
            settled: true,
            ring: VecDeque::new(),
            base: 0,
            durable: 0,
        };
        log.start_ring_at_applied();

        for item in durable.tail.values().filter(|item| item.op > durable.applied.op) {
            if item.op.epoch() == durable.epoch {
                log.hold(item.clone());
                log.mark_durable(item.op.serial());
            } else {
                log.older.push_back(item.clone());
            }
        }
        log
    }

    /// Creates the log after an adoption. Everything up to `applied` is committed, and `items` holds the
    /// items of earlier epochs above it, if any. The log is not `settled` until the record of the adoption is durable.
    pub(crate) fn adopted(applied: Applied, epoch: Epoch, basis_end: OpId, items: Vec<Item>) -> Log {
        let mut log = Log {
            applied,
            epoch,
            basis_end,
            older: items.into(),
            settled: false,
            ring: VecDeque::new(),
            base: 0,
            durable: 0,
        };
        log.start_ring_at_applied();
        log
    }

    /// Starts the empty ring at the applied index, if that index belongs to the adopted epoch.
    fn start_ring_at_applied(&mut self) {
        if self.applied.op.epoch() == self.epoch {
            self.base = self.applied.op.serial();
            self.durable = self.base;
        }
    }

    pub(crate) fn base(&self) -> u64 {
        self.base
    }

    /// Returns the last serial that has a slot in the ring, whether or not its item is present.
    pub(crate) fn head(&self) -> u64 {
        self.base + self.ring.len() as u64
    }

    pub(crate) fn len(&self) -> usize {
        self.ring.len()
    }

    /// Returns the highest serial up to which all items of the epoch are durable locally.
    pub(crate) fn durable_serial(&self) -> u64 {
        self.durable
    }

    pub(crate) fn slot(&self, serial: u64) -> Option<&Slot> {
        self.ring.get(usize::try_from(serial.checked_sub(self.base + 1)?).ok()?)
    }

    pub(crate) fn slot_mut(&mut self, serial: u64) -> Option<&mut Slot> {
        self.ring.get_mut(usize::try_from(serial.checked_sub(self.base + 1)?).ok()?)
    }

    /// Puts a log item of the current epoch into its slot in the ring buffer. The ring grows to fit, so the
    /// caller must limit how far the item's serial is ahead of the ring's start.
    pub(crate) fn hold(&mut self, item: Item) {
        let serial = item.op.serial();
        if serial <= self.base {
            return;
        }

        if serial == self.head() + 1 {
            self.ring.push_back(Slot { item, flags: HELD, ..Slot::default() });
            return;
        }

        // The item has arrived out of order: it fills a gap, or leaves one of empty slots.
        while self.head() < serial {
            self.ring.push_back(Slot::default());
        }
        if let Some(slot) = self.slot_mut(serial) {
            slot.item = item;
            slot.flags |= HELD;
        }
    }

    /// Keeps an item of an epoch that has not been adopted. Reachable only when a protocol rule is disabled.
    pub(crate) fn hold_foreign(&mut self, item: Item) {
        self.older.push_back(item);
    }

    /// Marks the item with this serial as durable, and extends the gap-free durable prefix as far as possible.
    pub(crate) fn mark_durable(&mut self, serial: u64) {
        if let Some(slot) = self.slot_mut(serial) {
            slot.flags |= DURABLE;
        }

        while self.slot(self.durable + 1).is_some_and(|slot| slot.is(DURABLE)) {
            self.durable += 1;
        }
    }

    /// Returns the last op id of the gap-free durable prefix. Until the switch to the epoch is durable (`settled`), that
    /// is the applied index. Without a durable item of this epoch, it is the end of the log that the epoch inherited.
    pub(crate) fn prefix_end(&self) -> OpId {
        if !self.settled {
            self.applied.op
        } else if self.durable > 0 {
            OpId::new(self.epoch, self.durable)
        } else {
            self.basis_end.max(self.applied.op)
        }
    }

    /// Returns whether the item is in the tail, above the applied index.
    pub(crate) fn has_in_tail(&self, op: OpId) -> bool {
        if op <= self.applied.op {
            return false;
        }
        if op.epoch() == self.epoch {
            return self.slot(op.serial()).is_some_and(|slot| slot.is(HELD));
        }
        self.older.binary_search_by_key(&op, |item| item.op).is_ok()
    }

    /// Returns whether the item is at or below the applied index, or in the tail.
    pub(crate) fn has(&self, op: OpId) -> bool {
        op <= self.applied.op || self.has_in_tail(op)
    }

    /// Returns all items above the applied index, sorted by op id.
    pub(crate) fn tail(&self) -> Vec<Item> {
        let mut tail: Vec<Item> =
            self.older.iter().filter(|item| item.op > self.applied.op).cloned().collect();
        let of_epoch = self.ring.iter().filter(|slot| slot.is(HELD) && slot.item.op > self.applied.op);
        tail.extend(of_epoch.map(|slot| slot.item.clone()));
        tail
    }

    /// Returns the durable serials of the adopted epoch as inclusive ranges.
    pub(crate) fn durable_ranges(&self) -> Vec<(u64, u64)> {
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        if self.durable > 0 {
            ranges.push((1, self.durable));
        }

        for serial in self.durable + 1..=self.head() {
            if self.slot(serial).is_some_and(|slot| slot.is(DURABLE)) {
                match ranges.last_mut() {
                    Some((_, last)) if *last + 1 == serial => *last = serial,
                    _ => ranges.push((serial, serial)),
                }
            }
        }
        ranges
    }

    /// Returns the time of the last item in the log. This is deliberately not the maximum time, which would
    /// preserve the time of a leader with a wrong clock forever.
    pub(crate) fn newest_time(&self) -> u64 {
        // An empty slot has op id zero, so this filter skips it.
        let is_above_applied = |item: &&Item| item.op > self.applied.op;
        let newest_of_epoch = self.ring.iter().rev().map(|slot| &slot.item).find(is_above_applied);
        let newest = newest_of_epoch.or_else(|| self.older.back().filter(is_above_applied));
        newest.map_or(self.applied.time, |item| item.time)
    }

    /// Returns the digest of all items up to the last one that this epoch inherited from earlier epochs.
    pub(crate) fn basis_digest(&self) -> Digest {
        self.older.iter().fold(self.applied.digest, |digest, item| digest.with(item.digest))
    }

    /// Advances the applied index to the last item at or below `target`, calling `passed` for each item. The caller
    /// guarantees that all these items are committed. Returns whether the applied index has moved.
    pub(crate) fn advance(&mut self, target: OpId, mut passed: impl FnMut(Applied)) -> bool {
        let before = self.applied.op;

        // The items inherited from earlier epochs come first, and then those of this epoch, by serial.
        while let Some(item) = self.older.front() {
            if item.op > target {
                return self.applied.op != before;
            }
            self.applied = applied_after(self.applied, item);
            passed(self.applied);
            self.older.pop_front();
        }

        if target.epoch() == self.epoch {
            let mut serial = if self.applied.op.epoch() == self.epoch { self.applied.op.serial() } else { 0 };
            while serial < target.serial() {
                serial += 1;
                let Some(slot) = self.slot(serial) else { break };
                let next = applied_after(self.applied, &slot.item);
                // The applied index also advances over a gap, which can happen only when a protocol rule is
                // disabled.
                self.applied = Applied { op: OpId::new(self.epoch, serial), ..next };
                passed(self.applied);
            }
        }

        self.applied.op != before
    }

    /// Sets the applied index to `applied` after a transfer within the adopted epoch has delivered everything
    /// up to it.
    pub(crate) fn install(&mut self, applied: Applied) {
        if applied.op <= self.applied.op {
            return;
        }

        self.applied = applied;
        self.settled = true;
        self.older.retain(|item| item.op > applied.op);

        if applied.op.epoch() == self.epoch {
            // Drop the slots that the transfer covers. Durable items that were behind a gap may now extend the prefix.
            let serial = applied.op.serial();
            self.trim(serial);
            self.base = self.base.max(serial);
            self.durable = self.durable.max(serial);
            while self.slot(self.durable + 1).is_some_and(|slot| slot.is(DURABLE)) {
                self.durable += 1;
            }
        }
    }

    /// Drops the slots up to and including serial `upto`.
    pub(crate) fn trim(&mut self, upto: u64) {
        while self.base < upto && self.pop().is_some() {}
    }

    /// Removes and returns the slot with the lowest serial.
    pub(crate) fn pop(&mut self) -> Option<Slot> {
        let slot = self.ring.pop_front()?;
        self.base += 1;
        Some(slot)
    }
}

/// Returns the applied index that results from applying `item`.
fn applied_after(applied: Applied, item: &Item) -> Applied {
    Applied { op: item.op, digest: applied.digest.with(item.digest), time: item.time }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(epoch: u32, serial: u64) -> OpId {
        OpId::new(Epoch::new(epoch).unwrap(), serial)
    }

    fn item(epoch: u32, serial: u64) -> Item {
        Item { op: op(epoch, serial), digest: Digest(serial), time: serial, ..Item::default() }
    }

    fn log(serials: &[u64]) -> Log {
        let durable = Durable { epoch: Epoch::new(2).unwrap(), basis_end: op(1, 9), ..Durable::default() };
        let mut log = Log::recover(&durable);
        for serial in serials {
            log.hold(item(2, *serial));
            log.mark_durable(*serial);
        }
        log
    }

    #[test]
    fn the_durable_prefix_ends_at_the_first_gap() {
        assert_eq!(log(&[]).prefix_end(), op(1, 9));
        assert_eq!(log(&[1, 2, 4]).prefix_end(), op(2, 2));
        assert_eq!(log(&[4, 3, 2, 1]).prefix_end(), op(2, 4));
        assert_eq!(log(&[1, 2, 4, 5, 7]).durable_ranges(), vec![(1, 2), (4, 5), (7, 7)]);
    }

    #[test]
    fn the_applied_index_accumulates_the_digests_of_its_items() {
        let mut log = log(&[1, 2, 3]);
        let mut seen = Vec::new();
        assert!(log.advance(op(2, 2), |at| seen.push((at.op.serial(), at.digest.0))));
        assert_eq!(seen, vec![(1, 1), (2, 3)]);
        assert_eq!(log.tail().len(), 1);
        log.trim(2);
        assert_eq!((log.base(), log.len()), (2, 1));
    }

    #[test]
    fn recovery_sorts_the_tail_into_epochs() {
        let mut durable =
            Durable { epoch: Epoch::new(2).unwrap(), basis_end: op(1, 4), ..Durable::default() };
        for item in [item(1, 3), item(1, 4), item(2, 1), item(2, 3)] {
            durable.tail.insert(item.op, item);
        }
        let log = Log::recover(&durable);
        assert_eq!(log.prefix_end(), op(2, 1));
        assert!(log.has_in_tail(op(1, 3)) && log.has_in_tail(op(2, 3)) && !log.has_in_tail(op(2, 2)));
        assert_eq!(log.tail().len(), 4);
    }

    #[test]
    fn installing_a_later_applied_index_keeps_the_items_that_came_meanwhile() {
        let mut log = log(&[1, 5, 6]);
        log.install(Applied { op: op(2, 4), ..Applied::default() });
        assert_eq!((log.base(), log.durable_serial()), (4, 6));
    }
}
