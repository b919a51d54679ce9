//! The conditions of `[?…]`.

use super::pattern::Pattern;
use super::select::Selection;
use super::{Place, Segment};
use crate::error::Stop;
use crate::json::{Budget, Json};
use smallvec::SmallVec;
use std::cmp::Ordering;

/// The number of bytes of two values that are compared in the time of one step.
const COMPARED_BYTES_PER_STEP: usize = 32;

pub(super) enum Filter<'p> {
    Any(Vec<Filter<'p>>),
    All(Vec<Filter<'p>>),
    Exists(Term<'p>),
    /// Holds if any value of the first term has this relation to any value of the second.
    Compares(Term<'p>, Relation, Term<'p>),
    /// `!=`, which also holds if a term has no value.
    Differs(Term<'p>, Term<'p>),
    Matches(Term<'p>, Box<Pattern>),
    /// `=~` with an expression that is in the document.
    MatchesSelected(Term<'p>, Term<'p>),
}

pub(super) enum Term<'p> {
    Literal(Json<'p>),
    /// A path that begins with `@`.
    Current(Vec<Segment<'p>>),
    Root(Vec<Segment<'p>>),
}

#[derive(Clone, Copy)]
pub(super) enum Relation {
    Equal,
    Ordered(IsWanted),
}

/// Returns whether an order between two values satisfies an operator.
pub(super) type IsWanted = fn(Ordering) -> bool;

impl Relation {
    /// Returns whether two JSON values have this relation. An order holds only between scalars of the same type.
    fn holds(self, one: &Json<'_>, other: &Json<'_>) -> bool {
        let Relation::Ordered(is_wanted) = self else {
            return one.equals(other, |one, other| one.compare(other).is_eq());
        };
        match (one, other) {
            (Json::Null, Json::Null) => is_wanted(Ordering::Equal),
            (Json::Boolean(one), Json::Boolean(other)) => is_wanted(one.cmp(other)),
            (Json::Number(one), Json::Number(other)) => is_wanted(one.compare(*other)),
            (Json::String(one), Json::String(other)) => is_wanted(one.cmp(other)),
            _ => false,
        }
    }

    /// Returns whether any value of `left` has this relation to any value of `right`.
    fn holds_for_any(self, left: &[&Json<'_>], right: &[&Json<'_>], budget: &Budget) -> Result<bool, Stop> {
        for other in right {
            // A comparison takes at most as long as reading one of its values.
            let steps = 1 + other.memory_bytes() / COMPARED_BYTES_PER_STEP;
            budget.step(steps)?;
            for one in left {
                budget.step(steps)?;
                if self.holds(one, other) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

impl Term<'_> {
    /// Returns the values of one operand of a filter: a literal, or what its path selects from `current` (`@`) or from
    /// the root (`$`).
    fn values<'d>(
        &'d self,
        current: &'d Json<'d>,
        selection: Selection<'d, '_>,
    ) -> Result<SmallVec<&'d Json<'d>, 2>, Stop> {
        let (segments, start) = match self {
            Term::Literal(value) => return Ok(SmallVec::from([value])),
            Term::Current(segments) => (segments, current),
            Term::Root(segments) => (segments, selection.root),
        };

        let mut values = SmallVec::new();
        selection.visit(segments, start, &mut Place::new(), &mut |value, _| {
            values.push(value);
            // The values are dropped after the test, so their memory is only checked. A vector doubles as it grows.
            selection.budget.check_room(2 * size_of_val(&values[..]))
        })?;
        Ok(values)
    }
}

impl Filter<'_> {
    /// Returns whether the value `current`, which `@` refers to, satisfies this condition of a path's filter.
    pub(super) fn accepts<'d>(
        &'d self,
        current: &'d Json<'d>,
        selection: Selection<'d, '_>,
    ) -> Result<bool, Stop> {
        let budget = selection.budget;
        budget.step(1)?;
        let values = |term: &'d Term<'_>| term.values(current, selection);

        match self {
            // `||` holds if any operand evaluates to true, and `&&` if none evaluates to false.
            Filter::Any(filters) => any_evaluates_to(filters, true, current, selection),
            Filter::All(filters) => Ok(!any_evaluates_to(filters, false, current, selection)?),
            Filter::Exists(term) => Ok(!values(term)?.is_empty()),
            Filter::Compares(left, relation, right) => {
                relation.holds_for_any(&values(left)?, &values(right)?, budget)
            }
            Filter::Differs(left, right) => {
                Ok(!Relation::Equal.holds_for_any(&values(left)?, &values(right)?, budget)?)
            }
            Filter::Matches(term, pattern) => matches_any(pattern, &values(term)?, budget),
            Filter::MatchesSelected(term, patterns) => {
                matches_selected(&values(term)?, &values(patterns)?, budget)
            }
        }
    }
}

/// Returns whether any of the conditions `filters` evaluates to `result` for the value `current`. Stops at the first
/// that does, so that `||` and `&&` short-circuit.
fn any_evaluates_to<'d>(
    filters: &'d [Filter<'_>],
    result: bool,
    current: &'d Json<'d>,
    selection: Selection<'d, '_>,
) -> Result<bool, Stop> {
    for filter in filters {
        if filter.accepts(current, selection)? == result {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether a regular expression matches any string in `values`.
fn matches_any(pattern: &Pattern, values: &[&Json<'_>], budget: &Budget) -> Result<bool, Stop> {
    for value in values {
        if let Json::String(text) = value
            && pattern.matches(text, budget)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether any string in `values` matches any string in `patterns`, which are compiled as regular expressions.
/// The memory of each compiled expression counts against `budget` only while it is in use.
fn matches_selected(values: &[&Json<'_>], patterns: &[&Json<'_>], budget: &Budget) -> Result<bool, Stop> {
    for pattern in patterns {
        if let Json::String(text) = pattern
            && budget.scoped(|| matches_any(&*Pattern::compile(text, budget)?, values, budget))?
        {
            return Ok(true);
        }
    }
    Ok(false)
}
