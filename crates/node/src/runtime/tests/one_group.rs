//! Transactions that contain commands over all keys.

use super::available::until;
use super::*;
use crate::TransactionOutcome;
use kvorum_catalog::Mode;
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_execute::Watched;
use kvorum_model::Reply;

pub(super) async fn exec(node: &Node, namespace: NamespaceId, lines: &str) -> TransactionOutcome {
    let words = words(lines.split(" · "));
    let requests = requests(namespace, &words);
    node.serve_transaction(&mut Session::new(), &requests, &Watched::new()).await
}

async fn replies(node: &Node, namespace: NamespaceId, lines: &str) -> Vec<Reply> {
    // `KEYS` returns its keys shard by shard, in no order that a test could rely on.
    let sorted = |mut reply: Reply| {
        if let Reply::Array(keys) = &mut reply {
            keys.sort_by_key(|key| format!("{key:?}"));
        }
        reply
    };
    match exec(node, namespace, lines).await {
        TransactionOutcome::Done(replies) => replies.into_iter().map(sorted).collect(),
        other => panic!("{lines}: {other:?}"),
    }
}

fn list(words: &[&str]) -> Reply {
    Reply::Array(words.iter().map(|word| Reply::bulk(*word)).collect())
}

#[test]
fn commands_over_all_keys_run_within_a_transaction() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        let settings = NamespaceSettings::new(Mode::Strong);
        let several = NamespaceSettings { groups: Some(2), ..settings.clone() };
        let several = world.node(0).namespaces().create("several", several).await.unwrap().id;
        let made = world.node(0).namespaces().create("one", settings).await.unwrap().id;
        for node in world.running() {
            until("the namespace is known", node, || node.inner.namespaces.get(made.id()).is_some()).await;
        }
        let number = Reply::Integer;
        // Run on the leader and through the other nodes.
        for (node, made) in world.running().flat_map(|node| [(node, made), (node, several)]) {
            let found = replies(node, made, "FLUSHDB · DBSIZE · SET a 1 · SET b 2 · DBSIZE · KEYS *").await;
            let expected = [Reply::Ok, number(0), Reply::Ok, Reply::Ok, number(2), list(&["a", "b"])];
            assert_eq!(found, expected);
            let found = replies(node, made, "SET c 3 PX 1 · DBSIZE · KEYS [ab] · DEL a · KEYS *").await;
            assert_eq!(found[..3], [Reply::Ok, number(3), list(&["a", "b"])]);
            let Reply::Array(mut keys) = found[4].clone() else { panic!("{found:?}") };
            keys.retain(|key| *key != Reply::bulk("c"));
            assert_eq!((&found[3], keys), (&number(1), vec![Reply::bulk("b")]));
            let found =
                replies(node, made, "RANDOMKEY · SET x 1 · FLUSHDB · RANDOMKEY · GET x · SET d 4").await;
            assert!(found[0] == Reply::bulk("b") || found[0] == Reply::bulk("c"), "{found:?}");
            assert_eq!(found[1..], [Reply::Ok, Reply::Ok, Reply::Nil, Reply::Nil, Reply::Ok]);
            for other in world.running() {
                let found = replies(other, made, "KEYS * · DBSIZE · GET d · GET b").await;
                assert_eq!(found, [list(&["d"]), number(1), Reply::bulk("4"), Reply::Nil]);
            }
        }
        for namespace in [made, several] {
            let found = replies(world.node(1), namespace, "SET a 1 · FLUSHALL · SCAN 0 MATCH d").await;
            assert_eq!(found, [Reply::Ok, Reply::Ok, Reply::Array(vec![list(&["d"]), Reply::bulk("0")])]);
        }
    });
}
