//! The background work of the nodes: they compare, rebuild, hand off, deliver hints and purge
//! tombstones.

use super::traffic::{Call, InTransit, Waiter};
use super::world::{BASE_MS, CLOCK_AHEAD_MS_MAX, GRACE_MS, NAMESPACE, SHARDS, World};
use super::*;
use crate::streaming::{Handoff, HandoffStep, Stream, StreamStep};
use crate::tombstone_gc::LocalTime;

/// Identifies a background operation. A node runs at most one for each value at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Background {
    ShardRepair(StoreId, u16),
    Stream(StoreId),
    Move(u16),
}

/// A running repair, rebuild or handoff, and the version of the cluster map under which it started.
pub(super) struct RunningOperation {
    map: usize,
    what: What,
}

enum What {
    ShardRepair(ShardRepair),
    Stream(Stream),
    Move(Handoff),
}

impl World {
    /// Makes node `at` send a few of its hints to a random node, except those older than the tombstone grace period.
    pub(super) fn deliver_hints(&mut self, at: usize) {
        let other = self.dice.index(self.nodes.len());
        let to = self.nodes[other].store_id;
        let wall = self.wall_ms(at);
        let (node, boot, map) = (&self.nodes[at], self.nodes[at].boot, self.nodes[at].map);
        let Some(up) = node.up.as_ref().filter(|_| !node.is_paused) else { return };
        let purged_upto = up.hybrid.floor(up.hybrid.now_ms(wall).saturating_sub(GRACE_MS));
        for hint in up.hints.next(to, None, 8).expect("hints") {
            if hint.entry.version <= purged_upto {
                continue;
            }
            let ask = ReplicaRequest::Write {
                key: hint.key.clone(),
                entry: hint.entry.clone(),
                reason: WriteReason::Repair,
            };
            let call = Call { by: at, boot, map, to, waiter: Waiter::Hint(Box::new(hint)), tries: 0 };
            self.in_transit.push(InTransit::ReplicaRequest(call, ask));
        }
    }

    pub(super) fn repair(&mut self, at: usize) {
        let other = self.dice.index(self.nodes.len());
        let index = self.dice.below(u64::from(SHARDS)) as u16;
        if other != at {
            self.compare(at, self.nodes[other].store_id, index);
        }
    }

    /// Returns whether a node is running, after checking its lease and updating its replica's placement.
    fn is_ready(&mut self, at: usize) -> bool {
        if self.nodes[at].is_paused || self.nodes[at].up.is_none() {
            return false;
        }
        self.check_lease(at);
        let has_placement =
            self.nodes[at].up.as_ref().is_some_and(|up| up.replica.has_placement(&self.map_of(at).placement));
        if !has_placement {
            self.set_placement(at, false);
        }
        true
    }

    fn compare(&mut self, at: usize, with: StoreId, index: u16) {
        if self.is_ready(at) && self.nodes[at].up.as_ref().is_some_and(|up| !up.replica.is_stale()) {
            let (repair, ask) = ShardRepair::begin(with, index);
            if let Some(up) = &mut self.nodes[at].up {
                up.lease.begin_comparison(with, SHARDS);
            }
            self.drive(at, Background::ShardRepair(with, index), What::ShardRepair(repair), with, ask);
        }
    }

    /// Starts rebuilding the replica of node `at` from a random one of its remaining sources. Sources that have left the
    /// cluster count as done, and without any others the replica is recorded as complete.
    pub(super) fn rebuild_some(&mut self, at: usize) {
        if !self.is_ready(at) {
            return;
        }
        let there = self.map_of(at).there.clone();
        let Some(up) = &self.nodes[at].up else { return };
        let sources = up.replica.not_streamed();
        for left in sources.iter().filter(|store| !there.contains(store)) {
            up.replica.streamed(*left, true);
        }

        let present: Vec<_> = sources.into_iter().filter(|store| there.contains(store)).collect();
        if !present.is_empty() {
            let with = present[self.dice.index(present.len())];
            self.stream_from(at, with);
        } else {
            self.note_complete(at);
        }
    }

    fn stream_from(&mut self, at: usize, with: StoreId) {
        let (collect, ask) = Stream::begin(with);
        self.drive(at, Background::Stream(with), What::Stream(collect), with, ask);
    }

    fn note_complete(&mut self, at: usize) {
        let (node, placement) = (&self.nodes[at], &self.map_of(at).placement);
        if let Some(up) = &node.up
            && up.replica.is_complete()
            && up.replica.has_placement(placement)
        {
            up.rebuild_state.set_complete(NAMESPACE, placement.roster()).expect("a note");
        }
    }

    /// Starts moving the entries of a random shard that node `at` holds but should not store to the nodes
    /// that should.
    pub(super) fn hand_off_some(&mut self, at: usize) {
        let index = self.dice.below(u64::from(SHARDS)) as u16;
        self.hand_off(at, index);
    }

    /// Starts moving the misplaced entries of shard `index` from node `at` to their owners, unless that has begun.
    pub(super) fn hand_off(&mut self, at: usize, index: u16) {
        if !self.is_ready(at) {
            return;
        }
        let background = Background::Move(index);
        let Some(up) = &mut self.nodes[at].up else { return };
        if !up.background.contains_key(&background) {
            let driven =
                RunningOperation { map: self.nodes[at].map, what: What::Move(Handoff::begin(index)) };
            let boot = self.nodes[at].boot;
            self.nodes[at].up.as_mut().expect("it is up").background.insert(background, driven);
            self.continue_operation(at, boot, background, None);
        }
    }

    /// Registers a background operation on node `at` and sends its first request, unless the same one is running.
    fn drive(&mut self, at: usize, background: Background, what: What, to: StoreId, ask: ReplicaRequest) {
        let (map, boot) = (self.nodes[at].map, self.nodes[at].boot);
        let Some(up) = &mut self.nodes[at].up else { return };
        if let std::collections::btree_map::Entry::Vacant(vacant) = up.background.entry(background) {
            vacant.insert(RunningOperation { map, what });
            let call = Call { by: at, boot, map, to, waiter: Waiter::Background(background), tries: 0 };
            self.in_transit.push(InTransit::ReplicaRequest(call, ask));
        }
    }

    /// Advances a repair, rebuild or handoff on node `at` with the response to its last request, and sends the next one.
    /// Otherwise the operation ends, and the replica is recorded as complete if it now is. `answer` is `None` after a
    /// failure and at the start of a handoff. `boot` counts the node's starts.
    pub(super) fn continue_operation(
        &mut self,
        at: usize,
        boot: u64,
        background: Background,
        answer: Option<ReplicaResponse>,
    ) {
        let wall = self.wall_ms(at);
        let Some(up) = &mut self.nodes[at].up else { return };
        let Some(mut driven) = up.background.remove(&background) else { return };
        let placement = &self.maps[driven.map].placement;
        let ceiling = up.hybrid.floor(up.hybrid.now_ms(wall) + CLOCK_AHEAD_MS_MAX);
        let isolated_from = up.hybrid.floor(up.lease.isolated_ms() + CLOCK_AHEAD_MS_MAX);
        let next = match (&mut driven.what, background, answer) {
            (What::ShardRepair(repair), Background::ShardRepair(with, index), Some(answer)) => {
                match repair.step(answer, &up.replica, placement, ceiling) {
                    Ok(RepairStep::Send(ask)) => Some((with, ask)),
                    Ok(RepairStep::Done { moved, refused, .. }) => {
                        self.moved += moved as u64;
                        if refused == 0 {
                            up.lease.end_comparison(with, index);
                        }
                        None
                    }
                    Err(_) => None,
                }
            }
            (What::Stream(collect), Background::Stream(with), Some(answer)) => {
                match collect.step(answer, &up.replica, placement, (ceiling, isolated_from)) {
                    Ok(StreamStep::Send(ask)) => Some((with, ask)),
                    Ok(StreamStep::Done(streamed)) => {
                        // The received entries must be durable before the rebuild from this peer is recorded
                        // as finished.
                        let visible = up.store.visible();
                        up.store.commit_at(visible, Durability::Synced).wait().expect("a sync");
                        if up.replica.has_placement(placement) {
                            streamed.record_in(&up.replica);
                        }
                        None
                    }
                    Ok(StreamStep::Failed | StreamStep::DoneExceptDamage(_)) | Err(_) => None,
                }
            }
            (What::Move(handoff), _, answer) => match handoff.step(answer.as_ref(), &up.replica, placement) {
                Ok(HandoffStep::Send(to, ask)) => Some((to, ask)),
                Ok(HandoffStep::Done(_)) | Err(_) => None,
            },
            _ => None,
        };
        if let Some((to, ask)) = next {
            let map = driven.map;
            up.background.insert(background, driven);
            let call = Call { by: at, boot, map, to, waiter: Waiter::Background(background), tries: 0 };
            self.in_transit.push(InTransit::ReplicaRequest(call, ask));
        } else {
            self.note_complete(at);
        }
    }

    pub(super) fn own_time(&self, at: usize) -> Option<LocalTime> {
        let up = self.nodes[at].up.as_ref()?;
        let now_ms = up.hybrid.now_ms(self.wall_ms(at));
        let (begun, begun_ms) = up.begun;
        Some(LocalTime { begun_ms, now_ms, uptime_ms: self.now_ms - begun, grace_ms: GRACE_MS })
    }

    /// Makes node `at` send heartbeats, purge tombstones as far as it may, and store when its lease was
    /// renewed.
    pub(super) fn advance_tombstone_floors(&mut self, at: usize) {
        if !self.is_ready(at) {
            return;
        }
        let (map, boot, others) = (self.nodes[at].map, self.nodes[at].boot, self.others(at));
        let Some(local) = self.own_time(at) else { return };
        let does_compact = self.dice.below(4) == 0;
        let Some(up) = self.nodes[at].up.as_ref().filter(|up| !up.replica.is_stale()) else { return };
        for to in &others {
            let waiter = Waiter::PeerHeartbeats(local.uptime_ms);
            let call = Call { by: at, boot, map, to: *to, waiter, tries: 0 };
            let ask = ReplicaRequest::Heartbeat { now_ms: local.now_ms, seen_ms: up.lease.seen_ms(*to) };
            self.in_transit.push(InTransit::ReplicaRequest(call, ask));
        }
        if let Some(alive_ms) = up.lease.alive_ms(local, &others) {
            up.rebuild_state.set_alive(alive_ms).expect("a note");
        }
        let is_fresh = |asked_ms: u64| local.uptime_ms - asked_ms <= local.clock_margin_ms();
        // `missed` has the nodes that each peer last reported as silent. Only recent reports count towards a majority.
        let fresh_reports =
            up.missed.iter().filter(|(store, (asked_ms, _))| others.contains(store) && is_fresh(*asked_ms));
        let mut missed: Vec<_> = fresh_reports.map(|(_, (_, missed))| missed.clone()).collect();
        missed.push(up.heartbeats.suspected(NAMESPACE, &others, local));
        let unresponsive = unresponsive(others.len() + 1, &missed);
        if let Some(purge_upto_ms) = up.heartbeats.purge_upto_ms(NAMESPACE, &others, &unresponsive, local)
            && purge_upto_ms > BASE_MS
        {
            up.replica.set_tombstone_floor(up.hybrid.floor(purge_upto_ms)).expect("a floor");
            if does_compact {
                up.store.flush().expect("a flush");
                up.store.compact().expect("a compaction");
            }
        }
    }

    /// Runs one full round of rebuild, handoff and comparison on `nodes`, which can reach each other.
    pub(super) fn repair_all(&mut self, nodes: &[usize]) {
        for at in nodes {
            for _ in 0..self.nodes.len() {
                self.rebuild_some(*at);
                self.drain();
            }
            for index in 0..SHARDS {
                self.hand_off(*at, index);
                self.drain();
                for other in nodes.iter().filter(|other| *other != at) {
                    self.compare(*at, self.nodes[*other].store_id, index);
                    self.drain();
                }
            }
        }
    }

    /// Ends all faults, and runs repair until nothing is left to repair.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.reunite();
        self.changes.clear();
        let all: Vec<usize> = (0..self.nodes.len()).filter(|at| !self.nodes[*at].is_gone).collect();
        for at in &all {
            self.nodes[*at].skew_ms = 0;
            self.nodes[*at].is_paused = false;
            self.up(*at);
        }
        self.drain();
        self.clients.clear();
        // Let the true time catch up with clocks that were ahead.
        for _ in 0..16 {
            self.now_ms += GRACE_MS / 6;
            for at in &all {
                self.nodes[*at].map = self.maps.len() - 1;
                self.check_lease(*at);
            }
            self.drain();
            self.repair_all(&all);
            all.iter().for_each(|at| self.advance_tombstone_floors(*at));
            self.drain();
        }

        // Repair until a round changes no entry and all replicas are complete.
        let mut before = None;
        for _ in 0..20 {
            self.repair_all(&all);
            let now = self.fingerprint();
            let mut up = self.nodes.iter().filter_map(|node| node.up.as_ref());
            if before.as_ref() == Some(&now) && up.all(|up| up.replica.is_complete()) {
                return;
            }
            before = Some(now);
        }
        panic!("seed {}: repair never ends", self.seed);
    }
}
