//! The comparison of replicas.

use super::{World, requests, run, within, words};
use crate::Session;
use kvorum_catalog::NamespaceId;
use kvorum_execute::consistency::Quorum;

/// Regression test: the replicas were read one after the other, so a key that kept changing counted as a difference.
#[test]
fn a_key_of_an_available_namespace_that_keeps_changing_is_no_difference() {
    for size in [1, 3] {
        run(async {
            let world = World::new(size);
            world.wait_for_leaders().await;
            super::available::wait_until_connected(&world, size).await;
            let node = world.node(0);

            let put = async |key: u32| {
                let key = format!("{{a}}{key}");
                node.entity().put(key.as_bytes(), b"value", Quorum::default()).await.unwrap();
            };
            let keep_writing = async |key| {
                for _ in 0..1_000_000 {
                    put(key).await;
                    tokio::task::yield_now().await;
                }
            };
            put(0).await;

            let writers =
                async { tokio::join!(keep_writing(0), keep_writing(1), keep_writing(2), keep_writing(3)) };
            let verified = tokio::select! {
                verified = within("all shards are compared", node, node.verify_cluster()) => verified.unwrap(),
                _ = writers => panic!("the comparison has not ended"),
            };
            assert_eq!(verified.differing(), 0, "{verified:#?}");
        });
    }
}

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
