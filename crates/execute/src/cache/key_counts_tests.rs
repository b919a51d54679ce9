use super::*;
use kvorum_catalog::keys::range_in;
use kvorum_engine::{Attributes, Batch, Durability, Parts, Settings, Store, TreeSettings};
use tempfile::TempDir;

const KEYS: u64 = 2 * LARGE_TREE_KEYS;

struct Fixture {
    store: Store,
    tree: Tree,
    version: u64,
    _dir: TempDir,
}

impl Fixture {
    fn new() -> Fixture {
        let dir = TempDir::new().unwrap();
        let store = Store::open(dir.path().join("store"), Settings::default(), Parts::real()).unwrap();
        let tree = store.tree("t", TreeSettings::with_history()).unwrap();
        Fixture { store, tree, version: 0, _dir: dir }
    }

    fn write(&mut self, fill: impl FnOnce(&mut Batch, &Tree, u64)) {
        let mut batch = Batch::new();
        self.version += 1;
        fill(&mut batch, &self.tree, self.version);
        self.store.write(&batch, Durability::Buffered).unwrap().wait().unwrap();
    }

    fn put(&mut self, numbers: impl Iterator<Item = u64>, mut expiry: impl FnMut() -> Option<u64>) {
        self.write(|batch, tree, version| {
            for number in numbers {
                let attributes = Attributes { expires_at: expiry(), tag: 0 };
                batch.put(tree, &key(number), version, b"v", attributes);
            }
        });
    }

    /// Counts without a cache, as the model.
    fn expected(&self, snapshot: &Snapshot, now_ms: u64) -> Counted {
        let mut counted = Counted::default();
        for entry in range_in(&self.tree, b"", None, &View::newest().of(snapshot)).unwrap() {
            let expired = expired_since(entry.unwrap().1.expires_at, now_ms);
            counted = Counted {
                keys: counted.keys + u64::from(expired.is_none()),
                expired: counted.expired.max(expired),
            };
        }
        counted
    }
}

fn key(number: u64) -> Vec<u8> {
    user_key(&number.to_be_bytes())
}

/// Takes one random step: a write of any kind, or work of the store.
fn step(fixture: &mut Fixture, dice: &mut fastrand::Rng, now_ms: u64) {
    let first = dice.u64(..KEYS + 100);
    let some = first..first + dice.u64(1..20);
    let mut expiry = || dice.bool().then(|| now_ms - 20 + dice.u64(..300));
    match fastrand::Rng::with_seed(first).u8(..100) {
        0 => {
            fixture.write(|batch, tree, version| batch.clear_below(tree, version));
            fixture.put(0..KEYS, || expiry().map(|time| time + 100));
        }
        1..10 => {
            fixture.tree.set_floor(fixture.version).unwrap();
            fixture.tree.set_tombstone_floor(fixture.version).unwrap();
            fixture.tree.set_expiry_floor(now_ms - 10).unwrap();
            fixture.store.flush().unwrap();
            fixture.store.compact().unwrap();
        }
        10..40 => fixture.write(|batch, tree, version| {
            some.for_each(|number| batch.delete(tree, &key(number), version, Attributes::default()));
        }),
        _ => fixture.put(some, expiry),
    }
}

#[test]
fn a_kept_count_equals_a_count_of_all_keys() {
    for seed in 0..6 {
        let (mut fixture, mut dice) = (Fixture::new(), fastrand::Rng::with_seed(seed));
        // Some runs have room for only a few expiry times.
        let (counts, mut now_ms) = (KeyCounts::new(if seed % 2 == 0 { 1 << 20 } else { 4 << 10 }), 100_000);
        fixture.put(0..KEYS, || dice.bool().then(|| now_ms + dice.u64(..3_000)));
        for round in 0..180 {
            let earlier = (fixture.store.snapshot(), now_ms);
            now_ms += dice.u64(..8) + if round % 50 == 49 { 2 * PASSED_MS } else { 0 };
            if round % 3 > 0 {
                step(&mut fixture, &mut dice, now_ms);
            }
            // A concurrent command may bring an earlier snapshot and time.
            let is_overtaken = dice.bool() && now_ms - earlier.1 < 10;
            let moments = [(fixture.store.snapshot(), now_ms), earlier];
            for (snapshot, now_ms) in moments.iter().take(1 + usize::from(is_overtaken)) {
                // An attempt that gives up halfway must leave the count intact.
                let recent = counts.recent(&fixture.tree, snapshot, *now_ms);
                let quickly = recent
                    .map_or_else(|| counts.count(&fixture.tree.without_waiting(16), snapshot, *now_ms), Ok);
                let counted = quickly.or_else(|_| counts.count(&fixture.tree, snapshot, *now_ms)).unwrap();
                let expected = fixture.expected(snapshot, *now_ms);
                assert_eq!(counted.keys, expected.keys, "seed {seed}, round {round}");
                assert!(counted.expired >= expected.expired && counted.expired <= Some(*now_ms));
            }
        }
    }
}

/// Regression: `DBSIZE` read every key each time, which took seconds for millions of keys.
#[test]
fn a_second_count_reads_only_the_changed_keys() {
    let (mut fixture, counts) = (Fixture::new(), KeyCounts::new(1 << 20));
    fixture.put(0..KEYS, || None);
    fixture.store.flush().unwrap();
    let count = |fixture: &Fixture, now_ms| {
        counts.count(&fixture.tree, &fixture.store.snapshot(), now_ms).unwrap().keys
    };
    assert_eq!(count(&fixture, 1), KEYS);
    fixture.put([0, KEYS].into_iter(), || None);
    assert_eq!(count(&fixture, 2), KEYS + 1);
    let read_at = counts.trees.lock()[&fixture.tree.id()].count.lock().as_ref().map(|count| count.from_ms);
    assert_eq!(read_at, Some(1), "the time at which all keys were read");
    (0..=UNUSED_SECONDS_MAX).for_each(|_| counts.forget_unused());
    assert_eq!(fixture.store.stats().oldest_snapshot_age, None);
}

/// Keys that compaction has removed while the clock was ahead are gone, although they have not expired.
#[test]
fn a_count_is_not_used_after_the_clock_was_set_back() {
    let (mut fixture, counts) = (Fixture::new(), KeyCounts::new(1 << 20));
    fixture.put(0..KEYS, || None);
    fixture.put(0..10, || Some(500));
    let count = || counts.count(&fixture.tree, &fixture.store.snapshot(), 100).unwrap().keys;
    assert_eq!(count(), KEYS);
    fixture.tree.set_floor(fixture.version).unwrap();
    fixture.tree.set_expiry_floor(1_000).unwrap();
    fixture.store.flush().unwrap();
    fixture.store.compact().unwrap();
    fixture.tree.set_expiry_floor(50).unwrap();
    assert_eq!(count(), KEYS - 10);
}

/// Regression: the count of an unchanged tree kept its first snapshot for as long as monitoring asked for it,
/// so that no tree of the store could free the space of later deletions.
#[test]
fn a_repeated_count_releases_its_former_snapshot() {
    let mut fixture = Fixture::new();
    let counts = KeyCounts::new(1 << 20);
    fixture.put(0..KEYS, || None);
    counts.count(&fixture.tree, &fixture.store.snapshot(), 1).unwrap();

    let other = fixture.store.tree("other", TreeSettings::with_history()).unwrap();
    fixture.write(|batch, _, version| batch.put(&other, b"key", version, b"v", Attributes::default()));
    let snapshot = fixture.store.snapshot();
    assert_eq!(counts.count(&fixture.tree.without_waiting(16), &snapshot, 2).unwrap().keys, KEYS);
    assert_eq!(fixture.store.stats().snapshots, 1);
}

#[test]
fn a_recent_result_holds_until_a_write_an_expiry_or_the_next_second() {
    let mut fixture = Fixture::new();
    let counts = KeyCounts::new(1 << 20);
    fixture.put(0..KEYS, || None);
    fixture.put(0..1, || Some(500));

    let before = fixture.store.snapshot();
    let recent = |fixture: &Fixture, snapshot, now_ms| {
        counts.recent(&fixture.tree, snapshot, now_ms).map(|found| found.keys)
    };
    counts.count(&fixture.tree, &before, 100).unwrap();
    assert_eq!(
        [99, 100, 500, 501].map(|now_ms| recent(&fixture, &before, now_ms)),
        [None, Some(KEYS), Some(KEYS), None]
    );

    fixture.put(KEYS..KEYS + 1, || None);
    let after = fixture.store.snapshot();
    assert_eq!(recent(&fixture, &after, 100), None);

    counts.count(&fixture.tree, &after, 100).unwrap();
    assert_eq!(recent(&fixture, &after, 100), Some(KEYS + 1));
    assert_eq!(recent(&fixture, &before, 100), None);

    counts.forget_unused();
    assert_eq!(recent(&fixture, &after, 100), None);
}

#[test]
fn a_table_with_an_internal_key_is_not_counted_as_a_whole() {
    for prefix in [CLAIM_PREFIX, INTERNAL_PREFIX] {
        let mut fixture = Fixture::new();
        fixture.put(0..KEYS, || None);
        let internal = user_key(&[prefix, b"name"].concat());
        fixture
            .write(|batch, tree, version| batch.put(tree, &internal, version, b"v", Attributes::default()));
        fixture.store.flush().unwrap();
        fixture.store.compact().unwrap();

        let counted = KeyCounts::new(1 << 20).count(&fixture.tree, &fixture.store.snapshot(), 1);
        assert_eq!(counted.unwrap().keys, KEYS);
    }
}
