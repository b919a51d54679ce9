//! The state of the model.
//!
//! The number of writes is bounded, so each has a fixed *slot*: `(epoch - 1) · writes + serial - 1`. Sets of
//! items are bit sets of slots. Op ids are stored separately from slots, because the outline assigns the same
//! op id to different items.

/// A set of log items, as a bit mask in which each possible write of the model has a fixed bit (its slot).
pub(crate) type Items = u8;
/// A bit set of members.
pub(crate) type Members = u8;
/// An op id: epoch · 16 + serial, or only the serial if `unique_op_ids` is disabled. 0 precedes the first
/// item.
pub(crate) type OpId = u8;

/// The number of members in the group.
pub(crate) const MEMBERS: usize = 3;
/// The size of a majority.
pub(crate) const MAJORITY: u32 = 2;
/// The maximum number of log items in the model. Each possible write has a fixed index (its slot), so this
/// bounds `epochs · writes`.
pub(crate) const SLOTS: usize = 8;
/// The maximum number of serials in an epoch, plus one.
pub(crate) const SERIALS: u8 = 16;

/// A message, which stays in the network until it can no longer change any state.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Message {
    Gather { epoch: u8 },
    Promise { epoch: u8, from: u8, answer: Answer },
    Adopt { epoch: u8, applied: OpId, basis: Items, put: Items },
    Adopted { epoch: u8, from: u8 },
    Store { epoch: u8, slot: u8 },
    Acknowledge { epoch: u8, slot: u8, from: u8 },
    CommitIndex { epoch: u8, point: OpId },
    Round { epoch: u8, number: u8 },
    RoundAnswer { epoch: u8, number: u8, from: u8 },
}

/// A member's report of its log to a leader-elect.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Answer {
    pub(crate) stands: u8,
    pub(crate) applied: OpId,
    pub(crate) tail: Items,
}

/// A member's role, which is lost in a crash.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub(crate) enum Role {
    Follower,
    Gathering { epoch: u8, answers: [Option<Answer>; MEMBERS] },
    Adopting { epoch: u8, answers: [Option<Answer>; MEMBERS], adopted: Members },
    Leading(Leadership),
}

impl Role {
    /// Returns the epoch of the role, or 0 for a follower.
    pub(crate) const fn epoch(&self) -> u8 {
        match self {
            Self::Follower => 0,
            Self::Gathering { epoch, .. } | Self::Adopting { epoch, .. } => *epoch,
            Self::Leading(leadership) => leadership.epoch,
        }
    }
}

/// A leader's volatile state.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) epoch: u8,
    /// The items that this leader must commit: its own and, in the published outline of the algorithm, those
    /// that it inherited from only part of its quorum (interrupted items).
    pub(crate) open: Items,
    pub(crate) acknowledged: [Members; SLOTS],
    pub(crate) committed: Items,
    pub(crate) point: OpId,
    pub(crate) proposed: u8,
}

/// The durable and volatile state of one replica in the model.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub(crate) struct Member {
    // The durable state, which survives a crash.
    pub(crate) pre_epoch: u8,
    pub(crate) epoch: u8,
    pub(crate) basis_end: OpId,
    pub(crate) applied: OpId,
    pub(crate) tail: Items,
    pub(crate) tree: Items,
    // The volatile state, which a crash discards.
    pub(crate) role: Role,
    /// The committed items that were copied into the tree in preparation for entering a new epoch, together
    /// with that epoch.
    pub(crate) landed: Option<(u8, Items)>,
    /// A log item that was submitted to the disk and is not durable yet, as its epoch and its index among the
    /// model's writes.
    pub(crate) queued: Option<(u8, u8)>,
    // The failures injected into this member: a lost disk, and permanent failure.
    pub(crate) wiped: bool,
    pub(crate) dead: bool,
}

impl Member {
    pub(crate) const NEW: Self = Self {
        pre_epoch: 0,
        epoch: 0,
        basis_end: 0,
        applied: 0,
        tail: 0,
        tree: 0,
        role: Role::Follower,
        landed: None,
        queued: None,
        wiped: false,
        dead: false,
    };
}

/// A read that waits for a majority to confirm its member's leadership.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub(crate) struct Read {
    pub(crate) member: u8,
    pub(crate) number: u8,
    /// The items that were committed when the read arrived. The result must reflect all of them.
    pub(crate) floor: Items,
    pub(crate) answered: Members,
}

/// Ghost state, which the properties refer to but no member can see.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
pub(crate) struct Ghost {
    /// The items that some leader treated as committed, by acknowledging them to a client or by including
    /// them in its epoch's initial log.
    pub(crate) committed: Items,
    /// The items that a leader permanently excluded from its epoch's initial log, and whose clients were told
    /// that they are cancelled.
    pub(crate) cancelled: Items,
    /// The bit set of the epochs that had a leader. `led_twice` is set if an epoch got a leader twice.
    pub(crate) led: u8,
    pub(crate) led_twice: bool,
    pub(crate) stale_read: bool,
}

/// The global state of the model.
#[derive(Clone, Debug, Hash, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) members: [Member; MEMBERS],
    /// The messages in the network, sorted and without duplicates.
    pub(crate) network: Vec<Message>,
    /// The member nominated to lead each epoch, indexed by epoch from 1.
    pub(crate) managers: [u8; SLOTS + 1],
    /// The last epoch issued.
    pub(crate) nominated: u8,
    /// The index of the first member that has not acted yet. The members from there on are interchangeable,
    /// because the symmetry reduction numbers members in the order of their first action.
    pub(crate) named: u8,
    /// The maximum number of writes in each epoch.
    pub(crate) writes: u8,
    pub(crate) op_ids: [OpId; SLOTS],
    pub(crate) reads_of: [Items; SLOTS],
    pub(crate) ghost: Ghost,
    pub(crate) read: Option<Read>,
    pub(crate) reads: u8,
    pub(crate) crashes: u8,
    pub(crate) wipes: u8,
    pub(crate) deaths: u8,
}

impl State {
    pub(crate) const fn new(writes: u8) -> Self {
        Self {
            writes,
            members: [Member::NEW; MEMBERS],
            network: Vec::new(),
            managers: [0; SLOTS + 1],
            nominated: 0,
            named: 0,
            op_ids: [0; SLOTS],
            reads_of: [0; SLOTS],
            ghost: Ghost { committed: 0, cancelled: 0, led: 0, led_twice: false, stale_read: false },
            read: None,
            reads: 0,
            crashes: 0,
            wipes: 0,
            deaths: 0,
        }
    }

    pub(crate) fn send(&mut self, message: Message) {
        if let Err(at) = self.network.binary_search(&message) {
            self.network.insert(at, message);
        }
    }

    pub(crate) fn take(&mut self, message: Message) {
        if let Ok(at) = self.network.binary_search(&message) {
            self.network.remove(at);
        }
    }

    pub(crate) fn manager(&self, epoch: u8) -> usize {
        usize::from(self.managers[usize::from(epoch)])
    }

    /// Returns the subset of the log items in `items` whose op id satisfies `keep`.
    pub(crate) fn where_id(&self, items: Items, keep: impl Fn(OpId) -> bool) -> Items {
        slots(items).filter(|slot| keep(self.op_ids[*slot])).fold(0, |set, slot| set | bit(slot))
    }

    /// Adds `items` to a tree or tail, replacing any items with the same op ids.
    pub(crate) fn put(&self, into: Items, items: Items) -> Items {
        self.remove(into, items & !into) | items
    }

    /// Returns the set `from` without the log items that share an op id with one in `items`.
    pub(crate) fn remove(&self, from: Items, items: Items) -> Items {
        self.where_id(from, |id| !slots(items).any(|slot| self.op_ids[slot] == id))
    }

    pub(crate) fn greatest_id(&self, items: Items) -> OpId {
        slots(items).map(|slot| self.op_ids[slot]).max().unwrap_or(0)
    }
}

pub(crate) const fn bit(index: usize) -> u8 {
    1 << index
}

pub(crate) fn slots(items: Items) -> impl Iterator<Item = usize> {
    (0..SLOTS).filter(move |slot| items & bit(*slot) != 0)
}
