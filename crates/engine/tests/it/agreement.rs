//! Tests that checking and opening a store agree on whether it is damaged, and that salvage copies the intact
//! data. Each file is removed, truncated and corrupted in turn.

use crate::damage::{STORE, content, open, parts, places, read_all, settings, small_store, write};
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::fs::{DirEntry, File, Fs};
use kvorum_engine::{Checked, Error, Parts, Result, Salvaged, Store, SystemClock, TreeSettings};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The outcome for a damaged store.
struct DamageOutcome {
    /// Whether opening and reading the whole store found no damage.
    serves: bool,
    salvaged: Option<Salvaged>,
    /// The number of lines of the undamaged store's text dump that the salvaged store still has.
    kept: usize,
}

fn check(fs: &SimFs) -> Result<Checked> {
    kvorum_engine::check(STORE, &settings(), &parts(fs))
}

/// Opens, checks and salvages copies of a damaged store, and verifies that the three results are consistent.
fn judge(fs: &SimFs, expected: &[String], what: &str) -> DamageOutcome {
    let read = read_all(&fs.copy());
    let serves = read.is_ok();
    if let Ok(lines) = &read {
        assert!(lines == expected, "{what}: not missed by an opening");
    }
    match check(fs) {
        Ok(checked) => assert_eq!(checked.is_clean(), serves, "{what}: {read:?}, {:?}", checked.damages),
        Err(error) => assert!(!serves, "{what}: {error}"),
    }
    let salvaged = match kvorum_engine::salvage(STORE, "/saved", &settings(), &parts(fs)) {
        Ok(salvaged) => salvaged,
        Err(error) => {
            assert!(!serves, "{what}: {error}");
            return DamageOutcome { serves, salvaged: None, kept: 0 };
        }
    };
    assert_eq!(salvaged.checked.is_clean(), serves, "{what}: {:?}", salvaged.checked.damages);
    let lines = content(&Store::open("/saved", settings(), parts(fs)).expect("what was saved opens"));
    let lines = lines.expect("and can be read");
    let kept = expected.iter().filter(|line| lines.contains(line)).count();
    assert!(!serves || (kept == expected.len() && salvaged.lost == 0), "{what}: {kept}, {salvaged:?}");
    DamageOutcome { serves, salvaged: Some(salvaged), kept }
}

fn named(path: &Path, part: &str) -> bool {
    path.to_string_lossy().contains(part)
}

/// Regression test: `check` found nothing wrong with stores that the server refused to open (no log, no
/// `CURRENT`), and salvage then produced an empty store. Salvage also failed on a missing blob file.
#[test]
fn check_and_open_agree_on_each_missing_file_and_salvage_saves_the_rest() {
    let fs = small_store();
    let expected = read_all(&fs.copy()).expect("the store is whole");
    let mut missed = Vec::new();
    for (path, _) in fs.files() {
        let cut = fs.copy();
        cut.remove(&path).expect("it is there");
        let what = format!("without {}", path.display());
        let DamageOutcome { serves, salvaged, kept } = judge(&cut, &expected, &what);
        if serves {
            continue;
        }
        missed.push(path.clone());
        let salvaged = salvaged.unwrap_or_else(|| panic!("{what}: nothing was saved"));
        let holds_data = [".wal", ".sst", ".blob"].into_iter().any(|end| named(&path, end));
        assert_eq!(salvaged.lost > 0, holds_data, "{what}: {salvaged:?}");
        assert!(holds_data || kept == expected.len(), "{what}: {kept} of {}", expected.len());
        assert!(kept > 0, "{what}");
    }
    for part in ["CURRENT", "MANIFEST", "FORMAT", ".wal", ".sst", ".blob"] {
        assert!(missed.iter().any(|path| named(path, part)), "{part} in {missed:?}");
    }
}

#[test]
fn check_and_open_agree_on_each_truncated_file() {
    let fs = small_store();
    let expected = read_all(&fs.copy()).expect("the store is whole");
    for (path, len) in fs.files().into_iter().filter(|(path, _)| !named(path, "LOCK")) {
        for left in [0, len / 2, len.saturating_sub(1)] {
            let cut = fs.copy();
            cut.open(&path, true).and_then(|file| file.set_len(left)).expect("it is cut");
            judge(&cut, &expected, &format!("{left} bytes left of {}", path.display()));
        }
    }
}

/// Rewrites the manifest as earlier releases wrote it, with only one copy of its first edit.
fn with_single_state(fs: &SimFs) -> PathBuf {
    // Reopening writes a new manifest whose first edit is the whole state.
    open(fs).and_then(|store| store.close()).expect("it opens and closes");
    let files = fs.files();
    let (path, _) = files.iter().find(|(path, _)| named(path, "MANIFEST")).expect("there is one");
    let bytes = fs.bytes(path).expect("it is listed");
    let edits: Vec<usize> =
        (0..bytes.len()).filter(|&at| bytes.get(at..at + 4) == Some(&b"EDIT"[..])).collect();
    let single = [&bytes[..edits[1]], &bytes[edits[2]..]].concat();
    fs.remove(path)
        .and_then(|()| fs.create(path))
        .and_then(|file| file.write_at(&single, 0))
        .expect("written");
    path.clone()
}

/// One wrong byte in the manifest is harmless if edits have copies. In a manifest of an earlier release it
/// keeps the store from opening, but salvage must still work.
#[test]
fn a_corrupted_manifest_byte_is_harmless_or_salvageable() {
    let fs = small_store();
    let expected = read_all(&fs.copy()).expect("the store is whole");
    let flip = |fs: &SimFs, path: &Path, at: u64| {
        let damaged = fs.copy();
        damaged.damage(path, at, 1 << (at % 8)).expect("there is such a byte");
        judge(&damaged, &expected, &format!("{} at {at}", path.display()))
    };
    let (path, _) = fs.files().into_iter().find(|(path, _)| named(path, "MANIFEST")).expect("there is one");
    for at in places(&fs.bytes(&path).expect("it is listed")).filter(|&at| at >= 20).step_by(7) {
        assert!(flip(&fs, &path, at).serves, "byte {at} of an edit with a copy");
    }
    let path = with_single_state(&fs);
    assert!(read_all(&fs.copy()).is_ok(), "an earlier program's is read");
    let (mut refused, mut whole) = (0, 0);
    for at in places(&fs.bytes(&path).expect("it is listed")).step_by(5) {
        let DamageOutcome { serves, kept, .. } = flip(&fs, &path, at);
        refused += usize::from(!serves);
        whole += usize::from(!serves && kept == expected.len());
    }
    assert!(refused > 50 && whole * 3 > refused, "{refused} refused, of {whole} everything was saved");
}

/// Regression test: a remnant of the manifest was preferred to the complete copy from the shutdown, so the data was
/// salvaged into trees without their names.
#[test]
fn the_trees_of_a_manifest_without_its_beginning_keep_their_names() {
    let fs = small_store();
    let expected = read_all(&fs.copy()).expect("the store is whole");
    let (path, _) = fs.files().into_iter().find(|(path, _)| named(path, "MANIFEST")).expect("there is one");

    for length in (64..fs.bytes(&path).expect("it is listed").len()).step_by(64) {
        let damaged = fs.copy();
        damaged.open(&path, true).and_then(|file| file.write_at(&vec![0; length], 0)).expect("written");
        let outcome = judge(&damaged, &expected, &format!("{length} bytes are zero"));
        assert_eq!(outcome.kept, expected.len(), "{length} bytes are zero");
    }
}

/// Regression test: the store did not open, but the check found no damage, and the salvage counted nothing as lost.
#[test]
fn writes_to_a_tree_that_the_manifest_has_lost_are_damage() {
    let fs = SimFs::new(9);
    let store = open(&fs).expect("a new store");
    let one = store.tree("one", TreeSettings::with_history()).expect("a tree");
    let (path, _) = fs.files().into_iter().find(|(path, _)| named(path, "MANIFEST")).expect("there is one");
    let earlier = fs.bytes(&path).expect("it is listed");

    let other = store.tree("other", TreeSettings::newest_only()).expect("a tree");
    (1..=9).for_each(|version| write(&store, &one, &other, version));
    let damaged = fs.after_kill();
    damaged.remove(&path).expect("it is there");
    damaged.create(&path).and_then(|file| file.write_at(&earlier, 0)).expect("written");

    let outcome = judge(&damaged, &[], "an earlier manifest");
    assert!(!outcome.serves);
    assert_eq!(outcome.salvaged.expect("the rest is saved").lost, 9);
}

/// Destroys the end of the log, including the empty group that marks it as durable, as when a device loses a
/// sector. The log by itself cannot distinguish this from a crash.
///
/// Regression test: such a loss was taken for a torn tail even after a clean shutdown, so acknowledged writes
/// were dropped silently.
#[test]
fn a_lost_log_tail_is_damage_after_a_clean_shutdown_and_torn_after_a_crash() {
    for closed in [true, false] {
        let fs = SimFs::new(9);
        let store = open(&fs).expect("a new store");
        let one = store.tree("one", TreeSettings::with_history()).expect("a tree");
        let other = store.tree("other", TreeSettings::newest_only()).expect("a tree");
        (1..=9).for_each(|version| write(&store, &one, &other, version));
        if closed {
            store.close().expect("it closes");
        }
        let before = store.visible();
        drop((one, other));
        let fs = if closed {
            drop(store);
            fs
        } else {
            fs.after_kill()
        };
        let (path, _) = fs.files().into_iter().find(|(path, _)| named(path, ".wal")).expect("a segment");
        let bytes = fs.bytes(&path).expect("it is listed");
        let end = bytes.iter().rposition(|&byte| byte != 0).expect("it is used");
        let file = fs.open(&path, true).expect("it is there");
        file.write_at(&[0xa5; 40], end as u64 - 60).expect("written over");
        let checked = check(&fs).expect("it can be looked at");
        match open(&fs) {
            Err(Error::Damaged { .. }) => assert!(closed && !checked.is_clean()),
            Err(error) => panic!("{error}"),
            Ok(store) => {
                assert!(!closed && store.visible() < before);
                assert!(checked.is_clean() && checked.torn_bytes >= 40, "{checked:?}");
                // Only some of the lost operations may still be countable.
                assert!(checked.torn_operations <= before - store.visible());
            }
        }
    }
}

/// A file system that is read-only, except for the target directory of the salvage.
struct ReadOnly(SimFs);

impl ReadOnly {
    fn may(&self, path: &Path) -> io::Result<&SimFs> {
        if path.starts_with("/saved") { Ok(&self.0) } else { Err(io::ErrorKind::ReadOnlyFilesystem.into()) }
    }
}

impl Fs for ReadOnly {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.may(path)?.create(path)
    }
    fn open(&self, path: &Path, writable: bool) -> io::Result<Arc<dyn File>> {
        let fs = if writable { self.may(path)? } else { &self.0 };
        fs.open(path, writable)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.may(from)?.rename(from, to)
    }
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.may(to)?.hard_link(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.may(path)?.remove(path)
    }
    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.may(path)?.remove_dir(path)
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.may(path)?.create_dir_all(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.0.list(dir)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        if dir == Path::new("/") { self.0.sync_dir(dir) } else { self.may(dir)?.sync_dir(dir) }
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.may(path)?.lock(path)
    }
    fn lock_existing(&self, path: &Path) -> io::Result<Option<Box<dyn Send + Sync>>> {
        self.0.lock_existing(path)
    }
    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.0.free_bytes(path)
    }
    fn random(&self) -> u64 {
        self.0.random()
    }
}

/// Regression test: check and salvage failed on a read-only device, because they opened the store's lock file
/// for writing.
#[test]
fn a_store_on_a_read_only_device_is_checked_and_salvaged() {
    let fs = small_store();
    let parts = Parts::new(Arc::new(ReadOnly(fs.clone())), Arc::new(SystemClock::new()));
    let checked = kvorum_engine::check(STORE, &settings(), &parts).expect("it can be checked");
    assert!(checked.is_clean() && checked.files > 0, "{checked:?}");
    let salvaged = kvorum_engine::salvage(STORE, "/saved", &settings(), &parts).expect("it can be salvaged");
    assert!(salvaged.checked.is_clean() && salvaged.operations > 0, "{salvaged:?}");
    let held = open(&fs).expect("it opens");
    let refused = kvorum_engine::check(STORE, &settings(), &parts);
    assert!(matches!(refused, Err(Error::Locked { .. })), "an open store is not looked at: {refused:?}");
    drop(held);
}
