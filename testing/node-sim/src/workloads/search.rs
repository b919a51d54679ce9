//! Searches right after writes. Each client owns some hashes, so it knows the exact result of a search among them. The
//! nodes also compare each result of an index with that of a scan.

use super::workload::Workload;
use crate::clients::{Client, words};
use crate::dice::Dice;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

const OWNERS: usize = 2;
const KEYS_PER_OWNER: usize = 12;
const COLOURS: [&str; 3] = ["red", "green", "blue"];

/// The error of `FT.CREATE` after another client's.
const TOLERATED: &[&str] = &["Index already exists"];

#[derive(Default)]
pub(super) struct Searches {
    has_index: Cell<bool>,
    /// For each owner, the colour of each of its keys.
    colours: [RefCell<BTreeMap<String, &'static str>>; OWNERS],
}

impl Searches {
    /// Returns whether the index exists.
    async fn provide_index(&self, client: &mut Client<'_>) -> bool {
        if self.has_index.get() {
            return true;
        }

        client.tolerated = TOLERATED;
        let definition = "FT.CREATE things PREFIX 1 thing: SCHEMA owner NUMERIC colour TAG text TEXT";
        let replies = client.attempt(&[definition.split(' ').map(str::to_owned).collect()]).await;
        if replies
            .is_some_and(|replies| replies[0].errors().iter().all(|error| error.starts_with(TOLERATED[0])))
        {
            self.has_index.set(true);
        }
        self.has_index.get()
    }

    async fn write(&self, client: &mut Client<'_>, owner: usize) {
        let key = format!("thing:{owner}:{}", client.rng.usize(..KEYS_PER_OWNER));
        if self.colours[owner].borrow().contains_key(&key) && client.rng.chance(0.3) {
            client.write_once(&[words!["DEL", key]]).await;
            self.colours[owner].borrow_mut().remove(&key);
            return;
        }

        let colour = client.rng.pick(&COLOURS);
        let text = format!("{colour} things {}", client.unique());
        client.write_once(&[words!["HSET", key, "owner", owner, "colour", colour, "text", text]]).await;
        self.colours[owner].borrow_mut().insert(key, colour);
    }

    async fn search(&self, client: &mut Client<'_>, owner: usize) {
        let colour = client.rng.pick(&COLOURS);
        let condition =
            if client.rng.bool() { format!("@colour:{{{colour}}}") } else { format!("{colour} thing") };
        let query = format!("@owner:[{owner} {owner}] {condition}");
        let command = words!["FT.SEARCH", "things", query, "NOCONTENT", "LIMIT", 0, KEYS_PER_OWNER];
        let Some(replies) = client.succeed(&[command]).await else { return };

        let mut found: Vec<&str> = replies[0].items().iter().skip(1).filter_map(|key| key.text()).collect();
        found.sort_unstable();
        let colours = self.colours[owner].borrow();
        let expected: Vec<&str> =
            colours.iter().filter(|(_, own)| **own == colour).map(|(key, _)| key.as_str()).collect();

        let is_right = found == expected && replies[0].item(0).number() == Some(expected.len() as i64);
        client.require(is_right, || format!("{query} found {:?} instead of {expected:?}", replies[0]));
    }

    /// Writes a document of no owner that expires soon, as a whole or by one field.
    async fn write_expiring(client: &mut Client<'_>) {
        let key = format!("thing:passing:{}", client.rng.usize(..KEYS_PER_OWNER));
        let ms = client.rng.usize(1..3_000);
        let expiry = if client.rng.bool() {
            words!["PEXPIRE", key, ms]
        } else {
            words!["HPEXPIRE", key, ms, "FIELDS", 1, "text"]
        };
        client.attempt(&[words!["HSET", key, "colour", "red", "text", "red things pass"], expiry]).await;
    }
}

impl Workload for Searches {
    const ACTORS: usize = OWNERS + 1;
    const PAUSE: [f64; 2] = [0.0, 0.4];

    async fn prepare(client: &mut Client<'_>) -> Searches {
        let searches = Searches::default();
        searches.provide_index(client).await;
        searches
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        if actor == OWNERS {
            return Searches::write_expiring(client).await;
        }

        self.write(client, actor).await;
        if self.provide_index(client).await {
            self.search(client, actor).await;
        }
    }

    async fn check(&self, client: &mut Client<'_>) {
        for owner in (0..OWNERS).filter(|_| self.has_index.get()) {
            self.search(client, owner).await;
        }
    }
}
