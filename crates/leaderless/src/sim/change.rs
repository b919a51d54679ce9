//! Changes to the simulated nodes: joining, losing a disk, leaving, being suspended, and clock steps.

use super::client::Write;
use super::world::{CLOCK_AHEAD_MS_MAX, GRACE_MS, World};
use super::*;

/// A membership change or fault that the simulation has yet to apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// A new node joins.
    Join,
    /// A node loses its disk and returns as a new store under its old name.
    Wipe,
    /// A node hands off its entries, and leaves.
    Leave,
    /// The node leaves permanently once it has handed off everything.
    Left(usize),
    /// A node that joins or is already a member gets one of the zones.
    JoinZone,
    Rezone,
    /// A node is switched off, or paused, for longer than the grace period.
    Sleep,
    /// The node wakes up after simulated time has leapt forward the given number of times.
    Wake(usize, u64),
    /// Some nodes are partitioned from the rest for longer than the grace period, while all keep running.
    Part,
    /// The partition heals after simulated time has leapt forward the given number of times.
    Reunite(u64),
    /// A node's clock is stepped, and corrected later.
    Jump,
    SetRight(usize),
}

/// The number of client requests that the simulation starts before it applies the first membership change or
/// fault.
const REQUESTS_BEFORE: u64 = 60;

const ZONES: [&str; 3] = ["x", "y", "z"];

impl World {
    /// Creates a simulated cluster in which nodes join, leave and fail. The seed selects these events.
    pub(super) fn changing(seed: u64) -> World {
        let mut world = World::new(seed, 3, false);
        let mut all = vec![Change::Join, Change::Join, Change::Wipe, Change::Leave];
        match seed % 4 {
            0 => all.push(Change::Sleep),
            1 => all.push(Change::Jump),
            _ => all.extend([Change::Sleep, Change::Jump]),
        }
        // A node whose clock was set back cannot tell how long it was suspended.
        world.jumps_back = seed % 4 == 1;
        if seed.is_multiple_of(3) {
            all.push(Change::Part);
        }
        // Shuffle the changes, and keep a random number of them.
        for _ in 0..all.len() {
            let (one, other) = (world.dice.index(all.len()), world.dice.index(all.len()));
            all.swap(one, other);
        }
        all.truncate(1 + world.dice.index(all.len()));
        world.changes = all;
        world.keeps_siblings = seed % 5 == 4;
        for node in &world.nodes {
            if let Some(up) = &node.up {
                up.replica.set_keeps_siblings(world.keeps_siblings);
            }
        }
        world
    }

    /// Creates a cluster whose nodes get zones and change them, while others join, leave and lose their disks.
    pub(super) fn zoned(seed: u64) -> World {
        let mut world = World::new(seed, 4, false);
        world.changes = vec![Change::JoinZone, Change::JoinZone, Change::Wipe, Change::Leave];
        world.changes.extend([Change::Rezone; 4]);
        for _ in 0..world.changes.len() {
            let (one, other) = (world.dice.index(world.changes.len()), world.dice.index(world.changes.len()));
            world.changes.swap(one, other);
        }
        world
    }

    /// Creates a world with partitions that last longer than the grace period.
    pub(super) fn parting(seed: u64) -> World {
        let mut world = World::new(seed, 3 + (seed % 3) as usize, false);
        world.changes = vec![Change::Part; 1 + (seed % 2) as usize];
        world
    }

    /// Applies the next scheduled membership change or fault to a random node, if its preconditions hold. `changes` is a
    /// stack, onto which a change that takes several steps pushes its continuation.
    pub(super) fn change(&mut self) {
        let Some(next) = self.changes.last().copied() else { return };
        if self.begun < REQUESTS_BEFORE {
            return;
        }
        let at = self.dice.index(self.nodes.len());
        let keepers = self.placement().node_count();
        match next {
            Change::Join => {
                self.changes.pop();
                self.join();
            }
            Change::JoinZone => {
                self.changes.pop();
                self.join_some_zone();
            }
            Change::Rezone if self.dice.below(4) == 0 => {
                self.changes.pop();
                self.rezone(at);
            }
            Change::Wipe if !self.nodes[at].is_gone && self.is_complete() => {
                self.changes.pop();
                self.wipe(at);
            }
            Change::Leave if keepers > 3 && self.placement().has(self.nodes[at].store_id) => {
                self.changes.pop();
                self.changes.push(Change::Left(at));
                let store = self.nodes[at].store_id;
                self.publish_map(Some(store));
            }
            // Three nodes must remain. A removal is dropped unless a node is still to join, and otherwise goes last.
            Change::Leave if !self.changes.contains(&Change::Join) && keepers <= 3 => {
                self.changes.pop();
            }
            Change::Leave => self.changes.rotate_right(1),
            Change::Left(at) => self.leave(at),
            Change::Sleep if self.is_complete() && !self.nodes[at].is_gone => {
                self.changes.pop();
                self.changes.push(Change::Wake(at, 8));
                self.sleep(at);
            }
            Change::Wake(at, leaps) => {
                self.changes.pop();
                self.leap(at);
                match leaps {
                    0 => self.wake_up(at),
                    _ => self.changes.push(Change::Wake(at, leaps - 1)),
                }
            }
            Change::Part if self.is_complete() => {
                self.changes.pop();
                self.part(at, keepers);
            }
            Change::Reunite(leaps) => {
                self.changes.pop();
                // No node is suspended during this leap.
                self.leap(usize::MAX);
                match leaps {
                    0 => self.reunite(),
                    _ => self.changes.push(Change::Reunite(leaps - 1)),
                }
            }
            Change::Jump if !self.nodes[at].is_gone => {
                self.changes.pop();
                self.changes.push(Change::SetRight(at));
                self.jump(at);
            }
            Change::SetRight(at) if self.dice.below(8) == 0 => {
                self.changes.pop();
                self.nodes[at].skew_ms = 0;
            }
            _ => {}
        }
    }

    fn join_some_zone(&mut self) {
        let zone = ZONES[self.dice.index(ZONES.len())];
        self.join_in(zone);
    }

    fn rezone(&mut self, at: usize) {
        self.nodes[at].zone = ZONES[self.dice.index(ZONES.len())];
        self.publish_map(None);
    }

    fn jump(&mut self, at: usize) {
        self.nodes[at].skew_ms = match self.dice.below(4) {
            1 if self.jumps_back => -2 * GRACE_MS as i64,
            0 | 1 => 2 * GRACE_MS as i64,
            2 => CLOCK_AHEAD_MS_MAX as i64 + 5000,
            _ => -(CLOCK_AHEAD_MS_MAX as i64),
        };
    }

    /// Partitions some nodes, beginning with the one at `at`, from the rest of the `keepers`.
    fn part(&mut self, at: usize, keepers: usize) {
        let leaps = 4 + self.dice.below(10);
        self.changes.push(Change::Reunite(leaps));
        // Isolate at most half of the nodes.
        let count = 1 + self.dice.index((keepers / 2).max(1));
        (0..count).for_each(|more| _ = self.apart.insert((at + more) % self.nodes.len()));
    }

    /// Returns whether every replica has all entries that it should store, so that the cluster can survive
    /// the loss of one more copy.
    fn is_complete(&self) -> bool {
        self.nodes.iter().all(|node| match &node.up {
            Some(up) => up.replica.is_complete() && up.replica.has_placement(self.placement()),
            None => node.is_gone,
        })
    }

    pub(super) fn join(&mut self) -> usize {
        self.join_in("")
    }

    fn join_in(&mut self, zone: &'static str) -> usize {
        let at = self.add_node();
        self.nodes[at].zone = zone;
        self.publish_map(None);
        self.nodes[at].map = self.maps.len() - 1;
        self.start(at, false);
        at
    }

    /// Replaces a node's disk, creating a new store under the old name. Only writes that other replicas also
    /// acknowledged remain guaranteed.
    pub(super) fn wipe(&mut self, at: usize) {
        self.crash(at);
        self.changes.retain(|change| *change != Change::Wipe);
        let node = &mut self.nodes[at];
        // The id modulo 100 still identifies the node's name.
        node.store_id = StoreId(node.store_id.0 + 100);
        node.fs = SimFs::new(self.seed * 100 + 50);
        self.writes.retain(|write| write.ack >= 2);
        for client in self.clients.values_mut() {
            // Stop checking the requests in flight, because the wiped replica may be among those that
            // acknowledged them.
            client.skip_checks();
        }
        self.publish_map(None);
        self.nodes[at].map = self.maps.len() - 1;
        self.start(at, false);
    }

    /// Removes a node permanently if it no longer holds any entries.
    fn leave(&mut self, at: usize) {
        let Some(up) = &self.nodes[at].up else { return };
        let knows = up.replica.has_placement(self.placement());
        let is_empty = |index| {
            let found = up.replica.misplaced(index, self.placement(), None);
            found.expect("a list").is_empty()
        };
        if knows && !up.replica.is_stale() && (0..world::SHARDS).all(is_empty) {
            self.changes.pop();
            // Requests that the node coordinates either continue or are lost with it.
            self.nodes[at].up = None;
            self.nodes[at].is_gone = true;
            self.publish_map(None);
        }
    }

    fn sleep(&mut self, at: usize) {
        if self.dice.coin() {
            self.crash(at);
        } else {
            self.nodes[at].is_paused = true;
        }
    }

    /// Returns whether a node is suspended and must not be woken yet.
    pub(super) fn sleeps(&self, at: usize) -> bool {
        self.changes.iter().any(|change| matches!(change, Change::Wake(other, _) if *other == at))
    }

    /// Advances time by a fraction of the grace period. Running nodes repair each other, exchange heartbeats
    /// and purge tombstones. All nodes but the one at index `suspended` are started, and broken links are restored.
    pub(super) fn leap(&mut self, suspended: usize) {
        self.cut.clear();
        let running: Vec<usize> =
            (0..self.nodes.len()).filter(|at| *at != suspended && !self.nodes[*at].is_gone).collect();
        for at in &running {
            self.up(*at);
        }
        self.now_ms += GRACE_MS / 6;
        for at in &running {
            self.check_lease(*at);
        }
        self.drain();
        self.repair_all(&running);
        // The first call sends the heartbeats, and the second purges with their responses.
        for at in running {
            self.advance_tombstone_floors(at);
            self.drain();
            self.advance_tombstone_floors(at);
        }
    }

    /// Heals the partition. The other side may have deleted a key that the isolated nodes wrote, and purged
    /// its tombstone. The write then survives, so that deletion is no longer guaranteed.
    pub(super) fn reunite(&mut self) {
        if self.apart.is_empty() {
            return;
        }
        self.apart.clear();
        // `lone` has the version of each key's oldest write by an isolated node.
        let lone = std::mem::take(&mut self.lone);
        self.writes.retain(|write| {
            !write.deletes || lone.get(&write.key).is_none_or(|oldest| *oldest > write.version)
        });
        for client in self.clients.values_mut() {
            client.skip_checks();
        }
    }

    pub(super) fn wake_up(&mut self, at: usize) {
        self.nodes[at].is_paused = false;
        if self.nodes[at].up.is_some() {
            self.check_lease(at);
        } else {
            self.up(at);
        }
    }

    /// Stops expecting the survival of writes that only node `at` has, because that node may have missed
    /// deletions and must rebuild its replica. Writes that it coordinated while it was isolated must still
    /// survive.
    pub(super) fn stop_expecting_unreplicated_writes(&mut self, at: usize) {
        let ups: Vec<_> = (0..self.nodes.len())
            .filter(|other| *other != at)
            .filter_map(|other| self.nodes[other].up.as_ref())
            .collect();
        let is_stored_elsewhere = |write: &Write| {
            let found = ups.iter().filter_map(|up| up.replica.entry(&write.key).expect("an entry"));
            // A deletion still counts as stored if the other nodes have purged its tombstone, because they
            // then have no older entry of the key either.
            self.holds(write, found.max_by_key(|entry| entry.version).as_ref())
        };
        let up = self.nodes[at].up.as_ref().expect("it is up");
        let isolated_from = up.hybrid.floor(up.lease.isolated_ms() + world::CLOCK_AHEAD_MS_MAX);
        let is_from_isolation = |write: &Write| write.version > isolated_from && write.at == at;
        let is_promised = |write: &&Write| is_stored_elsewhere(write) || is_from_isolation(write);
        let writes = self.writes.iter().filter(is_promised).cloned().collect();
        self.writes = writes;
        for client in self.clients.values_mut() {
            client.skip_checks();
        }
    }
}
