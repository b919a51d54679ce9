//! Clusters in which namespaces keep being added.

use super::{World, requests, run, words};
use crate::Session;
use kvorum_catalog::Mode;
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_model::Reply;
use std::time::Duration;

/// Regression test: each new group was listed as an error until it had elected its leader, and a series of them was logged.
#[test]
fn the_first_election_of_a_namespace_is_no_problem() {
    for size in [1, 3] {
        run(async {
            let world = World::new(size);
            world.wait_for_leaders().await;
            let node = world.node(0);
            node.problems();

            let namespace =
                node.namespaces().create("new", NamespaceSettings::new(Mode::Strong)).await.unwrap();
            let lines = words(["SET k v"]);
            let first_use = requests(namespace.id, &lines);
            let mut session = Session::new();
            let watch = async {
                let mut ticks = tokio::time::interval(Duration::from_millis(1));
                while node.problems().iter().all(|problem| problem.code != "shard_without_leader") {
                    ticks.tick().await;
                }
            };
            tokio::select! {
                replies = node.serve(&mut session, &first_use) => assert_eq!(replies, [Reply::Ok]),
                () = watch => panic!("{:?}", node.problems()),
            }
        });
    }
}
