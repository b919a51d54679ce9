//! A writer's steps that change hot objects, and readers that check what they see meanwhile. The steps and the state after
//! each are generated in advance, so every result can be compared with the states that existed during its lookup.
//! A reader must never go back to an earlier state, whichever keys it reads.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::{Dice, Fault, Operation, SimFs};
use kvorum_engine::{
    Attributes, Batch, Direction, Durability, Error, Found, Parts, Store, SystemClock, Tree, TreeSettings,
    View,
};
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Release};

const KEYS: u8 = 6;
/// The distance between the versions of two steps. Late writes use the versions in between.
const APART: u64 = 1000;

#[derive(Debug, Clone)]
pub(crate) enum Step {
    Put(Vec<u8>, u64),
    /// Writes the keys twice in a batch that supersedes older versions.
    Supersede(Vec<u8>, u64),
    Retract(u8, u64),
    Clear(u64),
    RetractClear(u64),
    /// Ingests files with this version of every key.
    Ingest(u64),
    Flush,
    Compact,
    /// A final step: a write that becomes visible and is then lost when its sync fails.
    Poison(u8, u64),
    /// A final step: drops the tree.
    Drop,
}

/// The versions of the keys after a step.
type State = [Option<u64>; KEYS as usize];

#[derive(Default)]
struct Model {
    written: Vec<(u8, u64)>,
    arrived: Vec<u64>,
    clears: Vec<u64>,
    /// Whether batches supersede older versions, which rules out late writes and retracts.
    supersedes: bool,
}

impl Model {
    fn state(&self) -> State {
        let cleared = self.clears.iter().copied().max().unwrap_or(0);
        std::array::from_fn(|key| {
            let written =
                self.written.iter().filter(|(of, _)| usize::from(*of) == key).map(|(_, version)| *version);
            written.chain(self.arrived.iter().copied()).max().filter(|version| *version > cleared)
        })
    }

    fn draw(&mut self, at: u64, dice: &mut Dice) -> Step {
        if self.supersedes && !dice.one_in(30) {
            let keys: Vec<u8> = (0..KEYS).filter(|_| dice.coin()).collect();
            self.written.extend(keys.iter().map(|key| (*key, at * APART)));
            return Step::Supersede(keys, at * APART);
        }
        if self.supersedes {
            return Step::Flush;
        }

        let version = if dice.one_in(4) { dice.below(at) * APART + at } else { at * APART };
        match dice.below(20) {
            0 => {
                self.clears.push(version);
                Step::Clear(version)
            }
            1 if !self.clears.is_empty() => {
                Step::RetractClear(self.clears.swap_remove(dice.index(self.clears.len())))
            }
            2 => {
                self.arrived.push(version);
                Step::Ingest(version)
            }
            3 => Step::Flush,
            4 => Step::Compact,
            5..9 if !self.written.is_empty() => {
                let (key, version) = self.written.swap_remove(dice.index(self.written.len()));
                Step::Retract(key, version)
            }
            _ => {
                let keys: Vec<u8> = (0..KEYS).filter(|_| dice.one_in(3)).collect();
                self.written.extend(keys.iter().map(|key| (*key, version)));
                Step::Put(keys, version)
            }
        }
    }
}

/// Generates the writer's steps, and the expected versions of all keys after each. The first state precedes
/// all steps.
fn plan(dice: &mut Dice, count: u64, supersedes: bool) -> (Vec<Step>, Vec<State>) {
    let mut model = Model { supersedes, ..Model::default() };
    let mut steps = Vec::new();
    let mut states = vec![State::default()];
    for at in 1..count {
        steps.push(model.draw(at, dice));
        states.push(model.state());
    }
    let last = model.state();
    if dice.coin() {
        let (key, version) = (0, count * APART);
        steps.push(Step::Poison(key, version));
        let mut seen = last;
        seen[0] = Some(version);
        states.extend([seen, last]);
    } else {
        steps.push(Step::Drop);
        states.push(State::default());
    }
    (steps, states)
}

fn open(fs: &SimFs, path: &str) -> Store {
    let mut settings = server_settings();
    (settings.memory_bytes, settings.background_threads) = (1 << 20, false);
    Store::open(path, settings, Parts::new(Arc::new(fs.clone()), Arc::new(SystemClock::new())))
        .expect("the store opens")
}

fn value(version: u64) -> Vec<u8> {
    version.to_le_bytes().repeat(1 + (version % 90) as usize)
}

fn write(store: &Store, fill: impl FnOnce(&mut Batch)) {
    let mut batch = Batch::new();
    fill(&mut batch);
    loop {
        match store.write(&batch, Durability::Written) {
            Ok(commit) => return commit.wait().expect("written"),
            Err(Error::Busy { .. }) => store.flush().and_then(|()| store.compact()).expect("flushed"),
            Err(error) => panic!("{error}"),
        }
    }
}

fn put_all(batch: &mut Batch, tree: &Tree, keys: impl IntoIterator<Item = u8>, version: u64) {
    keys.into_iter().for_each(|key| batch.put(tree, &[key], version, &value(version), Attributes::default()));
}

/// Exports the files to ingest from another store.
fn export(fs: &SimFs, steps: &[Step]) -> Vec<Vec<PathBuf>> {
    let other = open(fs, "/other");
    let versions =
        steps.iter().filter_map(|step| if let Step::Ingest(version) = step { Some(*version) } else { None });
    let export = |version: u64| {
        let tree = other.tree(&version.to_string(), TreeSettings::default()).expect("a tree");
        write(&other, |batch| put_all(batch, &tree, 0..KEYS, version));
        let exported = tree.export(format!("/files/{version}")).expect("exported");
        exported.files.into_iter().map(|(path, _)| path).collect()
    };
    versions.map(export).collect()
}

fn carry_out(
    step: &Step,
    fs: &SimFs,
    store: &Store,
    tree: &Tree,
    files: &mut impl Iterator<Item = Vec<PathBuf>>,
) {
    match step {
        Step::Put(keys, version) => {
            write(store, |batch| put_all(batch, tree, keys.iter().copied(), *version));
        }
        Step::Supersede(keys, version) => write(store, |batch| {
            put_all(batch, tree, keys.iter().copied(), version - 1);
            put_all(batch, tree, keys.iter().copied(), *version);
            batch.supersede(tree);
        }),
        Step::Retract(key, version) => write(store, |batch| batch.retract(tree, &[*key], *version)),
        Step::Clear(version) => write(store, |batch| batch.clear(tree, *version)),
        Step::RetractClear(version) => write(store, |batch| batch.retract_clear(tree, *version)),
        Step::Ingest(_) => tree.ingest(&files.next().expect("exported"), u64::MAX).expect("taken in"),
        Step::Flush => store.flush().expect("flushed"),
        Step::Compact => store.compact().expect("compacted"),
        Step::Poison(key, version) => {
            fs.inject(Fault::once(Operation::Sync, "/store/wal"));
            let mut batch = Batch::new();
            put_all(&mut batch, tree, [*key], *version);
            let commit = store.write(&batch, Durability::Synced).expect("taken");
            commit.wait().expect_err("the sync fails");
        }
        Step::Drop => assert!(store.drop_tree("t").expect("dropped")),
    }
}

pub(crate) struct Scenario {
    pub(crate) store: Store,
    pub(crate) steps: Vec<Step>,
    fs: SimFs,
    tree: Tree,
    states: Vec<State>,
    files: Mutex<std::vec::IntoIter<Vec<PathBuf>>>,
    /// The last state that may be visible, and the last that must be.
    begun: AtomicUsize,
    done: AtomicUsize,
}

impl Scenario {
    /// Plans `count` steps. With `supersedes`, all but the flushes and the last step supersede older versions.
    pub(crate) fn new(dice: &mut Dice, count: u64, supersedes: bool) -> Scenario {
        let (steps, states) = plan(dice, count, supersedes);
        let fs = SimFs::new(dice.next_u64());
        let files = Mutex::new(export(&fs, &steps).into_iter());
        let store = open(&fs, "/store");
        let tree = store.tree("t", TreeSettings::default()).expect("a tree");
        Scenario { store, steps, fs, tree, states, files, begun: 0.into(), done: 0.into() }
    }

    /// Carries out the step with this index.
    pub(crate) fn take_step(&self, index: usize) {
        // The last step may produce two states: a write becomes visible, and is then lost when its sync fails.
        let state = if index + 1 == self.steps.len() { self.states.len() - 1 } else { index + 1 };
        self.begun.store(state, Release);
        carry_out(&self.steps[index], &self.fs, &self.store, &self.tree, &mut *self.files.lock());
        self.done.store(state, Release);
    }

    /// Changes the memory that objects may use, and evicts some.
    pub(crate) fn evict(&self, dice: &mut Dice) {
        self.store.lend_memory(dice.below(1 << 20));
        // This fails once the log has.
        _ = self.store.run_background();
    }

    /// Reads until the last step is done, and `reads_after` more times. Returns the first wrong result.
    pub(crate) fn read(&self, mut dice: Dice, mut reads_after: usize) -> Result<(), String> {
        let mut at = 0;
        while reads_after > 0 {
            at = at.max(self.done.load(Acquire));
            reads_after -= usize::from(at + 1 == self.states.len());

            let key = dice.below(u64::from(KEYS)) as u8;
            let found = if dice.one_in(20) {
                let mut range =
                    self.tree.prefix(&[key], &View::newest(), Direction::Forward).expect("a range");
                range.next().map(|entry| entry.expect("readable").1)
            } else {
                self.tree.get(&[key], &View::newest()).expect("readable").filter(Found::is_value)
            };

            let until = self.begun.load(Acquire);
            let version = found.as_ref().map(|found| found.version);
            let state = (at..=until).find(|&state| self.states[state][usize::from(key)] == version);
            let expected = &self.states[at..=until];
            at =
                state.ok_or_else(|| format!("key {key} has {version:?} at {at} to {until}: {expected:?}"))?;
            assert!(found.is_none_or(|found| *found.value == value(found.version)), "half a value");
        }
        Ok(())
    }
}
