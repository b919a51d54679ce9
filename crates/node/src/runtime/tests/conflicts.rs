//! Concurrent writes to available namespaces through different nodes.

use super::available::{end, execute, until, wait_until_connected};
use super::*;
use kvorum_catalog::Mode;
use kvorum_catalog::settings::{Conflicts, NamespaceSettings};
use kvorum_execute::consistency::Consistency;
use kvorum_leaderless::{
    ClientRequest, Entry, LeaderlessService, Operation, Outcome, ReplicaRequest, RequestContext, WriteReason,
};

const ALL: Consistency = Consistency { ack: Some(3), from: Some(3), read: None, durability: None };

async fn one(node: &Node, namespace: NamespaceId, consistency: Consistency, line: &str) -> String {
    execute(node, namespace, consistency, &[line]).await.remove(0)
}

/// Starts three nodes and creates an available namespace.
async fn world(conflicts: Conflicts) -> (World, NamespaceId) {
    let world = World::new(3);
    wait_until_connected(&world, 3).await;
    let mut settings = NamespaceSettings::new(Mode::Available);
    (settings.shards, settings.conflicts) = (4, conflicts);
    let made = world.node(0).namespaces().create("carts", settings).await.unwrap();
    for node in world.running() {
        until("the namespace is known", node, || node.inner.namespaces.get(made.id.id()).is_some()).await;
    }
    (world, made.id)
}

fn service(node: &Node) -> &Arc<LeaderlessService> {
    &node.inner.cluster.get().unwrap().available
}

fn superseded(node: &Node) -> u64 {
    let all = node.stats().available;
    all.iter().find(|(name, _)| *name == "writes_superseded").unwrap().1
}

/// Sends two conditional writes with the same base version through different nodes, and repeats this with new
/// keys until both succeed. Returns the key and the two values.
async fn both_succeed(world: &World, namespace: NamespaceId) -> (String, [String; 2]) {
    for number in 0.. {
        let key = format!("cart{number}");
        let base = one(world.node(2), namespace, ALL, &format!("SETV {key} seen")).await;
        let asked = Consistency::default();
        let writes = ["apples", "pears"].map(|value| format!("SET {key} {value} IFVERSION {base}"));
        let done = tokio::join!(
            one(world.node(0), namespace, asked, &writes[0]),
            one(world.node(1), namespace, asked, &writes[1])
        );
        if done.0 == "OK" && done.1 == "OK" {
            return (key, ["apples".into(), "pears".into()]);
        }
        let is_refused = |reply: &str| reply.starts_with("CONFLICT ");
        assert!(is_refused(&done.0) || is_refused(&done.1), "{done:?}");
    }
    unreachable!("there are as many keys as it takes")
}

#[test]
fn of_two_conditional_writes_that_both_succeed_one_becomes_a_sibling() {
    run(async {
        let (mut world, namespace) = world(Conflicts::Keep).await;
        let succeed = both_succeed(&world, namespace);
        let (key, values) = within("two succeed at the same time", world.node(0), succeed).await;
        let winner = one(world.node(2), namespace, ALL, &format!("GET {key}")).await;
        let sibling = values.iter().find(|value| **value != winner).unwrap();
        assert!(values.contains(&winner), "{winner}");
        for node in world.running() {
            let kept = one(node, namespace, ALL, &format!("CONFLICTS {key}")).await;
            assert_eq!(kept.matches("Bulk(b\"").count(), 2, "one sibling and its version: {kept}");
            assert!(kept.contains(&format!("Array([Bulk(b\"{sibling}\"), ")), "{kept}");
        }
        for number in 0..3 {
            end(&mut world, number, true).await;
        }
    });
}

#[test]
fn without_siblings_a_losing_write_is_counted_as_superseded() {
    run(async {
        let (world, namespace) = world(Conflicts::Newest).await;
        let node = world.node(0);
        // A coordinator that finds the winner already stored counts its own write as superseded.
        let before = superseded(node);
        let entry = |value: &'static str| Entry {
            version: node.inner.hybrid.stamp(node.now_ms()),
            value: Some(value.into()),
            expires_at: None,
            from: 3,
            shadow: false,
            base: None,
        };
        let (sibling, winner) = (entry("lost"), entry("winner"));
        for entry in [winner, sibling] {
            let operation = Operation::Write(entry);
            let wanted = ClientRequest {
                namespace: namespace.id(),
                key: "k".into(),
                operation,
                ack: 3,
                durability: None,
            };
            let outcome = service(node).coordinate(wanted).await.unwrap();
            assert!(matches!(outcome, Outcome::Written { .. }));
        }
        assert_eq!(superseded(node), before + 1);
        assert_eq!(one(node, namespace, ALL, "GET k").await, "winner");
        assert_eq!(one(node, namespace, ALL, "CONFLICTS k").await, "Array([])", "the sibling is gone");
    });
}

/// Regression: a write that found a newer version was retried with that version as its base. It counted as
/// having seen the other write, which was then lost without being kept as a sibling.
#[test]
fn a_retried_write_keeps_the_entry_that_it_finds_as_a_sibling() {
    run(async {
        let (world, namespace) = world(Conflicts::Keep).await;
        let node = world.node(0);
        let asked = Consistency { ack: Some(2), ..ALL };
        let tried = async {
            for number in 0.. {
                let key = format!("cart{number}");
                // Store an entry with a future timestamp on a single replica. Most reads of two replicas miss
                // it, but writes find it.
                let ahead = Entry {
                    version: node.inner.hybrid.floor(node.now_ms() + 30_000),
                    value: Some("pears".into()),
                    expires_at: None,
                    from: 3,
                    shadow: false,
                    base: Some(0),
                };
                let context = RequestContext::internal(namespace.id(), &service(node).placement());
                let third = world.node(2).inner.cluster.get().unwrap().me;
                let ask = ReplicaRequest::Write {
                    key: key.clone().into(),
                    entry: ahead,
                    reason: WriteReason::Repair,
                };
                assert!(service(node).ask(&context, third, ask).await.is_some());
                let before = superseded(node);
                assert_eq!(one(node, namespace, asked, &format!("SET {key} apples")).await, "OK");
                if superseded(node) > before {
                    return key;
                }
            }
            unreachable!("there are as many keys as it takes")
        };
        let key = within("a write is tried again", node, tried).await;
        assert_eq!(one(node, namespace, ALL, &format!("GET {key}")).await, "apples");
        let kept = one(node, namespace, ALL, &format!("CONFLICTS {key}")).await;
        assert!(kept.starts_with("Array([Array([Bulk(b\"pears\"), "), "{kept}");
    });
}
