//! The protocol rules that tests can disable, to show that they detect the resulting failures. Without the
//! `mutations` feature, which no production build has, every rule is enabled and checking a rule costs
//! nothing.

/// A rule of `docs/strong.md` that a test can disable. Each name describes the correct behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum Rule {
    /// A member adopts interrupted items in the same step as the completed ones
    /// (`outline_loses_interrupted`).
    AdoptInterrupted,
    /// Local tail items that are not in the basis are retracted at adoption
    /// (`floor_passes_pending_then_retract`).
    RetractAtAdoption,
    /// Items that a source confirmed as committed are not retracted (`op_id_reuse_catchup_then_retract`).
    KeepConfirmed,
    /// The basis is frozen before the first adopt message (`basis_remade_in_same_epoch`).
    FrozenBasis,
    /// A manager never acts in an epoch at or below its own promise (`manager_restart_same_epoch`).
    FreshEpochAfterRestart,
    /// A member replies to a repeated gather only if epoch, manager and boot nonce are all the same
    /// (`manager_restart_same_epoch`).
    PromiseTriple,
    /// The applied index stops at the first gap in the local durable prefix (`checkpoint_over_hole`).
    AppliedStopsAtGap,
    /// A member accepts a commit index only if it has adopted that epoch (`stale_epoch_takes_commit_index`).
    CommitIndexNeedsEpoch,
    /// Only members in the highest epoch contribute their tails to the basis.
    HighestEpochOnly,
    /// The basis starts from the highest applied index among the gathered replicas.
    HighestApplied,
    /// An item that depends on a skipped item is skipped too.
    SkipTransitively,
    /// A member replies to a gather only when its promise and all earlier records are durable
    /// (`promise_overtakes_queued_write`).
    PromiseBehindWrites,
    /// A leader that promises a higher epoch immediately stops counting acknowledgements.
    PromiseDeposes,
    /// A member makes its promise before it reports its tail, not after synchronising.
    PromiseFirst,
    /// An item is stored only by a member that adopted its epoch (`item_stored_before_adoption`).
    StoreNeedsAdoption,
    /// An acknowledgement is sent only if the promise is still the highest when the item is
    /// durable.
    AckNeedsPromise,
    /// An acknowledgement waits for the item to be durable (`ack_before_fsync`).
    AckAfterDurable,
    /// An item at or below the applied index is acknowledged, not stored (`late_duplicate_after_gc`).
    NotStoredBelowApplied,
    /// An item commits only when a majority has it (`commit_on_minority`).
    Majority,
    /// The leader counts itself only when its own record is durable.
    OwnDurableCounts,
    /// An item commits only after the items that it depends on (`failed_setnx_rests_on_cancelled_write`).
    CommitAfterReads,
    /// A read waits for the pending items that it observed to commit
    /// (`failed_setnx_rests_on_cancelled_write`).
    ReadAfterRests,
    /// A rebuilding or wiped member counts in no majority until it has caught up
    /// (`wiped_disk_same_id_votes`).
    RebuildingCountsNot,
    /// A member whose log was truncated is treated like a wiped one (`power_cycle_in_written`).
    CutLogRebuilds,
    /// A read is confirmed only by a quorum round that started after the read arrived
    /// (`late_read_round_answer`).
    RoundAfterArrival,
    /// A follower's confirmation of a read counts only for a leader in the same epoch
    /// (`word_for_another_epoch`).
    ConfirmationOfEpoch,
    /// A follower serves a read only in the epoch in which it asked the leader.
    ReadSameEpoch,
    /// Transferred files carry a ceiling (`shipped_table_contains_pending`).
    TransferCeiling,
    /// A delta is served only from at or above `gc_floor` (`delta_after_tombstone_gc`).
    DeltaAboveGcFloor,
    /// A replica serves no reads while transferred files reach above its applied index, because they replaced
    /// the history at that index.
    ReadableAboveFloor,
    /// The GC watermarks do not rise above the start of a running transfer of committed data, whose pieces
    /// could resurrect purged values (`piece_brings_back_collected_value`).
    FloorAwaitsTransfer,
    /// Pieces of another transfer or epoch are dropped.
    PieceOfThisTransfer,
    /// Pieces of a second serving of the same transfer are dropped, because they do not continue the pieces
    /// already received.
    PieceOfThisServing,
    /// The shard's time does not decrease because of normal clock skew, within or across epochs.
    TimeNeverFalls,
    /// If the shard's time is ahead of the leader's clock by more than normal skew, a clock was wrong, and
    /// the time is set back to the leader's clock.
    TimeFollowsClock,
    /// An unknown outcome is reported as unknown (`unknown_retried_by_cluster_client`).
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
