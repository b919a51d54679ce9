//! Data movement between nodes: a rebuild fetches missing entries from each peer in turn, and a handoff moves
//! the entries that this node should no longer store to their owners.

use super::anti_entropy::{RepairMode, RepairStep, ShardRepair};
use super::mutations::{Mutation, has_test_mutation};
use super::replica::{LISTED_MAX, LeaderlessReplica, Refusal};
use super::{Entry, Placement, ReplicaRequest, ReplicaResponse, WriteReason};
use bytes::Bytes;
use kvorum_model::slot;
use kvorum_sync::StoreId;
use std::collections::VecDeque;

/// The state of streaming all entries from one peer.
pub(super) struct Stream {
    peer: StoreId,
    index: u16,
    repair: Option<ShardRepair>,
    mode: RepairMode,
    is_complete: bool,
    /// The number of the peer's entries that were rejected because their version, a timestamp, is too far in
    /// the future.
    refused: usize,
    /// Whether the rest of a shard was skipped, because the peer cannot read it.
    has_skipped: bool,
}

/// The next step of a rebuild.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StreamStep {
    /// Send this request to the peer.
    Send(ReplicaRequest),
    /// The peer has no more entries. The received ones must be durable before [`StreamedPeer::record_in`] is
    /// called.
    Done(StreamedPeer),
    /// Like `Done`, but the peer could not read some of its shards to their end.
    DoneExceptDamage(StreamedPeer),
    /// The rebuild from this peer cannot be completed, at least for now.
    Failed,
}

/// A peer from which all entries have been received.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StreamedPeer {
    peer: StoreId,
    is_complete: bool,
}

impl StreamedPeer {
    /// Records that the replica now has everything that the peer had.
    pub(super) fn record_in(&self, replica: &LeaderlessReplica) {
        replica.streamed(self.peer, self.is_complete);
    }
}

impl Stream {
    /// Starts rebuilding the local replica from `peer`, and returns the first request to send to it.
    pub(super) fn begin(peer: StoreId) -> (Stream, ReplicaRequest) {
        let mode = RepairMode { accepts_old_entries: true, ..RepairMode::default() };
        let stream =
            Stream { peer, index: 0, repair: None, mode, is_complete: false, refused: 0, has_skipped: false };
        (stream, ReplicaRequest::Status)
    }

    /// Advances the rebuild from one peer with the response to the last request: first the peer's status, then the repair
    /// of each shard in turn. Entries with a version above `ceiling` are skipped, and make the rebuild end as `Failed`. A
    /// stale replica's entries above version `isolated_from` were written while it was isolated, so no other node can
    /// have deleted them.
    pub(super) fn step(
        &mut self,
        answer: ReplicaResponse,
        replica: &LeaderlessReplica,
        placement: &Placement,
        (ceiling, isolated_from): (u64, u64),
    ) -> Result<StreamStep, Refusal> {
        let (repair, ask) = match (self.repair.take(), answer) {
            (None, ReplicaResponse::Status(status)) => {
                replica.set_aware(self.peer, status.is_complete);
                self.is_complete = status.is_complete;
                if replica.is_stale() && status.is_stale {
                    // Both replicas are stale (they may have missed deletions whose tombstones are purged),
                    // so neither has better data and nothing is copied.
                    return Ok(self.done());
                }

                // An entry that the peer lacks counts as deleted only if the peer's replica is complete.
                let trusts_peer = status.is_complete || has_test_mutation(Mutation::TrustsIncompleteReplica);
                self.mode.fetch_only = replica.is_stale() && !trusts_peer;
                if replica.is_stale() && trusts_peer {
                    // Local entries that the peer lacks are removed if it may have purged their tombstones. The others
                    // were not deleted, so the peer must accept them however old they are.
                    self.mode.deleted_upto = status.floor.min(isolated_from);
                    self.mode.pushes_old_entries = true;
                }
                ShardRepair::for_rebuild(self.peer, 0, self.mode)
            }
            // The peer's store is damaged, so skip the rest of this shard.
            (Some(_), ReplicaResponse::Unreadable) => {
                self.has_skipped = true;
                return Ok(self.next_shard(replica));
            }
            (Some(mut repair), answer) => match repair.step(answer, replica, placement, ceiling)? {
                RepairStep::Send(ask) => (repair, ask),
                RepairStep::Done { refused, .. } => {
                    self.refused += refused;
                    return Ok(self.next_shard(replica));
                }
            },
            _ => return Ok(StreamStep::Failed),
        };

        self.repair = Some(repair);
        Ok(StreamStep::Send(ask))
    }

    /// Begins the repair of the next shard, or ends the stream after the last one. It ends as `Failed` if entries were
    /// refused for versions that are too far ahead, and as `DoneExceptDamage` if the peer could not read a shard.
    fn next_shard(&mut self, replica: &LeaderlessReplica) -> StreamStep {
        self.index += 1;
        if self.index < replica.shards() {
            let (repair, ask) = ShardRepair::for_rebuild(self.peer, self.index, self.mode);
            self.repair = Some(repair);
            return StreamStep::Send(ask);
        }

        match (self.refused, self.has_skipped) {
            (0, false) => self.done(),
            (0, true) => StreamStep::DoneExceptDamage(StreamedPeer { peer: self.peer, is_complete: false }),
            _ => StreamStep::Failed,
        }
    }

    fn done(&self) -> StreamStep {
        StreamStep::Done(StreamedPeer { peer: self.peer, is_complete: self.is_complete })
    }
}

/// The state of handing off a shard: entries that belong to other nodes are copied to all of their owners and
/// then removed locally.
pub(super) struct Handoff {
    index: u16,
    /// The key up to which the shard has been searched for entries that belong on other nodes.
    after: Option<Bytes>,
    more: bool,
    found: VecDeque<(Bytes, u64)>,
    /// The entry that is being handed off.
    current: Option<HandoffEntry>,
    /// Whether every entry found so far that belongs on other nodes has been handed off to them.
    is_all_handed_off: bool,
}

/// An entry that is being handed off.
struct HandoffEntry {
    key: Bytes,
    entry: Entry,
    /// The writes that remain to be sent, with their destinations.
    asks: VecDeque<(StoreId, Entry)>,
    is_refused: bool,
    /// Whether an owner has a newer entry, which makes this copy obsolete.
    is_superseded: bool,
}

/// The next step of a handoff.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HandoffStep {
    /// Send this request to a node.
    Send(StoreId, ReplicaRequest),
    /// The handoff has ended. The flag is true if the shard has no entry left that belongs on other nodes.
    Done(bool),
}

impl Handoff {
    /// Starts the handoff of shard `index`.
    pub(super) fn begin(index: u16) -> Handoff {
        Handoff {
            index,
            after: None,
            more: true,
            found: VecDeque::new(),
            current: None,
            is_all_handed_off: true,
        }
    }

    /// Advances the handoff of a shard's entries to the nodes that should store them, and returns the next write to send
    /// or the end. `answer` is the response to the last write: `None` if there was none, and on the first call. Blocks on
    /// disk I/O.
    pub(super) fn step(
        &mut self,
        answer: Option<&ReplicaResponse>,
        replica: &LeaderlessReplica,
        placement: &Placement,
    ) -> Result<HandoffStep, Refusal> {
        if replica.is_stale() && !has_test_mutation(Mutation::StaleMerges) {
            // A stale replica (one that was isolated for so long that it may have missed deletions) hands off
            // nothing, because its entries may have been deleted on other nodes.
            return Ok(HandoffStep::Done(false));
        }

        if let Some(current) = &mut self.current {
            match answer {
                Some(ReplicaResponse::Stored { newer, .. }) => {
                    current.is_superseded |= *newer > current.entry.version;
                }
                _ => current.is_refused = true,
            }
        }

        // Finish the current entry, then take the next misplaced key, and then read the next page of such keys.
        loop {
            if let Some(mut current) = self.current.take() {
                if let Some((to, entry)) = current.asks.pop_front() {
                    let ask =
                        ReplicaRequest::Write { key: current.key.clone(), entry, reason: WriteReason::Move };
                    self.current = Some(current);
                    return Ok(HandoffStep::Send(to, ask));
                }
                self.remove_if_handed_off(&current, replica)?;
            } else if let Some((key, version)) = self.found.pop_front() {
                self.current = prepare_handoff(key, version, replica, placement)?;
                // A key that has been written since it was listed is left for the next round.
                self.is_all_handed_off &= self.current.is_some();
            } else if self.more {
                let found = replica.misplaced(self.index, placement, self.after.as_deref())?;
                self.more = found.len() >= LISTED_MAX;
                self.after = found.last().map(|(key, _)| key.clone());
                self.found = found.into();
            } else {
                return Ok(HandoffStep::Done(self.is_all_handed_off));
            }
        }
    }

    /// Finishes an entry after all owners were contacted. Removes the local copy if all owners have the
    /// entry, or if a newer one is known.
    fn remove_if_handed_off(
        &mut self,
        current: &HandoffEntry,
        replica: &LeaderlessReplica,
    ) -> Result<(), Refusal> {
        if !current.is_refused || current.is_superseded || has_test_mutation(Mutation::DropsTooEarly) {
            // A newer local entry written in the meantime is unaffected.
            replica.remove_copy(&current.key, &current.entry)
        } else {
            self.is_all_handed_off = false;
            Ok(())
        }
    }
}

/// Prepares the writes that send a key's entry and its siblings to each of its owners. Returns `None` if its version has
/// changed, leaving it for the next round.
fn prepare_handoff(
    key: Bytes,
    version: u64,
    replica: &LeaderlessReplica,
    placement: &Placement,
) -> Result<Option<HandoffEntry>, Refusal> {
    let entries = replica.entries_to_send(&key)?;
    let Some(entry) = entries.first().filter(|entry| entry.version == version).cloned() else {
        return Ok(None);
    };

    let owners = placement.preference_list(slot(&key)).into_iter().take(entry.from.into());
    let asks = owners.flat_map(|to| entries.iter().map(move |entry| (to, entry.clone()))).collect();
    Ok(Some(HandoffEntry { key, entry, asks, is_refused: false, is_superseded: false }))
}
