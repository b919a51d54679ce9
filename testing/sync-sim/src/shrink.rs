//! Shrinking: finds a smaller plan that fails in the same way.

use crate::plan::Plan;

/// Returns the kind of a failure, which is the text before the first colon.
#[must_use]
pub fn kind(failure: &str) -> &str {
    failure.split(':').next().unwrap_or(failure)
}

/// Removes faults, operations and network disturbances from `plan` as long as it still fails in the same way.
/// `fails` runs a plan and returns the kind of its failure. At most `runs_max` candidates are tried.
pub fn shrink(plan: &Plan, runs_max: usize, mut fails: impl FnMut(&Plan) -> Option<String>) -> Plan {
    let mut best = plan.clone();
    let Some(wanted) = fails(plan) else { return best };
    let mut left = runs_max;
    let mut attempt = |candidate: Plan, best: &mut Plan| {
        if left == 0 || candidate == *best {
            return false;
        }
        left -= 1;
        let smaller = fails(&candidate).is_some_and(|kind| kind == wanted);
        if smaller {
            *best = candidate;
        }
        smaller
    };
    for quieter in [
        |plan: &mut Plan| plan.late = 0.0,
        |plan: &mut Plan| plan.duplicates = 0.0,
        |plan: &mut Plan| plan.loss = 0.0,
        |plan: &mut Plan| plan.skew = false,
        |plan: &mut Plan| plan.collect = false,
        |plan: &mut Plan| plan.tight = false,
    ] {
        let mut candidate = best.clone();
        quieter(&mut candidate);
        attempt(candidate, &mut best);
    }
    loop {
        let before = best.faults.len() + best.deeds.len();
        drop_parts(
            &mut best,
            &mut attempt,
            |plan| plan.faults.len(),
            |plan, range| drop(plan.faults.drain(range)),
        );
        drop_parts(
            &mut best,
            &mut attempt,
            |plan| plan.deeds.len(),
            |plan, range| drop(plan.deeds.drain(range)),
        );
        if best.faults.len() + best.deeds.len() == before {
            return best;
        }
    }
}

/// Tries to remove successively smaller ranges from one of the plan's lists.
fn drop_parts(
    best: &mut Plan,
    attempt: &mut impl FnMut(Plan, &mut Plan) -> bool,
    count: impl Fn(&Plan) -> usize,
    cut: impl Fn(&mut Plan, std::ops::Range<usize>),
) {
    let mut part = count(best).div_ceil(2);
    while part > 0 {
        let mut from = 0;
        while from < count(best) {
            let mut candidate = best.clone();
            cut(&mut candidate, from..(from + part).min(count(best)));
            if !attempt(candidate, best) {
                from += part;
            }
        }
        part = if part == 1 { 0 } else { part.div_ceil(2) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinking_keeps_only_what_the_failure_needs() {
        let plan = (0..)
            .map(Plan::of)
            .find(|plan| plan.faults.len() > 6 && plan.deeds.len() > 50)
            .expect("a busy plan");
        let needed = (plan.faults[3], plan.deeds[20]);
        let small = shrink(&plan, 1000, |plan| {
            let fails = plan.faults.contains(&needed.0) && plan.deeds.contains(&needed.1);
            fails.then(|| "it".to_string())
        });
        assert_eq!(
            (small.faults.as_slice(), small.deeds.as_slice()),
            ([needed.0].as_slice(), [needed.1].as_slice())
        );
        assert!(!small.tight);
    }
}
