//! Programs give the same replies on old, cold and contended data as on a young store, in a bounded number of attempts,
//! and visit entries in proportion to the live data.
//!
//! A seed chooses the place, the thresholds of execution, the past of the data and the programs. `SEED=7` repeats one
//! seed. `SEEDS=1000` runs that many, beginning at `FIRST_SEED`.

mod clock;
mod data;
mod programs;
mod replies;
mod stores;

use super::grammar::{Words, words};
use super::places::{HISTORY, Place, SETTINGS};
use super::values::{is_error, pipeline};
use crate::client::{Client, encode};
use data::{COUNTER, all_keys};
use fastrand::Rng;
use kvorum_testkit::{seeds, sized, until};
use programs::{Form, Generator, Program};
use stores::{ATTEMPTS_MAX, NAMESPACE, Stores};

const ROUNDS: usize = 4;
const PROGRAMS_PER_ROUND: usize = 40;

/// The number of elements that pass through each collection before the visited entries are counted.
const PASSED_ELEMENTS: usize = 4000;

/// The number of writes beside one program.
const WRITES_MAX: usize = 200;

/// Writes a key again without changing it, and counts that.
const REWRITE: &str = "local at = redis.call('PEXPIRETIME', KEYS[1]) \
    if at == -1 then redis.call('EXPIRE', KEYS[1], 1e8) redis.call('PERSIST', KEYS[1]) end \
    if at > 0 then redis.call('PERSIST', KEYS[1]) redis.call('PEXPIREAT', KEYS[1], at) end \
    return redis.call('INCR', KEYS[2])";

struct Trial {
    stores: Stores,
    rng: Rng,
}

impl Trial {
    fn run(seed: u64, place: Place) {
        let mut rng = Rng::with_seed(seed);
        let settings = if rng.bool() { HISTORY } else { rng.choice(SETTINGS).unwrap() };
        println!("SEED={seed}: {place:?}, {settings}");

        let mut trial = Trial { stores: Stores::start(place, settings, seed), rng };
        for round in 0..ROUNDS {
            trial.age();
            if round == 1 {
                trial.check_visited_entries();
            }
            trial.compare_programs();
            trial.compare(&Program::of(Form::Plain, data::reads(&mut trial.stores.young())), false);
        }

        if !settings.contains("eviction") && trial.rng.u8(..4) == 0 {
            trial.compare_when_full();
        }
    }

    /// Adds the same live data to both stores, and a past to one.
    fn age(&mut self) {
        let hour_ms = self.stores.clock.hour_ms();
        let live = data::live(&mut self.stores.young(), hour_ms, &mut self.rng);
        self.compare(&Program::of(Form::Plain, live), false);

        let past = data::past(hour_ms, &mut self.rng);
        let replies = self.stores.run_aged(&Program::of(Form::Plain, past));
        assert_eq!(replies.iter().find(|reply| is_error(reply)), None);

        self.stores.clock.skip_hour();
        if self.rng.bool() {
            self.stores.flush();
        }
        if self.rng.bool() {
            self.stores.restart();
        }
    }

    fn compare_programs(&mut self) {
        let generator = Generator::new(&mut self.stores.young(), &mut self.stores.aged());
        for _ in 0..PROGRAMS_PER_ROUND {
            if self.rng.u8(..12) == 0 {
                self.stores.flush();
            }

            let program = generator.draw(&mut self.rng);
            let has_writer = self.rng.u8(..3) == 0;
            self.compare(&program, has_writer);
        }
    }

    /// Reads soon stop passing over what was deleted, even if a history keeps it.
    fn check_visited_entries(&mut self) {
        let replies = self.stores.run_aged(&Program::of(Form::Plain, data::turnover(PASSED_ELEMENTS)));
        assert_eq!(replies.iter().find(|reply| is_error(reply)), None);

        let reads = Program::of(Form::Plain, data::reads(&mut self.stores.young()));
        until("reads visit entries in proportion to the live data", || {
            let before = self.stores.skipped_entries();
            let live = self.stores.run_aged(&reads).concat().len() as u64;
            self.stores.skipped_entries() - before <= 2 * live
        });
        self.compare(&reads, false);
    }

    /// In a full namespace, a transaction is either refused as a whole or executed as usual.
    fn compare_when_full(&mut self) {
        let mut client = self.stores.aged();
        let generator = Generator::new(&mut self.stores.young(), &mut client);
        let ballast = Vec::from_iter((0..2 << 20).map(|_| self.rng.u8(..)));
        self.compare(&Program::of(Form::Plain, vec![vec!["SET".into(), "ballast".into(), ballast]]), false);

        client.script(&[(&format!("NAMESPACE SET {NAMESPACE} max-size 1MiB"), "+OK|")]);
        until("the namespace is full", || client.call(&format!("INCRBY {COUNTER} 0")).starts_with("-OOM"));

        for _ in 0..PROGRAMS_PER_ROUND {
            let program = Program { form: Form::Transaction, ..generator.draw(&mut self.rng) };
            let found = self.stores.run_aged(&program);
            if !found.concat().iter().any(|value| value.starts_with("error: OOM")) {
                replies::assert_same(&program, &program.run(&mut self.stores.young()), &found);
            }
        }
        self.compare(&Program::of(Form::Plain, data::reads(&mut self.stores.young())), false);
    }

    fn compare(&self, program: &Program, has_writer: bool) {
        let mut young = self.stores.young();
        let expected = program.run(&mut young);

        let found = std::thread::scope(|scope| {
            let mut writer = has_writer.then(|| self.stores.aged());
            let running = scope.spawn(|| self.stores.run_aged(program));
            if let Some(writer) = &mut writer {
                let writes = rewrite_keys(writer, &program.calls, || running.is_finished());
                pipeline(&mut young, &[words(&format!("INCRBY {COUNTER} {writes}"))]);
            }
            running.join().unwrap()
        });

        replies::assert_same(program, &expected, &found);
        assert!(self.stores.clock.most_attempts() <= ATTEMPTS_MAX, "too many attempts beside {program}");
    }
}

/// Keeps writing the keys of `calls`. Returns the number of writes.
fn rewrite_keys(writer: &mut Client, calls: &[Words], is_over: impl Fn() -> bool) -> usize {
    let mut keys = all_keys();
    keys.retain(|key| calls.iter().flatten().any(|word| word == key.as_bytes()));
    keys.push(COUNTER.to_owned());

    let mut writes = 0;
    for key in keys.iter().cycle().take(WRITES_MAX).take_while(|_| !is_over()) {
        writer.send(&encode(&["EVAL", REWRITE, "2", key, COUNTER].map(str::as_bytes)));
        let reply = writer.reply();
        assert!(reply.starts_with(':'), "writing {key}: {reply}");
        writes += 1;
    }
    writes
}

#[test]
fn programs_finish_with_the_replies_of_a_young_store() {
    use Place::{Follower, Groups, Leader, Standalone};
    let places = [Standalone, Leader, Standalone, Groups, Standalone, Follower];

    let first = std::env::var("FIRST_SEED").map_or(0, |first| first.parse().unwrap());
    for seed in seeds(sized(4, 12)).map(|seed| first + seed) {
        Trial::run(seed, places[seed as usize % places.len()]);
    }
}
