//! A global record of what happened in the simulation, independent of any member's view, against which the
//! invariants are checked.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_sync::{Applied, Digest, Epoch, OpId, StoreId};

use crate::node::Node;
use crate::plan::KEYS;
use crate::tree::{Key, Tree, Value, WriteSet};

/// The state observed at an applied index: its digest and the value of every key.
type Seen = (Digest, Vec<(u64, Value)>);

/// The facts observed so far in a run.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The values of each item.
    pub(crate) items: BTreeMap<OpId, WriteSet>,
    /// The committed items that wrote each key. A clear counts for every key.
    pub(crate) committed: BTreeMap<Key, BTreeSet<OpId>>,
    /// The store that led each epoch, with the start count of its process.
    pub(crate) led: BTreeMap<Epoch, (StoreId, u64)>,
    pub(crate) seen: BTreeMap<OpId, Seen>,
    /// A count of the reported commits, for the summary.
    pub(crate) commits: u64,
    /// The first violation found.
    pub(crate) failure: Option<String>,
}

impl Ledger {
    pub(crate) fn fail(&mut self, text: impl FnOnce() -> String) {
        if self.failure.is_none() {
            self.failure = Some(text());
        }
    }

    /// Records an item's values, and checks that its op id has not been used for other values.
    pub(crate) fn item(&mut self, op: OpId, writes: &WriteSet) {
        let known = self.items.entry(op).or_insert_with(|| writes.clone());
        if known != writes {
            let text = format!("one item per op id: {op} names {known:?} and {writes:?}");
            self.fail(|| text);
        }
    }

    /// Records that a leader reported an item as committed.
    pub(crate) fn commit(&mut self, op: OpId) {
        self.commits += 1;
        let Some(writes) = self.items.get(&op) else { return };
        let cleared = (0..KEYS as Key).filter(|_| writes.clear);
        for key in cleared.chain(writes.puts.iter().map(|(key, _)| *key)) {
            self.committed.entry(key).or_default().insert(op);
        }
    }

    /// Finds a key whose last committed write up to `upto` is missing from `tree`, and returns it with that
    /// write's op id.
    fn lost(&self, tree: &Tree, upto: OpId) -> Option<(Key, OpId)> {
        self.committed.iter().find_map(|(key, ops)| {
            let last = ops.range(..=upto).next_back()?;
            let (version, value) = tree.newest(*key, upto);
            let shows =
                version >= last.version() || (value.is_none() && self.may_be_absent(*key, *last, upto));
            (!shows).then_some((*key, *last))
        })
    }

    /// Returns whether an item in `from..=upto`, even one that was never acknowledged, deleted the key. Its
    /// tombstone may have been purged, which leaves the key indistinguishable from one that was never
    /// written.
    pub(crate) fn may_be_absent(&self, key: Key, from: OpId, upto: OpId) -> bool {
        let absent =
            |writes: &WriteSet| (writes.clear && key < KEYS as Key) || writes.puts.contains(&(key, None));
        from <= upto && self.items.range(from..=upto).any(|(_, writes)| absent(writes))
    }

    /// Records a new leader. Checks that the epoch had no other leader, and that this one has every committed
    /// item.
    pub(crate) fn lead(&mut self, epoch: Epoch, node: &Node) {
        let run = (node.store, node.boot);
        if let Some(other) = self.led.insert(epoch, run)
            && other != run
        {
            self.fail(|| format!("one leader per epoch: {epoch} was led by {other:?} and by {run:?}"));
        }
        if let Some((key, op)) = self.lost(&node.disk.live.tree, OpId::new(epoch, kvorum_sync::SERIAL_MAX)) {
            self.fail(|| {
                format!("committed kept: {} leads {epoch} without {op}, which wrote key {key}", node.store)
            });
        }
    }

    /// Checks that a member's state at an applied index contains all committed writes and matches that of the
    /// other members.
    pub(crate) fn visible(&mut self, applied: Applied, node: &Node) {
        if node.bad {
            return;
        }
        if applied.op < node.disk.live.floor {
            // The applied index is below the GC watermark, as after a file transfer, so the state at that
            // index is gone and the replica must not serve reads.
            let readable = node.process.as_ref().is_some_and(|process| process.replica.is_readable());
            if readable {
                self.fail(|| format!("history kept: {} would show {} without it", node.store, applied.op));
            }
            return;
        }
        let tree = &node.disk.live.tree;
        if let Some((key, op)) = self.lost(tree, applied.op) {
            let at = applied.op;
            self.fail(|| {
                format!("committed kept: {} shows {at} without {op}, which wrote key {key}", node.store)
            });
        }
        let values: Vec<(u64, Value)> = (0..KEYS as Key)
            .map(|key| tree.newest(key, applied.op))
            .map(|(version, value)| if value.is_none() { (0, None) } else { (version, value) })
            .collect();
        let seen = (applied.digest, values);
        let known = self.seen.entry(applied.op).or_insert_with(|| seen.clone());
        if *known != seen {
            let text = format!(
                "one prefix: at {} another replica saw {known:?}, {} sees {seen:?}",
                applied.op, node.store
            );
            self.fail(|| text);
        }
    }
}
