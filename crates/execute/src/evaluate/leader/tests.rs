mod shared_items;

use super::*;
use crate::base::limits::Limits;
use crate::evaluate::idempotency_record::{IDEMPOTENCY_MS, idempotency_record_key};
use crate::test_store::open_store;
use kvorum_catalog::full_disk::FullDisk;
use kvorum_catalog::keys::with_user_key;
use kvorum_catalog::testing::TestClock;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Attributes, Batch, Durability, TreeSettings};
use kvorum_model::{Args, CommandSpec, resolve};
use kvorum_sync::Epoch;
use std::collections::BTreeSet;

const NOW_MS: u64 = 1_780_000_000_000;

/// A fake leader with a configurable set of pending items.
#[derive(Default)]
struct FakeLeader {
    pending: BTreeSet<OpId>,
    clear: Option<OpId>,
    last_time_ms: u64,
    without_tombstones: OpId,
}

impl Leader for FakeLeader {
    fn is_committed(&self, op: OpId) -> bool {
        !self.pending.contains(&op) && op < op_at(100)
    }

    fn pending(&self) -> Ops {
        self.pending.iter().copied().collect()
    }

    fn pending_clear(&self) -> Option<OpId> {
        self.clear
    }

    fn last_time_ms(&self, _now_ms: u64) -> u64 {
        self.last_time_ms
    }

    fn has_history(&self) -> bool {
        false
    }

    fn without_tombstones(&self) -> OpId {
        self.without_tombstones
    }
}

/// Evaluates commands that all have the same idempotency record, or none.
fn commands<'r>(
    context: &EvalContext<'_>,
    list: impl Iterator<Item = Command<'r>>,
    record_key: Option<&[u8]>,
) -> EvaluatedBatch<'r> {
    super::commands(context, list.map(|command| (command, record_key)))
}

fn op_at(serial: u64) -> OpId {
    OpId::new(Epoch::new(7).unwrap(), serial)
}

/// A shard whose next item gets serial 100.
struct World {
    leader: FakeLeader,
    local: LocalStore,
    tree: Tree,
    pending_reads: PendingReads,
    fetched: Fetched,
    full: Option<FullDisk>,
    seeds: Seeds,
}

impl World {
    fn new() -> World {
        World::on(&SimFs::new(1))
    }

    fn on(fs: &SimFs) -> World {
        let mut local =
            open_store(fs, &TestClock::at(NOW_MS), |settings| settings.short_elements_max = usize::MAX);
        local.limits.reply_bytes_max = 1 << 20;
        local.enable_elements().unwrap();
        let tree = local.store.tree("t", TreeSettings::with_history()).unwrap();
        let leader = FakeLeader { last_time_ms: NOW_MS, ..FakeLeader::default() };
        World {
            leader,
            local,
            tree,
            pending_reads: PendingReads::default(),
            fetched: Fetched::default(),
            full: None,
            seeds: Seeds::default(),
        }
    }

    /// Stores a key and its value as if the item with `serial` had written them.
    fn store_value(&mut self, key: &str, value: &str, serial: u64, expires_at: Option<u64>) {
        let mut batch = Batch::new();
        let attributes = Attributes { expires_at, tag: 0 };
        with_user_key(key.as_bytes(), |key| {
            batch.put(&self.tree, key, op_at(serial).version(), value.as_bytes(), attributes);
        });
        self.local.store.write_admitted(&batch, Durability::Written).unwrap().wait().unwrap();
    }

    fn mark_pending(&mut self, serial: u64) {
        self.leader.pending.insert(op_at(serial));
    }

    fn context(&self) -> EvalContext<'_> {
        EvalContext {
            // The results must not depend on the speed of the machine.
            cpu_micros_max: u64::MAX,
            leader: &self.leader,
            trees: std::slice::from_ref(&self.tree),
            namespace: NamespaceId::ZERO,
            shards: ShardId::of(NamespaceId::ZERO, 0).into(),
            next: op_at(100),
            now_ms: NOW_MS,
            pending_reads: &self.pending_reads,
            fetched: &self.fetched,
            seeds: &self.seeds,
            local: &self.local,
            full: self.full.as_ref(),
            locks: None,
            replied_bytes: 0,
        }
    }
}

/// A list of commands, each split into words.
struct Lines(Vec<Vec<&'static [u8]>>);

fn lines(text: &'static str) -> Lines {
    Lines(text.split(" · ").map(|line| line.split(' ').map(str::as_bytes).collect()).collect())
}

impl Lines {
    fn list(&self) -> Vec<(&'static CommandSpec, Args<'_>)> {
        self.0.iter().map(|words| (resolve(Args::new(words)).unwrap(), Args::new(words))).collect()
    }
}

fn run<'r>(world: &World, lines: &'r Lines) -> EvaluatedBatch<'r> {
    commands(&world.context(), lines.list().into_iter(), None)
}

fn replies(transacted: TransactionResult) -> Vec<Reply> {
    match transacted {
        TransactionResult::Done(replies) => replies,
        other => panic!("{other:?}"),
    }
}

fn serials(ops: &[OpId]) -> Vec<u64> {
    ops.iter().map(|op| op.serial()).collect()
}

fn items(evaluated_batch: &EvaluatedBatch<'_>) -> Vec<Option<usize>> {
    evaluated_batch.done.iter().map(|done| done.item).collect()
}

#[test]
fn once_versions_are_used_a_repeated_key_opens_the_next_item() {
    let world = World::new();
    let text = lines("SET a 1 · SETV b 2 · GET a · SETV a 3 · SET c 4 · SET b 5 · SET b 6");
    let evaluated_batch = run(&world, &text);
    assert_eq!(items(&evaluated_batch), [Some(0), Some(0), None, Some(1), Some(1), Some(1), Some(2)]);
    assert_eq!(evaluated_batch.done[1].reply, Reply::version(op_at(100).version()));
    assert_eq!(evaluated_batch.done[3].reply, Reply::version(op_at(101).version()), "it foresees its item");
    assert_eq!(evaluated_batch.items.iter().map(|item| item.effects.len()).collect::<Vec<_>>(), [2, 3, 1]);
    assert_eq!(evaluated_batch.done[2].reply, Reply::bulk("1"));
    assert_eq!(serials(&evaluated_batch.dependencies.ops), [100], "the GET waits for the SET before it");
    assert!(evaluated_batch.stopped.is_none());
}

#[test]
fn items_are_bounded_but_a_command_is_never_split() {
    let world = World::new();
    let keys: Vec<String> = (0..ITEM_KEYS_MAX * 2 + 10).map(|i| format!("k{i}")).collect();
    let sets: Vec<Vec<&[u8]>> = keys.iter().map(|key| vec![&b"SET"[..], key.as_bytes(), b"v"]).collect();
    let spec = resolve(Args::new(&sets[0])).unwrap();
    let evaluated_batch = commands(&world.context(), sets.iter().map(|words| (spec, Args::new(words))), None);
    let sizes: Vec<_> = evaluated_batch.items.iter().map(|item| item.effects.len()).collect();
    assert_eq!(sizes, [ITEM_KEYS_MAX, ITEM_KEYS_MAX, 10]);
    let mut all = vec![&b"MSET"[..]];
    keys.iter().for_each(|key| all.extend([key.as_bytes(), b"v"]));
    let spec = resolve(Args::new(&all)).unwrap();
    let evaluated_batch = commands(&world.context(), std::iter::once((spec, Args::new(&all))), None);
    assert_eq!(evaluated_batch.items.len(), 1);
}

#[test]
fn reads_of_pending_items_are_recorded_as_dependencies() {
    let mut world = World::new();
    world.store_value("n", "5", 90, None);
    world.store_value("settled", "5", 10, None);
    world.store_value("other", "x", 91, None);
    world.mark_pending(90);
    world.mark_pending(91);
    let text = lines("INCR n · SETV settled 6 · GET other · SETNX other y · INCR n");
    let evaluated_batch = run(&world, &text);
    assert_eq!(items(&evaluated_batch), [Some(0), Some(0), None, None, Some(1)]);
    assert_eq!(serials(&evaluated_batch.items[0].reads), [90]);
    assert_eq!(serials(&evaluated_batch.items[1].reads), [100], "on top of the first INCR");
    assert_eq!(evaluated_batch.done[4].reply, Reply::Integer(7));
    assert_eq!(
        serials(&evaluated_batch.dependencies.ops),
        [91],
        "the failed SETNX rests on a write that may be cancelled"
    );
}

#[test]
fn error_replies_depend_on_the_pending_writes_that_they_read() {
    let mut world = World::new();
    world.store_value("text", "x", 90, None);
    world.mark_pending(90);
    let text = lines("INCR text · SET text y IFVERSION 1");
    let evaluated_batch = run(&world, &text);
    assert!(evaluated_batch.done.iter().all(|done| done.reply.is_error() && done.item.is_none()));
    assert_eq!(serials(&evaluated_batch.dependencies.ops), [90]);
}

#[test]
fn an_absent_key_depends_on_a_pending_clear() {
    let mut world = World::new();
    world.leader.clear = Some(op_at(95));
    world.mark_pending(95);
    let text = lines("GET nothing · SETNX nothing 1");
    let evaluated_batch = run(&world, &text);
    assert_eq!(serials(&evaluated_batch.dependencies.ops), [95]);
    assert_eq!(serials(&evaluated_batch.items[0].reads), [95]);
}

#[test]
fn a_labelled_read_does_not_wait() {
    let mut world = World::new();
    world.store_value("k", "v", 90, None);
    world.store_value("old", "v", 10, None);
    world.mark_pending(90);
    let text = lines("GETV k · GETV old");
    let evaluated_batch = run(&world, &text);
    let label = |at: usize| match &evaluated_batch.done[at].reply {
        Reply::Array(parts) => parts[2].clone(),
        reply => panic!("{reply:?}"),
    };
    assert_eq!((label(0), label(1)), (Reply::bulk("new"), Reply::bulk("stable")));
    assert!(evaluated_batch.dependencies.ops.is_empty());
}

#[test]
fn expiry_waits_for_an_item_that_carries_the_time() {
    let mut world = World::new();
    world.leader.last_time_ms = NOW_MS - 1000;
    world.store_value("long", "v", 10, Some(NOW_MS - 5000));
    world.store_value("just", "v", 11, Some(NOW_MS - 500));
    world.store_value("later", "v", 12, Some(NOW_MS + 1));
    let dependencies = |text| run(&world, &lines(text)).dependencies;
    assert!(
        !dependencies("GET long").on_time
            && !dependencies("GET later").on_time
            && !dependencies("GET none").on_time
    );
    assert!(dependencies("GET long").ops.is_empty());
    assert!(dependencies("GET just").on_time);
    let text = lines("SETNX just 1");
    let evaluated_batch = run(&world, &text);
    assert!(!evaluated_batch.dependencies.on_time, "its own item carries the time");
    world.leader.last_time_ms = NOW_MS;
    world.mark_pending(99);
    assert_eq!(
        serials(&run(&world, &lines("GET just")).dependencies.ops),
        [99],
        "the last item carries it, once it is committed"
    );
}

#[test]
fn a_transaction_stores_only_the_last_write_of_each_key() {
    let mut world = World::new();
    world.store_value("n", "5", 90, None);
    world.mark_pending(90);
    let text = lines("INCR n · INCR n · SETV m 1 · DEL m · GET n");
    let (transacted, item, dependencies) =
        transaction(&world.context(), &text.list(), &[], None, TransactionMode::Multi);
    let item = item.expect("it writes");
    let version = Reply::version(op_at(100).version());
    let number = Reply::Integer;
    assert_eq!(replies(transacted), [number(6), number(7), version, number(1), Reply::bulk("7")]);
    assert!(item.effects.len() == 2 && item.clears.is_empty());
    assert_eq!(serials(&item.reads), [90]);
    assert!(!dependencies.wanted, "its replies share the item's fate");
    let reads = lines("GET n · GET none");
    let (_, item, dependencies) =
        transaction(&world.context(), &reads.list(), &[], None, TransactionMode::Multi);
    assert!(item.is_none() && dependencies.wanted);
    assert_eq!(serials(&dependencies.ops), [90]);
}

#[test]
fn a_watched_key_with_another_version_aborts_a_transaction() {
    let mut world = World::new();
    world.store_value("k", "v", 90, None);
    world.mark_pending(90);
    let text = lines("SET a 1");
    let version = |serial| Watch::Version(op_at(serial).version());
    let with = |watched: &[(&[u8], Watch)]| {
        transaction(&world.context(), &text.list(), watched, None, TransactionMode::Multi)
    };
    let (_, item, _) = with(&[(b"k", version(90)), (b"none", Watch::ABSENT)]);
    let reads = item.expect("unchanged").reads;
    assert_eq!(serials(&reads), [90], "that it is unchanged rests on a pending write");
    let (transacted, item, dependencies) = with(&[(b"k", version(1))]);
    assert!(matches!(transacted, TransactionResult::Changed) && item.is_none());
    assert_eq!(serials(&dependencies.ops), [90]);
    assert!(matches!(with(&[(b"none", version(5))]), (TransactionResult::Changed, None, _)));
}

#[test]
fn a_watched_absent_key_counts_as_changed_if_tombstones_may_be_missing() {
    let mut world = World::new();
    let text = lines("SET a 1");
    let absent = [(&b"none"[..], Watch::AbsentBefore(op_at(90).version()))];
    let run =
        |world: &World| transaction(&world.context(), &text.list(), &absent, None, TransactionMode::Multi);
    assert!(matches!(run(&world), (TransactionResult::Done(_), Some(_), _)));
    // The tree was installed from files in which the tombstones up to this op id had already been purged.
    world.leader.without_tombstones = op_at(90);
    assert!(matches!(run(&world), (TransactionResult::Changed, None, _)));
}

#[test]
fn a_request_with_an_id_is_executed_once() {
    let mut world = World::new();
    let key = idempotency_record_key(b"id-1");
    let idempotency_key = Some(&key[..]);
    let text = lines("INCR n");
    let evaluated_batch = commands(&world.context(), text.list().into_iter(), idempotency_key);
    let (_, record) = evaluated_batch.items[0].records[0].clone();
    assert_eq!((&record.key, record.expires_at), (&key, NOW_MS + IDEMPOTENCY_MS));
    // Store the first execution's writes in the tree, and mark them as not yet committed.
    let mut batch = Batch::new();
    let attributes = Attributes { expires_at: Some(record.expires_at), tag: 0 };
    batch.put(&world.tree, &record.key, op_at(99).version(), &record.value, attributes);
    world.local.store.write(&batch, Durability::Written).unwrap().wait().unwrap();
    world.store_value("n", "1", 99, None);
    world.mark_pending(99);
    let again = commands(&world.context(), text.list().into_iter(), idempotency_key);
    assert_eq!((again.done[0].reply.clone(), again.items.len()), (Reply::Integer(1), 0));
    assert_eq!(serials(&again.dependencies.ops), [99], "the retry waits for what it repeats");
    let other = lines("INCR m");
    let refused = commands(&world.context(), other.list().into_iter(), idempotency_key);
    assert!(refused.done[0].reply.is_error() && refused.items.is_empty());
    let unnamed = commands(&world.context(), text.list().into_iter(), None);
    assert_eq!(unnamed.done[0].reply, Reply::Integer(2));
    let (transacted, item, _) =
        transaction(&world.context(), &text.list(), &[], Some(&key), TransactionMode::Multi);
    assert!(matches!(transacted, TransactionResult::Aborted(_)) && item.is_none(), "it was no transaction");
}

/// If deletes were refused too, space could never be freed once the disks of all replicas are full.
#[test]
fn on_a_full_disk_only_deletes_create_items() {
    let mut world = World::new();
    world.store_value("k", "v", 90, None);
    world.full = Some(FullDisk::new(Error::DiskFull("full".into()), Some(kvorum_model::SpaceUse::Removes)));
    let text = lines("SET a 1 · DEL k · GET a · DEL none");
    let evaluated_batch = run(&world, &text);
    assert_eq!(items(&evaluated_batch), [None, Some(0), None, None]);
    assert_eq!(evaluated_batch.done[0].reply, Error::DiskFull("full".into()).reply());
    assert_eq!(evaluated_batch.done[2].reply, Reply::Nil, "what was refused is not seen");
    for (text, is_taken) in [("DEL k · GET a", true), ("DEL k · SET a 1", false)] {
        let text = lines(text);
        let (transacted, item, _) =
            transaction(&world.context(), &text.list(), &[], None, TransactionMode::Multi);
        let is_refused = matches!(transacted, TransactionResult::Aborted(_));
        assert_eq!((item.is_some(), is_refused), (is_taken, !is_taken), "all of it or nothing");
    }
}

#[test]
fn a_batch_is_bounded_and_later_commands_wait_for_the_next() {
    let world = World::new();
    let value = vec![b'x'; 400_000];
    let words: Vec<Vec<&[u8]>> = (0..5).map(|_| vec![&b"SET"[..], b"k", &value]).collect();
    let spec = resolve(Args::new(&words[0])).unwrap();
    let evaluated_batch =
        commands(&world.context(), words.iter().map(|words| (spec, Args::new(words))), None);
    assert_eq!(evaluated_batch.done.len(), 3);
    assert!(matches!(evaluated_batch.stopped, Some(Needs::NewRound)));
    let gets = std::iter::repeat_n(
        (resolve(Args::new(&[b"GET", b"k"])).unwrap(), Args::new(&[b"GET", b"k"])),
        HOLD_WORDS_MAX,
    );
    let held = commands(&world.context(), gets, None);
    assert_eq!(held.done.len(), HOLD_WORDS_MAX / 2, "others get their turn");
    let too_large = vec![b'x'; (1 << 20) + 1];
    let words: Vec<&[u8]> = vec![b"SET", b"k", &too_large];
    let refused = commands(&world.context(), std::iter::once((spec, Args::new(&words))), None);
    assert!(refused.done[0].reply.is_error() && refused.items.is_empty());
}

#[test]
fn commands_stop_where_a_response_has_no_capacity_for_the_next_reply() {
    let mut world = World::new();
    let value = "x".repeat(400 << 10);
    (1..=3).for_each(|serial| world.store_value(&format!("k{serial}"), &value, serial, None));
    let text = lines("GET k1 · GET k2 · GET k3 · SET k1 y");
    let evaluated_batch = run(&world, &text);
    assert_eq!(
        (evaluated_batch.done.len(), evaluated_batch.items.len()),
        (2, 0),
        "no later command is executed either"
    );
    assert!(matches!(evaluated_batch.stopped, Some(Needs::ResponseFull)));
    let context = EvalContext { replied_bytes: 7 << 20, ..world.context() };
    assert_eq!(commands(&context, text.list().into_iter(), None).done.len(), 0, "with those before it");
}

#[test]
fn a_command_too_large_to_forward_is_refused_before_anything_is_done() {
    let mut world = World::new();
    let value = "x".repeat(20 << 20);
    world.store_value("k", &value, 1, None);
    let text = lines("INCR n · MGET k k k k");
    let evaluated_batch = run(&world, &text);
    assert!(evaluated_batch.done[1].reply.is_error() && !evaluated_batch.done[0].reply.is_error());
    let text = lines("INCR n · GET k");
    let whole = transaction(&world.context(), &text.list(), &[], None, TransactionMode::Multi);
    assert!(matches!(whole, (TransactionResult::Aborted(_), None, _)), "its replies are too long");
    // The limits of a leader with a large memory budget.
    world.local.limits = Limits {
        short_elements_max: usize::MAX,
        script_bytes_max: u64::MAX,
        thresholds: crate::limits::Thresholds::default(),
        value_bytes_max: 1 << 30,
        batch_bytes_max: 1 << 30,
        reply_bytes_max: 1 << 30,
        packed: None,
    };
    let context = world.context();
    let text = lines("SET a 1 · APPEND k y");
    assert_eq!(commands(&context, text.list().into_iter(), None).items[0].effects.len(), 2);
    let value = value.as_bytes();
    let words: [&[u8]; 9] = [b"MSET", b"a", value, b"b", value, b"c", value, b"d", value];
    let command = (resolve(Args::new(&words)).unwrap(), Args::new(&words));
    let refused = commands(&context, std::iter::once(command), None);
    assert!(refused.done[0].reply.is_error() && refused.items.is_empty());
    let refused = transaction(&context, &[command], &[], None, TransactionMode::Multi);
    assert!(matches!(refused, (TransactionResult::Aborted(_), None, _)));
}

#[test]
fn a_watch_depends_on_pending_writes() {
    let mut world = World::new();
    world.store_value("k", "v", 90, None);
    world.mark_pending(90);
    let (found, dependencies) = watch(&world.context(), &[b"k", b"none"]).unwrap().unwrap();
    let next = op_at(100).version();
    assert_eq!(found, [Watch::Version(op_at(90).version()), Watch::AbsentBefore(next)]);
    assert_eq!(serials(&dependencies.ops), [90]);
}

#[test]
fn a_cache_miss_stops_the_following_commands() {
    let fs = SimFs::new(1);
    let mut world = World::on(&fs);
    world.store_value("k", "v", 10, None);
    world.local.store.flush().unwrap();
    world.local.store.close().unwrap();
    let fs = fs.after_kill();
    let world = World::on(&fs);
    fs.set_cold_reads(1);
    let text = lines("SET a 1 · APPEND k x · GET a");
    let evaluated_batch = run(&world, &text);
    assert_eq!((evaluated_batch.done.len(), evaluated_batch.items.len()), (1, 1), "what came before goes on");
    let is_cold = |needs: &Needs| match needs {
        Needs::Keys { keys, with_values: true } => keys.iter().all(|(_, key)| key == b"k"),
        _ => false,
    };
    assert!(evaluated_batch.stopped.as_ref().is_some_and(is_cold), "{:?}", evaluated_batch.stopped);
    let (whole, ..) = transaction(&world.context(), &text.list(), &[], None, TransactionMode::Multi);
    assert!(matches!(&whole, TransactionResult::Blocked(1, needs) if is_cold(needs)), "{whole:?}");
}

#[test]
fn all_keys_that_a_command_needs_from_disk_are_reported_together() {
    let fs = SimFs::new(1);
    let mut world = World::on(&fs);
    for key in ["{k}", "{k}1", "{k}2"] {
        world.store_value(key, "v", 10, None);
    }
    world.local.store.flush().unwrap();
    world.local.store.close().unwrap();
    let fs = fs.after_kill();
    let world = World::on(&fs);
    fs.set_cold_reads(1);
    let text = lines("SUNION {k} {k}1 {k}2");
    let lacks = |needs: Option<Needs>| match needs {
        Some(Needs::Keys { keys, with_values: true }) => {
            keys.into_iter().map(|(_, key)| key).collect::<BTreeSet<_>>()
        }
        other => panic!("{other:?}"),
    };
    let all = BTreeSet::from([b"{k}".to_vec(), b"{k}1".to_vec(), b"{k}2".to_vec()]);
    assert_eq!(lacks(run(&world, &text).stopped), all);
    let (TransactionResult::Blocked(0, needs), ..) =
        transaction(&world.context(), &text.list(), &[], None, TransactionMode::Multi)
    else {
        panic!("nothing is in memory");
    };
    assert_eq!(lacks(Some(needs)), all);
}
