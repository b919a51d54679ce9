//! The rules of the protocol. Tests switch each one off to show that the model then finds an anomaly.

/// A rule of the protocol. Those marked "caller" are the duty of the code that drives the state machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum Rule {
    /// A coordinator waits for a lock only while it holds no lock in a higher group.
    LockInOrder,
    /// A write within one group waits for the locks on all keys that it reads or writes.
    WritesWait,
    /// Caller: a prepare, decision or confirmation depends on the uncommitted items that the batch may have read.
    DependOnPending,
    /// A prepare is accepted only under the lock that was granted.
    PrepareUnderLock,
    /// A group that a writing batch only reads logs a prepare too.
    ReadersPrepare,
    /// A read waits for keys with a prepared write.
    ReadsWait,
    /// A new leader locks what its prepare records name before it serves anything.
    RecoverLocks,
    /// A prepared lock has no lease.
    PreparedStays,
    /// The decision is proposed only when every prepare is committed.
    DecideAfterPrepares,
    /// The decision is accepted only under the home's lock.
    DecideUnderLock,
    /// The home reports a commit only when the decision's item is committed.
    CommittedDecision,
    /// The home reports an abort only if no decision can follow.
    FinalAbort,
    /// A leader does not answer about a later epoch than its own.
    NoLaterEpoch,
    /// A lock stays until the item that stores the batch's writes is committed.
    LockUntilCommitted,
    /// A decision record stays until every group has resolved the batch.
    KeepDecision,
    /// A prepared group asks the home for the outcome until it learns it.
    AskWhenUnresolved,
    /// A batch without writes confirms, after its last grant, that each leader still leads and has the lock.
    ConfirmReads,
    /// Caller: a read of several groups that takes no locks reads the versions of its keys twice.
    ReadTwice,
    /// A read that finds a locked key expired waits, because the batch may extend the key's life.
    ExpiryWaits,
    /// Caller: an item that clears a shard writes the shard's decision records again.
    ClearKeepsDecisions,
    /// Caller: a backup marks a group only while the group has no prepare record.
    BackupAfterResolve,
}

/// The rules that are in force. Without the `mutations` feature, all of them are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Rules {
    disabled: u32,
}

impl Rules {
    /// Returns these rules without `rule`.
    #[cfg(feature = "mutations")]
    #[must_use]
    pub const fn without(self, rule: Rule) -> Rules {
        Rules { disabled: self.disabled | 1 << rule as u32 }
    }

    /// Returns whether `rule` is in force.
    pub const fn holds(self, rule: Rule) -> bool {
        !cfg!(feature = "mutations") || self.disabled & (1 << rule as u32) == 0
    }
}
