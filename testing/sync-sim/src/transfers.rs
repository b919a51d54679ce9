//! Simulated transfers between members: the source reads from its pinned snapshot, and the receiver stores
//! the data.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvorum_sync::{Effect, Input, OpId, TransferId, TransferKind, Want};

use crate::disk::Work;
use crate::node::{Payload, Pin};
use crate::tree::WriteSet;
use crate::world::World;

/// The number of items in one piece. It is small so that a transfer has many pieces.
const PIECE_ITEMS: usize = 3;

impl World {
    /// Executes an effect that belongs to a data transfer between replicas. Inputs that the replication state
    /// machine must receive immediately are appended to `again`.
    pub(crate) fn transfer(
        &mut self,
        node: usize,
        effect: Effect,
        payload: &Payload,
        again: &mut Vec<Input>,
    ) {
        match effect {
            Effect::ReadPiece { transfer, number, transfer_kind, want, cursor, .. } => {
                again.push(self.read_piece(node, transfer, number, transfer_kind, &want, &cursor));
            }
            Effect::EndServing { transfer } => {
                if let Some(process) = &mut self.nodes[node].process {
                    process.pins.remove(&transfer);
                }
            }
            Effect::Ingest { transfer, number, ceiling, transfer_kind } => {
                again.extend(self.ingest(node, transfer, number, transfer_kind, ceiling, payload));
            }
            Effect::DropTransfer { .. } => {
                if let Some(process) = &mut self.nodes[node].process {
                    process.staged.clear();
                    process.shipped.clear();
                }
            }
            _ => {}
        }
    }

    fn read_piece(
        &mut self,
        node: usize,
        transfer: TransferId,
        number: u64,
        transfer_kind: TransferKind,
        want: &Want,
        cursor: &Arc<[u8]>,
    ) -> Input {
        let at = &mut self.nodes[node];
        let Some(process) = &mut at.process else { return Input::PieceFailed { transfer } };
        let gone = match want {
            // If the GC watermark is above the transfer's target, the versions visible at the target may have
            // been purged in favour of newer ones.
            Want::Final { upto, .. } => at.disk.live.floor > *upto,
            // Items above the local applied index are sent with whatever values remain, because the receiver
            // serves no reads until it has applied all the items that its new epoch starts with.
            Want::Items(ops) => {
                let collected = at.disk.live.floor.min(process.replica.applied().op);
                ops.iter().any(|op| *op <= collected)
            }
        };
        if gone && !process.pins.contains_key(&transfer) {
            return Input::PieceFailed { transfer };
        }
        let tree = &at.disk.live.tree;
        let pin = process.pins.entry(transfer).or_insert_with(|| Pin {
            tree: tree.clone(),
            ends: BTreeMap::new(),
            pieces: BTreeMap::new(),
        });
        let before = number.checked_sub(1).and_then(|last| pin.ends.get(&last)).copied();
        let begin = before.unwrap_or_else(|| OpId::from_version(version_of(cursor, transfer_kind)));
        let Some((items, end)) = pieces_of(pin, transfer_kind, want, begin) else {
            return Input::PieceFailed { transfer };
        };
        let stop = items.keys().next_back().copied().unwrap_or(begin);
        pin.ends.insert(number, stop);
        let ops = items.keys().copied().collect();
        pin.pieces.insert(number, items);
        let cursor: Arc<[u8]> =
            [&[transfer_kind as u8], stop.version().to_le_bytes().as_slice()].concat().into();
        Input::PieceRead { transfer, number, items: ops, cursor, end }
    }

    pub(crate) fn piece_of(&self, node: usize, transfer: TransferId, number: u64, last: bool) -> Payload {
        let pin = self.nodes[node].process.as_ref().and_then(|process| process.pins.get(&transfer));
        let items = pin.and_then(|pin| pin.pieces.get(&number)).cloned().unwrap_or_default();
        Payload::Piece { items, last }
    }

    /// Stores a received piece of a transfer. If that raised the GC watermarks, returns the input that
    /// reports them to the replication core.
    fn ingest(
        &mut self,
        node: usize,
        transfer: TransferId,
        number: u64,
        transfer_kind: TransferKind,
        ceiling: Option<OpId>,
        payload: &Payload,
    ) -> Option<Input> {
        let Payload::Piece { items, last } = payload else { return None };
        let at = &mut self.nodes[node];
        let process = at.process.as_mut()?;
        let (mut entries, mut instead_upto) = (BTreeMap::new(), None);
        match ceiling {
            None => process.staged.extend(items.iter().map(|(op, writes)| (*op, writes.clone()))),
            Some(ceiling) => {
                let below = items.range(..=ceiling).map(|(op, writes)| (*op, writes.clone()));
                if transfer_kind == TransferKind::Files {
                    if number == 0 {
                        process.shipped.clear();
                    }
                    process.shipped.extend(below);
                    if *last {
                        entries = std::mem::take(&mut process.shipped);
                        instead_upto = Some(ceiling);
                    }
                } else {
                    entries.extend(below);
                }
            }
        }
        at.disk.push(Work::Data { transfer, number, entries, instead_upto });
        instead_upto.map(|_| at.floors())
    }
}

/// Returns the version at which to resume from `cursor`, or 0 to start from the beginning.
///
/// A cursor of another kind of transfer is ignored, because the data received that way may not be durable. A
/// file transfer never resumes: files of two sources must not mix, because one source may have purged the
/// tombstone of a value that the other still had.
fn version_of(cursor: &[u8], transfer_kind: TransferKind) -> u64 {
    match cursor.split_first() {
        Some((of, version)) if *of == transfer_kind as u8 && transfer_kind != TransferKind::Files => {
            version.try_into().map_or(0, u64::from_le_bytes)
        }
        _ => 0,
    }
}

type Pieces = (BTreeMap<OpId, WriteSet>, Option<Vec<OpId>>);

/// Returns the next items of a transfer after `begin`. For the last piece, also returns the items whose
/// outcome the receiver asked about and that the source confirms. Returns `None` if the source lacks an item.
fn pieces_of(pin: &Pin, transfer_kind: TransferKind, want: &Want, begin: OpId) -> Option<Pieces> {
    let mut items = BTreeMap::new();
    match want {
        Want::Items(ops) => {
            let left: Vec<OpId> = ops.iter().copied().filter(|op| *op > begin).collect();
            for op in left.iter().take(PIECE_ITEMS) {
                // An item that only advances the shard's time has no values.
                items.insert(*op, pin.tree.item(*op).unwrap_or_default());
            }
            Some((items, (left.len() <= PIECE_ITEMS).then(Vec::new)))
        }
        Want::Final { since, upto, doubtful } => {
            // A file transfer sends all data, regardless of what the receiver already has.
            let since = if transfer_kind == TransferKind::Files { OpId::ZERO } else { *since };
            let left = pin.tree.between(begin.max(since), OpId::MAX);
            let final_left = left.iter().filter(|version| **version <= upto.version()).count();
            // Like a whole table file, a piece also carries entries above the transfer's target, which the
            // receiver must drop.
            for version in left.iter().take(PIECE_ITEMS) {
                let op = OpId::from_version(*version);
                items.insert(op, pin.tree.item(op)?);
            }
            let confirmed = || doubtful.iter().copied().filter(|op| pin.tree.item(*op).is_some()).collect();
            Some((items, (final_left <= PIECE_ITEMS).then(confirmed)))
        }
    }
}
