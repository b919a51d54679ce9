//! Merges several sources in internal order.
//!
//! For entries with the same key and version, the newer source comes first. Sequence numbers cannot decide,
//! because tables drop them. For notes (the caller's opaque records) and clears (tombstones for the whole
//! tree) the sequence decides instead: they can be in any table of a level, so their position is meaningless,
//! but tables keep their sequences.

use super::Cursor;
use crate::error::Result;
use crate::memtable::VisitWithKey;
use crate::sst::Head;
use crate::types::Space;
use bytes::Bytes;
use std::cmp::Ordering;
use std::ops::ControlFlow;

pub(crate) struct Merge {
    /// The sources, sorted by their current entry. Exhausted ones are removed.
    sources: Vec<Source>,
    order: MergeOrder,
}

#[derive(Clone, Copy)]
struct MergeOrder {
    backward: bool,
    by_sequence: bool,
}

struct Source {
    cursor: Box<dyn Cursor>,
    /// The age of the source; 0 is the newest.
    rank: usize,
}

impl Merge {
    /// Merges sources given from the newest to the oldest.
    pub(crate) fn new(cursors: Vec<Box<dyn Cursor>>, space: Space, backward: bool) -> Merge {
        let order = MergeOrder { backward, by_sequence: space != Space::Data };

        let mut sources: Vec<Source> =
            cursors.into_iter().enumerate().map(|(rank, cursor)| Source { cursor, rank }).collect();
        sources.retain(|source| source.cursor.head().is_some());
        sources.sort_by(|a, b| compare(a, b, order));
        Merge { sources, order }
    }

    /// Restores the order of the sources after the first one has advanced.
    fn reorder(&mut self) {
        if self.sources.first().is_some_and(|first| first.cursor.head().is_none()) {
            self.sources.remove(0);
            return;
        }

        // The same source usually stays first, which takes one comparison to check.
        let mut index = 0;
        while let Some([a, b]) = self.sources.get(index..index + 2) {
            if compare(a, b, self.order) != Ordering::Greater {
                break;
            }
            self.sources.swap(index, index + 1);
            index += 1;
        }
    }
}

impl Cursor for Merge {
    fn head(&self) -> Option<&Head> {
        self.sources.first()?.cursor.head()
    }

    fn key(&self) -> &[u8] {
        self.sources.first().map_or(&[], |source| source.cursor.key())
    }

    fn key_bytes(&self) -> Bytes {
        self.sources.first().map_or_else(Bytes::new, |source| source.cursor.key_bytes())
    }

    fn payload(&self) -> Result<Bytes> {
        self.sources.first().map_or_else(|| Ok(Bytes::new()), |source| source.cursor.payload())
    }

    fn advance(&mut self) -> Result<()> {
        let Some(first) = self.sources.first_mut() else { return Ok(()) };
        first.cursor.advance()?;
        self.reorder();
        Ok(())
    }

    /// Passes the merged entries to `visit` until it breaks. The first source runs until it reaches the key of the
    /// second, and only then are the sources reordered, because most ranges consist of long stretches that only one
    /// source has.
    fn run(&mut self, visit: VisitWithKey<'_>) -> Result<()> {
        let comes_first = if self.order.backward { Ordering::Greater } else { Ordering::Less };
        while let Some((first, others)) = self.sources.split_first_mut() {
            let Some(second) = others.first() else {
                first.cursor.run(visit)?;
                self.reorder();
                break;
            };

            let second_key = second.cursor.key();
            let mut is_current = true;
            let mut flow = ControlFlow::Continue(());
            first.cursor.run(&mut |head, key, payload| {
                // The current entry is known to come first, even if the second source has the same key.
                if !std::mem::take(&mut is_current) && key.cmp(second_key) != comes_first {
                    return ControlFlow::Break(());
                }
                flow = visit(head, key, payload);
                flow
            })?;

            // `flow` tells a break by the visitor from one at the second source's key.
            if flow.is_break() {
                break;
            }
            self.reorder();
        }
        Ok(())
    }
}

/// Compares two sources by their current entries, in the direction of the merge.
fn compare(a: &Source, b: &Source, order: MergeOrder) -> Ordering {
    let (Some(left), Some(right)) = (a.cursor.head(), b.cursor.head()) else { return Ordering::Equal };

    let keys = a.cursor.key().cmp(b.cursor.key());
    let sequences = if order.by_sequence { right.sequence.cmp(&left.sequence) } else { Ordering::Equal };
    let forward =
        keys.then_with(|| right.version.cmp(&left.version)).then(sequences).then_with(|| a.rank.cmp(&b.rank));
    if order.backward { forward.reverse() } else { forward }
}
