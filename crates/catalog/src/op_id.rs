//! Op ids, which identify the items of a shard's log and serve as the versions of their writes.

/// The number of low bits of an op id that hold the serial number within the epoch. The upper 24 bits hold
/// the epoch.
const SERIAL_BITS: u32 = 40;

/// Highest epoch.
pub const EPOCH_MAX: u64 = (1 << (64 - SERIAL_BITS)) - 1;

/// Highest serial within an epoch.
pub const SERIAL_MAX: u64 = (1 << SERIAL_BITS) - 1;

/// Returns the op id of the log entry with the number `serial` in `epoch`. Op ids of later epochs are above
/// all op ids of earlier ones.
pub fn op_id(epoch: u64, serial: u64) -> u64 {
    debug_assert!(epoch <= EPOCH_MAX && serial <= SERIAL_MAX, "epoch {epoch}, serial {serial}");
    (epoch << SERIAL_BITS) | serial
}

/// The epoch of an op id.
pub fn epoch_of(op_id: u64) -> u64 {
    op_id >> SERIAL_BITS
}

/// Returns the serial number of an op id: the position of its log entry within the epoch.
pub fn serial_of(op_id: u64) -> u64 {
    op_id & SERIAL_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn op_ids_are_ordered_by_epoch_then_serial() {
        assert!(op_id(2, 1) > op_id(1, SERIAL_MAX));
        assert_eq!(epoch_of(op_id(EPOCH_MAX, 5)), EPOCH_MAX);
        assert_eq!(serial_of(op_id(EPOCH_MAX, 5)), 5);
        assert_eq!(op_id(EPOCH_MAX, SERIAL_MAX), u64::MAX);
    }
}
