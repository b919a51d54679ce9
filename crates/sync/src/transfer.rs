//! Data transfers between members. The receiver pulls pieces, which the source reads from a pinned snapshot.
//!
//! ```text
//!  receiver                                   source
//!     │ Fetch{transfer, want, next 0, credit 4} │
//!     │────────────────────────────────────────►│ ReadPiece 0 … 3 (its driver reads)
//!     │◄──────────────── Piece 0 … 3 ───────────│
//!  Ingest 0 (its driver stores)                 │
//!     │ Fetch{next 1, credit 5} ───────────────►│ ReadPiece 4
//!     …                                         …
//!     │◄──────────── Piece n {end: confirmed} ──│ EndServing
//! ```

use std::sync::Arc;

use crate::core::Core;
use crate::effect::{After, Alarm, Effect, Effects, Lane};
use crate::input::Input;
use crate::message::{Fetch, Message, Piece, TransferKind, Want};
use crate::mutations::Rule;
use crate::serving_id::ServingId;
use crate::types::{Epoch, Moment, OpId, StoreId, TransferId};

/// The number of attempts with one source before the receiver tries the next one.
const TRIES_MAX: u32 = 3;
/// The maximum number of `Preparing` (still reading) replies that a receiver accepts for one piece of a
/// transfer, in case the source's disk hangs.
const PREPARING_MAX: u32 = 300;
/// The maximum number of times that a transfer's retry limits (`TRIES_MAX` and `PREPARING_MAX`) are doubled.
/// They double each time the receiver gives up on an unresponsive source.
const BACKOFF_MAX: u32 = 6;
/// The maximum number of times that the pause between retries is doubled, so that it stays below the source's
/// timeout.
const PAUSE_BACKOFF_MAX: u32 = 2;

/// The source of files waits ten times as long, which allows these further doublings.
const SLOWNESS_MAX: u32 = 2;

/// The number of pauses for which a receiver assumes that its piece is queued on a busy link. The piece may have been lost
/// all the same, while other transfers keep the link busy. The number doubles each time that it is used up.
///
/// It amounts to about two minutes, because the queue can hold several pieces of each group. Waiting too long leaves the
/// link to the other transfers, whereas asking too early fills it with duplicates.
const QUEUED_PAUSES: u32 = 1200;

/// The same for a replica that is taking office as the leader, for which its group's clients are waiting.
const QUEUED_PAUSES_IN_ELECTION: u32 = 100;

/// Returns the further attempts that a transfer of files gets after `pieces` pieces, for up to half a minute. Another
/// source has other files and would start from zero, so the more has arrived, the longer it pays to wait.
fn earned_tries(transfer_kind: TransferKind, pieces: u64) -> u32 {
    if transfer_kind == TransferKind::Files { (pieces / 2).min(75) as u32 } else { 0 }
}

/// A transfer that this replica receives.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Incoming {
    pub(crate) id: TransferId,
    pub(crate) want: Want,
    sources: Vec<StoreId>,
    source: usize,
    /// The number of the next piece to accept. `ingested` counts the accepted pieces that are durable.
    next: u64,
    ingested: u64,
    /// The id of the source's attempt to serve this transfer, taken from the first piece. Pieces from any
    /// other attempt are dropped.
    serving: Option<ServingId>,
    cursor: Arc<[u8]>,
    last: Option<u64>,
    last_heard: Moment,
    tries: u32,
    /// The number of times that the source has replied that it is still reading the next piece.
    preparing: u32,
    /// The further doublings of the pause between requests. A piece of a file that arrives twice was only slow, and more
    /// repetitions would fill the link with duplicates.
    slowness: u32,
    link: SourceLink,
    /// Whether every source replica was tried for this transfer without success. They may still be able to
    /// serve a transfer up to a later op id.
    pub(crate) exhausted: bool,
    /// The items that were received whole. `confirmed` lists the items whose outcome this replica asked about
    /// and that the source confirmed as committed.
    pub(crate) items: Vec<OpId>,
    pub(crate) confirmed: Vec<OpId>,
    pub(crate) transfer_kind: TransferKind,
}

/// What a receiver knows about the link from its source. Asking again for pieces that are only queued on a narrow link
/// would fill that link with duplicates, and delay the next pieces even more.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct SourceLink {
    /// Whether a piece of any transfer is arriving at the current tick.
    is_busy: bool,
    /// Whether the source has yet to be asked for this transfer, so that nothing can be queued for it.
    is_unasked: bool,
    /// The number of pauses that have ended with a busy link since the last piece or request.
    pauses: u32,
    /// The number of doublings of [`QUEUED_PAUSES`].
    backoff: u32,
}

impl SourceLink {
    /// Counts a pause that has ended with a busy link, and returns whether the receiver should keep waiting.
    fn count_pause_and_keep_waiting(&mut self, core: &Core) -> bool {
        let is_taking_office = core.promise.manager == core.id;
        let pauses_max = if is_taking_office { QUEUED_PAUSES_IN_ELECTION } else { QUEUED_PAUSES };

        self.pauses += 1;
        let is_overdue = self.pauses > pauses_max << self.backoff;
        if is_overdue {
            self.backoff = (self.backoff + 1).min(BACKOFF_MAX);
        }
        !is_overdue
    }
}

impl Incoming {
    /// Starts a transfer by asking the first of `sources` for `want`. This replica is left out of the sources, and if
    /// none remains, the leader or leader-elect is asked.
    pub(crate) fn begin(
        core: &mut Core,
        now: Moment,
        want: Want,
        sources: &[StoreId],
        out: &mut Effects,
    ) -> Incoming {
        core.transfers += 1;
        let id = TransferId { nonce: core.nonce, number: core.transfers };

        let mut sources: Vec<StoreId> = sources.iter().copied().filter(|store| *store != core.id).collect();
        if sources.is_empty() {
            sources.push(core.promise.manager);
        }

        let mut incoming = Incoming {
            id,
            want,
            sources,
            source: 0,
            next: 0,
            ingested: 0,
            serving: None,
            cursor: Arc::new([]),
            last: None,
            last_heard: now,
            tries: 0,
            preparing: 0,
            slowness: 0,
            link: SourceLink::default(),
            exhausted: false,
            items: Vec::new(),
            confirmed: Vec::new(),
            transfer_kind: TransferKind::Items,
        };
        incoming.fetch(core, out);
        incoming
    }

    /// Returns the op id above which this transfer brings committed data, or `None` if it fetches single
    /// items.
    pub(crate) fn since(&self) -> Option<OpId> {
        match self.want {
            Want::Items(_) => None,
            Want::Final { since, .. } => Some(since),
        }
    }

    /// Asks the source for the pieces from the next one on.
    fn fetch(&mut self, core: &Core, out: &mut Effects) {
        self.link.is_unasked = false;
        self.link.pauses = 0;
        self.fetch_from(self.next, core, out);
    }

    /// Tells the source that the receiver is still there. The request names no piece that the source has already sent.
    fn keep_alive(&self, core: &Core, out: &mut Effects) {
        self.fetch_from(self.credit(core), core, out);
    }

    /// Returns the number of the first piece that the source may not send yet.
    fn credit(&self, core: &Core) -> u64 {
        self.ingested + core.config.piece_credit
    }

    /// Asks the current source for the pieces from number `next` up to the receiver's credit.
    fn fetch_from(&self, next: u64, core: &Core, out: &mut Effects) {
        let fetch = Fetch {
            transfer: self.id,
            epoch: core.promise.epoch,
            want: self.want.clone(),
            next,
            credit: self.credit(core),
            cursor: self.cursor.clone(),
        };
        if let Some(to) = self.sources.get(self.source) {
            out.send(*to, Message::Fetch(Box::new(fetch)));
        }
    }

    /// Accepts `piece` (a chunk of this transfer's data) if it is the next one expected, and asks the driver to
    /// store it. Late and duplicate pieces are dropped, but a duplicate piece of a file shows that the source is
    /// only slow, and lengthens the pause between requests.
    pub(crate) fn piece(&mut self, core: &Core, now: Moment, piece: &Piece, out: &mut Effects) {
        let is_this_transfer = piece.transfer == self.id && piece.epoch == core.promise.epoch;
        let (serving, cursor) = ServingId::split(&piece.cursor);
        // A source that has started over reads another snapshot, whose pieces do not continue the earlier ones.
        let is_same_serving = self.next == 0 || serving == self.serving;
        if is_this_transfer && piece.number < self.next && piece.transfer_kind == TransferKind::Files {
            self.tries = 0;
            self.slowness = (self.slowness + 1).min(SLOWNESS_MAX);
        }

        if (!is_this_transfer && core.config.holds(Rule::PieceOfThisTransfer))
            || (!is_same_serving && core.config.holds(Rule::PieceOfThisServing))
            || piece.number != self.next
            || self.last.is_some()
        {
            return;
        }

        self.last_heard = now;
        self.tries = 0;
        self.preparing = 0;
        self.next += 1;
        self.transfer_kind = piece.transfer_kind;
        self.serving = serving;
        self.cursor = cursor.into();

        self.items.extend_from_slice(&piece.items);
        if let Some(confirmed) = &piece.end {
            self.confirmed.extend_from_slice(confirmed);
            self.last = Some(piece.number);
        }

        let ceiling = match &self.want {
            Want::Items(_) => None,
            Want::Final { upto, .. } if core.config.holds(Rule::TransferCeiling) => Some(*upto),
            Want::Final { .. } => Some(OpId::MAX),
        };
        out.push(Effect::Ingest {
            transfer: self.id,
            number: piece.number,
            transfer_kind: piece.transfer_kind,
            ceiling,
        });
    }

    /// Records that a piece of this transfer is stored locally, and lets the source send a further one. Returns
    /// true if it was the last piece.
    pub(crate) fn ingested(&mut self, core: &Core, now: Moment, number: u64, out: &mut Effects) -> bool {
        // Pieces are counted only in order.
        if number != self.ingested {
            return false;
        }

        self.ingested += 1;
        self.last_heard = now;
        if self.last == Some(number) {
            return true;
        }
        // Once the last piece has arrived, there is nothing more to ask for.
        if self.last.is_none() {
            self.fetch(core, out);
        }
        false
    }

    /// Records that the source is still reading the next piece.
    pub(crate) fn preparing(&mut self, core: &Core) {
        self.preparing += 1;
        if self.preparing < PREPARING_MAX << core.transfer_backoff {
            self.tries = 0;
        }
    }

    /// Records for the next tick that a piece of some transfer is arriving from this node.
    pub(crate) fn piece_arriving(&mut self, from: StoreId) {
        self.link.is_busy |= self.sources.get(self.source) == Some(&from) && !self.link.is_unasked;
    }

    /// Resends the request after a timeout, and switches to the next source if the current one stays silent.
    pub(crate) fn tick(&mut self, core: &mut Core, now: Moment, out: &mut Effects) {
        let is_link_busy = std::mem::take(&mut self.link.is_busy);

        // Another source would send its files from the start, so a transfer of files that has made progress gets more
        // attempts, with longer pauses.
        let extra_tries = earned_tries(self.transfer_kind, self.next);
        let backoff =
            if extra_tries > 0 { PAUSE_BACKOFF_MAX } else { core.transfer_backoff.min(PAUSE_BACKOFF_MAX) };
        let pause_micros = core.config.resend_micros << (backoff + self.slowness);
        let has_all_pieces = self.last.is_some();
        if now.micros_since(self.last_heard) < pause_micros || has_all_pieces {
            return;
        }

        self.last_heard = now;
        // The piece may only be queued behind other traffic, and asking again would add duplicates to that queue.
        if is_link_busy && self.link.count_pause_and_keep_waiting(core) {
            self.keep_alive(core, out);
            return;
        }

        // While the receiver is waiting for its own disk, the repeated request is only a keep-alive for the
        // source and does not count as an attempt.
        self.tries += u32::from(self.ingested == self.next);

        // Each step of `slowness` doubles the pause, so half as many extra attempts last equally long.
        let tries_max = (TRIES_MAX << core.transfer_backoff) + (extra_tries >> self.slowness);
        if self.tries >= tries_max {
            core.transfer_backoff = (core.transfer_backoff + 1).min(BACKOFF_MAX);
            self.next_source(core, now, out);
        } else {
            self.fetch(core, out);
        }
    }

    /// Switches to the next source, under a new transfer id whose pieces are numbered from 0. The cursor is kept, so
    /// that the source can resume after the data that has already arrived. After the last source, raises an alarm.
    pub(crate) fn next_source(&mut self, core: &mut Core, now: Moment, out: &mut Effects) {
        core.transfers += 1;
        self.id = TransferId { nonce: core.nonce, number: core.transfers };
        self.source += 1;

        self.preparing = 0;
        self.slowness = 0;
        self.next = 0;
        self.ingested = 0;
        self.last = None;
        self.tries = 0;
        self.last_heard = now;

        if self.source < self.sources.len() {
            self.fetch(core, out);
        } else {
            // All sources have been tried. Start again with the first one at the next timeout.
            self.source = 0;
            self.link.is_unasked = true;
            self.exhausted = true;
            out.push(Effect::Alarm(Alarm::NoSource));
        }
    }
}

/// A transfer that this replica serves.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Serving {
    id: TransferId,
    own_id: ServingId,
    to: StoreId,
    epoch: Epoch,
    want: Want,
    transfer_kind: TransferKind,
    cursor: Arc<[u8]>,
    next: u64,
    credit: u64,
    /// The number of pieces of this outgoing transfer that have been read from the local store.
    read: u64,
    last: Option<u64>,
    last_heard: Moment,
}

impl Serving {
    /// Asks the driver to read as many further pieces as the receiver's credit allows.
    fn request_reads(&mut self, out: &mut Effects) {
        while self.next < self.credit && self.last.is_none_or(|last| self.next <= last) {
            // Only the first piece needs a position to start from. Each later one continues where the previous one ended.
            let cursor = if self.next == 0 { self.cursor.clone() } else { Arc::new([]) as Arc<[u8]> };
            out.push(Effect::ReadPiece {
                transfer: self.id,
                to: self.to,
                number: self.next,
                transfer_kind: self.transfer_kind,
                want: self.want.clone(),
                cursor,
            });
            self.next += 1;
        }
    }
}

/// All transfers that this replica serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Servings {
    list: Vec<Serving>,
    /// The number of times that this replica has started to serve a transfer since startup.
    begun: u64,
}

impl Servings {
    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns the kind of transfer with which this replica can serve `want`, or `None` if it cannot. It prefers
    /// single items for a small gap, then a delta of changed keys, and sends files only if the tombstones that a
    /// delta needs have been purged.
    fn transfer_kind(core: &Core, want: &Want) -> Option<TransferKind> {
        if !core.counts() {
            return None;
        }
        match want {
            Want::Items(ops) => ops.iter().all(|op| core.log.has(*op)).then_some(TransferKind::Items),
            Want::Final { since, upto, .. } => {
                if core.log.applied.op < *upto {
                    return None;
                }

                // Single items need the old versions, which remain above `floor`. A delta needs only the tombstones,
                // which remain above `gc_floor`.
                let is_small_gap = since.epoch() == upto.epoch()
                    && upto.serial().saturating_sub(since.serial()) <= core.config.small_gap_items;
                let can_send_delta = *since >= core.gc_floor || !core.config.holds(Rule::DeltaAboveGcFloor);
                Some(if is_small_gap && *since >= core.floor && can_send_delta {
                    TransferKind::Items
                } else if can_send_delta {
                    TransferKind::Delta
                } else {
                    TransferKind::Files
                })
            }
        }
    }

    /// Handles a receiver's request for pieces of a transfer. Continues a known transfer, resending pieces if the
    /// receiver has made no progress. Otherwise starts to serve it, or replies that this replica cannot.
    pub(crate) fn fetch(&mut self, core: &Core, now: Moment, from: StoreId, fetch: Fetch, out: &mut Effects) {
        if let Some(serving) = self.list.iter_mut().find(|serving| serving.id == fetch.transfer) {
            serving.last_heard = now;
            if fetch.credit <= serving.credit {
                // The receiver has made no progress, so the pieces from `next` on were lost or are still in
                // flight. Resend them; the receiver drops duplicates.
                serving.next = serving.next.min(fetch.next);
                // If the piece has not even been read yet, say so, or the receiver would give up on this source.
                if serving.read <= fetch.next {
                    out.send(from, Message::Preparing { transfer: fetch.transfer });
                }
            }

            serving.credit = serving.credit.max(fetch.credit);
            serving.request_reads(out);
            return;
        }

        self.end_abandoned(from, &fetch, out);
        let can_start = self.list.len() < core.config.transfers_served_max && fetch.next == 0;
        let transfer_kind = if can_start { Self::transfer_kind(core, &fetch.want) } else { None };
        let Some(transfer_kind) = transfer_kind else {
            out.send(from, Message::CannotServe { transfer: fetch.transfer });
            return;
        };

        self.begun += 1;
        let (_, read_position) = ServingId::split(&fetch.cursor);
        let mut serving = Serving {
            id: fetch.transfer,
            own_id: ServingId { nonce: core.nonce, number: self.begun },
            to: from,
            epoch: fetch.epoch,
            want: fetch.want,
            transfer_kind,
            cursor: read_position.into(),
            next: 0,
            credit: fetch.credit,
            read: 0,
            last: None,
            last_heard: now,
        };

        serving.request_reads(out);
        self.list.push(serving);
    }

    /// Ends the receiver's earlier transfers of committed data. A receiver runs one such transfer at a time,
    /// so a new one means that it has abandoned the others.
    fn end_abandoned(&mut self, from: StoreId, fetch: &Fetch, out: &mut Effects) {
        let is_final = |want: &Want| matches!(want, Want::Final { .. });
        let is_earlier =
            |id: TransferId| id.nonce == fetch.transfer.nonce && id.number < fetch.transfer.number;
        let is_abandoned = |serving: &mut Serving| {
            serving.to == from && is_final(&fetch.want) && is_final(&serving.want) && is_earlier(serving.id)
        };

        for serving in self.list.extract_if(.., is_abandoned) {
            out.push(Effect::EndServing { transfer: serving.id });
        }
    }

    /// Handles the result of reading a piece of an outgoing transfer from the local store: sends the piece,
    /// or reports to the receiver that the transfer cannot be served.
    pub(crate) fn piece_read(&mut self, input: Input, out: &mut Effects) {
        match input {
            Input::PieceRead { transfer, number, items, cursor, end } => {
                let Some(serving) = self.list.iter_mut().find(|serving| serving.id == transfer) else {
                    return;
                };

                serving.read = serving.read.max(number + 1);
                if end.is_some() {
                    serving.last = Some(number);
                }

                let epoch = serving.epoch;
                let transfer_kind = serving.transfer_kind;
                let cursor = serving.own_id.prepend_to(&cursor);
                let piece = Piece { transfer, epoch, number, transfer_kind, items, cursor, end };
                let message = Message::Piece(Box::new(piece));
                out.push(Effect::Send { to: serving.to, lane: Lane::Bulk, message, after: After::Now });
            }
            Input::PieceFailed { transfer } => {
                if let Some(position) = self.list.iter().position(|serving| serving.id == transfer) {
                    let serving = self.list.swap_remove(position);
                    out.send(serving.to, Message::CannotServe { transfer });
                    out.push(Effect::EndServing { transfer });
                }
            }
            _ => {}
        }
    }

    /// Ends the transfers whose receiver has gone silent. Such a receiver has either finished or will ask
    /// again.
    pub(crate) fn tick(&mut self, core: &Core, now: Moment, out: &mut Effects) {
        self.list.retain(|serving| {
            // An unfinished transfer of files would have to start again, so it survives a longer stall. A
            // finished one keeps the tombstones for the delta that follows, while the receiver installs the
            // files.
            let is_costly = serving.transfer_kind == TransferKind::Files;
            let earned =
                if serving.last.is_some() { 0 } else { earned_tries(serving.transfer_kind, serving.read) };
            // The time limit is counted in resend intervals.
            let pauses = (earned << PAUSE_BACKOFF_MAX).max(if is_costly { 100 } else { 10 });
            let time_limit = core.config.resend_micros.saturating_mul(pauses.into());

            let alive = now.micros_since(serving.last_heard) < time_limit;
            if !alive {
                out.push(Effect::EndServing { transfer: serving.id });
            }
            alive
        });
    }
}
