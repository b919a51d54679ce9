//! Directed tests, each for one specific scenario.

use super::client::Client;
use super::group::Group;
use super::node::{Key, Node, group_of};
use super::{check, heal, seeds};
use kvorum_catalog::clock::TrustedTime;
use kvorum_catalog::keys::tree_name;
use kvorum_engine::fs::sim::{Fault, Operation};
use kvorum_engine::{Attributes, Batch, Durability, TreeSettings};
use kvorum_replica::{
    Done, Draft, Outbox, ReplicaInput, ReplicaParts, ReplicaRole, ShardMessage, ShardReplica, WriteSet,
};
use kvorum_sync::{
    Epoch, Fetch, Gather, Holders, Membership, Message, Moment, OpId, Promise, StoreId, Token, TransferId,
    Want,
};

pub(crate) fn epoch(number: u32) -> Epoch {
    Epoch::new(number).unwrap()
}

/// Regression: streamed items had moved the applied index and the GC watermark past a piece of a transfer.
/// The store rejected the piece, and the replica halted.
#[test]
fn a_shard_that_was_written_in_standalone_mode_becomes_replicated() {
    for seed in seeds(12) {
        let first = Node::in_group(group_of(seed), StoreId(11), seed);
        let mut client = Client::default();
        {
            let parts = first.parts(1);
            for (serial, shard) in (1..40).zip(parts.group.shards.iter().cycle()) {
                let tree = parts.store.tree(&tree_name(shard), TreeSettings::with_history()).unwrap();
                let op = OpId::new(epoch(1), serial);
                let (key, value) =
                    (format!("\u{10}key-{serial}"), format!("alone-{serial}-{}", "x".repeat(300)));
                let mut batch = Batch::new();
                batch.put(&tree, key.as_bytes(), op.version(), value.as_bytes(), Attributes::default());
                parts.store.write(&batch, Durability::Synced).unwrap().wait().unwrap();
                client.wrote_alone(op, Key { shard: shard.index, name: key.into() }, value.as_bytes());
            }
            let mut batch = Batch::new();
            let converted = ShardReplica::convert(&parts, epoch(2), 1000, &mut batch).unwrap();
            assert_eq!(converted, Some(OpId::new(epoch(2), 0)));
            parts.store.write(&batch, Durability::Synced).unwrap().wait().unwrap();
            let again = ShardReplica::convert(&parts, epoch(3), 2000, &mut Batch::new()).unwrap();
            assert_eq!(again, None, "there is a member already");
        }
        let others = [12, 13].map(|id| Node::in_group(group_of(seed), StoreId(id), seed ^ id));
        let mut group = Group::of(seed, std::iter::once(first).chain(others).collect(), 1, client);
        for _ in 0..1500 {
            group.turn();
            if group.dice.u8(..8) == 0 {
                group.write();
            }
        }
        heal(&mut group, seed);
        check(&group);
        assert!(group.met.files > 0, "what was written alone goes as files: {:?}", group.met);
        assert!(group.met.committed > 0);
    }
}

/// Regression: a leader with more memory can accept a batch that is larger than the other stores' limit.
/// Rejecting the batch halted a member permanently, whether it arrived by normal replication, during a leader
/// change, or in a catch-up transfer.
#[test]
fn followers_store_an_accepted_item_regardless_of_their_memory_limit() {
    for seed in seeds(4) {
        let mut group = Group::new(seed);
        // Exceed the stores' batch limit of 1 MiB.
        group.client.large = 1_300_000;
        for turn in 0..2400 {
            group.turn();
            if turn % 8 == 0 {
                group.write();
            }
            if turn % 400 == 399 {
                let at = group.leading().unwrap_or(0);
                group.crash(at, turn % 800 == 799, 30_000);
            }
            if turn == 1500 && !group.is_changing() {
                group.wipe(0);
            }
        }
        heal(&mut group, seed);
        check(&group);
        assert!(group.met.committed > 0, "{:?}", group.met);
    }
}

#[test]
fn a_replica_with_divergent_data_is_detected_and_rebuilt() {
    for seed in seeds(12) {
        let mut group = Group::new(seed);
        group.healed = true;
        for turn in 0..4000 {
            group.turn();
            if turn % 16 == 0 && turn < 3000 {
                group.write();
            }
            if turn == 1000 {
                let leading = group.leading().expect("there is a leader by now");
                group.spoils = Some(group.nodes[(leading + 1) % 3].id);
            }
        }
        assert!(group.spoils.is_none() && group.met.quarantined > 0, "seed {seed}: {:?}", group.met);
        heal(&mut group, seed);
        check(&group);
        assert!(group.met.installed > 0, "it got another tree: {:?}", group.met);
    }
}

/// Starts the only member of a group and steps it until it is the leader.
pub(crate) fn lead(node: &mut Node) {
    let mut out = Outbox::default();
    node.start(1, 7, &mut out);
    let process = node.process.as_mut().unwrap();
    let membership = Membership::steady(&[node.id]);
    process.member.step(Moment(2), ReplicaInput::Nominate { epoch: epoch(1), membership }, &mut out);
    for _ in 0..4 {
        let synced = process.sync();
        process.member.step(Moment(3), ReplicaInput::Durable(synced), &mut out);
    }
    assert!(process.member.leads() && out.led);
}

/// Regression test: while large writes filled the window of uncommitted bytes, small ones were refused with them, so
/// a light writer had to win a race against the bulk loads for each of its writes.
#[test]
fn a_full_window_accepts_a_limited_amount_of_small_writes() {
    let mut node = Node::new(StoreId(5), 3);
    lead(&mut node);
    let member = &mut node.process.as_mut().unwrap().member;
    let mut propose = |value_bytes: usize| {
        let mut writes = WriteSet::new();
        writes.put(b"\x10k", &vec![0; value_bytes], Attributes::default());
        let draft = Draft { wall_ms: 1, writes, ..Draft::default() };
        member.propose(Moment(9), draft, &mut Batch::new(), &mut Outbox::default()).is_ok()
    };

    assert!(propose(10_000));
    assert!(!propose(10_000), "the window of 8 KiB is full");

    let accepted = (0..20).take_while(|_| propose(100)).count();
    assert!((2..=5).contains(&accepted), "{accepted} small writes fit into a sixteenth of the window");
}

#[test]
fn a_replica_halts_when_the_store_refuses_a_record() {
    let mut node = Node::new(StoreId(5), 3);
    lead(&mut node);
    let process = node.process.as_mut().unwrap();
    let mut out = Outbox::default();
    let propose = |member: &mut ShardReplica, out: &mut Outbox, token: u64| {
        let mut writes = WriteSet::new();
        writes.put(b"\x10k", b"v", Attributes::default());
        let draft = Draft { token: Some(Token(token)), wall_ms: 1, writes, ..Draft::default() };
        let mut batch = Batch::new();
        member.propose(Moment(9), draft, &mut batch, out).unwrap();
        batch
    };
    let first = propose(&mut process.member, &mut out, 1);
    let commit = process.store.write_admitted(&first, Durability::Synced).unwrap();
    process.member.stored(commit.sequence(), &mut out);
    node.fs.inject(Fault::once(Operation::Sync, "wal"));
    assert!(commit.wait().is_err());
    let second = propose(&mut process.member, &mut out, 2);
    let error = process.store.write_admitted(&second, Durability::Synced).map(drop).unwrap_err();
    process.member.lost(error, &mut out);
    assert_eq!(process.member.role(), ReplicaRole::Halted);
    assert!(out.halted.is_some() && out.sends.is_empty());
    let unknown = |token| (Token(token), Done::Unknown);
    assert_eq!(out.done, [unknown(1), unknown(2)], "this replica will never know");
    assert!(process.member.capacity().is_err());

    node.fs.heal();
    node.crash(false, 0);
    lead_again(&mut node);
}

/// A replica that cannot store its promise to follow a new epoch (like a Raft vote) must halt, and not
/// continue as if the promise were durable.
#[test]
fn a_replica_halts_when_the_store_refuses_its_promise() {
    let mut node = Node::new(StoreId(5), 3);
    lead(&mut node);
    let process = node.process.as_mut().unwrap();
    node.fs.inject(Fault::once(Operation::Sync, "wal"));
    let tree = process.store.tree("other", TreeSettings::default()).unwrap();
    let mut batch = Batch::new();
    batch.put(&tree, b"k", 1, b"v", Attributes::default());
    assert!(process.store.write(&batch, Durability::Synced).and_then(|commit| commit.wait()).is_err());
    let mut out = Outbox::default();
    let membership = Membership::steady(&[node.id]);
    process.member.step(Moment(9), ReplicaInput::Nominate { epoch: epoch(2), membership }, &mut out);
    assert_eq!(process.member.role(), ReplicaRole::Halted);
    assert!(out.halted.is_some() && out.sends.is_empty());
}

/// A member that lost its promise in a power failure could also follow an earlier epoch.
#[test]
fn a_promise_is_sent_only_when_it_is_durable() {
    let mut node = Node::new(StoreId(5), 3);
    let mut out = Outbox::default();
    node.start(1, 7, &mut out);
    let process = node.process.as_mut().unwrap();
    let promise = Promise { epoch: epoch(1), manager: StoreId(6), nonce: 1 };
    let gather = Gather { promise, membership: Membership::steady(&[node.id, StoreId(6)]) };
    let message = ShardMessage::of(Message::Gather(Box::new(gather)));
    process.member.step(Moment(2), ReplicaInput::Message { from: StoreId(6), message }, &mut out);
    let has_promised =
        |out: &Outbox| out.sends.iter().any(|send| matches!(send.message.message, Message::Promised(_)));
    assert!(!has_promised(&out));
    let synced = process.sync();
    process.member.step(Moment(3), ReplicaInput::Durable(synced), &mut out);
    assert!(has_promised(&out));
}

/// The node that pauses a shard for a backup may crash before it resumes the shard, and writers must not wait
/// for it forever.
#[test]
fn a_pause_ends_at_its_deadline() {
    let mut node = Node::new(StoreId(5), 3);
    lead(&mut node);
    let (member, mut out) = (&mut node.process.as_mut().unwrap().member, Outbox::default());
    assert_eq!(member.pause(Moment(100)), Some(epoch(1)));
    assert!(member.capacity().is_err() && !member.is_idle(), "it is told the time until it goes on");
    assert!(member.resume(Moment(99), &mut out) && member.capacity().is_ok());
    member.pause(Moment(100));
    member.step(Moment(99), ReplicaInput::Tick, &mut out);
    assert!(member.capacity().is_err());
    member.step(Moment(100), ReplicaInput::Tick, &mut out);
    assert!(member.capacity().is_ok());
    assert!(!member.resume(Moment(100), &mut out), "it may have taken writes since");
}

/// Restarts the node on the same disk and makes it the leader of a new epoch.
fn lead_again(node: &mut Node) {
    let mut out = Outbox::default();
    node.start(20, 8, &mut out);
    let process = node.process.as_mut().unwrap();
    let membership = Membership::steady(&[node.id]);
    let below = ReplicaInput::Nominate { epoch: epoch(1), membership: membership.clone() };
    process.member.step(Moment(21), below, &mut out);
    assert!(!process.member.leads(), "a manager that restarted never acts in its old epoch");
    process.member.step(Moment(22), ReplicaInput::Nominate { epoch: epoch(2), membership }, &mut out);
    for _ in 0..4 {
        let synced = process.sync();
        process.member.step(Moment(23), ReplicaInput::Durable(synced), &mut out);
    }
    assert!(process.member.leads());
}

/// Writes at the leader, and returns the op id of the first item written.
fn write_one(group: &mut Group) -> OpId {
    loop {
        let next = group.leading().and_then(|at| group.nodes[at].member().unwrap().next_op());
        group.write();
        let leader = group.leading().map(|at| group.nodes[at].member().unwrap());
        if let Some(next) = next.filter(|next| leader.is_some_and(|leader| leader.next_op() > Some(*next))) {
            return next;
        }
        group.turn();
    }
}

#[test]
fn holders_of_an_item_are_reported_once_there_are_enough_or_at_the_deadline() {
    for seed in seeds(6) {
        let mut group = Group::new(seed);
        heal(&mut group, seed);
        let gone = (group.leading().unwrap() + 1) % 3;
        group.crash(gone, true, 0);
        group.nodes[gone].down_until = u64::MAX;
        let op = write_one(&mut group);
        let until = group.now + 300_000;
        group.watch(Token(1), op, 2, until);
        while group.held.is_empty() {
            group.turn();
        }
        assert_eq!(group.held, [(Token(1), Holders { leader: true, others: 1 })], "seed {seed}");
        assert!(group.now >= until, "seed {seed}: one more might have come");

        heal(&mut group, seed);
        let op = write_one(&mut group);
        group.watch(Token(2), op, 2, u64::MAX);
        assert_eq!(group.held.len(), 1, "seed {seed}: no replica can have said so yet");
        while group.held.len() < 2 {
            group.turn();
        }
        assert_eq!(group.held[1], (Token(2), Holders { leader: true, others: 2 }), "seed {seed}");
        for node in &mut group.nodes {
            node.crash(true, 0);
            let held = node.parts(9).store.find_tree("n0/s3").unwrap().note(op.version()).unwrap();
            assert!(held.is_some(), "seed {seed}: a power loss took {op} from {}", node.id);
        }
    }
}

/// Regression: a reopened replica had lost its GC watermark. In response to a late message, it sent files for
/// a target below the watermark, and the receiver lacked values although its digest was correct.
#[test]
fn a_reopened_replica_does_not_serve_history_that_it_had_purged() {
    let mut node = Node::new(StoreId(5), 4);
    lead(&mut node);
    let mut out = Outbox::default();
    let process = node.process.as_mut().unwrap();
    for round in 1..=40 {
        let now = Moment(round * 1_000_000);
        let mut writes = WriteSet::new();
        writes.put(b"\x10k", &round.to_le_bytes(), Attributes::default());
        let mut batch = Batch::new();
        let draft = Draft { wall_ms: round, writes, ..Draft::default() };
        process.member.propose(now, draft, &mut batch, &mut out).unwrap();
        let commit = process.store.write_admitted(&batch, Durability::Synced).unwrap();
        process.member.stored(commit.sequence(), &mut out);
        let synced = process.sync();
        process.member.step(now, ReplicaInput::Durable(synced), &mut out);
        process.member.step(now, ReplicaInput::Tick, &mut out);
        process.member.upkeep(now, 0, TrustedTime::MAX, &mut out).unwrap();
    }
    process.sync();
    node.crash(false, 0);
    let mut out = Outbox::default();
    node.start(50_000_000, 8, &mut out);
    let process = node.process.as_mut().unwrap();
    // `upto` is below the GC watermark for history and `since` is below the one for tombstones, so only a
    // file transfer could serve this request.
    let want = Want::Final { since: OpId::ZERO, upto: OpId::new(epoch(1), 20), doubtful: Vec::new() };
    let transfer = TransferId { nonce: 1, number: 1 };
    let fetch = Fetch { transfer, epoch: epoch(1), want, next: 0, credit: 4, cursor: [].into() };
    let message = ShardMessage::of(Message::Fetch(Box::new(fetch)));
    process.member.step(Moment(50_000_001), ReplicaInput::Message { from: StoreId(6), message }, &mut out);
    let answers: Vec<&Message> = out.sends.iter().map(|send| &send.message.message).collect();
    assert!(answers.contains(&&Message::CannotServe { transfer }), "{answers:?}");
    assert!(out.jobs.is_empty());
}

/// Returns the number of entries in the tree of each shard of the group.
fn entries(parts: &ReplicaParts) -> impl Iterator<Item = u64> {
    parts.group.shards.iter().map(|shard| parts.store.find_tree(&tree_name(shard)).unwrap().stats().entries)
}

/// Regression: the data of a shard that had moved to other nodes stayed on the disk.
#[test]
fn a_removed_replica_leaves_no_data_and_may_come_back() {
    for seed in seeds(6) {
        let nodes = [11, 12, 13, 14].map(|id| Node::in_group(group_of(seed), StoreId(id), seed ^ id)).into();
        let mut group = Group::of(seed, nodes, 3, Client::default());
        let all = group.target.clone();
        group.target.retain(|store| *store != StoreId(14));
        for turn in 0..1500 {
            group.turn();
            if turn % 8 == 0 {
                group.write();
            }
        }
        group.target = [11, 12, 14].map(StoreId).into();
        while group.is_changing() {
            group.turn();
        }
        let gone = 2;
        group.crash(gone, true, 0);
        group.nodes[gone].down_until = u64::MAX;
        let late = epoch(1 << 20);
        {
            let parts = group.nodes[gone].parts(91);
            assert!(
                !ShardReplica::destroy(&parts, Epoch::ZERO).unwrap(),
                "seed {seed}: the map is from before it joined"
            );
            assert!(entries(&parts).all(|entries| entries > 0), "seed {seed}");
            assert!(ShardReplica::destroy(&parts, late).unwrap(), "seed {seed}");
        }
        group.nodes[gone].crash(true, u64::MAX);
        {
            let parts = group.nodes[gone].parts(92);
            assert!(entries(&parts).all(|entries| entries == 0), "seed {seed}");
            let others = parts.store.tree_names().iter().filter(|name| name.contains('~')).count();
            assert_eq!(others, 0, "seed {seed}: nothing half-made stays");
            assert!(!ShardReplica::destroy(&parts, late).unwrap(), "seed {seed}: once is enough");
        }
        group.nodes[gone].crash(true, 0);
        group.target = all;
        for turn in 0..1500 {
            group.turn();
            if turn % 8 == 0 {
                group.write();
            }
        }
        heal(&mut group, seed);
        check(&group);
    }
}

/// Regression: reads that were waiting at a replica that halted or was closed got no reply until the request
/// timed out.
#[test]
fn a_waiting_read_is_answered_when_the_replica_halts() {
    let mut node = Node::new(StoreId(5), 3);
    lead(&mut node);
    let process = node.process.as_mut().unwrap();
    let mut out = Outbox::default();
    let mut writes = WriteSet::new();
    writes.put(b"\x10k", b"v", Attributes::default());
    let draft = Draft { token: Some(Token(1)), wall_ms: 1, writes, ..Draft::default() };
    let mut batch = Batch::new();
    let op = process.member.propose(Moment(9), draft, &mut batch, &mut out).unwrap();
    let commit = process.store.write_admitted(&batch, Durability::Synced).unwrap();
    process.member.stored(commit.sequence(), &mut out);
    process.member.read(Moment(9), Token(2), &[op], &mut out);
    let wanted = Holders { leader: true, others: 0 };
    process.member.watch(Moment(9), Token(3), op, wanted, Moment(u64::MAX), &mut out);
    assert!(out.done.is_empty(), "all three wait for the disk");
    let error = kvorum_engine::Error::Invalid("no disk".to_owned());
    process.member.lost(error, &mut out);
    assert_eq!(out.done, [(Token(1), Done::Unknown), (Token(3), Done::Again), (Token(2), Done::Again)]);
}

#[test]
fn a_busy_replica_trims_its_history_unless_a_reader_has_asked_to_keep_it() {
    let mut node = Node::new(StoreId(5), 4);
    lead(&mut node);
    let (process, mut out, mut ops) = (node.process.as_mut().unwrap(), Outbox::default(), Vec::new());
    process.member.keep_history_until(Moment(1_500_000));
    for round in 1..=30 {
        let (now, mut batch) = (Moment(round * 100_000), Batch::new());
        ops.push(process.member.propose(now, Draft::default(), &mut batch, &mut out).unwrap());
        let commit = process.store.write_admitted(&batch, Durability::Synced).unwrap();
        process.member.stored(commit.sequence(), &mut out);
        let synced = process.sync();
        process.member.step(now, ReplicaInput::Durable(synced), &mut out);
        process.member.step(now, ReplicaInput::Tick, &mut out);
        process.member.upkeep(now, 5_000_000, TrustedTime::MAX, &mut out).unwrap();
        process.member.trim_history(now, 250_000, &mut out).unwrap();
        let tree = &process.member.trees().as_slice()[0];
        let is_readable = |op: &&OpId| tree.get(b"\x10k", &kvorum_engine::View::at(op.version())).is_ok();
        let readable = ops.iter().filter(is_readable).count() as u64;
        assert!(
            if round < 15 { readable == round } else { (3..8).contains(&readable) },
            "{readable} in round {round}"
        );
        assert_eq!(tree.tombstone_floor(), 0, "tombstones are kept for the longer time");
    }
}
