//! Moves whole collections between keys and databases.

use super::workload::{SECOND_DATABASE, Workload};
use crate::clients::resp::{Command, Reply};
use crate::clients::{Client, words};
use crate::cluster::Backup;
use crate::dice::Dice;
use crate::report::brief;
use std::cell::Cell;

/// These lie on both sides of the limit of the packed encodings.
const SIZES: [usize; 2] = [3, 200];
const DATABASES: [&str; 2] = ["0", SECOND_DATABASE];
const NAMES: usize = 3;
const MOVERS: usize = 2;

/// A database and a name, by their indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Place {
    database: usize,
    name: usize,
}

struct Collection {
    kind: &'static str,
    elements: Vec<String>,
    place: Cell<Place>,
}

impl Collection {
    fn key(&self, name: usize) -> String {
        format!("moves:{}:{}:{name}", self.kind, self.elements.len())
    }

    fn create(&self) -> Command {
        let elements = self.elements.iter().cloned();
        match self.kind {
            "zset" => {
                [words!["ZADD", self.key(0)], elements.flat_map(|element| words![1, element]).collect()]
                    .concat()
            }
            kind => [words![if kind == "set" { "SADD" } else { "RPUSH" }, self.key(0)], elements.collect()]
                .concat(),
        }
    }

    fn read(&self, name: usize) -> Command {
        match self.kind {
            "set" => words!["SMEMBERS", self.key(name)],
            kind => words![if kind == "zset" { "ZRANGE" } else { "LRANGE" }, self.key(name), 0, -1],
        }
    }

    fn store(&self, source: &str, target: &str) -> Command {
        let all = (0..NAMES).map(|name| self.key(name)).collect();
        match self.kind {
            "list" => words!["SORT", source, "ALPHA", "STORE", target],
            "set" => [words!["SUNIONSTORE", target], all].concat(),
            _ => [words!["ZUNIONSTORE", target, NAMES], all].concat(),
        }
    }

    async fn relocate(&self, client: &mut Client<'_>) {
        let from = self.place.get();
        let mut to = Place { name: (from.name + client.rng.usize(1..NAMES)) % NAMES, ..from };
        let (source, target) = (self.key(from.name), self.key(to.name));
        let replacing = |copy: Command| vec![words!["MULTI"], copy, words!["DEL", source], words!["EXEC"]];
        let (commands, expected) = match client.rng.u8(..4) {
            0 => (vec![words!["RENAME", source, target]], "OK".into()),
            1 => {
                to = Place { database: 1 - from.database, ..from };
                (vec![words!["MOVE", source, DATABASES[to.database]]], 1.into())
            }
            2 => (replacing(words!["COPY", source, target]), Reply::from_iter([1, 1])),
            _ => (replacing(self.store(&source, &target)), Reply::from_iter([self.elements.len(), 1])),
        };
        DATABASES[from.database].clone_into(&mut client.namespace);
        let reply = client.write_once(&commands).await;
        client.require(reply == expected, || {
            format!("{commands:?} returned {reply:?} instead of {expected:?}")
        });
        self.place.set(to);
    }

    /// Returns the place of the collection, after checking that there is exactly one complete copy.
    async fn locate(&self, client: &mut Client<'_>) -> Option<Place> {
        let places: Vec<_> =
            (0..2).flat_map(|database| (0..NAMES).map(move |name| Place { database, name })).collect();
        let reads = places.iter().map(|place| (DATABASES[place.database], self.read(place.name))).collect();
        let results = client.read_atomically(reads).await;
        let mut found: Vec<_> = places.into_iter().zip(results.iter().map(Reply::texts)).collect();
        found.retain(|(_, elements)| !elements.is_empty());
        found.iter_mut().filter(|_| self.kind == "set").for_each(|(_, elements)| elements.sort());
        let is_complete = matches!(&found[..], [(_, elements)] if *elements == self.elements);
        client.require(is_complete, || format!("{} is at {}", self.key(0), brief(&found)));
        found.first().map(|(place, _)| *place)
    }
}

pub(super) struct Moves {
    collections: Vec<Collection>,
    /// The index of the one that has begun to move last.
    moving: Cell<usize>,
}

impl Workload for Moves {
    /// Each collection has one mover, and the last actor observes them all.
    const ACTORS: usize = MOVERS + 1;
    const PAUSE: [f64; 2] = [0.0, 0.5];

    async fn prepare(client: &mut Client<'_>) -> Moves {
        let mut collections = Vec::new();
        for (size, kind) in
            SIZES.into_iter().flat_map(|size| ["list", "set", "zset"].map(|kind| (size, kind)))
        {
            let elements = (0..size).map(|number| format!("{kind}{number:04}")).collect();
            let collection = Collection { kind, elements, place: Cell::new(Place { database: 0, name: 0 }) };
            client.write_once(&[collection.create()]).await;
            collections.push(collection);
        }
        Moves { collections, moving: Cell::new(0) }
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        if actor == MOVERS {
            self.collections[self.moving.get()].locate(client).await;
            return;
        }
        self.moving.set(client.rng.pick(&Vec::from_iter((actor..self.collections.len()).step_by(MOVERS))));
        self.collections[self.moving.get()].relocate(client).await;
    }

    async fn check_backup(&self, client: &mut Client<'_>, _: &Backup) {
        for collection in &self.collections {
            collection.locate(client).await;
        }
    }

    async fn check(&self, client: &mut Client<'_>) {
        for collection in &self.collections {
            let place = collection.locate(client).await;
            client.require(place == Some(collection.place.get()), || {
                format!("{} ends at {place:?}", collection.key(0))
            });
        }
    }
}
