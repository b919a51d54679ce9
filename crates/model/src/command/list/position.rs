//! Elements of a list by their index.

use crate::packed::{Elements, Packed};

/// Returns an iterator over the elements from index `place` on.
pub(super) fn elements_from(list: &Packed, place: usize) -> Elements<'_> {
    let mut rest = list.iter();
    rest.by_ref().take(place).for_each(drop);
    rest
}

/// Resolves an index in a list of `length` elements, or returns `None` if it is out of range. Negative
/// indexes count from the end.
pub(super) fn resolve_index(index: i64, length: usize) -> Option<usize> {
    let distance = usize::try_from(index.unsigned_abs()).ok()?;
    let place = if index < 0 { length.checked_sub(distance)? } else { distance };
    (place < length).then_some(place)
}
