//! Derives the settings, the workloads and the faults of a run from its seed.

use crate::dice::{Dice, rng_for};
use crate::faults::{FAULTS, Fault, Kind};
use crate::setup::{Setup, draw_setup, draw_standalone_setup};
use crate::workloads::{WORKLOADS, WorkloadEntry};
use fastrand::Rng;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// What the user decides instead of the seed.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Choices {
    /// Run a standalone node instead of a cluster
    #[arg(long)]
    pub standalone: bool,
    /// Run these workloads
    #[arg(long, value_name = "A,B", value_delimiter = ',')]
    pub workloads: Option<Vec<String>>,
    /// Choose only among these faults
    #[arg(long, value_name = "A,B", value_delimiter = ',')]
    pub faults: Option<Vec<String>>,
    /// Inject only the faults with these numbers in the plan; 0 stands for none
    #[arg(long, value_name = "N,N", value_delimiter = ',')]
    pub keep: Option<Vec<usize>>,
    /// Run the same plan with other timing
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub variation: u64,
    /// Switch on these bugs, to see whether the simulation finds them
    #[arg(long, value_name = "A,B", value_delimiter = ',')]
    pub mutations: Vec<String>,
    /// Add every request and reply to the trace
    #[arg(long)]
    pub requests: bool,
}

/// One fault of a plan.
#[derive(Clone)]
pub(crate) struct Injection {
    pub(crate) number: usize,
    pub(crate) fault: &'static Fault,
    /// The time from the start of its round.
    pub(crate) delay: Duration,
}

/// Faults that overlap.
#[derive(Clone)]
pub(crate) struct Round {
    /// Whether the cluster must be whole first. Otherwise the round strikes while it is recovering.
    pub(crate) needs_whole: bool,
    pub(crate) injections: Vec<Injection>,
}

/// Everything that determines a run, apart from the program.
#[derive(Clone)]
pub struct Plan {
    pub(crate) seed: u64,
    pub(crate) choices: Choices,
    pub(crate) setup: Setup,
    pub(crate) workloads: Vec<&'static WorkloadEntry>,
    pub(crate) rounds: Vec<Round>,
    /// A fault that may lose acknowledged writes, and therefore follows the final checks of the workloads.
    pub(crate) finale: Option<Injection>,
}

/// Returns the names and descriptions of the workloads and of the faults.
pub fn catalogue() -> [Vec<(&'static str, &'static str)>; 2] {
    [
        WORKLOADS.iter().map(|workload| (workload.name, workload.description)).collect(),
        FAULTS.iter().map(|fault| (fault.name, fault.description)).collect(),
    ]
}

/// Looks up names, of which `none` stands for nothing.
fn select<T>(
    all: &'static [T],
    names: &[String],
    name_of: fn(&T) -> &str,
) -> Result<Vec<&'static T>, String> {
    let find = |name: &String| {
        all.iter()
            .find(|entry| name_of(entry) == name)
            .ok_or_else(|| format!("{name} is unknown; see --list"))
    };
    names.iter().filter(|name| *name != "none").map(find).collect()
}

impl Plan {
    /// Returns the plan of a seed.
    ///
    /// # Errors
    /// Fails if `choices` has an unknown name.
    pub fn new(seed: u64, choices: &Choices) -> Result<Plan, String> {
        let workloads = match &choices.workloads {
            Some(names) => select(WORKLOADS, names, |workload| workload.name)?,
            None => draw_workloads(&mut rng_for(seed, "workloads")),
        };
        if let Some(solitary) = workloads.iter().find(|workload| workload.is_solitary && workloads.len() > 1)
        {
            return Err(format!("{} cannot run together with other workloads", solitary.name));
        }
        if workloads.iter().map(|workload| workload.name).collect::<BTreeSet<_>>().len() < workloads.len() {
            return Err("a workload is named twice".to_owned());
        }
        let mut rng = rng_for(seed, "faults");
        let mut faults = match &choices.faults {
            Some(names) => select(FAULTS, names, |fault| fault.name)?,
            // With few kinds in each run, each of them gets the chance to matter.
            None => FAULTS.iter().filter(|_| rng.chance(0.4)).collect(),
        };
        if !faults.is_empty()
            && choices.faults.is_some()
            && faults.iter().all(|fault| fault.kind == Kind::Trap)
        {
            return Err("crash-at-step needs an operation, such as join or backup".to_owned());
        }
        // Named faults get a cluster, because most of them need one.
        let is_standalone =
            choices.standalone || choices.faults.is_none() && rng_for(seed, "standalone").chance(0.15);
        if is_standalone {
            faults = standalone_faults(faults, choices, &mut rng)?;
        }
        let mut setup = if is_standalone { draw_standalone_setup(seed) } else { draw_setup(seed) };
        setup.is_upgrading &= faults.iter().any(|fault| fault.name == "upgrade");
        faults.retain(|fault| fault.name != "upgrade" || setup.is_upgrading);
        // The checks of `reshard` need keys that no workload deletes.
        faults.retain(|fault| {
            fault.name != "reshard" || workloads.iter().all(|workload| !workload.is_solitary)
        });
        let mut rounds = draw_rounds(&mut rng, &faults);
        let is_only_choice = rounds.is_empty();
        let finales = Vec::from_iter(faults.iter().filter(|fault| fault.kind == Kind::Finale));
        let finale = rng.choice(finales).filter(|_| is_only_choice || rng.chance(0.4));
        let count: usize = rounds.iter().map(|round| round.injections.len()).sum();
        let mut finale = finale.map(|&fault| Injection { number: count + 1, fault, delay: Duration::ZERO });
        if let Some(keep) = &choices.keep {
            if let Some(absent) = keep.iter().find(|number| **number > count + usize::from(finale.is_some()))
            {
                return Err(format!("seed {seed} has no fault {absent}"));
            }
            rounds.iter_mut().for_each(|round| round.injections.retain(|each| keep.contains(&each.number)));
            rounds.retain(|round| !round.injections.is_empty());
            finale.take_if(|finale| !keep.contains(&finale.number));
        }
        Ok(Plan { seed, choices: choices.clone(), setup, workloads, rounds, finale })
    }

    pub(crate) fn injections(&self) -> impl Iterator<Item = &Injection> {
        self.rounds.iter().flat_map(|round| &round.injections).chain(&self.finale)
    }

    /// Returns the arguments that reproduce this plan.
    pub fn arguments(&self) -> String {
        let Choices { workloads, faults, keep, variation, mutations, .. } = &self.choices;
        let keep = keep.as_ref().map(|keep| keep.iter().map(usize::to_string).collect::<Vec<_>>());
        let variation = (*variation > 0).then(|| vec![variation.to_string()]);
        let mutations = Some(mutations.clone()).filter(|mutations| !mutations.is_empty());
        let lists = [
            ("workloads", workloads),
            ("faults", faults),
            ("keep", &keep),
            ("variation", &variation),
            ("mutations", &mutations),
        ];
        let flags =
            lists.iter().filter_map(|(flag, list)| Some(format!(" --{flag} {}", list.as_ref()?.join(","))));
        let standalone = if self.choices.standalone { " --standalone" } else { "" };
        format!("--seed {}{standalone}{}", self.seed, String::from_iter(flags))
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{:?}", self.setup)?;
        let workloads: Vec<_> = self.workloads.iter().map(|workload| workload.name).collect();
        let describe = |injection: &Injection| format!("{} {}", injection.number, injection.fault.name);
        let rounds =
            self.rounds.iter().map(|round| Vec::from_iter(round.injections.iter().map(describe)).join(" + "));
        let rounds: Vec<_> = rounds.chain(self.finale.iter().map(describe)).collect();
        write!(out, "workloads: {}\nfaults: {}", workloads.join(", "), rounds.join("; "))
    }
}

/// Returns the faults of a standalone node: those that the user has named, or else most of the few that apply.
fn standalone_faults(
    named: Vec<&'static Fault>,
    choices: &Choices,
    rng: &mut Rng,
) -> Result<Vec<&'static Fault>, String> {
    if choices.faults.is_none() {
        return Ok(FAULTS.iter().filter(|fault| !fault.needs_cluster() && rng.chance(0.7)).collect());
    }
    match named.iter().find(|fault| fault.needs_cluster()) {
        Some(fault) => Err(format!("{} needs a cluster", fault.name)),
        None => Ok(named),
    }
}

fn draw_workloads(rng: &mut Rng) -> Vec<&'static WorkloadEntry> {
    let count = rng.usize(2..=3);
    let mut chosen = rng.sample(&Vec::from_iter(WORKLOADS), count);
    if chosen[0].is_solitary {
        chosen.truncate(1);
    } else {
        chosen.retain(|workload| !workload.is_solitary);
    }
    chosen
}

fn draw_rounds(rng: &mut Rng, faults: &[&'static Fault]) -> Vec<Round> {
    let of_kinds =
        |kinds: &[Kind]| Vec::from_iter(faults.iter().copied().filter(|fault| kinds.contains(&fault.kind)));
    let first_choices = of_kinds(&[Kind::Transient, Kind::Operation, Kind::Structural, Kind::Exclusive]);
    let overlapping = of_kinds(&[Kind::Transient, Kind::Operation]);
    let mut number = 0;
    let count = if first_choices.is_empty() { 0 } else { rng.usize(4..=7) };
    let round = |_| {
        let first = rng.pick(&first_choices);
        let is_alone = first.kind == Kind::Exclusive || rng.chance(0.2);
        let others = if is_alone { 0 } else { rng.pick(&[1, 1, 2, 2, 3]) };
        let mut chosen = vec![first];
        // No fault occurs twice in a round, because the end of one would also end the other.
        chosen.extend(rng.sample(&overlapping, others).into_iter().filter(|other| other.name != first.name));
        let mut injections: Vec<_> = (chosen.into_iter().enumerate())
            .map(|(index, fault)| (fault, if index == 0 { Duration::ZERO } else { rng.seconds(0.0, 1.5) }))
            .collect();
        let operation =
            injections.iter().find(|(fault, _)| matches!(fault.kind, Kind::Operation | Kind::Structural));
        if let Some(&(_, delay)) = operation.filter(|_| !is_alone && rng.chance(0.6)) {
            injections.extend(of_kinds(&[Kind::Trap]).into_iter().map(|trap| (trap, delay)));
        }
        let numbered = injections.into_iter().map(|(fault, delay)| {
            number += 1;
            Injection { number, fault, delay }
        });
        Round { needs_whole: is_alone || first.kind == Kind::Structural, injections: numbered.collect() }
    };
    (0..count).map(round).collect()
}
