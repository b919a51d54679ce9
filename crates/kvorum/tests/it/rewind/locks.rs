//! The change feed, on which a rewind relies, while a transaction across groups holds locks.

use super::{call, texts};
use crate::administration::kvorum;
use crate::cluster::{Cluster, call_with_retry, wait_formed};
use crate::process::{Reply, encode};
use kvorum_testkit::until;

/// Locks its keys in their groups until it is killed.
const LIBRARY: &str = "#!lua name=locks
    redis.register_function('lock', function(keys) redis.call('MSET', keys[1], 1, keys[2], 1) while true do end end)";

/// Regression test: the feed waited briefly for the locks and then returned its cursor, which means that the client has
/// caught up. A rewind therefore reported success without having seen the latest writes.
#[test]
fn the_feed_does_not_report_that_it_has_caught_up_while_locks_hide_a_write() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    wait_formed(&nodes);

    let mut client = nodes[1].connect();
    call_with_retry(
        &mut client,
        &["NAMESPACE", "CREATE", "shop", "shards", "2", "groups", "2", "history", "1h"],
    );
    call_with_retry(&mut client, &["SELECT", "shop"]);
    call_with_retry(&mut client, &["FUNCTION", "LOAD", LIBRARY]);
    call_with_retry(&mut client, &["MSET", "a", "0", "b", "0"]);
    let mut cursor = texts(call_with_retry(&mut client, &["CHANGES", "$"])).remove(0);

    // The coordinator leads no group, so its pause leaves the locks in place until their leases end.
    kvorum(&nodes[1], "cluster drain n0").unwrap();
    let mut locker = nodes[0].connect();
    assert_eq!(call_with_retry(&mut locker, &["SELECT", "shop"]), Reply::ok());
    locker.send(&encode(&["FCALL", "lock", "2", "a", "b"])).unwrap();

    let mut observer = nodes[0].connect();
    until("the function runs", || texts(call(&mut observer, "FUNCTION STATS")).contains(&"lock".to_owned()));
    nodes[0].signal("STOP");

    // A change within the millisecond of the last renewal of the locks is not hidden.
    let paused_at = texts(call(&mut client, "TIME"));
    let millisecond = |time: &[String]| (time[0].clone(), time[1].parse::<u64>().unwrap() / 1000);
    until("time has passed", || millisecond(&texts(call(&mut client, "TIME"))) != millisecond(&paused_at));
    call_with_retry(&mut client, &["SET", "other", "1"]);

    loop {
        let page = texts(call_with_retry(&mut client, &["CHANGES", &cursor]));
        if page.contains(&"other".to_owned()) {
            break;
        }

        assert_ne!(page[0], cursor, "the feed has ended before the write");
        cursor.clone_from(&page[0]);
    }
}
