//! Tests of the size of the next segment, and of the assignment of groups to segments.

use super::core::{Core, Pushed};
use super::segments::Prepared;
use super::{Log, LogSettings};
use crate::error::Error;
use crate::fs::sim::{Fault, Operation, SimFs};
use crate::options::WalRetention;
use crate::types::Durability;
use std::path::Path;
use std::sync::Arc;

const MIB: u64 = 1 << 20;

/// Returns a segment on a device of its own.
pub(super) fn segment(id: u64, bytes: u64) -> Prepared {
    Prepared::create(&SimFs::new(1), Path::new("/"), id, bytes).expect("the device has no limit")
}

/// Opens a log with the settings of a node that has much memory. Also returns the number of its records.
fn open(fs: &SimFs) -> (Arc<Log>, u64) {
    let settings = LogSettings {
        segment_bytes: 64 * MIB,
        buffer_bytes_max: 750 << 20,
        retention: WalRetention::Freed,
        needed_from: 1,
        reaches: 0,
        begins_at: 1,
        reserve_bytes: 64 * MIB,
    };
    let opened = Log::open_replaying(Arc::new(fs.clone()), Path::new("/wal"), &settings, &mut |_, _| Ok(()));
    let (log, recovered) = opened.expect("the log opens");
    (log, recovered.records)
}

fn put(log: &Arc<Log>, bytes: u64) {
    let sequence =
        log.push(&vec![1; bytes as usize], 1, Durability::Synced).expect("the log takes the record");
    log.commit(sequence, Durability::Synced).wait().expect("the record is synced");
}

fn used_bytes(fs: &SimFs) -> u64 {
    fs.files().iter().map(|(_, bytes)| bytes).sum()
}

/// Regression test: two segments of an eighth of the memory were allocated, and each short run added another.
#[test]
fn short_runs_with_few_writes_take_little_space() {
    let fs = SimFs::new(1);
    for run in 0..20 {
        let (log, records) = open(&fs);
        assert_eq!(records, run);
        put(&log, 100);
        log.maintain();
        assert!(used_bytes(&fs) < 5 * MIB, "{:?}", fs.files());
    }
}

#[test]
fn segments_grow_with_the_rate_of_writes_and_shrink_again() {
    let fs = SimFs::new(1);
    let (log, _) = open(&fs);
    (0..1024).for_each(|_| put(&log, 64 << 10));
    assert!(log.usage().segments <= 8, "{:?}", fs.files());

    (0..60).for_each(|_| log.maintain());
    log.release_below(1025).unwrap();
    assert!(used_bytes(&fs) <= 16 * MIB, "{:?}", fs.files());
}

#[test]
fn a_record_that_exceeds_the_segments_is_accepted_without_a_sync_and_survives() {
    for seed in 0..20 {
        let fs = SimFs::new(seed);
        let (log, _) = open(&fs);
        put(&log, 100);

        fs.inject(Fault::once(Operation::Sync, ""));
        fs.inject(Fault::once(Operation::SyncDir, ""));
        log.push(&vec![1; 3 << 20], 1, Durability::Synced).unwrap();
        assert!(fs.heal(), "nothing was synced");

        log.commit(2, Durability::Synced).wait().unwrap();
        assert_eq!(open(&fs.after_power_loss()).1, 2);
    }
}

#[test]
fn a_record_that_does_not_fit_on_the_disk_leaves_room_for_others() {
    let fs = SimFs::new(1);
    fs.set_capacity(4 * MIB);
    let (log, _) = open(&fs);

    let refused = log.push(&vec![1; 5 << 20], 1, Durability::Synced);
    assert!(matches!(refused, Err(Error::DiskFull { .. })), "{refused:?}");
    log.admission().unwrap();
    put(&log, 2 * MIB);
    put(&log, 100);
}

/// Regression test: a segment was replaced while a group had space reserved in it, which left the group without one.
#[test]
fn the_segment_of_the_forming_group_gives_way_only_to_a_larger_one() {
    let mut core = Core::new(64 * MIB as usize, 1);
    assert!(core.offer(segment(2, 8 * MIB)).is_none());
    assert_eq!(core.push(&vec![1; 4 << 20], 1, Durability::Written, false).unwrap(), Pushed::At(1));

    assert!(core.take_oversized(MIB).is_none());
    assert_eq!(core.offer(segment(3, MIB)).unwrap().id, 3);
    assert_eq!(core.offer(segment(4, 9 * MIB)).unwrap().id, 2);

    let write = core.begin(Durability::Written).and_then(|work| work.write).unwrap();
    assert_eq!(write.segment.unwrap().id, 4);
    assert_eq!(core.offer(segment(1, MIB)).unwrap().id, 1, "recovery would not take it for the newest");
}
