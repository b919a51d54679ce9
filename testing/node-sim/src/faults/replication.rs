//! Changes the replication factor of an available namespace, whose keys must stay readable.

use crate::checks::health::rows;
use crate::clients::http;
use crate::clients::resp::{Command, Reply};
use crate::clients::{Client, words};
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use crate::node::HTTP_PORT;
use fastrand::Rng;
use futures::future::join;
use std::cell::Cell;
use std::time::Duration;

const DONE: &[&str] = &["ERR namespace replication-", "ERR there is no namespace"];
const RESTING_KEYS: usize = 100;
const SAMPLE_KEYS: usize = 10;
const STEP_PAUSE: Duration = Duration::from_millis(100);
const VERIFY_PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn change(cluster: &Cluster, mut rng: Rng) {
    if cluster.is_upgrading.get() {
        return cluster.report.note_miss("a change of replication needs the newest cluster version");
    }

    let name = format!("replication-{}", rng.u32(..));
    let factors = rng.sample(&[1, 2, 3], 3);
    let mut operator = Client::new(cluster, &format!("{name}-operator"), "0");
    operator.tolerated = DONE;
    let settings = words!["mode", "available", "durability", "synced", "replication", factors[0]];
    change_once(&mut operator, [words!["NAMESPACE", "CREATE", name], settings].concat()).await;

    let mut client = Client::new(cluster, &name, &name);
    client.workload = "replication";
    // With few replicas, one killed node is enough for an unknown outcome.
    client.tolerated = &["UNKNOWN"];
    let mut keys: Vec<_> = (0..RESTING_KEYS).map(|number| format!("resting:{number}")).collect();
    client.retry(&Vec::from_iter(keys.iter().map(|key| words!["SET", key, key]))).await;

    let is_changing = Cell::new(true);
    let changes = async {
        // The second change may begin before the first has ended.
        for factor in &factors[1..] {
            cluster.report.note(&format!("replication {factor} for the namespace {name}"));
            operator.retry(&[words!["NAMESPACE", "SET", name, "replication", factor]]).await;
            cluster.world.sleep(rng.seconds(0.0, 6.0)).await;
        }
        await_copies(cluster, &name).await;
        is_changing.set(false);
    };
    join(changes, write_and_read(&mut client, &mut keys, &is_changing)).await;

    let values = client.retry_all(&Vec::from_iter(keys.iter().map(|key| words!["GET", key]))).await;
    require_values(&client, &keys, &values);
    // The next fault may destroy a disk, which a single replica would not survive.
    change_once(&mut operator, words!["NAMESPACE", "DROP", name]).await;
}

/// Repeats a change of the namespaces until it has taken effect. An attempt with an unknown outcome may have made it, and
/// the next one then fails with an error that begins with `DONE`.
async fn change_once(client: &mut Client<'_>, command: Command) {
    let is_done = |error: &&str| DONE.iter().any(|start| error.starts_with(start));
    let commands = [command];
    while !client.attempt(&commands).await.is_some_and(|replies| replies[0].errors().iter().all(is_done)) {
        client.sleep(STEP_PAUSE).await;
    }
}

async fn write_and_read(client: &mut Client<'_>, keys: &mut Vec<String>, is_changing: &Cell<bool>) {
    while is_changing.get() {
        let key = client.unique();
        if client.succeed(&[words!["SET", key, key]]).await.is_some() {
            keys.push(key);
        }

        let sample: Vec<_> = (0..SAMPLE_KEYS).map(|_| keys[client.rng.usize(..keys.len())].clone()).collect();
        if let Some(values) =
            client.succeed(&Vec::from_iter(sample.iter().map(|key| words!["GET", key]))).await
        {
            require_values(client, &sample, &values);
        }
        client.sleep(STEP_PAUSE).await;
    }
}

/// Each key has itself as its value.
fn require_values(client: &Client<'_>, keys: &[String], values: &[Reply]) {
    for (key, value) in keys.iter().zip(values) {
        client.require(*value == Reply::from(key.clone()), || format!("{key} is {value:?}"));
    }
}

/// Waits until the change has ended. Until then, the shards of the namespace cannot be compared.
async fn await_copies(cluster: &Cluster, name: &str) {
    let attempt = async || {
        let address = cluster.members()[0].address(HTTP_PORT);
        let result =
            http::request(&cluster.world, address, "GET", "/v1/cluster/verify", "", BOUND).await.json()?;
        let mut shards = rows(&result["shards"]).filter(|shard| shard["namespace"] == name);
        shards.find(|shard| shard["equal"].is_null()).map_or(Ok(()), |shard| Err(shard.to_string()))
    };
    cluster.report.until("the change of replication has ended", BOUND, VERIFY_PAUSE, attempt).await;
}
