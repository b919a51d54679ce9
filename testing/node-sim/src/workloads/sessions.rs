//! The workloads for state that nodes keep about their clients.

use super::workload::Workload;
use crate::clients::http::TIMEOUT;
use crate::clients::resp::{Command, Connection, Reply};
use crate::clients::{Client, words};
use crate::dice::Dice;
use crate::node::{Node, RESP_PORT};
use std::cell::RefCell;
use std::time::Duration;

/// Longer than any pause or partition.
const INVALIDATION_MAX: Duration = Duration::from_secs(60);
/// The time within which all nodes of a whole cluster have a change of the users.
const PROPAGATION_MAX: Duration = Duration::from_secs(1);
/// The time after which a node that is cut off refuses the users that it may no longer know.
pub(crate) const REVOCATION_MAX: Duration = Duration::from_secs(20);

pub(crate) const PASSWORD: &str = "a password that is long enough to cause no warning";

/// Opens a connection and sends a pipeline. Returns the connection unless anything fails.
pub(super) async fn open_with(client: &Client<'_>, node: &Node, commands: &[Command]) -> Option<Connection> {
    let world = &client.cluster.world;
    let opening = async {
        let mut connection = Connection::open(world, node.address(RESP_PORT)).await.ok()?;
        let replies = connection.pipeline(commands).await.ok()?;
        replies.iter().all(|reply| !matches!(reply, Reply::Error(_) | Reply::Push(_))).then_some(connection)
    };
    world.timeout(TIMEOUT, opening).await?
}

pub(super) struct Tracking;

impl Workload for Tracking {
    const ACTORS: usize = 3;
    const PAUSE: [f64; 2] = [0.05, 0.3];

    async fn prepare(_: &mut Client<'_>) -> Tracking {
        Tracking
    }

    async fn step(&self, client: &mut Client<'_>, _: usize) {
        let (key, node, delay) = (client.unique(), client.any_node(), client.rng.seconds(0.0, 1.0));
        let commands = [words!["HELLO", 3], words!["CLIENT", "TRACKING", "ON"], words!["GET", key]];
        let Some(mut reader) = open_with(client, node, &commands).await else { return };
        // Faults get a chance to strike between the read and the write.
        client.sleep(delay).await;
        client.write_once(&[words!["SET", key, "new"]]).await;
        // Like a real client it sends pings, by which it learns that a machine has lost its power.
        let message = client.cluster.world.timeout(INVALIDATION_MAX, async {
            loop {
                match client.cluster.world.timeout(Duration::from_secs(2), reader.read()).await {
                    Some(Ok(Reply::Text(_) | Reply::Error(_))) => {}
                    Some(message) => return message,
                    None => reader.send(&[words!["PING"]]).await?,
                }
            }
        });
        let invalidations = [Reply::from_iter([key.as_str()]), Reply::Nil]
            .map(|keys| Reply::Push(vec!["invalidate".into(), keys]));
        // A client discards its cache when its connection breaks.
        let message = message.await;
        let is_valid =
            message.as_ref().is_some_and(|message| message.iter().all(|push| invalidations.contains(push)));
        client.require(is_valid, || {
            format!("{} has sent {message:?} instead of an invalidation of {key}", node.name)
        });
    }

    /// Each step has checked its own key.
    async fn check(&self, _: &mut Client<'_>) {}
}

/// A password that has stopped being valid.
#[derive(Debug, Clone)]
struct Revocation {
    user: String,
    acknowledged: Duration,
}

pub(super) struct Users(RefCell<Vec<Revocation>>);

impl Users {
    async fn create_and_revoke(&self, client: &mut Client<'_>) {
        let (user, lifetime) = (client.unique(), client.rng.seconds(0.0, 1.0));
        let start = client.now();
        // The creation is not retried, because a delayed attempt could legally undo the revocation.
        if client
            .succeed(&[words!["ACL", "SETUSER", user, "on", format!(">{PASSWORD}"), "~*", "+@all"]])
            .await
            .is_none()
        {
            return;
        }
        client.sleep(PROPAGATION_MAX).await;
        let node = client.any_node();
        let is_served = is_served(client, node, &user).await;
        let is_calm = client.cluster.expectations.is_calm_since(start);
        client.require(is_served || !is_calm, || format!("{} refuses the new user {user}", node.name));
        client.sleep(lifetime).await;
        let revocations = [
            words!["ACL", "DELUSER", user],
            words!["ACL", "SETUSER", user, "resetpass", format!(">another {PASSWORD}")],
        ];
        let revocation = client.rng.pick(&revocations);
        client.retry(&[revocation]).await;
        self.0.borrow_mut().push(Revocation { user, acknowledged: client.now() });
    }

    /// Tries the last `count` passwords that a node must refuse by now.
    async fn probe(&self, client: &Client<'_>, node: &Node, count: usize) {
        let expectations = &client.cluster.expectations;
        let start = client.now();
        let is_due = |each: &&Revocation| {
            let is_calm = expectations.is_calm_since(each.acknowledged);
            each.acknowledged + if is_calm { PROPAGATION_MAX } else { REVOCATION_MAX } < start
        };
        let due: Vec<_> = self.0.borrow().iter().rev().filter(is_due).take(count).cloned().collect();
        for revocation in due {
            let is_served = is_served(client, node, &revocation.user).await;
            client.require(!is_served, || {
                format!("{} has accepted the password after {revocation:?}", node.name)
            });
        }
    }
}

pub(crate) async fn is_served(client: &Client<'_>, node: &Node, user: &str) -> bool {
    open_with(client, node, &[words!["AUTH", user, PASSWORD], words!["GET", "users:probe"]]).await.is_some()
}

impl Workload for Users {
    const ACTORS: usize = 2;
    const PAUSE: [f64; 2] = [0.3, 0.8];

    async fn prepare(_: &mut Client<'_>) -> Users {
        Users(RefCell::default())
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        if actor == 0 {
            return self.create_and_revoke(client).await;
        }
        let node = client.any_node();
        self.probe(client, node, 2).await;
    }

    async fn check(&self, client: &mut Client<'_>) {
        for node in client.cluster.members() {
            for Revocation { user, .. } in self.0.clone().take() {
                client.require(!is_served(client, node, &user).await, || {
                    format!("{} still accepts {user}", node.name)
                });
            }
        }
    }
}
