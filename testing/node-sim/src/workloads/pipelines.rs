//! The workloads that send several writes in one pipeline.

use super::workload::Workload;
use crate::checks::serializability::Fate;
use crate::clients::resp::{Reply, lacks_space};
use crate::clients::{Client, words};
use crate::dice::Dice;
use std::cell::RefCell;
use std::collections::BTreeSet;

const KEYS_PER_ACTOR: usize = 3;
/// The largest number of increments in a pipeline.
const DEPTH_MAX: usize = 30;

/// A key with one writer.
#[derive(Debug)]
struct Register {
    key: String,
    acknowledged: Reply,
    /// Writes with an unknown outcome may take effect at any later time.
    uncertain: BTreeSet<Reply>,
}

impl Register {
    fn permits(&self, reply: &Reply) -> bool {
        reply.is_error() || *reply == self.acknowledged || self.uncertain.contains(reply)
    }

    fn write(&mut self, value: &str, fate: Fate) {
        match fate {
            Fate::Committed => self.acknowledged = value.into(),
            Fate::Unknown => _ = self.uncertain.insert(value.into()),
            Fate::Aborted => {}
        }
    }
}

/// Pipelines of `GET`, `SET` and `GET`.
pub(super) struct Registers(Vec<RefCell<Vec<Register>>>);

impl Workload for Registers {
    const ACTORS: usize = 2;
    const PAUSE: [f64; 2] = [0.0, 0.15];

    async fn prepare(_: &mut Client<'_>) -> Registers {
        let register = |key| Register { key, acknowledged: Reply::Nil, uncertain: BTreeSet::new() };
        let of_actor = |actor| {
            (0..KEYS_PER_ACTOR).map(|number| register(format!("register:{actor}:{number}"))).collect()
        };
        Registers((0..Self::ACTORS).map(|actor| RefCell::new(of_actor(actor))).collect())
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        let value = client.unique();
        let mut registers = self.0[actor].take();
        client.rng.shuffle(&mut registers);
        // With one key, the pipeline stays within one group.
        let chosen = &mut registers[..client.rng.usize(1..=KEYS_PER_ACTOR)];
        let commands = chosen.iter().flat_map(|Register { key, .. }| {
            [words!["GET", key], words!["SET", key, value], words!["GET", key]]
        });
        let replies = client.attempt(&Vec::from_iter(commands)).await;
        for (index, register) in chosen.iter_mut().enumerate() {
            let own = replies.as_ref().map(|replies| &replies[3 * index..][..3]);
            let was_permitted = own.is_none_or(|own| register.permits(&own[0]));
            register.write(&value, Fate::of(own.map(|own| &own[1..2])));
            let is_valid = was_permitted && own.is_none_or(|own| register.permits(&own[2]));
            client
                .require(is_valid, || format!("GET, SET {value} and GET returned {own:?} for {register:?}"));
        }
        self.0[actor].replace(registers);
    }

    async fn check(&self, client: &mut Client<'_>) {
        for register in self.0.iter().flat_map(RefCell::take) {
            let value = client.retry(&[words!["GET", register.key]]).await;
            client.require(register.permits(&value), || format!("{register:?} ends as {value:?}"));
        }
    }
}

/// A counter with one writer.
#[derive(Debug, Default, Clone, Copy)]
struct Tally {
    value: i64,
    /// The number of increments with an unknown outcome that have not been seen yet.
    uncertain: i64,
}

impl Tally {
    /// Takes a value that the key has had, and returns whether that is possible.
    fn observe(&mut self, value: i64) -> bool {
        let unexplained = value - self.value;
        let is_possible = (0..=self.uncertain).contains(&unexplained);
        *self = Tally { value, uncertain: self.uncertain - unexplained };
        is_possible
    }
}

/// Deep pipelines that increment a key by commands, scripts and `MULTI` blocks.
pub(super) struct Increments(Vec<RefCell<Tally>>);

impl Workload for Increments {
    const ACTORS: usize = 2;
    const PAUSE: [f64; 2] = [0.0, 0.3];

    async fn prepare(_: &mut Client<'_>) -> Increments {
        Increments(vec![RefCell::default(); Self::ACTORS])
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        let key = format!("increments:{actor}");
        let (mut commands, mut ends) = (Vec::new(), Vec::new());
        for _ in 0..client.rng.usize(1..=DEPTH_MAX) {
            match client.rng.u8(..3) {
                0 => commands.push(words!["INCR", key]),
                1 => commands.push(words!["EVAL", "return redis.call('INCR', KEYS[1])", 1, key]),
                _ => commands.extend([words!["MULTI"], words!["INCR", key], words!["EXEC"]]),
            }
            ends.push(commands.len() - 1);
        }
        let replies = client.attempt(&commands).await;
        let mut tally = self.0[actor].borrow_mut();
        let before = *tally;
        for reply in ends.into_iter().map(|end| replies.as_ref().map(|replies| &replies[end])) {
            match reply.and_then(|reply| reply.items().first().unwrap_or(reply).number()) {
                Some(value) => {
                    client.require(tally.observe(value - 1), || {
                        format!("{key} was {before:?}, but the replies are {replies:?}")
                    });
                    tally.value += 1;
                }
                None => tally.uncertain += i64::from(!reply.is_some_and(Reply::is_refusal)),
            }
        }
    }

    async fn check(&self, client: &mut Client<'_>) {
        for (actor, before) in self.0.iter().map(RefCell::take).enumerate() {
            let value =
                client.retry(&[words!["GET", format!("increments:{actor}")]]).await.number().unwrap_or(0);
            client.require({ before }.observe(value), || {
                format!("increments:{actor} was {before:?}, but ends as {value}")
            });
        }
    }
}

/// Pipelines that create new keys. Only those that have had an error are remembered.
pub(super) struct Prefix(RefCell<Vec<Vec<String>>>);

impl Workload for Prefix {
    const ACTORS: usize = 4;
    const PAUSE: [f64; 2] = [0.0, 0.3];

    async fn prepare(_: &mut Client<'_>) -> Prefix {
        Prefix(RefCell::default())
    }

    async fn step(&self, client: &mut Client<'_>, _: usize) {
        let mut keys: Vec<_> = (0..client.rng.pick(&[2, 3, 4, 4, 12])).map(|_| client.unique()).collect();
        let write = |key: &String| {
            if client.rng.bool() { words!["SET", key, 1] } else { words!["HSET", key, "field", 1] }
        };
        let commands: Vec<_> = keys.iter().map(write).collect();
        let start = client.now();
        // A write for which there is no space interrupts nothing, so that reads and deletions behind it still run.
        let needs_check = match client.attempt(&commands).await {
            Some(replies) => {
                let had_space = |(_, reply): &(String, &Reply)| !reply.errors().into_iter().any(lacks_space);
                keys = keys.into_iter().zip(&replies).filter(had_space).map(|(key, _)| key).collect();
                keys.len() > 1 && replies.iter().any(Reply::is_error)
            }
            None => client.cluster.expectations.full_disk_until.get() < start,
        };
        if needs_check {
            self.0.borrow_mut().push(keys);
        }
    }

    async fn check(&self, client: &mut Client<'_>) {
        for keys in self.0.take() {
            let exist = client.retry_all(&Vec::from_iter(keys.iter().map(|key| words!["EXISTS", key]))).await;
            client.require(exist.is_sorted_by(|earlier, later| earlier >= later), || {
                format!("EXISTS of {keys:?} is {exist:?}")
            });
        }
    }
}
