//! Determines which entries are visible to a reader, and which of them are deleted by a clear (a tombstone
//! for the whole tree).

use crate::sst::Head;
use crate::types::{Sequence, Version};
use crate::version::TableFile;
use std::ops::{Bound, Range};
use std::sync::Arc;

/// A view with its snapshot resolved to a sequence.
#[derive(Debug, Clone, Default)]
pub(crate) struct Visibility<H = Vec<Version>> {
    /// The highest visible version.
    pub(crate) at: Version,
    /// The highest visible sequence.
    pub(crate) upto: Sequence,
    /// The individual versions that the reader must not see, even if they are at or below `at`.
    pub(crate) hidden: H,
}

impl<H: AsRef<[Version]>> Visibility<H> {
    pub(crate) fn admits(&self, version: Version, sequence: Sequence) -> bool {
        version <= self.at && sequence <= self.upto && !self.hidden.as_ref().contains(&version)
    }
}

/// A clear: a tombstone that deletes all keys of a tree up to a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cleared {
    pub(crate) version: Version,
    pub(crate) sequence: Sequence,
    /// The first sequence of the clear's batch. At the clear's version, earlier entries are deleted, and
    /// entries from this sequence on are kept.
    pub(crate) batch: Sequence,
}

impl Cleared {
    pub(crate) fn deletes(&self, head: &Head) -> bool {
        head.version < self.version || (head.version == self.version && head.sequence < self.batch)
    }
}

/// All clears (tombstones for the whole tree) of a tree in ascending order, each with the sequence at which
/// it was undone, if it was. The list is never modified, only replaced.
#[derive(Debug, Clone, Default)]
pub(crate) struct Clears {
    pub(crate) marks: Vec<ClearMark>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClearMark {
    pub(crate) cleared: Cleared,
    /// The sequence at which this clear (a tombstone for the whole tree) was undone, if it was.
    pub(crate) retracted: Option<Sequence>,
}

impl ClearMark {
    /// Returns whether this clear (a tombstone for the whole tree) is in effect for a reader: the reader sees
    /// it, and does not see an operation that undoes it.
    pub(crate) fn stands<H: AsRef<[Version]>>(&self, view: &Visibility<H>) -> bool {
        view.admits(self.cleared.version, self.cleared.sequence)
            && self.retracted.is_none_or(|retract| retract > view.upto)
    }
}

impl Clears {
    /// Returns a copy of the list that includes this clear.
    pub(crate) fn with(&self, cleared: Cleared) -> Clears {
        let mut marks = self.marks.clone();
        let index = marks.partition_point(|mark| {
            (mark.cleared.version, mark.cleared.sequence) < (cleared.version, cleared.sequence)
        });
        if marks.get(index).is_none_or(|mark| mark.cleared != cleared) {
            marks.insert(index, ClearMark { cleared, retracted: None });
        }
        Clears { marks }
    }

    /// Returns a copy of the list in which the operation at `sequence` has undone the earlier clears at `version`.
    pub(crate) fn without(&self, version: Version, sequence: Sequence) -> Clears {
        let mut marks = self.marks.clone();
        for mark in &mut marks {
            if mark.cleared.version == version && mark.cleared.sequence < sequence {
                mark.retracted.get_or_insert(sequence);
            }
        }
        Clears { marks }
    }

    /// Returns the highest clear (a tombstone for the whole tree) that is in effect for a reader.
    pub(crate) fn seen<H: AsRef<[Version]>>(&self, view: &Visibility<H>) -> Option<Cleared> {
        self.marks.iter().rev().find(|mark| mark.stands(view)).map(|mark| mark.cleared)
    }
}

/// Bounds on keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) low: Bound<bytes::Bytes>,
    pub(crate) high: Bound<bytes::Bytes>,
}

impl Bounds {
    pub(crate) fn all() -> Bounds {
        Bounds { low: Bound::Unbounded, high: Bound::Unbounded }
    }

    /// Returns the bounds of the keys that begin with `prefix`.
    pub(crate) fn prefix(prefix: &[u8]) -> Bounds {
        // The exclusive end is the prefix with its last byte incremented. A byte of 0xFF cannot be, so it is
        // dropped.
        let mut end = prefix.to_vec();
        while end.last() == Some(&u8::MAX) {
            end.pop();
        }

        let high = match end.last_mut() {
            Some(last) => {
                *last += 1;
                Bound::Excluded(end.into())
            }
            None => Bound::Unbounded,
        };
        Bounds { low: Bound::Included(bytes::Bytes::copy_from_slice(prefix)), high }
    }

    /// Returns whether the bounds overlap the range from `smallest` to `largest`.
    pub(crate) fn overlaps(&self, smallest: &[u8], largest: &[u8]) -> bool {
        !self.lie_above(largest) && !self.lie_below(smallest)
    }

    /// Returns the indexes of the tables that overlap the bounds, among tables with disjoint keys in their order.
    pub(crate) fn within(&self, tables: &[Arc<TableFile>]) -> Range<usize> {
        let start = tables.partition_point(|table| self.lie_above(&table.meta.properties.largest_key));
        let end = tables.partition_point(|table| !self.lie_below(&table.meta.properties.smallest_key));
        start..end
    }

    /// Returns whether all keys within the bounds are above `key`.
    pub(crate) fn lie_above(&self, key: &[u8]) -> bool {
        match &self.low {
            Bound::Included(low) => key < &low[..],
            Bound::Excluded(low) => key <= &low[..],
            Bound::Unbounded => false,
        }
    }

    /// Returns whether all keys within the bounds are below `key`.
    pub(crate) fn lie_below(&self, key: &[u8]) -> bool {
        match &self.high {
            Bound::Included(high) => key > &high[..],
            Bound::Excluded(high) => key >= &high[..],
            Bound::Unbounded => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_its_successor() {
        assert_eq!(Bounds::prefix(b"ab").high, Bound::Excluded("ac".into()));
        assert_eq!(Bounds::prefix(&[1, 255, 255]).high, Bound::Excluded(vec![2].into()));
        assert_eq!(Bounds::prefix(&[255]).high, Bound::Unbounded);
        assert_eq!(Bounds::prefix(b"").high, Bound::Unbounded);
    }

    #[test]
    fn the_highest_visible_clear_decides() {
        let clear = |version, sequence| Cleared { version, sequence, batch: sequence };
        let clears = Clears::default().with(clear(5, 1)).with(clear(9, 2)).with(clear(7, 3)).without(9, 4);
        let seen =
            |at, upto, hidden: &[Version]| clears.seen(&Visibility { at, upto, hidden }).map(|c| c.version);
        assert_eq!(seen(100, 3, &[]), Some(9));
        assert_eq!(seen(100, 4, &[]), Some(7), "the clear at 9 was taken back");
        assert_eq!(seen(100, 4, &[7]), Some(5));
        assert_eq!(seen(4, 4, &[]), None);
    }
}
