//! Data that gives a fault something to work on.

use crate::clients::{Client, words};
use crate::cluster::Cluster;
use fastrand::Rng;

/// The size of a value.
pub(super) const VALUE_BYTES: usize = 50_000;

/// Returns text that cannot be compressed, so that files contain it as it is.
pub(crate) fn random_text(rng: &mut Rng, length: usize) -> String {
    (0..length).map(|_| rng.alphanumeric()).collect()
}

/// Returns a client whose violations are reported under the name of a fault.
pub(super) fn client_of<'c>(cluster: &'c Cluster, fault: &'static str) -> Client<'c> {
    let mut client = Client::new(cluster, fault, "0");
    client.workload = fault;
    client
}

/// Writes `bytes` to one shard, with these options of `SET`.
pub(super) async fn write(client: &mut Client<'_>, bytes: usize, options: &[&str]) {
    for key in 0..bytes / VALUE_BYTES {
        let mut command =
            words!["SET", format!("{{ballast}}:{key}"), random_text(&mut client.rng, VALUE_BYTES)];
        command.extend(options.iter().flat_map(|option| words![option]));
        client.retry(&[command]).await;
    }
}

pub(super) async fn delete(client: &mut Client<'_>, bytes: usize) {
    client
        .retry(&Vec::from_iter(
            (0..bytes / VALUE_BYTES).map(|key| words!["DEL", format!("{{ballast}}:{key}")]),
        ))
        .await;
}

/// The lowest `max-size` that a namespace can have.
pub(crate) const MAX_SIZE: &str = "1MiB";

/// Writes more than [`MAX_SIZE`], spread over the shards. Returns the keys.
pub(crate) async fn exceed_max_size(client: &mut Client<'_>) -> Vec<String> {
    let keys: Vec<_> = (0..32).map(|number| format!("ballast:{number}")).collect();
    for keys in keys.chunks(8) {
        let writes = keys.iter().map(|key| words!["SET", key, random_text(&mut client.rng, 40_000)]);
        let writes: Vec<_> = writes.collect();
        client.retry(&writes).await;
    }
    keys
}

/// Flushes the write buffers of all nodes, as a checkpoint does.
pub(crate) async fn flush(client: &mut Client<'_>) {
    for node in client.cluster.members() {
        client.attempt_at(node, &[words!["SAVE"]]).await;
    }
}
