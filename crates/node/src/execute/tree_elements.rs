//! How elements of expanded collections are read from trees, and written.

use bytes::Bytes;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_engine::{Attributes, Batch, Direction, Found, Tree, View};
use kvorum_model::{ElementChange, ElementKey, ElementRange, TreeKey, is_by_score};
use kvorum_replica::WriteSet;

/// Elements that a command needs: those between two tree keys, or a single one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WantedElements {
    pub(crate) namespace: NamespaceId,
    /// The user key of their collection.
    pub(crate) owner: Vec<u8>,
    pub(crate) low: TreeKey,
    /// The first key behind them; `None`: only `low` is wanted.
    pub(crate) high: Option<TreeKey>,
    pub(crate) is_backward: bool,
    pub(crate) limit: usize,
}

/// A range of no more elements is read as a whole, unless that is over the limit.
const SHORT_MAX: usize = 1_000;

impl WantedElements {
    /// Whether they may be so many that they are better read page by page. Not members by score: where many of these were popped, the range that is left
    /// to be read begins behind them.
    pub(crate) fn are_many(&self) -> bool {
        self.high.is_some() && self.limit > SHORT_MAX && !is_by_score(&self.low)
    }

    /// What they are in order of first.
    pub(crate) fn collection(&self) -> (NamespaceId, &[u8]) {
        (self.namespace, &self.owner)
    }

    pub(super) fn one(namespace: NamespaceId, key: &ElementKey<'_>) -> WantedElements {
        let (owner, low) = (key.owner().to_vec(), key.tree_key().into());
        WantedElements { namespace, owner, low, high: None, is_backward: false, limit: 1 }
    }

    pub(super) fn range(namespace: NamespaceId, range: &ElementRange<'_>) -> WantedElements {
        let (owner, (low, high)) = (range.owner().to_vec(), range.bounds());
        let (is_backward, limit) = (range.is_backward(), range.elements_max());
        WantedElements { namespace, owner, low: low.into(), high: Some(high.into()), is_backward, limit }
    }

    /// Reads them. May wait for the disk. `goes_on` is told the bytes of each, and says whether to continue.
    pub(crate) fn read(
        &self,
        tree: &Tree,
        goes_on: &mut dyn FnMut(u64) -> bool,
    ) -> kvorum_engine::Result<Vec<(Bytes, Bytes)>> {
        let view = View::newest();
        let Some(high) = &self.high else {
            let found = tree.get(&self.low, &view)?.filter(Found::is_value);
            return Ok(found
                .map(|found| (Bytes::copy_from_slice(&self.low), found.value))
                .into_iter()
                .collect());
        };
        let mut all = Vec::new();
        for pair in tree.range(&self.low[..]..&high[..], &view, direction(self.is_backward))?.take(self.limit)
        {
            let (key, found) = pair?;
            let bytes = (key.len() + found.value.len()) as u64;
            all.push((key, found.value));
            if !goes_on(bytes) {
                break;
            }
        }
        Ok(all)
    }
}

/// The way that a range runs.
pub(super) fn direction(is_backward: bool) -> Direction {
    if is_backward { Direction::Backward } else { Direction::Forward }
}

/// Adds a change of an element to a batch.
pub(crate) fn put_element(
    batch: &mut Batch,
    tree: &Tree,
    version: u64,
    (key, change): (&[u8], &ElementChange<'_>),
) {
    match &change.value {
        Some(value) => batch.put(tree, key, version, value.as_slice(), Attributes::default()),
        None => batch.delete(tree, key, version, Attributes::default()),
    }
}

/// Adds a change of an element to what an item writes.
pub(crate) fn add_element(writes: &mut WriteSet, (key, change): (&[u8], &ElementChange<'_>)) {
    match &change.value {
        Some(value) => writes.put(key, value.as_slice(), Attributes::default()),
        None => writes.delete(key, Attributes::default()),
    }
}
