//! The key state that `WATCH` records and `EXEC` compares.
//!
//! An existing key has a version that no other write ever gets. An absent key may have been created and
//! deleted again, so `WATCH` records the next op id of the key's shard, and `EXEC` checks whether any item
//! from that id on has touched the key, as shown by a tombstone, an expired value or a clear. Compaction
//! eventually drops tombstones. The tree knows up to which op id it has done so, and any item whose tombstone
//! may be missing is assumed to have touched the key.

use bytes::Bytes;
use kvorum_catalog::NamespaceId;

/// The state of a key when it was watched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Watch {
    /// The key existed with this version.
    Version(u64),
    /// The key was absent, and the next log entry of its shard got this op id.
    AbsentBefore(u64),
}

/// The current state of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The key exists with this version.
    Version(u64),
    /// The key is absent, and no log entry after this op id has touched it.
    AbsentSince(u64),
}

impl Watch {
    /// Requires the key to be absent, regardless of its history.
    pub(crate) const ABSENT: Watch = Watch::AbsentBefore(u64::MAX);

    /// Starts watching a key. `next` is the next op id of its shard.
    pub(crate) fn begin(now: Presence, next: u64) -> Watch {
        match now {
            Presence::Version(version) => Watch::Version(version),
            Presence::AbsentSince(_) => Watch::AbsentBefore(next),
        }
    }

    /// Returns whether the key is unchanged.
    pub(crate) fn holds(self, now: Presence) -> bool {
        match (self, now) {
            (Watch::Version(watched), Presence::Version(version)) => watched == version,
            (Watch::AbsentBefore(next), Presence::AbsentSince(touched)) => touched < next,
            _ => false,
        }
    }

    /// Returns the wire form: a version, or 0 followed by the op id for an absent key. A node of a release
    /// without these op ids either uses only the first number, or finds that the second is not the key's
    /// version and does not run the transaction.
    pub fn numbers(self) -> impl Iterator<Item = u64> {
        let (first, second) = match self {
            Watch::Version(version) => (version, None),
            Watch::ABSENT => (0, None),
            Watch::AbsentBefore(next) => (0, Some(next)),
        };
        std::iter::once(first).chain(second)
    }

    /// Decodes the wire form of one key.
    pub(crate) fn of_numbers(numbers: &[u64]) -> Watch {
        match numbers {
            [0, next, ..] => Watch::AbsentBefore(*next),
            [] | [0] => Watch::ABSENT,
            [version, ..] => Watch::Version(*version),
        }
    }
}

/// Encodes the watched keys of a transaction for another node, as pairs of key and number. A key whose watch
/// state takes two numbers appears in two pairs.
pub fn encode_watches(keys: &[(NamespaceId, Bytes, Watch)]) -> Vec<(Bytes, u64)> {
    keys.iter().flat_map(|(_, key, watch)| watch.numbers().map(|number| (key.clone(), number))).collect()
}

/// Pairs the numbers that another node has sent for the watched, distinct `keys` with their keys, which gives the form
/// of [`encode_watches`]. An existing key has one number, its version. Returns `None` if there are too few numbers.
pub fn decode_versions(keys: Vec<Bytes>, mut numbers: &[u64]) -> Option<Vec<(Bytes, u64)>> {
    let mut pairs = Vec::with_capacity(numbers.len());
    for key in keys {
        // An absent key has two numbers: 0, and the next op id of its shard when it was watched.
        let count = if numbers.first() == Some(&0) { 2 } else { 1 };
        let key_numbers = numbers.split_off(..count)?;
        pairs.extend(key_numbers.iter().map(|number| (key.clone(), *number)));
    }
    Some(pairs)
}

/// Decodes the output of [`encode_watches`], in which the one or two numbers of a key's watch are in consecutive pairs.
pub fn decode_watches(encoded: &[(Bytes, u64)]) -> Vec<(&[u8], Watch)> {
    let of_one_key = encoded.chunk_by(|(key, _), (next, _)| key == next);
    of_one_key
        .filter_map(|pairs| {
            let numbers: Vec<u64> = pairs.iter().map(|(_, number)| *number).collect();
            let (key, _) = pairs.first()?;
            Some((&key[..], Watch::of_numbers(&numbers)))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absent_key_is_untouched_until_an_item_after_the_watch_deletes_it() {
        let watch = Watch::begin(Presence::AbsentSince(7), 9);
        assert!(watch.holds(Presence::AbsentSince(7)) && watch.holds(Presence::AbsentSince(8)));
        assert!(!watch.holds(Presence::AbsentSince(9)), "created and deleted again");
        assert!(!watch.holds(Presence::Version(9)));
        assert!(Watch::ABSENT.holds(Presence::AbsentSince(u64::MAX - 1)));
        let watch = Watch::begin(Presence::Version(7), 9);
        assert!(watch.holds(Presence::Version(7)) && !watch.holds(Presence::Version(8)));
        assert!(!watch.holds(Presence::AbsentSince(7)), "its value has expired");
    }

    #[test]
    fn watches_round_trip_through_their_encoding() {
        let absent = |next| Watch::AbsentBefore(next);
        let keys =
            [("a", Watch::Version(7)), ("b", absent(9)), ("c", Watch::ABSENT), ("d", Watch::Version(9))];
        let keys = keys.map(|(key, watch)| (NamespaceId::ZERO, Bytes::from(key), watch));
        let encoded = encode_watches(&keys);
        let all: Vec<(&[u8], Watch)> = keys.iter().map(|(_, key, watch)| (&key[..], *watch)).collect();
        assert_eq!(decode_watches(&encoded), all);
    }
}
