//! Tests of when replies are sent, and of the errors that clients get when the disk fails.

use crate::support::{Client, TestClock, parse, request, show, try_open};
use kvorum_engine::fs::sim::{Fault, FaultKind, Operation, SimFs};
use kvorum_model::Reply;
use kvorum_node::{Commit, Durability, Error, Node, NodeSettings};
use std::sync::Arc;

fn node_on(fs: &SimFs) -> Node {
    node_with(fs, &TestClock::at(crate::support::NOW))
}

fn node_with(fs: &SimFs, clock: &Arc<TestClock>) -> Node {
    let mut settings = NodeSettings::new("/data");
    settings.memory_bytes = 8 << 20;
    try_open(&settings, clock, Arc::new(fs.clone())).unwrap()
}

/// Opens a node that lacks the space to raise the format of its new store. The disk has room afterwards.
fn node_with_first_format(fs: &SimFs) -> Node {
    let full = Fault { kind: FaultKind::Full, ..Fault::once(Operation::Write, "FORMAT") };
    fs.inject(Fault { skip: 1, times: u64::MAX, ..full });
    let node = node_on(fs);
    fs.heal();
    node
}

/// Executes commands without waiting for their commit.
fn execute(client: &mut Client, text: &str) -> (Vec<String>, Option<Commit>) {
    let commands = parse(text);
    let words: Vec<Vec<&[u8]>> =
        commands.iter().map(|words| words.iter().map(Vec::as_slice).collect()).collect();
    let requests: Vec<_> = words.iter().map(|words| request(client.namespace, words)).collect();
    let mut replies: Vec<Reply> = Vec::new();
    let progress = client.node.execute(&mut client.session, &requests, &mut replies);
    assert!(progress.blocked.is_none());
    (replies.iter().map(show).collect(), progress.commit)
}

#[test]
fn a_reply_waits_until_the_writes_that_it_read_are_durable() {
    let node = node_on(&SimFs::new(1));
    let (mut writer, mut reader) = (Client::new(&node), Client::new(&node));
    writer.run("MSET a 1 b 1 other 1");
    for (write, read, reply) in [
        ("SET a 2", "GET a", "2"),
        ("DEL b", "GET b", "nil"),
        ("INCR a", "EXISTS a", "1"),
        ("APPEND a 0", "STRLEN a", "2"),
        ("SET c 1", "SET c 2 NX", "nil"),
        ("FLUSHDB", "GET other", "nil"),
    ] {
        let (_, written) = execute(&mut writer, write);
        let (replies, commit) = execute(&mut reader, read);
        assert_eq!(replies, [reply]);
        assert!(commit.is_some(), "`{read}` does not wait for `{write}`");
        written.unwrap().wait().unwrap();
        commit.unwrap().wait().unwrap();
        assert!(execute(&mut reader, read).1.is_none(), "`{read}` waits for nothing");
    }
    // A read does not wait for writes to other keys.
    let (_, written) = execute(&mut writer, "SET a 3; SET x 1");
    assert!(execute(&mut reader, "GET unrelated{x}y").1.is_none());
    written.unwrap().wait().unwrap();
}

#[test]
fn buffered_durability_waits_for_no_commit() {
    let node = node_on(&SimFs::new(1));
    Client::new(&node).run("SET warm up");
    node.set_durability(Durability::Buffered);
    let mut client = Client::new(&node);
    assert!(execute(&mut client, "SET a 1; GET a").1.is_none());
    node.set_durability(Durability::Synced);
    assert!(execute(&mut client, "GET a").1.is_some(), "an answer rests on it now");
}

#[test]
fn a_failed_sync_gives_an_unknown_outcome_and_later_writes_are_refused() {
    let fs = SimFs::new(1);
    let node = node_on(&fs);
    let mut client = Client::new(&node);
    client.run("SET a 1");
    fs.inject(Fault::once(Operation::Sync, "wal"));
    let error = client.try_pipeline(&parse("SET a 2")).unwrap_err();
    assert!(matches!(error, Error::Unknown(_)), "{error:?}");
    assert!(error.resp().starts_with("UNKNOWN the outcome of the write is unknown: "), "{}", error.resp());
    let refused = client.text("SET a 3");
    assert!(refused.starts_with("-MISCONF the store rejects writes until"), "{refused}");
    // Reads continue, and return the acknowledged state.
    assert_eq!(client.text("GET a; MGET a b"), "1 [1 nil]");
    let error = client.try_exec(&parse("SET a 4; GET a")).unwrap_err();
    assert_eq!(error.code(), Error::ReadOnly(String::new()).error_reply().code(), "{error:?}");
    assert!(node.stats().poisoned.is_some());
    // The outcome of the failed write is known only after a restart.
    drop((client, node));
    let value = Client::new(&node_on(&fs.after_kill())).text("GET a");
    assert!(["1", "2"].contains(&value.as_str()), "{value}");
}

/// The first `XADD` upgrades the file `FORMAT`, which is synced separately from the write-ahead log.
#[test]
fn a_failed_sync_of_the_format_is_final_and_refuses_the_write() {
    let full = Fault { kind: FaultKind::Full, ..Fault::once(Operation::SyncDir, "") };
    for fault in [Fault::once(Operation::Sync, "FORMAT"), Fault::once(Operation::SyncDir, ""), full] {
        let fs = SimFs::new(1);
        let node = node_with_first_format(&fs);
        let mut client = Client::new(&node);
        client.run("SET a 1");
        fs.inject(fault);
        for write in ["XADD s 1-1 field value", "SET a 2"] {
            let refused = client.text(write);
            assert!(refused.starts_with("-MISCONF the store rejects writes until"), "{write}: {refused}");
        }
        drop((client, node));
        assert_eq!(Client::new(&node_on(&fs.after_kill())).text("GET a; XADD s 1-1 field value"), "1 1-1");
    }
}

#[test]
fn a_full_disk_that_prevents_raising_the_format_is_reported_as_such() {
    let fs = SimFs::new(1);
    let node = node_with_first_format(&fs);
    let mut client = Client::new(&node);
    fs.inject(Fault { kind: FaultKind::Full, ..Fault::once(Operation::Write, "FORMAT") });
    let refused = client.text("XADD s 1-1 field value");
    assert!(refused.starts_with("-ERR disk full"), "{refused}");
    assert_eq!(client.text("XADD s 1-1 field value"), "1-1");
}

#[test]
fn a_full_disk_refuses_writes_and_recovers() {
    let (fs, clock) = (SimFs::new(1), TestClock::at(crate::support::NOW));
    let node = node_with(&fs, &clock);
    let mut client = Client::new(&node);
    client.run("SET a 1");
    let used: u64 = fs.files().iter().map(|(_, length)| length).sum();
    fs.set_capacity(used + (1 << 20));
    let large = vec![b'x'; 500_000];
    let mut refused = None;
    for _ in 0..20 {
        let words = vec![b"SET".to_vec(), b"large".to_vec(), large.clone()];
        match &client.pipeline(&[words])[0] {
            Reply::Ok => {}
            other => {
                refused = Some(show(other));
                break;
            }
        }
    }
    let refused = refused.expect("never full");
    assert!(refused.starts_with("-ERR disk full: "), "{refused}");
    assert_eq!(client.text("GET a"), "1");
    fs.set_capacity(1 << 40);
    client.node.upkeep().unwrap();
    // The store checks the free space again after a delay.
    clock.add(1000);
    assert_eq!(client.text("SET a 2; GET a"), "OK 2");
}

/// A large result is written before its transaction commits. Its refusal used to fail only that command, and the
/// deletion, which a full disk accepts, then destroyed the only copy.
#[test]
fn a_transaction_or_script_whose_large_result_finds_the_disk_full_deletes_nothing() {
    let (fs, clock) = (SimFs::new(1), TestClock::at(crate::support::NOW));
    let node = node_with(&fs, &clock);
    let mut client = Client::new(&node);
    for part in 0..40 {
        client.run(&format!(
            "SADD source{}",
            String::from_iter((0..1000).map(|member| format!(" {part}-{member}")))
        ));
    }
    client.run("SET other 1");
    fs.set_capacity(fs.files().iter().map(|(_, length)| length).sum::<u64>() + (20 << 20));
    clock.add(60_000);
    let fill = format!("SET large {}", "x".repeat(500_000));
    assert!((0..100).any(|_| client.text(&fill) != "OK"));
    let refused = client.try_exec(&parse("SUNIONSTORE target source; DEL source")).unwrap_err();
    assert!(refused.text().starts_with("ERR disk full"), "{refused:?}");
    let refused = client.text("EVAL redis.call('DEL','other')redis.call('SUNIONSTORE','target','source') 0");
    assert!(refused.starts_with("-ERR disk full"), "{refused}");
    assert_eq!(client.text("EXISTS source other; EXISTS target"), "2 0");
}

/// Regression: a command that did not fit in the current batch was stored in the next one, although it had
/// read a write of the first batch, which was refused because the disk was full.
#[test]
fn a_command_that_read_a_refused_write_is_refused_too() {
    let fs = SimFs::new(1);
    let node = node_on(&fs);
    let mut client = Client::new(&node);
    client.run("SET a 1");
    // Only the log lacks space. If the store knew that its disk is full, it would refuse each command by itself.
    fs.inject(Fault { kind: FaultKind::Full, times: u64::MAX, ..Fault::once(Operation::Allocate, "wal") });
    let (key, large) = (vec![b'k'; 60_000], vec![b'x'; (1 << 20) - 1000]);
    let fill = [vec![b"SET".to_vec(), b"large".to_vec(), key.clone()]];
    while client.pipeline(&fill)[0] == Reply::Ok {}
    let replies = client.pipeline(&[
        vec![b"SET".to_vec(), key.clone(), b"never there".to_vec()],
        vec![b"SET".to_vec(), b"large".to_vec(), large],
        vec![b"GETDEL".to_vec(), key],
    ]);
    let refused = |reply: &Reply| show(reply).starts_with("-ERR disk full: ");
    assert!(replies.iter().all(refused), "{:?}", replies.iter().map(show).collect::<Vec<_>>());
}

#[test]
fn concurrent_tasks_share_a_group_commit() {
    let fs = SimFs::new(1);
    let node = node_on(&fs);
    Client::new(&node).run("SET warm up");
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let local = tokio::task::LocalSet::new();
    let before = fs.operations();
    runtime.block_on(local.run_until(async {
        let tasks: Vec<_> = (0..50)
            .map(|i| {
                let node = node.clone();
                tokio::task::spawn_local(async move {
                    let (replies, commit) =
                        execute(&mut Client::new(&node), &format!("SET k{i} {i}; INCR n"));
                    commit.unwrap().durable().await.unwrap();
                    replies
                })
            })
            .collect();
        for task in tasks {
            assert_eq!(task.await.unwrap()[0], "OK");
        }
    }));
    let operations = fs.operations() - before;
    assert!(operations <= 10, "{operations} operations for 50 tasks: they did not share a write and a sync");
    assert_eq!(Client::new(&node).text("GET n; DBSIZE"), "50 52");
}
