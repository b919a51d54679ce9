//! Reduces a failing plan to few faults and workloads.

use crate::plan::{Choices, Plan};
use crate::programs::Programs;
use crate::report::Violation;
use crate::search::run_temporarily;
use std::io;

/// Any change to a plan also changes the timing, on which the violation may depend. So each is tried this often.
const VARIATIONS: u64 = 3;

/// Removes faults and workloads one at a time, for as long as a violation of the same kind remains.
///
/// # Errors
/// Fails if a run cannot be set up.
pub fn shrink(programs: &Programs, plan: &Plan, violation: &Violation) -> io::Result<(Plan, Violation)> {
    let mut best = (plan.clone(), violation.clone());
    // The last faults go first, because those after the violation cost only one run each.
    for number in Vec::from_iter(plan.injections().map(|injection| injection.number)).into_iter().rev() {
        let others = best.0.injections().map(|injection| injection.number).filter(|other| *other != number);
        let keep = Some(Vec::from_iter(others)).filter(|keep| !keep.is_empty()).unwrap_or_else(|| vec![0]);
        attempt(programs, &Choices { keep: Some(keep), ..best.0.choices.clone() }, &mut best)?;
    }
    for name in plan.workloads.iter().map(|workload| workload.name) {
        let others =
            best.0.workloads.iter().filter(|other| other.name != name).map(|other| other.name.to_owned());
        let names = Some(Vec::from_iter(others))
            .filter(|names| !names.is_empty())
            .unwrap_or_else(|| vec!["none".into()]);
        attempt(programs, &Choices { workloads: Some(names), ..best.0.choices.clone() }, &mut best)?;
    }
    Ok(best)
}

/// Replaces `best` if the smaller plan of `choices` fails in the same way.
fn attempt(programs: &Programs, choices: &Choices, best: &mut (Plan, Violation)) -> io::Result<()> {
    for variation in choices.variation..choices.variation + VARIATIONS {
        let plan =
            Plan::new(best.0.seed, &Choices { variation, ..choices.clone() }).map_err(io::Error::other)?;
        if let Some(violation) =
            run_temporarily(&plan, programs)?.violation.filter(|found| found.kind == best.1.kind)
        {
            *best = (plan, violation);
            break;
        }
    }
    Ok(())
}
