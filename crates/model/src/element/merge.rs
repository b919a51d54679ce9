//! Range reads that merge pending changes with the stored elements.

use super::changes::{ElementChanges, in_shard, tree_key};
use super::empty_ranges::successor;
use super::{ElementRange, TreeKey, rest_of};
use crate::element_value::ElementValue;
use crate::error::Stop;
use std::ops::ControlFlow;

/// With fewer changes in a range, one read of the stored elements allows for all of them. With more, the start of the range
/// that they have emptied is remembered, so that repeated pops do not read it again.
const COUNTED_MAX: usize = 4;

/// A visitor for a range of a collection's elements. It receives each element's storage key without the
/// common prefix, and its value.
pub type Visit<'v> = &'v mut dyn FnMut(&[u8], &ElementValue<'_>) -> ControlFlow<()>;

/// Visits a range of a collection's elements in one shard, with the pending `changes` applied. `below` visits
/// the range passed to it in the state before the changes, which must be the same in all calls.
pub fn merge_changes(
    shard: u16,
    range: &ElementRange<'_>,
    changes: &ElementChanges<'_>,
    each: Visit<'_>,
    mut below: impl FnMut(&ElementRange<'_>, Visit<'_>) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let (low, high) = range.bounds();
    if low >= high || range.elements_max() == 0 {
        return Ok(());
    }
    if changes.is_empty() {
        return below(range, each);
    }

    // The keys of the changes begin with their shard.
    let low = in_shard(shard, low);
    let high = in_shard(shard, high);
    match changes.range(&low, &high).take(COUNTED_MAX).count() {
        0 => below(range, each),
        // With few changes, read enough extra elements to make up for all of them being deletions.
        changed @ ..COUNTED_MAX => merge(shard, range, changes, changed + 1, each, &mut below),
        // With many, skip the start of the range if it is known to be empty. Afterwards, remember that nothing precedes
        // the first element found, so that repeated pops do not read the deleted ones again.
        _ => {
            let (from, to) = changes.empty_ranges.skip(&low, &high, range.is_backward());

            let remaining = range.within(tree_key(&from), tree_key(&to));
            let mut first = None;
            let mut note_first = |suffix: &[u8], value: &ElementValue<'_>| {
                first.get_or_insert_with(|| in_shard(shard, &range.key(suffix)));
                each(suffix, value)
            };

            if from < to {
                merge(shard, &remaining, changes, 1, &mut note_first, &mut below)?;
            }

            match (first, range.is_backward()) {
                (None, _) => changes.empty_ranges.add(low, high),
                (Some(first), false) => changes.empty_ranges.add(low, first),
                (Some(first), true) => changes.empty_ranges.add(successor(first), high),
            }
            Ok(())
        }
    }
}

/// Merges the changes in `range` with the stored elements. Changes may delete stored elements, so the first read asks
/// for `extra` more than the range wants, and each further read for four times as many. `below` visits the stored
/// elements, without the changes.
fn merge(
    shard: u16,
    range: &ElementRange<'_>,
    changes: &ElementChanges<'_>,
    mut extra: usize,
    each: Visit<'_>,
    below: &mut impl FnMut(&ElementRange<'_>, Visit<'_>) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let (low, high) = range.bounds();
    let mut changes_in_range = changes.range(&in_shard(shard, low), &in_shard(shard, high));
    let mut next_change =
        || if range.is_backward() { changes_in_range.next_back() } else { changes_in_range.next() };
    let mut next = next_change();

    let mut visitor = Visitor { each, left: range.elements_max() };
    let mut unread = range.clone();

    loop {
        let limit = visitor.left.saturating_add(extra);
        let mut read_count = 0;
        let mut last_of_full_read = None;
        unread = unread.limit(limit);

        below(&unread, &mut |rest, value| {
            read_count += 1;
            if read_count == limit {
                last_of_full_read = Some(TreeKey::from_slice(rest));
            }

            // First pass on the changes up to this stored element. A change of the same key replaces it.
            while let Some((key, change)) = next {
                let order = rest_of(tree_key(key)).cmp(rest);
                let order = if range.is_backward() { order.reverse() } else { order };
                if order.is_gt() {
                    break;
                }

                next = next_change();
                if let Some(value) = &change.value {
                    visitor.give(rest_of(tree_key(key)), &value.into())?;
                }
                if order.is_eq() {
                    return ControlFlow::Continue(());
                }
            }

            visitor.give(rest, value)
        })?;

        // A read that returned less than its limit has reached the end of the range.
        let Some(last_of_full_read) = last_of_full_read else { break };
        if visitor.left == 0 {
            break;
        }

        unread = unread.beyond(&last_of_full_read);
        extra = extra.saturating_mul(4);
    }

    // The remaining changes lie beyond the last element that `below` has.
    while visitor.left > 0
        && let Some((key, change)) = next
    {
        next = next_change();
        if let Some(value) = &change.value {
            _ = visitor.give(rest_of(tree_key(key)), &value.into());
        }
    }

    Ok(())
}

/// Forwards elements to a visitor, up to a limit.
struct Visitor<'v> {
    each: Visit<'v>,
    /// The number of elements still wanted; 0 once the visit has ended.
    left: usize,
}

impl Visitor<'_> {
    /// Passes an element to the visitor unless the visit has ended. Breaks once the visitor does, or the limit is
    /// reached.
    fn give(&mut self, rest: &[u8], value: &ElementValue<'_>) -> ControlFlow<()> {
        if self.left > 0 && (self.each)(rest, value).is_break() {
            self.left = 0;
        }

        self.left = self.left.saturating_sub(1);
        if self.left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effects::Value;
    use crate::element::{ElementChange, ElementKey, Incarnation, Space};
    use std::cell::Cell;
    use std::collections::BTreeSet;

    /// A collection with the stored elements `0..count` and pending changes.
    struct Pending {
        stored: u16,
        changes: ElementChanges<'static>,
        expected: BTreeSet<u16>,
        /// The number of stored elements that reads have visited.
        visited: Cell<usize>,
    }

    fn all() -> ElementRange<'static> {
        ElementRange::all(b"key", Incarnation::new(1, 0), Space::LIST)
    }

    impl Pending {
        fn new(stored: u16) -> Pending {
            Pending {
                stored,
                changes: ElementChanges::default(),
                expected: (0..stored).collect(),
                visited: 0.into(),
            }
        }

        fn change(&mut self, element: u16, is_put: bool) {
            _ = if is_put { self.expected.insert(element) } else { self.expected.remove(&element) };
            let key = ElementKey::new(b"key", Incarnation::new(1, 0), Space::LIST, &[&element.to_be_bytes()]);
            let (owner, value) = (Value::Borrowed(b"key"), is_put.then_some(Value::Borrowed(b"")));
            self.changes.set(0, key.tree_key(), ElementChange { owner, value, was_there: !is_put });
        }

        fn read(&self, range: &ElementRange<'_>) -> Vec<u16> {
            let mut found = Vec::new();
            let mut each = |rest: &[u8], _: &ElementValue<'_>| {
                found.push(u16::from_be_bytes(rest.try_into().unwrap()));
                ControlFlow::Continue(())
            };
            merge_changes(0, range, &self.changes, &mut each, |range, each| {
                let (low, high) = range.bounds();
                let mut stored: Vec<_> = (0..self.stored).map(u16::to_be_bytes).collect();
                stored.retain(|rest| (low..high).contains(&&range.key(rest)[..]));
                if range.is_backward() {
                    stored.reverse();
                }
                _ = stored.iter().take(range.elements_max()).try_for_each(|rest| {
                    self.visited.set(self.visited.get() + 1);
                    each(rest, &(&Value::Borrowed(b"")).into())
                });
                Ok(())
            })
            .unwrap();
            found
        }
    }

    /// Regression: each pop of a transaction read past all elements that the earlier ones had deleted.
    #[test]
    fn pops_visit_a_constant_number_of_stored_elements_each() {
        for range in [all().limit(1), all().backward().limit(1)] {
            let mut pending = Pending::new(1_200);
            for popped in 0..1_000 {
                if popped == 200 {
                    pending.visited.set(0);
                }
                pending.change(pending.read(&range)[0], false);
            }
            assert!(pending.visited.get() <= 3 * 800, "{}", pending.visited.get());
        }
    }

    #[test]
    fn reads_between_many_changes_follow_a_plain_model() {
        for seed in 0..6 {
            let (mut dice, mut pending) = (fastrand::Rng::with_seed(seed), Pending::new(500));
            for _ in 0..600 {
                let (from, to) = [(0, 600), (dice.u16(..300), dice.u16(300..600))][dice.usize(..2)];
                let (is_backward, limit) = (dice.bool(), dice.usize(1..6));
                let range = all().from(&from.to_be_bytes()).before(&to.to_be_bytes()).limit(limit);
                let found = pending.read(&if is_backward { range.backward() } else { range });
                let mut expected: Vec<u16> = pending.expected.range(from..to).copied().collect();
                if is_backward {
                    expected.reverse();
                }
                assert_eq!(found, expected[..limit.min(expected.len())], "seed {seed}");
                found.into_iter().take(2).for_each(|element| pending.change(element, false));
                pending.change(dice.u16(..600), dice.bool());
            }
        }
    }
}
