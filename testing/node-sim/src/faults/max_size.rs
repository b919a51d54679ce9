//! Lets the workloads of database 0 run into its `max-size`.

use super::ballast::{self, MAX_SIZE};
use crate::clients::{Client, words};
use crate::cluster::Cluster;
use crate::dice::Dice;
use fastrand::Rng;
use std::time::Duration;

/// The time within which all nodes of a whole cluster apply a setting.
const PROPAGATION_MAX: Duration = Duration::from_millis(500);

pub(super) async fn reach_limit(cluster: &Cluster, mut rng: Rng) {
    let mut client = Client::new(cluster, &format!("max-size-{}", rng.u32(..)), "0");
    let keys = ballast::exceed_max_size(&mut client).await;

    let expectations = &cluster.expectations;
    let _impaired = expectations.impair(&cluster.members());
    expectations.full_database_until.set(Duration::MAX);
    client.retry(&[words!["NAMESPACE", "SET", 0, "max-size", MAX_SIZE]]).await;
    // The nodes measure a namespace once a second.
    cluster.world.sleep(rng.seconds(2.0, 3.5)).await;

    client.retry(&[[words!["DEL"], keys].concat()]).await;
    client.retry(&[words!["NAMESPACE", "SET", 0, "max-size", "off"]]).await;
    cluster.world.sleep(PROPAGATION_MAX).await;
    expectations.full_database_until.set(cluster.world.now());
}
