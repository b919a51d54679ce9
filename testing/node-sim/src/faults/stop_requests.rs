//! Several nodes request the permission to stop at once. Only one may have it at a time, and each must get it in the end.

use super::processes::shut_down;
use super::targets::{Reservation, hold, targets};
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use crate::node::Node;
use fastrand::Rng;
use futures::future::join_all;
use std::cell::RefCell;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The time after its start in which the others may still take a process for its predecessor.
const NEW_FOR: Duration = Duration::from_secs(5);

/// A permission on which its holder relies.
struct Lease<'c> {
    holder: &'c Node,
    requested_at: Duration,
    length: Duration,
}

impl Lease<'_> {
    /// A restart ends the permission, even if another fault has caused it.
    fn is_in_force(&self, now: Duration) -> bool {
        now < self.requested_at + self.length && self.holder.started_at.get() + NEW_FOR <= self.requested_at
    }
}

pub(super) async fn stop_requests(cluster: &Cluster, mut rng: Rng) {
    cluster.world.sleep(NEW_FOR).await;

    let mut nodes = targets(cluster, &mut rng).await;
    nodes.truncate(rng.usize(2..=3));
    let abandoning = nodes.first().filter(|_| rng.chance(0.15)).map(|node| node.number);

    let leases = RefCell::new(Vec::new());
    let requests = nodes.iter().map(|node| {
        let mut rng = rng.fork();
        let leases = &leases;
        async move {
            let lease = request(cluster, &mut rng, node).await;
            if let Some(lease) = lease {
                record(cluster, leases, lease);
            }

            if abandoning == Some(node.number) {
                cluster.report.reach("stop-requests/abandoned");
            } else if rng.chance(0.2) {
                leases.borrow_mut().retain(|lease| lease.holder.number != node.number);
                cluster.any_node(&mut rng).request("DELETE", &path_of(node)).await;
            } else {
                restart(cluster, &mut rng, node).await;
            }
        }
    });
    join_all(requests).await;
}

fn path_of(node: &Node) -> String {
    format!("/v1/cluster/nodes/{}/stop-permit", node.name)
}

/// Waits for the permission. A node that is just starting gets one without a lease.
async fn request<'c>(cluster: &Cluster, rng: &mut Rng, holder: &'c Node) -> Option<Lease<'c>> {
    let attempt = async || {
        let asked = if rng.chance(0.5) { holder } else { cluster.any_node(rng) };
        let requested_at = cluster.world.now();
        let permission = asked.request("POST", &path_of(holder)).await.json()?;

        let length = permission["lease_seconds"].as_u64().map(Duration::from_secs);
        Ok(length.map(|length| Lease { holder, requested_at, length }))
    };
    let goal = format!("{} gets the permission to stop", holder.name);
    cluster.report.until(&goal, 2 * BOUND, RETRY_PAUSE, attempt).await
}

fn record<'c>(cluster: &Cluster, leases: &RefCell<Vec<Lease<'c>>>, lease: Lease<'c>) {
    let now = cluster.world.now();
    let name = &lease.holder.name;
    cluster.report.note(&format!("{name} has the permission to stop"));
    cluster.report.reach("stop-requests/granted");

    let mut leases = leases.borrow_mut();
    if let Some(other) = leases.iter().find(|other| other.is_in_force(now) && lease.is_in_force(now)) {
        let text = format!("{name} and {} have the permission to stop at once", other.holder.name);
        cluster.report.violation("stop-requests", text);
    }
    leases.push(lease);
}

async fn restart(cluster: &Cluster, rng: &mut Rng, node: &Node) {
    cluster.world.sleep(rng.seconds(0.0, 2.0)).await;
    let reserved = Reservation::wait_for(cluster, node).await;
    if reserved.0.is_empty() {
        return;
    }

    let _impaired = cluster.expectations.impair_by_kill(&[node]);
    shut_down(cluster, node).await;
    hold(cluster, rng, &format!("{} is stopped", node.name)).await;
    cluster.start(node);
}
