//! Op ids, which identify the items of a shard's log and serve as the versions of their writes.

/// The number of bits of the serial. The upper 24 bits hold the epoch.
const SERIAL_BITS: u32 = 40;

/// Highest epoch.
pub const EPOCH_MAX: u64 = (1 << (64 - SERIAL_BITS)) - 1;

/// Highest serial within an epoch.
pub const SERIAL_MAX: u64 = (1 << SERIAL_BITS) - 1;

/// Returns the op id of item `serial` in `epoch`. Op ids of later epochs are above all op ids of earlier
/// ones.
pub fn op_id(epoch: u64, serial: u64) -> u64 {
    debug_assert!(epoch <= EPOCH_MAX && serial <= SERIAL_MAX, "epoch {epoch}, serial {serial}");
    (epoch << SERIAL_BITS) | serial
}

/// The epoch of an op id.
pub fn epoch_of(op_id: u64) -> u64 {
    op_id >> SERIAL_BITS
}

/// The serial of an op id.
pub fn serial_of(op_id: u64) -> u64 {
    op_id & SERIAL_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epochs_order_before_serials() {
        assert!(op_id(2, 1) > op_id(1, SERIAL_MAX));
        assert_eq!(epoch_of(op_id(EPOCH_MAX, 5)), EPOCH_MAX);
        assert_eq!(serial_of(op_id(EPOCH_MAX, 5)), 5);
        assert_eq!(op_id(EPOCH_MAX, SERIAL_MAX), u64::MAX);
    }
}
