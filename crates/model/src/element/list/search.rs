//! Finds the elements of an expanded list that equal a value.

use super::LongList;
use crate::context::Context;
use crate::error::Stop;
use std::ops::ControlFlow;

/// The number of elements that the first step of a search examines. Searching in steps avoids needless reads, because
/// workers mostly look for an element near an end.
const FIRST_STEP: usize = 16;
/// The factor by which each step exceeds the previous one.
const STEP_GROWTH: usize = 8;

impl LongList<'_> {
    /// Returns the ranks of up to `enough` elements that equal `wanted`, in the order in which they are
    /// found. Only the first `length` elements are searched, or the last `length` if `is_backward`.
    pub(crate) fn search(
        &self,
        context: &Context<'_, '_>,
        wanted: &[u8],
        is_backward: bool,
        length: usize,
        enough: usize,
    ) -> Result<Vec<usize>, Stop> {
        let length = length.min(self.len());
        let mut found = Vec::new();
        let mut seen = 0;
        let mut step = FIRST_STEP;

        while seen < length && found.len() < enough {
            // A step that exceeds the budget would probably be read three times: here, by a prefetch, and on the slow path.
            let end = length.min(seen + step);
            context.expect_work(end)?;

            let ranks = if is_backward { self.len() - end..self.len() - seen } else { seen..end };
            self.visit(context, ranks, is_backward, |element| {
                // Elements often share a prefix, so comparing the last byte first rejects most of them.
                if element.last() == wanted.last() && **element == *wanted {
                    found.push(if is_backward { self.len() - 1 - seen } else { seen });
                }
                seen += 1;
                if found.len() < enough { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            step = step.saturating_mul(STEP_GROWTH);
        }
        Ok(found)
    }
}
