//! A test client that records its writes and their outcomes, and checks the replicas against them.

use super::node::{Key, Shown, element_of};
use kvorum_engine::{Attributes, PurgeKeys};
use kvorum_replica::{Done, PURGE_KEYS, ShardRange, WriteSet};
use kvorum_sync::{OpId, StoreId, Token};
use std::collections::{BTreeMap, HashMap};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Waits,
    Committed,
    Cancelled,
    Unknown,
}

/// The writes of one log item.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Written {
    /// The indexes of the shards that are cleared first.
    pub(crate) cleared: Vec<u16>,
    pub(crate) keys: BTreeMap<Key, Option<Vec<u8>>>,
}

impl Written {
    fn clears(&self, key: &Key) -> bool {
        self.cleared.contains(&key.shard)
    }

    fn touches(&self, key: &Key) -> bool {
        self.clears(key) || self.keys.contains_key(key)
    }
}

#[derive(Debug)]
struct Proposed {
    written: Written,
    fate: Fate,
    leader: StoreId,
}

#[derive(Debug, Default)]
pub(crate) struct Client {
    tokens: u64,
    items: BTreeMap<OpId, Proposed>,
    by_token: HashMap<Token, (StoreId, Option<OpId>)>,
    /// The length in bytes of occasional large values, or 0 for none.
    pub(crate) large: usize,
    /// Whether a write clears all shards or none, as a history requires.
    pub(crate) clears_all_shards: bool,
}

impl Client {
    /// Generates a random write to `shards`, to be proposed at `leader`.
    pub(crate) fn draw(
        &mut self,
        dice: &mut fastrand::Rng,
        leader: StoreId,
        shards: ShardRange,
    ) -> (Token, Written, WriteSet) {
        self.tokens += 1;
        let token = Token(self.tokens);
        self.by_token.insert(token, (leader, None));
        let first = shards.first.index;
        let any_shard =
            |dice: &mut fastrand::Rng| if shards.count > 1 { dice.u16(first..shards.end()) } else { first };
        let mut written = Written::default();
        if dice.u8(..60) == 0 {
            // Shards may be drawn twice, so that any subset of them is cleared.
            written.cleared = shards.iter().map(|_| any_shard(dice)).collect();
            if self.clears_all_shards {
                written.cleared = (first..shards.end()).collect();
            }
        }
        for _ in 0..dice.usize(0..4) {
            let name = format!("\u{10}key-{}", dice.u8(..40)).into();
            let key = Key { shard: any_shard(dice), name };
            let length = match dice.u8(..32) {
                0 if self.large > 0 => self.large,
                0..4 => 600,
                _ => dice.usize(..30),
            };
            let value = format!("{}:{}", self.tokens, "x".repeat(length)).into_bytes();
            written.keys.insert(key, (dice.u8(..5) > 0).then_some(value));
        }
        let mut writes = WriteSet::new();
        written.cleared.iter().for_each(|shard| writes.in_shard(shard - first).clear());
        for (Key { shard, name: key }, value) in &written.keys {
            writes.in_shard(shard - first);
            match value {
                Some(value) => writes.put(key, value, Attributes::default()),
                None => writes.delete(key, Attributes::default()),
            }
            // Store the value like a large collection: write a purge marker, which lets compaction drop the
            // elements of the key's earlier values.
            let marker = [&[PURGE_KEYS.marker], &key[..], b"/"].concat();
            writes.put(&marker, &PurgeKeys::value(1, None), Attributes::default());
            if let Some(element) = value.as_ref().and_then(|value| element_of(key, value)) {
                writes.put(&element, b"", Attributes::default());
            }
        }
        (token, written, writes)
    }

    /// Records a write that was made in standalone mode, before the group existed.
    pub(crate) fn wrote_alone(&mut self, op: OpId, key: Key, value: &[u8]) {
        let written = Written { cleared: Vec::new(), keys: BTreeMap::from([(key, Some(value.to_vec()))]) };
        self.items.insert(op, Proposed { written, fate: Fate::Committed, leader: StoreId(0) });
    }

    pub(crate) fn proposed(&mut self, op: OpId, token: Token, written: Written) {
        let leader = self.by_token[&token].0;
        self.by_token.insert(token, (leader, Some(op)));
        let before = self.items.insert(op, Proposed { written, fate: Fate::Waits, leader });
        assert!(before.is_none_or(|before| before.fate != Fate::Committed), "{op} names two items");
    }

    pub(crate) fn done(&mut self, token: Token, done: &Done) {
        let Some((_, Some(op))) = self.by_token.remove(&token) else { return };
        let item = self.items.get_mut(&op).unwrap();
        item.fate = match done {
            Done::Committed => Fate::Committed,
            Done::Cancelled => Fate::Cancelled,
            Done::Unknown => Fate::Unknown,
            other => panic!("{op} was answered with {other:?}"),
        };
    }

    /// Marks the writes that were waiting at a crashed `leader` as having an unknown outcome.
    pub(crate) fn lose(&mut self, leader: StoreId) {
        let lost = self.items.values_mut().filter(|item| item.leader == leader && item.fate == Fate::Waits);
        lost.for_each(|item| item.fate = Fate::Unknown);
        self.by_token.retain(|_, (at, _)| *at != leader);
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.items.values().all(|item| item.fate != Fate::Waits)
    }

    /// Asserts that a feed that began after the item `start` has every acknowledged item, no cancelled one, and
    /// of each item exactly what it wrote.
    pub(crate) fn check_feed(&self, start: OpId, feed: &BTreeMap<OpId, Written>) {
        for (op, item) in self.items.range(start..).filter(|(op, _)| **op != start) {
            match feed.get(op) {
                Some(written) => {
                    assert_ne!(item.fate, Fate::Cancelled, "{op} was cancelled and is in the feed");
                    assert_eq!(*written, item.written, "{op}");
                }
                None if item.written == Written::default() => {}
                None => assert_ne!(item.fate, Fate::Committed, "{op} is missing from the feed"),
            }
        }
    }

    /// Describes the items that wrote `key` and their outcomes, for failure messages.
    pub(crate) fn writers(&self, key: &Key) -> String {
        let of = |(op, item): (&OpId, &Proposed)| {
            let value = item.written.keys.get(key).map(Option::is_some);
            format!(
                "\n{} {op} {:?}, cleared {}, put {value:?}",
                op.version(),
                item.fate,
                item.written.clears(key)
            )
        };
        let lines: Vec<String> =
            self.items.iter().filter(|(_, item)| item.written.touches(key)).map(of).collect();
        format!("{key:?}{}", lines.concat())
    }

    /// Asserts that `shown` contains every acknowledged write, no cancelled write, and nothing that no client
    /// wrote.
    pub(crate) fn check(&self, shown: &Shown) {
        let found: BTreeMap<&Key, (u64, &[u8])> =
            shown.iter().map(|(key, version, value)| (key, (*version, &value[..]))).collect();
        for (key, (version, value)) in &found {
            let op = OpId::from_version(*version);
            let item = self.items.get(&op).unwrap_or_else(|| panic!("{op} was never proposed"));
            assert_ne!(item.fate, Fate::Cancelled, "{op} was cancelled and is there");
            let wrote = item.written.keys.get(*key).and_then(Option::as_deref);
            assert_eq!(wrote, Some(*value), "{op} wrote something else to {key:?}");
        }
        let mut newest: BTreeMap<&Key, OpId> = BTreeMap::new();
        let mut cleared: BTreeMap<u16, OpId> = BTreeMap::new();
        for (op, item) in self.items.iter().filter(|(_, item)| item.fate == Fate::Committed) {
            cleared.extend(item.written.cleared.iter().map(|shard| (*shard, *op)));
            item.written.keys.keys().for_each(|key| _ = newest.insert(key, *op));
        }
        for (key, op) in newest {
            let deleted = self.items[&op].written.keys[key].is_none() || Some(&op) < cleared.get(&key.shard);
            // A later item with an unknown outcome may have deleted the key. If that item wrote a value
            // instead, the key's version reveals this.
            let unknown_later = self
                .items
                .range(op..)
                .skip(1)
                .any(|(_, item)| item.fate == Fate::Unknown && item.written.touches(key));
            match found.get(key) {
                Some((version, _)) => {
                    let seen = OpId::from_version(*version);
                    assert!(
                        seen >= op && (!deleted || seen > op),
                        "{key:?} shows {seen}, but {op} was acknowledged"
                    );
                }
                None => assert!(deleted || unknown_later, "{key:?} is gone, but {op} was acknowledged"),
            }
        }
    }
}
