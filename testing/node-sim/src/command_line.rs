//! Parses the arguments, and prints the results.

use clap::Parser;
use kvorum_sim_machines::{Host, usable_cores};
use kvorum_trial::{
    Choices, Extent, Outcome, PATH_PREFIX, Plan, Programs, Summary, catalogue, run, run_temporarily, search,
    shrink,
};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::num::NonZero;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Runs clusters of real nodes under faults, in a simulation that a seed determines completely
#[derive(Parser)]
#[command(name = "scripts/simulate")]
struct Arguments {
    /// Run one seed, and print its trace
    #[arg(long, value_name = "N", conflicts_with_all = ["seeds", "minutes", "coverage", "reach_all"])]
    seed: Option<u64>,
    /// Run these seeds; the end may be left out
    #[arg(long, value_name = "FIRST..END", value_parser = range, default_value = "0..100")]
    seeds: Range<u64>,
    /// Begin no further seed after this time
    #[arg(long, value_name = "N")]
    minutes: Option<NonZero<u32>>,
    /// Begin no further seed after this many have failed
    #[arg(long, value_name = "N", default_value = "1")]
    failures: NonZero<usize>,
    /// Run this many seeds at once [default: one for each core]
    #[arg(long, value_name = "N")]
    jobs: Option<NonZero<usize>>,
    /// Run each seed twice, and require the same trace
    #[arg(long)]
    twice: bool,
    /// Do not reduce the first failure to few faults
    #[arg(long)]
    no_shrink: bool,
    /// List in how many seeds each point, log event and fault has occurred
    #[arg(long)]
    coverage: bool,
    /// Fail if there is a point that no seed has reached
    #[arg(long)]
    reach_all: bool,
    /// Keep the nodes' files in this new directory
    #[arg(long, value_name = "DIR", requires = "seed")]
    directory: Option<PathBuf>,
    /// Run this build of kvorum
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// List the workloads, the faults and the bugs that can be switched on
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    choices: Choices,
}

impl Arguments {
    /// Returns the arguments that repeat a run. They name the program, because another build has other timing.
    fn to_replay(&self, plan: &Plan) -> String {
        let program = self.program.as_ref().map(|path| format!(" --program {}", path.display()));
        plan.arguments() + &program.unwrap_or_default()
    }
}

fn range(text: &str) -> Result<Range<u64>, String> {
    let (first, end) = text.split_once("..").ok_or("expected FIRST..END")?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| error.to_string());
    let range = number(first)?..if end.is_empty() { u64::MAX } else { number(end)? };
    if range.is_empty() { Err("the range is empty".to_owned()) } else { Ok(range) }
}

pub(crate) fn main() -> ExitCode {
    match execute(&Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cannot simulate: {error}");
            // The scripts of CI take 77 to mean that this machine cannot run a check.
            ExitCode::from(if error.kind() == io::ErrorKind::Unsupported { 77 } else { 2 })
        }
    }
}

/// Returns whether there was no violation.
fn execute(arguments: &Arguments) -> io::Result<bool> {
    let programs = Programs::find(arguments.program.as_deref())?;
    if arguments.list {
        return list(&programs).map(|()| true);
    }
    if !arguments.choices.mutations.is_empty() {
        let bugs = programs.mutations()?;
        if let Some(unknown) = arguments.choices.mutations.iter().find(|name| !bugs.contains(*name)) {
            return Err(io::Error::other(format!("this build has no bug {unknown}; see --list")));
        }
    }
    if !Host::prepare(None).has_fixed_addresses {
        eprintln!("address randomization cannot be switched off here, so a seed may not replay");
    }
    match arguments.seed {
        Some(seed) if !arguments.twice => replay(arguments, &programs, seed),
        _ => run_seeds(arguments, &programs),
    }
}

fn list(programs: &Programs) -> io::Result<()> {
    let mut out = io::stdout();
    for (title, entries) in ["workloads", "faults"].into_iter().zip(catalogue()) {
        writeln!(out, "{title}:")?;
        entries.iter().try_for_each(|(name, description)| writeln!(out, "  {name:28}{description}"))?;
    }
    writeln!(out, "mutations:")?;
    programs.mutations()?.iter().try_for_each(|name| writeln!(out, "  {name}"))
}

fn replay(arguments: &Arguments, programs: &Programs, seed: u64) -> io::Result<bool> {
    let plan = Plan::new(seed, &arguments.choices).map_err(io::Error::other)?;
    Host::prepare(fastrand::choice(usable_cores()));
    let Outcome { violation, trace, paths, .. } = match &arguments.directory {
        Some(path) => {
            std::fs::create_dir(path)
                .map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
            run(&plan, programs, &path.canonicalize()?)?
        }
        // Some seeds behave differently on tmpfs and ext4, so a replay must use the file system that the search used.
        None => run_temporarily(&plan, programs)?,
    };
    let verdict =
        violation.as_ref().map_or_else(|| "passed".to_owned(), |violation| format!("FAILED: {violation}"));
    let (text, turns, digest) = (trace.text(), trace.turns(), trace.digest());
    writeln!(
        io::stdout(),
        "{plan}\n\n{text}\npaths: {}\n{turns} turns, digest {digest:016x}\n{} {verdict}",
        describe_paths(programs, &paths, 1)?,
        arguments.to_replay(&plan)
    )?;
    Ok(violation.is_none())
}

fn run_seeds(arguments: &Arguments, programs: &Programs) -> io::Result<bool> {
    let extent = Extent {
        seeds: arguments.seed.map_or_else(|| arguments.seeds.clone(), |seed| seed..seed.saturating_add(1)),
        time_max: arguments.minutes.map(|minutes| Duration::from_mins(minutes.get().into())),
        failures_max: arguments.failures.get(),
        jobs: arguments.jobs.map_or_else(|| usable_cores().len().max(1), usize::from),
        repeats: arguments.twice,
    };
    let summary = search(programs, &arguments.choices, &extent, |plan, outcome| {
        outcome
            .violation
            .iter()
            .for_each(|violation| println!("{} FAILED: {violation}", arguments.to_replay(plan)));
    })?;
    let mut unreached = Vec::from_iter(programs.points()?);
    unreached.retain(|point| !summary.reached.contains_key(point) && !point.starts_with(PATH_PREFIX));
    println!("paths in an average seed: {}", describe_paths(programs, &summary.paths, summary.seeds)?);
    print_summary(&summary, &unreached, arguments.coverage);
    if let Some((plan, violation)) =
        summary.failures.first().filter(|_| !arguments.no_shrink && !arguments.twice)
    {
        println!("shrinking the first failure, with up to three runs for each fault and workload");
        let (smaller, violation) = shrink(programs, plan, violation)?;
        let result = if smaller.arguments() == plan.arguments() {
            "nothing could be removed"
        } else {
            "it is smaller now"
        };
        println!(
            "\n{smaller}\n{violation}\n{result}; to replay it: scripts/simulate {}",
            arguments.to_replay(&smaller)
        );
    }
    Ok(summary.failures.is_empty() && (unreached.is_empty() || !arguments.reach_all))
}

/// Lists all execution paths of the program, each with its mean count, which is rounded up.
fn describe_paths(programs: &Programs, counts: &BTreeMap<String, u64>, seeds: usize) -> io::Result<String> {
    let mut entries = Vec::new();
    for point in programs.points()? {
        if let Some(path) = point.strip_prefix(PATH_PREFIX) {
            let count = counts.get(path).map_or(0, |count| count.div_ceil(seeds as u64));
            entries.push(format!("{path} {count}"));
        }
    }
    Ok(entries.join(", "))
}

fn print_summary(summary: &Summary, unreached: &[String], with_counts: bool) {
    if with_counts {
        summary.reached.iter().for_each(|(name, seeds)| println!("{seeds:7} {name}"));
    }
    if !unreached.is_empty() {
        println!("points that no seed has reached: {}", unreached.join(", "));
    }
    let Summary { seeds, faults, simulated, elapsed, .. } = *summary;
    let per_minute = |count: usize| count as f64 * 60.0 / elapsed.as_secs_f64();
    println!(
        "{seeds} seeds with {faults} faults and {} simulated seconds in {} s: {:.1} seeds and {:.0} faults a minute",
        simulated.as_secs(),
        elapsed.as_secs(),
        per_minute(seeds),
        per_minute(faults)
    );
    println!("checks: {} passed, {} failed", seeds - summary.failures.len(), summary.failures.len());
}
