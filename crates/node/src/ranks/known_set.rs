//! What is known of one sorted set: where it has no members and which come first (the boundary cache), and the rank index.

use super::buckets::{Bucket, Buckets, Key};
use super::front::Front;
use super::voids::{Void, Voids};
use kvorum_engine::Version;

/// Changes that are kept for a scan; with more it has to begin again.
const LOG_CHANGES_MAX: usize = 1 << 17;

/// What a change takes beside the bytes of its key.
const CHANGE_BYTES: usize = size_of::<Logged>() + 16;

/// The same of a set.
const SET_BYTES: usize = size_of::<KnownSet>() + 64;

/// A sorted set as of one version of its metadata entry. Any command that changes a member writes that entry, so this is true as long as the entry has
/// the version.
#[derive(Debug, Default)]
pub(super) struct KnownSet {
    /// The user key.
    pub(super) owner: Box<[u8]>,
    pub(super) version: Version,
    pub(super) voids: Voids,
    pub(super) front: Front,
    /// No member is behind this key; `None`: that is not known.
    last: Option<Key>,
    pub(super) buckets: Option<Buckets>,
    /// Set while a scan reads an earlier state.
    log: Option<Log>,
    /// Tombstones that commands have crossed since all members were asked for, and how often they were.
    crossed: u64,
    whole_asks: u32,
    /// When it was used last.
    pub(super) used: u64,
}

/// Changes since a scan was asked for.
#[derive(Debug, Default)]
struct Log {
    changes: Vec<Logged>,
    bytes: usize,
}

#[derive(Debug)]
struct Logged {
    version: Version,
    key: Key,
    is_added: bool,
}

/// What a scan has found in an earlier state.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Scanned {
    /// A part of the set without members.
    Void(Void),
    /// All members from the first key on, up to but not including the second.
    Counted { from: Key, to: Option<Key>, buckets: Vec<Bucket>, every: u64, last: Option<Key> },
    /// All members of the set, a key behind any that it can have, and how many may be kept. No members: they can't be.
    Whole { members: Option<Vec<Key>>, end: Key, members_max: usize },
}

impl Log {
    /// The changes behind a version.
    fn since(&self, version: Version) -> impl Iterator<Item = &Logged> {
        self.changes.iter().filter(move |change| change.version > version)
    }

    /// The members that were added behind a version.
    fn added_since(&self, version: Version) -> impl Iterator<Item = Key> {
        self.since(version).filter(|change| change.is_added).map(|change| change.key.clone())
    }
}

impl KnownSet {
    pub(super) fn new(owner: &[u8], version: Version) -> KnownSet {
        KnownSet { owner: owner.into(), version, ..KnownSet::default() }
    }

    /// What it takes in memory.
    pub(super) fn bytes(&self) -> usize {
        let of_key = |key: &Option<Key>| key.as_ref().map_or(0, |key| key.len());
        let log = self.log.as_ref().map_or(0, |log| log.bytes + log.changes.len() * CHANGE_BYTES);
        let others = of_key(&self.last) + self.voids.bytes() + self.front.bytes();
        SET_BYTES + self.owner.len() + others + log + self.buckets.as_ref().map_or(0, Buckets::bytes)
    }

    /// Takes a member that was added or removed over. Answers false if what is known can't be true.
    #[must_use]
    pub(super) fn change(&mut self, version: Version, key: &[u8], is_added: bool) -> bool {
        if let Some(log) = &mut self.log {
            log.bytes += key.len();
            log.changes.push(Logged { version, key: key.into(), is_added });
            if log.changes.len() > LOG_CHANGES_MAX {
                self.log = None;
            }
        }
        self.front.change(key, is_added);
        if is_added {
            self.voids.fill(key);
        }
        let is_behind = is_added && self.last.as_ref().is_some_and(|last| **last < *key);
        if is_behind {
            self.last = Some(key.into());
        }
        let Some(buckets) = &mut self.buckets else { return true };
        is_behind && buckets.append(key) || buckets.change(key, is_added)
    }

    /// Forgets half of the ranks, unless one of `every_max` members or fewer is known by then. Answers whether it did.
    pub(super) fn thin_out(&mut self, every_max: u64) -> bool {
        self.buckets.as_mut().is_some_and(|buckets| buckets.thin_out(every_max))
    }

    /// Notes tombstones that were crossed. Answers whether it is time to ask for all members: after `first` of them, then after twice as many each time, as
    /// that may be of no use.
    pub(super) fn is_worth_whole(&mut self, crossed: u64, first: u64) -> bool {
        self.crossed += crossed;
        let is_worth = self.crossed.unbounded_shr(self.whole_asks) >= first;
        if is_worth {
            (self.crossed, self.whole_asks) = (0, self.whole_asks + 1);
        }
        is_worth
    }

    /// From now on changes are kept, for a scan that reads a later state than this one.
    pub(super) fn begin_log(&mut self) {
        self.log.get_or_insert_default();
    }

    /// Whether a scan is waited for.
    pub(super) fn is_logging(&self) -> bool {
        self.log.is_some()
    }

    /// Takes over what a scan has found in the state of a version, with the changes since. Answers false if what is known can't be true.
    #[must_use]
    pub(super) fn learn(&mut self, version: Version, scanned: Scanned) -> bool {
        let Some(log) = self.log.take() else { return true };
        match scanned {
            Scanned::Void(void) => {
                self.voids.add(void);
                log.added_since(version).for_each(|key| self.voids.fill(&key));
            }
            Scanned::Whole { members: None, .. } => {}
            Scanned::Whole { members: Some(members), end, members_max } => {
                self.front = Front::whole(members, end, members_max);
                log.since(version).for_each(|change| self.front.change(&change.key, change.is_added));
                if self.front.is_whole() {
                    (self.buckets, self.last, self.voids) = Default::default();
                }
            }
            Scanned::Counted { from, to, buckets, every, last } => {
                let mut counted = Buckets::new(buckets, every);
                let is_inside = |key: &[u8]| *from <= *key && to.as_ref().is_none_or(|to| *key < **to);
                for change in log.since(version).filter(|change| is_inside(&change.key)) {
                    if !counted.change(&change.key, change.is_added) {
                        return false;
                    }
                }
                if let Some(known) = &mut self.buckets {
                    known.split(&from, counted.into_parts());
                } else if from.is_empty() && to.is_none() {
                    self.last = last.into_iter().chain(log.added_since(version)).max();
                    self.buckets = Some(counted);
                }
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_members_are_known_with_the_changes_since_their_scan_until_they_are_too_many() {
        let key = |number: u16| Key::from(number.to_be_bytes());
        let mut known = KnownSet::new(b"q", 1);
        known.begin_log();
        assert!(
            known.change(2, &key(5), true)
                && known.change(3, &key(1), false)
                && known.change(4, &key(2), true)
        );
        let members = Some(vec![key(1), key(5)]);
        assert!(known.learn(2, Scanned::Whole { members, end: key(999), members_max: 300 }));
        let all =
            |known: &KnownSet| Some(known.front.all_of((&key(0), &key(999)))?.cloned().collect::<Vec<_>>());
        assert_eq!(all(&known), Some(vec![key(2), key(5)]));
        assert!((10..308).all(|number| known.change(5, &key(number), true)));
        assert_eq!(all(&known).map(|all| all.len()), Some(300));
        assert!(known.change(6, &key(500), true));
        assert_eq!(all(&known), None);
    }
}
