//! Commands and connections that share a log item, a quorum round or a call to the leader.

use crate::support;
use crate::world::{Client, TIMEOUT, World, number, request, run, words};
use kvorum_engine::fs::sim::SimFs;
use kvorum_model::{PackedLimits, Reply};
use kvorum_node::{StringEncoding, TransactionOutcome, Watched};
use std::collections::BTreeSet;
use std::sync::mpsc;
use std::time::Duration;
use tokio::time::timeout;

/// Commands in which `K` stands for a key, and `N` for a small number.
const COMMANDS: &str = "RPUSH lK N N N;LPOP lK;RPOP lK 2;LTRIM lK 1 N;LMOVE lK lK LEFT RIGHT;LRANGE lK 0 -1;DEL lK;\
    RENAME lK lK;ZADD zK N N N N N N;ZPOPMIN zK;ZPOPMAX zK 2;ZINCRBY zK N N;ZRANK zK N;ZRANGE zK 0 -1;DEL zK;\
    ZUNIONSTORE zK 2 zK zK;COPY zK zK REPLACE;HSET hK N N N N N N;HDEL hK N N;HMGET hK N N N;HLEN hK;SET hK x;DEL hK;\
    INCR sK;GET sK;DEL sK;EVAL return(redis.call('RPUSH',KEYS[1],1,2,3)) 1 lK";

#[test]
fn pipelines_that_rewrite_their_keys_equal_single_commands_on_one_node() {
    run(async {
        let packed = Some(PackedLimits { bytes_max: 1024, elements_max: 2 });
        let (mut world, mut alone) = (World::with(3, packed).await, support::World::new());
        alone.settings.packed = packed;
        let alone = alone.open();
        let (mut model, mut dice) = (support::Client::new(&alone), fastrand::Rng::with_seed(1));
        let commands: Vec<_> = COMMANDS.split(';').collect();
        let mut draw = || {
            let words = dice.choice(&commands).unwrap().split(' ').map(|word| match word.as_bytes() {
                b"N" => dice.u8(..12).to_string(),
                [kind, b'K'] => format!("{}{}", char::from(*kind), dice.u8(..2)),
                _ => word.to_owned(),
            });
            words.collect::<Vec<_>>().join(" ")
        };
        for round in 0..120 {
            let lines: Vec<String> = (0..40).map(|_| draw()).collect();
            for (line, reply) in lines.iter().zip(world.client(round % 3).all(&lines.join(" · ")).await) {
                assert_eq!(reply, support::unpacked(model.run(line).remove(0)), "{line} in round {round}");
            }
            if round % 40 == 20 {
                // The next leader continues from the data that it stored as a follower.
                world.restart(leader_of(&world));
                world.wait_for_leaders().await;
            }
        }
    });
}

fn leader_of(world: &World) -> usize {
    let status = world.running().next().unwrap().cluster_status().unwrap();
    let leader = status.shards.iter().find(|shard| shard.namespace == "0").unwrap().leader.as_ref();
    leader.unwrap()[1..].parse().unwrap()
}

/// Returns the values if the leader's fast path has served the reads.
async fn read_directly(client: &mut Client, lines: &[&str]) -> Option<String> {
    let words: Vec<_> = lines.iter().map(|line| words(line)).collect();
    let requests: Vec<_> = words.iter().map(|words| request(client.namespace, words)).collect();
    let (form, mut buffer) = (StringEncoding { begin: |_, _| (), end: b";", none: b"nil;" }, Vec::new());
    let read = client.node.read_strings_as_leader(&mut client.session, &requests, &mut buffer, &form).await;
    assert_eq!(read.answered == 0, buffer.is_empty());
    (read.answered > 0).then(|| String::from_utf8(buffer).unwrap())
}

#[test]
fn a_direct_read_needs_a_quorum_and_returns_no_uncommitted_write() {
    run(async {
        let mut world = World::empty(|_| ());
        world.disks = (0..3).map(|number| (number, SimFs::new(number as u64))).collect();
        let mut world = world.found(3);
        world.wait_for_leaders().await;
        world.client(0).all("SET k old · SET other 1 · RPUSH list a").await;
        let served = async {
            loop {
                let leader = leader_of(&world);
                if let Some(values) = read_directly(&mut world.client(leader), &["GET k", "GET none"]).await {
                    return (leader, values);
                }
                tokio::task::yield_now().await;
            }
        };
        let (leader, values) = timeout(TIMEOUT, served).await.unwrap();
        assert_eq!(values, "old;nil;");
        let (mut client, followers) = (world.client(leader), [(leader + 1) % 3, (leader + 2) % 3]);
        assert_eq!(read_directly(&mut client, &["GET k", "GET list"]).await, None);

        let stalled_disks = followers.map(|follower| {
            let (release, released) = mpsc::channel::<()>();
            world.disks[&follower].slow_sync("wal", Duration::ZERO, move || _ = released.recv());
            release
        });
        assert!(timeout(Duration::from_millis(100), client.call("SET k new")).await.is_err());
        assert_ne!(read_directly(&mut client, &["GET k"]).await.as_deref(), Some("new;"));
        drop(stalled_disks);

        // A node that is only dropped may go on answering for a moment.
        for follower in followers {
            let node = world.nodes[follower].take().unwrap();
            tokio::task::spawn_blocking(move || node.shutdown()).await.unwrap().unwrap();
        }
        assert_eq!(read_directly(&mut client, &["GET other"]).await, None);
    });
}

#[test]
fn connections_that_share_calls_and_items_get_their_own_replies() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let world = World::new().await;
        let connection = async |mut client: Client, own: usize| {
            let lines = format!("INCR n · SET mark{own} x · INCR n");
            let outcome = client.exec(&lines, &Watched::new()).await;
            let TransactionOutcome::Done(replies) = outcome else { panic!("{outcome:?}") };
            assert_eq!(number(&replies[0]) + 1, number(&replies[2]));
            // Together the values exceed one response, so some connections continue on the general route.
            let value = format!("{own:04}").repeat(3_000);
            client.session.expects_short_replies = true;
            assert_eq!(client.call(&format!("SET k{own} {value}")).await, Reply::Ok);
            assert_eq!(
                client.all(&vec![format!("GET k{own}"); 8].join(" · ")).await,
                vec![Reply::bulk(value); 8]
            );
            (number(&replies[2]), format!("{:?}", client.call(&format!("GETV mark{own}")).await))
        };
        let tasks: Vec<_> = (0..60).map(|own| tokio::spawn(connection(world.client(own % 3), own))).collect();
        let (mut counts, mut versions) = (BTreeSet::new(), BTreeSet::new());
        for task in tasks {
            let (count, version) = task.await.unwrap();
            counts.insert(count);
            versions.insert(version);
        }
        assert!(counts.into_iter().eq((2..=120).step_by(2)));
        assert!(versions.len() < 60, "no transactions shared an item");
    });
}
