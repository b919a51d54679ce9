//! A simulated node: the replication state machine, its disk, and the in-memory state of the driver that
//! performs its I/O.

use std::collections::BTreeMap;

use kvorum_sync::{
    Config, Effects, Epoch, Input, Message, Moment, OpId, RecordId, Replica, StoreId, Token, TransferId,
};

use crate::client::Request;
use crate::disk::Disk;
use crate::tree::{Tree, WriteSet};

/// The values attached to a message.
#[derive(Clone, Debug, Default)]
pub(crate) enum Payload {
    #[default]
    None,
    /// The values of a write.
    Values(WriteSet),
    /// The data of one piece of a transfer: each item's values that have not been purged, and whether the
    /// piece is the last one.
    Piece { items: BTreeMap<OpId, WriteSet>, last: bool },
}

/// An outgoing message that is held until the state change (record) on which it depends is durable.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub(crate) behind: RecordId,
    pub(crate) to: StoreId,
    pub(crate) message: Message,
    pub(crate) payload: Payload,
}

/// The snapshot and progress of a transfer that this node serves.
#[derive(Clone, Debug)]
pub(crate) struct Pin {
    pub(crate) tree: Tree,
    /// For each piece of the transfer that has been read so far, by piece number, the last op id that it
    /// covers.
    pub(crate) ends: BTreeMap<u64, OpId>,
    pub(crate) pieces: BTreeMap<u64, BTreeMap<OpId, WriteSet>>,
}

/// A running process.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) replica: Replica,
    pub(crate) held: Vec<Held>,
    pub(crate) durable: RecordId,
    /// The values of recent items, kept until they are below the applied index.
    pub(crate) recent: BTreeMap<OpId, WriteSet>,
    /// The values that were fetched for a new epoch, buffered until the replica adopts that epoch.
    pub(crate) staged: BTreeMap<OpId, WriteSet>,
    /// The contents of the files received in a transfer so far. They replace the replica's data when the last
    /// piece arrives.
    pub(crate) shipped: BTreeMap<OpId, WriteSet>,
    pub(crate) pins: BTreeMap<TransferId, Pin>,
    pub(crate) visible: OpId,
    pub(crate) requests: BTreeMap<Token, Request>,
    pub(crate) by_op: BTreeMap<OpId, Token>,
    pub(crate) tokens: u64,
    /// A buffer for the effects that the replication state machine emits, kept to avoid allocation.
    pub(crate) out: Effects,
}

/// A machine with a disk, on which a process may run.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) store: StoreId,
    /// The number of times that the node's process has started. Events addressed to an earlier run are
    /// ignored.
    pub(crate) boot: u64,
    pub(crate) disk: Disk,
    pub(crate) process: Option<Process>,
    /// The speed of the clock, in thousandths of the true speed.
    pub(crate) clock_speed: u64,
    pub(crate) clock_offset: u64,
    pub(crate) paused_until: u64,
    pub(crate) slow_until: u64,
    pub(crate) full_until: u64,
    /// Whether the next value to be stored will be corrupted.
    pub(crate) flips: bool,
    /// Whether the node holds corrupt data, which lasts until it is rebuilt.
    pub(crate) bad: bool,
}

impl Node {
    pub(crate) fn new(store: StoreId, clock_speed: u64, clock_offset: u64) -> Self {
        Self {
            store,
            boot: 0,
            disk: Disk::default(),
            process: None,
            clock_speed,
            clock_offset,
            paused_until: 0,
            slow_until: 0,
            full_until: 0,
            flips: false,
            bad: false,
        }
    }

    pub(crate) fn clock(&self, now: u64) -> Moment {
        Moment(self.clock_offset + now / 1000 * self.clock_speed + now % 1000 * self.clock_speed / 1000)
    }

    /// Starts a process from the contents of the disk.
    pub(crate) fn start(&mut self, nonce: u64, config: Config) {
        self.boot += 1;
        let mut out = Effects::new();
        let intact = !self.disk.cut;
        let durable = &self.disk.image.durable;
        let replica = Replica::recover(self.store, nonce, config, durable, intact, &mut out);
        let visible = durable.applied.op;
        self.process = Some(Process {
            replica,
            held: Vec::new(),
            durable: RecordId(0),
            recent: BTreeMap::new(),
            staged: BTreeMap::new(),
            shipped: BTreeMap::new(),
            pins: BTreeMap::new(),
            visible,
            requests: BTreeMap::new(),
            by_op: BTreeMap::new(),
            tokens: 0,
            out,
        });
    }

    /// Returns the input that reports the tree's GC watermarks to the replication state machine.
    pub(crate) fn floors(&self) -> Input {
        Input::GcWatermarks { floor: self.disk.live.floor, gc_floor: self.disk.live.gc_floor }
    }

    /// Returns the epoch that the process leads, if any.
    pub(crate) fn leads(&self) -> Option<Epoch> {
        let replica = &self.process.as_ref()?.replica;
        (replica.role() == kvorum_sync::RoleName::Leader).then(|| replica.epoch())
    }

    /// Returns the writes of the log item `op` for resending, from memory or else from the disk.
    pub(crate) fn values_of(&self, op: OpId) -> WriteSet {
        let recent = self.process.as_ref().and_then(|process| process.recent.get(&op)).cloned();
        recent.or_else(|| self.disk.live.tree.item(op)).unwrap_or_default()
    }
}
