//! The plan of a run: its members, network, disks, faults and operations. All are drawn from the seed before
//! the run, so that shrinking can remove any of them.

use crate::dice::Dice;
use crate::tree::Key;

/// The number of keys that clients access.
pub(crate) const KEYS: u64 = 6;

/// A temporary fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process crashes, and may lose writes that were not durable.
    Crash {
        /// The index of the node that crashes.
        node: usize,
    },
    /// All processes crash simultaneously.
    PowerCut,
    /// The process is paused; its clock continues.
    Pause {
        /// The index of the node that is paused.
        node: usize,
    },
    /// All messages from one node to another are lost.
    Cut {
        /// The index of the node whose messages are lost.
        from: usize,
        /// The index of the node that no longer receives the messages.
        to: usize,
    },
    /// One node is cut off from all others.
    Isolate {
        /// The index of the node that is isolated.
        node: usize,
    },
    /// Every fsync is slow.
    SlowDisk {
        /// The index of the node with the slow disk.
        node: usize,
    },
    /// A node's disk is full, so that it can store nothing.
    FullDisk {
        /// The index of the node with the full disk.
        node: usize,
    },
    /// The disk is replaced with an empty one. The node returns as a new member, which replaces the old one.
    Wipe {
        /// The index of the node whose disk is replaced.
        node: usize,
    },
    /// The control plane nominates a new leader although nothing is wrong.
    Nominate,
    /// The leader is cut off from the other members, one of which is nominated, while clients can still reach
    /// it. The other members may restart at the same moment.
    Depose {
        /// Whether the members other than the leader restart.
        restart: bool,
    },
    /// In a group of three, one follower is nominated but cannot reach the leader. The other follower (the
    /// third member), which both need for a majority, has a slow disk and crashes briefly.
    Pivot {
        /// The index, among the followers, of the one that has the slow disk and crashes.
        third: usize,
        /// Whether the leader crashes as well as the follower with the slow disk.
        both: bool,
    },
    /// A bit of a value flips in a member's memory before the value is stored.
    Flip {
        /// The index of the node on which a value is corrupted.
        node: usize,
    },
    /// The machine loses power. With `written` durability, this may lose acknowledged writes.
    PowerLoss {
        /// The index of the node that loses power.
        node: usize,
    },
    /// An operator drains the leader's node.
    Drain,
}

/// A fault with its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedFault {
    /// The start time in microseconds.
    pub at: u64,
    /// The duration of the fault in microseconds.
    pub lasts: u64,
    /// The fault to inject.
    pub fault: Fault,
}

/// The way in which a simulated client's read is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mode {
    /// The leader serves the read.
    Leader,
    /// The replica that received the read serves it, with the leader's confirmation.
    Follower,
    /// Like `Follower`, but the read reports that a write of the key is in flight instead of waiting for it,
    /// as `GETV` does.
    Labelled,
    /// Any replica serves the read at its applied index.
    Stale,
}

/// The kind of a client operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OperationKind {
    /// Read a key.
    Read(Mode),
    /// Write a key.
    Write,
    /// Delete a key.
    Delete,
    /// Write a key if it still has the version that the client saw last.
    Conditional,
    /// Write a key and its neighbour atomically, in one log entry.
    Pair,
    /// Delete all keys of the shard, like `FLUSHDB`.
    Clear,
    /// Push an element to the list.
    Push,
    /// Pop an element from the list. With a request id, wait for one if the list is empty.
    Pop,
}

/// One planned operation of a client. A client performs its operations in sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedOperation {
    /// The earliest start time in microseconds.
    pub at: u64,
    /// The index of the simulated client that performs the operation.
    pub client: u32,
    /// The key that the operation accesses.
    pub key: Key,
    /// The kind of operation.
    pub deed: OperationKind,
    /// Whether the operation has a request id, and is therefore retried when its outcome is unknown.
    pub request_id: bool,
}

/// The kind of scenario that a run focuses on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// A mix of faults and operations.
    Mixed,
    /// Leaders that do not know that they were deposed, with clients reading from them.
    Deposed,
    /// A member with a slow disk crashes while both the old and the new leader need it for a majority.
    Pivot,
    /// Digest checks: a value is corrupted, and the affected member is quarantined and rebuilt.
    Flips,
    /// `written` durability: a power failure loses acknowledged items on one member at a time.
    Written,
    /// Leaders are drained. There are no other faults, and no outcome may be unknown.
    Drains,
    /// Clients push to and pop from a list, while nodes crash, are cut off, and leaders change.
    Queues {
        /// Whether a retry carries the request's id. Without it, a retried pop removes another element.
        sends_ids: bool,
    },
}

/// The plan of a whole run.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The seed that produced the plan. It also seeds all random choices during the run.
    pub seed: u64,
    /// The kind of scenario.
    pub profile: Profile,
    /// The initial number of members.
    pub members: usize,
    /// The number of clients.
    pub clients: u32,
    /// The probability that a message is lost.
    pub loss: f64,
    /// The probability that a message is duplicated.
    pub duplicates: f64,
    /// The probability that a message is delayed.
    pub late: f64,
    /// Whether clocks run at different speeds.
    pub skew: bool,
    /// Whether history is garbage-collected during the run.
    pub collect: bool,
    /// Whether the limits on log items in flight and retained, and on transfer pieces in flight, are so small
    /// that the run reaches them.
    pub tight: bool,
    /// The time in microseconds at which faults stop and the group must start to converge.
    pub heal_at: u64,
    /// The faults to inject.
    pub faults: Vec<TimedFault>,
    /// The clients' operations.
    pub deeds: Vec<PlannedOperation>,
}

impl Plan {
    /// Returns the plan for `seed`.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        match seed % 8 {
            0 | 6 => Self::deposed(seed),
            3 => Self::pivot(seed),
            5 => match seed / 8 % 3 {
                0 => Self::flips(seed),
                1 => Self::written(seed),
                _ => Self::drains(seed),
            },
            _ => Self::mixed(seed),
        }
    }

    pub(crate) fn mixed(seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0x706c_616e);
        let members = [1, 3, 3, 3, 3, 3, 3, 5][dice.index(8)];
        let heal_at = dice.range(2_000_000, 8_000_000);
        let stormy = dice.chance(0.7);
        let mut plan = Self {
            seed,
            profile: Profile::Mixed,
            members,
            clients: u32::try_from(dice.range(2, 6)).unwrap_or(2),
            loss: if stormy { 0.08 * dice.range(0, 3) as f64 } else { 0.0 },
            duplicates: if stormy { 0.05 * dice.range(0, 3) as f64 } else { 0.0 },
            late: 0.03 * dice.range(0, 4) as f64,
            skew: dice.chance(0.5),
            collect: dice.chance(0.5),
            tight: dice.chance(0.4),
            heal_at,
            faults: Vec::new(),
            deeds: Vec::new(),
        };
        plan.draw_faults(&mut dice);
        plan.draw_operations(&mut dice);
        plan
    }

    fn draw_faults(&mut self, dice: &mut Dice) {
        for _ in 0..dice.range(0, 14) {
            let node = dice.index(self.members);
            let to = dice.index(self.members);
            let fault = match dice.range(0, 16) {
                0..=3 => Fault::Crash { node },
                4 => Fault::PowerCut,
                5 | 6 => Fault::Pause { node },
                7 | 8 => Fault::Cut { from: node, to },
                9 | 10 => Fault::Isolate { node },
                11 => Fault::SlowDisk { node },
                12 => Fault::FullDisk { node },
                13 if self.members > 1 => Fault::Wipe { node },
                _ => Fault::Nominate,
            };
            let at = dice.range(100_000, self.heal_at);
            self.faults.push(TimedFault { at, lasts: dice.range(5_000, 1_500_000), fault });
        }
        self.faults.sort_by_key(|fault| fault.at);
    }

    fn draw_operations(&mut self, dice: &mut Dice) {
        for _ in 0..dice.range(20, 160) {
            let deed = match dice.range(0, 20) {
                0..=3 => OperationKind::Read(Mode::Leader),
                4..=6 => OperationKind::Read(Mode::Follower),
                7 => OperationKind::Read(Mode::Labelled),
                8 => OperationKind::Read(Mode::Stale),
                9..=13 => OperationKind::Write,
                14 => OperationKind::Delete,
                15..=17 => OperationKind::Conditional,
                18 => OperationKind::Pair,
                _ if dice.chance(0.2) => OperationKind::Clear,
                _ => OperationKind::Write,
            };
            self.deeds.push(PlannedOperation {
                at: dice.range(150_000, self.heal_at),
                client: u32::try_from(dice.range(0, u64::from(self.clients))).unwrap_or(0),
                key: Key::try_from(dice.range(0, KEYS)).unwrap_or(0),
                deed,
                request_id: dice.chance(0.4),
            });
        }
        self.deeds.sort_by_key(|deed| deed.at);
    }
}
