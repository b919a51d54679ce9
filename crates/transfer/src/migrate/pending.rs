//! The keys of a primary that are not known to be equal at the target.
//!
//! The list need not survive a crash, because every switch begins with a comparison of all keys.

use crate::clock;
use crate::data::record::{Namespace, Words};
use crate::remote::own_keys::is_own_key;
use kvorum_model::{Args, resolve, slot};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

/// Beyond this size the list is dropped, and all keys are compared instead.
const BYTES_MAX: usize = 128 << 20;
const ENTRY_BYTES: usize = 96;

/// A key is read this long after a write, so that one read covers several. The delay doubles while the key is busy.
const DELAY: Duration = Duration::from_millis(250);
const DOUBLINGS_MAX: u32 = 8;

#[derive(Clone, Copy)]
pub(super) struct Entry {
    /// Whether the target has missed a write. Otherwise the key only awaits its comparison.
    pub(super) is_wrong: bool,
    /// Whether a write has arrived since the last read began.
    pub(super) is_written: bool,
    reads: u32,
    due: Instant,
}

#[derive(Default)]
pub(super) struct Pending {
    keys: BTreeMap<Namespace, HashMap<Vec<u8>, Entry>>,
    bytes: usize,
    /// In a cluster, the slots of the primary.
    pub(super) slots: Option<BTreeSet<u16>>,
    /// Whether this list has seen every write since the snapshot, so that no key is wrong without being marked so.
    pub(super) knows_all_misses: bool,
    /// Whether keys may differ that are not listed.
    pub(super) has_gap: bool,
    /// Whether all keys are being compared. A scan can miss a key that is written meanwhile, so such keys are listed.
    pub(super) is_comparing: bool,
    /// Whether the last write has arrived. The target lets keys and fields expire too, so they must not keep the switch from ending.
    pub(super) ignores_expirations: bool,
    /// The number of writes that cannot have been expirations.
    pub(super) writes: u64,
}

impl Pending {
    pub(super) fn len(&self) -> usize {
        self.keys.values().map(HashMap::len).sum()
    }

    pub(super) fn get(&self, database: &str, key: &[u8]) -> Option<Entry> {
        self.keys.get(database)?.get(key).copied()
    }

    pub(super) fn owns(&self, key: &[u8]) -> bool {
        self.slots.as_ref().is_none_or(|slots| slots.contains(&slot(key)))
    }

    /// Returns whether a command concerns a slot of another primary. A node that imports a slot passes on its writes.
    pub(super) fn is_foreign(&self, words: &Words) -> bool {
        if self.slots.is_none() {
            return false;
        }

        let words = Vec::from_iter(words.iter().map(Vec::as_slice));
        resolve(Args::new(&words))
            .is_ok_and(|spec| spec.keys_of(Args::new(&words)).any(|key| !self.owns(key)))
    }

    /// Returns whether a switch must not leave a key unread.
    pub(super) fn may_be_wrong(&self, database: &str, key: &[u8]) -> bool {
        !self.knows_all_misses || self.get(database, key).is_some_and(|entry| entry.is_wrong)
    }

    /// Returns the record of a pending key, which is listed first if necessary. A list that has grown too large is
    /// dropped before that, so that all keys will be compared.
    fn entry(&mut self, database: &Namespace, key: &[u8]) -> &mut Entry {
        if self.bytes > BYTES_MAX {
            self.note_gap();
        }

        self.keys.entry(database.clone()).or_default().entry(key.to_vec()).or_insert_with(|| {
            self.bytes += key.len() + ENTRY_BYTES;
            Entry { is_wrong: false, is_written: true, reads: 0, due: clock::now() + DELAY }
        })
    }

    /// Lists a key that has been written, unless it is a transfer's own key or belongs to another primary. `is_wrong`
    /// means that the target has missed the write.
    pub(super) fn add(&mut self, database: &Namespace, key: &[u8], is_wrong: bool) {
        if !is_own_key(key) && self.owns(key) {
            let entry = self.entry(database, key);
            entry.is_written = true;
            entry.is_wrong |= is_wrong;
        }
    }

    /// Notes that a key is about to be read, so that a write from now on is noticed, and doubles the delay until its next
    /// read.
    pub(super) fn begin_read(&mut self, database: &Namespace, key: &[u8]) {
        let entry = self.entry(database, key);
        entry.is_written = false;
        entry.reads = (entry.reads + 1).min(DOUBLINGS_MAX);
        entry.due = clock::now() + DELAY * (1 << entry.reads);
    }

    pub(super) fn remove(&mut self, database: &str, key: &[u8]) {
        if self.keys.get_mut(database).and_then(|keys| keys.remove(key)).is_some() {
            self.bytes -= key.len() + ENTRY_BYTES;
        }
    }

    /// Notes that any key may differ, so that all must be compared, and drops the list.
    pub(super) fn note_gap(&mut self) {
        self.knows_all_misses = false;
        self.keys = BTreeMap::new();
        self.bytes = 0;
        self.has_gap = true;
    }

    pub(super) fn note_flush(&mut self) {
        for entry in self.keys.values_mut().flat_map(HashMap::values_mut) {
            entry.is_written = true;
        }
    }

    /// Lists the keys of a source's command that must be compared later. If the command was not replayed at the target,
    /// all its keys are marked as wrong. Otherwise they are listed only if they already are, or if the command may have
    /// computed them from a key that differs.
    pub(super) fn note_command(&mut self, database: &Namespace, words: &Words, is_replayed: bool) {
        // With no key listed, a replayed command has the same result on both sides.
        if is_replayed && self.bytes == 0 && !self.is_comparing {
            return;
        }

        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let keys: Vec<&[u8]> = match resolve(Args::new(&words)) {
            Ok(spec) => spec.keys_of(Args::new(&words)).collect(),
            // Any argument of an unknown command may be a key.
            Err(_) => words[1..].iter().copied().filter(|word| word.len() <= u16::MAX.into()).collect(),
        };

        // `None` if none of the keys is listed.
        let is_any_wrong =
            keys.iter().filter_map(|key| self.get(database, key)).map(|entry| entry.is_wrong).max();
        let ignores_old_values = matches!(
            words[..],
            [b"DEL" | b"UNLINK" | b"MSET", ..] | [b"SET", _, _] | [b"SET", _, _, b"PXAT", _]
        );
        // The result is suspect if the command may have read a key that differs: a listed one, any key during a
        // comparison of all, or one that the patterns of `SORT` read without naming it.
        let is_suspect =
            !ignores_old_values && (is_any_wrong.is_some() || self.is_comparing || words[0] == b"SORT");

        for key in keys {
            if !is_replayed || is_suspect || self.get(database, key).is_some() {
                let is_wrong = !is_replayed || is_suspect && is_any_wrong == Some(true);
                self.add(database, key, is_wrong);
            }
        }
    }

    /// Returns the keys of each database, or only those that are due at a time.
    pub(super) fn list(&self, due_at: Option<Instant>) -> Vec<(Namespace, Vec<Vec<u8>>)> {
        let due = |keys: &HashMap<Vec<u8>, Entry>| {
            keys.iter()
                .filter(|(_, entry)| due_at.is_none_or(|now| entry.due <= now))
                .map(|(key, _)| key.clone())
                .collect()
        };
        self.keys.iter().map(|(database, keys)| (database.clone(), due(keys))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missed_write_spreads_to_the_keys_that_are_computed_from_its_key() {
        let (mut pending, zero) = (Pending::default(), Namespace::from("0"));
        for (index, command) in
            ["INCR a", "RENAME a b", "DEL b c", "SUNIONSTORE d b", "INCR e"].into_iter().enumerate()
        {
            pending.note_command(&zero, &command.split(' ').map(Vec::from).collect(), index > 0);
        }
        let listed = b"abcde".map(|key| pending.get("0", &[key]).map(|entry| entry.is_wrong));
        assert_eq!(listed, [Some(true), Some(true), None, Some(true), None]);
    }
}
