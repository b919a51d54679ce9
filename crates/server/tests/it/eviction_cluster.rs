//! Eviction in a namespace of several replica groups with different leaders.

use crate::cluster::Cluster;
use crate::eviction::{CAPACITY, LIMIT, cache, info, number, pipeline, value, write};
use kvorum_testkit::{sized, until};

#[test]
fn the_leaders_of_several_groups_share_the_limit_and_keep_the_keys_of_transactions() {
    let cluster = Cluster::new();
    let mut client = cache(cluster.server(1), "allkeys-lru");
    // With four groups, each of these keys is in another one.
    client
        .script(&[("MSET a 0 b 0 c 0 d 0 idle 0", "+OK|"), ("CONFIG SET notify-keyspace-events Ke", "+OK|")]);
    cluster.regroup(4);
    let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
    until("all nodes know the limit", || clients.iter_mut().all(|client| info(client, "maxmemory") == LIMIT));
    let mut subscriber = cluster.connect(2);
    assert!(subscriber.call("SUBSCRIBE __keyspace@0__:idle").ends_with(":1|"));
    let small_keys = sized(3 * CAPACITY / 2, 4 * CAPACITY);
    let large_keys = sized(CAPACITY / 4, CAPACITY / 2);
    let mut rounds = 0;
    // Each pipeline is a transaction across groups. The keys `c` and `d` are only read, under its locks.
    write(&mut client, 0..small_keys, "", |_| {
        rounds += 1;
        let lines = ["MULTI", "INCR a", "INCR b", "GET c", "GET d", "EXEC"].map(str::to_owned);
        let reply = pipeline(&mut clients[rounds % 3], &lines).pop().unwrap();
        assert_eq!(reply, format!("*4|:{rounds}|:{rounds}|$1|0|$1|0|"));
    });
    // Single commands are executed by the leaders of their groups.
    let value = value().repeat(8);
    for key in 0..large_keys {
        assert_eq!(clients[key % 3].call(&format!("SET large:{key} {value}")), "+OK|");
    }
    let keys = number(&mut client, "DBSIZE");
    assert!(keys >= CAPACITY / 8 * 7 / 10, "{keys} keys");
    until("keys are evicted", || number(&mut client, "DBSIZE") <= CAPACITY / 8);
    assert!(subscriber.reply().ends_with("|evicted|"));
    let written = 5 + small_keys + large_keys;
    let mut evicted = || clients.iter_mut().map(|client| info(client, "evicted_keys")).sum::<usize>();
    until("all evictions are counted", || evicted() + number(&mut client, "DBSIZE") == written);
}
