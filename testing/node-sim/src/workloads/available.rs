//! The workloads for available namespaces.

use super::workload::Workload;
use crate::clients::http::{self, TIMEOUT};
use crate::clients::resp::Reply;
use crate::clients::{Client, words};
use crate::cluster::Backup;
use crate::dice::Dice;
use crate::node::HTTP_PORT;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

const RESTING_KEYS: usize = 600;
const PIPELINE: usize = 100;

/// Each key has itself as its value, padded so that a namespace takes several messages to copy.
fn value_of(key: &str) -> String {
    format!("{key:500}")
}

/// The models allow no loss, but with the nodes' default of `written` a power loss may take the last writes.
async fn require_syncs(client: &mut Client<'_>, namespace: &str) {
    client.retry(&[words!["NAMESPACE", "SET", namespace, "durability", "synced"]]).await;
}

pub(super) struct Available {
    /// Written before the faults and read only after them, so that no read repairs what a node has missed.
    resting: Vec<String>,
    added: RefCell<Vec<(String, Duration)>>,
}

impl Available {
    /// Reads the resting keys, and those that were acknowledged before `time`.
    async fn check_keys(&self, client: &mut Client<'_>, time: Duration) {
        let mut keys = self.resting.clone();
        keys.extend(
            self.added
                .borrow()
                .iter()
                .filter(|(_, acknowledged)| *acknowledged < time)
                .map(|(key, _)| key.clone()),
        );
        for keys in keys.chunks(PIPELINE) {
            let values = client.retry_all(&Vec::from_iter(keys.iter().map(|key| words!["GET", key]))).await;
            let lost: Vec<_> =
                keys.iter().zip(values).filter(|(key, value)| *value != Reply::from(value_of(key))).collect();
            client.require(lost.is_empty(), || {
                format!("{} of {} keys are wrong, such as {:?}", lost.len(), keys.len(), lost[0])
            });
        }
    }
}

impl Workload for Available {
    const ACTORS: usize = 1;
    const PAUSE: [f64; 2] = [0.05, 0.25];
    const NAMESPACE: &str = "available";

    async fn prepare(client: &mut Client<'_>) -> Available {
        let mut creator = Client::new(client.cluster, "available-creator", "0");
        creator.retry(&[words!["NAMESPACE", "CREATE", Self::NAMESPACE, "mode", "available"]]).await;
        require_syncs(client, Self::NAMESPACE).await;
        let resting: Vec<_> = (0..RESTING_KEYS).map(|number| format!("resting:{number}")).collect();
        for keys in resting.chunks(PIPELINE) {
            client.retry(&Vec::from_iter(keys.iter().map(|key| words!["SET", key, value_of(key)]))).await;
        }
        Available { resting, added: RefCell::default() }
    }

    async fn step(&self, client: &mut Client<'_>, _: usize) {
        let key = client.unique();
        if client.succeed(&[words!["SET", key, value_of(&key)]]).await.is_some() {
            self.added.borrow_mut().push((key, client.now()));
        }
    }

    async fn check_backup(&self, client: &mut Client<'_>, backup: &Backup) {
        self.check_keys(client, backup.start).await;
    }

    async fn check(&self, client: &mut Client<'_>) {
        self.check_keys(client, Duration::MAX).await;
    }
}

/// A key with one writer. A value of `None` stands for its absence.
#[derive(Debug, Clone)]
struct Entity {
    key: String,
    /// The values that a read may return.
    possible: BTreeSet<Option<String>>,
    /// The values of writes that may take effect at any later time.
    uncertain: BTreeSet<Option<String>>,
    written: Duration,
}

/// The last write wins by its timestamp, so an earlier one can win over a write within the error of the clocks.
const WRITE_DISTANCE_MIN: Duration = Duration::from_millis(5);

pub(super) struct Entities(Vec<RefCell<Vec<Entity>>>);

/// Returns the status and the body, unless the outcome is unknown.
async fn request(client: &mut Client<'_>, method: &str, key: &str, body: &str) -> Option<(u16, String)> {
    client.node = client.any_node();
    let (cluster, start) = (client.cluster, client.now());
    let quorum = if cluster.setup.is_standalone() { "ack=1&from=1" } else { "ack=2&from=3" };
    let path = format!("/v0/entity?id={key}&{quorum}");
    let response =
        http::request(&cluster.world, client.node.address(HTTP_PORT), method, &path, body, TIMEOUT).await;
    if response.is_success() || response.status == 404 {
        client.successes += 1;
        return Some((response.status, response.body));
    }
    // A cluster that is still growing rejects the quorum.
    let is_refusal =
        [0, 503, 504, 507].contains(&response.status) || response.status == 400 && cluster.setup.grows;
    // Two of three replicas remain if only one node was killed.
    let has_quorum = cluster.expectations.is_decisive_since(start)
        && !cluster.expectations.impaired_since(start).contains(&client.node.number)
        && cluster.members().len() >= 3;
    client.require(is_refusal && !has_quorum, || format!("{method} {key} returned {response}"));
    None
}

impl Entity {
    async fn write(&mut self, client: &mut Client<'_>) {
        let value = client.rng.chance(0.7).then(|| client.unique());
        let method = if value.is_some() { "PUT" } else { "DELETE" };
        let start = client.now();
        if request(client, method, &self.key, value.as_deref().unwrap_or_default()).await.is_none() {
            self.uncertain.insert(value);
            return;
        }
        let expectations = &client.cluster.expectations;
        let exact_since = expectations.wrong_clock_until.get().max(expectations.skewed_clocks_until.get());
        if start > self.written + WRITE_DISTANCE_MIN && self.written > exact_since {
            self.possible.clear();
        }
        self.possible.insert(value);
        self.written = client.now();
    }

    /// Returns whether the read was conclusive.
    async fn verify(&self, client: &mut Client<'_>) -> bool {
        let Some((status, body)) = request(client, "GET", &self.key, "").await else { return false };
        let value = (status != 404).then_some(body);
        client.require(self.possible.contains(&value) || self.uncertain.contains(&value), || {
            format!("{value:?} for {self:?}")
        });
        true
    }
}

impl Workload for Entities {
    const ACTORS: usize = 2;
    const PAUSE: [f64; 2] = [0.01, 0.2];

    async fn prepare(client: &mut Client<'_>) -> Entities {
        require_syncs(client, "entity").await;
        Entities(vec![RefCell::default(); Self::ACTORS])
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        let mut entities = self.0[actor].take();
        if entities.is_empty() || client.rng.chance(0.15) {
            let possible = BTreeSet::from([None]);
            entities.push(Entity {
                key: client.unique(),
                possible,
                uncertain: BTreeSet::new(),
                written: client.now(),
            });
        }
        let index = client.rng.usize(..entities.len());
        if client.rng.bool() {
            entities[index].write(client).await;
        } else {
            entities[index].verify(client).await;
        }
        self.0[actor].replace(entities);
    }

    async fn check(&self, client: &mut Client<'_>) {
        for entity in self.0.iter().flat_map(RefCell::take) {
            while !entity.verify(client).await {
                client.sleep(Duration::from_millis(100)).await;
            }
        }
    }
}
