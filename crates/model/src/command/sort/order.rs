//! The order of sorted elements.

use super::options::Options;
use super::pattern::{Column, LookupBudget};
use crate::context::Context;
use crate::element::sort_if_intset;
use crate::error::{ErrorReply, Stop};
use crate::float;
use crate::invariant::Invariant;
use crate::value_type::ValueType;
use std::cmp::Ordering;

/// Sorts the elements of a collection of type `value_type` for `SORT`. They are compared by the values that the `BY`
/// pattern looks up, or else by themselves: as bytes with `ALPHA`, and otherwise as numbers, where a missing value
/// counts as 0. `keeps_order` means that `BY` has turned sorting off.
pub(super) fn ordered<'l>(
    context: &Context<'_, '_>,
    mut elements: Vec<&'l [u8]>,
    value_type: ValueType,
    options: &Options<'_>,
    budget: &mut LookupBudget,
) -> Result<Vec<&'l [u8]>, Stop> {
    let is_descending = options.is_descending;
    if options.keeps_order {
        if value_type == ValueType::Set && (options.store.is_some() || context.view().settings().is_script) {
            // A set has no order of its own, so it is sorted where the result must be deterministic.
            sort(&mut elements, is_descending, Ord::cmp);
        } else if value_type == ValueType::Set {
            // Redis keeps a small set of integers in numerical order.
            sort_if_intset(&mut elements, |member| member);
        } else if is_descending {
            elements.reverse();
        }
        return Ok(elements);
    }

    let weights = match &options.by {
        Some(pattern) => pattern.look_up(context, &elements, budget)?,
        None => Column::Elements,
    };
    if options.is_alpha {
        let text = |element: &'l [u8]| match &weights {
            Column::Values(values) => values.get(element).and_then(Option::as_deref),
            _ => Some(element),
        };
        sort(&mut elements, is_descending, |left, right| text(left).cmp(&text(right)));
        return Ok(elements);
    }

    let mut weighed = Vec::with_capacity(elements.len());
    for element in elements {
        let weight = match &weights {
            Column::Values(values) => values.get(element).and_then(Option::as_deref).map_or(Ok(0.0), weight),
            _ => weight(element),
        };
        weighed.push((weight?, element));
    }

    sort(&mut weighed, is_descending, |(left_weight, left), (right_weight, right)| {
        left_weight.partial_cmp(right_weight).unwrap_or(Ordering::Equal).then_with(|| left.cmp(right))
    });
    Ok(weighed.into_iter().map(|(_, element)| element).collect())
}

fn sort<T>(items: &mut [T], is_descending: bool, compare: impl Fn(&T, &T) -> Ordering) {
    if is_descending {
        items.sort_by(|left, right| compare(right, left));
    } else {
        items.sort_by(compare);
    }
}

/// Parses a number as C's `strtod` does: leading whitespace is ignored, a zero byte ends the text, and an
/// empty text is 0.
fn weight(text: &[u8]) -> Result<f64, ErrorReply> {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    if text.is_empty() {
        return Ok(0.0);
    }

    let spaces = text.iter().take_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r')).count();
    float::parse(text.get(spaces..).expect_or_default())
        .ok_or_else(|| ErrorReply::new("ERR One or more scores can't be converted into double"))
}

#[cfg(test)]
mod tests {
    use super::weight;

    #[test]
    fn weights_are_read_as_c_reads_them() {
        for (text, number) in [("", 0.0), (" \t\x0b7", 7.0), ("1.5e1\0x", 15.0), ("-inf", f64::NEG_INFINITY)]
        {
            assert_eq!(weight(text.as_bytes()), Ok(number), "{text:?}");
        }
        for text in [" ", "7 ", "a", "nan", "1e999"] {
            assert!(weight(text.as_bytes()).is_err(), "{text:?}");
        }
    }
}
