//! A standby in a second cluster, behind a slow link that breaks. Each step changes the roles while faults strike both.

use super::network::{self, Cut};
use super::regions_cluster_load::{ClusterLoad, DATABASES};
use super::regions_load::Load;
use super::targets::Reservation;
use super::{disks, operations, processes, traps};
use crate::checks::health::{await_clean, await_whole};
use crate::clients::resp::{Command, Reply};
use crate::clients::words;
use crate::cluster::{BOUND, Cluster};
use crate::concurrency::all;
use crate::dice::Dice;
use crate::node::{Node, RESP_PORT, Role};
use crate::report::PATH_PREFIX;
use fastrand::Rng;
use futures::future::{OptionFuture, join3, select};
use kvorum_sim_machines::Notice;
use std::cell::Cell;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(400);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Step {
    Follow,
    Switch,
    Disaster,
    FallBehind,
    Reshard,
}

struct Regions<'c> {
    load: Load<'c>,
    /// Is set if the link covers the whole cluster.
    cluster_load: Option<ClusterLoad>,
    primary: Cell<usize>,
}

pub(super) async fn standby(cluster: &Cluster, rng: Rng) {
    link_and_change_roles(cluster, rng, None).await;
}

pub(super) async fn standby_cluster(cluster: &Cluster, rng: Rng) {
    link_and_change_roles(cluster, rng, Some(ClusterLoad::default())).await;
}

async fn link_and_change_roles(cluster: &Cluster, mut rng: Rng, cluster_load: Option<ClusterLoad>) {
    if cluster.is_upgrading.get() {
        operations::upgrade(cluster, rng.fork()).await;
    }
    let other = cluster.other_region(rng.pick(&[1, 3, 3, 3])).expect("the machines can be created");
    let distance = Duration::from_millis(rng.pick(&[1, 20, 20, 120]));
    other.nodes.iter().for_each(|node| node.role.set(Role::Member));
    for node in &other.nodes {
        cluster.nodes.iter().for_each(|far| node.machine.set_distance(&far.machine, distance));
        node.bootstrap.replace(other.peers_flags());
        other.start(node);
    }
    let regions = Regions {
        load: Load::new([cluster, &other], rng.pick(&["9", "shop"])),
        cluster_load,
        primary: Cell::new(rng.usize(..2)),
    };
    select(Box::pin(other.supervise()), Box::pin(regions.run(rng))).await;
}

/// Injects one fault into one cluster.
async fn strike(cluster: &Cluster, mut rng: Rng) {
    let kind = rng.u8(..12);
    let is_alone = cluster.nodes.len() == 1;
    if kind < 4 {
        let is_step = |_: &Node, notice: &Notice| matches!(notice, Notice::Reached(point) if point.starts_with("standby/") || kind == 0 && !point.starts_with(PATH_PREFIX));
        if let Some((node, step)) = traps::await_notice(cluster, rng.usize(1..=3), is_step).await {
            cluster.report.note(&format!("crash {} after {step:?}", node.name));
            processes::switch_off_and_on(cluster, &mut rng, &Reservation::of(&[node])).await;
        }
        return;
    }
    cluster.world.sleep(rng.seconds(0.0, 2.0)).await;
    match kind {
        4 => processes::power_loss(cluster, rng).await,
        5 | 6 => processes::pause(cluster, rng).await,
        7 => disks::slow_sync(cluster, rng).await,
        8 if !is_alone => network::partition(cluster, rng).await,
        9 if !is_alone => network::broken_link(cluster, rng).await,
        10 => processes::stop(cluster, rng).await,
        _ => processes::kill(cluster, rng).await,
    }
}

impl<'c> Regions<'c> {
    fn home(&self) -> &'c Cluster {
        self.load.sides[0]
    }

    async fn run(&self, mut rng: Rng) {
        for side in 0..2 {
            await_whole(self.load.sides[side]).await;
            self.create(side, self.load.namespace, &mut rng).await;
            for database in DATABASES.into_iter().filter(|_| self.cluster_load.is_some()) {
                self.create(side, database, &mut rng).await;
            }
        }

        let steps =
            rng.sample(&[Step::Switch, Step::Switch, Step::Disaster, Step::FallBehind, Step::Reshard], 3);
        for step in [Step::Follow].into_iter().chain(steps) {
            self.home()
                .report
                .note(&format!("step {step:?}, with the primary at side {}", self.primary.get()));
            self.load.doomed.set(match step {
                Step::Follow => Some(1 - self.primary.get()),
                _ => (step == Step::Disaster).then_some(self.primary.get()),
            });
            self.load.is_running.set(true);
            let strikes = all(self.load.sides.map(|side| strike(side, rng.fork())));
            let action = async {
                join3(strikes, self.disturb(rng.fork()), self.take(step, rng.fork())).await;
                self.home().world.sleep(Duration::from_secs(1)).await;
                self.load.is_running.set(false);
            };
            let cluster_load =
                OptionFuture::from(self.cluster_load.as_ref().map(|load| load.run(&self.load)));
            join3(self.load.run(), cluster_load, action).await;

            self.await_role(1 - self.primary.get(), &["standby"], None).await;
            let keeps_ids = matches!(step, Step::Switch | Step::Reshard);
            self.until("a retry is answered", async || {
                self.load.retry_requests(self.primary.get(), keeps_ids).await
            })
            .await;
            self.until("both sides have the same data", async || self.load.compare().await).await;
            if let Some(load) = &self.cluster_load {
                self.until("both clusters are the same", async || load.compare(&self.load).await).await;
            }
        }

        for side in self.load.sides {
            await_whole(side).await;
        }
        await_clean(self.home()).await;
    }

    async fn take(&self, step: Step, mut rng: Rng) {
        let (primary, standby, world) = (self.primary.get(), 1 - self.primary.get(), &self.home().world);
        world.sleep(rng.seconds(0.5, 1.5)).await;
        match step {
            Step::Follow => {
                self.insist(primary, self.load.namespace, self.on_link(words!["ADD", self.url(standby)]))
                    .await;
                self.await_role(
                    standby,
                    &["copying", "standby"],
                    Some((standby, self.on_link(words!["FOLLOW", self.url(primary), "REPLACE"]))),
                )
                .await;
                self.await_role(standby, &["standby"], None).await;
            }
            Step::Switch => {
                self.await_role(standby, &["primary"], Some((primary, self.on_link(words!["SWITCH"])))).await;
            }
            Step::Disaster => {
                let cut = self.cut();
                self.await_role(standby, &["primary"], Some((standby, self.on_link(words!["PROMOTE"]))))
                    .await;
                world.sleep(rng.seconds(0.0, 2.0)).await;
                drop(cut);
                self.await_role(primary, &["standby"], Some((primary, self.on_link(words!["REJOIN"])))).await;
            }
            Step::FallBehind => self.fall_behind(primary).await,
            Step::Reshard => self.reshard(primary, &mut rng).await,
        }
        if matches!(step, Step::Switch | Step::Disaster) {
            self.primary.set(standby);
        }
    }

    /// Returns the command that applies a subcommand of `STANDBY` to the link between the regions.
    fn on_link(&self, subcommand: Command) -> Command {
        let mut command = words!["STANDBY"];
        if self.cluster_load.is_some() {
            command.extend(words!["CLUSTER"]);
        }
        command.into_iter().chain(subcommand).collect()
    }

    /// Cuts the link until the history has outgrown its size.
    async fn fall_behind(&self, primary: usize) {
        let name = self.load.namespace;
        let _cut = self.cut();
        self.insist(primary, "0", words!["NAMESPACE", "SET", name, "history-size", "1MiB"]).await;
        for _ in 0..4 {
            self.insist(
                primary,
                name,
                words!["EVAL", "redis.call('SET', KEYS[1], string.rep('x', 500000))", 1, "filler"],
            )
            .await;
        }

        self.home().world.sleep(Duration::from_secs(9)).await;
        self.insist(primary, "0", words!["NAMESPACE", "SET", name, "history-size", "off"]).await;
    }

    async fn reshard(&self, side: usize, rng: &mut Rng) {
        let name = self.load.namespace;
        self.create(side, "larger", rng).await;
        self.insist(side, name, words!["STANDBY", "ADD", "larger"]).await;
        self.insist(side, "larger", words!["STANDBY", "FOLLOW", name]).await;
        let before = self
            .insist(side, name, words!["CHANGES", "$"])
            .await
            .item(0)
            .text()
            .unwrap_or_default()
            .to_owned();
        let has_switched = async || {
            // A cursor belongs to one namespace, so the replacement refuses it.
            if self
                .ask(side, name, words!["CHANGES", before, "COUNT", 1])
                .await
                .is_err_and(|error| error.contains("HISTORYGONE"))
            {
                return Ok(());
            }
            Err(format!("{:?}", self.ask(side, name, words!["STANDBY", "SWITCH", "larger"]).await))
        };
        self.until("the namespace has been replaced", has_switched).await;
        self.await_role(side, &["primary"], None).await;
        for (command, absent) in [
            (
                words!["STANDBY", "REMOVE", "larger"],
                if self.cluster_load.is_some() { "as a whole" } else { "name one of" },
            ),
            (words!["NAMESPACE", "DROP", "larger"], "no namespace"),
        ] {
            self.insist_unless(side, name, command, absent).await;
        }
    }

    /// Breaks the link between the clusters for a moment, or regroups the namespace in one of them.
    async fn disturb(&self, mut rng: Rng) {
        self.home().world.sleep(rng.seconds(0.3, 2.5)).await;
        if rng.bool() {
            let _cut = self.cut();
            self.home().world.sleep(rng.seconds(0.1, 4.0)).await;
            let [ours, theirs] = self.load.sides.map(|side| rng.sample(&side.members(), 2));
            ours.iter()
                .for_each(|node| theirs.iter().for_each(|far| node.machine.reset_connections(&far.machine)));
        } else {
            _ = self
                .ask(
                    rng.usize(..2),
                    "0",
                    words!["NAMESPACE", "SET", self.load.namespace, "groups", rng.usize(1..=3)],
                )
                .await;
        }
    }

    fn cut(&self) -> [Cut<'c>; 2] {
        self.home().report.note("cut the link between the clusters");
        Cut::between(&self.load.sides[0].members(), &self.load.sides[1].members())
    }

    fn url(&self, side: usize) -> String {
        let nodes =
            self.load.sides[side].members().into_iter().map(|node| node.address(RESP_PORT).to_string());
        let namespace = if self.cluster_load.is_some() { "" } else { self.load.namespace };
        format!("redis://{}/{namespace}", Vec::from_iter(nodes).join(","))
    }

    async fn create(&self, side: usize, name: &str, rng: &mut Rng) {
        if name.parse::<u16>().is_ok() {
            self.insist(side, "0", words!["NAMESPACE", "DROP", name]).await;
        }
        let mut command =
            words!["NAMESPACE", "CREATE", name, "shards", rng.usize(3..7), "groups", rng.usize(1..=3)];
        // The model allows no loss, but a single node with `--durability written` loses writes in a power failure.
        if self.load.sides[side].nodes.len() == 1 || self.cluster_load.is_some() {
            command.extend(words!["durability", "synced"]);
        }
        self.insist_unless(side, "0", command, "already").await;
    }

    async fn ask(&self, side: usize, namespace: &str, command: Command) -> Result<Reply, String> {
        let mut client = self.load.client(side, "operator");
        (client.namespace, client.tolerated) = (namespace.to_owned(), &[""]);
        let reply =
            client.attempt(std::slice::from_ref(&command)).await.and_then(|mut replies| replies.pop());
        let text = format!("{command:?} at {}: {reply:?}", client.node.name);
        self.home().report.note(&text);
        reply.filter(|reply| !reply.is_error()).ok_or(text)
    }

    async fn until<T>(&self, goal: &str, attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
        self.home().report.until(goal, BOUND, RETRY_PAUSE, attempt).await
    }

    async fn insist(&self, side: usize, namespace: &str, command: Command) -> Reply {
        self.until("a command succeeds", async || self.ask(side, namespace, command.clone()).await).await
    }

    /// Repeats a command until it succeeds, or its error says that an earlier attempt has.
    async fn insist_unless(&self, side: usize, namespace: &str, command: Command, done: &str) {
        let attempt = async || {
            self.ask(side, namespace, command.clone())
                .await
                .err()
                .filter(|error| !error.contains(done))
                .map_or(Ok(()), Err)
        };
        self.until("a command succeeds", attempt).await;
    }

    /// Waits for one of `roles` at a side, and meanwhile repeats a command at a side.
    async fn await_role(&self, side: usize, roles: &[&str], command: Option<(usize, Command)>) {
        let attempt = async || {
            let status = self.ask(side, self.load.namespace, words!["STANDBY", "STATUS"]).await?;
            if roles.contains(&status.field("role").text().unwrap_or_default()) {
                return Ok(());
            }
            if let Some((at, command)) = command.clone() {
                self.ask(at, self.load.namespace, command).await?;
            }
            Err(format!("{status:?}"))
        };
        self.until(&format!("side {side} has a role of {roles:?}"), attempt).await;
    }
}
