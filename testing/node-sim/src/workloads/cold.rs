//! Strings that are only on disk. Each is used once, because it is cached afterwards.

use super::workload::Workload;
use crate::clients::{Client, run_of_sets, words};
use crate::dice::Dice;
use crate::faults::ballast::{flush, random_text};
use futures::future::join;
use std::cell::{Cell, RefCell};
use std::time::Duration;

const KEYS: usize = 150;
/// Few values of this size share a block of a table.
const VALUE_BYTES: usize = 3_000;

/// The keys that have not been used yet, with their values.
pub(super) struct Cold(RefCell<Vec<(String, String)>>);

/// Overwrites a key while `APPEND` waits for its old value. In either order, the old value is gone afterwards.
async fn overwrite_during_read(client: &mut Client<'_>, key: &str) -> Option<()> {
    let mut other = client.companion();
    other.only_node = Some(other.any_node());
    other.succeed(&[words!["PING"]]).await?;

    let is_waiting = Cell::new(true);
    let append = async {
        client.attempt(&[words!["APPEND", key, "+"]]).await;
        is_waiting.set(false);
    };
    let overwrite = async {
        let delay = other.rng.seconds(0.0, 0.0005);
        other.sleep(delay).await;
        other.succeed(&run_of_sets(key, "new")).await?;

        // As long as the new value is in memory, it hides the one from the disk anyway.
        other.sleep(Duration::from_millis(30)).await;
        if is_waiting.get() && other.cluster.setup.is_standalone() {
            other.tolerated = &["ERR"];
            flush(&mut other).await;
        }
        Some(())
    };
    let ((), overwritten) = join(append, overwrite).await;
    overwritten?;

    let replies = client.succeed(&[words!["GET", key]]).await?;
    client.require(matches!(replies[0].text(), Some("new" | "new+")), || format!("the SET of {key} is lost"));
    Some(())
}

impl Workload for Cold {
    const ACTORS: usize = 1;
    const PAUSE: [f64; 2] = [0.0, 0.15];

    async fn prepare(client: &mut Client<'_>) -> Cold {
        let entries: Vec<_> = (0..KEYS)
            .map(|number| (format!("cold:{number}"), random_text(&mut client.rng, VALUE_BYTES)))
            .collect();
        for entries in entries.chunks(50) {
            client.retry(&Vec::from_iter(entries.iter().map(|(key, value)| words!["SET", key, value]))).await;
        }
        flush(client).await;
        Cold(RefCell::new(entries))
    }

    async fn step(&self, client: &mut Client<'_>, _: usize) {
        let Some((key, value)) = self.0.borrow_mut().pop() else { return };
        if client.rng.chance(0.7) {
            overwrite_during_read(client, &key).await;
        } else {
            let reply = client.retry(&[words!["GET", key]]).await;
            client.require(reply == value.into(), || format!("GET {key} returned {reply:?}"));
        }
    }

    /// Each step has checked its own key.
    async fn check(&self, _: &mut Client<'_>) {}
}
