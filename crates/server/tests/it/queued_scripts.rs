//! A long script that has waited for the keys of another one runs at the time at which its turn has come.

use crate::client::{TestServer, encode, start};
use crate::cluster::Cluster;

/// Uses 300 ms of CPU time, and returns its `TIME` in milliseconds.
const SCRIPT: &[u8] = b"local begun = os.clock() while os.clock() - begun < 0.3 do end \
    redis.call('MSET', KEYS[1], 1, KEYS[2], 1) \
    local time = redis.call('TIME') return time[1] * 1000 + time[2] / 1000";

fn assert_times_differ(server: &TestServer, place: &str) {
    server.connect().script(&[("MSET a 1 b 1", "+OK|")]);
    let clients = [(); 2].map(|()| {
        let mut client = server.connect();
        client.send(&encode(&[b"EVAL", SCRIPT, b"2", b"a", b"b"]));
        client
    });

    let times = clients.map(|mut client| client.reply().trim_matches([':', '|']).parse::<u64>().unwrap());
    assert!(times[0].abs_diff(times[1]) >= 290, "{place}, one ran after the other: {times:?}");
}

/// Regression: the time was taken before the wait, so that a lock had already expired when the script set it.
#[test]
fn a_queued_script_gets_the_time_of_its_turn() {
    assert_times_differ(&start(), "on one node");
    assert_times_differ(Cluster::new().server(1), "at a leader");
}

#[test]
fn a_queued_script_across_groups_gets_the_time_of_its_turn() {
    let cluster = Cluster::new();
    cluster.regroup(2);
    assert_times_differ(cluster.server(1), "across groups");
}
