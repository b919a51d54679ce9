//! A pipeline on a cluster costs one commit whatever its commands, and gets the replies of a single node.

use crate::client::{Client, encode, start};
use crate::cluster::Cluster;

/// Sends the commands, which are separated by commas, in one write.
fn pipeline(client: &mut Client, commands: &str) -> Vec<String> {
    let lines: Vec<_> = commands.split(',').map(str::trim).collect();
    let request = |line: &&str| encode(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    client.send(&lines.iter().flat_map(request).collect::<Vec<_>>());
    lines.iter().map(|_| client.reply()).collect()
}

/// Regression test: each script, pop and `MULTI` block of a pipeline, and each `PUBLISH`, began a commit of its own.
#[test]
fn scripts_pops_blocks_and_messages_share_one_commit() {
    let cluster = Cluster::new();
    cluster
        .connect(0)
        .script(&[("SET first 0", "+OK|"), ("ACL SETUSER app on nopass +@all -@admin ~* &news", "+OK|")]);
    for (at, user) in [(0, "default"), (1, "default"), (2, "default"), (0, "app")] {
        let mut client = cluster.connect(at);
        client.script(&[(&format!("AUTH {user} any"), "+OK|"), ("SET first 0", "+OK|")]);
        let between = "RPUSH l 1 2, RPOP l, PUBLISH news -, EVAL return(redis.call(unpack(ARGV))) 0 incr n, LPOP l, MULTI, INCR n, \
            EXPIRE n 100, EXEC, MULTI, INCR n, PUBLISH news -, EXEC";
        let replies =
            pipeline(&mut client, &format!("SET first 1, {between}, {between}, {between}, SET last 1"));
        assert!(replies.iter().all(|reply| !reply.contains('-')), "{replies:?}");
        // The version of a value is the position of its log entry.
        assert_eq!(client.call("GETV first"), client.call("GETV last"), "{user} at node {at}");
    }
}

/// Regression test: a queue worker that pipelined its blocking pops waited for a commit for each job.
#[test]
fn a_repeated_blocking_pop_takes_one_commit_and_blocks_when_nothing_is_left() {
    let cluster = Cluster::new();
    cluster.connect(0).script(&[("SET first 0", "+OK|")]);
    let version = |client: &mut Client| -> u64 {
        pipeline(client, "SET marker 1, GETV marker")[1].split('|').nth(4).unwrap().parse().unwrap()
    };
    for at in 0..3 {
        let (mut worker, mut producer) = (cluster.connect(at), cluster.connect(at));
        // Other entries, such as those that carry the time, only add to the count.
        let commits = |_| {
            producer.call("LPUSH jobs 0 1 2 3 4 5 6 7 8 9");
            let before = version(&mut producer);
            let replies = pipeline(&mut worker, &["BRPOPLPUSH jobs taken 0"; 10].join(","));
            assert_eq!(replies, (0..10).map(|job| format!("$1|{job}|")).collect::<Vec<_>>());
            version(&mut producer) - before - 1
        };
        assert_eq!((0..5).map(commits).min(), Some(1), "node {at}");
    }
    // Large elements would make a log entry of any size.
    let (mut worker, large) = (cluster.connect(0), "x".repeat(70_000));
    worker.call(&format!("LPUSH jobs {large} {large} {large}"));
    let before = version(&mut worker);
    assert!(pipeline(&mut worker, &["BLPOP jobs 0"; 3].join(",")).iter().all(|reply| reply.contains(&large)));
    assert!(version(&mut worker) - before > 3);
    for groups in [1, 4] {
        cluster.regroup(groups);
        let (mut worker, mut producer) = (cluster.connect(0), cluster.connect(1));
        producer.script(&[("RPUSH a 1", ":1|"), ("RPUSH b 2", ":1|")]);
        let pop = encode(&[b"BLPOP", b"a", b"b", b"0"]);
        worker.send(&[pop.repeat(4), encode(&[b"LLEN", b"b"])].concat());
        assert_eq!([worker.reply(), worker.reply()], ["*2|$1|a|$1|1|", "*2|$1|b|$1|2|"]);
        producer.script(&[("RPUSH b 3 4 5", ":3|")]);
        assert_eq!([(); 3].map(|()| worker.reply()), ["*2|$1|b|$1|3|", "*2|$1|b|$1|4|", ":1|"]);
        let replies = pipeline(&mut worker, "BLPOP b first 0, BLPOP b first 0, BLPOP b 0.01, BLPOP b 0.01");
        assert_eq!(replies.iter().map(|reply| &reply[..3]).collect::<Vec<_>>(), ["*2|", "-WR", "*-1", "*-1"]);
    }
}

#[test]
fn pipelined_blocks_get_the_replies_and_events_of_a_single_node() {
    let many = "MULTI, INCR c, EXEC, PUBLISH news many, ".repeat(40);
    let pipelines = [
        "SET a 1, MULTI, INCR a, LPUSH a x, GET a, EXEC, PUBLISH news 1, MULTI, DEL a, MSET b 1 z 2, EXEC, GET b",
        "MULTI, GET b, EXEC, MULTI, EXEC, MULTI, INCR b, NOSUCH, EXEC, MULTI, INCR b, GET, EXEC, GET b",
        "MULTI, INCR b, DISCARD, MULTI, INCR b, MULTI, EXEC, MULTI, INCR b, PUBLISH news 2, DBSIZE, EXEC",
        "WATCH b, INCR b, MULTI, INCR b, EXEC, MULTI, BLPOP l 0, RPUSH l 1, BLPOP l 0, RENAME b y, EXEC",
        "MULTI, SELECT 1, SET b 1, EXEC, MULTI, COPY b b DB 0, EXEC, MULTI, INCR b, EXEC, SELECT 0, MULTI, INCR y",
        "EXEC, PUBLISH news, SET a 1, PUBLISH news 3, PUBLISH news 4",
        "MULTI, PUBLISH news 5, INCR a, PUBLISH news 6, DEL a, PUBLISH news 7, EXEC, MULTI, PUBLISH news 8, EXEC",
        &format!("{many}PUBLISH news end"),
    ];
    let transcript = |mut client: Client, mut subscriber: Client| {
        client.script(&[("CONFIG SET notify-keyspace-events EA", "+OK|")]);
        pipeline(&mut subscriber, "PSUBSCRIBE *");
        let mut all: Vec<_> = pipelines.iter().map(|commands| pipeline(&mut client, commands)).collect();
        all.push(
            std::iter::repeat_with(|| subscriber.reply())
                .take_while(|event| !event.ends_with("|end|"))
                .collect(),
        );
        all
    };
    let server = start();
    let expected = transcript(server.connect(), server.connect());
    for groups in [1, 4] {
        let cluster = Cluster::new();
        cluster.regroup(groups);
        for at in 0..3 {
            cluster.connect(at).script(&[("FLUSHALL", "+OK|")]);
            assert_eq!(
                transcript(cluster.connect(at), cluster.connect(at)),
                expected,
                "{groups} groups, node {at}"
            );
        }
    }
}

/// Regression test: a queued `SCRIPT LOAD` ran after the data commands, so `EVALSHA` behind it got `NOSCRIPT`.
#[test]
fn a_transaction_can_call_the_script_that_it_loads() {
    const DIGEST: &str = "bc70ae583496ef68242126e5f723b4224435af02";
    let server = start();
    let cluster = Cluster::new();

    for mut client in [server.connect(), cluster.connect(0), cluster.connect(1), cluster.connect(2)] {
        client.script(&[("SET a 1", "+OK|"), ("SCRIPT FLUSH", "+OK|")]);
        let too_early = format!("MULTI, EVALSHA {DIGEST} 1 a, SCRIPT LOAD return(7), SCRIPT FLUSH, EXEC");
        assert!(pipeline(&mut client, &too_early).pop().unwrap().contains("NOSCRIPT"));

        let commands = format!("MULTI, SCRIPT LOAD return(7), EVALSHA {DIGEST} 1 a, EXEC");
        assert_eq!(pipeline(&mut client, &commands).pop().unwrap(), format!("*2|$40|{DIGEST}|:7|"));
    }
}

/// Regression test: each node had a cache of its own, although a load balancer sends commands to any node.
#[test]
fn scripts_are_loaded_and_flushed_on_all_nodes() {
    let cluster = Cluster::new();
    let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
    clients[0].script(&[("SET a 1", "+OK|")]);
    for (at, before, after) in [(0, "", ""), (1, "", ""), (2, "MULTI, ", ", EXEC")] {
        let loaded =
            pipeline(&mut clients[at], &format!("{before}SCRIPT LOAD return(7){after}")).pop().unwrap();
        let digest = loaded.split('|').nth_back(1).unwrap();
        for client in &mut clients {
            client.script(&[
                (&format!("SCRIPT EXISTS {digest}"), "*1|:1|"),
                (&format!("EVALSHA {digest} 0"), ":7|"),
            ]);
        }
        pipeline(&mut clients[at], &format!("{before}SCRIPT FLUSH{after}"));
        for client in &mut clients {
            assert!(client.call(&format!("EVALSHA {digest} 0")).starts_with("-NOSCRIPT"));
        }
    }
}

/// Regression test: the record of a call subtracted the estimated size of an event from its real size.
#[test]
fn a_write_can_follow_a_read_that_publishes_an_event() {
    let cluster = Cluster::new();
    cluster.connect(0).script(&[("NAMESPACE SET 0 events Km", "+OK|")]);
    let mut listener = cluster.connect(0);
    listener.call("PSUBSCRIBE __keyspace@*");
    for at in 0..3 {
        assert_eq!(pipeline(&mut cluster.connect(at), &format!("GET absent, INCR {at}")), ["$-1|", ":1|"]);
    }
}
