//! Requests of several connections that are ready at the same time, and are therefore executed together.

use super::*;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::words::ReadMode;
use kvorum_model::Reply;

/// Sends each line on a connection of its own, all at once. Commands within a line are separated by ` · `.
async fn serve_together(node: &Node, lines: impl Iterator<Item = (Session, String)>) -> Vec<Vec<Reply>> {
    let serve = |(mut session, line): (Session, String)| -> Boxed<'_, _> {
        Box::pin(async move {
            let words = words(line.split(" · "));
            node.serve(&mut session, &requests(NamespaceId::ZERO, &words)).await
        })
    };
    within("all replies", node, join(lines.map(serve).collect())).await
}

fn with_id(id: String) -> Session {
    let mut session = Session::new();
    session.request_id = Some(id.into());
    session
}

#[test]
fn batched_requests_and_their_retries_are_executed_once() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        for (round, node) in world.running().enumerate() {
            let key = |client: i64| format!("counter:{round}:{client}");
            // Each request is sent twice in one batch, and then twice more.
            for _ in 0..2 {
                let clients = || (1..=20).chain(1..=20);
                let line = |client| format!("GET absent · INCRBY {} {client}", key(client));
                let lines = clients().map(|client| (with_id(key(client)), line(client)));
                let expected: Vec<_> = clients().map(|client| [Reply::Nil, Reply::Integer(client)]).collect();
                assert_eq!(serve_together(node, lines).await, expected);
            }
        }
    });
}

/// A long script leaves its batch, like a command that has to read from the disk.
#[test]
fn requests_keep_their_ids_when_their_batch_is_split() {
    const LONG_SCRIPT: &str = "for\ti=1,300000\tdo\tend\treturn(redis.call('INCR',KEYS[1]))";
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        let lines =
            ["INCR a".to_owned(), format!("GET absent · EVAL {LONG_SCRIPT} 1 b"), "INCR c".to_owned()];
        let leader = world.node(world.leader(b"a").unwrap());
        for node in [leader].into_iter().chain(world.running()) {
            let lines = lines.iter().zip(0..).map(|(line, at)| (with_id(format!("id{at}")), line.clone()));
            for replies in serve_together(node, lines).await {
                assert_eq!(replies.last(), Some(&Reply::Integer(1)));
            }
        }
    });
}

#[test]
fn follower_reads_that_share_a_question_each_see_their_own_last_write() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        let leader = world.leader(b"a").unwrap();
        // More connections than one question takes.
        let clients = || 0..150;
        for round in 0..6 {
            let writes = clients().map(|client| (Session::new(), format!("SET k{client} {round}:{client}")));
            serve_together(world.node(leader), writes).await;
            let reads = clients().map(|client| {
                let mut session = Session::new();
                session.consistency.read = Some(ReadMode::Follower);
                (session, format!("GET k{client}"))
            });
            let expected: Vec<_> =
                clients().map(|client| [Reply::bulk(format!("{round}:{client}"))]).collect();
            assert_eq!(serve_together(world.node(round % 3), reads).await, expected);
        }
    });
}
