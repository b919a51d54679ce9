//! Tests replaying a log that exceeds the store's memory, which flushes memtables before the rest of the log
//! is read.

use crate::damage::parts;
use crate::settings::server_settings;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Attributes, Batch, Durability, Found, Store, TreeSettings, View};

/// Opens the store with write buffers of this size.
fn open(fs: &SimFs, write_buffer_bytes: u64) -> Store {
    let mut settings = server_settings();
    settings.write_buffer_bytes = Some(write_buffer_bytes);
    settings.background_threads = false;
    Store::open("/store", settings, parts(fs)).expect("the store opens")
}

/// Returns whether undoing a write (`Batch::retract`) still restores the previous value after a restart with
/// less memory, when the undo record is far after the write in the log.
pub(crate) fn a_late_retract_counts() -> bool {
    let fs = SimFs::new(3);
    let store = open(&fs, 4 << 20);
    let tree = store.tree("t", TreeSettings::newest_only()).expect("a tree");
    let write = |fill: &dyn Fn(&mut Batch)| {
        let mut batch = Batch::new();
        fill(&mut batch);
        store.write(&batch, Durability::Synced).and_then(kvorum_engine::Commit::wait).expect("synced");
    };
    write(&|batch| batch.put(&tree, b"k", 1, b"first", Attributes::default()));
    write(&|batch| batch.put(&tree, b"k", 2, b"second", Attributes::default()));
    for version in 3..100 {
        write(&|batch| batch.put(&tree, b"other", version, &[7; 4000], Attributes::default()));
    }
    write(&|batch| batch.retract(&tree, b"k", 2));
    let version = |store: &Store| {
        let tree = store.find_tree("t").expect("it was made durable");
        tree.get(b"k", &View::newest()).expect("readable").filter(Found::is_value).map(|found| found.version)
    };
    assert_eq!(version(&store), Some(1));
    drop((store, tree));
    version(&open(&fs.after_kill(), 64 << 10)) == Some(1)
}

#[test]
fn a_flush_during_replay_keeps_what_later_records_may_need() {
    assert!(a_late_retract_counts());
}
