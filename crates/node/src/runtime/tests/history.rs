//! What the replicas of a namespace with a history retain.

use super::*;
use kvorum_catalog::settings::NamespaceChange;

/// Regression: log entries were kept as long as the history, and every catch-up by items read all of them.
#[test]
fn a_long_history_retains_old_values_but_not_their_log_entries() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        let history = vec![NamespaceChange::parse("history", "1d").unwrap()];
        world.node(0).namespaces().set("0", history).await.unwrap();
        world.put(b"k", b"old").await;
        world.wait_until_applied(b"k", b"old").await;
        let (node, key) = (world.node(1), kvorum_catalog::keys::user_key(b"k"));
        let tree = node.inner.tree(shard_of(NamespaceId::ZERO, b"k")).unwrap();
        let version = tree.get(&key, &View::newest()).unwrap().unwrap().version;
        let has_log_entry =
            || node.inner.trees(NamespaceId::ZERO).any(|(_, tree)| tree.note(version).unwrap().is_some());
        assert!(has_log_entry());
        let release = async {
            // The further writes give compaction a reason to rewrite the table that has the log entry.
            while has_log_entry() {
                world.put(b"k", b"new").await;
                node.upkeep().unwrap();
                node.flush().unwrap();
                node.inner.store.compact().unwrap();
            }
        };
        within("the log entry is released", node, release).await;
        assert_eq!(tree.get(&key, &View::at(version)).unwrap().unwrap().value, "old");
    });
}

/// Regression: a node that had not received the setting yet told its clients that the namespace has no history.
#[test]
fn only_the_leader_decides_whether_a_namespace_has_a_history() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        let gateway = world.node((world.leader(b"k").unwrap() + 1) % 3);
        let read = || gateway.past_moment(NamespaceId::ZERO, crate::HistoryPoint::Now);
        assert!(read().await.unwrap_err().text().contains("has no history"));
        let known = gateway.inner.namespaces.get(0).unwrap();
        let (name, stale) = (known.name(), known.settings());
        let history = vec![NamespaceChange::parse("history", "1h").unwrap()];
        gateway.namespaces().set("0", history).await.unwrap();
        known.describe(&name, &stale);
        read().await.unwrap();
    });
}
