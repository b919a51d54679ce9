use super::*;
use crate::element::{ElementKey, Incarnation, Space, Visit, merge_changes};
use crate::error::Stop;
use bytes::Bytes;
use proptest::prelude::*;
use std::ops::ControlFlow;

const OWNER: &[u8] = b"list";

fn key(rest: &[u8]) -> TreeKey {
    ElementKey::new(OWNER, Incarnation::new(1, 0), Space::LIST, &[rest]).tree_key().into()
}

fn change(value: Option<u8>) -> ElementChange<'static> {
    let was_there = value.is_none();
    let value = value.map(|value| Value::Owned(Bytes::from(vec![value])));
    ElementChange { owner: Value::Borrowed(OWNER), value, was_there }
}

#[test]
fn counts_and_anchors_follow_thousands_of_changes() {
    let mut rng = fastrand::Rng::with_seed(1);
    let stored = Vec::from_iter((0..6_000_u16).filter(|_| rng.bool()));
    let mut members = std::collections::BTreeSet::from_iter(stored.iter().copied());
    let mut changes = ElementChanges::default();
    let all = ElementRange::all(OWNER, Incarnation::new(1, 0), Space::LIST);

    for step in 0..4_000 {
        let member = rng.u16(..6_000);
        let was_there = !members.insert(member) && members.remove(&member);
        changes.set(7, &key(&member.to_be_bytes()), change((!was_there).then_some(1)));
        if step % 10 > 0 {
            continue;
        }

        let low = rng.u16(..3_000);
        let high = rng.u16(low..6_000);
        let range = all.clone().from(&low.to_be_bytes()).before(&high.to_be_bytes());
        let before = stored.iter().filter(|member| (low..high).contains(*member)).count();
        assert_eq!(changes.count_after(7, &range, before as u64), members.range(low..high).count() as u64);

        let rank = rng.u64(..members.len() as u64);
        let below = |rank: u64| {
            let rank = rank.min(stored.len() as u64 - 1);
            Ok(Some((TreeKey::from_slice(&stored[rank as usize].to_be_bytes()), rank)))
        };
        let (rest, found) = changes.anchor_after(7, &all, rank.max(10), below).unwrap().unwrap();
        assert_eq!(members.range(..u16::from_be_bytes([rest[0], rest[1]])).count() as u64, found);
        assert!(found <= rank.max(10) && rank < found + 400, "{found} for {rank}");
    }
}

proptest! {
    #[test]
    fn a_range_read_includes_pending_changes(
        before in prop::collection::btree_map(0..60u8, any::<u8>(), 0..50),
        changed in prop::collection::vec((0..60u8, any::<Option<u8>>()), 0..80),
        (from, to, limit, is_backward) in (0..60u8, 0..60u8, 0..70usize, any::<bool>()),
    ) {
        let mut after = before.clone();
        let mut changes = ElementChanges::default();
        for (at, value) in changed {
            match value {
                Some(value) => after.insert(at, value),
                None => after.remove(&at),
            };
            changes.set(7, &key(&[at]), change(value));
        }
        let range = ElementRange::all(OWNER, Incarnation::new(1, 0), Space::LIST).from(&[from]).before(&[to]);
        let range = if is_backward { range.backward() } else { range }.limit(limit);
        let visit = |map: &BTreeMap<u8, u8>, range: &ElementRange<'_>, each: Visit<'_>| {
            let (low, high) = range.bounds();
            let wanted = map.iter().filter(|(at, _)| (low..high).contains(&key(&[**at]).as_slice()));
            let wanted: Vec<_> = if range.is_backward() { wanted.rev().collect() } else { wanted.collect() };
            for (at, value) in wanted.into_iter().take(range.elements_max()) {
                if each(&[*at], &(&Bytes::from(vec![*value])).into()).is_break() {
                    break;
                }
            }
            Ok(())
        };
        let gather = |run: &dyn Fn(Visit<'_>) -> Result<(), Stop>| {
            let mut seen = Vec::new();
            run(&mut |rest, value| {
                seen.push((rest.to_vec(), value.to_bytes()));
                ControlFlow::Continue(())
            })
            .unwrap();
            seen
        };
        let merged = gather(&|each| merge_changes(7, &range, &changes, each, |range, each| visit(&before, range, each)));
        prop_assert_eq!(merged, gather(&|each| visit(&after, &range, each)));
    }
}

#[test]
fn a_purge_marker_drops_only_the_earlier_changes_that_it_covers() {
    for count in [3, 100] {
        let mut changes = ElementChanges::default();
        (0..count).for_each(|at| changes.set(1, &key(&[at]), change(Some(at))));
        let marker = [&[PURGE_KIND][..], &key(&[2])[1..12]].concat();
        // Build a range deletion (purge marker) that covers the list positions below 2.
        let value = [&[1][..], &key(&[2])[1..]].concat();
        let value = Some(Value::Owned(Bytes::from(value)));
        let marked =
            || ElementChange { owner: Value::Borrowed(OWNER), value: value.clone(), was_there: false };
        changes.set(2, &marker, marked());
        assert!(changes.get(1, &key(&[1])).is_some(), "another shard's");
        changes.set(1, &marker, marked());
        assert!(changes.get(1, &key(&[1])).is_none() && changes.get(1, &key(&[2])).is_some());
        changes.set(1, &key(&[1]), change(Some(7)));
        let mut all = ElementChanges::default();
        all.set(1, &key(&[0]), change(Some(0)));
        all.extend(&changes);
        assert_eq!(all, changes.clone());
        assert_eq!(all.len(), usize::from(count) + 1);
    }
}
