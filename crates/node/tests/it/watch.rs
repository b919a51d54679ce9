//! `WATCH` of absent keys, which have no version to compare. If such a key is created and deleted again
//! between `WATCH` and `EXEC` without being noticed, an update is lost.

use crate::support::{self, World};
use crate::world::{self, Client, run};
use kvorum_model::Reply;
use kvorum_node::{Node, TransactionOutcome, Watched};
use kvorum_testkit::{sized, until_async};

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// The model of a key.
#[derive(Clone, Copy, Default)]
struct KeyModel {
    /// The time until which the key exists, in Unix milliseconds; 0 if it is deleted.
    until: u64,
    changes: u64,
}

impl KeyModel {
    fn set(&mut self, until: u64) {
        *self = KeyModel { until, changes: self.changes + 1 };
    }

    fn delete(&mut self, now: u64) {
        if self.until > now {
            self.set(0);
        }
    }
}

/// A node, the model of its keys, and a second connection that modifies them.
struct History {
    world: World,
    node: Node,
    other: support::Client,
    now: u64,
    keys: [KeyModel; 4],
    /// The number of events after which a watched absent key may be reported as changed although it was not.
    unsure: u64,
    /// The steps since the last `WATCH`, for failure messages.
    done: Vec<String>,
}

impl History {
    /// Performs a random step: a command on the other connection, a clock advance or a compaction.
    fn step(&mut self, dice: &mut fastrand::Rng) {
        let at = dice.usize(..KEYS.len());
        let (key, now) = (KEYS[at], self.now);
        let known = &mut self.keys[at];
        let line = match dice.u8(..12) {
            0..3 => {
                known.set(u64::MAX);
                format!("SET {key} v")
            }
            3 => {
                known.set(now + 6);
                format!("SET {key} v PX 5")
            }
            4 | 5 => {
                known.delete(now);
                format!("DEL {key}")
            }
            6 => {
                known.delete(now);
                format!("GETDEL {key}")
            }
            7 => {
                known.delete(now);
                format!("PEXPIRE {key} -1")
            }
            8 => {
                self.keys.iter_mut().for_each(|known| known.delete(now));
                self.unsure += 1;
                "FLUSHDB".into()
            }
            9 | 10 => {
                self.now += 3;
                self.done.push("3 ms".into());
                return self.world.clock.add(3);
            }
            _ => {
                self.unsure += 1;
                self.done.push("compaction".into());
                return self.compact();
            }
        };
        self.other.run(&line);
        self.done.push(line);
    }

    /// Drops the tombstones that are not needed any more.
    fn compact(&self) {
        for _ in 0..2 {
            self.node.upkeep().unwrap();
        }
        self.node.flush().unwrap();
        while self.node.run_background().unwrap() {}
    }

    fn exists(&self, at: usize) -> bool {
        self.keys[at].until > self.now
    }
}

#[test]
fn a_transaction_runs_if_and_only_if_its_watched_keys_are_unchanged() {
    let mut ran = [0; 2];
    for seed in 0..sized(8, 40) {
        let world = World::new();
        let node = world.open();
        let (mut client, other) = (support::Client::new(&node), support::Client::new(&node));
        let now = node.now_ms();
        let (keys, done) = ([KeyModel::default(); 4], Vec::new());
        let mut history = History { world, node, other, now, keys, unsure: 0, done };
        let mut dice = fastrand::Rng::with_seed(seed);
        for round in 0..60 {
            let watched = [dice.usize(..4), dice.usize(..4)];
            client.watch(&watched.map(|at| KEYS[at].as_bytes()));
            let before = watched.map(|at| (history.keys[at].changes, history.exists(at)));
            let unsure = history.unsure;
            history.done.clear();
            (0..dice.u8(..5)).for_each(|_| history.step(&mut dice));
            let is_same = before == watched.map(|at| (history.keys[at].changes, history.exists(at)));
            let has_run = client.exec_text("SET {x} 1; INCR {y}") != "changed";
            assert!(is_same || !has_run, "seed {seed}, round {round}: an update is lost");
            let is_certain = history.unsure == unsure;
            let done = &history.done;
            assert!(
                has_run || !is_same || !is_certain,
                "seed {seed}, round {round}: {watched:?} {before:?} refused after {done:?}"
            );
            ran[usize::from(has_run)] += 1;
        }
    }
    assert!(ran.iter().all(|times| *times > sized(60, 300)), "{ran:?}");
}

/// A transaction that watches an absent, unwritten key must not be aborted repeatedly because compaction
/// runs.
#[test]
fn purging_tombstones_older_than_the_watch_aborts_no_transaction() {
    let world = World::new();
    let node = world.open();
    let (mut client, other) = (support::Client::new(&node), support::Client::new(&node));
    let mut history = History {
        now: node.now_ms(),
        world,
        node,
        other,
        keys: [KeyModel::default(); 4],
        unsure: 0,
        done: Vec::new(),
    };
    for _ in 0..5 {
        history.other.run("SET {t}gone v; DEL {t}gone");
        client.watch(&[b"{t}never"]);
        history.compact();
        assert_eq!(client.exec_text("SET {t}out 1"), "OK");
        client.watch(&[b"{t}gone"]);
        history.other.run("SET {t}gone v; DEL {t}gone");
        history.compact();
        assert_eq!(client.exec_text("SET {t}out 1"), "changed", "its tombstone was dropped");
    }
}

/// Commands that delete a key that was just created.
const DELETIONS: [&str; 5] = ["DEL {w}k", "GETDEL {w}k", "PEXPIRE {w}k -1", "PEXPIRE {w}k 1", "FLUSHDB"];

#[test]
fn every_node_detects_a_watched_key_that_was_created_and_deleted() {
    run(async {
        let world = world::World::new().await;
        let (mut here, mut there) = (world.client(0), world.client(1));
        for deletion in DELETIONS {
            let watched = here.watch("{w}k").await;
            there.call("SET {w}other 1").await;
            let unchanged = here.exec("SET {w}out 1", &watched).await;
            assert!(matches!(unchanged, TransactionOutcome::Done(_)), "{unchanged:?}");
            create_and_delete(&mut there, deletion).await;
            for mut client in [world.client(0), world.client(1), world.client(2)] {
                let changed = client.exec("SET {w}out 1", &watched).await;
                assert!(matches!(changed, TransactionOutcome::Changed), "{deletion}: {changed:?}");
            }
        }
        let mut absent = Watched::new();
        absent.expect(here.namespace, b"{w}k", 0);
        let done = here.exec("SET {w}out 1", &absent).await;
        assert!(
            matches!(done, TransactionOutcome::Done(_)),
            "what must be absent is, whatever it was before: {done:?}"
        );
    });
}

async fn create_and_delete(client: &mut Client, deletion: &str) {
    client.call("SET {w}k v").await;
    client.call(deletion).await;
    until_async("the key has expired", async || client.call("GET {w}k").await == Reply::Nil).await;
}

/// Regression test: `BITFIELD` counted every `SET` as a change, even one that stored the same bits.
#[test]
fn a_bitfield_command_that_changes_nothing_aborts_no_transaction() {
    let world = World::new();
    let node = world.open();
    let mut client = support::Client::new(&node);
    for (command, is_change) in
        [("SET i5 0 0", true), ("SET i5 0 0", false), ("SET i5 0 1", true), ("SET i5 80 0", true)]
    {
        client.watch(&[b"b"]);
        client.run(&format!("BITFIELD b {command}"));
        assert_eq!(client.exec("GET b").is_none(), is_change, "{command}");
    }
}
