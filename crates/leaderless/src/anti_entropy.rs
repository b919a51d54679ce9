//! Anti-entropy between two nodes. They compare the digests of the slots that both store, then the keys and
//! versions in the slots that differ, and copy differing entries in either direction. Only one request is in
//! flight at a time, so the caller controls the rate.

use super::mutations::{Mutation, has_test_mutation};
use super::replica::{LISTED_MAX, LeaderlessReplica, Refusal};
use super::wire::{KeyVersion, ReplicaRequest, ReplicaResponse, WriteReason};
use super::{Entry, Placement};
use bytes::Bytes;
use kvorum_model::slot;
use kvorum_sync::StoreId;
use std::cmp::Ordering;
use std::collections::{BTreeSet, VecDeque};

/// The next step of a repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RepairStep {
    /// Send this request to the peer.
    Send(ReplicaRequest),
    /// The repair is finished: both nodes agree on the entries of the shard that both should store.
    Done {
        /// The number of hash slots whose digests differed between the two nodes.
        slots: usize,
        /// The number of entries copied, in either direction.
        moved: usize,
        /// The number of entries rejected because their version is too far in the future. They are accepted
        /// once the local clock has caught up.
        refused: usize,
    },
}

/// The state of the repair of one shard with one peer.
pub(crate) struct ShardRepair {
    peer: StoreId,
    index: u16,
    /// The slots that differ; `None` until the digests have been compared.
    slots: Option<BTreeSet<u16>>,
    /// The key up to which the two nodes' key lists have been compared.
    after: Option<Bytes>,
    more: bool,
    fetch: Vec<Bytes>,
    push: VecDeque<Bytes>,
    /// The entries (the newest one and its siblings) that remain to be sent for the key being copied to the
    /// peer.
    writing: VecDeque<(Bytes, Entry)>,
    moved: usize,
    refused: usize,
    mode: RepairMode,
}

/// Options for a shard repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct RepairMode {
    /// The version up to which a local entry counts as deleted, and is removed, if the peer should also store
    /// it but does not have it.
    pub(crate) deleted_upto: u64,
    /// Only fetch entries; never push local ones to the peer.
    pub(crate) fetch_only: bool,
    /// Accept fetched entries even if they are older than tombstones purged locally.
    pub(crate) accepts_old_entries: bool,
    /// Have the peer accept pushed entries even if they are older than tombstones that it has purged.
    pub(crate) pushes_old_entries: bool,
}

impl ShardRepair {
    /// Starts a repair of the shard `index` with `peer`, and returns its first request.
    pub(crate) fn begin(peer: StoreId, index: u16) -> (ShardRepair, ReplicaRequest) {
        let repair = ShardRepair {
            peer,
            index,
            slots: None,
            after: None,
            more: true,
            fetch: Vec::new(),
            push: VecDeque::new(),
            writing: VecDeque::new(),
            moved: 0,
            refused: 0,
            mode: RepairMode::default(),
        };
        (repair, ReplicaRequest::Digests { index })
    }

    /// Starts a repair that rebuilds an incomplete replica. It skips the digests and compares all keys,
    /// regardless of which ones the peer should store.
    pub(crate) fn for_rebuild(peer: StoreId, index: u16, mode: RepairMode) -> (ShardRepair, ReplicaRequest) {
        let (repair, _) = ShardRepair::begin(peer, index);
        let ask = ReplicaRequest::List { index, slots: Vec::new(), after: None };
        (ShardRepair { slots: Some(BTreeSet::new()), mode, ..repair }, ask)
    }

    /// Processes the peer's response to the last request, and returns the next request or the end of the repair. Fetched
    /// entries with a version above `ceiling` are skipped. An unexpected response ends the repair with
    /// `Refusal::Rebuilding`. Blocks on disk I/O.
    pub(crate) fn step(
        &mut self,
        answer: ReplicaResponse,
        me: &LeaderlessReplica,
        placement: &Placement,
        ceiling: u64,
    ) -> Result<RepairStep, Refusal> {
        match answer {
            ReplicaResponse::Digests(theirs) => {
                let mine = me.digests(self.index, self.peer, placement)?;
                let slots = differing(&mine, &theirs);
                self.more = !slots.is_empty();
                self.slots = Some(slots);
            }
            ReplicaResponse::List { listed, more } => self.compare(&listed, more, me, placement)?,
            ReplicaResponse::Fetched(entries) => {
                let requested_keys = self.fetch.len();
                // Unlike a repair, a move is stored even if it is older than tombstones that were purged.
                let reason =
                    if self.mode.accepts_old_entries { WriteReason::Move } else { WriteReason::Repair };
                for (key, entry) in entries {
                    self.fetch.retain(|wanted| *wanted != key);
                    let write = ReplicaRequest::Write { key, entry, reason };
                    match me.handle(self.peer, &write, placement, ceiling) {
                        // The sequence 0 means that the replica did not need the entry.
                        Ok((_, sequence)) => self.moved += usize::from(sequence > 0),
                        // The entry's version comes from a clock that is too far ahead. Skip it, so that it
                        // does not block the repair of other entries.
                        Err(Refusal::Ahead { .. }) => self.refused += 1,
                        Err(refusal) => return Err(refusal),
                    }
                }

                if self.fetch.len() == requested_keys {
                    // The peer returned none of the requested keys, so it no longer has them. Leave them to
                    // the next repair.
                    self.fetch.clear();
                }
            }
            ReplicaResponse::Stored { .. } | ReplicaResponse::Found(_) => {}
            // The peer rejected a pushed entry, which was counted when it was sent. Skip it, so that it does not hold up
            // the others.
            ReplicaResponse::Ahead => self.moved = self.moved.saturating_sub(1),
            ReplicaResponse::PlacementMismatch
            | ReplicaResponse::Rebuilding
            | ReplicaResponse::Unreadable
            | ReplicaResponse::Status(_)
            | ReplicaResponse::HeartbeatAck { .. }
            | ReplicaResponse::StrongDigest { .. }
            | ReplicaResponse::Key(_) => {
                return Err(Refusal::Rebuilding);
            }
        }

        self.next(me)
    }

    /// Returns the next request: fetches come first, then pushes, and then the next page of keys. Returns `Done` if
    /// nothing is left.
    fn next(&mut self, me: &LeaderlessReplica) -> Result<RepairStep, Refusal> {
        if has_test_mutation(Mutation::MovesNothing) {
            self.fetch.clear();
            self.push.clear();
        }

        if !self.fetch.is_empty() {
            return Ok(RepairStep::Send(ReplicaRequest::Fetch {
                index: self.index,
                keys: self.fetch.clone(),
            }));
        }

        // `push` has the keys to send, and `writing` the remaining entries (winner and siblings) of the current one.
        loop {
            if let Some((key, entry)) = self.writing.pop_front() {
                self.moved += 1;
                // Unlike a repair, a move is stored even if it is older than tombstones that the peer has purged.
                let reason =
                    if self.mode.pushes_old_entries { WriteReason::Move } else { WriteReason::Repair };
                return Ok(RepairStep::Send(ReplicaRequest::Write { key, entry, reason }));
            }
            let Some(key) = self.push.pop_front() else { break };
            self.writing.extend(me.entries_to_send(&key)?.into_iter().map(|entry| (key.clone(), entry)));
        }

        match &self.slots {
            Some(slots) if self.more => {
                let slots = slots.iter().copied().collect();
                let after = self.after.clone();
                Ok(RepairStep::Send(ReplicaRequest::List { index: self.index, slots, after }))
            }
            slots => {
                let slots = slots.as_ref().map_or(0, BTreeSet::len);
                Ok(RepairStep::Done { slots, moved: self.moved, refused: self.refused })
            }
        }
    }

    /// Compares one page of the peer's key list with the local list, over the key range that both cover. Queues the keys
    /// to fetch and to push, and advances to the next page. `more` is whether the peer has further pages.
    fn compare(
        &mut self,
        theirs: &[KeyVersion],
        more: bool,
        me: &LeaderlessReplica,
        placement: &Placement,
    ) -> Result<(), Refusal> {
        let Some(slots) = &self.slots else { return Ok(()) };
        let upto = if more { theirs.last().map(|last| last.key.clone()) } else { None };
        let mine = me.list(self.index, slots, self.after.as_deref(), upto.as_deref())?;

        // The local page may end earlier; keys after its end are left for the next page.
        let end = match mine.last() {
            Some(last) if mine.len() >= LISTED_MAX => Some(last.key.clone()),
            _ => upto,
        };
        let within = |listed: &&KeyVersion| end.as_ref().is_none_or(|end| listed.key <= *end);
        let mut mine = mine.iter().filter(within).peekable();
        let mut theirs = theirs.iter().filter(within).peekable();

        // Walk both sorted lists together. A key that only one side has is paired with `None`.
        loop {
            let side = match (mine.peek(), theirs.peek()) {
                (None, None) => break,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(local), Some(remote)) => local.key.cmp(&remote.key),
            };
            let local = if side.is_le() { mine.next() } else { None };
            let remote = if side.is_ge() { theirs.next() } else { None };
            self.reconcile(local, remote, me, placement)?;
        }

        if self.mode.fetch_only {
            self.push.clear();
        }
        self.more = end.is_some();
        self.after = end;
        Ok(())
    }

    /// Decides what to do about one key, given the local version and the peer's: push it, fetch it, or remove
    /// the local copy.
    ///
    /// A node should store an entry if it is among the first `from` nodes of the key's preference list, where `from` is
    /// the entry's number of copies.
    fn reconcile(
        &mut self,
        local: Option<&KeyVersion>,
        remote: Option<&KeyVersion>,
        me: &LeaderlessReplica,
        placement: &Placement,
    ) -> Result<(), Refusal> {
        let should_store = |store: StoreId, listed: &KeyVersion| {
            !listed.shadow && placement.rank(slot(&listed.key), store).is_some_and(|rank| rank < listed.from)
        };

        match (local, remote) {
            // A replica with an older copy gets the newer entry, or, if it should not store the
            // entry, only removes its copy.
            (Some(local), Some(remote)) if local.version > remote.version => {
                self.push.push_back(local.key.clone());
            }
            (Some(local), Some(remote)) if local.version < remote.version => {
                self.fetch.push(remote.key.clone());
            }
            (Some(local), Some(remote)) if local.version == remote.version => {
                // Replace a shadow (the marker of a removed copy) with the real entry on a node that
                // should store it, and likewise an entry that has got more copies since.
                if (remote.shadow || remote.from < local.from) && should_store(self.peer, local) {
                    self.push.push_back(local.key.clone());
                } else if (local.shadow || local.from < remote.from) && should_store(me.store_id(), remote) {
                    self.fetch.push(remote.key.clone());
                } else if local.siblings_digest != remote.siblings_digest
                    && should_store(self.peer, local)
                    && should_store(me.store_id(), remote)
                {
                    // The concurrently written values (siblings) differ, so both sides merge those of the other.
                    self.push.push_back(local.key.clone());
                    self.fetch.push(remote.key.clone());
                }
            }
            // The peer lacks an entry so old that its tombstone may have been purged there, so it counts as deleted.
            (Some(local), None)
                if should_store(self.peer, local) && local.version <= self.mode.deleted_upto =>
            {
                // The key may have been written again since it was listed.
                if let Some(entry) = me.entry(&local.key)?.filter(|entry| entry.version == local.version) {
                    me.remove_copy(&local.key, &entry)?;
                }
            }
            (Some(local), None) if should_store(self.peer, local) => {
                self.push.push_back(local.key.clone());
            }
            (None, Some(remote)) if should_store(me.store_id(), remote) => {
                self.fetch.push(remote.key.clone());
            }
            _ => {}
        }
        Ok(())
    }
}

/// Returns the slots whose digests differ. A slot missing from a list is empty on that node.
fn differing(mine: &[(u16, u64)], theirs: &[(u16, u64)]) -> BTreeSet<u16> {
    let mine: BTreeSet<_> = mine.iter().collect();
    let theirs: BTreeSet<_> = theirs.iter().collect();
    mine.symmetric_difference(&theirs).map(|(slot, _)| *slot).collect()
}
