//! The cost of commands on a hash does not grow with the number of its fields that have expired.

use crate::store::{Store, show};
use kvorum_model::PackedLimits;

// Regression: scans by expiry time were unbounded, so each write crossed the tombstones at both ends.
#[test]
fn a_write_does_not_scan_the_tombstones_of_earlier_fields() {
    let mut store = Store::packing(Some(PackedLimits::default()));
    for field in 0..200 {
        store.call(&format!("HSETEX h PX 9000 FIELDS 1 late{field} v"));
        store.call(&format!("HDEL h late{field}"));
        store.now_ms += 10;

        store.take_tombstones();
        store.call(&format!("HSETEX h PX 35 FIELDS 1 {field} v"));
        assert_eq!(store.take_tombstones(), 0, "field {field}");
    }
    assert_eq!(show(&store.call("HLEN h")), "4");
}

// Regression: each page and each draw read the names of all expired fields.
#[test]
fn pages_and_draws_check_only_their_own_fields() {
    let mut store = Store::packing(Some(PackedLimits::default()));
    let fields = |name: &str| (0..2_000).map(|at| format!("{name}{at} v")).collect::<Vec<_>>().join(" ");
    store.call(&format!("HSET h {}", fields("live")));
    store.call(&format!("HSETEX h PX 5 FIELDS 2000 {}", fields("gone")));
    store.now_ms += 10;

    for line in ["HSCAN h 0", "HRANDFIELD h", "HRANDFIELD h 3", "HRANDFIELD h -3"] {
        store.take_looked_at();
        let reply = show(&store.call(line));
        assert!(reply.contains("live") && !reply.contains("gone"), "{line}: {reply}");

        let looked_at = store.take_looked_at();
        assert!(looked_at < 1_000, "{line}: {looked_at} entries");
    }
}
