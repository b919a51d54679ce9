//! What a node remembers of large sorted sets, so that their commands need not read what is not asked for:
//!
//! - the **boundary cache**: the first members, and places without any. Reads leave out the tombstones of everything that was popped
//!   there, which are crossed once. Of a small set with many tombstones the first members are all of them.
//! - the **rank index**: members with their ranks, all of them as long as there is memory for it. `ZRANK`, `ZCOUNT` and `ZRANGE` deep inside begin at the
//!   next one.
//!
//! The pending entries of a stream come and go as the members of a queue do: they have places without any, too.
//!
//! All of it is as of one version of a set's metadata entry, which every write to the set changes. Writers take it along ([`RankChanges`]); whatever
//! else happens to a tree (another leader has written to it, items were taken back, it was cleared) shows by another version, and the set is
//! forgotten. A caller that asks or changes something holds the latch of the set's shard.

mod buckets;
mod changes;
mod front;
mod known_set;
mod voids;

pub(crate) use buckets::{Bucket, Key, Place, halve};
pub(crate) use changes::{RankChanges, version_in};
pub(crate) use known_set::Scanned;
pub(crate) use voids::{Void, behind};

use hashbrown::HashMap;
use known_set::KnownSet;
use kvorum_engine::{TreeId, Version};
use kvorum_model::Incarnation;
use parking_lot::Mutex;
use std::collections::vec_deque;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// A part of the memory setting, at most.
const MEMORY_PART: u64 = 64;

/// All members are known of sets with up to so many times [`RankSettings::every`], and stay so up to twice as many …
const WHOLE_EVERY_MAX: u64 = 16;
/// … once commands have crossed so many times that in tombstones.
const WHOLE_CROSSED_EVERY_MIN: u64 = 8;

/// What is remembered of large sorted sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RankSettings {
    /// A command that would pass more members than this asks the rank index, which knows one of so many at least, and all as long as there is
    /// memory for them; 0: nothing is remembered.
    pub every: u32,
    /// What that takes in memory at most; `None`: a sixty-fourth of the node's.
    pub bytes_max: Option<u64>,
}

impl Default for RankSettings {
    fn default() -> RankSettings {
        RankSettings { every: 512, bytes_max: None }
    }
}

/// The members of a sorted set by score: an incarnation in a tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct SetId {
    pub(crate) tree: TreeId,
    pub(crate) incarnation: Incarnation,
}

/// A sorted set as its tree has it now.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SetNow<'k> {
    pub(crate) id: SetId,
    /// The user key.
    pub(crate) owner: &'k [u8],
    /// Of its metadata entry.
    pub(crate) version: Version,
}

/// What is known of all sets.
pub(crate) struct Ranks {
    every: u64,
    bytes_max: usize,
    known: Mutex<Known>,
    /// Number of sets, to be read without the lock.
    sets: AtomicUsize,
    bytes: AtomicU64,
    /// Held by a scan: others that wait for the same need not read it again.
    pub(crate) scanning: Mutex<()>,
}

#[derive(Default)]
struct Known {
    sets: HashMap<SetId, KnownSet>,
    bytes: usize,
    /// Rises with each use of a set.
    uses: u64,
}

impl Ranks {
    pub(crate) fn new(settings: RankSettings, memory_bytes: u64) -> Ranks {
        let bytes_max = settings.bytes_max.unwrap_or(memory_bytes / MEMORY_PART);
        Ranks {
            every: settings.every.into(),
            bytes_max: usize::try_from(bytes_max).unwrap_or(usize::MAX),
            known: Mutex::default(),
            sets: AtomicUsize::new(0),
            bytes: AtomicU64::new(0),
            scanning: Mutex::new(()),
        }
    }

    /// So many members are passed one by one, and no more; `None`: nothing is remembered.
    pub(crate) fn every(&self) -> Option<u64> {
        Some(self.every).filter(|every| *every > 0)
    }

    /// What it may take in memory.
    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// What it takes in memory.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Whether nothing is known of any set.
    pub(crate) fn is_empty(&self) -> bool {
        self.sets.load(Relaxed) == 0
    }

    /// Whether something is known of a set.
    pub(crate) fn knows(&self, id: SetId) -> bool {
        !self.is_empty() && self.known.lock().sets.contains_key(&id)
    }

    /// Does something with what is known of a set, which is forgotten if that is of another state, or if `work` answers nothing. `begins`: a set that is
    /// not known yet becomes known.
    fn with<T>(
        &self,
        set: SetNow<'_>,
        begins: bool,
        work: impl FnOnce(&mut KnownSet) -> Option<T>,
    ) -> Option<T> {
        if self.is_empty() && !begins {
            return None;
        }
        let mut known = self.known.lock();
        let known = &mut *known;
        known.uses += 1;
        let is_same = |known: &KnownSet| known.version == set.version && *known.owner == *set.owner;
        if known.sets.get(&set.id).is_some_and(|known| !is_same(known)) {
            self.forget(known, set.id);
        }
        if begins && !known.sets.contains_key(&set.id) {
            let new = KnownSet::new(set.owner, set.version);
            known.bytes += new.bytes();
            known.sets.insert(set.id, new);
        }
        let found = known.sets.get_mut(&set.id)?;
        found.used = known.uses;
        let before = found.bytes();
        let done = work(found);
        known.bytes = known.bytes + found.bytes() - before;
        if done.is_none() {
            self.forget(known, set.id);
        }
        self.make_room(known);
        done
    }

    fn forget(&self, known: &mut Known, id: SetId) {
        if let Some(forgotten) = known.sets.remove(&id) {
            known.bytes -= forgotten.bytes();
        }
        self.sets.store(known.sets.len(), Relaxed);
        self.bytes.store(known.bytes as u64, Relaxed);
    }

    /// If all sets take more than they may, forgets ranks until they take three quarters of it: first those that commands can do without, then whole
    /// sets. It begins with the sets that were not used for longest.
    fn make_room(&self, known: &mut Known) {
        if known.bytes > self.bytes_max {
            let enough = self.bytes_max / 4 * 3;
            let mut by_use: Vec<_> = known.sets.iter().map(|(id, set)| (set.used, *id)).collect();
            by_use.sort_unstable_by_key(|(used, _)| *used);
            let mut is_thinner = true;
            while std::mem::take(&mut is_thinner) {
                for (_, id) in &by_use {
                    let Some(set) = known.sets.get_mut(id).filter(|_| known.bytes > enough) else { break };
                    let before = set.bytes();
                    is_thinner |= set.thin_out(self.every);
                    known.bytes = known.bytes + set.bytes() - before;
                }
            }
            for (_, id) in by_use {
                if known.bytes <= enough {
                    break;
                }
                self.forget(known, id);
            }
        }
        self.sets.store(known.sets.len(), Relaxed);
        self.bytes.store(known.bytes as u64, Relaxed);
    }

    /// The first part of a range, or the last one, in which a set may have members; `None`: it has none there.
    pub(crate) fn next_part(
        &self,
        set: SetNow<'_>,
        (low, high): (&[u8], &[u8]),
        is_backward: bool,
    ) -> Option<(Key, Key)> {
        let found = self.with(set, false, |known| Some(known.voids.next_part((low, high), is_backward)));
        found.unwrap_or_else(|| Some((low.into(), high.into())))
    }

    /// Shows the first so many members of a range, or the last ones, if they are known, and answers whether they are. `each` must not ask for anything here.
    pub(crate) fn visit_front(
        &self,
        set: SetNow<'_>,
        (range, is_backward): ((&[u8], &[u8]), bool),
        count: usize,
        mut each: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> bool {
        if is_backward {
            return self
                .of_whole(set, range, |all| all.rev().take(count).try_for_each(|key| each(key)))
                .is_some();
        }
        let visit =
            |known: &mut KnownSet| Some(known.front.of(range, count).map(|mut all| all.try_for_each(each)));
        self.with(set, false, visit).flatten().is_some()
    }

    /// Looks at the members of a range; `None`: not all members of the set are known. `look` must not ask for anything here.
    pub(crate) fn of_whole<T>(
        &self,
        set: SetNow<'_>,
        range: (&[u8], &[u8]),
        look: impl FnOnce(vec_deque::Iter<'_, Key>) -> T,
    ) -> Option<T> {
        self.with(set, false, |known| Some(known.front.all_of(range).map(look))).flatten()
    }

    /// Of sets with more members than this not all become known.
    pub(crate) fn whole_members_max(&self) -> u64 {
        self.every * WHOLE_EVERY_MAX
    }

    /// A command has crossed so many tombstones of a set. Answers whether all its members should become known.
    pub(crate) fn is_worth_whole(&self, set: SetNow<'_>, crossed: u64) -> bool {
        let first = self.every * WHOLE_CROSSED_EVERY_MIN;
        self.with(set, true, |known| Some(known.is_worth_whole(crossed, first))) == Some(true)
    }

    /// The key before which all members are known, empty if none is; `None`: the set is not known, or enough of its members are.
    pub(crate) fn front_end(&self, set: SetNow<'_>) -> Option<Key> {
        self.with(set, false, |known| {
            let (end, has_room) = known.front.end();
            Some(has_room.then(|| end.into()))
        })
        .flatten()
    }

    /// These are all members from that key up to `end`. `low`: no key of the set is before it.
    pub(crate) fn extend_front(&self, set: SetNow<'_>, low: &[u8], members: Vec<Key>, end: Key) {
        self.with(set, false, |known| {
            known.front.extend(members, end);
            // Those who scan need not cross what was popped from the front.
            known.voids.add(Void { from: low.into(), to: known.front.first().into(), crossed: 0 });
            Some(())
        });
    }

    /// A set has no members there.
    pub(crate) fn note_voids(&self, set: SetNow<'_>, voids: impl IntoIterator<Item = Void>) {
        self.with(set, true, |known| {
            voids.into_iter().for_each(|void| known.voids.add(void));
            Some(())
        });
    }

    /// Where a key is among the members of a set; `None`: they were not counted.
    pub(crate) fn of_key(&self, set: SetNow<'_>, key: &[u8]) -> Option<Place> {
        self.with(set, false, |known| Some(known.buckets.as_ref().and_then(|all| all.of_key(key)))).flatten()
    }

    /// Where the member of a rank is.
    pub(crate) fn of_rank(&self, set: SetNow<'_>, rank: u64) -> Option<Place> {
        self.with(set, false, |known| Some(known.buckets.as_ref().and_then(|all| all.of_rank(rank))))
            .flatten()
    }

    /// Number of members; `None`: they were not counted.
    pub(crate) fn count(&self, set: SetNow<'_>) -> Option<u64> {
        self.with(set, false, |known| Some(known.buckets.as_ref().map(buckets::Buckets::count))).flatten()
    }

    /// Puts several buckets in place of the one that begins with a key.
    pub(crate) fn split(&self, set: SetNow<'_>, from: &[u8], parts: Vec<Bucket>) {
        self.with(set, false, |known| {
            if let Some(buckets) = &mut known.buckets {
                buckets.split(from, parts);
            }
            Some(())
        });
    }

    /// Keeps the changes of a set from now on, for a scan of it.
    pub(crate) fn begin_scan(&self, set: SetNow<'_>) {
        self.with(set, true, |known| {
            known.begin_log();
            Some(())
        });
    }

    /// Whether a scan of the set is still waited for.
    pub(crate) fn awaits_scan(&self, id: SetId) -> bool {
        self.known.lock().sets.get(&id).is_some_and(KnownSet::is_logging)
    }

    /// Takes over what a scan has found in the state of a version.
    pub(crate) fn learn(&self, id: SetId, version: Version, scanned: Scanned) {
        let now = self.known.lock().sets.get(&id).map(|known| (known.owner.clone(), known.version));
        // A later version than the latest that writers know of is not theirs.
        let Some((owner, latest)) = now.filter(|(_, latest)| *latest >= version) else { return };
        let set = SetNow { id, owner: &owner, version: latest };
        self.with(set, false, |known| known.learn(version, scanned).then_some(()));
    }
}
