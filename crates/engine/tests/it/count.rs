//! Compares `Tree::count_or_visit` with a scan.

#![expect(clippy::unwrap_used, reason = "a failure of the store fails the test")]

use crate::settings::server_settings;
use kvorum_engine::fs::sim::{Dice, SimFs};
use kvorum_engine::{
    Attributes, Batch, Direction, Durability, Parts, Snapshot, Store, Tree, TreeSettings, View,
};
use std::collections::BTreeMap;
use std::sync::Arc;

const KEYS: u64 = 4000;

struct World {
    store: Store,
    tree: Tree,
    version: u64,
}

impl World {
    /// Returns a tree whose last level has all even keys, in many tables.
    fn new(settings_of_tree: TreeSettings) -> World {
        let fs = SimFs::new(1);
        let mut settings = server_settings();
        settings.write_buffer_bytes = Some(16 << 10);
        settings.wal_segment_bytes = 1 << 20;
        settings.compression = false;
        settings.background_threads = false;

        let store = Store::open("/store", settings, Parts::new(Arc::new(fs.clone()), fs.clock())).unwrap();
        let tree = store.tree("t", settings_of_tree).unwrap();
        let mut world = World { store, tree, version: 100 };
        world.fill();
        world
    }

    fn fill(&mut self) {
        self.version += 1;
        for first in (0..KEYS).step_by(400) {
            let mut batch = Batch::new();
            for key in (first..first + 400).step_by(2) {
                batch.put(&self.tree, &key.to_be_bytes(), self.version, &[7; 100], Attributes::default());
            }
            self.write(&batch);
            self.store.flush().unwrap();
            self.store.compact().unwrap();
        }
    }

    fn write(&self, batch: &Batch) {
        self.store.write_admitted(batch, Durability::Written).unwrap().wait().unwrap();
    }

    fn change(&mut self, dice: &mut Dice) {
        self.version += 1;
        // Some writes arrive late, and lose against the last level.
        let version = if dice.one_in(4) { 100 + dice.below(2) } else { self.version };
        let key = dice.below(KEYS).to_be_bytes();

        let mut batch = Batch::new();
        match dice.below(100) {
            0 => batch.clear(&self.tree, version),
            1 => batch.retract(&self.tree, &key, 101),
            2 => return self.fill(),
            3..6 => return self.copy(version),
            6..15 => return self.store.flush().unwrap(),
            15..25 => return self.store.compact().unwrap(),
            25..35 => batch.put(&self.tree, &key, version, b"v", Attributes { expires_at: Some(9), tag: 0 }),
            35..60 => batch.delete(&self.tree, &key, version, Attributes::default()),
            _ => batch.put(&self.tree, &key, version, &[7; 3000], Attributes::default()),
        }
        self.write(&batch);
    }

    /// Continues with a tree that has ingested the present one.
    fn copy(&mut self, ceiling: u64) {
        let name = format!("/copy{}", self.version);
        let files: Vec<_> =
            self.tree.export(&name).unwrap().files.into_iter().map(|(path, _)| path).collect();
        self.tree = self.store.tree(&name, TreeSettings::with_history()).unwrap();
        self.tree.ingest(&files, ceiling).unwrap();
    }

    /// Checks a count of most keys, and returns the number that were not visited.
    fn check(&self, snapshot: &Snapshot) -> u64 {
        let edges = [10, 1000, 1010, KEYS - 10].map(u64::to_be_bytes);
        let keys = &edges[0][..]..&edges[3][..];
        let always_visited = &edges[1][..]..&edges[2][..];

        let scan = self.tree.range(keys.clone(), &View::newest().of(snapshot), Direction::Forward).unwrap();
        let mut unvisited: BTreeMap<_, _> = scan.map(Result::unwrap).collect();
        let counted = self.tree.count_or_visit(keys, always_visited.clone(), snapshot, &mut |key, found| {
            let expected = unvisited.remove(key).expect("a visited key exists, and is visited once");
            assert_eq!(found.version, expected.version);
            assert_eq!(found.expires_at, expected.expires_at);
        });

        assert_eq!(counted.unwrap(), unvisited.len() as u64);
        for (key, found) in &unvisited {
            assert!(found.expires_at.is_none() && !always_visited.contains(&&key[..]));
        }
        unvisited.len() as u64
    }
}

#[test]
fn counted_and_visited_keys_are_those_of_a_scan() {
    let mut shortened = 0;
    for seed in 0..30 {
        let mut dice = Dice::new(seed);
        let mut world = World::new(TreeSettings::with_history());
        let mut earlier = world.store.snapshot();

        for _ in 0..40 {
            world.change(&mut dice);
            shortened += u32::from(world.check(&world.store.snapshot()) > 0);
            world.check(&earlier);
            if dice.one_in(10) {
                earlier = world.store.snapshot();
            }
        }
    }
    assert!(shortened > 200, "only {shortened} counts have skipped a table");
}

/// Regression test: the first `DBSIZE` read every key, which took a minute for 100 million.
#[test]
fn a_few_newer_entries_do_not_keep_tables_from_being_counted() {
    let world = World::new(TreeSettings::newest_only());
    let mut batch = Batch::new();
    for key in (0..KEYS).step_by(99) {
        batch.put(&world.tree, &key.to_be_bytes(), 200, b"v", Attributes::default());
    }
    world.write(&batch);

    assert!(world.check(&world.store.snapshot()) > KEYS / 4);
}
