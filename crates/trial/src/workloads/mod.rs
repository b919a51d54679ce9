//! The table of workloads, and how each of them runs.

mod append;
mod atomic;
mod available;
mod bank;
mod expiry;
mod feed;
mod flush;
mod model;
mod moves;
mod past;
mod pipelines;
mod queues;
mod sessions;

use crate::clients::Client;
use crate::cluster::{BOUND, Backup, Cluster};
use crate::dice::Dice;
use crate::node::Role;
use crate::trial::all;
use futures::future::LocalBoxFuture;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

/// Most workloads use database 0. Some combine it with this one.
const SECOND_DATABASE: &str = "1";

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Several clients, and a model of what they may see.
trait Workload: Sized {
    const ACTORS: usize;
    /// The shortest and the longest pause of an actor between two steps, in seconds.
    const PAUSE: [f64; 2];
    const NAMESPACE: &str = "0";

    /// Creates the data, before any fault.
    async fn prepare(client: &mut Client<'_>) -> Self;

    /// Performs and checks one operation of an actor.
    async fn step(&self, client: &mut Client<'_>, actor: usize);

    /// Checks a restored backup, to which `client` is connected. This precedes `check`.
    async fn check_backup(&self, _client: &mut Client<'_>, _backup: &Backup) {}

    /// Checks the final state, after the actors have stopped and the cluster has recovered.
    async fn check(&self, client: &mut Client<'_>);
}

pub(crate) struct WorkloadEntry {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    /// Whether it would destroy the data of other workloads.
    pub(crate) is_solitary: bool,
    pub(crate) run: for<'c> fn(&'c Cluster, &'static str, &'c Progress) -> LocalBoxFuture<'c, ()>,
}

const fn entry<W: Workload + 'static>(name: &'static str, description: &'static str) -> WorkloadEntry {
    WorkloadEntry {
        name,
        description,
        is_solitary: false,
        run: |cluster, name, progress| Box::pin(run::<W>(cluster, name, progress)),
    }
}

pub(crate) const WORKLOADS: &[WorkloadEntry] = &[
    entry::<model::Exact>(
        "model",
        "Every reply agrees with an exact model of each data type, packed and large.",
    ),
    entry::<append::Append>("append", "Transactions, scripts and single commands are strictly serializable."),
    entry::<append::Order>("order", "The commands of a pipeline take effect in order."),
    entry::<bank::Bank>(
        "bank",
        "Transfers by WATCH and by scripts, also with undeclared keys, keep the total.",
    ),
    entry::<atomic::Atomic>("atomic", "No reader sees a part of an MSET, a DEL or a FLUSHDB."),
    entry::<moves::Moves>(
        "moves",
        "A collection that moves between keys and databases is complete, and in one place.",
    ),
    entry::<expiry::Expiry>("expiry", "PERSIST of two keys just before they expire saves both or neither."),
    entry::<pipelines::Registers>(
        "registers",
        "A pipelined read sees the earlier writes of its connection, and no later one.",
    ),
    entry::<pipelines::Increments>(
        "increments",
        "No command, script or block of a deep pipeline runs twice or out of order.",
    ),
    entry::<pipelines::Prefix>("prefix", "What takes effect of a pipeline is a prefix of it."),
    entry::<queues::Queues>(
        "queues",
        "Jobs that are pushed, moved and popped under request ids are delivered once.",
    ),
    entry::<queues::Worker>(
        "worker",
        "Pipelines of scripts and pops on one connection deliver each job once, in order.",
    ),
    entry::<queues::Abandoned>(
        "abandoned",
        "A job that is pushed after its blocked consumer has left stays in the queue.",
    ),
    entry::<sessions::Tracking>(
        "tracking",
        "A client that tracks a key learns of its change, or is disconnected.",
    ),
    entry::<sessions::Users>("users", "A deleted user and a replaced password stop working on every node."),
    entry::<available::Available>("available", "An available namespace keeps every acknowledged key."),
    entry::<available::Entities>(
        "entities",
        "Overlapping quorums over HTTP see the last acknowledged write or deletion.",
    ),
    entry::<past::Past>(
        "past",
        "ASOF shows the constant total of running transfers, and a cursor always the same.",
    ),
    entry::<past::NewHistories>(
        "new-histories",
        "A history that was just started is known to every node, and is kept.",
    ),
    entry::<feed::Feed>(
        "feed",
        "Consumers of CHANGES and of server-sent events miss, repeat and reorder nothing.",
    ),
    WorkloadEntry {
        is_solitary: true,
        ..entry::<flush::FlushAll>(
            "flush-all",
            "FLUSHALL at any node clears a database that was first used just before.",
        )
    },
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Preparing,
    Running,
    /// The actors complete their last steps.
    Stopping,
    Stopped,
    Checking,
    Done,
}

/// Keeps the workloads and the faults in step.
pub(crate) struct Progress {
    phase: Cell<Phase>,
    /// The latest phase for which each workload is ready.
    ready_for: RefCell<BTreeMap<&'static str, Phase>>,
}

impl Progress {
    pub(crate) fn new(workloads: &[&WorkloadEntry]) -> Progress {
        let ready_for = workloads.iter().map(|workload| (workload.name, Phase::Preparing)).collect();
        Progress { phase: Cell::new(Phase::Preparing), ready_for: RefCell::new(ready_for) }
    }

    /// Begins a phase as soon as all workloads are ready for it.
    pub(crate) async fn enter(&self, cluster: &Cluster, phase: Phase) {
        let attempt = async || match self.ready_for.borrow().iter().find(|(_, ready_for)| **ready_for < phase)
        {
            Some((name, _)) => Err(format!("{name} still waits for a request to succeed")),
            None => Ok(()),
        };
        cluster.report.until(&format!("the workloads are {phase:?}"), BOUND, POLL_INTERVAL, attempt).await;
        self.phase.set(phase);
    }

    pub(crate) async fn await_phase(&self, cluster: &Cluster, phase: Phase) {
        while self.phase.get() < phase {
            cluster.world.sleep(POLL_INTERVAL).await;
        }
    }

    fn set_ready(&self, name: &'static str, phase: Phase) {
        self.ready_for.borrow_mut().insert(name, phase);
    }
}

async fn run<W: Workload>(cluster: &Cluster, name: &'static str, progress: &Progress) {
    let client = |role: &str| {
        let mut client = Client::new(cluster, &format!("{name}-{role}"), W::NAMESPACE);
        client.workload = name;
        client
    };
    let mut checker = client("check");
    let workload = &W::prepare(&mut checker).await;
    progress.set_ready(name, Phase::Stopping);
    progress.await_phase(cluster, Phase::Running).await;
    let successes = &Cell::new(0);
    all((0..W::ACTORS).map(|actor| async move {
        let mut client = client(&actor.to_string());
        while progress.phase.get() == Phase::Running {
            workload.step(&mut client, actor).await;
            cluster.world.sleep(client.rng.seconds(W::PAUSE[0], W::PAUSE[1])).await;
        }
        successes.update(|sum| sum + client.successes);
    }))
    .await;
    cluster.report.note(&format!("{name}: {} requests have succeeded", successes.get()));
    checker.require(successes.get() > 0, || "no request has succeeded, so nothing was checked".to_owned());
    progress.set_ready(name, Phase::Checking);
    progress.await_phase(cluster, Phase::Checking).await;
    let backups = cluster.backups.borrow().clone();
    for (backup, node) in
        backups.iter().zip(cluster.nodes.iter().filter(|node| node.role.get() == Role::Restored))
    {
        let mut reader = client(&backup.path);
        reader.only_node = Some(node);
        workload.check_backup(&mut reader, backup).await;
    }
    workload.check(&mut checker).await;
    progress.set_ready(name, Phase::Done);
}
