//! Picks a random key from a tree, by taking the next key after a random position between its first and last
//! keys.

use crate::error::Result;
use crate::keys::{USER_KEYS_END, range_in, user_key};
use bytes::Bytes;
use kvorum_engine::{Direction, Found, Tree, View};
use kvorum_model::Invariant;

/// Returns a random key for which `exists` returns true, or `None` if there is none. Blocks, but for long
/// only if many consecutive keys have expired.
pub fn random_key(
    tree: &Tree,
    view: &View<'_>,
    dice: &mut fastrand::Rng,
    exists: &mut dyn FnMut(&[u8], &Found) -> bool,
) -> Result<Option<Bytes>> {
    let Some(index) = random_start_key(tree, view, dice)? else { return Ok(None) };
    for after in [Some(&index[..]), None] {
        for entry in range_in(tree, b"", after, view)? {
            let (key, found) = entry?;
            let key = key.slice(1..);
            if exists(&key, &found) {
                return Ok(Some(key));
            }
        }
    }
    Ok(None)
}

/// Returns a random position to start the search from, or `None` if the tree has no keys.
fn random_start_key(tree: &Tree, view: &View<'_>, dice: &mut fastrand::Rng) -> Result<Option<Vec<u8>>> {
    let first = user_key(b"");
    let at_end = |direction| -> Result<Option<Bytes>> {
        let mut keys = tree.range(&first[..]..USER_KEYS_END, view, direction)?.keys_only();
        Ok(keys.next().transpose()?.map(|(key, _)| key.slice(1..)))
    };
    let (Some(first), Some(last)) = (at_end(Direction::Forward)?, at_end(Direction::Backward)?) else {
        return Ok(None);
    };
    let shared = first.iter().zip(last.iter()).take_while(|(one, other)| one == other).count();
    let number = |key: &Bytes, filler: u8| {
        let mut bytes = [filler; 8];
        let rest = key.get(shared..).unwrap_or_default().iter();
        bytes.iter_mut().zip(rest).for_each(|(index, byte)| *index = *byte);
        u64::from_be_bytes(bytes)
    };
    let (low, high) = (number(&first, 0), number(&last, u8::MAX));
    let mut index = first.get(..shared).expect_or_default().to_vec();
    index.extend(dice.u64(low.min(high)..=high).to_be_bytes());
    Ok(Some(index))
}

/// Returns a random index into `weights`, with a probability proportional to its weight.
pub fn weighted_start(weights: &[u64], dice: &mut fastrand::Rng) -> usize {
    let total: u64 = weights.iter().sum();
    let mut rest = dice.u64(..total.max(1));
    let lies_in = |weight: &u64| {
        let lies = rest < *weight;
        rest = rest.saturating_sub(*weight);
        lies
    };
    weights.iter().position(lies_in).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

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
