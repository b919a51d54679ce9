//! Reads the history in each possible way, and compares the results with the model.

use super::namespace::{Event, KEYS, Namespace, shard_of};
use kvorum_catalog::keys::user_key;
use kvorum_engine::Found;
use kvorum_history::{Change, ChangeKind, FeedQuery, Position, ShardHistory, Stamp, Wanted, feed};
use kvorum_model::ValueType;
use std::fmt::Debug;
use std::str::FromStr;

fn number<T: FromStr<Err: Debug>>(text: &[u8]) -> T {
    std::str::from_utf8(text).unwrap().parse().unwrap()
}

fn event(change: &Change) -> Event {
    let key = change.key.as_deref().filter(|_| change.kind != ChangeKind::Flush);
    Event { stamp: change.position.stamp, key: key.map(number), value: change.value.as_deref().map(number) }
}

fn query(count: u64) -> FeedQuery {
    FeedQuery { count, bytes_max: 1 << 20, values_of: Some(ValueType::String), wanted: Wanted::default() }
}

pub(crate) fn a_state(namespace: &mut Namespace, closed: Stamp) {
    let (stamp, snapshot) = (namespace.draw_stamp(closed), namespace.store.snapshot());
    for key in 0..KEYS {
        let tree = &namespace.trees[usize::from(shard_of(key))];
        let state = ShardHistory::open(tree, &snapshot).unwrap().unwrap().state_at(stamp).unwrap();
        let found = tree.get(&user_key(key.to_string().as_bytes()), &state.view(&snapshot)).unwrap();
        let value = found.filter(Found::is_value).map(|found| number(&found.value));
        assert_eq!(value, namespace.value_at(key, stamp), "key {key} at {stamp:?}");
    }
}

pub(crate) fn versions_of_a_key(namespace: &mut Namespace, closed: Stamp) {
    let (key, horizon, snapshot) =
        (namespace.dice.u16(..KEYS), namespace.horizon(), namespace.store.snapshot());
    let history =
        ShardHistory::open(&namespace.trees[usize::from(shard_of(key))], &snapshot).unwrap().unwrap();
    let mut changes =
        history.changes_of(shard_of(key), key.to_string().as_bytes(), closed, &query(1000)).unwrap();
    let initial = changes.pop_if(|change| change.position.is_initial_value());
    assert_eq!(
        initial.and_then(|change| event(&change).value),
        namespace.value_at(key, horizon),
        "key {key}"
    );

    let changes_key = |event: &&Event| match event.key {
        Some(of) => of == key,
        None => namespace.value_at(key, event.stamp.previous()).is_some(),
    };
    let events = namespace.events.iter().rev().filter(|event| horizon < event.stamp && event.stamp <= closed);
    let expected: Vec<Event> = events.filter(changes_key).copied().collect();
    assert_eq!(changes.iter().map(event).collect::<Vec<_>>(), expected, "key {key}");
}

/// A consumer of the feed, which reads pages of a few changes.
pub(crate) struct Consumer {
    start: Stamp,
    position: Position,
    received: Vec<Event>,
}

impl Consumer {
    pub(crate) fn after(start: Stamp) -> Consumer {
        Consumer { start, position: Position::end_of(start), received: Vec::new() }
    }

    pub(crate) fn follow(&mut self, namespace: &mut Namespace, closed: Stamp) {
        let snapshot = namespace.store.snapshot();
        let open = |tree| ShardHistory::open(tree, &snapshot).unwrap().unwrap();
        let shards: Vec<_> = (0..).zip(namespace.trees.iter().map(open)).collect();
        while self.position < Position::end_of(closed) {
            let page = feed(&shards, self.position, closed, b"", &query(namespace.dice.u64(1..6))).unwrap();
            for change in &page.changes {
                assert!(self.position < change.position, "{change:?} is not after {:?}", self.position);
                self.position = change.position;
                self.received.push(event(change));
            }
            assert!(self.position <= page.end);
            self.position = page.end;
        }
    }

    pub(crate) fn assert_complete(mut self, namespace: &Namespace) {
        let mut expected: Vec<Event> =
            namespace.events.iter().filter(|event| event.stamp > self.start).copied().collect();
        // The model does not say how the changes with one stamp are ordered.
        expected.sort_unstable();
        self.received.sort_unstable();
        assert_eq!(self.received, expected);
    }
}
