//! Transactions across groups whose coordinator stops between two steps. The tests act as that coordinator.

use super::available::until;
use super::*;
use crate::route::{CommitReply, CommitRequest, GroupWrites, LockRequest, SpaceClaim};
use crate::{ChangeOptions, HistoryPoint};
use kvorum_catalog::settings::NamespaceChange;
use kvorum_catalog::words::ReadMode;
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_commit::{BatchId, GrantId, Scope};
use kvorum_execute::across::Query;
use kvorum_execute::commit_records::{KeyChange, ShardChanges, user_lock};
use kvorum_history::Stamp;
use kvorum_model::Reply;

/// A lock on one key. `a` and `b` are in different halves of the shards.
#[derive(Clone, Copy)]
struct Lock {
    key: &'static str,
    shards: ShardRange,
    grant: GrantId,
    stamp: Stamp,
}

fn shard(key: &str) -> ShardId {
    shard_of(NamespaceId::ZERO, key.as_bytes())
}

impl Lock {
    fn batch(self) -> BatchId<ShardId> {
        BatchId { home: self.shards.first, grant: self.grant }
    }

    fn writes(self, value: &str) -> GroupWrites {
        let keys = vec![KeyChange {
            key: self.key.into(),
            value: Some(value.to_owned().into()),
            expires_at: None,
            value_type: kvorum_model::ValueType::String,
        }];
        let used = Scope::from_iter([user_lock(self.key.as_bytes())]);
        let shards = vec![ShardChanges {
            index: shard(self.key).index,
            used,
            keys,
            stamp: self.stamp.next(),
            ..ShardChanges::default()
        }];
        GroupWrites { shards, time_ms: 0, space: SpaceClaim::Unstated }
    }
}

impl World {
    async fn of_two_groups() -> World {
        let world = World::new(3);
        world.wait_for_leaders().await;
        world.set_groups(2).await;
        world
    }

    async fn set_groups(&self, count: u16) {
        self.node(0).namespaces().set("0", vec![NamespaceChange::Groups(Some(count))]).await.unwrap();
        let is_done = |status: &ClusterStatus| {
            status.groups.len() == usize::from(count) && status.groups.iter().all(|group| group.led)
        };
        for node in self.running() {
            within("the groups have changed", node, node.cluster_until(is_done)).await;
        }
    }

    async fn command(&self, at: usize, read: ReadMode, line: &str) -> Reply {
        let (words, mut session) = (words([line]), Session::new());
        session.consistency.read = Some(read);
        self.node(at).serve(&mut session, &requests(NamespaceId::ZERO, &words)).await.remove(0)
    }

    async fn lock(&self, key: &'static str) -> Lock {
        let (node, scope) = (self.node(0), Scope::from_iter([user_lock(key.as_bytes())]));
        let (shards, _) = node.inner.cluster.get().unwrap().control.map().group_of(shard(key)).unwrap();
        let request =
            CommitRequest::Lock { request: LockRequest { shards, scope, may_wait: true, reads: Vec::new() } };
        let granted = async {
            loop {
                if let Some(CommitReply::Granted { grant, stamp, .. }) =
                    node.send_step(shards.first, request.clone()).await
                {
                    return Lock { key, shards, grant, stamp };
                }
                tokio::task::yield_now().await;
            }
        };
        within("the lock is granted", node, granted).await
    }

    async fn succeeds(&self, lock: Lock, request: CommitRequest) -> bool {
        let reply = self.node(0).send_step(shard(lock.key), request).await;
        matches!(reply, Some(CommitReply::Yes { .. } | CommitReply::Answered { .. }))
    }

    /// Runs `work` while the lease of `lock` is renewed.
    async fn holding<T>(&self, lock: Lock, work: impl Future<Output = T>) -> T {
        let renew = async {
            let mut interval = tokio::time::interval(Duration::from_millis(100));
            loop {
                interval.tick().await;
                self.succeeds(lock, CommitRequest::Renew { grant: lock.grant }).await;
            }
        };
        tokio::select! { done = work => done, () = renew => unreachable!() }
    }

    /// Prepares a write of `value` to `a`. Returns the lock on `b`, and the decision that writes `b` too.
    async fn prepare(&self, value: &str) -> (Lock, CommitRequest) {
        let (home, other) = (self.lock("b").await, self.lock("a").await);
        let stamp = home.stamp.max(other.stamp);
        let (home, other) = (Lock { stamp, ..home }, Lock { stamp, ..other });
        let prepare =
            CommitRequest::Prepare { grant: other.grant, batch: home.batch(), writes: other.writes(value) };
        assert!(self.holding(home, self.succeeds(other, prepare)).await);
        let prepared = vec![(other.shards, other.grant)];
        (home, CommitRequest::Decide { batch: home.batch(), writes: home.writes(value), prepared })
    }

    async fn commit_unresolved(&self, value: &str) -> BatchId<ShardId> {
        let (home, decision) = self.prepare(value).await;
        assert!(self.succeeds(home, decision).await);
        home.batch()
    }

    async fn restart_all(&mut self) {
        self.nodes.fill(None);
        (0..3).for_each(|at| self.open(at));
        self.wait_for_leaders().await;
    }
}

#[test]
fn every_kind_of_read_sees_a_decided_write_that_is_not_stored_yet() {
    run(async {
        let world = World::of_two_groups().await;
        world.commit_unresolved("first").await;
        assert_eq!(world.command(0, ReadMode::Leader, "DBSIZE").await, Reply::Integer(2));
        for (at, read) in (0..3).flat_map(|at| [(at, ReadMode::Leader), (at, ReadMode::Follower)]) {
            let value = format!("{at} {read:?}");
            world.commit_unresolved(&value).await;
            assert_eq!(world.command(at, read, "GET a").await, Reply::bulk(value));
        }
        world.commit_unresolved("1").await;
        assert_eq!(world.command(0, ReadMode::Leader, "INCR a").await, Reply::Integer(2));
    });
}

#[test]
fn an_undecided_batch_is_aborted_for_good_and_keeps_backups_out_meanwhile() {
    run(async {
        let world = World::of_two_groups().await;
        let (home, decision) = world.prepare("lost").await;
        let cluster = world.node(world.leader(b"a").unwrap()).inner.cluster.get().unwrap();
        let backup = async {
            cluster.pause_shards().await;
            cluster.mark_shards(0).await
        };
        assert!(world.holding(home, backup).await.contains(&(shard("a"), None)));
        assert_eq!(world.command(1, ReadMode::Leader, "GET a").await, Reply::Nil);
        assert!(!world.succeeds(home, decision).await);
        assert_eq!(world.command(1, ReadMode::Leader, "MSETNX a 1 b 1").await, Reply::Integer(1));
    });
}

#[test]
fn records_survive_a_clear_a_restart_and_regrouping_and_are_then_removed() {
    run(async {
        let mut world = World::of_two_groups().await;
        let cleared = world.commit_unresolved("cleared").await;
        assert_eq!(world.command(0, ReadMode::Leader, "FLUSHDB").await, Reply::Ok);
        world.commit_unresolved("kept").await;
        world.restart_all().await;
        assert_eq!(
            world.command(0, ReadMode::Leader, "MGET a b").await,
            Reply::Array(vec![Reply::bulk("kept"); 2])
        );
        for groups in [4, 1] {
            world.set_groups(groups).await;
        }
        assert_eq!(world.command(0, ReadMode::Leader, "DBSIZE").await, Reply::Integer(2));
        let outcome =
            world.node(0).send_step(cleared.home, CommitRequest::Inquire { batch: cleared, gives_up: false });
        assert_eq!(outcome.await, Some(CommitReply::DONE));
        for node in world.running() {
            let is_clean = || {
                let kind = kvorum_catalog::keys::KeyKind::Transaction as u8;
                let records = |tree: &kvorum_engine::Tree| {
                    tree.range(&[kind][..].., &View::newest(), kvorum_engine::Direction::Forward)
                        .unwrap()
                        .count()
                };
                node.inner.trees(NamespaceId::ZERO).all(|(_, tree)| records(tree) == 0)
            };
            until("no record is left", node, is_clean).await;
        }
    });
}

#[test]
fn the_feed_does_not_pass_a_decided_write_that_a_new_leader_has_yet_to_store() {
    run(async {
        let mut world = World::of_two_groups().await;
        let history = vec![NamespaceChange::parse("history", "1h").unwrap()];
        world.node(0).namespaces().set("0", history).await.unwrap();
        world.commit_unresolved("both").await;
        world.restart_all().await;
        // This key is in the group of `a`, and gets a later stamp.
        while world.command(0, ReadMode::Leader, "SET {a}later 1").await != Reply::Ok {}
        let (mut from, mut changes) = (HistoryPoint::Oldest, Vec::new());
        let options = ChangeOptions { count: 10, ..ChangeOptions::default() };
        let request = crate::FeedRequest {
            namespace: NamespaceId::ZERO,
            prefixes: &[bytes::Bytes::new()],
            is_visible: None,
            options,
        };
        while !changes.iter().any(|(key, _)| key == "{a}later") {
            let Ok(page) = world.node(1).changes(request, from, &mut ()).await else {
                continue;
            };
            changes
                .extend(page.changes.into_iter().map(|change| (change.key.unwrap(), change.position.stamp)));
            from = HistoryPoint::Position(page.end);
        }
        let [(first, stamp), (second, same_stamp), ..] = &changes[..] else { panic!("{changes:?}") };
        assert_eq!((&first[..], &second[..], stamp), (&b"b"[..], &b"a"[..], same_stamp));
    });
}

#[test]
fn a_locked_key_is_neither_seen_expired_nor_swept() {
    run(async {
        let world = World::of_two_groups().await;
        assert_eq!(world.command(0, ReadMode::Leader, "SET a old PX 50").await, Reply::Ok);
        let (lock, leader) = (world.lock("a").await, world.node(world.leader(b"a").unwrap()));
        let sweep = || leader.inner.orphans.whole_round(&leader.inner, leader.inner.cluster.get()).unwrap();
        let mut read = Box::pin(world.command(0, ReadMode::Leader, "GET a"));
        let expires_by = leader.now_ms() + 50;
        let while_locked = async {
            let query = Query::Stage { owner: "a".into(), elements: Vec::new() };
            assert!(world.succeeds(lock, CommitRequest::Query { grant: lock.grant, query }).await);
            assert_eq!(sweep(), 0);
            until("the key has expired", leader, || leader.now_ms() > expires_by).await;
            tokio::time::timeout(Duration::from_millis(200), &mut read).await.expect_err("the read waits");
        };
        world.holding(lock, while_locked).await;
        let persist =
            CommitRequest::Decide { batch: lock.batch(), writes: lock.writes("old"), prepared: Vec::new() };
        assert!(world.succeeds(lock, persist).await);
        assert_eq!(read.await, Reply::bulk("old"));
        assert_eq!(sweep(), 1, "the staged collection was never published");
    });
}

/// Regression: both locked or reserved all keys, and so waited for every other transaction.
#[test]
fn scripts_with_undeclared_keys_and_scans_do_not_wait_for_an_unrelated_lock() {
    run(async {
        let world = World::of_two_groups().await;
        assert_eq!(world.command(0, ReadMode::Leader, "MSET b {a}1 {a}1 {b}2").await, Reply::Ok);
        let commands = async {
            for (at, keys) in ["0", "1 b", "1 {a}1"].into_iter().enumerate() {
                let line =
                    format!("EVAL return(redis.call('INCR',redis.call('GET',redis.call('GET','b')))) {keys}");
                assert_eq!(world.command(at, ReadMode::Leader, &line).await, Reply::Integer(at as i64 + 1));
                assert_eq!(world.command(at, ReadMode::Leader, "DBSIZE").await, Reply::Integer(3));
            }
        };
        within("the commands finish", world.node(0), world.holding(world.lock("a").await, commands)).await;
    });
}

/// Regression: a scan that met a prepared write then waited for all locks.
#[test]
fn a_scan_waits_for_a_prepared_write_but_not_for_a_slow_transaction_beside_it() {
    run(async {
        let world = World::of_two_groups().await;
        let count = async {
            world.commit_unresolved("1").await;
            assert_eq!(world.command(1, ReadMode::Leader, "DBSIZE").await, Reply::Integer(2));
        };
        within("the scan ends", world.node(0), world.holding(world.lock("{a}slow").await, Box::pin(count)))
            .await;
    });
}

/// Regression: a waiting `DBSIZE` reserved all keys, so no other lock was granted.
#[test]
fn a_scan_that_waits_for_a_prepared_write_reserves_nothing() {
    run(async {
        let world = World::of_two_groups().await;
        let (home, decision) = world.prepare("1").await;
        let others = async {
            let Lock { shards, .. } = world.lock("{a}first").await;
            for key in 0..50 {
                assert_eq!(world.command(0, ReadMode::Leader, "GET {a}absent").await, Reply::Nil);
                let request = LockRequest {
                    shards,
                    scope: Scope::from_iter([key]),
                    may_wait: false,
                    reads: Vec::new(),
                };
                let reply = world.node(0).send_step(shards.first, CommitRequest::Lock { request }).await;
                assert!(matches!(reply, Some(CommitReply::Granted { .. })), "{reply:?}");
            }
            assert!(world.succeeds(home, decision).await);
        };
        let (count, ()) =
            tokio::join!(world.command(1, ReadMode::Leader, "KEYS a"), world.holding(home, others));
        assert_eq!(count, Reply::Array(vec![Reply::bulk("a")]));
    });
}

#[test]
fn a_write_of_a_locked_key_does_not_hold_up_the_writes_that_share_its_message() {
    run(async {
        let world = World::of_two_groups().await;
        let set = async |line| {
            let (words, mut session) = (words([line]), Session::new());
            session.expects_short_replies = true;
            world.node(0).serve(&mut session, &requests(NamespaceId::ZERO, &words)).await
        };
        let lock = world.lock("a").await;
        let replies = tokio::join!(set("SET a 1"), world.holding(lock, set("SET {a}other 1")));
        assert_eq!(replies, (vec![Reply::Ok], vec![Reply::Ok]));
    });
}
