//! The course of one run.

use crate::checks::{health, liveness, logs};
use crate::clients::{Client, words};
use crate::cluster::{BOUND, Cluster};
use crate::concurrency::all;
use crate::dice::{Dice, rng_for};
use crate::faults::{self, backups};
use crate::node::{Node, Role};
use crate::plan::{Injection, Plan};
use crate::programs::Programs;
use crate::progress::{Phase, Progress};
use crate::report::{Report, Violation};
use futures::channel::oneshot;
use futures::future::{Either, join, join3, select};
use kvorum_sim_machines::{Settings, Trace, World};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::Duration;

/// How long the workloads run if no fault gives them time.
const TIME_WITHOUT_FAULTS: Duration = Duration::from_secs(3);

/// The result of a run.
pub struct Outcome {
    /// The first violation.
    pub violation: Option<Violation>,
    /// What has happened.
    pub trace: Trace,
    /// The simulated time that has passed.
    pub duration: Duration,
    /// The number of faults that have had an effect.
    pub faults: usize,
    /// The points, log events and faults that have occurred.
    pub reached: BTreeSet<String>,
    /// How often each execution path has been taken.
    pub paths: BTreeMap<String, u64>,
}

/// Returns the properties of the world in which a plan runs.
pub fn world_settings(plan: &Plan, programs: &Programs, directory: &Path) -> Settings {
    Settings {
        seed: rng_for(plan.seed, &format!("timing {}", plan.choices.variation)).u64(..),
        directory: directory.to_owned(),
        guest: programs.guest.clone(),
        network: plan.setup.hardware.network,
        scheduling: plan.setup.hardware.scheduling,
        conditions: plan.setup.hardware.conditions.clone(),
        mutations: plan.choices.mutations.clone(),
    }
}

/// Executes a plan. The nodes keep their files in `directory`, which must be empty.
///
/// # Errors
/// Fails if the directory cannot be used.
pub fn run(plan: &Plan, programs: &Programs, directory: &Path) -> io::Result<Outcome> {
    let settings = world_settings(plan, programs, directory);
    let (outcome, trace) = World::run(settings, async |world| {
        let (sender, first_violation) = oneshot::channel();
        let report = Report::new(&world, sender, plan.choices.requests);
        let cluster = Cluster::new(&world, plan.setup.clone(), programs.clone(), report)?;
        let observers = join(logs::watch(&cluster), cluster.supervise());
        let course = select(Box::pin(observers), Box::pin(exercise(&cluster, plan)));
        let violation = match select(first_violation, course).await {
            Either::Left((violation, _)) => violation.ok(),
            Either::Right((_, mut late)) => late.try_recv().ok().flatten(),
        };
        let report = &cluster.report;
        io::Result::Ok((
            violation,
            world.now(),
            report.faults.get(),
            report.reached.take(),
            report.paths.take(),
        ))
    })?;
    let (violation, duration, faults, reached, paths) = outcome?;
    Ok(Outcome { violation, trace, duration, faults, reached, paths })
}

async fn exercise(cluster: &Cluster, plan: &Plan) {
    let founder = found(cluster).await;
    let progress = Progress::new(plan.workloads.iter().map(|workload| workload.name));
    let workloads =
        all(plan.workloads.iter().map(|workload| (workload.run)(cluster, workload.name, &progress)));
    let probes = async {
        progress.await_phase(cluster, Phase::Running).await;
        select(Box::pin(liveness::probe(cluster)), Box::pin(progress.await_phase(cluster, Phase::Stopping)))
            .await;
    };
    join3(workloads, probes, direct(cluster, plan, founder, &progress)).await;
    if let Some(finale) = &plan.finale {
        cluster.has_workload_data.set(!plan.workloads.is_empty());
        inject(cluster, finale).await;
    }
}

/// Starts the first nodes. Returns the founder if the others are still to join it.
async fn found(cluster: &Cluster) -> Option<&Node> {
    let setup = &cluster.setup;
    let nodes: Vec<_> =
        (0..if setup.grows { 1 } else { setup.nodes }).map(|_| cluster.take_spare(Role::Member)).collect();
    for node in &nodes {
        node.bootstrap.replace(cluster.peers_flags());
        cluster.start(node);
    }
    let mut client = Client::new(cluster, "setup", "0");
    let configure = async {
        client.retry(&[words!["NAMESPACE", "SET", 0, "groups", setup.groups]]).await;
        // A database has no groups until its first use.
        client.retry(&[words!["DEL", "unused"]]).await
    };
    if cluster.world.timeout(BOUND, configure).await.is_none() {
        cluster.report.violation("stuck", "the new cluster serves nothing".to_owned());
    }
    if nodes.len() > 1 {
        cluster.wanted_groups.set(setup.groups.parse().ok());
    }
    health::await_whole(cluster).await;
    setup.grows.then_some(nodes[0])
}

/// Leads the workloads through their phases, and injects the faults meanwhile.
async fn direct(cluster: &Cluster, plan: &Plan, founder: Option<&Node>, progress: &Progress) {
    progress.enter(cluster, Phase::Running).await;
    if let Some(founder) = founder {
        faults::membership::grow(cluster, founder).await;
    }
    let mut rng = rng_for(cluster.setup.seed, "pauses");
    for round in &plan.rounds {
        if round.needs_whole {
            ensure_whole(cluster).await;
            // Only the requests that begin from now on are held to the stricter rules of a whole cluster.
            cluster.world.sleep(Duration::from_millis(300)).await;
        } else {
            cluster.world.sleep(rng.seconds(0.0, 1.0)).await;
        }
        all(round.injections.iter().map(|injection| inject(cluster, injection))).await;
    }
    if plan.rounds.is_empty() && !plan.workloads.is_empty() {
        cluster.world.sleep(TIME_WITHOUT_FAULTS).await;
    }
    cluster.report.note("the faults have ended");
    ensure_whole(cluster).await;
    cluster.world.sleep(Duration::from_millis(300)).await;
    progress.enter(cluster, Phase::Stopping).await;
    progress.enter(cluster, Phase::Stopped).await;
    health::await_clean(cluster).await;
    backups::restore_all(cluster).await;
    progress.enter(cluster, Phase::Checking).await;
    progress.enter(cluster, Phase::Done).await;
}

/// Waits until the cluster is whole, unless the last fault has just done so.
async fn ensure_whole(cluster: &Cluster) {
    if cluster.expectations.is_whole_now() {
        // That fault has counted its node as impaired up to this moment.
        cluster.world.sleep(Duration::from_micros(1)).await;
        cluster.expectations.note_whole(cluster.world.now());
    } else {
        health::await_whole(cluster).await;
    }
    cluster.expectations.end_allowed_errors();
}

async fn inject(cluster: &Cluster, injection: &Injection) {
    let Injection { number, fault, delay } = *injection;
    cluster.world.sleep(delay).await;
    cluster.report.reach(&format!("fault {}", fault.name));
    cluster.report.note(&format!("fault {number} ({}) begins", fault.name));
    cluster.report.faults.update(|count| count + 1);
    fault.errors.iter().for_each(|events| cluster.expectations.allow_errors(None, events));
    cluster.running_faults.borrow_mut().push(fault.name);
    (fault.inject)(cluster, rng_for(cluster.setup.seed, &format!("fault {number}"))).await;
    cluster.running_faults.borrow_mut().retain(|name| *name != fault.name);
    cluster.report.note(&format!("fault {number} ({}) has ended", fault.name));
}
