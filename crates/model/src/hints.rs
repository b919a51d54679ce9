//! The shortcuts that a view may offer.

use crate::element::{ElementKey, ElementRange, TreeKey};
use crate::error::Stop;

/// Indexes and caches that make commands on large collections faster. A command is also correct with the defaults.
pub trait Hints {
    /// Notifies the view that one of the next commands will probably read and write this element. This is
    /// only a hint.
    fn expect_write(&self, _key: &ElementKey<'_>) {}

    /// Returns the bounds of a part of this element range that an earlier command of the same pipeline has
    /// read. Its elements are available without I/O.
    fn read_part(&self, _range: &ElementRange<'_>) -> Option<(TreeKey, TreeKey)> {
        None
    }

    /// Returns the tree key of a random member of a large set, for a command that will remove it. Only
    /// members with short names are returned. With `None`, the command has to find a member itself. `_window`
    /// chooses a random key range to pick from; the view may cache the other members of that range for later
    /// commands.
    fn candidate(&self, _all: &ElementRange<'_>, _window: Window<'_, '_>) -> Result<Option<TreeKey>, Stop> {
        Ok(None)
    }

    /// Returns the progress of the background disk read, if any, that loads all elements of this range.
    fn whole_read(&self, _all: &ElementRange<'_>) -> WholeRead {
        WholeRead::None
    }

    /// Returns the number of deleted elements that commands have skipped so far while scanning ranges.
    fn crossed(&self) -> u64 {
        0
    }

    /// Returns the number of elements in a range, if the view has a better way to count them than to visit them.
    fn quick_count(&self, _range: &ElementRange<'_>) -> Result<Option<u64>, Stop> {
        Ok(None)
    }

    /// Returns an element at or before `rank` in `range`, which covers all members of a sorted set by score.
    /// Returns `None` if no such element is known.
    fn anchor(&self, _range: &ElementRange<'_>, _rank: u64) -> Result<Option<Anchor>, Stop> {
        Ok(None)
    }

    /// Returns `n` if the view can find every `n`th member of a large sorted set by its rank, or `None` if it
    /// has no rank index.
    fn anchored_every(&self) -> Option<usize> {
        None
    }
}

/// A collection element at which a scan can start instead of at the beginning of a range: its storage key
/// without the common prefix, and the number of elements before it.
pub type Anchor = (TreeKey, u64);

/// The progress of reading a whole collection. See [`Hints::whole_read`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WholeRead {
    /// No part of the collection is being read.
    None,
    /// A command is waiting for a read of the collection, possibly of all its elements.
    Awaited,
    /// All elements were read for this command and have not changed since.
    Done,
}

/// A function that returns a random range of a set that is expected to contain the given number of members.
pub type Window<'w, 'k> = &'w dyn Fn(usize) -> ElementRange<'k>;
