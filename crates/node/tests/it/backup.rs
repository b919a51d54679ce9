//! Backups on a disk that can lose power at any operation: a backup is either complete or absent.
//!
//! `SEED=7 cargo test -p kvorum-node --test it backup` uses another seed for the simulated disk, and `STEP=1`
//! interrupts at every operation.

use crate::history::{feed, read_at, set_history};
use crate::support::{Client, TestClock, Words, try_open};
use kvorum_catalog::keys::store_settings;
use kvorum_engine::fs::Fs;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Clock, Parts, Store};
use kvorum_model::Reply;
use kvorum_node::backup::{self, Held, Page, RestoreOptions, held, inspect, restore};
use kvorum_node::{HistoryPoint, NamespaceId, Node, NodeParts, NodeSettings};
use std::path::Path;
use std::sync::Arc;

const DATA: &str = "/data";
const KEYS: usize = 12;

fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().map_or(otherwise, |text| text.parse().unwrap())
}

fn settings(data: &str) -> NodeSettings {
    let mut settings = NodeSettings::new(data);
    settings.memory_bytes = 16 << 20;
    settings
}

fn set(key: usize, value: &str) -> Words {
    vec![b"SET".to_vec(), format!("key:{key}").into_bytes(), value.as_bytes().to_vec()]
}

fn value(key: usize) -> String {
    format!("{key}").repeat(if key == 3 { 6000 } else { 40 })
}

/// Creates a simulated disk and a node that has stored some keys on it.
fn begin(clock: &Arc<TestClock>) -> (SimFs, Node) {
    let fs = SimFs::new(number("SEED", 1));
    let node = try_open(&settings(DATA), clock, Arc::new(fs.clone())).unwrap();
    let commands: Vec<_> = (0..KEYS).map(|key| set(key, &value(key))).collect();
    Client::new(&node).pipeline(&commands);
    (fs, node)
}

fn stream(node: &Node) -> Vec<u8> {
    let mut backup = node.backup().unwrap().expect("no other backup");
    assert!(node.backup().unwrap().is_none(), "one at a time");
    let mut bytes = Vec::new();
    while let Some(piece) = backup.next_piece().unwrap() {
        bytes.extend_from_slice(&piece);
    }
    assert_eq!(bytes.len() as u64, backup.page.bytes() + backup.page.text().len() as u64);
    bytes
}

/// Receives a backup into an empty directory.
fn receive(fs: &SimFs, stream: &[u8], target: &Path) -> kvorum_node::Result<Page> {
    backup::receive(fs, &mut &stream[..], target, &Held::default(), &mut |_| ())
}

/// Returns whether a node opened on `data` has all stored keys, or `Err` if it does not open.
fn has_all_keys(data: &str, clock: &Arc<TestClock>, fs: &SimFs) -> kvorum_node::Result<bool> {
    let node = try_open(&settings(data), clock, Arc::new(fs.clone()))?;
    let mut client = Client::new(&node);
    let commands: Vec<Words> =
        (0..KEYS).map(|key| vec![b"GET".to_vec(), format!("key:{key}").into_bytes()]).collect();
    let replies = client.pipeline(&commands);
    Ok(replies.iter().enumerate().all(|(key, reply)| *reply == Reply::Bulk(value(key).into())))
}

fn parts(clock: &Arc<TestClock>, fs: &SimFs) -> NodeParts {
    let storage = Parts::new(Arc::new(fs.clone()), Arc::clone(clock) as Arc<dyn Clock>);
    NodeParts { storage, seed: 8, background_threads: false }
}

/// Runs `work` on copies of a disk, interrupting it at a later operation each time. `check` receives the disk
/// as a restart would find it, whether the work completed, and the number of the operation.
fn at_every_operation(
    start: &SimFs,
    work: &mut dyn FnMut(&SimFs) -> bool,
    check: &mut dyn FnMut(&SimFs, bool, u64),
) {
    let step = number("STEP", 3);
    let mut at = 1;
    loop {
        for power_lost in [false, true] {
            let fs = start.copy();
            fs.off_at(fs.operations() + at);
            let done = work(&fs);
            let was_off = fs.is_off();
            let next = if power_lost { fs.after_power_loss() } else { fs.after_kill() };
            check(&next, done, at);
            if power_lost && !was_off {
                assert!(done, "nothing went wrong");
                return;
            }
        }
        at += step;
    }
}

#[test]
fn a_backup_is_received_atomically() {
    let clock = TestClock::at(crate::support::NOW);
    let (_, node) = begin(&clock);
    let bytes = stream(&node);
    let target = Path::new("/backups/one");
    let mut unfinished = 0;
    at_every_operation(
        &SimFs::new(number("SEED", 1)),
        &mut |fs| receive(fs, &bytes, target).is_ok(),
        &mut |fs, done, at| {
            if done || fs.exists(target).unwrap() {
                let (page, damages) = inspect(fs, target, &mut |_| ()).unwrap();
                assert!(damages.is_empty(), "broken off at {at}: {damages:?}");
                assert_eq!(page.bytes() + page.text().len() as u64, bytes.len() as u64);
            } else {
                unfinished += 1;
                receive(fs, &bytes, target).unwrap();
            }
        },
    );
    assert!(unfinished > 5, "the runs show too little: {unfinished}");
}

#[test]
fn a_backup_replaces_an_earlier_one_atomically() {
    let clock = TestClock::at(crate::support::NOW);
    let (_, node) = begin(&clock);
    let (start, target) = (SimFs::new(number("SEED", 1)), Path::new("/backups/one"));
    let first = receive(&start, &stream(&node), target).unwrap();
    Client::new(&node).pipeline(&[set(1, "newer")]);
    let known = held(&start, target).unwrap();
    let mut backup = node.backup_without(&Held::parse(&known.text()).unwrap()).unwrap().unwrap();
    let mut bytes = Vec::new();
    while let Some(piece) = backup.next_piece().unwrap() {
        bytes.extend_from_slice(&piece);
    }
    assert!(backup.page.sent_bytes() < backup.page.bytes(), "the large value is in a file that is there");
    let (mut old, mut new) = (0, 0);
    at_every_operation(
        &start,
        &mut |fs| {
            let Ok(known) = held(fs, target) else { return false };
            backup::receive(fs, &mut &bytes[..], target, &known, &mut |_| ()).is_ok()
        },
        &mut |fs, done, at| {
            let (page, damages) = inspect(fs, target, &mut |_| ()).unwrap();
            assert!(damages.is_empty(), "broken off at {at}: {damages:?}");
            assert!(!done || page.taken_ms != first.taken_ms || page != first, "broken off at {at}");
            if page == first { old += 1 } else { new += 1 }
        },
    );
    assert!(old > 5 && new > 0, "the runs show too little: {old} and {new}");
}

#[test]
fn a_restored_store_keeps_its_history_but_refuses_old_cursors() {
    let clock = TestClock::at(crate::support::NOW);
    let (fs, node) = begin(&clock);
    set_history(&node, "1h");
    Client::new(&node).run("SET k old; SET k backed-up");
    let changes = feed(&node, HistoryPoint::Oldest).unwrap().changes;
    let cursor = node.cursors_of(NamespaceId::ZERO)(feed(&node, HistoryPoint::Now).unwrap().end);
    receive(&fs, &stream(&node), Path::new("/backup")).unwrap();
    restore(
        &parts(&clock, &fs),
        Path::new("/backup"),
        Path::new("/new"),
        &RestoreOptions::default(),
        &mut |_| (),
    )
    .unwrap();

    let restored = try_open(&settings("/new"), &clock, Arc::new(fs)).unwrap();
    let refusal = restored.parse_cursor(NamespaceId::ZERO, cursor.as_bytes()).unwrap_err();
    assert_eq!(refusal.first_word(), "HISTORYGONE");
    assert_eq!(feed(&restored, HistoryPoint::Oldest).unwrap().changes, changes);
    Client::new(&restored).run("SET k new");
    assert_eq!(feed(&restored, HistoryPoint::Oldest).unwrap().changes.len(), changes.len() + 1);
    assert_eq!(read_at(&restored, HistoryPoint::Oldest, "EXISTS k"), "0");
}

#[test]
fn an_interrupted_restore_is_never_served_partially() {
    let clock = TestClock::at(crate::support::NOW);
    let (fs, node) = begin(&clock);
    let source = Path::new("/backup");
    receive(&fs, &stream(&node), source).unwrap();
    let data = "/new/data";
    let mut unfinished = 0;
    at_every_operation(
        &fs,
        &mut |fs| {
            restore(&parts(&clock, fs), source, Path::new(data), &RestoreOptions::default(), &mut |_| ())
                .is_ok()
        },
        &mut |fs, done, at| {
            // A node started on the directory has all keys or none, and none only if the restore can simply
            // be run again.
            let served = has_all_keys(data, &clock, &fs.copy());
            let again = fs.copy();
            let repeated = restore(
                &parts(&clock, &again),
                source,
                Path::new(data),
                &RestoreOptions::default(),
                &mut |_| (),
            )
            .is_ok();
            match served {
                Ok(true) => assert!(!repeated, "broken off at {at}: a store was overwritten"),
                Ok(false) => {
                    // Regression: an interrupted restore was served as an empty store. That is allowed only
                    // if the restore left no trace.
                    let left = fs.list(Path::new(data)).unwrap_or_default();
                    assert!(repeated && !done && left.is_empty(), "broken off at {at}: {left:?} is served");
                }
                Err(error) => {
                    let (named, error) = ("kvorum restore SOURCE --data /new/data", error.to_string());
                    assert!(!done && repeated && error.contains(named), "broken off at {at}: {error}");
                }
            }
            if repeated {
                unfinished += 1;
                assert!(has_all_keys(data, &clock, &again).unwrap(), "broken off at {at}");
            }
        },
    );
    assert!(unfinished > 5, "the runs show too little: {unfinished}");
    let error = try_open(&settings("/backup"), &clock, Arc::new(fs)).err().unwrap();
    assert!(error.to_string().contains("belongs to a backup"), "{error}");
}

/// Regression: the manifest of an old checkpoint was removed before its files, but the removal was not
/// durable. After a power failure the manifest existed and its files did not.
#[test]
fn a_checkpoint_is_kept_until_the_next_one_is_complete() {
    let clock = TestClock::at(crate::support::NOW);
    let (fs, node) = begin(&clock);
    assert!(node.save().unwrap());
    drop(node);
    let mut opened = 0;
    at_every_operation(
        &fs.after_kill(),
        &mut |fs| {
            let Ok(node) = try_open(&settings(DATA), &clock, Arc::new(fs.clone())) else { return false };
            clock.add(10);
            node.save().is_ok()
        },
        &mut |fs, _, at| {
            assert!(has_all_keys(DATA, &clock, fs).unwrap(), "broken off at {at}");
            opened += 1;
            let all = fs.list(Path::new("/data/checkpoints")).unwrap();
            let dirs = all.iter().map(|entry| Path::new("/data/checkpoints").join(&entry.name));
            let whole: Vec<_> = dirs.filter(|dir| backup::is_backup(fs, dir).unwrap()).collect();
            assert!(!whole.is_empty(), "broken off at {at}: no checkpoint is left in {all:?}");
            for dir in whole {
                let (_, damages) = inspect(fs, &dir, &mut |_| ()).unwrap();
                assert!(damages.is_empty(), "broken off at {at}: {damages:?}");
            }
        },
    );
    assert!(opened > 10, "the runs show too little: {opened}");
}

#[test]
fn a_store_that_lost_its_epoch_restarts_far_above_all_earlier_epochs() {
    let clock = TestClock::at(crate::support::NOW);
    let (fs, node) = begin(&clock);
    let epoch = node.stats().epoch;
    node.shutdown().unwrap();
    drop(node);
    // Simulate a salvage after damage that destroyed the store's system tree.
    let store = Store::open(DATA, store_settings(), parts(&clock, &fs).storage).unwrap();
    assert!(store.drop_tree("sys").unwrap());
    store.close().unwrap();
    drop(store);
    backup::assign_new_identity(&parts(&clock, &fs), Path::new(DATA)).unwrap();
    assert!(has_all_keys(DATA, &clock, &fs).unwrap());
    let node = try_open(&settings(DATA), &clock, Arc::new(fs)).unwrap();
    assert!(node.stats().epoch > epoch + (1 << 20), "{}", node.stats().epoch);
    let mut client = Client::new(&node);
    client.pipeline(&[set(1, "newer")]);
    assert_eq!(client.get(b"key:1").as_deref(), Some(&b"newer"[..]), "the new op id is above the old ones");
}

/// Regression: every restore added the same number to the epoch, so different values got the same version.
#[test]
fn two_restores_of_one_backup_assign_different_versions() {
    let clock = TestClock::at(crate::support::NOW);
    let (fs, node) = begin(&clock);
    receive(&fs, &stream(&node), Path::new("/backup")).unwrap();

    let [mut one, mut other] = [1, 2].map(|seed| {
        let data = format!("/restored{seed}");
        let parts = NodeParts { seed, ..parts(&clock, &fs) };
        restore(&parts, Path::new("/backup"), Path::new(&data), &RestoreOptions::default(), &mut |_| ())
            .unwrap();
        Client::new(&try_open(&settings(&data), &clock, Arc::new(fs.clone())).unwrap())
    });
    one.run("SET key one");
    other.run("SET key other");

    other.run(&format!("SET key stale IFVERSION {}", one.version("key")));
    assert_eq!(other.text("GET key"), "other");
}
