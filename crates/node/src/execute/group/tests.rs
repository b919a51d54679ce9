use super::*;
use crate::candidates::Candidates;
use crate::cursor::Cursors;
use crate::execute::KnownCode;
use crate::execute::idempotency::{IDEMPOTENCY_MS, idempotency_record_key};
use crate::expired::ExpiredKeys;
use crate::functions::Functions;
use crate::hot_keys::Accesses;
use crate::limits::Limits;
use crate::namespaces::Table;
use crate::pubsub::PubSub;
use crate::ranks::{RankSettings, Ranks};
use kvorum_catalog::keys::store_settings;
use kvorum_catalog::keys::with_user_key;
use kvorum_catalog::testing::TestClock;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Attributes, Batch, Durability, Parts, Store, TreeSettings};
use kvorum_model::{Args, CommandSpec, resolve};
use kvorum_sync::Epoch;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const NOW_MS: u64 = 1_780_000_000_000;

/// A leader of whose items some are pending.
#[derive(Default)]
struct Fake {
    pending: BTreeSet<OpId>,
    clear: Option<OpId>,
    last_time_ms: u64,
    without_tombstones: OpId,
}

impl Leader for Fake {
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

    fn without_tombstones(&self) -> OpId {
        self.without_tombstones
    }
}

fn op_at(serial: u64) -> OpId {
    OpId::new(Epoch::new(7).unwrap(), serial)
}

/// A shard whose next item gets serial 100.
struct World {
    leader: Fake,
    store: Store,
    tree: Tree,
    fetching: Fetching,
    fetched: Fetched,
    full: Option<Error>,
    seeds: Seeds,
    cursors: Mutex<Cursors>,
    limits: Limits,
    code: KnownCode,
    pubsub: PubSub,
    accesses: Accesses,
    namespaces: Table,
    ranks: Ranks,
    candidates: Candidates,
    expired: ExpiredKeys,
}

impl World {
    fn new() -> World {
        World::on(&SimFs::new(1))
    }

    fn on(fs: &SimFs) -> World {
        let parts = Parts::new(Arc::new(fs.clone()), TestClock::at(NOW_MS));
        let mut settings = store_settings();
        (settings.background_threads, settings.memory_bytes) = (false, 8 << 20);
        let store = Store::open("/data", settings, parts).unwrap();
        let tree = store.tree("t", TreeSettings::with_history()).unwrap();
        let namespaces = Table::open(&store, &BTreeMap::new(), 1).unwrap();
        let leader = Fake { last_time_ms: NOW_MS, ..Fake::default() };
        World {
            leader,
            store,
            tree,
            fetching: Fetching::default(),
            fetched: Fetched::default(),
            full: None,
            seeds: Seeds::default(),
            cursors: Mutex::new(Cursors::new(1)),
            limits: Limits {
                value_bytes_max: 1 << 20,
                batch_bytes_max: 1 << 20,
                reply_bytes_max: 1 << 20,
                packed: None,
            },
            code: KnownCode::new(0, Functions::default()),
            pubsub: PubSub::default(),
            accesses: Accesses::new(NOW_MS),
            namespaces,
            ranks: Ranks::new(RankSettings::default(), 1 << 20),
            candidates: Candidates::default(),
            expired: ExpiredKeys::default(),
        }
    }

    /// A key with its value, written by the item of this serial.
    fn has(&mut self, key: &str, value: &str, serial: u64, expires_at: Option<u64>) {
        let mut batch = Batch::new();
        let attributes = Attributes { expires_at, tag: 0 };
        with_user_key(key.as_bytes(), |key| {
            batch.put(&self.tree, key, op_at(serial).version(), value.as_bytes(), attributes);
        });
        self.store.write_admitted(&batch, Durability::Written).unwrap().wait().unwrap();
    }

    fn is_pending(&mut self, serial: u64) {
        self.leader.pending.insert(op_at(serial));
    }

    fn context(&self) -> EvalContext<'_> {
        EvalContext {
            leader: &self.leader,
            tree: &self.tree,
            namespace: NamespaceId::ZERO,
            shard: ShardId::of(NamespaceId::ZERO, 0),
            next: op_at(100),
            now_ms: NOW_MS,
            fetching: &self.fetching,
            fetched: &self.fetched,
            seeds: &self.seeds,
            tools: Tools {
                limits: &self.limits,
                code: &self.code,
                pubsub: &self.pubsub,
                cursors: &self.cursors,
                accesses: &self.accesses,
                namespaces: &self.namespaces,
                ranks: &self.ranks,
                candidates: &self.candidates,
                expired: &self.expired,
                takes_elements: true,
            },
            full: self.full.as_ref(),
            replied_bytes: 0,
        }
    }
}

/// Commands, a line each.
struct Lines(Vec<Vec<&'static [u8]>>);

fn lines(text: &'static str) -> Lines {
    Lines(text.split(" · ").map(|line| line.split(' ').map(str::as_bytes).collect()).collect())
}

impl Lines {
    fn list(&self) -> Vec<(&'static CommandSpec, Args<'_>)> {
        self.0.iter().map(|words| (resolve(Args::new(words)).unwrap(), Args::new(words))).collect()
    }
}

fn run<'r>(world: &World, lines: &'r Lines) -> Commanded<'r> {
    commands(&world.context(), lines.list().into_iter(), None)
}

fn replies(transacted: Transacted) -> Vec<Reply> {
    match transacted {
        Transacted::Done(replies) => replies,
        other => panic!("{other:?}"),
    }
}

fn serials(ops: &[OpId]) -> Vec<u64> {
    ops.iter().map(|op| op.serial()).collect()
}

fn items(commanded: &Commanded<'_>) -> Vec<Option<usize>> {
    commanded.done.iter().map(|done| done.item).collect()
}

#[test]
fn writes_of_a_buffer_make_one_item_until_a_key_comes_again() {
    let world = World::new();
    let text = lines("SET a 1 · SETV b 2 · GET a · SETV a 3 · SET c 4 · SET b 5 · SET b 6");
    let commanded = run(&world, &text);
    assert_eq!(items(&commanded), [Some(0), Some(0), None, Some(1), Some(1), Some(1), Some(2)]);
    assert_eq!(commanded.done[1].reply, Reply::version(op_at(100).version()));
    assert_eq!(commanded.done[3].reply, Reply::version(op_at(101).version()), "it foresees its item");
    assert_eq!(commanded.items.iter().map(|item| item.effects.len()).collect::<Vec<_>>(), [2, 3, 1]);
    assert_eq!(commanded.done[2].reply, Reply::bulk("1"));
    assert_eq!(serials(&commanded.rests.ops), [100], "the GET waits for the SET before it");
    assert!(commanded.stopped.is_none());
}

#[test]
fn items_are_bounded_but_a_command_is_one() {
    let world = World::new();
    let keys: Vec<String> = (0..ITEM_KEYS_MAX * 2 + 10).map(|i| format!("k{i}")).collect();
    let sets: Vec<Vec<&[u8]>> = keys.iter().map(|key| vec![&b"SET"[..], key.as_bytes(), b"v"]).collect();
    let spec = resolve(Args::new(&sets[0])).unwrap();
    let commanded = commands(&world.context(), sets.iter().map(|words| (spec, Args::new(words))), None);
    let sizes: Vec<_> = commanded.items.iter().map(|item| item.effects.len()).collect();
    assert_eq!(sizes, [ITEM_KEYS_MAX, ITEM_KEYS_MAX, 10]);
    let mut all = vec![&b"MSET"[..]];
    keys.iter().for_each(|key| all.extend([key.as_bytes(), b"v"]));
    let spec = resolve(Args::new(&all)).unwrap();
    let commanded = commands(&world.context(), std::iter::once((spec, Args::new(&all))), None);
    assert_eq!(commanded.items.len(), 1);
}

#[test]
fn what_reads_pending_items_names_them() {
    let mut world = World::new();
    world.has("n", "5", 90, None);
    world.has("settled", "5", 10, None);
    world.has("other", "x", 91, None);
    world.is_pending(90);
    world.is_pending(91);
    let text = lines("INCR n · INCR settled · GET other · SETNX other y · INCR n");
    let commanded = run(&world, &text);
    assert_eq!(items(&commanded), [Some(0), Some(0), None, None, Some(1)]);
    assert_eq!(serials(&commanded.items[0].reads), [90]);
    assert_eq!(serials(&commanded.items[1].reads), [100], "on top of the first INCR");
    assert_eq!(commanded.done[4].reply, Reply::Integer(7));
    assert_eq!(
        serials(&commanded.rests.ops),
        [91],
        "the failed SETNX rests on a write that may be cancelled"
    );
}

#[test]
fn errors_rest_on_what_they_saw() {
    let mut world = World::new();
    world.has("text", "x", 90, None);
    world.is_pending(90);
    let text = lines("INCR text · SET text y IFVERSION 1");
    let commanded = run(&world, &text);
    assert!(commanded.done.iter().all(|done| done.reply.is_error() && done.item.is_none()));
    assert_eq!(serials(&commanded.rests.ops), [90]);
}

#[test]
fn absence_rests_on_a_pending_clear() {
    let mut world = World::new();
    world.leader.clear = Some(op_at(95));
    world.is_pending(95);
    let text = lines("GET nothing · SETNX nothing 1");
    let commanded = run(&world, &text);
    assert_eq!(serials(&commanded.rests.ops), [95]);
    assert_eq!(serials(&commanded.items[0].reads), [95]);
}

#[test]
fn a_labelled_read_does_not_wait() {
    let mut world = World::new();
    world.has("k", "v", 90, None);
    world.has("old", "v", 10, None);
    world.is_pending(90);
    let text = lines("GETV k · GETV old");
    let commanded = run(&world, &text);
    let label = |at: usize| match &commanded.done[at].reply {
        Reply::Array(parts) => parts[2].clone(),
        reply => panic!("{reply:?}"),
    };
    assert_eq!((label(0), label(1)), (Reply::bulk("new"), Reply::bulk("stable")));
    assert!(commanded.rests.ops.is_empty());
}

#[test]
fn expiry_waits_for_an_item_that_carries_the_time() {
    let mut world = World::new();
    world.leader.last_time_ms = NOW_MS - 1000;
    world.has("long", "v", 10, Some(NOW_MS - 5000));
    world.has("just", "v", 11, Some(NOW_MS - 500));
    world.has("later", "v", 12, Some(NOW_MS + 1));
    let rests = |text| run(&world, &lines(text)).rests;
    assert!(!rests("GET long").on_time && !rests("GET later").on_time && !rests("GET none").on_time);
    assert!(rests("GET long").ops.is_empty());
    assert!(rests("GET just").on_time);
    let text = lines("SETNX just 1");
    let commanded = run(&world, &text);
    assert!(!commanded.rests.on_time, "its own item carries the time");
    world.leader.last_time_ms = NOW_MS;
    world.is_pending(99);
    assert_eq!(
        serials(&run(&world, &lines("GET just")).rests.ops),
        [99],
        "the last item carries it, once it is committed"
    );
}

#[test]
fn a_transaction_stores_the_last_of_each_key() {
    let mut world = World::new();
    world.has("n", "5", 90, None);
    world.is_pending(90);
    let text = lines("INCR n · INCR n · SETV m 1 · DEL m · GET n");
    let (transacted, item, rests) = transaction(&world.context(), &text.list(), &[], None);
    let item = item.expect("it writes");
    let version = Reply::version(op_at(100).version());
    let number = Reply::Integer;
    assert_eq!(replies(transacted), [number(6), number(7), version, number(1), Reply::bulk("7")]);
    assert!(item.effects.len() == 2 && !item.clears);
    assert_eq!(serials(&item.reads), [90]);
    assert!(!rests.wanted, "its replies share the item's fate");
    let reads = lines("GET n · GET none");
    let (_, item, rests) = transaction(&world.context(), &reads.list(), &[], None);
    assert!(item.is_none() && rests.wanted);
    assert_eq!(serials(&rests.ops), [90]);
}

#[test]
fn a_watched_key_with_another_version_stops_a_transaction() {
    let mut world = World::new();
    world.has("k", "v", 90, None);
    world.is_pending(90);
    let text = lines("SET a 1");
    let version = |serial| Watch::Version(op_at(serial).version());
    let with = |watched: &[(&[u8], Watch)]| transaction(&world.context(), &text.list(), watched, None);
    let (_, item, _) = with(&[(b"k", version(90)), (b"none", Watch::ABSENT)]);
    let reads = item.expect("unchanged").reads;
    assert_eq!(serials(&reads), [90], "that it is unchanged rests on a pending write");
    let (transacted, item, rests) = with(&[(b"k", version(1))]);
    assert!(matches!(transacted, Transacted::Changed) && item.is_none());
    assert_eq!(serials(&rests.ops), [90]);
    assert!(matches!(with(&[(b"none", version(5))]), (Transacted::Changed, None, _)));
}

#[test]
fn an_absent_key_counts_as_touched_by_tombstones_that_may_never_have_come() {
    let mut world = World::new();
    let text = lines("SET a 1");
    let absent = [(&b"none"[..], Watch::AbsentBefore(op_at(90).version()))];
    let run = |world: &World| transaction(&world.context(), &text.list(), &absent, None);
    assert!(matches!(run(&world), (Transacted::Done(_), Some(_), _)));
    // The tree came as files, and the tombstones up to there had been purged before.
    world.leader.without_tombstones = op_at(90);
    assert!(matches!(run(&world), (Transacted::Changed, None, _)));
}

#[test]
fn a_request_with_an_id_is_executed_once() {
    let mut world = World::new();
    let key = idempotency_record_key(b"id-1");
    let idempotency_key = Some((0, &key[..]));
    let text = lines("INCR n");
    let commanded = commands(&world.context(), text.list().into_iter(), idempotency_key);
    let record = commanded.items[0].record.clone().unwrap();
    assert_eq!((&record.key, record.expires_at), (&key, NOW_MS + IDEMPOTENCY_MS));
    // The item is stored, and pending.
    let mut batch = Batch::new();
    let attributes = Attributes { expires_at: Some(record.expires_at), tag: 0 };
    batch.put(&world.tree, &record.key, op_at(99).version(), &record.value, attributes);
    world.store.write(&batch, Durability::Written).unwrap().wait().unwrap();
    world.has("n", "1", 99, None);
    world.is_pending(99);
    let again = commands(&world.context(), text.list().into_iter(), idempotency_key);
    assert_eq!((again.done[0].reply.clone(), again.items.len()), (Reply::Integer(1), 0));
    assert_eq!(serials(&again.rests.ops), [99], "the retry waits for what it repeats");
    let other = lines("INCR m");
    let refused = commands(&world.context(), other.list().into_iter(), idempotency_key);
    assert!(refused.done[0].reply.is_error() && refused.items.is_empty());
    let unnamed = commands(&world.context(), text.list().into_iter(), None);
    assert_eq!(unnamed.done[0].reply, Reply::Integer(2));
    let (transacted, item, _) = transaction(&world.context(), &text.list(), &[], Some(&key));
    assert!(matches!(transacted, Transacted::Refused(_)) && item.is_none(), "it was no transaction");
}

/// Where the devices of all members are full, nothing could be deleted any more.
#[test]
fn on_a_full_device_only_deletes_make_items() {
    let mut world = World::new();
    world.has("k", "v", 90, None);
    world.full = Some(Error::DiskFull("full".into()));
    let text = lines("SET a 1 · DEL k · GET a · DEL none");
    let commanded = run(&world, &text);
    assert_eq!(items(&commanded), [None, Some(0), None, None]);
    assert_eq!(commanded.done[0].reply, Error::DiskFull("full".into()).reply());
    assert_eq!(commanded.done[2].reply, Reply::Nil, "what was refused is not seen");
    for (text, is_taken) in [("DEL k · GET a", true), ("DEL k · SET a 1", false)] {
        let text = lines(text);
        let (transacted, item, _) = transaction(&world.context(), &text.list(), &[], None);
        let is_refused = matches!(transacted, Transacted::Refused(_));
        assert_eq!((item.is_some(), is_refused), (is_taken, !is_taken), "all of it or nothing");
    }
}

#[test]
fn one_batch_takes_so_much_and_the_rest_comes_after() {
    let world = World::new();
    let value = vec![b'x'; 400_000];
    let words: Vec<Vec<&[u8]>> = (0..5).map(|_| vec![&b"SET"[..], b"k", &value]).collect();
    let spec = resolve(Args::new(&words[0])).unwrap();
    let commanded = commands(&world.context(), words.iter().map(|words| (spec, Args::new(words))), None);
    assert_eq!(commanded.done.len(), 3);
    assert!(matches!(commanded.stopped, Some(Needs::Turn)));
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
    (1..=3).for_each(|serial| world.has(&format!("k{serial}"), &value, serial, None));
    let text = lines("GET k1 · GET k2 · GET k3 · SET k1 y");
    let commanded = run(&world, &text);
    assert_eq!((commanded.done.len(), commanded.items.len()), (2, 0), "no later command is executed either");
    assert!(matches!(commanded.stopped, Some(Needs::NextAnswer)));
    let context = EvalContext { replied_bytes: 7 << 20, ..world.context() };
    assert_eq!(commands(&context, text.list().into_iter(), None).done.len(), 0, "with those before it");
}

#[test]
fn a_command_too_large_to_forward_is_refused_before_anything_is_done() {
    let mut world = World::new();
    let value = "x".repeat(20 << 20);
    world.has("k", &value, 1, None);
    let text = lines("INCR n · MGET k k k k");
    let commanded = run(&world, &text);
    assert!(commanded.done[1].reply.is_error() && !commanded.done[0].reply.is_error());
    let text = lines("INCR n · GET k");
    let whole = transaction(&world.context(), &text.list(), &[], None);
    assert!(matches!(whole, (Transacted::Refused(_), None, _)), "its replies are too long");
    // Of a leader with much memory.
    let limits =
        Limits { value_bytes_max: 1 << 30, batch_bytes_max: 1 << 30, reply_bytes_max: 1 << 30, packed: None };
    let tools = Tools { limits: &limits, ..world.context().tools };
    let context = EvalContext { tools, ..world.context() };
    let text = lines("SET a 1 · APPEND k y");
    assert_eq!(commands(&context, text.list().into_iter(), None).items[0].effects.len(), 2);
    let value = value.as_bytes();
    let words: [&[u8]; 9] = [b"MSET", b"a", value, b"b", value, b"c", value, b"d", value];
    let command = (resolve(Args::new(&words)).unwrap(), Args::new(&words));
    let refused = commands(&context, std::iter::once(command), None);
    assert!(refused.done[0].reply.is_error() && refused.items.is_empty());
    let refused = transaction(&context, &[command], &[], None);
    assert!(matches!(refused, (Transacted::Refused(_), None, _)));
}

#[test]
fn a_watch_rests_on_what_is_pending() {
    let mut world = World::new();
    world.has("k", "v", 90, None);
    world.is_pending(90);
    let (found, rests) = watch(&world.context(), &[b"k", b"none"]).unwrap().unwrap();
    let next = op_at(100).version();
    assert_eq!(found, [Watch::Version(op_at(90).version()), Watch::AbsentBefore(next)]);
    assert_eq!(serials(&rests.ops), [90]);
}

#[test]
fn what_is_not_in_memory_stops_the_commands_behind() {
    let fs = SimFs::new(1);
    let mut world = World::on(&fs);
    world.has("k", "v", 10, None);
    world.store.flush().unwrap();
    world.store.close().unwrap();
    let fs = fs.after_kill();
    let world = World::on(&fs);
    fs.set_cold_reads(1);
    let text = lines("SET a 1 · APPEND k x · GET a");
    let commanded = run(&world, &text);
    assert_eq!((commanded.done.len(), commanded.items.len()), (1, 1), "what came before goes on");
    let is_cold = |needs: &Needs| match needs {
        Needs::Keys { keys, with_values: true } => keys.iter().all(|(_, key)| key == b"k"),
        _ => false,
    };
    assert!(commanded.stopped.as_ref().is_some_and(is_cold), "{:?}", commanded.stopped);
    let (whole, ..) = transaction(&world.context(), &text.list(), &[], None);
    assert!(matches!(&whole, Transacted::Blocked(1, needs) if is_cold(needs)), "{whole:?}");
}

#[test]
fn all_that_a_command_lacks_is_named_at_once() {
    let fs = SimFs::new(1);
    let mut world = World::on(&fs);
    for key in ["{k}", "{k}1", "{k}2"] {
        world.has(key, "v", 10, None);
    }
    world.store.flush().unwrap();
    world.store.close().unwrap();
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
    let (Transacted::Blocked(0, needs), ..) = transaction(&world.context(), &text.list(), &[], None) else {
        panic!("nothing is in memory");
    };
    assert_eq!(lacks(Some(needs)), all);
}
