//! Derives the settings, the workloads and the faults of a run from its seed.

use crate::dice::{Dice, rng_for};
use crate::faults::{FAULTS, Fault, Kind};
use crate::workloads::{WORKLOADS, WorkloadEntry};
use fastrand::Rng;
use kvorum_world::NetworkSettings;
use kvorum_world::protocol::{Conditions, Scheduling};
use std::fmt;
use std::time::Duration;

/// What the user decides instead of the seed.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Choices {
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
    pub plant: Vec<String>,
    /// Add every request and reply to the trace
    #[arg(long)]
    pub requests: bool,
}

/// The settings of the cluster.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    /// Whether the first node starts alone and the others join it. Otherwise all know each other from the start.
    pub(crate) grows: bool,
    pub(crate) has_zones: bool,
    /// Whether the cluster begins with an upgrade that is not finalized.
    pub(crate) is_upgrading: bool,
    /// The number of replica groups of database 0, or `auto`.
    pub(crate) groups: &'static str,
    pub(crate) flags: Vec<&'static str>,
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
    pub(crate) network: NetworkSettings,
    pub(crate) scheduling: Scheduling,
    pub(crate) conditions: Conditions,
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
        let mut rng = rng_for(seed, "faults");
        let faults = match &choices.faults {
            Some(names) => select(FAULTS, names, |fault| fault.name)?,
            // With few kinds in each run, each of them gets the chance to matter.
            None => FAULTS.iter().filter(|_| rng.chance(0.4)).collect(),
        };
        let mut setup = draw_setup(&mut rng_for(seed, "setup"));
        setup.is_upgrading &= faults.iter().any(|fault| fault.name == "upgrade");
        let mut rounds = draw_rounds(&mut rng, &faults);
        let is_only_choice = rounds.is_empty();
        let finale =
            faults.iter().find(|fault| fault.kind == Kind::Finale && (is_only_choice || rng.chance(0.4)));
        let count: usize = rounds.iter().map(|round| round.injections.len()).sum();
        let mut finale = finale.map(|&fault| Injection { number: count + 1, fault, delay: Duration::ZERO });
        if let Some(keep) = &choices.keep {
            rounds.iter_mut().for_each(|round| round.injections.retain(|each| keep.contains(&each.number)));
            rounds.retain(|round| !round.injections.is_empty());
            finale.take_if(|finale| !keep.contains(&finale.number));
        }
        let (network, scheduling, conditions) = draw_hardware(&mut rng_for(seed, "hardware"));
        Ok(Plan {
            seed,
            choices: choices.clone(),
            setup,
            network,
            scheduling,
            conditions,
            workloads,
            rounds,
            finale,
        })
    }

    pub(crate) fn injections(&self) -> impl Iterator<Item = &Injection> {
        self.rounds.iter().flat_map(|round| &round.injections).chain(&self.finale)
    }

    /// Returns the arguments that reproduce this plan.
    pub fn arguments(&self) -> String {
        let Choices { workloads, faults, keep, variation, plant, .. } = &self.choices;
        let keep = keep.as_ref().map(|keep| keep.iter().map(usize::to_string).collect::<Vec<_>>());
        let variation = (*variation > 0).then(|| vec![variation.to_string()]);
        let plant = Some(plant.clone()).filter(|plant| !plant.is_empty());
        let lists = [
            ("workloads", workloads),
            ("faults", faults),
            ("keep", &keep),
            ("variation", &variation),
            ("plant", &plant),
        ];
        let flags =
            lists.iter().filter_map(|(flag, list)| Some(format!(" --{flag} {}", list.as_ref()?.join(","))));
        format!("--seed {}{}", self.seed, String::from_iter(flags))
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{:?}\n{:?}\n{:?}\n{:?}", self.setup, self.network, self.scheduling, self.conditions)?;
        let workloads: Vec<_> = self.workloads.iter().map(|workload| workload.name).collect();
        let describe = |injection: &Injection| format!("{} {}", injection.number, injection.fault.name);
        let rounds =
            self.rounds.iter().map(|round| Vec::from_iter(round.injections.iter().map(describe)).join(" + "));
        let rounds: Vec<_> = rounds.chain(self.finale.iter().map(describe)).collect();
        write!(out, "workloads: {}\nfaults: {}", workloads.join(", "), rounds.join("; "))
    }
}

fn draw_setup(rng: &mut Rng) -> Setup {
    let groups = rng.pick(&["1", "1", "2", "2", "3", "4", "8", "auto"]);
    let mut flags =
        vec!["--memory", rng.pick(&["64MiB", "256MiB"]), "--threads", rng.pick(&["1", "1", "2", "0"])];
    flags.extend([
        "--database-shards",
        rng.pick(&["8", "16"]),
        "--durability",
        rng.pick(&["synced", "written"]),
    ]);
    let switches = [
        (0.7, &["--stress"][..]),
        (0.5, &["--cluster-secret", "the secret of a simulated cluster"]),
        (if groups == "auto" { 0.8 } else { 0.0 }, &["--eager-planner"]),
    ];
    flags.extend(
        switches.into_iter().filter(|(probability, _)| rng.chance(*probability)).flat_map(|(_, words)| words),
    );
    Setup {
        nodes: rng.pick(&[3, 3, 3, 3, 4, 5]),
        grows: rng.chance(0.35),
        has_zones: rng.chance(0.2),
        is_upgrading: rng.chance(0.5),
        groups,
        flags,
    }
}

fn draw_hardware(rng: &mut Rng) -> (NetworkSettings, Scheduling, Conditions) {
    let network = NetworkSettings {
        latency: Duration::from_micros(rng.pick(&[40, 200, 200, 1_000, 4_000])),
        loss: rng.pick(&[0.0, 0.0, 0.0003]),
        fragmentation: rng.pick(&[0.0, 0.02]),
        window_bytes: rng.pick(&[32 << 10, 256 << 10, 4 << 20]),
    };
    let scheduling = Scheduling {
        cores: rng.pick(&[1, 2, 3]),
        preemption: rng.pick(&[0.0, 0.01, 0.1]),
        stall: rng.pick(&[0.0, 0.0002, 0.002]),
        stall_max: Duration::from_millis(rng.pick(&[2, 30])),
    };
    let conditions = Conditions {
        sync_time: Duration::from_micros(rng.pick(&[60, 500, 500, 3_000, 8_000])),
        cache_miss: rng.pick(&[0.0, 0.1, 0.7]),
        ..Conditions::default()
    };
    (network, scheduling, conditions)
}

fn draw_workloads(rng: &mut Rng) -> Vec<&'static WorkloadEntry> {
    let count = rng.usize(2..=4);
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
    let count = if first_choices.is_empty() { 0 } else { rng.usize(3..=6) };
    let round = |_| {
        let first = rng.pick(&first_choices);
        let is_alone = first.kind == Kind::Exclusive || rng.chance(0.2);
        let others = if is_alone { 0 } else { rng.pick(&[1, 1, 2, 2, 3]) };
        let mut chosen = vec![first];
        // No fault occurs twice in a round, because the end of one would also end the other.
        chosen.extend(rng.sample(&overlapping, others).into_iter().filter(|other| other.name != first.name));
        let mut injections: Vec<_> = (chosen.into_iter().enumerate())
            .map(|(index, fault)| (fault, if index == 0 { Duration::ZERO } else { rng.seconds(0.0, 2.0) }))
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
