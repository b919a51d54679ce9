//! `TIME` reports the clock by which keys expire.

use crate::request_ids::start_with_clocks_ahead;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// Regression test: `TIME` read the system's clock, even at a node that had replaced it with the time of its cluster.
#[test]
fn an_expiry_time_that_is_computed_from_the_reply_lies_in_the_future() {
    let day_ms = Arc::new(AtomicU64::new(86_400_000));
    let (standalone, cluster) = start_with_clocks_ahead(&day_ms);

    for mut client in [standalone.connect(), cluster.connect(0)] {
        let reply = client.call("TIME");
        let seconds: u64 = reply.split('|').nth(2).unwrap().parse().unwrap();
        client.script(&[(&format!("SET key value EXAT {}", seconds + 3600), "+OK|"), ("EXISTS key", ":1|")]);
    }
}
