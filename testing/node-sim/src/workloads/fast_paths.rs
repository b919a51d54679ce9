//! Requests that look fit for a fast path, in the situations in which they must not take it.
//!
//! Each case uses a new key, and ends without a verdict, as `None`, if a fault makes one of its requests fail.

use super::sessions::open_with;
use super::workload::{Workload, database_with_groups};
use crate::clients::http::TIMEOUT;
use crate::clients::resp::Reply;
use crate::clients::{Client, run_of_sets, transaction, words};
use crate::dice::Dice;
use std::time::Duration;

/// Events and a history rule out fast paths in their whole namespace, so each has a database of its own.
const WITH_EVENTS: &str = "11";
const WITH_HISTORY: &str = "12";

const LIFETIME: Duration = Duration::from_millis(60);

pub(super) struct FastPaths {
    database: &'static str,
}

async fn other_type(client: &mut Client<'_>, key: &str) -> Option<()> {
    client.succeed(&[words!["RPUSH", key, "element"]]).await?;
    let replies = client.attempt(&[words!["GET", key]]).await?;
    client.require(replies[0].is_error(), || format!("GET of the list {key} returned {replies:?}"));
    Some(())
}

async fn other_command(client: &mut Client<'_>, key: &str) -> Option<()> {
    client.succeed(&[words!["SET", key, "value"]]).await?;
    for node in client.cluster.members() {
        let replies = client.attempt_at(node, &[words!["GET", key], words!["STRLEN", key]]).await?;
        let is_valid = replies == ["value".into(), 5.into()] || replies.iter().any(Reply::is_error);
        client.require(is_valid, || format!("GET and STRLEN returned {replies:?}"));
    }
    Some(())
}

async fn request_id(client: &mut Client<'_>, key: &str) -> Option<()> {
    let start = client.now();
    let request = [vec![words!["CLIENT", "REQUESTID", key]], run_of_sets(key, "first")].concat();
    client.succeed(&request).await?;
    client.succeed(&[words!["SET", key, "second"]]).await?;
    client.succeed(&request).await?;

    let replies = client.succeed(&[words!["GET", key]]).await?;
    let may_forget = start <= client.cluster.expectations.resharding_until.get();
    client.require(replies == ["second".into()] || may_forget, || {
        format!("a repeated request has set {key} to {replies:?}")
    });
    Some(())
}

/// Once a key has been seen expired, the time of its group is past its deadline, whatever the leader's clock says.
async fn expiry(client: &mut Client<'_>, key: &str) -> Option<()> {
    let start = client.now();
    let lifetime = LIFETIME.as_millis();
    let replies =
        client.succeed(&[words!["SET", key, "value", "PX", lifetime], words!["PEXPIRETIME", key]]).await?;
    let deadline = replies[1].number()?;
    if client.rng.chance(0.3) {
        client.sleep(LIFETIME).await;
    }

    // A transaction across groups takes the latest of their clocks.
    let others = ["a", "b", "c", "d"].iter().flat_map(|tag| words![format!("fast-paths:{{{tag}}}"), 1]);
    let write = words!["MSET"].into_iter().chain(others).collect();
    let replies = client.succeed(&transaction([("0", words!["EXISTS", key]), ("0", write)])).await?;
    if *replies.last()?.item(0) != 0.into() {
        return None;
    }

    let cluster = client.cluster;
    let had_wrong_clock = || start < cluster.expectations.wrong_clock_until.get();
    for node in cluster.members() {
        let replies = client.attempt_at(node, &[words!["GET", key]]).await?;
        client.require(replies[0].text().is_none() || had_wrong_clock(), || {
            format!("{key} has reappeared after its expiry")
        });
    }

    let hour_ms = 3_600_000;
    let mut run = run_of_sets(key, "value");
    run[0].extend(words!["PX", hour_ms]);
    client.succeed(&run).await?;
    let written_at = client.succeed(&[words!["PEXPIRETIME", key]]).await?[0].number()? - hour_ms;
    client.require(written_at >= deadline || had_wrong_clock(), || {
        format!("{key} expired at {deadline}, but was then written at {written_at}")
    });
    Some(())
}

async fn events(client: &mut Client<'_>, key: &str) -> Option<()> {
    WITH_EVENTS.clone_into(&mut client.namespace);
    let start = client.now();
    let node = client.any_node();
    let channel = format!("__keyspace@{WITH_EVENTS}__:{key}");
    let mut subscriber = open_with(client, node, &[words!["SUBSCRIBE", channel]]).await?;

    for (request, event) in [(vec![words!["GET", key]], "keymiss"), (run_of_sets(key, "value"), "set")] {
        if client.attempt_at(node, &request).await?.iter().any(Reply::is_error) {
            return None;
        }

        // A fault may lose a message.
        let cluster = client.cluster;
        if !cluster.expectations.is_calm_since(start) {
            return None;
        }
        let message = cluster.world.timeout(TIMEOUT, subscriber.read()).await.and_then(Result::ok);
        let has_arrived = message.as_ref().is_some_and(|message| message.item(2).text() == Some(event));
        client.require(has_arrived || !cluster.expectations.is_calm_since(start), || {
            format!("{channel} has {message:?} instead of {event}")
        });
    }
    Some(())
}

async fn history(client: &mut Client<'_>, key: &str) -> Option<()> {
    WITH_HISTORY.clone_into(&mut client.namespace);
    client.succeed(&run_of_sets(key, "value")).await?;
    let replies = client.succeed(&[words!["HISTORY", key]]).await?;
    client.require(replies[0].item(0).field("time").number().is_some(), || {
        format!("the history of {key} is {replies:?}")
    });
    Some(())
}

impl Workload for FastPaths {
    const ACTORS: usize = 2;
    const PAUSE: [f64; 2] = [0.0, 0.15];

    async fn prepare(client: &mut Client<'_>) -> FastPaths {
        client.retry(&[words!["NAMESPACE", "SET", WITH_EVENTS, "events", "K$m"]]).await;
        if client.cluster.setup.is_standalone() {
            client.retry(&[words!["NAMESPACE", "SET", WITH_HISTORY, "history", "10d"]]).await;
        }
        FastPaths { database: database_with_groups(client, "14").await }
    }

    async fn step(&self, client: &mut Client<'_>, _: usize) {
        self.database.clone_into(&mut client.namespace);
        client.tolerated = &["WRONGTYPE"];
        let key = client.unique();
        match client.rng.u8(..7) {
            0 => other_type(client, &key).await,
            1 => other_command(client, &key).await,
            2 => request_id(client, &key).await,
            3 => events(client, &key).await,
            // In a cluster the replica records the history, on whichever path the item was built.
            4 if client.cluster.setup.is_standalone() => history(client, &key).await,
            _ => expiry(client, &key).await,
        };
    }

    /// Each step has checked its own key.
    async fn check(&self, _: &mut Client<'_>) {}
}
