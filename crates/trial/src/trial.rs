//! The course of one run.

use crate::checks::{health, liveness, logs};
use crate::clients::Client;
use crate::cluster::{BOUND, Cluster};
use crate::dice::{Dice, rng_for};
use crate::faults::{self, backups};
use crate::node::Role;
use crate::plan::{Injection, Plan};
use crate::programs::Programs;
use crate::report::{Report, Violation};
use crate::workloads::{Phase, Progress};
use crate::{clients::words, node::Node};
use futures::channel::oneshot;
use futures::future::{Either, join, join3, select};
use futures::stream::{FuturesUnordered, StreamExt};
use kvorum_world::{Settings, Trace, World};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

/// The result of a run.
pub struct Outcome {
    /// The first violation.
    pub violation: Option<Violation>,
    /// What has happened.
    pub trace: Trace,
    /// The simulated time that has passed.
    pub duration: Duration,
    /// The points, log events and faults that have occurred.
    pub reached: BTreeSet<String>,
}

/// Executes a plan. The nodes keep their files in `directory`, which must be empty.
///
/// # Errors
/// Fails if the directory cannot be used.
pub fn run(plan: &Plan, programs: &Programs, directory: &Path) -> io::Result<Outcome> {
    let settings = Settings {
        seed: rng_for(plan.seed, &format!("timing {}", plan.choices.variation)).u64(..),
        directory: directory.to_owned(),
        guest: programs.guest.clone(),
        network: plan.network,
        scheduling: plan.scheduling,
        conditions: plan.conditions.clone(),
        planted: plan.choices.plant.clone(),
    };
    let (outcome, trace) = World::run(settings, async |world| {
        let (sender, first_violation) = oneshot::channel();
        let cluster = Cluster::new(&world, plan.clone(), programs.clone(), Report::new(&world, sender))?;
        let observers = join(logs::watch(&cluster), cluster.supervise());
        let course = select(Box::pin(observers), Box::pin(exercise(&cluster)));
        let violation = match select(first_violation, course).await {
            Either::Left((violation, _)) => violation.ok(),
            Either::Right((_, mut late)) => late.try_recv().ok().flatten(),
        };
        io::Result::Ok((violation, world.now(), cluster.report.reached.take()))
    })?;
    let (violation, duration, reached) = outcome?;
    Ok(Outcome { violation, trace, duration, reached })
}

/// Runs futures concurrently until all have completed.
pub(crate) async fn all(futures: impl IntoIterator<Item = impl Future<Output = ()>>) {
    FuturesUnordered::from_iter(futures).collect().await
}

async fn exercise(cluster: &Cluster) {
    let founder = found(cluster).await;
    let progress = Progress::new(&cluster.plan.workloads);
    let workloads =
        all(cluster.plan.workloads.iter().map(|workload| (workload.run)(cluster, workload.name, &progress)));
    let probes = async {
        progress.await_phase(cluster, Phase::Running).await;
        select(Box::pin(liveness::probe(cluster)), Box::pin(progress.await_phase(cluster, Phase::Stopping)))
            .await;
    };
    join3(workloads, probes, direct(cluster, founder, &progress)).await;
    if let Some(finale) = &cluster.plan.finale {
        inject(cluster, finale).await;
    }
}

/// Starts the first nodes. Returns the founder if the others are still to join it.
async fn found(cluster: &Cluster) -> Option<&Node> {
    let setup = &cluster.plan.setup;
    let nodes: Vec<_> =
        (0..if setup.grows { 1 } else { setup.nodes }).map(|_| cluster.take_spare(Role::Member)).collect();
    for node in &nodes {
        node.bootstrap.replace(if setup.grows { Vec::new() } else { cluster.peers_flags() });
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
    if !setup.grows {
        cluster.wanted_groups.set(setup.groups.parse().ok());
    }
    health::await_whole(cluster).await;
    setup.grows.then_some(nodes[0])
}

/// Leads the workloads through their phases, and injects the faults meanwhile.
async fn direct(cluster: &Cluster, founder: Option<&Node>, progress: &Progress) {
    progress.enter(cluster, Phase::Running).await;
    if let Some(founder) = founder {
        faults::membership::grow(cluster, founder).await;
    }
    let mut rng = rng_for(cluster.plan.seed, "pauses");
    for round in &cluster.plan.rounds {
        cluster.world.sleep(rng.seconds(0.2, 2.0)).await;
        if round.needs_whole {
            health::await_whole(cluster).await;
            // Only the requests that begin from now on are held to the stricter rules of a whole cluster.
            cluster.world.sleep(Duration::from_millis(300)).await;
        }
        all(round.injections.iter().map(|injection| inject(cluster, injection))).await;
    }
    cluster.report.note("the faults have ended");
    health::await_whole(cluster).await;
    cluster.world.sleep(Duration::from_secs(1)).await;
    progress.enter(cluster, Phase::Stopping).await;
    progress.enter(cluster, Phase::Stopped).await;
    health::await_clean(cluster).await;
    backups::restore_all(cluster).await;
    progress.enter(cluster, Phase::Checking).await;
    progress.enter(cluster, Phase::Done).await;
}

async fn inject(cluster: &Cluster, injection: &Injection) {
    let Injection { number, fault, delay } = *injection;
    cluster.world.sleep(delay).await;
    cluster.report.reach(&format!("fault {}", fault.name));
    cluster.report.note(&format!("fault {number} ({}) begins", fault.name));
    cluster.expectations.explained_errors.borrow_mut().extend(fault.errors.iter().copied().flatten());
    (fault.inject)(cluster, rng_for(cluster.plan.seed, &format!("fault {number}"))).await;
    cluster.report.note(&format!("fault {number} ({}) has ended", fault.name));
}
