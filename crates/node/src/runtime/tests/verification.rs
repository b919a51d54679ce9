//! The comparison of replicas.

use super::{World, requests, run, within, words};
use crate::Session;
use kvorum_catalog::NamespaceId;

/// Regression test: each replica was given its own time from which keys count as expired, so equal replicas differed.
#[test]
fn keys_that_expire_in_about_an_hour_cause_no_difference() {
    for size in [1, 3] {
        run(async {
            let world = World::new(size);
            world.wait_for_leaders().await;
            let node = world.node(0);

            let first_ms = node.now_ms() + 3_600_000;
            let lines: Vec<_> =
                (0..5000).map(|key| format!("SET {{a}}{key} v PXAT {}", first_ms + key)).collect();
            for lines in lines.chunks(500) {
                let words = words(lines.iter().map(String::as_str));
                let replies = node.serve(&mut Session::new(), &requests(NamespaceId::ZERO, &words)).await;
                assert!(!replies.iter().any(|reply| reply.is_error()), "{replies:?}");
            }

            let verified = within("all shards are compared", node, node.verify_cluster()).await.unwrap();
            assert_eq!(verified.differing() + verified.unknown(), 0, "{verified:#?}");
        });
    }
}
