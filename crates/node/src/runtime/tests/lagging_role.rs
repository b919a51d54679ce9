//! Requests whose leader has not learnt the new role of their namespace yet.

use super::*;
use crate::TransactionOutcome;
use kvorum_catalog::link::{Link, Role};
use kvorum_execute::Watched;
use kvorum_model::Reply;

/// Regression: a read that had followed its namespace into the copy got `LOADING` from a leader with an older map.
#[test]
fn a_read_waits_until_its_leader_knows_that_the_copy_is_complete() {
    check("EXISTS k", Role::Copy { of: 1 }, Reply::Integer(1));
}

/// Regression: a write that had waited for a switch got `READONLY` from such a leader.
#[test]
fn a_write_waits_until_its_leader_knows_that_the_switch_has_ended() {
    check("SET k v", Role::Promoting, Reply::Ok);
}

fn check(command: &str, former_role: Role, expected: Reply) {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        world.put(b"k", b"v").await;
        let leader = world.leader(b"k").unwrap();
        let gateway = world.node((leader + 1) % 3);
        let set_role = |revision, role| {
            world.node(leader).inner.namespaces.set_access(0, &Link { revision, role, ..Link::default() });
        };

        let words = words([command]);
        let requests = requests(NamespaceId::ZERO, &words);
        let session = |follows_copies| {
            let mut session = Session::new();
            session.follows_copies = follows_copies;
            session
        };
        let plain = async { gateway.serve(&mut session(true), &requests).await };
        let transaction =
            async { gateway.run_transaction(&mut session(true), &requests, &Watched::new()).await };
        let learn = async {
            // These round trips end after the first attempts of the others.
            for _ in 0..3 {
                gateway.serve(&mut session(false), &requests).await;
            }
            set_role(2, Role::Primary);
        };

        set_role(1, former_role);
        let (replies, transaction, ()) = tokio::join!(plain, Box::pin(transaction), learn);
        assert_eq!(replies, [expected]);
        assert!(matches!(transaction.unwrap().outcome, TransactionOutcome::Done(done) if done == replies));
    });
}
