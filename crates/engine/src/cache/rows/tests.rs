//! Unit tests of the row cache. The integration tests cover its use by a store.

use super::*;
use crate::cache::CacheSettings;
use crate::checksum::key_hash;
use crate::sst::Head;
use crate::types::Kind;
use std::sync::atomic::AtomicBool;

const HEAD: Head = Head { version: 3, sequence: 4, kind: Kind::Value, late: false, expires_at: None, tag: 0 };

fn rows(bytes: u64) -> Rows {
    let cache = Arc::new(Cache::new(CacheSettings { bytes_max: 2 * bytes, open_files_max: 1 }));
    Rows::new(bytes, &cache).unwrap()
}

fn of(key: &[u8]) -> RowKey<'_> {
    RowKey { tree: 1, era: 0, hash: key_hash(key), key }
}

fn stamp(rows: &Rows, key: &[u8]) -> Option<u64> {
    match rows.get_head(&of(key)) {
        RowLookup::Unknown(stamp) => stamp,
        RowLookup::Answer(_) => panic!("it is known"),
    }
}

fn value(rows: &Rows, key: &[u8]) -> Option<Answer<Vec<u8>>> {
    match rows.get(&of(key)) {
        RowLookup::Answer(answer) => Some(answer),
        RowLookup::Unknown(_) => None,
    }
}

fn keep(rows: &Rows, key: &[u8], value: &[u8]) {
    if let RowLookup::Unknown(Some(stamp)) = rows.get_head(&of(key)) {
        rows.keep(&of(key), stamp, Some((HEAD, value)));
    }
}

/// Returns whether a reader that is overtaken by a write cannot cache a stale value, at whichever point of
/// the write it reads and inserts.
fn a_slow_reader_caches_no_stale_row() -> bool {
    let rows = rows(1 << 20);
    let hashes = [key_hash(b"k")];
    let before = stamp(&rows, b"k").unwrap();
    let writing = rows.write(&hashes);
    let nothing_is_kept = stamp(&rows, b"k").is_none();
    rows.keep(&of(b"k"), before, Some((HEAD, b"old")));
    let kept_meanwhile = value(&rows, b"k").is_some();
    writing.published();
    rows.keep(&of(b"k"), before, Some((HEAD, b"old")));
    nothing_is_kept && !kept_meanwhile && value(&rows, b"k").is_none()
}

/// Returns whether a missing key takes no memory before its second lookup, and is cached after it.
fn absent_keys_are_cached_on_the_second_lookup() -> bool {
    let rows = rows(1 << 20);
    let ask = || rows.keep(&of(b"k"), stamp(&rows, b"k").unwrap(), None);
    ask();
    if value(&rows, b"k").is_some() {
        return false;
    }
    ask();
    value(&rows, b"k") == Some(None)
}

/// Returns whether readers see only intact rows while the row cache's ring buffer wraps around repeatedly.
/// `begin` runs on the reading thread.
fn overwritten_rows_are_never_returned(begin: impl FnOnce() + Send) -> bool {
    let (rows, done, torn) = (rows(48 << 10), AtomicBool::new(false), AtomicBool::new(false));
    let keys: Vec<[u8; 2]> = (0..200).map(|number| [number, 1]).collect();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            begin();
            for key in keys.iter().cycle().take(2_000_000) {
                if let Some(Some((_, value))) = value(&rows, key)
                    && (value.len() != 900 || value.iter().any(|byte| *byte != key[0]))
                {
                    torn.store(true, Relaxed);
                    break;
                }
            }
            done.store(true, Relaxed);
        });
        while !done.load(Relaxed) {
            keys.iter().for_each(|key| keep(&rows, key, &[key[0]; 900]));
        }
    });
    !torn.into_inner()
}

#[test]
fn a_lookup_from_before_a_write_is_not_cached_after_it() {
    assert!(a_slow_reader_caches_no_stale_row());
}

#[test]
fn an_absent_key_is_cached_only_on_the_second_lookup() {
    assert!(absent_keys_are_cached_on_the_second_lookup());
}

#[test]
fn readers_never_see_a_partly_overwritten_row() {
    assert!(overwritten_rows_are_never_returned(|| {}));
}

#[cfg(feature = "mutations")]
#[test]
fn broken_rules_are_caught() {
    use crate::mutations::mutate;
    mutate(Some(Mutation::RowKeptAfterWrite));
    assert!(!a_slow_reader_caches_no_stale_row());
    mutate(Some(Mutation::AbsentKeptAtOnce));
    assert!(!absent_keys_are_cached_on_the_second_lookup());
    mutate(None);
    assert!(!overwritten_rows_are_never_returned(|| mutate(Some(Mutation::OverwrittenRowRead))));
}

/// A write removes its keys from the row cache. Other keys stay cached, even in the same index bucket.
#[test]
fn a_write_invalidates_only_the_rows_of_its_keys() {
    let rows = rows(1 << 20);
    let keys: Vec<[u8; 2]> = (0..2000_u16).map(u16::to_le_bytes).collect();
    keys.iter().for_each(|key| keep(&rows, key, key));
    let known = |key: &&[u8; 2]| value(&rows, *key) == Some(Some((HEAD, key.to_vec())));
    let all = keys.iter().filter(known).count();
    assert!(all > 1900, "{all} are known");
    let hashes: Vec<_> = keys.iter().take(1000).map(|key| key_hash(key)).collect();
    rows.write(&hashes).published();
    assert_eq!(keys.iter().take(1000).filter(known).count(), 0);
    assert!(keys.iter().skip(1000).filter(known).count() > 900);
    rows.load_early(&hashes);
}

/// A frequently read key stays cached while others are evicted.
#[test]
fn a_frequently_read_row_is_not_evicted() {
    let rows = rows(256 << 10);
    keep(&rows, b"hot", b"value");
    for number in 0..20_000_u32 {
        keep(&rows, &number.to_le_bytes(), &[0; 100]);
        assert!(value(&rows, b"hot").is_some(), "gone after {number} others");
    }
}

/// Shrinking the row cache frees whole partitions. Rows and write counters that a reader or writer still
/// holds from those partitions must be invalid.
#[test]
fn released_parts_return_no_rows_and_reject_old_stamps() {
    let rows = rows(1 << 20);
    let keys: Vec<[u8; 4]> = (0..2000_u32).map(u32::to_le_bytes).collect();
    let stamps: Vec<_> = keys.iter().map(|key| stamp(&rows, key).unwrap()).collect();
    let missing = || keys.iter().filter(|key| value(&rows, *key).is_none());
    let fill = || missing().for_each(|key| keep(&rows, key, &[0; 300]));
    let known = || keys.iter().filter(|key| value(&rows, *key).is_some()).count();
    fill();
    let (before, bytes) = (known(), rows.bytes());
    let old = rows.parts.load_full();
    assert_eq!(rows.parts_for(u64::MAX), None, "it has all of them");
    rows.resize(rows.parts_for(0).unwrap());
    assert!(rows.bytes() <= bytes / 3 && known() <= before / 2, "{} of {bytes} bytes", rows.bytes());
    let given_up = old.iter().skip(PARTS_MIN).flatten();
    assert!(given_up.clone().all(|part| {
        keys.iter().all(|key| matches!(part.read(&of(key), row::copy).0, RowLookup::Unknown(_)))
    }));
    rows.resize(rows.parts_for(u64::MAX).unwrap());
    let again = known();
    keys.iter().zip(&stamps).for_each(|(key, stamp)| {
        rows.keep(&of(key), *stamp, Some((HEAD, b"old")));
    });
    assert!(known() <= again, "stamps of parts that are gone count for nothing");
    fill();
    assert!(known() > before * 9 / 10);
}

#[test]
fn the_row_cache_is_disabled_with_too_little_memory() {
    let cache = Arc::new(Cache::new(CacheSettings { bytes_max: 1 << 20, open_files_max: 1 }));
    assert!(Rows::new(10_000, &cache).is_none());
}

/// Regression test: the index was sized by the memory setting and accessed at random, so 1 MB of data took
/// 260 MB of memory.
#[test]
fn memory_use_depends_on_the_data_size_not_on_the_setting() {
    let rows = rows(4 << 30);
    let keys: Vec<_> = (0..10_000_u32).map(u32::to_le_bytes).collect();
    keys.iter().for_each(|key| keep(&rows, key, &[0; 100]));
    assert_eq!(rows.part_bytes_for(2 << 20), None);
    assert!(rows.bytes() < 8 << 20, "{} bytes", rows.bytes());
    let old_stamp = rows.stamp(key_hash(&keys[0])).unwrap();
    rows.grow(rows.part_bytes_for(100 << 20).unwrap());
    assert!((200 << 20..=400 << 20).contains(&rows.log_bytes()), "{} bytes", rows.log_bytes());
    assert_eq!(rows.part_bytes_for(150 << 20), None, "each growth loses the rows, so it must be rare");
    assert!(!rows.keep(&of(&keys[0]), old_stamp, Some((HEAD, b"read before a write"))));
    assert!(keys.iter().all(|key| value(&rows, key).is_none()));
    keep(&rows, &keys[0], b"new");
    assert!(value(&rows, &keys[0]).is_some());
    rows.grow(rows.part_bytes_for(1 << 40).unwrap());
    assert!(!rows.can_grow() && rows.log_bytes() <= 4 << 30);
}
