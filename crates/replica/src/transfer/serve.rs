//! A replica's transfers out of it: reads the pieces that receivers want.

use super::folder;
use super::sender::{PIECES_KEPT, Serving};
use super::source::{ReadPiece, Source, SourceFailed};
use crate::attachment::Attachment;
use crate::outbox::Outbox;
use crate::replica::ShardReplica;
use kvorum_sync::{Input, Moment, TransferId, TransferKind, Want};
use std::collections::VecDeque;
use std::sync::Arc;

impl ShardReplica {
    /// A receiver wants a piece.
    pub(crate) fn read_piece(
        &mut self,
        transfer: TransferId,
        number: u64,
        way: TransferKind,
        want: Want,
        cursor: &Arc<[u8]>,
    ) {
        if !self.sources.serving.contains_key(&transfer) {
            let which = format!("out-{:x}-{}", transfer.nonce, transfer.number);
            let dir = folder(self.store.path(), self.shard, &which);
            let parts = (&self.fs, &self.store, &self.tree);
            let source = Source::pin(parts, (way, want, cursor), dir, self.config.piece_bytes);
            let needs = source.needs();
            // The history may have been cut since the core decided on the way.
            if self.floors.history() > needs || number != 0 {
                self.again.push_back((Input::PieceFailed { transfer }, Attachment::Nothing));
                return;
            }
            let serving = Serving {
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
        // A serving that has ended only waits for its job. Its pieces must not pass for those of a new one.
        if let Some(piece) = serving.kept(number).filter(|_| !serving.ended) {
            self.again.push_back((piece_read(transfer, number, piece), Attachment::Nothing));
        } else if serving.ended || number < serving.read {
            self.again.push_back((Input::PieceFailed { transfer }, Attachment::Nothing));
        } else if !serving.wanted.contains(&number) {
            serving.wanted.push_back(number);
        }
    }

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
                serving.wanted.retain(|wanted| *wanted > number && !piece.last);
                if serving.pieces.len() == PIECES_KEPT {
                    serving.pieces.pop_front();
                }
                let input = piece_read(transfer, number, &piece);
                serving.pieces.push_back((number, piece));
                input
            }
            Err(SourceFailed { floor, gc_floor, why }) => {
                let (namespace, index) = (self.shard.namespace, self.shard.index);
                tracing::info!(namespace_id = namespace, index, why, "a transfer can't be served from here");
                serving.wanted.clear();
                self.feed(now, Input::GcWatermarks { floor, gc_floor }, Attachment::Nothing, out);
                Input::PieceFailed { transfer }
            }
        };
        self.feed(now, input, Attachment::Nothing, out);
    }

    pub(crate) fn start_serving(&mut self, out: &mut Outbox) {
        self.sources.start(out);
    }
}

fn piece_read(transfer: TransferId, number: u64, piece: &ReadPiece) -> Input {
    let ReadPiece { items, cursor, last, .. } = piece;
    // Doubtful items are reported where they were seen.
    let end = last.then(Vec::new);
    Input::PieceRead { transfer, number, items: items.clone(), cursor: Arc::clone(cursor), end }
}
