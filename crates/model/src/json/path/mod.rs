//! Paths into a document, in the dialect of Redis.
//!
//! A path that begins with `$` selects any number of values. Any other is a *legacy* path, such as `.a[0]`, for which a
//! command replies as if there were only one value.

mod filter;
mod pattern;
mod select;
mod syntax;

use super::{Budget, Json};
use crate::error::Stop;
use filter::Filter;
use select::Selection;
use smallvec::SmallVec;
use std::borrow::Cow;

/// The indexes of the elements and members that lead from the root to a value.
pub(crate) type Place = SmallVec<usize, 4>;

pub(crate) struct Path<'p> {
    /// The text as the client has sent it.
    pub(crate) text: &'p str,
    pub(crate) is_legacy: bool,
    segments: Vec<Segment<'p>>,
}

enum Segment<'p> {
    /// `.a` or `['a','b']`.
    Names(Vec<Cow<'p, str>>),
    /// `[0,-1]`.
    Indexes(SmallVec<i64, 1>),
    /// `[start:end:step]`.
    Slice { start: i64, end: i64, step: usize },
    /// `.*` or `[*]`.
    Children,
    /// `..`: a value and all values within it.
    Descendants,
    /// `[?condition]`: the children that satisfy it.
    Filter(Filter<'p>),
}

/// The last segment of a path that can select only one value.
pub(crate) enum Last<'l, 'p> {
    Name(&'l Cow<'p, str>),
    Index,
}

impl<'p> Path<'p> {
    pub(crate) fn parse(text: &'p [u8], budget: &Budget) -> Result<Path<'p>, Stop> {
        syntax::parse_path(text, budget)
    }

    /// Returns the path of a command that has none, which is the legacy path of the root.
    pub(crate) fn root() -> Path<'static> {
        Path { text: ".", is_legacy: true, segments: Vec::new() }
    }

    pub(crate) fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Returns the selected values, in the order of the path and the document.
    pub(crate) fn values<'d>(&self, root: &'d Json<'d>, budget: &Budget) -> Result<Vec<&'d Json<'d>>, Stop> {
        let mut values = Vec::new();
        Selection { root, budget }.visit(&self.segments, root, &mut Place::new(), &mut |value, _| {
            budget.allocate(2 * size_of::<&Json<'_>>())?;
            values.push(value);
            Ok(())
        })?;
        Ok(values)
    }

    /// Returns the places of the selected values.
    pub(crate) fn places(&self, root: &Json<'_>, budget: &Budget) -> Result<Vec<Place>, Stop> {
        places(&self.segments, root, budget)
    }

    /// Returns the last segment, unless the path is the root or can select several values.
    pub(crate) fn last_of_single(&self) -> Option<Last<'_, 'p>> {
        let mut last = None;
        for segment in &self.segments {
            last = Some(match segment {
                Segment::Names(names) if names.len() == 1 => Last::Name(&names[0]),
                Segment::Indexes(indexes) if indexes.len() == 1 => Last::Index,
                _ => return None,
            });
        }
        last
    }

    /// Returns the places that the path selects without its last segment.
    pub(crate) fn parent_places(&self, root: &Json<'_>, budget: &Budget) -> Result<Vec<Place>, Stop> {
        places(&self.segments[..self.segments.len().saturating_sub(1)], root, budget)
    }
}

/// Returns the place (the child indexes from the root) of each value that `segments` select.
fn places(segments: &[Segment<'_>], root: &Json<'_>, budget: &Budget) -> Result<Vec<Place>, Stop> {
    let mut places = Vec::new();
    Selection { root, budget }.visit(segments, root, &mut Place::new(), &mut |_, place| {
        // The size counts twice, because the vector doubles as it grows.
        budget.allocate(2 * size_of::<Place>() + size_of_val(place))?;
        budget.step(place.len())?;
        places.push(Place::from(place));
        Ok(())
    })?;
    Ok(places)
}
