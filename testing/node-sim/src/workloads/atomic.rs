//! Single commands over many keys.

use super::workload::Workload;
use crate::clients::resp::Reply;
use crate::clients::{Client, words};
use crate::cluster::Backup;
use crate::dice::Dice;

const KEYS: usize = 8;

/// Keys that change together, and are therefore always equal.
pub(super) struct Atomic {
    keys: Vec<String>,
}

impl Workload for Atomic {
    const ACTORS: usize = 3;
    const PAUSE: [f64; 2] = [0.0, 0.25];
    const NAMESPACE: &str = "2";

    async fn prepare(client: &mut Client<'_>) -> Atomic {
        client
            .retry(&[words!["NAMESPACE", "SET", Self::NAMESPACE, "groups", client.cluster.setup.groups]])
            .await;
        Atomic { keys: (0..KEYS).map(|number| format!("atomic:{number}")).collect() }
    }

    async fn step(&self, client: &mut Client<'_>, _: usize) {
        let keys = client.rng.sample(&self.keys, KEYS);
        let counting = match client.rng.u8(..20) {
            0..7 => {
                let (verb, value) = (client.rng.pick(&["MSET", "MSET", "MSETNX"]), client.unique());
                let pairs = keys.into_iter().flat_map(|key| [key, value.clone()]);
                return drop(client.attempt(&[[words![verb], pairs.collect()].concat()]).await);
            }
            7 => return drop(client.attempt(&[words!["FLUSHDB"]]).await),
            8 => vec![words!["MULTI"], words!["DBSIZE"], words!["EXEC"]],
            9..14 => vec![
                [words![client.rng.pick(&["DEL", "UNLINK", "EXISTS", "EXISTS", "TOUCH"])], keys].concat(),
            ],
            _ => return self.check(client).await,
        };
        if let Some(reply) = client.succeed(&counting).await.and_then(|mut replies| replies.pop()) {
            let count = reply.items().first().unwrap_or(&reply);
            client.require([0, KEYS].map(Reply::from).contains(count), || {
                format!("{counting:?} returned {reply:?}")
            });
        }
    }

    async fn check_backup(&self, client: &mut Client<'_>, _: &Backup) {
        self.check(client).await;
    }

    async fn check(&self, client: &mut Client<'_>) {
        let values = client.retry(&[[words!["MGET"], self.keys.clone()].concat()]).await;
        client.require(values.items().iter().all(|value| value == values.item(0)), || {
            format!("MGET returned {values:?}")
        });
    }
}
