//! Finds the values that a path selects.

use super::{Place, Segment};
use crate::error::Stop;
use crate::json::{Budget, Json};

/// The number of members whose names are compared in the time of one step.
const NAMES_PER_STEP: usize = 4;

/// Receives each selected value with its place.
type Found<'f, 'd> = &'f mut dyn FnMut(&'d Json<'d>, &[usize]) -> Result<(), Stop>;

#[derive(Clone, Copy)]
pub(super) struct Selection<'d, 'b> {
    pub(super) root: &'d Json<'d>,
    pub(super) budget: &'b Budget,
}

/// Returns the position that an index denotes among `length` elements. As in Redis, a negative index beyond the start
/// denotes the first element.
fn position(index: i64, length: usize) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index < 0 { length.saturating_sub(distance) } else { distance.min(length) }
}

impl<'d> Selection<'d, '_> {
    /// Applies the remaining `segments` of a path to `value`, and calls `found` with each selected value and its place.
    /// `place` holds the child indexes that lead from the root to `value`.
    pub(super) fn visit(
        self,
        segments: &[Segment<'_>],
        value: &'d Json<'d>,
        place: &mut Place,
        found: Found<'_, 'd>,
    ) -> Result<(), Stop> {
        self.budget.step(1)?;
        let Some((segment, rest)) = segments.split_first() else { return found(value, place) };
        let count = value.child_count().unwrap_or(0);
        let is_array = matches!(value, Json::Array(_));

        match segment {
            Segment::Names(names) => {
                for name in names {
                    let index = value.index_of(name);
                    // `index_of` searches linearly, so charge for the names that it has compared.
                    let compared = if is_array { 0 } else { index.unwrap_or(count) };
                    self.budget.step(1 + compared / NAMES_PER_STEP)?;
                    self.visit_children(rest, value, index, place, found)?;
                }
                Ok(())
            }
            Segment::Indexes(indexes) if is_array => {
                self.budget.step(indexes.len())?;
                let positions = indexes.iter().map(|index| position(*index, count));
                self.visit_children(rest, value, positions, place, found)
            }
            Segment::Slice { start, end, step } if is_array => {
                let positions = (position(*start, count)..position(*end, count)).step_by(*step);
                self.visit_children(rest, value, positions, place, found)
            }
            Segment::Indexes(_) | Segment::Slice { .. } => Ok(()),
            Segment::Children => self.visit_children(rest, value, 0..count, place, found),
            Segment::Descendants => {
                // Apply the rest of the path to this value, and then the same `..` to each child.
                self.visit(rest, value, place, found)?;
                self.visit_children(segments, value, 0..count, place, found)
            }
            Segment::Filter(filter) => {
                for (index, child) in value.children().enumerate() {
                    if filter.accepts(child, self)? {
                        self.visit_children(rest, value, Some(index), place, found)?;
                    }
                }
                Ok(())
            }
        }
    }

    /// Applies `segments` to the children of `parent` at `indexes`. Indexes without a child are skipped.
    fn visit_children(
        self,
        segments: &[Segment<'_>],
        parent: &'d Json<'d>,
        indexes: impl IntoIterator<Item = usize>,
        place: &mut Place,
        found: Found<'_, 'd>,
    ) -> Result<(), Stop> {
        for index in indexes {
            if let Some(child) = parent.child(index) {
                place.push(index);
                self.visit(segments, child, place, found)?;
                place.pop();
            }
        }
        Ok(())
    }
}
