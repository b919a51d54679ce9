//! Requests that their gateway node has given up.

use super::*;
use crate::{Cancellation, TransactionOutcome};
use kvorum_execute::Watched;
use kvorum_model::Reply;

async fn call(node: &Node, id: Option<&'static str>, line: &str) -> Reply {
    let (words, mut session) = (words([line]), Session::new());
    session.request_id = id.map(Into::into);
    within(line, node, node.serve(&mut session, &requests(NamespaceId::ZERO, &words))).await.remove(0)
}

/// Regression test: a repetition that found nothing to pop left no record, so the first attempt could still pop.
#[test]
fn a_cancelled_request_is_refused_even_after_a_flush_and_by_the_next_leader() {
    run(async {
        let mut world = World::new(3);
        world.wait_for_leaders().await;
        let leader = world.leader(b"queue").unwrap();
        let (gateway, words) = ((leader + 1) % 3, words(["BRPOP queue 0"]));
        let pop = requests(NamespaceId::ZERO, &words);
        assert_eq!(world.node(gateway).cancel(&pop, b"kvorum:late").await, Ok(Cancellation::Cancelled));
        assert_eq!(call(world.node(gateway), None, "FLUSHDB").await, Reply::Ok);
        assert_eq!(call(world.node(gateway), None, "LPUSH queue job").await, Reply::Integer(1));
        world.kill(leader);
        world.put(b"other", b"value").await;
        let node = world.node(gateway);
        let late = call(node, Some("kvorum:late"), "BRPOP queue 0").await;
        assert_eq!(late.error().map(|error| error.cause()), Some(kvorum_model::Cause::ReusedId));
        assert!(matches!(call(node, Some("kvorum:early"), "BRPOP queue 0").await, Reply::Array(_)));
        assert_eq!(node.cancel(&pop, b"kvorum:early").await, Ok(Cancellation::TooLate));
    });
}

/// Regression test: the record of each cancellation counted as a write, so a long script that had read all keys lost
/// every run, although it held them, and failed with `TRYAGAIN`.
#[test]
fn cancellations_do_not_interrupt_a_script_that_holds_all_keys() {
    const SCRIPT: &str = "redis.call('RANDOMKEY') for i = 1, 2e7 do end return redis.call('INCR', 'runs')";

    run(async {
        for nodes in [1, 3] {
            let world = World::new(nodes);
            world.wait_for_leaders().await;
            let node = world.node(0);

            let script_words = [vec![&b"EVAL"[..], SCRIPT.as_bytes(), b"0"]];
            let script = requests(NamespaceId::ZERO, &script_words);
            let pop_words = words(["BRPOP queue 0"]);
            let pop = requests(NamespaceId::ZERO, &pop_words);

            let cancel_pops = async {
                for number in 0_u64.. {
                    let id = format!("kvorum:{number}");
                    assert_eq!(node.cancel(&pop, id.as_bytes()).await, Ok(Cancellation::Cancelled));
                    tokio::task::yield_now().await;
                }
            };

            let mut session = Session::new();
            tokio::select! {
                replies = node.serve(&mut session, &script) => {
                    assert_eq!(replies, [Reply::Integer(1)], "on {nodes} nodes");
                }
                () = cancel_pops => unreachable!("the pops never end"),
            }
        }
    });
}

#[test]
fn a_write_whose_first_attempt_got_no_reply_is_executed_once() {
    run(async {
        for is_transaction in [false, true] {
            let disks: BTreeMap<usize, SimFs> = (0..3).map(|at| (at, SimFs::new(at as u64 + 1))).collect();
            let world = World::with_disks(3, disks.clone());
            world.wait_for_leaders().await;
            let faulty = world.leader(b"counter").unwrap();
            let node = world.node((faulty + 1) % 3);
            assert_eq!(call(node, None, "INCR counter").await, Reply::Integer(1));
            disks[&faulty].inject(Fault { times: u64::MAX, ..Fault::once(Operation::Sync, "wal") });
            let (words, mut session) = (words(["INCR counter"]), Session::new());
            let requests = requests(NamespaceId::ZERO, &words);
            session.request_id = Some("kvorum:once".into());
            let replies = if is_transaction {
                match node.serve_transaction(&mut session, &requests, &Watched::new()).await {
                    TransactionOutcome::Done(replies) => replies,
                    other => panic!("{other:?}"),
                }
            } else {
                node.serve(&mut session, &requests).await
            };
            assert_eq!(replies, [Reply::Integer(2)], "as a transaction: {is_transaction}");
            assert_eq!(call(node, None, "GET counter").await, Reply::bulk("2"));
        }
    });
}
