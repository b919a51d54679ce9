//! The rules of the protocol as switches, and the bounds of a search.

/// The rules of the protocol. Each field enables one rule if it is `true`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// A member adopts a new epoch's whole initial log, including the items that only some of the reporting
    /// replicas had (interrupted). In the published outline of the algorithm it adopts only the items that
    /// all had (completed), and the others follow later.
    pub(crate) adopt_interrupted: bool,
    /// A member's promise is durable before it reports its log tail to the leader-elect. In the published
    /// outline of the algorithm, the promise is saved after the logs are synchronised.
    pub(crate) promise_before_answer: bool,
    /// An op id consists of epoch and serial and is never reused. In the published outline it is only the
    /// serial.
    pub(crate) unique_op_ids: bool,
    /// A new epoch's initial log is fixed before the first member adopts it. The published outline of the
    /// algorithm instead recomputes it as replies arrive (*dynamic sync quorum*).
    pub(crate) frozen_basis: bool,
    /// A leader-elect that restarted needs a fresh epoch.
    pub(crate) fresh_epoch_after_restart: bool,
    /// A new epoch's initial log is the union of the log tails of only those members that are in the highest
    /// epoch.
    pub(crate) highest_epoch_only: bool,
    /// An applied index stays within the member's own gap-free prefix.
    pub(crate) checkpoint_within_prefix: bool,
    /// A member accepts a commit index only if it has both promised (`pre_epoch`) and adopted (`epoch`) the
    /// epoch of that commit index.
    pub(crate) commit_index_of_own_epoch: bool,
    /// An item is stored only by a member that has adopted its epoch.
    pub(crate) store_after_adoption: bool,
    /// An item commits only when it is durable on a majority.
    pub(crate) commit_on_majority: bool,
    /// A leader that promises a higher epoch stops leading immediately.
    pub(crate) promise_stops_leader: bool,
    /// A member that enters a new epoch does not roll back log items that are confirmed as committed.
    pub(crate) retract_spares_final: bool,
    /// An item commits only after its dependencies, and a new epoch's initial log omits the items that depend
    /// on omitted items.
    pub(crate) reads_bind: bool,
    /// A promise to follow an epoch, and the record that enters an epoch, become durable only after all
    /// earlier records.
    pub(crate) promise_is_barrier: bool,
    /// An acknowledgement is sent only when the record is durable.
    pub(crate) acknowledge_durable: bool,
    /// An acknowledgement is sent only if the member is still in the item's epoch.
    pub(crate) acknowledge_rechecked: bool,
    /// A member that lost its disk counts in no majority.
    pub(crate) wiped_is_new: bool,
    /// A read counts only the replies to a leadership confirmation round that started after the read arrived.
    pub(crate) numbered_rounds: bool,
}

impl Rules {
    /// The protocol as Kvorum implements it.
    pub(crate) const FULL: Self = Self {
        adopt_interrupted: true,
        promise_before_answer: true,
        unique_op_ids: true,
        frozen_basis: true,
        fresh_epoch_after_restart: true,
        highest_epoch_only: true,
        checkpoint_within_prefix: true,
        commit_index_of_own_epoch: true,
        store_after_adoption: true,
        commit_on_majority: true,
        promise_stops_leader: true,
        retract_spares_final: true,
        reads_bind: true,
        promise_is_barrier: true,
        acknowledge_durable: true,
        acknowledge_rechecked: true,
        wiped_is_new: true,
        numbered_rounds: true,
    };

    /// The published outline of the algorithm in its most favourable reading: a member saves its promised and
    /// current epochs atomically with the data, each epoch has only one leader-elect, and its initial log is
    /// computed once. Everything that the outline does not specify is as in [`Rules::FULL`].
    pub(crate) const OUTLINE: Self =
        Self { adopt_interrupted: false, promise_before_answer: false, unique_op_ids: false, ..Self::FULL };
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// The maximum number of nominations.
    pub(crate) epochs: u8,
    /// The maximum number of writes in one epoch.
    pub(crate) writes: u8,
    /// The maximum number of writes in all epochs together.
    pub(crate) items: usize,
    /// Whether a new leader may be nominated only after the previous nominee has become leader. This suffices
    /// for some counterexamples and makes the search much smaller.
    pub(crate) in_turn: bool,
    /// The maximum number of crashes. Only a member with volatile state to lose can crash.
    pub(crate) crashes: u8,
    /// The maximum number of lost disks.
    pub(crate) wipes: u8,
    /// The maximum number of reads.
    pub(crate) reads: u8,
    /// The maximum number of members that fail permanently.
    pub(crate) deaths: u8,
    /// Whether records are queued before they become durable.
    pub(crate) queue: bool,
}

impl Bounds {
    /// Returns bounds with the given numbers of epochs and writes, and no failures, reads or record queue.
    pub(crate) const fn new(epochs: u8, writes: u8) -> Self {
        Self {
            epochs,
            writes,
            items: super::state::SLOTS,
            in_turn: false,
            crashes: 0,
            wipes: 0,
            reads: 0,
            deaths: 0,
            queue: false,
        }
    }
}
