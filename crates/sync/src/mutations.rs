//! The protocol rules that tests can disable, to show that they detect the resulting failures. Without the
//! `mutations` feature, which no production build has, every rule is enabled and checking a rule costs
//! nothing.

/// A rule of `docs/internals/strong.md` that a test can disable. Each name describes the correct behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum Rule {
    /// A member that enters a new epoch stores the items that only some of the reporting replicas had
    /// (interrupted) in the same step as the items that all had (completed). See `outline_loses_interrupted`.
    AdoptInterrupted,
    /// A member that enters a new epoch rolls back its unapplied items that are not in the epoch's initial
    /// log (`floor_passes_pending_then_retract`).
    RetractAtAdoption,
    /// A member that enters a new epoch does not roll back log items that another replica has confirmed as
    /// committed (`op_id_reuse_catchup_then_retract`).
    KeepConfirmed,
    /// A new epoch's initial log is fixed before any member is asked to adopt it
    /// (`basis_remade_in_same_epoch`).
    FrozenBasis,
    /// A nominated replica never acts in an epoch at or below one that it has already promised
    /// (`manager_restart_same_epoch`).
    FreshEpochAfterRestart,
    /// A member replies to a repeated request for its promise only if the epoch, the leader-elect and its
    /// boot nonce are all the same (`manager_restart_same_epoch`).
    PromiseTriple,
    /// The applied index stops at the first gap in the local durable prefix (`checkpoint_over_hole`).
    AppliedStopsAtGap,
    /// A member accepts a commit index only if it has entered the epoch of the leader that sent it. The test
    /// `stale_epoch_takes_commit_index` shows what happens otherwise.
    CommitIndexNeedsEpoch,
    /// Only members in the highest epoch contribute their log tails to a new epoch's initial log.
    HighestEpochOnly,
    /// A new epoch's initial log starts from the highest applied index among the replicas that reported their
    /// logs.
    HighestApplied,
    /// An item that depends on a skipped item, which none of the reporting replicas has, is also left out of
    /// a new epoch's initial log.
    SkipTransitively,
    /// A member reports its log tail to a leader-elect only when its promise and all earlier records are
    /// durable (`promise_overtakes_queued_write`).
    PromiseAfterWrites,
    /// A leader that promises a higher epoch immediately stops counting acknowledgements.
    PromiseDeposes,
    /// A member promises to ignore lower epochs before it reports its log tail, not only after it has
    /// synchronised its log with the new leader.
    PromiseFirst,
    /// An item is stored only by a member that adopted its epoch (`item_stored_before_adoption`).
    StoreNeedsAdoption,
    /// A follower acknowledges an item only if it has not promised a higher epoch by the time the item is
    /// durable.
    AckNeedsPromise,
    /// An acknowledgement waits for the item to be durable (`ack_before_fsync`).
    AckAfterDurable,
    /// An item at or below the applied index is acknowledged, not stored (`late_duplicate_after_gc`).
    NotStoredBelowApplied,
    /// An item commits only when a majority has it (`commit_on_minority`).
    Majority,
    /// The leader counts itself towards a log item's majority only when its own copy of the item is durable.
    OwnDurableCounts,
    /// An item commits only after the items that it depends on (`failed_setnx_depends_on_cancelled_write`).
    CommitAfterReads,
    /// A read waits for the pending items that it observed to commit
    /// (`failed_setnx_depends_on_cancelled_write`).
    ReadAfterDependencies,
    /// A rebuilding or wiped member counts in no majority until it has caught up
    /// (`wiped_disk_same_id_votes`).
    RebuildingDoesNotCount,
    /// A member whose write-ahead log was truncated by a power failure is rebuilt like one that lost its disk
    /// (`power_cycle_in_written`).
    CutLogRebuilds,
    /// A read is confirmed only by a quorum round that started after the read arrived
    /// (`late_read_round_answer`).
    RoundAfterArrival,
    /// A follower's confirmation of a read counts only for a leader in the same epoch
    /// (`confirmation_for_another_epoch`).
    ConfirmationOfEpoch,
    /// A follower serves a read only in the epoch in which it asked the leader.
    ReadSameEpoch,
    /// A replica that receives table files drops their entries above the op id up to which it requested
    /// committed data (`shipped_table_contains_pending`).
    TransferCeiling,
    /// An incremental (delta) transfer is served only if it starts at or above the tombstone GC watermark
    /// `gc_floor` (`delta_after_tombstone_gc`).
    DeltaAboveGcFloor,
    /// A replica serves no reads while its floor is above its applied index, because its trees may lack the history
    /// that a read at that index needs.
    ReadableAboveFloor,
    /// The GC watermarks do not rise above the op id from which a running transfer brings committed data,
    /// because the transferred data could resurrect purged values (`piece_brings_back_collected_value`).
    FloorAwaitsTransfer,
    /// A replica that receives a data transfer drops chunks (pieces) that belong to another transfer or
    /// epoch.
    PieceOfThisTransfer,
    /// If the sending replica restarts a data transfer from the beginning, the receiver drops the chunks
    /// (pieces) of the second attempt, because they do not continue those already received.
    PieceOfThisServing,
    /// The shard's time, against which key expiry is checked, is never set back by normal clock skew, within
    /// or across epochs.
    TimeNeverFalls,
    /// If the shard's time is ahead of the leader's clock by more than normal skew, a clock was wrong, and
    /// the time is set back to the leader's clock.
    TimeFollowsClock,
    /// A write whose outcome a deposed leader cannot determine is reported as unknown, not as cancelled,
    /// which clients would retry (`unknown_retried_by_cluster_client`).
    UnknownIsNoRefusal,
    /// A member is quarantined only if its digest differs from that of a majority.
    QuarantineNeedsMajority,
}

/// The set of rules that are disabled in a replica under test.
#[cfg(feature = "mutations")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Mutations(u64);

#[cfg(feature = "mutations")]
impl Mutations {
    /// Returns this set with `rule` disabled as well.
    #[must_use]
    pub const fn without(self, rule: Rule) -> Mutations {
        Mutations(self.0 | 1 << rule as u32)
    }

    /// Returns whether `rule` is enabled.
    #[must_use]
    pub const fn holds(self, rule: Rule) -> bool {
        self.0 & (1 << rule as u32) == 0
    }
}
