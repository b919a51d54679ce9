//! Plain `GET`s at every node, aimed at the moments just before and after a write is acknowledged.
//!
//! One client writes increasing numbers. Readers that only pause at random almost never hit those moments.

use super::workload::{Workload, database_with_groups};
use crate::checks::serializability::Fate;
use crate::clients::{Client, RUN_LENGTH, words};
use crate::dice::Dice;
use futures::channel::oneshot;
use futures::future::join;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

/// The hash tags are in different quarters of the slots.
const KEYS: [&str; 4] = ["strings:{a}", "strings:{b}", "strings:{c}", "strings:{d}"];

const WRITER: usize = 0;
const FOLLOWER_READER: usize = 1;

/// A reader that nothing wakes reads anyway after this time.
const IDLE_MAX: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Wakes readers, and tells them which key to read.
#[derive(Default)]
struct Signal(RefCell<Vec<oneshot::Sender<usize>>>);

impl Signal {
    fn send(&self, key: usize) {
        for reader in self.0.take() {
            _ = reader.send(key);
        }
    }

    async fn receive(&self, client: &mut Client<'_>) -> usize {
        let (sender, receiver) = oneshot::channel();
        self.0.borrow_mut().push(sender);
        match client.cluster.world.timeout(IDLE_MAX, receiver).await {
            Some(Ok(key)) => key,
            _ => client.rng.usize(..KEYS.len()),
        }
    }
}

#[derive(Default)]
pub(super) struct Strings {
    database: &'static str,
    /// The fate of each number that has been sent.
    fates: RefCell<BTreeMap<i64, Fate>>,
    /// For each key, the highest number that has been acknowledged or read.
    floors: [Cell<i64>; KEYS.len()],
    /// Sent during a write, or at its acknowledgement.
    written: Signal,
    /// Sent when a read has seen a write that is not acknowledged yet.
    seen_early: Signal,
}

impl Strings {
    fn next_number(&self) -> i64 {
        let mut fates = self.fates.borrow_mut();
        let number = fates.len() as i64;
        fates.insert(number, Fate::Unknown);
        number
    }

    fn settle(&self, number: i64, fate: Fate, floors: &[Cell<i64>]) {
        self.fates.borrow_mut().insert(number, fate);
        if fate == Fate::Committed {
            floors.iter().for_each(|floor| floor.set(number));
        }
    }

    /// Writes all keys in one transaction. Returns whether that was acknowledged.
    async fn set_all(&self, client: &mut Client<'_>) -> bool {
        let number = self.next_number();
        let pairs = KEYS.iter().flat_map(|key| words![key, number]);
        let replies = client.attempt(&[words!["MSET"].into_iter().chain(pairs).collect()]).await;

        let fate = Fate::of(replies.as_deref());
        self.settle(number, fate, &self.floors);
        fate == Fate::Committed
    }

    /// Writes one key `count` times in a pipeline.
    async fn set(&self, client: &mut Client<'_>, key: usize, count: usize) {
        let numbers: Vec<_> = (0..count).map(|_| self.next_number()).collect();
        let commands: Vec<_> = numbers.iter().map(|number| words!["SET", KEYS[key], number]).collect();
        let replies = client.attempt(&commands).await;

        for (index, number) in numbers.into_iter().enumerate() {
            let fate = Fate::of(replies.as_ref().map(|replies| &replies[index..=index]));
            self.settle(number, fate, &self.floors[key..=key]);
        }
    }

    async fn write(&self, client: &mut Client<'_>) {
        let key = client.rng.usize(..KEYS.len());
        // A standalone node prepares no transactions.
        let first_kind = if client.cluster.setup.is_standalone() { 2 } else { 0 };
        match client.rng.u8(first_kind..4) {
            // Some groups have only prepared a transaction when it is acknowledged.
            0 => _ = self.set_all(client).await,
            1 => {
                self.set_all(client).await;
                self.set(client, key, RUN_LENGTH).await;
            }
            _ => {
                let world = &client.cluster.world;
                let hardware = &client.cluster.setup.hardware;
                let commit_time =
                    hardware.conditions.sync_time + hardware.network.latency + hardware.distance;
                let delay = commit_time.mul_f64(client.rng.f64());
                let wake_readers = async {
                    world.sleep(delay).await;
                    self.written.send(key);
                };
                let count = client.rng.pick(&[1, RUN_LENGTH]);
                join(self.set(client, key, count), wake_readers).await;
            }
        }
        self.written.send(key);

        // The next write would hide a loss.
        let pause = client.rng.seconds(0.0, 0.06) * client.cluster.setup.pause_factor;
        client.sleep(pause).await;
        self.read_until_answered(client, key).await;
    }

    /// Reads keys in one pipeline. Returns whether all reads were answered.
    async fn read(&self, client: &mut Client<'_>, keys: &[usize]) -> bool {
        let floors = self.floors.each_ref().map(Cell::get);
        let commands: Vec<_> = keys.iter().map(|key| words!["GET", KEYS[*key]]).collect();
        let Some(replies) = client.succeed(&commands).await else { return false };

        for (&key, reply) in keys.iter().zip(&replies) {
            let number = reply.number().unwrap_or(-1);
            let fate = self.fates.borrow().get(&number).copied();
            // A write with an unknown outcome may take effect at any later time.
            let is_valid =
                fate == Some(Fate::Unknown) || fate == Some(Fate::Committed) && number >= floors[key];
            client.require(is_valid, || {
                format!(
                    "GET {} returned {reply:?} ({fate:?}) after {} was acknowledged or read",
                    KEYS[key], floors[key]
                )
            });

            if number > self.floors[key].get() {
                self.floors[key].set(number);
                self.seen_early.send(key);
            }
        }
        true
    }

    async fn read_until_answered(&self, client: &mut Client<'_>, key: usize) {
        while !self.read(client, &[key]).await {
            client.sleep(RETRY_PAUSE).await;
        }
    }
}

impl Workload for Strings {
    /// The writer, a reader at followers, and a reader for each of up to five nodes.
    const ACTORS: usize = 7;
    const PAUSE: [f64; 2] = [0.0, 0.0];

    async fn prepare(client: &mut Client<'_>) -> Strings {
        let database = database_with_groups(client, "13").await;
        database.clone_into(&mut client.namespace);

        let strings = Strings { database, ..Strings::default() };
        while !strings.set_all(client).await {
            client.sleep(RETRY_PAUSE).await;
        }
        strings
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        self.database.clone_into(&mut client.namespace);
        match actor {
            WRITER => self.write(client).await,
            FOLLOWER_READER => {
                client.reads_at_followers = true;
                let key = self.seen_early.receive(client).await;
                self.read(client, &[key]).await;
            }
            _ => {
                let mut keys = vec![self.written.receive(client).await];
                if client.rng.chance(0.2) {
                    keys.push(client.rng.usize(..KEYS.len()));
                }
                client.only_node = client.cluster.members().get(actor - FOLLOWER_READER - 1).copied();
                if client.only_node.is_some() {
                    self.read(client, &keys).await;
                }
            }
        }
    }

    async fn check(&self, client: &mut Client<'_>) {
        for key in 0..KEYS.len() {
            self.read_until_answered(client, key).await;
        }
    }
}
