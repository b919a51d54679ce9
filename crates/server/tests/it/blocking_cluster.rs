//! Commands that wait for elements, on three nodes, one of which stops.

use crate::acl_cluster::call_until;
use crate::blocking::{ask, until_blocked};
use crate::client::{Client, encode, start};
use crate::cluster::Cluster;
use kvorum_testkit::{sized, until};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

const JOBS: usize = 200;

/// Pushes a job exactly once, however many attempts that takes.
fn push(client: &mut Client, queue: &str, job: &str) {
    loop {
        assert_eq!(client.call(&format!("CLIENT REQUESTID {job}")), "+OK|");
        if client.call(&format!("RPUSH {queue} {job}")).starts_with(':') {
            return;
        }
    }
}

/// Takes jobs until the one named `end`.
fn work(mut client: Client, queues: &str, done: &AtomicUsize) -> Vec<String> {
    let mut own = Vec::new();
    loop {
        let reply = client.call(&format!("BLPOP {queues} 0"));
        assert!(reply.starts_with("*2|"), "{reply}");
        let job = reply.trim_end_matches('|').rsplit('|').next().unwrap().to_owned();
        if job.starts_with("end") {
            return own;
        }
        own.push(job);
        done.fetch_add(1, Relaxed);
    }
}

#[test]
fn clients_wait_at_any_node_and_lose_no_job_when_a_node_stops() {
    let mut cluster = Cluster::new();
    // Keys in several shards, each written on a different node from the one where the client waits.
    for number in 0..9 {
        let mut waiter = cluster.connect(number % 3);
        ask(&mut waiter, &format!("BLPOP none k{number} k{} 0", number + 1));
        until_blocked(cluster.server(number % 3), 1);
        assert_eq!(cluster.connect((number + 1) % 3).call(&format!("RPUSH k{number} x")), ":1|");
        assert_eq!(waiter.reply(), format!("*2|$2|k{number}|$1|x|"));
    }
    let done = AtomicUsize::new(0);
    let workers: Vec<Client> = (0..4).map(|at| cluster.connect(at % 2)).collect();
    let mut producer = cluster.connect(0);
    let all: Vec<String> = std::thread::scope(|scope| {
        let done = &done;
        let workers: Vec<_> = workers
            .into_iter()
            .map(|client| scope.spawn(move || work(client, "jobs:a jobs:b jobs:c", done)))
            .collect();
        let producing = scope.spawn(move || {
            for number in 0..JOBS {
                push(&mut producer, ["jobs:a", "jobs:b", "jobs:c"][number % 3], &format!("job{number}"));
            }
            until("the jobs are done", || done.load(Relaxed) >= JOBS);
            (0..4).for_each(|number| push(&mut producer, "jobs:a", &format!("end{number}")));
        });
        until("some jobs are done", || done.load(Relaxed) >= JOBS / 4);
        cluster.stop(2);
        producing.join().unwrap();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    assert_eq!(all.len(), JOBS);
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), JOBS, "a job was done twice");
}

// Regression: the client skipped the key for which another one had waited longer, although it had enough for both.
#[test]
fn a_pop_takes_from_a_later_key_only_if_the_earlier_ones_are_empty() {
    let cluster = Cluster::new();
    let standalone = start();

    for server in [cluster.server(0), cluster.server(1), &standalone] {
        let mut producer = server.connect();
        for _ in 0..10 {
            let [mut first, mut second] = [server.connect(), server.connect()];
            ask(&mut first, "BLPOP high 0");
            until_blocked(server, 1);
            ask(&mut second, "BLPOP high low 0");
            until_blocked(server, 2);

            producer.script(&[
                ("MULTI", "+OK|"),
                ("RPUSH low x", "+QUEUED|"),
                ("RPUSH high a b", "+QUEUED|"),
                ("EXEC", "*2|:1|:2|"),
            ]);
            assert_eq!(first.reply(), "*2|$4|high|$1|a|");
            assert_eq!(second.reply(), "*2|$4|high|$1|b|");
            assert_eq!(producer.call("DEL high low"), ":1|");
        }
    }
}

// Regression: a client that waited for its turn at an earlier key marked its later keys as empty without trying them.
#[test]
fn a_pop_does_not_time_out_behind_a_client_that_waits_for_another_key() {
    const WORKERS: usize = 200;
    let cluster = Cluster::new();
    let standalone = start();

    for server in [cluster.server(0), &standalone] {
        let mut workers = Vec::from_iter((0..WORKERS).map(|_| server.connect()));
        for worker in &mut workers {
            ask(worker, "BLPOP high 0");
        }
        until_blocked(server, WORKERS);

        let mut last_worker = server.connect();
        ask(&mut last_worker, "BLPOP high low 0");
        until_blocked(server, WORKERS + 1);

        let mut client = server.connect();
        let push = format!("RPUSH high{}", " job".repeat(WORKERS + 1));
        for command in ["MULTI", &push, "RPUSH low job job", "EXEC"] {
            assert!(!client.call(command).starts_with('-'));
        }
        assert_eq!(client.call("BLPOP low 0.02"), "*2|$3|low|$3|job|");
    }
}

// Regression: only pops kept waiting for the clients ahead of them, so a short read got nil although entries were left.
#[test]
fn a_reader_of_a_group_does_not_time_out_while_its_stream_has_new_entries() {
    let cluster = Cluster::new();
    let standalone = start();
    let add = encode(&[b"XADD", b"events", b"*", b"field", b"value"]);
    let hasty_read = "XREADGROUP GROUP group second COUNT 1 BLOCK 1 STREAMS events >";
    let hasty_read = encode(&Vec::from_iter(hasty_read.split(' ').map(str::as_bytes)));

    for server in [cluster.server(0), &standalone] {
        let mut first = server.connect();
        let mut second = server.connect();
        assert_eq!(first.call("XGROUP CREATE events group $ MKSTREAM"), "+OK|");

        for _ in 0..100 {
            ask(&mut first, "XREADGROUP GROUP group first COUNT 1 BLOCK 0 STREAMS events >");
            until_blocked(server, 1);

            second.send(&[&add[..], &add, &hasty_read].concat());
            assert!(second.reply().starts_with('$') && second.reply().starts_with('$'));
            assert!(second.reply().contains("field"));
            assert!(first.reply().contains("field"));
        }
    }
}

// Regression: a reader that was first in the queues of only some of its streams got the entries of only one.
#[test]
fn a_blocked_reader_of_a_group_gets_the_new_entries_of_all_its_streams() {
    let cluster = Cluster::new();
    let standalone = start();

    for server in [cluster.server(0), &standalone] {
        let mut producer = server.connect();
        for stream in ["shared", "own"] {
            assert_eq!(producer.call(&format!("XGROUP CREATE {stream} group $ MKSTREAM")), "+OK|");
        }

        for _ in 0..20 {
            let mut first = server.connect();
            ask(&mut first, "XREADGROUP GROUP group first COUNT 1 BLOCK 0 STREAMS shared >");
            until_blocked(server, 1);

            let mut second = server.connect();
            ask(&mut second, "XREADGROUP GROUP group second COUNT 1 BLOCK 0 STREAMS own shared > >");
            until_blocked(server, 2);

            for command in ["MULTI", "XADD own * f v", "XADD shared * f v", "XADD shared * f v", "EXEC"] {
                assert!(!producer.call(command).starts_with('-'));
            }
            assert!(first.reply().contains("shared"));
            let reply = second.reply();
            assert!(reply.contains("own") && reply.contains("shared"), "{reply}");
        }
    }
}

// Regression: a client stayed at the head of the wait queue until it had read its reply.
#[test]
fn a_client_that_does_not_read_its_reply_keeps_no_other_waiting() {
    let cluster = Cluster::new();
    let standalone = start();
    let larger_than_socket_buffers = vec![b'v'; 8 << 20];

    for server in [cluster.server(0), &standalone] {
        let mut stalled = server.connect();
        ask(&mut stalled, "BLPOP jobs 0");
        until_blocked(server, 1);

        let mut client = server.connect();
        client.send(&encode(&[b"RPUSH", b"jobs", &larger_than_socket_buffers, b"second"]));
        assert_eq!(client.reply(), ":2|");
        assert_eq!(client.call("BLPOP jobs 20"), "*2|$4|jobs|$6|second|");
    }
}

// Regression: a client whose time was up before its turn got nil, although the list was full.
#[test]
fn a_pop_does_not_time_out_while_its_list_has_elements() {
    const WORKERS: usize = 20;
    const POPS: usize = 20;
    let cluster = Cluster::new();
    let standalone = start();

    for server in [cluster.server(0), &standalone] {
        let mut workers = Vec::from_iter((0..WORKERS).map(|_| server.connect()));
        for worker in &mut workers {
            let hasty_pops = encode(&[b"BLPOP", b"other", b"jobs", b"0.001"]).repeat(POPS - 1);
            worker.send(&[encode(&[b"BLPOP", b"other", b"jobs", b"0"]), hasty_pops].concat());
        }
        until_blocked(server, WORKERS);

        let push = format!("RPUSH jobs{}", " job".repeat(WORKERS * POPS));
        assert!(server.connect().call(&push).starts_with(':'));
        for worker in &mut workers {
            for _ in 0..POPS {
                assert_eq!(worker.reply(), "*2|$4|jobs|$3|job|");
            }
        }
    }
}

// Regression: a pop that waited for a majority was committed after its client had gone, and the job was lost.
#[test]
fn a_pop_that_commits_after_its_client_has_gone_is_undone() {
    let mut cluster = Cluster::new();
    let mut admin = cluster.connect(0);
    let queues: Vec<String> = (0..24).map(|number| format!("queue{number}")).collect();
    let mut consumers: Vec<Client> = queues.iter().map(|_| cluster.connect(0)).collect();
    for queue in &queues {
        push(&mut admin, queue, &format!("{queue}a"));
        push(&mut admin, queue, &format!("{queue}b"));
    }
    let contents: Vec<String> =
        queues.iter().map(|queue| admin.call(&format!("LRANGE {queue} 0 -1"))).collect();
    cluster.stop(2);
    cluster.stop(1);
    for (consumer, queue) in consumers.iter_mut().zip(&queues) {
        ask(consumer, &format!("BRPOP {queue} 0"));
    }
    let count_consumers = |admin: &mut Client| admin.call("CLIENT LIST").matches("cmd=brpop").count();
    until("the consumers exist", || count_consumers(&mut admin) >= queues.len());
    // `WAIT` serves as a sleep: it times out after the grace period in which a new command still gets a reply
    // on a closed connection.
    admin.call("WAIT 3 300");
    drop(consumers);
    cluster.start(1);
    until("the consumers are gone", || count_consumers(&mut admin) == 0);
    for (queue, content) in queues.iter().zip(&contents) {
        call_until(&mut admin, &format!("LRANGE {queue} 0 -1"), content);
    }
}

/// Simulates a worker's background activity, a heartbeat and some reads, until `stop` is set.
fn beat(mut client: Client, worker: usize, stop: &AtomicBool, done: &AtomicUsize) {
    for beat in 1.. {
        assert_eq!(client.call(&format!("HINCRBY worker:{worker} beats 1")), format!(":{beat}|"));
        // Pipeline two scripts: the second is sent before the first one's reply is read.
        let key = format!("jobs:{worker}");
        let script = encode(&[b"EVAL", b"return redis.call('INCR', KEYS[1])", b"1", key.as_bytes()]);
        client.send(&script.repeat(2));
        assert_eq!(
            [client.reply(), client.reply()],
            [2 * beat - 1, 2 * beat].map(|number| format!(":{number}|"))
        );
        done.fetch_add(1, Relaxed);
        for _ in 0..4 {
            assert_eq!(
                client.call(&format!("HGET worker:{worker} beats")),
                format!("${}|{beat}|", beat.to_string().len())
            );
        }
        if stop.load(Relaxed) {
            return;
        }
    }
}

/// Regression: RQ's workers end when the outcome of their heartbeat is unknown.
#[test]
fn forwarded_plain_writes_have_a_definite_outcome_when_a_node_stops() {
    let mut cluster = Cluster::new();
    let (stop, done) = (AtomicBool::new(false), AtomicUsize::new(0));
    let workers: Vec<Client> = (0..16).map(|at| cluster.connect(at % 2)).collect();
    std::thread::scope(|scope| {
        for (number, client) in workers.into_iter().enumerate() {
            let (stop, done) = (&stop, &done);
            scope.spawn(move || beat(client, number, stop, done));
        }
        let until = |count| {
            until("the clients go on", || done.load(Relaxed) >= count);
        };
        until(100);
        cluster.stop(2);
        until(done.load(Relaxed) + 100);
        stop.store(true, Relaxed);
    });
}

// Regression: memory reserved for replies from other nodes stayed reserved until the connection's next
// command. A few clients that read many keys soon after startup, and then were idle or blocked, held up the
// reads of all others.
#[test]
fn a_client_that_is_idle_or_waits_keeps_no_memory_for_replies() {
    let cluster = Cluster::new();
    let (mut idle, mut waiter, mut other) = (cluster.connect(0), cluster.connect(0), cluster.connect(0));
    let mut holders = || {
        other
            .call("CLIENT LIST")
            .lines()
            .filter(|line| !line.contains(" omem=0 "))
            .filter(|line| line.contains("omem="))
            .count()
    };
    assert!(idle.call("MGET {a}1 {a}2 {a}3").starts_with("*3|"));
    assert_eq!(holders(), 0);
    waiter.send(&[encode(&[b"MGET", b"{a}1", b"{a}2"]), encode(&[b"BLPOP", b"{a}q", b"0"])].concat());
    until_blocked(cluster.server(0), 1);
    assert_eq!(holders(), 0);
}

/// Regression: the retry of a `BRPOP` under the same idempotency key waited behind other clients or for a
/// leader, and then timed out with nil although the first attempt had popped a job.
#[test]
fn the_retry_of_a_blocking_pop_never_reports_that_it_took_nothing() {
    let mut cluster = Cluster::new();
    let (mut client, mut waiter) = (cluster.connect(0), cluster.connect(0));
    let mut pop = || {
        assert_eq!(client.call("CLIENT REQUESTID first"), "+OK|");
        client.call("BRPOP q 0.1")
    };
    push(&mut waiter, "q", "job");
    assert_eq!(pop(), "*2|$1|q|$3|job|");
    ask(&mut waiter, "BRPOP q 0");
    until_blocked(cluster.server(0), 1);
    assert_eq!(pop(), "*2|$1|q|$3|job|");
    cluster.stop(1);
    cluster.stop(2);
    let reply = pop();
    assert!(reply.starts_with('-') || reply == "*2|$1|q|$3|job|", "{reply}");
}

/// Regression: a blocked client got `WRONGTYPE` if its key had another type during an attempt, but no longer
/// when the type was checked again afterwards.
#[test]
fn a_client_stays_blocked_while_its_key_briefly_has_another_type() {
    let cluster = Cluster::new();
    for round in 0..sized(6, 30) {
        let (mut waiter, mut writer) = (cluster.connect(round % 3), cluster.connect(round % 3));
        ask(&mut waiter, "BLPOP list 0");
        until_blocked(cluster.server(round % 3), 1);
        for line in ["MULTI", "LPUSH list a", "DEL list", "SET list text", "EXEC", "DEL list", "LPUSH list b"]
        {
            assert!(!writer.call(line).starts_with('-'), "{line}");
        }
        assert_eq!(waiter.reply(), "*2|$4|list|$1|b|");
    }
}
