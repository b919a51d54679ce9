//! Picks a random key from a tree.
//!
//! The engine's sampling succeeds unless few of the tree's entries are existing keys. Then the tree's landmarks split it
//! into segments with similar numbers of entries, and the key is chosen among all keys of a few random segments.

use crate::error::Result;
use crate::keys::{KeyKind, USER_KEYS_END, keys_estimate};
use bytes::Bytes;
use kvorum_engine::{Direction, Tree, View};

/// A tree with at most this many entries for keys is a single segment.
const UNSPLIT_ENTRIES_MAX: u64 = 128;
/// The minimum number of segments with keys that are read. With only one, small segments would be favoured.
const SEGMENTS_MIN: usize = 4;
/// Further segments are read until this many keys were seen, so that lone keys among tombstones are not favoured.
const KEYS_MIN: u64 = 64;
/// Once a key has been found, no more than this many segments are read in total.
const SEGMENTS_MAX: usize = 128;

/// Returns whether a key with this expiry time exists.
pub type KeyExists<'e> = &'e mut dyn FnMut(&[u8], Option<u64>) -> bool;

/// Returns a random user key that `exists`, or `None` if there is none. Tries the engine's sampling first, and scans
/// parts of the tree if that finds no key. The kind byte at the start of a tree key is left out. Blocks.
pub fn random_key(
    tree: &Tree,
    view: &View<'_>,
    dice: &mut fastrand::Rng,
    exists: KeyExists<'_>,
) -> Result<Option<Bytes>> {
    let mut random_below = |end| dice.u64(..end);
    let sampled = tree.sample_key(KeyKind::User as u8, view, &mut random_below, &mut |key, found| {
        exists(&key[1..], found.expires_at)
    })?;

    match sampled {
        // The copy does not pin the memtable.
        Some(key) => Ok(Some(Bytes::copy_from_slice(&key[1..]))),
        None => scan_segments(tree, view, dice, exists),
    }
}

/// Chooses a random key that `exists` by reading a few random segments of the tree, for when sampling has failed. Returns
/// `None` only if no segment has one. Takes a time proportional to the square root of the tree's size, or longer if most
/// keys are deleted or have expired.
fn scan_segments(
    tree: &Tree,
    view: &View<'_>,
    dice: &mut fastrand::Rng,
    exists: KeyExists<'_>,
) -> Result<Option<Bytes>> {
    let bounds = segment_bounds(tree, dice)?;
    let mut segments: Vec<_> = bounds.iter().zip(bounds.iter().skip(1)).collect();
    let mut chosen = None;
    let mut seen = 0_u64;
    let mut segments_with_keys = 0;

    for segments_read in 1..=segments.len() {
        let (from, to) = segments.swap_remove(dice.usize(..segments.len()));
        let seen_before = seen;
        for entry in tree.range(&from[..]..&to[..], view, Direction::Forward)?.keys_only() {
            let (key, found) = entry?;
            let key = key.slice(1..);
            if exists(&key, found.expires_at) {
                seen += 1;
                // Reservoir sampling: each key seen so far is equally likely to be the chosen one.
                if dice.u64(..seen) == 0 {
                    chosen = Some(key);
                }
            }
        }

        segments_with_keys += usize::from(seen > seen_before);
        // Too small a sample would favour the keys of small segments, and lone keys among tombstones.
        let has_enough = segments_with_keys >= SEGMENTS_MIN && seen >= KEYS_MIN;
        if has_enough || seen > 0 && segments_read >= SEGMENTS_MAX {
            break;
        }
    }
    Ok(chosen)
}

/// Returns ascending tree keys that split the user keys into segments, including both ends.
///
/// The inner bounds are landmarks: keys that the engine picks at about equal distances in the tree.
fn segment_bounds(tree: &Tree, dice: &mut fastrand::Rng) -> Result<Vec<Bytes>> {
    const START: &[u8] = &[KeyKind::User as u8];
    let mut bounds = vec![Bytes::from_static(START)];

    if keys_estimate(tree) > UNSPLIT_ENTRIES_MAX {
        // Landmarks cover all kinds of entries. The square root balances listing them against reading segments.
        let numerous = [KeyKind::User, KeyKind::Element, KeyKind::Request, KeyKind::History];
        let entries: u64 = numerous.into_iter().map(|kind| tree.entries_with(kind as u8)).sum();
        let root = entries.isqrt();

        // Vary the distance, so that no key is always in a small segment.
        let landmarks = tree.landmarks(dice.u64(root / 4..=root / 2))?;
        bounds.extend(landmarks.into_iter().filter(|key| key.len() > START.len() && key.starts_with(START)));
    }
    bounds.push(Bytes::from_static(USER_KEYS_END));
    Ok(bounds)
}

/// Returns a random index into `weights`, with a probability proportional to its weight.
pub fn weighted_start(weights: &[u64], dice: &mut fastrand::Rng) -> usize {
    let total: u64 = weights.iter().sum();
    let mut rest = dice.u64(..total.max(1));

    let contains_choice = |weight: &u64| {
        let is_chosen = rest < *weight;
        rest = rest.saturating_sub(*weight);
        is_chosen
    };
    weights.iter().position(contains_choice).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::user_key;
    use crate::testing::store_on;
    use kvorum_engine::fs::sim::SimFs;
    use kvorum_engine::{Attributes, Batch, Durability, Store, TreeSettings};
    use std::collections::BTreeSet;

    /// Returns a key of which one in 51 sorts far from the others.
    fn skewed(number: usize) -> Vec<u8> {
        let prefix = if number.is_multiple_of(51) { "a" } else { "user:session:" };
        user_key(format!("{prefix}{number}").as_bytes())[..].into()
    }

    fn filled(keys: usize) -> (Store, Tree) {
        let (store, tree) = store_on(&SimFs::new(1), TreeSettings::default());
        let mut numbers: Vec<_> = (0..keys).collect();
        fastrand::Rng::with_seed(1).shuffle(&mut numbers);

        let mut batch = Batch::new();
        for number in numbers {
            batch.put(&tree, &skewed(number), 1, &[0; 50], Attributes::default());
        }
        store.write(&batch, Durability::Buffered).unwrap().wait().unwrap();
        (store, tree)
    }

    type Draw = fn(&Tree, &View<'_>, &mut fastrand::Rng, KeyExists<'_>) -> Result<Option<Bytes>>;

    /// Returns the number of different keys among 1,000 draws, for the worse of the two methods.
    fn different_keys(tree: &Tree) -> usize {
        let methods: [(Draw, usize); 2] = [(random_key, 5), (scan_segments, 600)];
        let different = methods.map(|(draw, examined_max)| {
            let mut dice = fastrand::Rng::with_seed(2);
            let mut examined = 0;
            let mut exists = |_: &[u8], _| {
                examined += 1;
                true
            };
            let draws =
                (0..1_000).map(|_| draw(tree, &View::newest(), &mut dice, &mut exists).unwrap().unwrap());
            let keys = BTreeSet::from_iter(draws);

            assert!(examined < 1_000 * examined_max, "{examined} keys were examined");
            keys.len()
        });
        different[0].min(different[1])
    }

    #[test]
    fn a_key_is_not_favoured_for_its_place_or_its_versions() {
        let (store, tree) = filled(1_000);
        store.flush().unwrap();

        // A tenth of the keys get ten more versions, in the memtable.
        let mut batch = Batch::new();
        for version in 2..12 {
            (0..100)
                .for_each(|number| batch.put(&tree, &skewed(number), version, b"v", Attributes::default()));
        }
        store.write(&batch, Durability::Buffered).unwrap().wait().unwrap();

        let rewritten = BTreeSet::from_iter((0..100).map(|number| skewed(number)[1..].to_vec()));
        let mut dice = fastrand::Rng::with_seed(4);
        let draws = (0..5_000).map(|_| random_key(&tree, &View::newest(), &mut dice, &mut |_, _| true));
        let hits =
            draws.filter(|key| rewritten.contains(&key.as_ref().unwrap().as_ref().unwrap()[..])).count();
        assert!((400..600).contains(&hits), "{hits}");
    }

    // Regression: the key after a random byte string was taken, which favours keys after large gaps.
    #[test]
    fn keys_are_drawn_evenly_whatever_their_names() {
        // Ideal draws give about 908 of 5,100 keys, and 657 of 1,100.
        let (store, tree) = filled(5_100);
        let in_memory = different_keys(&tree);
        store.flush().unwrap();
        let in_tables = different_keys(&tree);

        let mut batch = Batch::new();
        for number in 1_000..5_000 {
            batch.delete(&tree, &skewed(number), 2, Attributes::default());
        }
        store.write(&batch, Durability::Buffered).unwrap().wait().unwrap();
        let remaining = different_keys(&tree);

        assert!(
            in_memory > 870 && in_tables > 870 && remaining > 600,
            "{in_memory}, {in_tables}, {remaining}"
        );
    }

    #[test]
    fn the_only_key_that_has_not_expired_is_found() {
        let (_store, tree) = filled(2_000);
        let mut dice = fastrand::Rng::with_seed(3);
        for (only, is_stored) in [("a0", true), ("user:session:999", true), ("b", false)] {
            let found = random_key(&tree, &View::newest(), &mut dice, &mut |key, _| key == only.as_bytes());
            assert_eq!(found.unwrap(), is_stored.then(|| only.into()));
        }
    }

    #[test]
    fn an_index_with_zero_weight_is_never_chosen() {
        let mut dice = fastrand::Rng::with_seed(1);
        let mut seen = [0; 4];
        for _ in 0..1000 {
            seen[weighted_start(&[0, 1, 9, 0], &mut dice)] += 1;
        }
        assert!(seen[0] == 0 && seen[3] == 0 && seen[1] > 20 && seen[2] > 5 * seen[1], "{seen:?}");
        assert_eq!(weighted_start(&[], &mut dice), 0);
    }
}
