//! A transaction races the expiry of its keys.

use super::workload::Workload;
use crate::clients::resp::Reply;
use crate::clients::{Client, words};
use crate::dice::Dice;
use kvorum_sim_machines::protocol::EPOCH;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

const LIFETIME: Duration = Duration::from_millis(400);
/// The set is too large to be packed, so the orphan sweep would remove its elements if it had expired.
const ELEMENTS: usize = 200;

const CREATE: &str = "for number = 1, ARGV[2] do redis.call('SADD', KEYS[2], 'e' .. number) end \
    redis.call('SET', KEYS[1], 'value', 'PX', ARGV[1]) local deadline = redis.call('PEXPIRETIME', KEYS[1]) \
    redis.call('PEXPIREAT', KEYS[2], deadline) return deadline";

#[derive(Debug, Clone)]
struct Race {
    /// A string and a set.
    keys: [String; 2],
    is_persisted: bool,
    /// Expired keys may legally reappear when a wrong clock is corrected.
    had_wrong_clock: bool,
    created: Duration,
    /// The keys that a read has not found.
    missed: BTreeSet<String>,
}

pub(super) struct Expiry {
    races: RefCell<Vec<Race>>,
    is_racing: Cell<bool>,
    /// How long before the deadline `PERSIST` is sent. It adapts so that about half of the races are won.
    lead: Cell<Duration>,
}

impl Expiry {
    async fn race(&self, client: &mut Client<'_>) {
        let (keys, start) = ([client.unique(), client.unique()], client.now());
        let deadline = client
            .write_once(&[words!["EVAL", CREATE, 2, keys[0], keys[1], LIFETIME.as_millis(), ELEMENTS]])
            .await;
        let deadline = Duration::from_millis(deadline.number().unwrap_or(0) as u64).saturating_sub(EPOCH);
        // The race is closest if the transaction is evaluated before the deadline and committed after it.
        let lead = self.lead.get().mul_f64(0.5 + client.rng.f64());
        client.sleep(deadline.saturating_sub(lead + client.now()).min(LIFETIME)).await;
        let persist = keys.each_ref().map(|key| words!["PERSIST", key]);
        self.races.borrow_mut().push(Race {
            keys,
            is_persisted: false,
            had_wrong_clock: false,
            created: start,
            missed: BTreeSet::new(),
        });
        self.is_racing.set(true);
        // The counter makes the transaction a write even if it comes too late, so that its id is remembered.
        let commands =
            [&[words!["MULTI"]], &persist[..], &[words!["INCR", "expiry:races"], words!["EXEC"]]].concat();
        let reply = client.write_once(&commands).await;
        self.is_racing.set(false);
        let mut races = self.races.borrow_mut();
        let count = races.len();
        let race = &mut races[count - 1];
        race.is_persisted = reply == Reply::from_iter([1, 1, count]);
        race.had_wrong_clock = start < client.cluster.expectations.wrong_clock_until.get();
        self.lead.update(|lead| lead.mul_f64(if race.is_persisted { 0.7 } else { 1.4 }).min(LIFETIME));
        let is_valid =
            *reply.item(2) == count.into() && (reply.item(0) == reply.item(1) || race.had_wrong_clock);
        client.require(is_valid, || format!("race {count} for {:?} returned {reply:?}", race.keys));
    }

    async fn observe(&self, client: &mut Client<'_>) {
        let Some(index) = self.races.borrow().len().checked_sub(1) else { return };
        let race = self.races.borrow()[index].clone();
        let key = client.rng.pick(&race.keys);
        let Some(replies) = client.succeed(&[words!["EXISTS", key]]).await else { return };
        if replies == [0.into()] {
            self.races.borrow_mut()[index].missed.insert(key);
        } else {
            let had_wrong_clock = race.created < client.cluster.expectations.wrong_clock_until.get();
            let is_revived = race.missed.contains(&key) && !had_wrong_clock;
            client.require(!is_revived, || format!("{key} has reappeared after its expiry: {race:?}"));
        }
    }
}

impl Workload for Expiry {
    const ACTORS: usize = 2;
    const PAUSE: [f64; 2] = [0.0005, 0.004];

    async fn prepare(_: &mut Client<'_>) -> Expiry {
        Expiry {
            races: RefCell::default(),
            is_racing: Cell::new(false),
            lead: Cell::new(Duration::from_millis(5)),
        }
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        if actor == 0 {
            self.race(client).await;
        } else if self.is_racing.get() || client.rng.chance(0.1) {
            self.observe(client).await;
        }
    }

    async fn check(&self, client: &mut Client<'_>) {
        for race in self.races.take().into_iter().filter(|race| race.is_persisted || !race.had_wrong_clock) {
            let is_revived = race.is_persisted && !race.missed.is_empty() && !race.had_wrong_clock;
            client.require(!is_revived, || {
                format!("PERSIST has revived a key that had been read as expired: {race:?}")
            });
            let found =
                client.retry_all(&[words!["EXISTS", race.keys[0]], words!["SMEMBERS", race.keys[1]]]).await;
            let found = (found[0] == 1.into(), found[1].items().len());
            let expected = (race.is_persisted, if race.is_persisted { ELEMENTS } else { 0 });
            client.require(found == expected, || format!("{race:?} ends as {found:?}"));
        }
    }
}
