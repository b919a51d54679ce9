//! Long commands in a cluster.

use crate::long_commands::{adding, scored};
use crate::world::{World, number, run};
use kvorum_model::Reply;
use kvorum_node::{TransactionOutcome, Watched};

async fn world() -> World {
    let world = World::empty(|settings| settings.short_elements_max = 100).found(3);
    world.wait_for_leaders().await;
    world
}

#[test]
fn large_results_are_replicated_from_every_gateway_and_survive_restarts() {
    run(async {
        let mut world = world().await;
        assert_eq!(number(&world.client(0).call(&adding("ZADD source", 0, 3_000, scored)).await), 3_000);
        for gateway in 0..3 {
            let mut client = world.client(gateway);
            let pipeline =
                format!("SET k 1 · ZUNIONSTORE tmp 2 source source · RENAME tmp copy{gateway} · EXISTS tmp");
            assert_eq!(
                client.all(&pipeline).await,
                [Reply::Ok, Reply::Integer(3_000), Reply::Ok, Reply::Integer(0)]
            );
            let transaction = format!("ZADD copy{gateway} 5000 new · ZREMRANGEBYSCORE copy{gateway} 0 1000");
            let TransactionOutcome::Done(replies) = client.exec(&transaction, &Watched::new()).await else {
                panic!("the transaction was not executed");
            };
            assert_eq!(replies, [Reply::Integer(1), Reply::Integer(1_500)]);
        }
        for restarted in 0..3 {
            world.restart(restarted);
            world.wait_for_leaders().await;
            let common = world.client(restarted).call("ZINTERCARD 3 copy0 copy1 copy2").await;
            assert_eq!(number(&common), 1_501);
        }
    });
}

/// Every member that a writer has added must be in the set, however its writes interleave with long commands
/// that replace the set.
#[test]
fn concurrent_writes_are_not_lost_and_do_not_starve_a_long_command() {
    run(async {
        let world = world().await;
        world.client(0).call(&adding("ZADD set", 0, 2_000, scored)).await;
        let (mut rewriter, is_done) = (world.client(0), std::cell::Cell::new(false));
        let rewrite = async {
            for _ in 0..4 {
                assert!(number(&rewriter.call("ZUNIONSTORE set 1 set").await) >= 2_000);
            }
            is_done.set(true);
        };
        let write = async |gateway: usize| {
            let (mut client, mut added) = (world.client(gateway), 0);
            while !is_done.get() {
                added += number(&client.call(&format!("ZADD set 1 {gateway}-{added}")).await);
            }
            added
        };
        let ((), one, other) = tokio::join!(rewrite, write(1), write(2));
        assert_eq!(number(&world.client(0).call("ZINTERCARD 1 set").await), 2_000 + one + other);
    });
}
