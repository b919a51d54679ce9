//! A model for testing compaction against views. After any order of writes, flushes and compactions, every
//! valid view must see what the plain list of all operations implies. Entries that purge markers (range
//! deletions) cover may be missing, and must all be gone in the end.

use super::purge::{PurgeCollector, Purges};
use super::rules::{MemorySpan, Present, Rules, Span};
use super::stream::{KeptEntry, Stream};
use crate::iter::{Cleared, Clears, Lookup, Step, Visibility};
use crate::options::PurgeKeys;
use crate::sst::{Compression, Head, Properties};
use crate::types::{InternalEntry, Kind, Sequence, Space, Version};
use crate::version::Until;
use bytes::Bytes;
use proptest::prelude::*;
use std::sync::Arc;

fn head_of(entry: &InternalEntry) -> Head {
    let &InternalEntry { version, sequence, kind, late, expires_at, tag, .. } = entry;
    Head { version, sequence, kind, late, expires_at, tag }
}

pub(super) const KEYS: u8 = 3;
pub(super) const PURGE: PurgeKeys = PurgeKeys { marker: 0x22, covered: 0x20, trees: "" };
/// The purge markers (range deletions) that the test writes: the key suffix of each, and the end of its range
/// if that is not a prefix range.
const MARKERS: [(&[u8], Option<&[u8]>); 3] = [(b"", None), (&[1], None), (&[0], Some(&[2]))];
pub(super) const VERSIONS: u64 = 16;
/// The expected result for a key: the version and payload of an unexpired value.
type Answer = Option<(Version, Bytes)>;

/// Returns the bytes of the test key with this number. Purge markers (range deletions) can cover every key
/// except number 0.
pub(super) fn key_of(key: u8) -> Bytes {
    if key == 0 { Bytes::from_static(&[0x10]) } else { Bytes::copy_from_slice(&[PURGE.covered, key]) }
}

fn marker_key(marker: usize) -> Bytes {
    [&[PURGE.marker], MARKERS[marker].0].concat().into()
}

/// Returns whether the purge marker (range deletion) with this index in `MARKERS` covers the test key with
/// this number.
fn covers(marker: usize, key: u8) -> bool {
    key > 0 && [true, key == 1, key < 2][marker]
}

#[derive(Debug, Clone)]
pub(super) enum Action {
    Put {
        key: u8,
        version: Version,
        expires_at: Option<u64>,
    },
    Delete {
        key: u8,
        version: Version,
    },
    Retract {
        key: u8,
        version: Version,
    },
    Clear {
        version: Version,
        with: Option<u8>,
    },
    RetractClear {
        version: Version,
    },
    Purge {
        marker: usize,
        version: Version,
    },
    /// Undoes the `nth` of the purge markers (range deletions) that were written.
    RetractPurge {
        nth: usize,
    },
    DropUnread,
    Seal,
    Snapshot,
    Release,
    Floor(Version),
    TombstoneFloor(Version),
    ExpiryFloor(u64),
    PresentFloor(Version),
    /// Lets the entries that expired by this time leave the present.
    ExpiredBy(u64),
    /// Drops the oldest runs of the past, as far as the floors allow.
    DropRuns,
    Compact {
        from: usize,
        count: usize,
    },
}

pub(super) fn action() -> impl Strategy<Value = Action> {
    let key = || 0..KEYS;
    let version = || 1..VERSIONS;
    prop_oneof![
        12 => (key(), version(), proptest::option::weighted(0.2, 1u64..8))
            .prop_map(|(key, version, expires_at)| Action::Put { key, version, expires_at }),
        5 => (key(), version()).prop_map(|(key, version)| Action::Delete { key, version }),
        4 => (key(), version()).prop_map(|(key, version)| Action::Retract { key, version }),
        1 => (version(), proptest::option::of(key())).prop_map(|(version, with)| Action::Clear { version, with }),
        1 => version().prop_map(|version| Action::RetractClear { version }),
        3 => (0..MARKERS.len(), version()).prop_map(|(marker, version)| Action::Purge { marker, version }),
        2 => (0usize..9).prop_map(|nth| Action::RetractPurge { nth }),
        2 => Just(Action::DropUnread),
        6 => Just(Action::Seal),
        2 => Just(Action::Snapshot),
        2 => Just(Action::Release),
        2 => version().prop_map(Action::Floor),
        2 => version().prop_map(Action::TombstoneFloor),
        1 => (1u64..8).prop_map(Action::ExpiryFloor),
        2 => version().prop_map(Action::PresentFloor),
        1 => (1u64..8).prop_map(Action::ExpiredBy),
        2 => Just(Action::DropRuns),
        6 => (0usize..5, 1usize..5).prop_map(|(from, count)| Action::Compact { from, count }),
    ]
}

#[derive(Default, Clone, Debug)]
pub(super) struct Source {
    pub(super) data: Vec<InternalEntry>,
    pub(super) clears: Vec<InternalEntry>,
    purged_upto: Version,
}

impl Source {
    fn add(&mut self, space: Space, entry: InternalEntry) {
        let list = if space == Space::Clears { &mut self.clears } else { &mut self.data };
        list.push(entry);
        list.sort_by_key(|e| (e.key.clone(), !e.version, !e.sequence));
    }

    fn span(&self) -> Span {
        let versions = || self.data.iter().chain(&self.clears).map(|e| e.version);
        Span {
            smallest_key: self.data.first().map_or(Bytes::new(), |e| e.key.clone()),
            largest_key: self.data.last().map_or(Bytes::new(), |e| e.key.clone()),
            has_data: !self.data.is_empty(),
            smallest_version: versions().min().unwrap_or(Version::MAX),
            largest_version: versions().max().unwrap_or(0),
            smallest_late: self.data.iter().filter(|e| e.late).map(|e| e.version).min(),
            has_retracts: self.data.iter().any(|e| e.kind == Kind::Retract),
            note_versions: None,
            purged_upto: self.purged_upto,
            filter: None,
        }
    }

    fn properties(&self) -> Properties {
        let span = self.span();
        let mut properties = Properties::empty(1, 0, 0, Compression::None);
        (properties.entries, properties.clears) = (self.data.len() as u64, self.clears.len() as u64);
        (properties.smallest_key, properties.largest_key) = (span.smallest_key, span.largest_key);
        (properties.smallest_version, properties.largest_version) =
            (span.smallest_version, span.largest_version);
        properties
    }
}

#[derive(Default)]
pub(super) struct World {
    newest_only: bool,
    /// All operations ever written, in order, with their real sequences.
    truth: Vec<(Space, InternalEntry)>,
    memory: Source,
    /// The simulated tables, newest first.
    pub(super) sources: Vec<Source>,
    /// The runs of the past, oldest first.
    pub(super) past: Vec<(Until, Source)>,
    present_floor: Version,
    pub(super) expired_by: u64,
    sequence: Sequence,
    sealed_largest: Version,
    pub(super) snapshots: Vec<Sequence>,
    floor: Version,
    tombstone_floor: Version,
    collected: Version,
    expiry_floor: u64,
    /// The purge markers (range deletions) that compaction may apply, each with the version below which it
    /// covers keys. A marker never leaves this list.
    pub(super) acting: Vec<(usize, Version)>,
}

impl World {
    pub(super) fn new(newest_only: bool) -> World {
        World { newest_only, ..World::default() }
    }

    /// Writes an operation to the model. `key` is the number of a test key, or `None` for a clear. A value gets a
    /// payload with its sequence, so that every write can be told from the others.
    fn write(
        &mut self,
        space: Space,
        key: Option<u8>,
        version: Version,
        kind: Kind,
        expires_at: Option<u64>,
    ) {
        let payload = if kind == Kind::Value {
            Bytes::from(format!("written {}", self.sequence + 1))
        } else {
            Bytes::new()
        };
        self.write_entry(space, key.map_or_else(Bytes::new, key_of), version, kind, expires_at, payload);
    }

    /// Gives an entry the next sequence, and adds it both to the list of all operations and to the simulated memtable.
    /// It is `late` if a flushed table may already have this or a higher version.
    fn write_entry(
        &mut self,
        space: Space,
        key: Bytes,
        version: Version,
        kind: Kind,
        expires_at: Option<u64>,
        payload: Bytes,
    ) {
        self.sequence += 1;
        let sequence = self.sequence;
        let late = space == Space::Data && version <= self.sealed_largest;
        let entry = InternalEntry { key, version, sequence, kind, late, expires_at, tag: 0, payload };
        self.truth.push((space, entry.clone()));
        self.memory.add(space, entry);
    }

    fn retract_marker(&mut self, nth: usize) {
        let is_marker = |(_, e): &&(Space, InternalEntry)| {
            e.key.starts_with(&[PURGE.marker]) && e.kind == Kind::Value && !self.refuses(e.version)
        };
        let markers: Vec<_> = self.truth.iter().filter(is_marker).map(|(_, e)| e).collect();
        if let Some(marker) = markers.get(nth % markers.len().max(1)) {
            let (key, version) = (marker.key.clone(), marker.version);
            self.write_entry(Space::Data, key, version, Kind::Retract, None, Bytes::new());
        }
    }

    fn refuses(&self, version: Version) -> bool {
        version <= if self.newest_only { self.collected } else { self.floor.max(self.present_floor) }
    }

    pub(super) fn act(&mut self, action: &Action) {
        self.carry_out(action);
        self.note_acting();
    }

    /// Applies an action to the model. Actions that the real store would reject, such as a write at or below the floor,
    /// do nothing, and floors only rise.
    fn carry_out(&mut self, action: &Action) {
        match *action {
            Action::Put { version, .. }
            | Action::Delete { version, .. }
            | Action::Retract { version, .. }
            | Action::Clear { version, .. }
            | Action::RetractClear { version }
            | Action::Purge { version, .. }
                if self.refuses(version) => {}
            // Skip actions that undo a write in a tree without history, which cannot restore what the write
            // shadowed.
            Action::Retract { .. } | Action::RetractPurge { .. } if self.newest_only => {}
            Action::Put { key, version, expires_at } => {
                self.write(Space::Data, Some(key), version, Kind::Value, expires_at);
            }
            Action::Delete { key, version } => {
                self.write(Space::Data, Some(key), version, Kind::Tombstone, None);
            }
            Action::Retract { key, version } => {
                self.write(Space::Data, Some(key), version, Kind::Retract, None);
            }
            Action::Clear { version, with } => {
                self.write(Space::Clears, None, version, Kind::Clear, None);
                if let Some(key) = with {
                    self.write(Space::Data, Some(key), version, Kind::Value, None);
                }
            }
            Action::RetractClear { version } => self.write(Space::Clears, None, version, Kind::Retract, None),
            Action::Purge { marker, version } => {
                let value = PurgeKeys::value(1, MARKERS[marker].1).into();
                self.write_entry(Space::Data, marker_key(marker), version, Kind::Value, None, value);
            }
            Action::RetractPurge { nth } => self.retract_marker(nth),
            Action::DropUnread => self.drop_unread(),
            Action::Seal => self.seal(),
            Action::Snapshot => self.snapshots.push(self.sequence),
            Action::Release => drop(self.snapshots.pop()),
            Action::Floor(version) if !self.newest_only => self.floor = self.floor.max(version),
            Action::PresentFloor(version) if !self.newest_only => {
                self.present_floor = self.present_floor.max(version);
            }
            Action::Floor(_) | Action::PresentFloor(_) => {}
            Action::ExpiredBy(time) => self.expired_by = self.expired_by.max(time),
            Action::DropRuns => self.drop_runs(),
            Action::TombstoneFloor(version) => self.tombstone_floor = self.tombstone_floor.max(version),
            Action::ExpiryFloor(time) => self.expiry_floor = self.expiry_floor.max(time),
            Action::Compact { from, count } => self.compact(from, count),
        }
    }

    /// Simulates a flush: the memtable becomes a source and passes through the compaction stream.
    fn seal(&mut self) {
        let sealed = std::mem::take(&mut self.memory);
        let values = sealed.data.iter().filter(|e| e.kind != Kind::Retract);
        self.sealed_largest = values.map(|e| e.version).max().unwrap_or(0).max(self.sealed_largest);
        self.sources.insert(0, sealed);
        self.compact(0, 1);
    }

    fn clears(&self) -> Clears {
        let mut entries: Vec<_> = self.sources.iter().chain([&self.memory]).flat_map(|s| &s.clears).collect();
        entries.sort_by_key(|e| e.sequence);
        clears_of(entries.into_iter())
    }

    /// Returns the rules that all compactions in the current state share.
    fn rules(&self) -> Rules {
        let mut views = self.snapshots.clone();
        views.sort_unstable();
        views.dedup();
        let memory = &self.memory.data;
        let mut rules = Rules {
            views,
            floor: (!self.newest_only).then_some(self.floor),
            present: (self.present_floor > 0).then(|| Present {
                floor: self.present_floor.max(self.floor),
                expired_by: self.expired_by.max(self.expiry_floor),
                past_keys: None,
            }),
            drop_upto: self.collected,
            expiry_floor: self.expiry_floor,
            notes_floor: 0,
            clears: Arc::new(self.clears()),
            purges: Arc::default(),
            purged_upto: 0,
            older: Vec::new(),
            newer: Vec::new(),
            past: self.past.iter().map(|(_, run)| run.span()).collect(),
            memory: MemorySpan {
                smallest_version: memory.iter().map(|e| e.version).min().unwrap_or(Version::MAX),
                has_retracts: memory.iter().any(|e| e.kind == Kind::Retract),
            },
        };

        // Collect the purge markers (range deletions) of all tables, in the order in which a merge would yield them.
        let mut gathering = PurgeCollector::new(PURGE, &rules);
        let mut markers: Vec<_> = self.sources.iter().flat_map(|s| &s.data).collect();
        markers.retain(|e| e.key.starts_with(&[PURGE.marker]));
        markers.sort_by_key(|e| (e.key.clone(), !e.version));
        for entry in markers {
            gathering
                .offer(&entry.key, &head_of(entry), || Ok(entry.payload.clone()))
                .expect("it is in memory");
        }
        let (purges, known_upto) = gathering.finish();
        rules.purges = Arc::new(purges);
        rules.purged_upto = known_upto.min(if self.newest_only { self.collected } else { self.floor });
        rules
    }

    fn drop_unread(&mut self) {
        let rules = self.rules();
        self.sources
            .retain(|source| !source.clears.is_empty() || !rules.purges.cover_all(&source.properties()));
    }

    /// Simulates a compaction of `count` adjacent tables, starting at the index `from` in the list that has the newest
    /// first. One table replaces them, and the entries that only reads of earlier states need become a new run of the
    /// past.
    fn compact(&mut self, from: usize, count: usize) {
        let end = (from + count).min(self.sources.len());
        if from >= end {
            return;
        }

        // As in the store, the GC floor rises before any tombstone is dropped.
        self.collected = self.collected.max(self.tombstone_floor);
        let rules = self.rules();
        let older: Vec<_> = self.sources[end..].iter().map(Source::span).collect();
        let newer: Vec<_> = self.sources[..from].iter().map(Source::span).collect();
        let others: Vec<_> = older.iter().chain(&newer).chain(&rules.past).cloned().collect();
        let purges = Arc::new(Purges::clone(&rules.purges).mark_droppable(&rules, &others));
        let rules = Rules { older, newer, purges, ..rules };

        let inputs: Vec<_> = self.sources.drain(from..end).collect();
        let (data, past, time) = run(&rules, Space::Data, inputs.iter().map(|s| &s.data[..]));
        let (clears, ..) = run(&rules, Space::Clears, inputs.iter().map(|s| &s.clears[..]));
        self.sources.insert(from, Source { data, clears, purged_upto: rules.purged_upto });

        if let Some(present) = rules.present
            && !past.is_empty()
        {
            let run = Source { data: past, clears: Vec::new(), purged_upto: rules.purged_upto };
            self.past.push((Until { version: present.floor, time }, run));
        }
    }

    fn drop_runs(&mut self) {
        let floor = self.floor.min(self.tombstone_floor);
        let is_passed =
            |(until, _): &&(Until, Source)| until.version <= floor && until.time <= self.expiry_floor;
        let passed = self.past.iter().take_while(is_passed).count();
        self.past.drain(..passed);
    }

    /// Looks up a key in the sources, as the store does for a reader to whom everything up to `time` has expired.
    fn stored(&self, key: u8, view: &Visibility<&[Version]>, time: u64) -> Answer {
        let mut lookup = Lookup::new(Visibility { at: view.at, upto: view.upto, hidden: view.hidden });
        'sources: for source in [&self.memory].into_iter().chain(&self.sources) {
            for entry in source.data.iter().filter(|e| e.key == key_of(key) && e.version <= view.at) {
                match lookup.offer(&head_of(entry), || Ok(entry.payload.clone())).expect("in memory") {
                    Step::Next => {}
                    Step::NextSource => continue 'sources,
                    Step::Done => break 'sources,
                }
            }
        }

        // The oldest runs of the past are skipped if the reader sees everything that made their entries obsolete.
        let sees_all_upto = view.hidden.iter().map(|hidden| hidden - 1).fold(view.at, Version::min);
        let needed =
            self.past.iter().skip_while(|(until, _)| until.version <= sees_all_upto && until.time <= time);
        for entry in needed.flat_map(|(_, run)| &run.data).filter(|e| e.key == key_of(key)) {
            lookup.offer(&head_of(entry), || Ok(entry.payload.clone())).expect("in memory");
        }
        answer(lookup.into_best(), self.clears().seen(view), time)
    }

    /// Records the purge markers (range deletions) that compaction may now apply: the history at their
    /// version is gone, every snapshot sees them, and they were not undone.
    fn note_acting(&mut self) {
        let oldest = self.snapshots.iter().copied().min().unwrap_or(Sequence::MAX);
        for (marker, version) in (0..MARKERS.len()).flat_map(|marker| (1..VERSIONS).map(move |v| (marker, v)))
        {
            let of_pair =
                |(_, e): &&(Space, InternalEntry)| e.key == marker_key(marker) && e.version == version;
            let last = self.truth.iter().rev().find(of_pair).map(|(_, e)| e);
            if (self.newest_only || version <= self.floor)
                && last.is_some_and(|e| e.kind == Kind::Value && e.sequence <= oldest)
                && !self.acting.contains(&(marker, version))
            {
                self.acting.push((marker, version));
            }
        }
    }

    /// Returns the version below which a key is garbage, or 0 if there is none.
    pub(super) fn garbage_below(&self, key: u8) -> Version {
        let covering = self.acting.iter().filter(|(marker, _)| covers(*marker, key));
        covering.map(|(_, version)| *version).max().unwrap_or(0)
    }

    /// Checks that purge markers above the GC floor still exist. A replica that is up to date as far as that
    /// floor gets all later changes from this tree, and needs these markers among them.
    fn check_markers(&self) {
        let all = || self.sources.iter().chain([&self.memory]);
        for &(marker, version) in &self.acting {
            let is_there = |e: &InternalEntry| e.key == marker_key(marker) && e.version >= version;
            let cleared = self.truth.iter().any(|(_, e)| e.kind == Kind::Clear && e.version >= version);
            assert!(
                version <= self.collected || cleared || all().any(|source| source.data.iter().any(is_there)),
                "marker {marker} of {version} is gone from {:#?}",
                self.sources
            );
        }
    }

    /// Returns the expected result of reading `key`, computed from the plain list of all operations, and the
    /// version of the entry that determines it.
    fn true_answer(&self, key: u8, view: &Visibility<&[Version]>, time: u64) -> (Answer, Version) {
        let mut seen: Vec<_> = self
            .truth
            .iter()
            .filter(|(space, e)| {
                *space == Space::Data && e.key == key_of(key) && view.admits(e.version, e.sequence)
            })
            .map(|(_, e)| e)
            .collect();
        seen.sort_by_key(|e| (!e.version, !e.sequence));
        // Only the last write of each version counts. If that is a retract marker, the version is skipped below.
        seen.dedup_by_key(|e| e.version);
        let clears =
            clears_of(self.truth.iter().filter(|(space, _)| *space == Space::Clears).map(|(_, e)| e));
        let found = seen.into_iter().find(|e| e.kind != Kind::Retract);
        let version = found.map_or(0, |e| e.version);
        (answer(found.map(|e| (head_of(e), e.payload.clone())), clears.seen(view), time), version)
    }

    pub(super) fn check(&self) {
        self.check_markers();
        self.check_at(self.expiry_floor);
        if self.expired_by > self.expiry_floor && !self.past.is_empty() {
            self.check_at(self.expired_by);
        }
    }

    /// Asserts that the simulated tables give the true answer for every key and every valid view: each snapshot, each
    /// readable version, and up to two hidden versions. Values that expire by `time` count as absent.
    fn check_at(&self, time: u64) {
        let garbage_below: Vec<Version> = (0..KEYS).map(|key| self.garbage_below(key)).collect();
        let floor = if self.newest_only { Version::MAX } else { self.floor };
        for &upto in self.snapshots.iter().chain([&self.sequence]) {
            for at in (floor..=VERSIONS).chain([Version::MAX]) {
                let hideable = if self.newest_only { Version::MAX } else { floor + 1 };
                let one = (hideable..at.min(VERSIONS)).map(|v| vec![v]);
                let two = (hideable..at.min(VERSIONS)).map(|v| vec![v, v + 2]);
                for hidden in one.chain(two).chain([vec![]]) {
                    let view = Visibility { at, upto, hidden: &hidden[..] };
                    for key in 0..KEYS {
                        let stored = self.stored(key, &view, time);
                        let (truth, decided_at) = self.true_answer(key, &view, time);

                        // Versions that a purge marker (a range deletion) covers may or may not be gone yet.
                        let below = garbage_below[usize::from(key)];
                        if decided_at < below && stored.as_ref().is_none_or(|(version, _)| *version < below) {
                            continue;
                        }
                        assert_eq!(
                            stored, truth,
                            "key {key} by {view:?} of {:#?} and {:#?}",
                            self.sources, self.past
                        );
                    }
                }
            }
        }
    }
}

fn answer(found: Option<(Head, Bytes)>, cleared: Option<Cleared>, time: u64) -> Answer {
    let (head, payload) =
        found.filter(|(h, _)| h.kind == Kind::Value && !cleared.is_some_and(|c| c.deletes(h)))?;
    let expired = head.expires_at.is_some_and(|at| at <= time);
    (!expired).then_some((head.version, payload))
}

fn clears_of<'a>(entries: impl Iterator<Item = &'a InternalEntry>) -> Clears {
    entries.fold(Clears::default(), |clears, e| match e.kind {
        Kind::Clear => clears.with(Cleared { version: e.version, sequence: e.sequence, batch: e.sequence }),
        _ => clears.without(e.version, e.sequence),
    })
}

/// Merges the inputs, given newest first, and filters them through the stream. Returns the entries of the present,
/// those of the past, and the time until which the latter are needed.
fn run<'a>(
    rules: &Rules,
    space: Space,
    inputs: impl Iterator<Item = &'a [InternalEntry]>,
) -> (Vec<InternalEntry>, Vec<InternalEntry>, u64) {
    let mut entries: Vec<_> = inputs.flatten().cloned().collect();
    // The sort is stable, so for the same key and version the newer input's entries come first, in their
    // original order.
    entries.sort_by_key(|e| (e.key.clone(), !e.version));

    let mut stream = Stream::new(rules, space);
    let mut out = Vec::new();
    let count = entries.len();
    for entry in entries {
        stream.offer(entry, &mut out);
    }
    let dropped = stream.finish(&mut out);
    if space == Space::Data {
        assert_eq!(count, out.len() + dropped.entries as usize);
    }

    // Like a real table, the output stores a sequence only where the stream asks for that.
    let strip = |KeptEntry { entry, keep_sequence, .. }: KeptEntry| InternalEntry {
        sequence: if keep_sequence { entry.sequence } else { 0 },
        ..entry
    };
    let (past, present): (Vec<_>, Vec<_>) = out.into_iter().partition(|kept| kept.is_past);
    (present.into_iter().map(strip).collect(), past.into_iter().map(strip).collect(), dropped.moved_expiry)
}
