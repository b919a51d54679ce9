//! Requests whose leader is still running but can no longer determine their outcome.

use super::*;
use crate::TransactionOutcome;
use kvorum_execute::Watched;
use kvorum_model::Reply;

/// Regression: the halted leader's "outcome unknown" error was passed to the client, although the next leader
/// had a record of the request.
#[test]
fn the_next_leader_resolves_a_request_after_the_leaders_log_fails() {
    run(async {
        for is_transaction in [false, true] {
            let disks: BTreeMap<usize, SimFs> =
                (0..3).map(|number| (number, SimFs::new(number as u64 + 1))).collect();
            let world = World::with_disks(3, disks.clone());
            world.wait_for_leaders().await;
            let faulty = world.leader(b"counter").unwrap();
            let commands = [vec![&b"INCR"[..], b"counter"]];
            let (requests, mut session) = (super::requests(NamespaceId::ZERO, &commands), Session::new());
            let node = world.node((faulty + 1) % 3);
            let first = within("the first one", node, node.serve(&mut session, &requests)).await;
            assert_eq!(first, [Reply::Integer(1)]);
            disks[&faulty].inject(Fault { times: u64::MAX, ..Fault::once(Operation::Sync, "wal") });
            session.request_id = Some("once".into());
            let replies = if is_transaction {
                let watched = Watched::new();
                let serving = node.serve_transaction(&mut session, &requests, &watched);
                match within("the transaction", node, serving).await {
                    TransactionOutcome::Done(replies) => replies,
                    other => panic!("{other:?}"),
                }
            } else {
                within("the second one", node, node.serve(&mut session, &requests)).await
            };
            assert_eq!(replies, [Reply::Integer(2)], "as one: {is_transaction}");
        }
    });
}

/// The records of a leader's own calls lack long replies, which it must then take from its memory.
#[test]
fn a_leader_that_loses_the_outcome_of_its_own_call_still_has_the_long_replies() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        let node = world.node(world.leader(b"key").unwrap());

        let value = "v".repeat(1_000);
        let set = format!("SET key {value}");
        let words = words([set.as_str(), "GET key", "GETSET key 1", "INCR key"]);
        let requests = super::requests(NamespaceId::ZERO, &words);
        let commands: Vec<_> = requests.iter().map(|request| (request.spec, request.args)).collect();

        let replies = node.replies_of_lost_local_call(&commands).await;
        let long = Reply::bulk(value.as_bytes());
        assert_eq!(replies, [Reply::Ok, long.clone(), long, Reply::Integer(2)]);
    });
}

/// Regression: a flush that could not keep all records left no trace of that, so a command whose record it had dropped
/// counted as not executed, and ran a second time.
#[test]
fn a_call_is_not_repeated_after_a_flush_has_dropped_records() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        let node = world.node(0);
        let serve = async |id: Option<String>, words: Vec<&[u8]>| {
            let mut session = Session::new();
            session.request_id = id.map(Into::into);
            let replies = node.serve(&mut session, &super::requests(NamespaceId::ZERO, &[words])).await;
            assert!(!replies[0].is_error(), "{replies:?}");
        };
        let value = vec![b'v'; 300_000];
        serve(None, vec![b"FLUSHDB"]).await;
        assert!(node.knows_outcome_of_lost_call().await);
        // The empty key is in the shard that has the records of calls. The replies exceed what a flush keeps.
        for id in 0..10 {
            serve(Some(id.to_string()), vec![b"GETSET", b"", &value]).await;
        }
        serve(None, vec![b"FLUSHDB"]).await;
        assert!(!node.knows_outcome_of_lost_call().await);
    });
}
