use super::*;
use crate::key_hash;
use crate::sst::Head;
use crate::types::Kind;
use proptest::prelude::*;
use std::collections::BTreeMap;

const HEAD: Head = Head { version: 1, sequence: 2, kind: Kind::Value, late: false, expires_at: None, tag: 0 };

/// Few hashes, which differ in few bits, so that probes are long and wrap around.
fn weak_hash(key: u8) -> u64 {
    (u64::from(key % 2) << 60) | (u64::from(key % 7) * 37)
}

fn insert(table: &mut Table, key: &[u8], value_bytes: usize) {
    table.insert(NewObject { head: &HEAD, hash: key_hash(key), key, value: &vec![0; value_bytes] });
}

fn find(table: &Table, key: &[u8]) -> Option<Position> {
    table.find(key_hash(key), key)
}

proptest! {
    #[test]
    fn the_table_holds_what_a_map_holds(
        changes in prop::collection::vec((0..60u8, prop::option::of(prop_oneof![0..60usize, 3000..4000usize])), 0..400),
    ) {
        let mut table = Table::default();
        let mut model = BTreeMap::new();
        for (step, (name, length)) in changes.into_iter().enumerate() {
            let hash = weak_hash(name);
            let key = &[name];
            let value = length.map(|length| vec![step as u8; length]);
            let object = value.as_deref().map(|value| NewObject { head: &HEAD, hash, key, value });
            match (table.find(hash, key), object) {
                (Some(position), Some(object)) => table.replace(position, object),
                (Some(position), None) => table.remove(position),
                (None, Some(object)) => table.insert(object),
                (None, None) => {}
            }
            model.insert(name, value);
        }

        for (name, value) in model {
            let position = table.find(weak_hash(name), &[name]);
            prop_assert_eq!(position.map(|position| table.object(position).value()), value.as_deref());
            position.into_iter().for_each(|position| table.remove(position));
        }
        prop_assert!(table.cells.bytes() < 1000, "{} bytes remain", table.cells.bytes());
    }
}

#[test]
fn eviction_spares_the_objects_that_are_used_or_dirty() {
    let mut table = Table::default();
    (0..=255).for_each(|key| insert(&mut table, &[key], 100));
    let position = find(&table, &[0]).unwrap();
    table.slot(position).is_dirty = true;

    for _ in 0..2000 {
        let position = find(&table, &[1]).unwrap();
        table.slot(position).is_used = true;
        table.evict(PARTS);
    }
    let left: Vec<u8> = (0..=255).filter(|key| find(&table, &[*key]).is_some()).collect();
    assert_eq!(left, [0, 1]);
    assert!(table.slot_count() <= 32, "the slots are freed too");
}

/// Regression test: each object had its own allocation, so scattered survivors kept all pages of their size resident.
#[test]
fn the_survivors_of_an_eviction_lie_side_by_side() {
    const PAGE_BYTES: usize = 4096;
    let keys = || (0..20_000_u32).map(u32::to_be_bytes);
    let mut table = Table::default();
    keys().for_each(|key| insert(&mut table, &key, 400));
    for (_, key) in keys().enumerate().filter(|(number, _)| number % 100 != 0) {
        table.remove(find(&table, &key).unwrap());
    }

    let page_of = |position| table.object(position).key().as_ptr().addr() / PAGE_BYTES;
    let pages: std::collections::BTreeSet<_> =
        keys().filter_map(|key| find(&table, &key)).map(page_of).collect();
    assert!(pages.len() < 40, "200 objects of 442 bytes take {} pages", pages.len());
    assert!(table.cells.bytes() < 110_000);
}
