//! Counterexamples that involve the tree. They use a small model of a versioned tree, with sources ordered by
//! age, retract markers, tombstones and floors. The engine's own tests show that the real tree follows the
//! same rules.

use kvorum_sync::{
    Config, Durable, Effect, Effects, Fetch, Input, Item, Message, Moment, OpId, Piece, Promise, Record,
    Replica, Rule, ShortList, StoreId, TransferId, TransferKind, Want,
};

use crate::group::{config, epoch, item, op, store, without};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Value,
    Tombstone,
    Retract,
}

/// A model of an LSM tree with a single key. Both its sources (memtable and tables) and the entries within
/// each are ordered from newest to oldest.
#[derive(Default)]
struct Tree {
    sources: Vec<Vec<(OpId, Kind)>>,
    floor: OpId,
}

impl Tree {
    fn of(entries: &[(OpId, Kind)]) -> Tree {
        Tree { sources: vec![entries.iter().rev().copied().collect()], floor: OpId::ZERO }
    }

    fn add(&mut self, op: OpId, kind: Kind) {
        if self.sources.is_empty() {
            self.sources.push(vec![]);
        }
        self.sources[0].insert(0, (op, kind));
    }

    fn flush(&mut self) {
        self.sources.insert(0, vec![]);
    }

    /// Returns the newest version at or below `at` that is not retracted, if it is a value.
    fn get(&self, at: OpId) -> Option<OpId> {
        let mut retracted = Vec::new();
        let mut best: Option<(OpId, Kind)> = None;
        for (op, kind) in self.sources.iter().flatten().copied() {
            match kind {
                Kind::Retract => retracted.push(op),
                _ if op > at || retracted.contains(&op) => {}
                _ => best = best.filter(|(best, _)| *best >= op).or(Some((op, kind))),
            }
        }
        best.filter(|(_, kind)| *kind == Kind::Value).map(|(op, _)| op)
    }

    /// Compacts all memtables and tables into one. Of the versions at or below the GC watermark, only the
    /// newest is kept.
    fn compact(&mut self) {
        let newest = self.get(self.floor);
        let keep = |op: OpId| op > self.floor || Some(op) == newest;
        let all =
            self.sources.iter().flatten().copied().filter(|(op, kind)| *kind == Kind::Retract || keep(*op));
        self.sources = vec![all.collect()];
    }

    /// Compacts only the newest source. A retract marker may be dropped only if no older source holds the
    /// entry that it retracts; `too_early` violates this rule.
    fn compact_newest(&mut self, too_early: bool) {
        let older: Vec<OpId> = self.sources.iter().skip(1).flatten().map(|(op, _)| *op).collect();
        self.sources[0].retain(|(op, kind)| *kind != Kind::Retract || (older.contains(op) && !too_early));
    }
}

fn follower(config: &Config, durable: &Durable) -> (Replica, Effects) {
    let mut out = Effects::new();
    let replica = Replica::recover(store(1), 1, config.clone(), durable, true, &mut out);
    (replica, out)
}

fn in_epoch(number: u32, tail: &[Item]) -> Durable {
    Durable {
        promise: Promise { epoch: epoch(number), manager: store(2), nonce: 1 },
        epoch: epoch(number),
        tail: tail.iter().map(|item| (item.op, item.clone())).collect(),
        ..Durable::default()
    }
}

fn from_two(replica: &mut Replica, message: Message, out: &mut Effects) -> Vec<Effect> {
    replica.step(Moment(2), Input::Message { from: StoreId(2), message }, out);
    out.drain().collect()
}

/// Makes the follower adopt epoch 2, which inherits no items above op id 1.1, and returns the op ids that the
/// follower rolls back.
fn adopt_epoch_two(replica: &mut Replica, out: &mut Effects) -> Vec<OpId> {
    let adopt = kvorum_sync::Adopt {
        promise: Promise { epoch: epoch(2), manager: store(2), nonce: 1 },
        basis_epoch: epoch(1),
        applied: kvorum_sync::Applied { op: op(1, 1), ..kvorum_sync::Applied::default() },
        basis: vec![],
        basis_end: op(1, 1),
        sources: ShortList::one(store(2)),
        head: op(1, 1),
    };
    let effects = from_two(replica, Message::Adopt(Box::new(adopt)), out);
    let adoption = effects.into_iter().find_map(|effect| match effect {
        Effect::Persist { record: Record::Adopt(adoption), .. } => Some(adoption.retract),
        _ => None,
    });
    adoption.unwrap()
}

#[test]
fn shipped_table_contains_pending() {
    // The transferred table file contains op id 2.7, which is uncommitted at the source and is cancelled
    // later. The receiver must not keep it.
    let seen = |config: &Config| {
        let (mut replica, mut out) = follower(config, &in_epoch(2, &[]));
        let upto = kvorum_sync::Applied { op: op(2, 6), ..kvorum_sync::Applied::default() };
        let resume = Message::Resume { epoch: epoch(2), upto, sources: ShortList::one(store(2)) };
        from_two(&mut replica, resume, &mut out);
        let piece = Piece {
            transfer: TransferId { nonce: 1, number: 1 },
            epoch: epoch(2),
            number: 0,
            transfer_kind: TransferKind::Files,
            items: vec![],
            cursor: [].into(),
            end: Some(vec![]),
        };
        let effects = from_two(&mut replica, Message::Piece(Box::new(piece)), &mut out);
        let Some(Effect::Ingest { ceiling: Some(ceiling), .. }) = effects.first() else {
            panic!("{effects:?}")
        };
        let table = [(op(2, 5), Kind::Value), (op(2, 7), Kind::Value)];
        let taken: Vec<_> = table.into_iter().filter(|(op, _)| op <= ceiling).collect();
        Tree::of(&taken).get(OpId::MAX)
    };
    assert_eq!(seen(&config()), Some(op(2, 5)));
    assert_eq!(
        seen(&without(Rule::TransferCeiling)),
        Some(op(2, 7)),
        "without a ceiling the pending version shows"
    );
}

#[test]
fn delta_after_tombstone_gc() {
    // The key was deleted at 2.2, and the source has purged that tombstone. The receiver still has the value
    // from 2.1.
    let left = |config: &Config| {
        let mut durable = in_epoch(2, &[]);
        durable.applied.op = op(2, 6);
        let (mut replica, mut out) = follower(config, &durable);
        replica.step(Moment(2), Input::GcWatermarks { floor: op(2, 6), gc_floor: op(2, 2) }, &mut out);
        let fetch = Fetch {
            transfer: TransferId { nonce: 9, number: 1 },
            epoch: epoch(2),
            want: Want::Final { since: op(2, 1), upto: op(2, 6), doubtful: vec![] },
            next: 0,
            credit: 1,
            cursor: [].into(),
        };
        let effects = from_two(&mut replica, Message::Fetch(Box::new(fetch)), &mut out);
        let Some(Effect::ReadPiece { transfer_kind, .. }) = effects.first() else { panic!("{effects:?}") };
        // Files replace the receiver's tree, while a delta is applied on top of it.
        let receiver = if *transfer_kind == TransferKind::Files {
            Tree::default()
        } else {
            Tree::of(&[(op(2, 1), Kind::Value)])
        };
        receiver.get(op(2, 6))
    };
    assert_eq!(left(&config()), None);
    assert_eq!(left(&without(Rule::DeltaAboveGcFloor)), Some(op(2, 1)), "the deleted key is back");
}

#[test]
fn floor_passes_pending_then_retract() {
    let run = |floor_at_pending: bool| {
        let mut durable = in_epoch(1, &[item(op(1, 2), &[])]);
        durable.applied.op = op(1, 1);
        let (mut replica, mut out) = follower(&config(), &durable);
        let mut tree = Tree::of(&[(op(1, 1), Kind::Value), (op(1, 2), Kind::Value)]);
        assert_eq!(replica.pending(), [op(1, 2)]);
        // The GC watermark must follow the applied index, not the items that are merely stored.
        tree.floor = if floor_at_pending { op(1, 2) } else { replica.applied().op };
        tree.compact();
        for op in adopt_epoch_two(&mut replica, &mut out) {
            tree.add(op, Kind::Retract);
        }
        tree.get(OpId::MAX)
    };
    assert_eq!(run(false), Some(op(1, 1)));
    assert_eq!(run(true), None, "a floor above the checkpoint lost a committed value");
    // With `Rule::RetractAtAdoption` disabled, the follower rolls back nothing, so the cancelled value would
    // stay.
    let (mut replica, mut out) = follower(&without(Rule::RetractAtAdoption), &{
        let mut durable = in_epoch(1, &[item(op(1, 2), &[])]);
        durable.applied.op = op(1, 1);
        durable
    });
    assert!(adopt_epoch_two(&mut replica, &mut out).is_empty());
}

#[test]
fn retract_marker_dropped_before_put() {
    // 1.2 is in an older table when it is retracted, so its marker must survive the compaction of the newer
    // table. If the epoch that cancelled 1.2 never gets a leader, the item may still be committed, so a later
    // put of the same version must be visible.
    let run = |too_early: bool| {
        let mut durable = in_epoch(1, &[item(op(1, 2), &[])]);
        durable.applied.op = op(1, 1);
        let (mut replica, mut out) = follower(&config(), &durable);
        let mut tree = Tree::of(&[(op(1, 1), Kind::Value), (op(1, 2), Kind::Value)]);
        tree.flush();
        for op in adopt_epoch_two(&mut replica, &mut out) {
            tree.add(op, Kind::Retract);
        }
        tree.compact_newest(too_early);
        tree
    };
    let mut sound = run(false);
    assert_eq!(sound.get(OpId::MAX), Some(op(1, 1)));
    sound.add(op(1, 2), Kind::Value);
    assert_eq!(sound.get(OpId::MAX), Some(op(1, 2)), "the same version put again lives");
    sound.add(op(1, 3), Kind::Tombstone);
    assert_eq!(sound.get(OpId::MAX), None);
    assert_eq!(
        run(true).get(OpId::MAX),
        Some(op(1, 2)),
        "a marker dropped too early brings the cancelled value back"
    );
}

/// Delivers one piece of a catch-up transfer that covers op ids 2.1 to 2.6. The pieces come in version order:
/// the first has the key's value, and the last has its tombstone.
fn fill(replica: &mut Replica, tree: &mut Tree, number: u64, entry: (OpId, Kind), out: &mut Effects) {
    let piece = Piece {
        transfer: TransferId { nonce: 1, number: 1 },
        epoch: epoch(2),
        number,
        transfer_kind: TransferKind::Delta,
        items: vec![entry.0],
        cursor: [].into(),
        end: None,
    };
    let effects = from_two(replica, Message::Piece(Box::new(piece)), out);
    if matches!(effects.first(), Some(Effect::Ingest { .. })) {
        tree.add(entry.0, entry.1);
        let input = Input::Ingested { transfer: TransferId { nonce: 1, number: 1 }, number };
        replica.step(Moment(2), input, out);
        out.drain();
    }
}

fn write_from_two(replica: &mut Replica, tree: &mut Tree, entry: (OpId, Kind), commit_index: OpId) {
    let mut out = Effects::new();
    let write = Message::Write { epoch: epoch(2), item: item(entry.0, &[]), commit_index };
    for effect in from_two(replica, write, &mut out) {
        if let Effect::Persist { id, record, .. } = effect {
            if matches!(record, Record::Item(_)) {
                tree.add(entry.0, entry.1);
            }
            replica.step(Moment(2), Input::Persisted { upto: id }, &mut out);
        }
    }
    replica.step(Moment(2), Input::Tick, &mut out);
    for effect in out.drain().collect::<Vec<_>>() {
        if let Effect::Persist { id, .. } = effect {
            replica.step(Moment(2), Input::Persisted { upto: id }, &mut Effects::new());
        }
    }
}

/// Regression: the GC watermarks rose to the applied index during a transfer. A piece could then resurrect a
/// value whose tombstone had just been purged, permanently if the transfer ended early.
#[test]
fn piece_brings_back_collected_value() {
    // The applied index advances during the transfer, because the leader's stream closes the gap.
    let seen = |config: &Config| {
        let mut durable = in_epoch(2, &[]);
        durable.applied.op = op(2, 1);
        let (mut replica, mut out) = follower(config, &durable);
        let mut tree = Tree { sources: vec![vec![]], floor: op(2, 1) };
        let upto = kvorum_sync::Applied { op: op(2, 6), ..kvorum_sync::Applied::default() };
        let resume = Message::Resume { epoch: epoch(2), upto, sources: ShortList::one(store(2)) };
        from_two(&mut replica, resume, &mut out);
        write_from_two(&mut replica, &mut tree, (op(2, 2), Kind::Value), op(2, 2));
        write_from_two(&mut replica, &mut tree, (op(2, 3), Kind::Tombstone), op(2, 3));
        assert_eq!(replica.applied().op, op(2, 3));
        tree.floor = replica.floor_limit();
        tree.compact();
        fill(&mut replica, &mut tree, 0, (op(2, 2), Kind::Value), &mut out);
        // The leader keeps streaming items, which ends the transfer before its last piece.
        for serial in 4..=6 {
            write_from_two(&mut replica, &mut tree, (op(2, serial), Kind::Retract), op(2, serial));
        }
        fill(&mut replica, &mut tree, 1, (op(2, 3), Kind::Tombstone), &mut out);
        assert!(replica.is_readable(), "the stream has closed the gap");
        tree.floor = replica.floor_limit();
        tree.get(replica.applied().op)
    };
    assert_eq!(seen(&config()), None);
    assert_eq!(seen(&without(Rule::FloorAwaitsTransfer)), Some(op(2, 2)), "the deleted key is back");
}

/// Regression: the table files that a replica received in order to enter a new epoch replaced the history
/// above its applied index, while a slow disk was still advancing that index. The replica then showed a value
/// without its newest version.
#[test]
fn no_history_is_read_below_the_files_that_replaced_it() {
    // A member that receives files for the next epoch can still advance its applied index in the old one, as
    // its slow disk catches up.
    let readable = |config: &Config| {
        let mut durable = in_epoch(1, &[item(op(1, 2), &[])]);
        durable.applied.op = op(1, 1);
        let (mut replica, mut out) = follower(config, &durable);
        assert!(replica.is_readable());
        let adopt = kvorum_sync::Adopt {
            promise: Promise { epoch: epoch(2), manager: store(2), nonce: 1 },
            basis_epoch: epoch(1),
            applied: kvorum_sync::Applied { op: op(1, 6), ..kvorum_sync::Applied::default() },
            basis: vec![kvorum_sync::BasisItem {
                item: item(op(1, 7), &[]),
                holders: ShortList::one(store(3)),
                completed: false,
            }],
            basis_end: op(1, 7),
            sources: ShortList::one(store(2)),
            head: op(1, 7),
        };
        from_two(&mut replica, Message::Adopt(Box::new(adopt)), &mut out);
        let piece = Piece {
            transfer: TransferId { nonce: 1, number: 1 },
            epoch: epoch(2),
            number: 0,
            transfer_kind: TransferKind::Files,
            items: vec![],
            cursor: [].into(),
            end: Some(vec![]),
        };
        from_two(&mut replica, Message::Piece(Box::new(piece)), &mut out);
        let input = Input::Ingested { transfer: TransferId { nonce: 1, number: 1 }, number: 0 };
        replica.step(Moment(2), input, &mut out);
        assert_eq!(replica.applied().op, op(1, 1), "1.7 is still on its way");
        replica.is_readable() || replica.stale_view(Moment(3)).is_some()
    };
    assert!(!readable(&config()));
    assert!(readable(&without(Rule::ReadableAboveFloor)));
}

/// Regression: the stream of items closed the gap that a transfer was filling, and no source could serve the
/// transfer's target any more. The replica retried forever and stayed unreadable.
#[test]
fn a_transfer_ends_without_a_source_once_streamed_items_close_the_gap() {
    let mut durable = in_epoch(2, &[]);
    durable.applied.op = op(2, 1);
    let (mut replica, mut out) = follower(&config(), &durable);
    let mut tree = Tree::default();
    let upto = kvorum_sync::Applied { op: op(2, 3), ..kvorum_sync::Applied::default() };
    let resume = Message::Resume { epoch: epoch(2), upto, sources: ShortList::one(store(2)) };
    from_two(&mut replica, resume, &mut out);
    let transfer = TransferId { nonce: 1, number: 1 };
    from_two(&mut replica, Message::CannotServe { transfer }, &mut out);
    assert!(!replica.is_readable());
    for serial in 2..=3 {
        write_from_two(&mut replica, &mut tree, (op(2, serial), Kind::Value), op(2, serial));
    }
    replica.step(Moment(3), Input::Tick, &mut out);
    assert_eq!(replica.applied().op, op(2, 3));
    assert!(replica.is_readable(), "all of it is here");
}
