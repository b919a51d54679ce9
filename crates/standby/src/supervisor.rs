//! Runs the task that the role of each namespace calls for, while this node is responsible for them.

use crate::address::is_remote;
use crate::observer::observed_addresses;
use crate::site::{Result, Site, subject_of};
use crate::task::Task;
use kvorum_catalog::link::Role;
use kvorum_catalog::tasks::Boxed;
use kvorum_model::Publication;
use kvorum_node::{NamespaceId, NamespaceInfo};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const RESPONSIBILITY_EVERY: Duration = Duration::from_millis(250);
const STATUS_EVERY: Duration = Duration::from_secs(1);
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// How long a switch waits for writes that are in flight.
const DRAIN: Duration = Duration::from_millis(150);

fn id_and_revision(info: &NamespaceInfo) -> (NamespaceId, u64) {
    (info.id, info.settings.link().revision)
}

/// Waits for a change of the namespaces, but for at most `period` if any are linked.
async fn pause(changes: &mut watch::Receiver<()>, linked: &[NamespaceInfo], period: Duration) {
    tokio::select! {
        biased;
        _ = changes.changed() => {}
        () = sleep(period), if !linked.is_empty() => {}
    }
}

impl Site {
    /// Returns a future that runs the tasks of all links and observes their other sides, until it is dropped. Call this
    /// before the node serves clients: it delays the writes to each primary with a standby in another cluster, until the
    /// node has tried to ask whether that standby was promoted.
    pub fn run(self) -> Boxed<'static, ()> {
        let mut confirmations = JoinSet::new();
        for info in self.linked().into_iter().filter(|info| info.settings.link().role == Role::Primary) {
            if let Some(address) =
                info.settings.link().standbys.keys().find(|address| is_remote(address)).cloned()
            {
                let site = self.clone();
                let delay = self.node.delay_writes(info.id);
                confirmations
                    .spawn(async move { Task::new(&site, &info).confirm_role(&address, delay).await });
            }
        }

        Box::pin(async move {
            tokio::join!(self.supervise(), self.observe(), confirmations.join_all());
        })
    }

    fn linked(&self) -> Vec<NamespaceInfo> {
        self.node.namespaces().list().into_iter().filter(|info| info.settings.link().is_active()).collect()
    }

    /// Keeps one task running for each other side of a link, which polls its state, and regularly updates the statuses
    /// that this node reports. Never returns.
    async fn observe(&self) {
        let mut changes = self.node.namespaces().changes();
        let mut last_update = Instant::now();
        // Dropping a set aborts its task.
        let mut observers = BTreeMap::<_, JoinSet<()>>::new();
        loop {
            let linked = self.linked();
            let mut sides = BTreeSet::new();
            let mut running = BTreeMap::new();
            for info in &linked {
                for address in observed_addresses(info.settings.link()).map(str::to_owned) {
                    // A task is reused while its link has the same revision. The others are dropped with the old map.
                    let key = (id_and_revision(info), address.clone());
                    let start =
                        || JoinSet::from_iter([self.clone().observe_side(info.clone(), address.clone())]);
                    running.insert(key.clone(), observers.remove(&key).unwrap_or_else(start));
                    sides.insert((info.id.id(), address));
                }
            }
            observers = running;
            self.observations.retain(|side| sides.contains(side));

            let previous_update = std::mem::replace(&mut last_update, Instant::now());
            self.update_statuses(&linked, previous_update.elapsed()).await;
            pause(&mut changes, &linked, STATUS_EVERY).await;
        }
    }

    /// Keeps one task running for each linked namespace while this node is responsible for the cluster's tasks, and
    /// replaces it when the link changes. Never returns.
    async fn supervise(&self) {
        let mut changes = self.node.namespaces().changes();
        // Dropping a set aborts its task.
        let mut tasks = BTreeMap::<_, JoinSet<()>>::new();
        let mut known = Vec::new();
        loop {
            let linked = self.linked();
            let keys: Vec<_> = linked.iter().map(id_and_revision).collect();
            if keys != known && self.node.pubsub().publishes_writes() {
                // Blocked clients must learn of a new role, and caches of a new copy.
                self.server.notify(Publication::any_written());
            }

            let is_responsible = !linked.is_empty() && self.node.runs_cluster_tasks();
            // A task ends only by a panic, and is then started again.
            tasks.retain(|key, task| is_responsible && keys.contains(key) && task.try_join_next().is_none());
            if is_responsible {
                for info in &linked {
                    tasks
                        .entry(id_and_revision(info))
                        .or_insert_with(|| JoinSet::from_iter([self.clone().run_role(info.clone())]));
                }
            }
            known = keys;
            pause(&mut changes, &linked, RESPONSIBILITY_EVERY).await;
        }
    }

    /// Runs the work of a namespace's role again and again until it is aborted, and reports its errors. The pause grows
    /// while attempts end quickly.
    async fn run_role(self, info: NamespaceInfo) {
        let task = Task::new(&self, &info);
        let mut delay = RETRY_MIN;
        let namespace = &info.name;
        let role = task.link().role.name();
        tracing::info!(event = "standby_role", namespace, "{} has the role {role}", subject_of(&info));

        loop {
            let begun = Instant::now();
            if let Err(error) = Box::pin(task.attempt()).await {
                tracing::debug!("namespace {namespace} ({role}): {error}");
                task.report(Some(&error)).await;
            }

            delay = if begun.elapsed() > RETRY_MAX { RETRY_MIN } else { RETRY_MAX.min(delay * 2) };
            sleep(delay).await;
        }
    }
}

impl Task<'_> {
    /// Runs the work that the namespace's role calls for, once. Does nothing if the link has changed since this task was
    /// created.
    async fn attempt(&self) -> Result<()> {
        // A node that has just started may still have an earlier role in its store.
        if id_and_revision(&self.site.latest(self.info.id).await?) != id_and_revision(self.info) {
            return Ok(());
        }

        match &self.link().role {
            Role::Primary if self.link().covers_cluster => tokio::select! {
                biased;
                result = self.watch() => result,
                result = self.site.keep_histories_of_members(self.info) => result,
            },
            // A primary polls its standbys, and steps down if one has been promoted. That also ends a switch.
            Role::Primary | Role::HandingOver { .. } => self.watch().await,
            Role::Standby { source } => self.follow(source).await,
            Role::Copying { source, seen, has_state } if self.link().covers_cluster => {
                Box::pin(self.copy_cluster(source, *seen, *has_state)).await
            }
            Role::Copying { source, seen, .. } => self.copy(source, *seen).await,
            Role::Installing { source, seen } => Box::pin(self.install_cluster_copy(source, *seen)).await,
            Role::Copy { of } => self.drop_when_abandoned(*of).await,
            Role::Pausing { to, successor } => {
                // New writes wait in this role. Give those in flight time to finish.
                sleep(DRAIN).await;
                self.site
                    .set_role(self.info, Role::HandingOver { to: to.clone(), successor: *successor })
                    .await
            }
            Role::Promoting => self.finish_promotion().await,
            Role::Replacing => self.finish_replacement().await,
            Role::Superseded { by, fork } => self.rejoin_if_unchanged(by, *fork).await,
            Role::Rewinding { source, fork } => self.rewind(source, *fork).await,
        }
    }
}
