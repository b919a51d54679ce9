//! `FLUSHALL` against the first uses of databases.

use super::workload::Workload;
use crate::clients::{Client, words};
use crate::dice::Dice;
use std::cell::Cell;
use std::time::Duration;

const DATABASES: usize = 16;
/// Longer than any pause, so that a request to a paused node is answered when it resumes.
const WAIT_MAX: Duration = Duration::from_secs(30);

pub(super) struct FlushAll {
    /// The number of databases that are in use.
    used: Cell<usize>,
}

impl Workload for FlushAll {
    const ACTORS: usize = 1;
    const PAUSE: [f64; 2] = [0.0, 0.3];

    async fn prepare(_: &mut Client<'_>) -> FlushAll {
        FlushAll { used: Cell::new(1) }
    }

    async fn step(&self, client: &mut Client<'_>, _: usize) {
        let cluster = client.cluster;
        // There are few databases, so a new one is taken only while a node may miss that.
        let lagging = cluster.members().into_iter().find(|node| cluster.expectations.is_impaired(node));
        let database = if lagging.is_some() && self.used.get() < DATABASES {
            self.used.replace(self.used.get() + 1)
        } else {
            client.rng.usize(..self.used.get())
        };
        let key = client.unique();
        client.namespace = database.to_string();
        client.write_once(&[words!["SET", key, 1]]).await;
        let mut flusher = Client::new(cluster, &format!("{key}-flush"), "0");
        flusher.timeout = WAIT_MAX;
        flusher.only_node = lagging.filter(|_| client.rng.chance(0.8));
        if flusher.succeed(&[words!["FLUSHALL"]]).await.is_some() {
            let exists = client.retry(&[words!["EXISTS", key]]).await;
            client.require(exists == 0.into(), || {
                format!("{key} of database {database} has survived FLUSHALL at {}", flusher.node.name)
            });
        }
    }

    /// Each step has checked its own key.
    async fn check(&self, _: &mut Client<'_>) {}
}
