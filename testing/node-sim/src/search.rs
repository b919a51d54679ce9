//! Runs many seeds, one on each core.

use crate::plan::{Choices, Plan};
use crate::programs::Programs;
use crate::report::Violation;
use crate::trial::{Outcome, run};
use kvorum_sim_machines::{Host, usable_cores};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// A file system in memory, on which runs are faster.
const MEMORY_DIRECTORY: &str = "/dev/shm";

/// How far a search goes.
#[derive(Debug, Clone)]
pub struct Extent {
    /// The seeds.
    pub seeds: Range<u64>,
    /// The real time after which no further seed begins.
    pub time_max: Option<Duration>,
    /// The number of failures after which no further seed begins.
    pub failures_max: usize,
    /// The number of seeds that run at once.
    pub jobs: usize,
    /// Whether each seed runs twice, and must give the same trace.
    pub repeats: bool,
}

/// The results of a search.
#[derive(Default)]
pub struct Summary {
    /// The number of seeds that have run.
    pub seeds: usize,
    /// The number of faults that have had an effect.
    pub faults: usize,
    /// Their total simulated time.
    pub simulated: Duration,
    /// The real time of the search.
    pub elapsed: Duration,
    /// The seeds with a violation.
    pub failures: Vec<(Plan, Violation)>,
    /// The number of seeds in which each point, log event and fault has occurred.
    pub reached: BTreeMap<String, usize>,
    /// How often each execution path has been taken, in all seeds together.
    pub paths: BTreeMap<String, u64>,
}

/// Runs a plan in a temporary directory.
///
/// # Errors
/// Fails if the directory cannot be created or used.
pub fn run_temporarily(plan: &Plan, programs: &Programs) -> io::Result<Outcome> {
    let in_memory = std::env::var_os("TMPDIR").is_none() && Path::new(MEMORY_DIRECTORY).is_dir();
    let parent = if in_memory { MEMORY_DIRECTORY.into() } else { std::env::temp_dir() };
    let directory = tempfile::Builder::new().prefix("kvorum-trial-").tempdir_in(parent)?;
    run(plan, programs, directory.path())
}

fn run_seed(plan: &Plan, programs: &Programs, repeats: bool) -> io::Result<Outcome> {
    let mut outcome = run_temporarily(plan, programs)?;
    if repeats {
        let again = run_temporarily(plan, programs)?.trace;
        if again.digest() != outcome.trace.digest() {
            let lines = outcome
                .trace
                .text()
                .lines()
                .zip(again.text().lines())
                .find(|(first, second)| first != second);
            let text = format!("two runs differ; the first lines that do are {lines:?}");
            outcome.violation = Some(Violation { kind: "replay".to_owned(), text });
        }
    }
    Ok(outcome)
}

/// Runs seeds, and passes each outcome to `observe`.
///
/// # Errors
/// Fails if `choices` are invalid, or if a run cannot be set up.
pub fn search(
    programs: &Programs,
    choices: &Choices,
    extent: &Extent,
    observe: impl Fn(&Plan, &Outcome) + Sync,
) -> io::Result<Summary> {
    #[expect(clippy::disallowed_methods, reason = "this bounds and measures the search, not a run")]
    let began = Instant::now();
    let shared = Mutex::new((extent.seeds.clone(), Summary::default()));
    let lock = || shared.lock().expect("no job panics while it holds the lock");
    let next_seed = || {
        let (seeds, summary) = &mut *lock();
        let is_late = extent.time_max.is_some_and(|time_max| began.elapsed() >= time_max);
        seeds.next().filter(|_| !is_late && summary.failures.len() < extent.failures_max)
    };
    let job = |core: Option<usize>| -> io::Result<()> {
        if !Host::prepare(core).has_fixed_addresses && extent.repeats {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "address randomization cannot be switched off",
            ));
        }
        while let Some(seed) = next_seed() {
            let plan = Plan::new(seed, choices).map_err(io::Error::other)?;
            let outcome = run_seed(&plan, programs, extent.repeats)?;
            observe(&plan, &outcome);
            lock().1.add(plan, outcome);
        }
        Ok(())
    };
    let cores = usable_cores();
    std::thread::scope(|scope| {
        // Searches that run side by side should not all begin with the same core.
        let first = std::process::id() as usize;
        let core = |index: usize| cores.get((first + index) % cores.len().max(1)).copied();
        let jobs: Vec<_> = (0..extent.jobs).map(core).map(|core| scope.spawn(move || job(core))).collect();
        jobs.into_iter()
            .try_for_each(|job| job.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    let mut summary = std::mem::take(&mut lock().1);
    summary.failures.sort_by_key(|(plan, _)| plan.seed);
    Ok(Summary { elapsed: began.elapsed(), ..summary })
}

impl Summary {
    fn add(&mut self, plan: Plan, outcome: Outcome) {
        self.seeds += 1;
        self.faults += outcome.faults;
        self.simulated += outcome.duration;
        outcome.reached.into_iter().for_each(|name| *self.reached.entry(name).or_default() += 1);
        for (path, count) in outcome.paths {
            *self.paths.entry(path).or_default() += count;
        }
        self.failures.extend(outcome.violation.map(|violation| (plan, violation)));
    }
}
