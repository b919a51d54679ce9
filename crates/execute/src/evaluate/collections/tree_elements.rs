//! Reads and writes the elements of expanded collections, which store each element as a separate tree entry.

use bytes::Bytes;
use kvorum_catalog::NamespaceId;
use kvorum_engine::{Attributes, Batch, Direction, Found, Tree, View};
use kvorum_model::{ElementChange, ElementKey, ElementRange, TreeKey, is_by_score};
use kvorum_replica::WriteSet;

/// Elements that a command needs: those between two tree keys, or a single one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WantedElements {
    pub(crate) namespace: NamespaceId,
    /// The user-visible key of the collection that the elements belong to.
    pub(crate) owner: Vec<u8>,
    pub(crate) low: TreeKey,
    /// The exclusive upper bound, or `None` if only `low` is wanted.
    pub(crate) high: Option<TreeKey>,
    pub(crate) is_backward: bool,
    pub(crate) limit: usize,
}

/// A range of at most this many elements is read in one piece, unless it exceeds the size limit.
const SHORT_MAX: usize = 1_000;

impl WantedElements {
    /// Returns whether the range may be large enough to read page by page. Excludes members by score: after
    /// many pops, the remaining range starts after the popped members.
    pub(crate) fn are_many(&self) -> bool {
        self.high.is_some() && self.limit > SHORT_MAX && !is_by_score(&self.low)
    }

    /// Returns the collection's namespace and key, which are the primary sort key.
    pub(crate) fn collection(&self) -> (NamespaceId, &[u8]) {
        (self.namespace, &self.owner)
    }

    pub(crate) fn one(namespace: NamespaceId, key: &ElementKey<'_>) -> WantedElements {
        let owner = key.owner().to_vec();
        let low = key.tree_key().into();
        WantedElements { namespace, owner, low, high: None, is_backward: false, limit: 1 }
    }

    pub(crate) fn range(namespace: NamespaceId, range: &ElementRange<'_>) -> WantedElements {
        let owner = range.owner().to_vec();
        let (low, high) = range.bounds();
        let is_backward = range.is_backward();
        let limit = range.elements_max();
        WantedElements { namespace, owner, low: low.into(), high: Some(high.into()), is_backward, limit }
    }

    /// Reads the elements as pairs of tree key and value: those of the range, or only `low` if there is no `high`. May
    /// block on the disk. In a range, `should_continue` receives the size of each and returns whether to continue.
    pub(crate) fn read(
        &self,
        tree: &Tree,
        should_continue: &mut dyn FnMut(u64) -> bool,
    ) -> kvorum_engine::Result<Vec<(Bytes, Bytes)>> {
        let view = View::newest();
        let Some(high) = &self.high else {
            let found = tree.get(&self.low, &view)?.filter(Found::is_value);
            let entry = found.map(|found| (Bytes::copy_from_slice(&self.low), found.value));
            return Ok(entry.into_iter().collect());
        };

        let mut entries = Vec::new();
        for pair in tree.range(&self.low[..]..&high[..], &view, direction(self.is_backward))?.take(self.limit)
        {
            let (key, found) = pair?;
            let bytes = (key.len() + found.value.len()) as u64;
            entries.push((key, found.value));
            if !should_continue(bytes) {
                break;
            }
        }
        Ok(entries)
    }
}

/// Returns the direction of a range.
pub(crate) fn direction(is_backward: bool) -> Direction {
    if is_backward { Direction::Backward } else { Direction::Forward }
}

/// Adds a change of an element to a batch.
pub(crate) fn put_element(
    batch: &mut Batch,
    tree: &Tree,
    version: u64,
    key: &[u8],
    change: &ElementChange<'_>,
) {
    match &change.value {
        Some(value) => batch.put(tree, key, version, value.as_slice(), Attributes::default()),
        None => batch.delete(tree, key, version, Attributes::default()),
    }
}

/// Adds a change of an element to an item's write set.
pub(crate) fn add_element(writes: &mut WriteSet, key: &[u8], change: &ElementChange<'_>) {
    match &change.value {
        Some(value) => writes.put(key, value.as_slice(), Attributes::default()),
        None => writes.delete(key, Attributes::default()),
    }
}
