//! Tests that corrupting any byte of any file of a small store is either detected or harmless.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{
    Attributes, Batch, Checked, Direction, Durability, Error, FoundKind, Parts, Result, Settings, Store,
    SystemClock, Tree, TreeSettings, View,
};
use kvorum_testkit::sized;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

pub(crate) const STORE: &str = "/store";

pub(crate) fn settings() -> Settings {
    let mut settings = server_settings();
    settings.memory_bytes = 1 << 20;
    settings.write_buffer_bytes = Some(64 << 10);
    settings.wal_segment_bytes = 16 << 10;
    settings.blob_threshold_bytes = 64;
    settings.block_bytes = 256;
    settings.background_threads = false;
    settings
}

pub(crate) fn parts(fs: &SimFs) -> Parts {
    Parts::new(Arc::new(fs.clone()), Arc::new(SystemClock::new()))
}

pub(crate) fn open(fs: &SimFs) -> Result<Store> {
    Store::open(STORE, settings(), parts(fs))
}

/// Returns a store that has data in tables, blob files and the log.
pub(crate) fn small_store() -> SimFs {
    let fs = SimFs::new(7);
    let store = open(&fs).expect("a new store");
    let one = store.tree("one", TreeSettings::with_history()).expect("a tree");
    let other = store.tree("other", TreeSettings::newest_only()).expect("a tree");
    for version in 1..=30 {
        write(&store, &one, &other, version);
        if version == 12 || version == 24 {
            store.flush().expect("it flushes");
        }
    }
    store.close().expect("it closes");
    drop((one, other));
    fs
}

pub(crate) fn write(store: &Store, one: &Tree, other: &Tree, version: u64) {
    let mut batch = Batch::new();
    let key = [b'k', (version % 7) as u8];
    let value = vec![version as u8; if version.is_multiple_of(5) { 90 } else { 10 }];
    let attributes = Attributes { expires_at: version.is_multiple_of(3).then_some(version + 1000), tag: 3 };
    batch.put(one, &key, version, &value, attributes);
    batch.put(other, &key, version, &value, attributes);
    match version % 6 {
        0 => batch.delete(one, &[b'k', (version % 4) as u8], version, Attributes::default()),
        1 => batch.retract(one, &key, version - 1),
        2 => batch.note(one, version, b"a note"),
        _ => {}
    }
    store.write(batch, Durability::Synced).expect("taken").wait().expect("synced");
}

/// Returns the contents of a store as lines of text.
pub(crate) fn content(store: &Store) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for name in store.tree_names() {
        let Some(tree) = store.find_tree(&name) else { continue };
        let ats = if tree.settings().newest_only { vec![u64::MAX] } else { vec![5, 11, 23, u64::MAX] };
        for at in ats {
            let range = tree.range(.., &View::at(at), Direction::Forward)?.with_tombstones();
            for entry in range {
                let (key, found) = entry?;
                let value = (found.kind == FoundKind::Value).then(|| found.value.to_vec());
                let attributes = (found.version, value, found.expires_at, found.tag);
                lines.push(format!("{name} {at} {key:?} {attributes:?}"));
                let again = tree.get(&key, &View::at(at))?.map(|found| found.version);
                assert_eq!(again, Some(found.version), "a range and a get of {key:?}");
            }
        }
        lines.extend(
            tree.notes(..)?.into_iter().map(|(version, note)| format!("{name} note {version} {note:?}")),
        );
    }
    Ok(lines)
}

/// Opens, reads and verifies the store.
pub(crate) fn read_all(fs: &SimFs) -> Result<Vec<String>> {
    let store = open(fs)?;
    let content = content(&store)?;
    match store.verify()?.damages.into_iter().next() {
        Some(damage) => Err(damage),
        None => Ok(content),
    }
}

/// Returns the offsets to corrupt: all that are outside long runs of zeros, and a few within them.
pub(crate) fn places(bytes: &[u8]) -> impl Iterator<Item = u64> {
    let used = |at: usize| {
        let near = &bytes[at.saturating_sub(40)..(at + 40).min(bytes.len())];
        ![0; 80].starts_with(near)
    };
    (0..bytes.len()).filter(move |&at| used(at) || at % 509 == 0).map(|at| at as u64)
}

/// The distance between the bytes that a test damages. `STRIDE=1` tries all of them.
fn stride() -> usize {
    std::env::var("STRIDE").map_or(sized(31, 7), |text| text.parse().expect("STRIDE is a number"))
}

#[test]
fn any_flipped_byte_is_found_or_harmless() {
    let fs = small_store();
    let expected = read_all(&fs.copy()).expect("the store is whole");
    assert!(expected.len() > 25);
    let (mut found, mut harmless, mut kinds) = (0, 0, std::collections::BTreeSet::new());
    for (path, _) in fs.files() {
        let bytes = fs.bytes(&path).expect("it is listed");
        for at in places(&bytes).step_by(stride()) {
            let damaged = fs.copy();
            damaged.damage(&path, at, 1 << (at % 8)).expect("there is such a byte");
            match read_all(&damaged) {
                Ok(content) => {
                    assert!(content == expected, "unnoticed: {} at {at}", path.display());
                    harmless += 1;
                }
                Err(Error::Damaged { path: named, .. } | Error::UnknownFormat { path: named, .. }) => {
                    found += 1;
                    kinds.insert(path.extension().map(|extension| extension.to_owned()));
                    assert!(named.starts_with(STORE), "{} is named for {}", named.display(), path.display());
                }
                Err(error) => panic!("{} at {at}: {error}", path.display()),
            }
        }
    }
    println!("{found} places are guarded, {harmless} don't matter");
    assert!(found * stride() > 3000 && kinds.len() > 3, "{found} found in {kinds:?}");
}

#[test]
fn a_missing_file_is_detected() {
    let fs = small_store();
    let expected = read_all(&fs.copy()).expect("the store is whole");
    for (path, _) in fs.files() {
        let cut = fs.copy();
        kvorum_engine::fs::Fs::remove(&cut, &path).expect("it is there");
        match read_all(&cut) {
            Ok(content) => assert!(content == expected, "not missed: {}", path.display()),
            Err(Error::Damaged { .. }) => {}
            Err(Error::Io { path: named, .. }) => assert_eq!(named, path),
            Err(error) => panic!("{}: {error}", path.display()),
        }
    }
}

#[test]
fn a_truncated_file_is_detected() {
    let fs = small_store();
    let expected = read_all(&fs.copy()).expect("the store is whole");
    for (path, len) in fs.files().into_iter().filter(|(path, _)| path != Path::new("/store/LOCK")) {
        for left in [0, 1, len / 3, len / 2, len.saturating_sub(1)] {
            let cut = fs.copy();
            let file = kvorum_engine::fs::Fs::open(&cut, &path, true).expect("it is there");
            file.set_len(left).expect("it is cut");
            match read_all(&cut) {
                Ok(content) => assert!(content == expected, "not missed: {} at {left}", path.display()),
                Err(Error::Damaged { .. } | Error::UnknownFormat { .. }) => {}
                Err(error) => panic!("{} at {left}: {error}", path.display()),
            }
        }
    }
}

/// Regression test: after a crash, a truncated segment looked like a log that ends early. The store opened
/// without the acknowledged writes, and its replica could then overwrite those of the others.
#[test]
fn a_log_that_was_truncated_after_a_crash_is_damage() {
    let fs = SimFs::new(7);
    let store = open(&fs).expect("a new store");
    let one = store.tree("one", TreeSettings::with_history()).expect("a tree");
    let other = store.tree("other", TreeSettings::newest_only()).expect("a tree");
    (1..=30).for_each(|version| write(&store, &one, &other, version));
    store.commit_at(store.visible(), Durability::Synced).wait().expect("synced");
    let (crashed, segment) = (fs.after_kill(), Path::new("/store/wal/000000000001.wal"));
    let expected = read_all(&crashed.copy()).expect("the store is whole");
    for left in [1, 40, 60, 100, 4096, 4500, 5000, (16 << 10) - 1] {
        let cut = crashed.copy();
        let file = kvorum_engine::fs::Fs::open(&cut, segment, true).expect("it is there");
        file.set_len(left).expect("it is cut");
        let opened = read_all(&cut.copy());
        assert!(matches!(&opened, Err(Error::Damaged { path, .. }) if path == segment), "{left}: {opened:?}");
        let salvaged = kvorum_engine::salvage(STORE, "/saved", &settings(), &parts(&cut)).expect("salvaged");
        assert!(!salvaged.checked.is_clean(), "{left}");
        let saved = Store::open("/saved", settings(), parts(&cut)).expect("what was saved opens");
        assert_eq!(content(&saved).expect("readable") == expected, left > 8 << 10, "{left}");
    }
}

#[test]
fn checking_an_intact_store_finds_nothing_and_modifies_nothing() {
    let fs = small_store();
    let before: Vec<_> = fs.files().into_iter().map(|(path, _)| (fs.bytes(&path), path)).collect();
    let mut shown = Vec::new();
    let checked = kvorum_engine::check_showing(STORE, &settings(), &parts(&fs), &mut |at| shown.push(at));
    let checked = checked.expect("it can be checked");
    assert!(shown.len() > 3 && shown.is_sorted_by_key(|at| at.bytes), "{shown:?}");
    assert!(shown.iter().all(|at| at.of_bytes == checked.bytes), "{shown:?}");
    assert_eq!(shown.last().map(|at| at.bytes), Some(checked.bytes));
    assert!(checked.is_clean(), "{:?}", checked.damages);
    assert!(checked.files > 2 && checked.bytes > 500 && checked.log_records > 0, "{checked:?}");
    let after: Vec<_> = fs.files().into_iter().map(|(path, _)| (fs.bytes(&path), path)).collect();
    assert!(before == after);
}

#[test]
fn check_finds_the_same_damage_as_a_full_read_and_salvage_saves_the_rest() {
    let fs = small_store();
    let expected = read_all(&fs.copy()).expect("the store is whole");
    let (mut found, mut saved) = (0, 0);
    for (path, _) in fs.files() {
        let bytes = fs.bytes(&path).expect("it is listed");
        for at in places(&bytes).step_by(17 * stride()) {
            let damaged = fs.copy();
            damaged.damage(&path, at, 1 << (at % 8)).expect("there is such a byte");
            let clean = read_all(&damaged.copy()).is_ok();
            let looked = |checked: &Checked| (checked.files, checked.bytes, checked.log_records);
            let checked = kvorum_engine::check(STORE, &settings(), &parts(&damaged));
            match &checked {
                Ok(checked) => {
                    assert_eq!(checked.is_clean(), clean, "{} at {at}: {checked:?}", path.display());
                }
                Err(error) => assert!(!clean, "{} at {at}: {error}", path.display()),
            }
            found += u64::from(!clean);
            let Ok(salvaged) = kvorum_engine::salvage(STORE, "/saved", &settings(), &parts(&damaged)) else {
                continue;
            };
            assert_eq!(salvaged.checked.is_clean(), clean, "{} at {at}", path.display());
            assert_eq!(
                checked.as_ref().ok().map(looked),
                Some(looked(&salvaged.checked)),
                "what was looked at"
            );
            let store = Store::open("/saved", settings(), parts(&damaged)).expect("what was saved opens");
            let lines = content(&store).expect("and can be read");
            let kept = expected.iter().filter(|line| lines.contains(line)).count();
            assert!(!clean || kept == expected.len(), "{} at {at}: {kept}", path.display());
            saved += u64::from(!clean && kept * 2 > expected.len());
        }
    }
    let stride = stride() as u64;
    assert!(
        found * stride > 200 && saved * stride > 100,
        "{found} found, of {saved} more than half was saved"
    );
}

/// Opens the small store after flipping one bit of the largest file in `folder`.
fn with_a_flipped_bit(folder: &str) -> Store {
    let fs = small_store();
    let files = fs.files().into_iter().filter(|(path, _)| path.starts_with(Path::new(STORE).join(folder)));
    let (path, _) = files.max_by_key(|(_, bytes)| *bytes).expect("a file");
    fs.damage(&path, 40, 8).expect("the file is long enough");
    open(&fs).expect("it opens")
}

/// Regression test: damage was found only by a client's read, and was then forgotten.
#[test]
fn a_scrub_finds_damage_in_data_that_was_never_read() {
    let sound = open(&small_store()).expect("it opens");
    sound.scrub(&mut |_| ControlFlow::Continue(()));
    assert!(sound.damage().is_empty());
    for folder in ["tables", "blobs"] {
        let store = with_a_flipped_bit(folder);
        assert!(store.damage().is_empty());
        store.scrub(&mut |_| ControlFlow::Continue(()));
        let [(tree, Error::Damaged { .. })] = &store.damage()[..] else { panic!("{:?}", store.damage()) };
        assert!(store.find_tree(tree).expect("a tree").damage().is_some());
    }
}

/// Regression test: an export computed new checksums of the damaged bytes, so a new replica accepted them.
#[test]
fn a_damaged_file_is_not_exported() {
    for folder in ["tables", "blobs"] {
        let store = with_a_flipped_bit(folder);
        let export =
            |name: &str| store.find_tree(name).expect("a tree").export(Path::new("/export").join(name));
        let failures: Vec<Error> =
            ["one", "other"].into_iter().filter_map(|name| export(name).err()).collect();
        assert!(matches!(failures[..], [Error::Damaged { .. }]), "{folder}: {failures:?}");
    }
}
