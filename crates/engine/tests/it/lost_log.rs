//! A store must not take a log that is missing, in whole or in part, for one that was never written.

use crate::damage::{STORE, open, parts, read_all, settings, write};
use kvorum_engine::fs::Fs;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Attributes, Batch, Durability, Error, Result, TreeSettings, View};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

const LOG: &str = "/store/wal";

/// Opens the store, writes these versions, and returns the device after the process was killed.
fn killed_after(fs: &SimFs, versions: RangeInclusive<u64>) -> SimFs {
    let store = open(fs).expect("it opens");
    let one = store.tree("one", TreeSettings::with_history()).expect("a tree");
    let other = store.tree("other", TreeSettings::newest_only()).expect("a tree");
    for version in versions {
        write(&store, &one, &other, version);
    }
    fs.after_kill()
}

fn newest_used_segment(fs: &SimFs) -> PathBuf {
    let is_used = |path: &PathBuf| fs.bytes(path).is_some_and(|bytes| bytes.starts_with(b"KVRMWAL"));
    fs.files().into_iter().map(|(path, _)| path).filter(is_used).max().expect("a segment")
}

/// Requires that the check does not pass, and returns the error with which the store refuses to open.
fn refusal(fs: &SimFs) -> Error {
    let checked = kvorum_engine::check(STORE, &settings(), &parts(fs));
    assert!(!checked.is_ok_and(|checked| checked.is_clean()), "the check passes");
    open(fs).expect_err("the store does not open")
}

fn rename(fs: &SimFs, from: &str, to: &str) {
    fs.rename(Path::new(from), Path::new(to)).expect("it is there");
}

/// Regression test: only the next segment named a segment, so the loss of the newest one looked like an earlier crash.
#[test]
fn a_newest_segment_that_was_deleted_or_emptied_is_damage() {
    let first_run = killed_after(&SimFs::new(1), 1..=5);
    let second_run = killed_after(&first_run.copy(), 6..=10);

    for crashed in [first_run, second_run.after_power_loss(), second_run] {
        let segment = newest_used_segment(&crashed);
        let deleted = crashed.copy();
        deleted.remove(&segment).expect("it is there");
        let emptied = crashed.copy();
        emptied.open(&segment, true).and_then(|file| file.set_len(0)).expect("it is there");

        for fs in [deleted, emptied] {
            let error = refusal(&fs);
            assert!(matches!(&error, Error::Damaged { path, .. } if *path == segment), "{error}");
        }
    }
}

/// Regression test: a log was tied to its store only if it was on another device, which a bind mount need not be.
#[test]
fn a_store_does_not_open_without_the_mount_of_its_log() {
    let fs = killed_after(&SimFs::new(2), 1..=5);
    let expected = read_all(&fs.copy()).expect("the store is whole");
    rename(&fs, LOG, "/unmounted");
    fs.create_dir_all(Path::new(LOG)).expect("a directory");

    let error = refusal(&fs);
    assert!(matches!(&error, Error::Invalid(text) if text.contains("mount")), "{error}");

    fs.remove_dir(Path::new(LOG)).expect("nothing was written there");
    rename(&fs, "/unmounted", LOG);
    assert_eq!(read_all(&fs).expect("it opens again"), expected);
}

/// The original stays below the mount point if the log was copied to its new volume.
#[test]
fn a_store_does_not_open_with_the_log_that_a_mount_had_hidden() {
    let fs = killed_after(&SimFs::new(3), 1..=5);
    fs.create_dir_all(Path::new("/hidden")).expect("a directory");
    for (path, _) in fs.files().into_iter().filter(|(path, _)| path.starts_with(LOG)) {
        let copy = fs.create(&Path::new("/hidden").join(path.file_name().expect("a name")));
        copy.and_then(|file| file.write_at(&fs.bytes(&path).expect("it is listed"), 0)).expect("a copy");
    }

    let fs = killed_after(&fs, 6..=10);
    rename(&fs, LOG, "/unmounted");
    rename(&fs, "/hidden", LOG);

    let error = refusal(&fs);
    assert!(matches!(&error, Error::Invalid(text) if text.contains("mount")), "{error}");
}

/// Opens the store and durably writes `key`.
fn start_and_write(fs: &SimFs, key: &[u8]) -> Result<()> {
    let store = open(fs)?;
    let tree = store.tree("keys", TreeSettings::newest_only())?;
    let mut batch = Batch::new();
    batch.put(&tree, key, 1, b"value", Attributes::default());
    store.write(batch, Durability::Synced)?.wait()
}

/// Returns a store as release 0.5.0 leaves it: without the files that tie the log to it, or name the newest segment.
fn untied_store() -> SimFs {
    let fs = killed_after(&SimFs::new(4), 1..=5);
    for (path, _) in fs.files() {
        let name = path.to_string_lossy();
        if ["LOG_ID", "OWNER", "OPENINGS", "NEWEST"].iter().any(|part| name.contains(part)) {
            fs.remove(&path).expect("it is listed");
        }
    }

    for dir in [STORE, LOG] {
        fs.sync_dir(Path::new(dir)).expect("a directory");
    }
    fs
}

#[test]
fn no_crash_during_a_start_or_its_first_write_leads_to_a_refusal() {
    for before in [SimFs::new(5), untied_store(), killed_after(&SimFs::new(6), 1..=5)] {
        for step in 0.. {
            let fs = before.copy();
            fs.off_at(fs.operations() + step);
            let is_acknowledged = start_and_write(&fs, b"first").is_ok();

            for crashed in [fs.after_kill(), fs.after_power_loss(), fs.after_power_loss()] {
                let started = start_and_write(&crashed, b"second");
                assert!(started.is_ok(), "after step {step}: {started:?}");

                let store = open(&crashed.after_power_loss()).expect("it opens once more");
                let tree = store.find_tree("keys").expect("the tree");
                let has = |key: &[u8]| tree.get(key, &View::newest()).expect("a read").is_some();
                assert!(has(b"second") && (has(b"first") || !is_acknowledged), "after step {step}");
            }

            if is_acknowledged {
                break;
            }
        }
    }
}
