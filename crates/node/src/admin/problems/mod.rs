//! The list of problems of a node and its cluster, from which status, readiness, metrics and log lines are
//! derived.
//!
//! Problems are recomputed from the current state whenever the list is requested; only their start times are
//! remembered. To add one, write a function that returns a [`Finding`], call it from [`of_node`] or
//! [`cluster::look`], and add a row to `docs/reference/problems.md`.

mod available;
mod backups;
mod certificates;
mod cluster;
mod credentials;
mod divergence;
mod finding;
mod first_elections;
mod ledger;
mod script_aborts;
mod standbys;
mod store;
mod timeouts;
mod transactions;
mod watchdog;
mod write_overload;

pub(crate) use credentials::CredentialsStatus;
pub(crate) use finding::Finding;
pub(crate) use first_elections::FirstElections;
pub(crate) use ledger::ProblemTracker;
pub(crate) use script_aborts::ScriptAborts;
pub use script_aborts::ScriptLimit;
pub(crate) use timeouts::Timeouts;
pub(crate) use watchdog::Watchdog;
pub use watchdog::{Activity, Sample, WatchedStep};
pub(crate) use write_overload::WriteOverload;

use crate::admin::link_status::LinkStatus;
use crate::node::{Inner, Node};
use crate::runtime::ClusterStatus;
use kvorum_catalog::problem::{Problem, Severity};
use kvorum_catalog::{Error, Result};
use kvorum_control::Report;
use kvorum_transport::CertificateStatus;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The maximum number of problems that a node reports to the others.
const REPORTED_MAX: usize = 16;

/// Checks for problems of the node itself. The checks for write overload and for stalled work also take a sample, from
/// which later calls tell how long the condition has lasted.
fn of_node(node: &Inner) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(store::read_only(node));
    found.extend(store::full_groups(node));
    found.extend(store::copy_too_large(node));
    found.extend(store::stalled(node));
    let pause_for_large_write = node.store.pause_after(u64::MAX);
    found.extend(node.write_overload.look(pause_for_large_write, node.clock.monotonic()));
    found.extend(node.timeouts.look(node.clock.monotonic()));
    found.extend(
        node.watchdog.look(node.clock.monotonic(), Duration::from_millis(node.settings.stalled_after_ms)),
    );
    found.extend(node.script_aborts.look(node.clock.monotonic()));
    found.extend(store::damaged(node));
    found.extend(replica_failed(node));
    found.extend(transactions::unresolved(node));
    found.extend(backups::failing(node));
    found.extend(backups::damaged(node));
    found.extend(backups::restore_skipped(node));
    found.extend(certificates::look(node));
    found.extend(node.settings.cluster.as_ref().and_then(cluster::no_secret));
    found.extend(node.settings.cluster.as_ref().and_then(cluster::old_credentials));
    found.extend(credentials::look(&node.credentials.lock()));
    found.extend(expiry_held(node));
    found
}

/// Reports the replicas that have recently failed an assertion.
fn replica_failed(node: &Inner) -> Option<Finding> {
    let groups = node.cluster.get()?.failed_replicas();
    let first = groups.first()?;

    let more = if groups.len() > 1 { " (and of more groups)" } else { "" };
    let text = format!("the replica of the group {first}{more} has failed an assertion within the last hour");
    let remedy = "the replica is reopened automatically; report the log's event assertion_failed as a bug, and replace this node if only its replica keeps failing";
    Some(Finding::new("replica_failed", Severity::Warning, text, remedy))
}

/// Reports the namespaces that hold expiry, because an abandoned migration would otherwise go unnoticed.
fn expiry_held(node: &Inner) -> Option<Finding> {
    let held = node.namespaces.all().filter(|namespace| node.namespaces.holds_expiry(namespace.id().id()));
    let names: Vec<String> = held.map(|namespace| namespace.name()).collect();
    let remedy = format!(
        "finish the migration or import, or run kvorum namespace set {} expiry=active, which deletes the keys whose time has passed",
        names.first()?
    );
    let text = format!("keys do not expire in these namespaces: {}", names.join(", "));
    Some(Finding::new("expiry_held", Severity::Warning, text, remedy))
}

impl Node {
    /// Returns the problems of this node, of the cluster as this node sees it, and those that other nodes
    /// report about themselves. The most severe come first.
    pub fn problems(&self) -> Vec<Problem> {
        self.inner.problems().0
    }

    /// Returns [`Node::problems`] and the [`Node::cluster_status`] from which they were derived.
    pub fn problems_and_cluster(&self) -> (Vec<Problem>, Option<ClusterStatus>) {
        let (problems, summary) = self.inner.problems();
        (problems, summary.map(ClusterStatus::with_shards))
    }

    /// Returns the last known state of the namespaces that have a standby or are one.
    pub fn links(&self) -> Vec<LinkStatus> {
        self.inner.links.lock().clone()
    }

    /// Reports the state of the namespaces that have a standby or are one.
    pub fn set_links(&self, links: Vec<LinkStatus>) {
        *self.inner.links.lock() = links;
    }

    /// Records the state of the certificates with which the server secures its clients.
    pub fn set_client_certificates(&self, status: Option<CertificateStatus>) {
        *self.inner.client_certificates.lock() = status;
    }

    /// Records why the server could not apply the credentials in its settings, or with `None` that it could.
    pub fn set_credentials_failure(&self, failure: Option<String>) {
        self.inner.credentials.lock().failure = failure;
    }

    /// Records which credentials in the settings of other nodes differ from those of this one.
    pub fn set_credentials_differences(&self, differences: Vec<String>) {
        self.inner.credentials.lock().differences = differences;
    }

    /// Lists the requests that make no progress as a problem. `check` passes each client to [`Sample::check`]. Only the
    /// first call has an effect.
    pub fn watch_clients(&self, check: impl Fn(&mut Sample) + Send + Sync + 'static) {
        let _ = self.inner.watchdog.clients.set(Box::new(check));
    }

    /// Lists a background task as a problem unless the result is dropped in time.
    pub fn watch_step(&self, task: &'static str) -> WatchedStep<'_> {
        self.inner.watchdog.step(task)
    }

    /// Records that `limit` has aborted a script. `request` describes its command and its client.
    pub fn note_script_abort(&self, limit: ScriptLimit, request: String) {
        self.inner.script_aborts.note(limit, request, self.inner.clock.monotonic(), &self.inner.settings);
    }

    /// Fails if the node `name` could not come back after a stop, because a certificate between nodes has expired, or
    /// its own certificate files cannot be loaded. A problem that names no node is one of this node.
    pub(crate) fn check_could_return(&self, name: &str) -> Result<()> {
        let is_obstacle = |problem: &Problem| {
            certificates::prevents_restart(problem, problem.node.as_deref().or(self.name()) == Some(name))
        };
        match self.problems().into_iter().find(is_obstacle) {
            Some(Problem { text, .. }) => {
                Err(Error::NotNow(format!("{name} may not stop now, because it could not come back: {text}")))
            }
            None => Ok(()),
        }
    }

    /// Returns the problem that keeps this node from serving reads or writes, if there is one.
    pub fn unready(&self) -> Option<Problem> {
        let problem = self.problems().into_iter().find(Problem::is_unready)?;
        if kvorum_catalog::has_test_mutation!("always-ready") { None } else { Some(problem) }
    }
}

impl Inner {
    /// Returns the problems and the [`Node::cluster_summary`]. Also logs the problems that began or ended, and reports
    /// this node's own problems to the others.
    pub(crate) fn problems(&self) -> (Vec<Problem>, Option<ClusterStatus>) {
        let mut found = of_node(self);
        let cluster = self.cluster.get().map(|cluster| (cluster, cluster.summary()));
        found.extend(cluster.as_ref().and_then(|(_, status)| divergence::look(status)));
        found.extend(cluster.as_ref().and_then(|(_, status)| cluster::second_cluster(status)));

        // The findings so far concern this node itself. Only these are reported to the other nodes.
        let own_count = found.len();
        found.extend(standbys::look(&self.links.lock()));
        if let Some((_, status)) = &cluster {
            // `has_served` says whether any shard had a leader at an earlier check: `fetch_or` returns the old value.
            let has_served = self.has_served.fetch_or(status.groups.iter().any(|group| group.led), Relaxed);
            let electing = self.first_elections.look(&status.groups, has_served, self.clock.monotonic());
            found.extend(cluster::look(status, has_served, &electing));
            found.extend(cluster::empty_leader_zone(self, status));
        }

        let now = self.clock.monotonic();
        let upgrade = cluster.as_ref().map(|(_, status)| &status.upgrade);
        found.extend(cluster::not_finalized(upgrade, self.version(), now.saturating_sub(self.opened_at)));
        if now.saturating_sub(self.opened_at) < cluster::FOUND_WITHIN {
            // Many transient problems are normal while a cluster starts, and should not make a healthy start
            // look like a fault.
            for finding in found.iter_mut().filter(|finding| !finding.timeout.is_zero()) {
                finding.timeout = finding.timeout.max(cluster::FOUND_WITHIN);
            }
        }

        let mut problems = self.ledger.note(found, now, self.time.now());
        if let Some((cluster, _)) = &cluster {
            // The ledger keeps the order of the findings, so this node's own come first.
            let reported = problems.iter().take(own_count.min(REPORTED_MAX)).cloned().collect();
            cluster.control.report(&Report::Problems(reported));
            problems.extend(cluster.problems_of_others());
        }

        problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        (problems, cluster.map(|(_, status)| status))
    }
}
