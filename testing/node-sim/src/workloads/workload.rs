//! What a workload consists of, and how it runs.

use crate::clients::{Client, words};
use crate::cluster::{Backup, Cluster};
use crate::concurrency::all;
use crate::dice::Dice;
use crate::node::Role;
use crate::progress::{Phase, Progress};
use std::cell::Cell;

/// Most workloads use database 0. Some combine it with this one.
pub(super) const SECOND_DATABASE: &str = "1";

/// Returns database 0, unless that has only one group in a cluster. Then it usually splits `spare` and returns that.
pub(super) async fn database_with_groups(client: &mut Client<'_>, spare: &'static str) -> &'static str {
    let setup = &client.cluster.setup;
    if setup.is_standalone() || setup.groups != "1" || client.rng.chance(0.25) {
        return "0";
    }
    client.retry(&[words!["NAMESPACE", "SET", spare, "groups", 3]]).await;
    spare
}

/// Several clients, and a model of what they may see.
pub(super) trait Workload: Sized {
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

pub(super) async fn run<W: Workload>(cluster: &Cluster, name: &'static str, progress: &Progress) {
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
        while progress.phase() == Phase::Running {
            workload.step(&mut client, actor).await;
            let pause = client.rng.seconds(W::PAUSE[0], W::PAUSE[1]);
            cluster.world.sleep(pause * cluster.setup.pause_factor).await;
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
