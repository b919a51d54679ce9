//! Checks that a history of pushes and pops is consistent with a single FIFO queue.
//!
//! As in [`linear`](crate::linear), the search looks for an order that respects real time, and in which every
//! pop takes the oldest element. Elements are unique. A history ends with a client popping all remaining
//! elements, so a valid order also shows that each acknowledged element was either popped exactly once or
//! still in the queue.

use std::collections::{BTreeSet, HashSet};

use crate::linear::STATES_MAX;

/// The result of a queue operation, as far as the client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum QueueResult {
    /// The client pushed this element.
    Pushed(u64),
    /// The client popped this element, or found the queue empty (`None`).
    Popped(Option<u64>),
    /// The client may have pushed this element.
    MaybePushed(u64),
    /// The client may have popped an element.
    MaybePopped,
}

/// An operation with its start and end times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The time of the call.
    pub call: u64,
    /// The time at which the client received the reply. Meaningless if the outcome is unknown.
    pub end: u64,
    /// The result of the operation.
    pub taken: QueueResult,
}

impl Step {
    fn is_known(&self) -> bool {
        matches!(self.taken, QueueResult::Pushed(_) | QueueResult::Popped(_))
    }

    /// Returns the queue after this operation, or `None` if the operation is impossible on `queue`.
    fn after(&self, queue: &[u64]) -> Option<Vec<u64>> {
        match (self.taken, queue) {
            (QueueResult::Pushed(element) | QueueResult::MaybePushed(element), _) => {
                Some([queue, &[element]].concat())
            }
            (QueueResult::Popped(None), []) => Some(Vec::new()),
            (QueueResult::Popped(Some(element)), [first, rest @ ..]) if *first == element => {
                Some(rest.to_vec())
            }
            (QueueResult::MaybePopped, [_, rest @ ..]) => Some(rest.to_vec()),
            _ => None,
        }
    }
}

/// Checks a history. The error describes the violation.
pub fn check(history: &[Step]) -> Result<(), String> {
    let popped: Vec<u64> = history
        .iter()
        .filter_map(|step| if let QueueResult::Popped(element) = step.taken { element } else { None })
        .collect();
    let mut once = BTreeSet::new();
    if let Some(element) = popped.iter().find(|element| !once.insert(**element)) {
        return Err(format!("element {element} was popped twice"));
    }
    // Drop the pushes with an unknown outcome whose element no client saw, because no result depends on them.
    let explains = |step: &&Step| match step.taken {
        QueueResult::MaybePushed(element) => once.contains(&element),
        _ => true,
    };
    let mut steps: Vec<Step> = history.iter().filter(explains).copied().collect();
    steps.sort_by_key(|step| step.call);
    let pushed =
        |step: &Step| if let QueueResult::Pushed(element) = step.taken { Some(element) } else { None };
    let lost: Vec<u64> = steps.iter().filter_map(pushed).filter(|element| !once.contains(element)).collect();
    let takers = steps.iter().filter(|step| step.taken == QueueResult::MaybePopped).count();
    if lost.len() > takers {
        return Err(format!("elements {lost:?} are lost, and only {takers} pops have no known outcome"));
    }
    match Search::new(&steps, &once).run() {
        Some(true) => Ok(()),
        Some(false) => {
            let lines: Vec<String> = steps.iter().map(|step| format!("  {step:?}")).collect();
            Err(format!("no order explains the queue:\n{}", lines.join("\n")))
        }
        None => Err("the history of the queue is too large to check".to_owned()),
    }
}

/// The search, with ordering constraints computed in advance. Without them it would try every order of
/// concurrent pushes.
struct Search<'s> {
    steps: &'s [Step],
    /// The elements that a client is known to have popped.
    seen: &'s BTreeSet<u64>,
    /// For each push, the pushes that must precede it because their elements were popped earlier.
    before: Vec<Vec<usize>>,
}

impl<'s> Search<'s> {
    fn new(steps: &'s [Step], seen: &'s BTreeSet<u64>) -> Search<'s> {
        let pop_of =
            |element: u64| steps.iter().find(|step| step.taken == QueueResult::Popped(Some(element)));
        let pops: Vec<Option<&Step>> = steps
            .iter()
            .map(|step| match step.taken {
                QueueResult::Pushed(element) | QueueResult::MaybePushed(element) => pop_of(element),
                _ => None,
            })
            .collect();
        let before = |pop: &Option<&Step>| {
            let Some(pop) = pop else { return Vec::new() };
            let earlier =
                pops.iter().enumerate().filter(|(_, other)| other.is_some_and(|other| other.end < pop.call));
            earlier.map(|(at, _)| at).collect()
        };
        Search { steps, seen, before: pops.iter().map(before).collect() }
    }

    /// Returns whether the operation with index `at` may come next in the linearization, according to the
    /// constraints derived from the elements that were popped.
    fn may_follow(&self, at: usize, ordered: &[bool], queue: &[u64]) -> bool {
        match self.steps[at].taken {
            // A pop with an unknown outcome cannot have taken an element that another pop returned.
            QueueResult::MaybePopped => queue.first().is_some_and(|first| !self.seen.contains(first)),
            _ => self.before[at].iter().all(|before| ordered[*before]),
        }
    }

    /// Returns whether a valid order exists, or `None` if the search grew too large.
    fn run(&self) -> Option<bool> {
        let start = (vec![false; self.steps.len()], Vec::new());
        let (mut known, mut open) = (HashSet::from([start.clone()]), vec![start]);
        while let Some((ordered, queue)) = open.pop() {
            let left = || self.steps.iter().enumerate().filter(|(at, _)| !ordered[*at]);
            let ends = left().filter(|(_, step)| step.is_known()).map(|(_, step)| step.end);
            let Some(first_end) = ends.min() else { return Some(true) };
            // Try the earliest call first.
            let next: Vec<usize> =
                left().filter(|(_, step)| step.call <= first_end).map(|(at, _)| at).collect();
            for at in next.into_iter().rev().filter(|at| self.may_follow(*at, &ordered, &queue)) {
                let Some(after) = self.steps[at].after(&queue) else { continue };
                let mut with = ordered.clone();
                with[at] = true;
                let state = (with, after);
                if known.insert(state.clone()) {
                    open.push(state);
                }
            }
            if known.len() > STATES_MAX / 10 {
                return None;
            }
        }
        Some(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use QueueResult::{MaybePopped, MaybePushed, Popped, Pushed};

    fn history(steps: &[(u64, u64, QueueResult)]) -> Result<(), String> {
        let step =
            |(call, end, taken): &(u64, u64, QueueResult)| Step { call: *call, end: *end, taken: *taken };
        check(&steps.iter().map(step).collect::<Vec<_>>())
    }

    fn refused(steps: &[(u64, u64, QueueResult)], because: &str) {
        let why = history(steps).unwrap_err();
        assert!(why.contains(because), "{why}");
    }

    #[test]
    fn elements_must_be_popped_in_push_order() {
        let pushes = [(0, 1, Pushed(1)), (2, 3, Pushed(2))];
        let pops = |first, second| [(4, 5, Popped(Some(first))), (6, 7, Popped(Some(second)))];
        history(&[&pushes[..], &pops(1, 2)].concat()).unwrap();
        refused(&[&pushes[..], &pops(2, 1)].concat(), "no order");
        // Concurrent pushes may take effect in either order.
        let pushes = [(0, 3, Pushed(1)), (1, 3, Pushed(2))];
        history(&[&pushes[..], &pops(2, 1)].concat()).unwrap();
    }

    #[test]
    fn an_acknowledged_element_is_popped_once_or_still_there() {
        refused(&[(0, 1, Pushed(1)), (2, 3, Popped(None))], "lost");
        let twice = [(0, 1, Pushed(1)), (2, 3, Popped(Some(1))), (4, 5, Popped(Some(1)))];
        refused(&twice, "popped twice");
        history(&[(0, 1, Pushed(1)), (2, 3, MaybePopped), (8, 9, Popped(None))]).unwrap();
        refused(&[(0, 1, Pushed(1)), (5, 6, MaybePopped), (2, 3, Popped(None))], "no order");
    }

    #[test]
    fn a_push_with_an_unknown_outcome_may_or_may_not_take_effect() {
        for rest in [Popped(Some(1)), Popped(None)] {
            history(&[(0, 0, MaybePushed(1)), (8, 9, rest)]).unwrap();
        }
        refused(&[(8, 9, Popped(Some(1)))], "no order");
        refused(&[(5, 0, MaybePushed(1)), (1, 2, Popped(Some(1)))], "no order");
    }
}
