//! The basic types of the protocol: identifiers, epochs, times and digests.

use std::fmt;

/// The number of low bits of an op id that hold the serial. The remaining bits hold the epoch.
const SERIAL_BITS: u32 = 40;

/// The largest serial of an epoch.
pub const SERIAL_MAX: u64 = (1 << SERIAL_BITS) - 1;

/// The largest epoch.
pub const EPOCH_MAX: u32 = (1 << (64 - SERIAL_BITS)) - 1;

/// Identifies a member by its *store*: a random number created together with the store's directory. A wiped
/// disk gets a new id and is therefore a different member, which counts in no majority until a membership
/// change adds it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct StoreId(pub u64);

/// The number of one leader's term of office, like a Raft term. The control plane issues unique, increasing
/// epochs. Zero means *no epoch yet*.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(try_from = "u32", into = "u32"))]
pub struct Epoch(u32);

impl Epoch {
    /// No epoch yet.
    pub const ZERO: Epoch = Epoch(0);

    /// Returns the epoch with this number, or `None` if it is above [`EPOCH_MAX`].
    #[must_use]
    pub const fn new(number: u32) -> Option<Epoch> {
        if number <= EPOCH_MAX { Some(Epoch(number)) } else { None }
    }

    /// Returns the epoch's number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl From<Epoch> for u32 {
    fn from(epoch: Epoch) -> u32 {
        epoch.0
    }
}

impl TryFrom<u32> for Epoch {
    type Error = String;

    fn try_from(number: u32) -> Result<Epoch, String> {
        Epoch::new(number).ok_or_else(|| format!("epoch {number} exceeds the maximum, {EPOCH_MAX}"))
    }
}

/// The permanent, unique id of an item, and the version of every value that the item writes: epoch (24 bits)
/// · serial (40 bits).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct OpId(u64);

impl OpId {
    /// An op id below that of every log item.
    pub const ZERO: OpId = OpId(0);
    /// The upper bound of all op ids.
    pub const MAX: OpId = OpId(u64::MAX);

    /// Creates an op id. The serial is truncated to 40 bits, so callers must reject larger ones first.
    #[must_use]
    pub const fn new(epoch: Epoch, serial: u64) -> OpId {
        OpId(((epoch.0 as u64) << SERIAL_BITS) | (serial & SERIAL_MAX))
    }

    /// Returns the op id of a stored version.
    #[must_use]
    pub const fn from_version(version: u64) -> OpId {
        OpId(version)
    }

    /// Returns the version under which the item's values are stored.
    #[must_use]
    pub const fn version(self) -> u64 {
        self.0
    }

    /// Returns the epoch in which the item was created.
    #[must_use]
    pub const fn epoch(self) -> Epoch {
        Epoch((self.0 >> SERIAL_BITS) as u32)
    }

    /// Returns the item's sequence number within its epoch, starting at 1.
    #[must_use]
    pub const fn serial(self) -> u64 {
        self.0 & SERIAL_MAX
    }
}

/// A point in time on the driver's monotonic clock, in microseconds. Only timeouts and the ages of stale
/// reads depend on it. For the ages, the clock must include the time during which the machine was suspended
/// (`CLOCK_BOOTTIME`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(pub u64);

impl Moment {
    /// Returns the moment `micros` microseconds later.
    #[must_use]
    pub const fn after_micros(self, micros: u64) -> Moment {
        Moment(self.0.saturating_add(micros))
    }

    /// Returns the microseconds from `earlier` to this moment, or zero if `earlier` is later.
    #[must_use]
    pub const fn micros_since(self, earlier: Moment) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Identifies a record submitted to the driver for storage. Ids are consecutive and start at 1 in each run of
/// the replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordId(pub u64);

/// The caller's identifier for a request, which is returned with the result. The replication state machine
/// does not interpret it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// A hash of a key. A collision can delay a read but never causes a wrong result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash(pub u64);

/// An order-independent sum of hashes of `(op id, key, value)`. The driver must compute an item's digest from
/// the data that it is about to store, rather than copy the digest that it received; otherwise the comparison
/// would detect nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub u64);

impl Digest {
    /// Returns the sum of this digest and `other`.
    #[must_use]
    pub const fn with(self, other: Digest) -> Digest {
        Digest(self.0.wrapping_add(other.0))
    }
}

/// The applied index: the end of the gap-free prefix of items that a member stores and knows to be committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Applied {
    /// The op id up to which every item is committed and stored.
    pub op: OpId,
    /// The digest of all items up to `op`.
    pub digest: Digest,
    /// The shard's time at `op`, in milliseconds. Expiry may be acted upon up to this time.
    pub time: u64,
}

/// A durable promise to follow one manager (leader-elect) and to reject all lower epochs, like a Raft vote.
/// It includes the manager's boot nonce, so a manager that has restarted counts as a different one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Promise {
    /// The epoch that the replica has promised to follow.
    pub epoch: Epoch,
    /// The store that was nominated to lead the epoch.
    pub manager: StoreId,
    /// The nominated store's boot nonce: a random number that it draws at every start.
    pub nonce: u64,
}

/// Identifies a data transfer between two members by a random number that the receiver draws at startup, and
/// a counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransferId {
    /// The random number that the transfer's receiver drew at startup, which keeps transfer ids unique across
    /// restarts.
    pub nonce: u64,
    /// The number of the transfer among those that its receiver has started since startup.
    pub number: u64,
}

/// Whether a member's data is complete, so that the member counts in majorities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ReplicaState {
    /// The member stores everything that it ever acknowledged.
    #[default]
    Complete,
    /// The member's data was lost or is not trusted, because of a digest mismatch or a truncated log in a
    /// weaker durability class. The member keeps its promises, but counts in no majority until its applied
    /// index reaches `until`.
    Rebuilding {
        /// The leader's highest op id when the rebuild started, or [`OpId::MAX`] if that is not known yet.
        until: OpId,
    },
}

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s{}", self.0)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "e{}", self.0)
    }
}

impl fmt::Display for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == OpId::MAX {
            f.write_str("max")
        } else {
            write!(f, "{}.{}", self.epoch().0, self.serial())
        }
    }
}

impl fmt::Display for Promise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.epoch, self.manager, self.nonce)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn op_ids_order_by_epoch_then_serial() {
        let low = OpId::new(Epoch(1), SERIAL_MAX);
        let high = OpId::new(Epoch(2), 1);
        assert!(low < high);
        assert_eq!((high.epoch().get(), high.serial()), (2, 1));
        assert_eq!(OpId::from_version(high.version()), high);
        assert_eq!(low.to_string(), format!("1.{SERIAL_MAX}"));
    }

    #[test]
    fn epochs_above_the_maximum_are_rejected() {
        assert_eq!(Epoch::new(EPOCH_MAX).map(Epoch::get), Some(EPOCH_MAX));
        assert_eq!(Epoch::new(EPOCH_MAX + 1), None);
        assert_eq!(OpId::new(Epoch(EPOCH_MAX), SERIAL_MAX), OpId::MAX);
    }
}
