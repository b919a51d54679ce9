//! Tests that a store can be rebuilt from a fully retained log after its data directory is lost.

use crate::damage::{content, parts, settings, write};
use kvorum_engine::fs::Fs;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Error, Settings, Store, TreeSettings, View, WalRetention, rebuild};
use std::path::Path;

fn archived() -> Settings {
    let mut settings = settings();
    settings.wal_retention = WalRetention::All;
    settings.wal_dir = Some("/log".into());
    settings
}

/// Runs a store twice, with flushes, a swap and a drop. Returns its final contents.
fn live(fs: &SimFs) -> Vec<String> {
    for life in 0..2 {
        let store = Store::open("/store", archived(), parts(fs)).expect("the store opens");
        let one = store.tree("one", TreeSettings::with_history()).expect("a tree");
        let other = store.tree("other", TreeSettings::newest_only()).expect("a tree");
        let gone = store.tree("gone", TreeSettings::with_history()).expect("a tree");
        for version in 1..=20 {
            write(&store, &one, &other, life * 20 + version);
            write(&store, &gone, &other, life * 20 + version);
            if version % 8 == 0 {
                store.flush().expect("it flushes");
                store.compact().expect("it compacts");
            }
        }
        assert!(store.drop_tree("gone").expect("it is dropped"));
        store.tree("last", TreeSettings::with_history()).expect("a tree");
        store.swap_trees("one", "last").expect("they are swapped");
        store.swap_trees("one", "last").expect("and back");
        if life == 1 {
            store.swap_trees("one", "last").expect("they are swapped");
            let lines = content(&store).expect("it can be read");
            let last = store.find_tree("last").expect("the tree is there");
            last.set_floor(4).expect("raised");
            store.close().expect("it closes");
            return lines;
        }
        store.close().expect("it closes");
    }
    Vec::new()
}

/// Regression test: `kvorum check --rebuild` and `--salvage` reported no files and no log records, regardless
/// of what they had read.
#[test]
fn a_lost_data_directory_is_rebuilt_from_the_log() {
    let fs = SimFs::new(3);
    let expected = live(&fs);
    assert!(expected.len() > 25);
    for (path, _) in fs.files().into_iter().filter(|(path, _)| path.starts_with("/store")) {
        fs.remove(&path).expect("it is removed");
    }
    let rebuilt = rebuild("/log", "/new", &settings(), &parts(&fs)).expect("it is rebuilt");
    assert!(rebuilt.checked.is_clean() && rebuilt.operations > 100, "{rebuilt:?}");
    assert_eq!(rebuilt.checked.log_records, 80, "each batch is a record");
    let store = Store::open("/new", settings(), parts(&fs)).expect("it opens");
    assert_eq!(content(&store).expect("it can be read"), expected);
    let tree = store.find_tree("last").expect("the tree is there");
    let below = tree.get(b"k", &View::at(3));
    assert!(matches!(below, Err(Error::HistoryGone { floor: 4, .. })), "its floor came back: {below:?}");
    let again = rebuild("/log", "/new", &settings(), &parts(&fs));
    assert!(matches!(again, Err(Error::Invalid(_))), "a folder that holds something is left alone");
}

#[test]
fn an_empty_data_directory_with_an_existing_log_is_refused() {
    let fs = SimFs::new(3);
    live(&fs);
    for (path, _) in fs.files().into_iter().filter(|(path, _)| path.starts_with("/store")) {
        fs.remove(&path).expect("it is removed");
    }
    let refused = Store::open("/store", archived(), parts(&fs)).expect_err("records without a manifest");
    assert!(matches!(refused, Error::Damaged { .. }), "{refused}");
    assert!(refused.to_string().contains("kvorum check /log --rebuild"), "{refused}");
    assert!(fs.exists(Path::new("/log/CURRENT")).expect("a look"));
}

/// Regression test: only the sequence numbers were compared, so a store replayed a longer log of another store.
#[test]
fn a_store_refuses_the_separate_log_of_another_store() {
    let fs = SimFs::new(4);
    let expected = live(&fs);

    let mut own_log = archived();
    own_log.wal_dir = Some("/other-log".into());
    drop(Store::open("/other", own_log.clone(), parts(&fs)).expect("a new store"));

    let refused = Store::open("/other", archived(), parts(&fs)).expect_err("a foreign log");
    assert!(refused.to_string().contains("/log holds the log of another store"), "{refused}");

    drop(Store::open("/other", own_log, parts(&fs)).expect("its own log"));
    let store = Store::open("/store", archived(), parts(&fs)).expect("the log's owner");
    assert_eq!(content(&store).expect("it can be read"), expected);
}

/// Regression test: opening the store took such a segment for an unused one, and deleted its intact records.
#[test]
fn a_retained_segment_with_a_damaged_header_is_kept() {
    let fs = SimFs::new(3);
    live(&fs);
    let oldest = Path::new("/log/000000000001.wal");
    fs.damage(oldest, 50, 1).expect("the segment exists");

    Store::open("/store", archived(), parts(&fs)).expect("the store does not need the segment");
    assert!(fs.exists(oldest).expect("a directory"));
}
