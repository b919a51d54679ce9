//! Assigns stamps on the leader of a replica group, and decides which entries each item adds to the history.
//!
//! No later leader of a shard may use a stamp that this one has closed. Usually the time of the last item ensures
//! that at no cost, because every leader begins above it. Only while the stamps are ahead of that time, after a
//! clock has gone back, are they also reserved in the windows.

use crate::record::{ChangedKeys, Commit};
use crate::stamp::Stamp;
use crate::window::{Window, WindowChange};
use kvorum_engine::{Attributes, Version};
use std::collections::BTreeMap;

/// The number of stamps that are reserved at once.
const RESERVED_STAMPS: u64 = 1 << 20;

/// The state of a group's history that its leader keeps for one epoch.
#[derive(Debug, Clone, Default)]
pub struct Recorder {
    /// The windows of the group's shards, as of the last item.
    windows: Vec<Option<Window>>,
    windows_op: Option<Version>,
    /// The highest stamp that an item has used or closed.
    clock: Stamp,
    /// The locks of transactions across groups, each with a stamp that its transaction will exceed.
    locks: Vec<(u64, Stamp)>,
    /// The highest stamp that is known to be closed by committed items.
    confirmed: Stamp,
}

/// The parts of a log item that affect the history.
#[derive(Debug, Clone, Default)]
pub struct ItemChanges {
    /// The changed keys, by the offset of their shard within the group.
    pub shards: BTreeMap<u16, ChangedKeys>,
    /// The stamp of a transaction across groups. An item without keys closes the stamps up to it.
    pub stamp: Option<Stamp>,
    /// A change of the windows, in an item without keys.
    pub window: Option<WindowChange>,
}

/// The value and attributes that a log item writes under a tree key, or `None` for a deletion.
pub type Entry<'e> = Option<(&'e [u8], Attributes)>;

/// The stamp and the windows that were chosen for a log item. They take effect once it has been proposed.
#[derive(Debug)]
pub struct Plan {
    /// The time that the item must record, in Unix milliseconds.
    pub time_ms: u64,
    commit: Commit,
    /// The new [`Window`] of each shard of the group, if the item starts, trims or stops the history or reserves stamps.
    windows: Option<Vec<Option<Window>>>,
}

impl Recorder {
    /// Returns the state of a new leader. `windows` come from [`ShardHistory::recover`](crate::ShardHistory::recover),
    /// and `item_time_ms` is the time of the group's last item.
    pub fn new(windows: Vec<Option<Window>>, item_time_ms: u64) -> Recorder {
        let reserved = windows.iter().flatten().map(|window| window.reserved).max();
        let clock = reserved.map_or(Stamp::default(), |reserved| reserved.max(Stamp::last_of(item_time_ms)));
        // The recovered `reserved` may come from the last change record instead of the stored window, and a flush
        // would hide that record. Resetting it makes the next item store a reservation if it needs one.
        let windows =
            windows.into_iter().map(|window| Some(Window { reserved: Stamp::default(), ..window? }));
        Recorder { windows: windows.collect(), clock, ..Recorder::default() }
    }

    /// Returns the windows of the group's shards.
    pub fn windows(&self) -> &[Option<Window>] {
        &self.windows
    }

    /// Returns the last item of this leader that has changed the windows.
    pub fn windows_op(&self) -> Option<Version> {
        self.windows_op
    }

    /// Returns whether any shard has a history.
    pub fn is_on(&self) -> bool {
        self.windows.iter().any(Option::is_some)
    }

    /// Returns the highest stamp in use.
    pub fn clock(&self) -> Stamp {
        self.clock
    }

    /// Returns the highest stamp that is closed once all items so far are committed.
    pub fn closed(&self) -> Stamp {
        self.locks.iter().map(|(_, stamp)| *stamp).fold(self.clock, Stamp::min)
    }

    /// Returns the highest stamp that was passed to [`Recorder::confirm`].
    pub fn confirmed(&self) -> Stamp {
        self.confirmed
    }

    /// Reports that the items are committed for which [`Recorder::closed`] has returned `closed`.
    pub fn confirm(&mut self, closed: Stamp) {
        self.confirmed = self.confirmed.max(closed);
    }

    /// Reports that a lock was granted at `now_ms`, and returns a stamp that its transaction must exceed. If the group has
    /// a history, no higher stamp is closed (becomes readable) while the lock exists, because the transaction may get it.
    pub fn grant(&mut self, lock: u64, now_ms: u64) -> Stamp {
        let stamp = Stamp::first_of(now_ms);
        if !self.is_on() {
            return stamp;
        }

        let stamp = stamp.max(self.clock);
        self.hold(lock, stamp);
        stamp
    }

    /// Keeps the stamps above `stamp` open for as long as `lock` exists.
    pub fn hold(&mut self, lock: u64, stamp: Stamp) {
        self.locks.push((lock, stamp));
    }

    /// Reports that the transaction with `lock` will exceed `stamp`, so that the stamps up to it can be closed.
    pub fn raise(&mut self, lock: u64, stamp: Stamp) {
        for (_, held) in self.locks.iter_mut().filter(|(other, _)| *other == lock) {
            *held = stamp.max(*held);
        }
    }

    /// Forgets the locks that no longer exist.
    pub fn retain_locks(&mut self, exists: impl Fn(u64) -> bool) {
        self.locks.retain(|(lock, _)| exists(*lock));
    }

    /// Chooses the stamp of the log item `op`, and the new history windows of its shards if it changes them. The item
    /// would record the time `time_ms`, which is raised to that of the highest stamp unless that exceeds `time_ms_max`.
    /// In that case stamps are reserved in the windows instead, so that no later leader reuses them. Nothing takes effect
    /// before `proposed`. A stamp is a place in the order of commits, and a window says how far back a shard's history
    /// reaches.
    pub fn plan(&self, item: &ItemChanges, op: Version, time_ms: u64, time_ms_max: u64) -> Plan {
        // Only items that write keys take a new stamp. If the empty item that closes a stamp took a higher one, the
        // other groups would have to close that one too, without end.
        let has_keys = !item.shards.is_empty();
        let stamp = item.stamp.unwrap_or(if has_keys { self.clock.next_at(time_ms) } else { self.clock });

        let mut high = self.clock.max(stamp);
        let mut windows = None;
        if let Some(change) = item.window {
            high = change.advance(&self.windows, high, time_ms);
            windows = Some(self.windows.iter().map(|old| change.apply(*old, high, op)).collect());
        }

        let time_ms = if high.time_ms() <= time_ms_max { time_ms.max(high.time_ms()) } else { time_ms };
        let is_unreserved = |window: &Window| window.reserved < high;
        if high.time_ms() > time_ms
            && windows.as_ref().unwrap_or(&self.windows).iter().flatten().any(is_unreserved)
        {
            for window in windows.get_or_insert_with(|| self.windows.clone()).iter_mut().flatten() {
                window.reserved = Stamp(high.0.saturating_add(RESERVED_STAMPS));
            }
        }

        // Transactions that hold locks are stored later, but may get any stamp above those of their locks.
        let low = self.locks.iter().map(|(_, stamp)| *stamp).fold(stamp, Stamp::min);
        let commit = Commit { stamp, op, before: op - 1, low, high };
        Plan { time_ms, commit, windows }
    }

    /// Passes each history entry that a log item adds to `write`, with the offset of its shard and its tree key: the
    /// windows that the plan changes or that a flush would delete, and the change records of the shards that have a
    /// history.
    pub fn write(&self, item: &ItemChanges, plan: &Plan, mut write: impl FnMut(u16, &[u8], Entry<'_>)) {
        let mut write_window = |shard, window: &Option<Window>| {
            let value = window.as_ref().map(Window::encode);
            write(shard, Window::KEY, value.as_deref().map(|value| (value, Attributes::default())));
        };
        let shards_with_history = || {
            let window = |shard: u16| self.windows.get(usize::from(shard)).copied().flatten();
            item.shards.iter().filter_map(move |(shard, keys)| Some((*shard, keys, window(*shard)?)))
        };

        match &plan.windows {
            Some(windows) => {
                for (shard, window) in (0..).zip(windows) {
                    write_window(shard, window);
                }
            }
            None => {
                for (shard, _, window) in shards_with_history().filter(|(_, keys, _)| keys.is_flushed()) {
                    write_window(shard, &Some(window));
                }
            }
        }

        for (shard, keys, _) in shards_with_history() {
            keys.write(&plan.commit, |key, value, attributes| write(shard, key, Some((value, attributes))));
        }
    }

    /// Reports that the planned item was proposed.
    pub fn proposed(&mut self, plan: Plan) {
        self.clock = plan.commit.high;
        if let Some(windows) = plan.windows {
            self.windows = windows;
            self.windows_op = Some(plan.commit.op);
            self.confirmed = self.confirmed.min(self.clock);
        }
    }
}
