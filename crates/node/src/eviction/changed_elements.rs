//! Keeps the sizes of a shard's largest collections up to date, by reading only the elements that have changed.

use super::element_sizes::ElementSizes;
use super::walk::{Budget, element_bytes};
use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::keys::{KeyKind, PURGE_KEYS};
use kvorum_catalog::purged::PurgeFilter;
use kvorum_engine::{Baseline, Snapshot, Tree, View};
use kvorum_model::Incarnation;

/// The maximum number of changed elements, which bounds their memory. With more, the collections are read in full.
const CHANGED_MAX: usize = 1 << 16;

/// The elements of known collections that differ between two snapshots.
pub(super) struct ChangedElements {
    /// The tree keys that are left, in descending order.
    keys: Vec<Bytes>,
}

/// Returns the collection of an element or of a purge marker.
fn owner(tree_key: &[u8]) -> Option<Incarnation> {
    Incarnation::read(tree_key.get(1..)?)
}

impl ChangedElements {
    /// Finds the elements that have changed between two snapshots, in the collections whose sizes are remembered in
    /// `sizes`. Forgets the size of a collection that has a new purge marker, and all sizes if the changes are unknown
    /// or too many, so that these collections are read in full. Blocks.
    pub(super) fn between(
        tree: &Tree,
        former: &Baseline,
        current: &Snapshot,
        sizes: &mut ElementSizes,
    ) -> Result<ChangedElements> {
        let changed = |kind: u8| tree.changed_keys(&[kind], former, current, CHANGED_MAX);
        if !sizes.is_empty()
            && let Some(markers) = changed(PURGE_KEYS.marker)?
            && let Some(mut keys) = changed(KeyKind::Element as u8)?
        {
            for trimmed in markers.iter().filter_map(|marker| owner(marker)) {
                sizes.remove(trimmed);
            }

            keys.retain(|key| owner(key).is_some_and(|owner| sizes.get(owner).is_some()));
            // `advance` takes the keys from the end.
            keys.reverse();
            return Ok(ChangedElements { keys });
        }

        *sizes = ElementSizes::default();
        Ok(ChangedElements { keys: Vec::new() })
    }

    /// Updates the collections' totals in `sizes`, by replacing the size of each changed element in the `former` view
    /// with that in the `current` one. Returns `true` when all are done, and `false` if the budget is used up, in which
    /// case the next call continues. Blocks.
    pub(super) fn advance(
        &mut self,
        tree: &Tree,
        former: &View<'_>,
        current: &View<'_>,
        sizes: &mut ElementSizes,
        budget: &mut Budget,
    ) -> Result<bool> {
        while let Some(collection) = self.keys.last().and_then(|key| owner(key)) {
            // An element that a purge marker covers stays readable until it is compacted, but counts as absent.
            let mut purged = PurgeFilter::of_collection(tree, current, collection.as_bytes())?;
            while let Some(key) = self.keys.pop_if(|key| owner(key) == Some(collection)) {
                let mut size_in = |view: &View<'_>| -> Result<u64> {
                    budget.spend_lookup();
                    let live =
                        tree.get_with_size(&key, view)?.filter(|(found, _)| !purged.has(&key, found.version));
                    Ok(live.map_or(0, |(found, bytes)| element_bytes(&key, &found, bytes)))
                };

                sizes.replace_element(collection, size_in(former)?, size_in(current)?);
                if budget.is_used_up() {
                    return Ok(false);
                }
            }
        }

        Ok(true)
    }
}
