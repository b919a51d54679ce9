//! The handling of outgoing transfers. The data is sent in numbered pieces, which are read when the receiver
//! requests them.

use super::folder;
use super::sender::{PIECES_KEPT, Serving};
use super::source::{ReadPiece, Source, SourceFailed};
use crate::attachment::Attachment;
use crate::group::Trees;
use crate::outbox::Outbox;
use crate::replica::ShardReplica;
use kvorum_catalog::has_test_mutation;
use kvorum_sync::{Input, Moment, TransferId, TransferKind, Want};
use std::collections::VecDeque;
use std::sync::Arc;

impl ShardReplica {
    /// Handles a receiver's request for piece `number` of a transfer, either from the cache or by queueing a disk
    /// read. The request for the first piece pins the snapshot that the transfer reads.
    pub(crate) fn read_piece(
        &mut self,
        now: Moment,
        (transfer, to): (TransferId, kvorum_sync::StoreId),
        number: u64,
        transfer_kind: TransferKind,
        want: Want,
        cursor: &Arc<[u8]>,
    ) {
        if !self.sources.serving.contains_key(&transfer) {
            let name = format!("out-{:x}-{}", transfer.nonce, transfer.number);
            let dir = folder(self.store.path(), self.shard(), &name);
            let parts = (&self.fs, &self.store, &self.trees_to_send());
            let source = Source::pin(parts, (transfer_kind, want, cursor), dir, &self.config);

            let needs = source.needs();
            // The history that the transfer needs may have been purged since the replication core chose the
            // kind of transfer.
            // A new snapshot also cannot continue a transfer in the middle.
            if self.floors.history() > needs || number != 0 {
                self.queued_inputs.push_back((Input::PieceFailed { transfer }, Attachment::Nothing));
                return;
            }

            let stats = self.trees.iter().map(|(_, tree)| tree.stats());
            let total_bytes =
                stats.map(|stats| stats.memtable_bytes + stats.table_bytes + stats.blob_bytes).sum();
            let progress = super::TransferProgress { to, began: now, sent_bytes: 0, total_bytes };
            let serving = Serving {
                progress: (transfer_kind != TransferKind::Items).then_some(progress),
                abandoned: Arc::clone(&source.abandoned),
                source: Some(Box::new(source)),
                needs,
                wanted: VecDeque::new(),
                pieces: VecDeque::new(),
                read: 0,
                ended: false,
            };
            self.sources.serving.insert(transfer, serving);
        }

        let Some(serving) = self.sources.serving.get_mut(&transfer) else { return };
        // A transfer that has ended stays in the map only until its disk job returns. If the receiver
        // requests the same transfer again, the cached pieces must not be mistaken for pieces of the new
        // attempt.
        if !serving.ended
            && let Some(piece) = serving.cached_piece(number)
        {
            self.queued_inputs.push_back((piece_read(transfer, number, piece), Attachment::Nothing));
        } else if serving.ended || number < serving.read {
            // The source reads only forwards, so a piece that has left the cache cannot be read again.
            self.queued_inputs.push_back((Input::PieceFailed { transfer }, Attachment::Nothing));
        } else if !serving.wanted.contains(&number) {
            serving.wanted.push_back(number);
        }
    }

    /// Returns the replica's trees. One is left out only if a test has switched on that deliberate bug.
    fn trees_to_send(&self) -> Trees {
        match self.trees.as_slice() {
            [others @ .., _] if has_test_mutation!("transfer-omits-a-tree") => {
                Trees::new(others.to_vec()).unwrap_or_else(|_| self.trees.clone())
            }
            _ => self.trees.clone(),
        }
    }

    /// Processes the result of a job that has read the next piece of `transfer`, and takes its `source` back. Caches
    /// the piece, and tells the replication state machine that it is ready or has failed. If the transfer has ended
    /// meanwhile, only removes it.
    pub(crate) fn piece_was_read(
        &mut self,
        now: Moment,
        transfer: TransferId,
        source: Box<Source>,
        piece: Result<ReadPiece, SourceFailed>,
        out: &mut Outbox,
    ) {
        let Some(serving) = self.sources.serving.get_mut(&transfer).filter(|serving| !serving.ended) else {
            self.sources.serving.remove(&transfer);
            self.sources.release(*source);
            return;
        };
        serving.source = Some(source);

        let input = match piece {
            Ok(piece) => {
                let number = serving.read;
                serving.read += 1;
                if piece.last {
                    serving.progress = None;
                } else if let Some(progress) = &mut serving.progress {
                    progress.sent_bytes += piece.payload.len() as u64;
                }
                // Only requests for later pieces remain, and none after the last piece.
                serving.wanted.retain(|wanted| *wanted > number && !piece.last);

                if serving.pieces.len() == PIECES_KEPT {
                    serving.pieces.pop_front();
                }
                let input = piece_read(transfer, number, &piece);
                serving.pieces.push_back((number, piece));
                input
            }
            Err(SourceFailed { floor, gc_floor, why }) => {
                let kvorum_catalog::ShardId { namespace, index } = self.group.shards.first;
                tracing::info!(namespace_id = namespace, index, why, "this replica cannot serve a transfer");

                serving.wanted.clear();
                // The read may have found that history or tombstones up to these op ids are purged.
                self.feed(now, Input::GcWatermarks { floor, gc_floor }, Attachment::Nothing, out);
                Input::PieceFailed { transfer }
            }
        };

        self.feed(now, input, Attachment::Nothing, out);
    }

    pub(crate) fn start_serving(&mut self, out: &mut Outbox) {
        self.sources.start(&self.issuer, out);
    }
}

fn piece_read(transfer: TransferId, number: u64, piece: &ReadPiece) -> Input {
    let ReadPiece { items, cursor, last, .. } = piece;
    // The last piece carries an empty list of confirmed items. Each committed item that the receiver asked
    // about has already been reported in `items` of the piece that contained it.
    let end = last.then(Vec::new);
    Input::PieceRead { transfer, number, items: items.clone(), cursor: Arc::clone(cursor), end }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{HardStates, ReplicaConfig, ReplicaParts};
    use kvorum_catalog::testing::{shard_id, store_on};
    use kvorum_engine::TreeSettings;
    use kvorum_engine::fs::sim::SimFs;
    use kvorum_sync::{OpId, StoreId};

    fn replica() -> ShardReplica {
        let fs = SimFs::new(1);
        let (store, _) = store_on(&fs, TreeSettings::with_history());
        let (rows, config) = (HardStates::open(&store).unwrap(), ReplicaConfig::for_memory(8 << 20));
        let (group, me) = (shard_id(1).into(), StoreId(1));
        let parts = ReplicaParts { store, fs: Arc::new(fs), rows, group, me, nonce: 1, config };
        ShardReplica::open(parts, Moment(0), &mut Outbox::default()).unwrap()
    }

    // Regression: a transfer had ended at the source, but its disk job was still running. When the receiver
    // requested the transfer again, it got the cached pieces of the ended attempt.
    #[test]
    fn an_ended_transfer_serves_no_more_pieces() {
        let (mut replica, transfer) = (replica(), TransferId { nonce: 2, number: 1 });
        let ask = |replica: &mut ShardReplica, number| {
            let want = Want::Final { since: OpId::ZERO, upto: OpId::ZERO, doubtful: Vec::new() };
            replica.read_piece(
                Moment::default(),
                (transfer, kvorum_sync::StoreId(2)),
                number,
                TransferKind::Delta,
                want,
                &Arc::from([]),
            );
            replica.queued_inputs.pop_front().map(|(input, _)| input)
        };
        assert!(ask(&mut replica, 0).is_none(), "it is to be read");
        let serving = replica.sources.serving.get_mut(&transfer).unwrap();
        let piece =
            ReadPiece { payload: "old".into(), items: Vec::new(), cursor: Arc::from([]), last: false };
        serving.pieces.push_back((0, piece));
        serving.read = 1;
        replica.start_serving(&mut Outbox::default());
        assert!(matches!(ask(&mut replica, 0), Some(Input::PieceRead { number: 0, .. })));
        replica.sources.end(transfer);
        for number in [0, 1] {
            assert!(matches!(ask(&mut replica, number), Some(Input::PieceFailed { .. })), "piece {number}");
        }
    }
}
