use super::*;
use crate::standalone::{StringEncoding, read_strings};
use crate::test_store::{NOW, TestStore, with_requests};
use fastrand::Rng;
use kvorum_catalog::NamespaceId;
use kvorum_model::EventClasses;

/// Runs the requests through the direct read path. Returns how many it served, the sequence that their
/// replies depend on, and the durability that this sequence must reach.
fn read_in(side: &TestStore, namespace: NamespaceId, lines: &[&str]) -> (usize, Sequence, Durability) {
    let (mut replies, guard) = (Vec::new(), side.local.standalone().unwrap());
    let answered = with_requests(namespace, lines, |requests| {
        answer(&side.local, &side.session, requests, &mut replies, &guard, &mut (1 << 20))
    });
    assert_eq!(replies.len(), answered.0);
    answered
}

#[test]
fn direct_reads_stop_at_the_first_request_that_needs_the_general_path() {
    let mut side = TestStore::new(1);
    for line in ["SET a 1", "SET b 2", "SET late 3 PX 5", "RPUSH list x", "DEL b"] {
        side.run(line);
    }
    let (zero, one) = (NamespaceId::ZERO, NamespaceId::numbered(1).unwrap());
    let count = |side: &TestStore, lines: &[&str]| read_in(side, zero, lines).0;
    assert_eq!(count(&side, &["GET a", "get b", "GET absent", "GET late"]), 4);
    assert_eq!(count(&side, &["GET a", "GET list", "GET a"]), 1, "the list is an error");
    assert_eq!(count(&side, &["GET a", "GETV a", "GET a"]), 1);
    assert_eq!(count(&side, &["SET a 2", "GET a"]), 0);
    assert_eq!(read_in(&side, one, &["GET a"]).0, 1, "never written to");
    assert_eq!(read_in(&side, NamespaceId::ENTITY, &["GET a"]).0, 0, "an available namespace");
    side.clock.set(NOW + 6);
    assert_eq!(count(&side, &["GET a", "GET late", "GET a"]), 1, "that it expired must be noted");
    // With `Km` notifications enabled, key misses must be published, so the direct read path serves no
    // request.
    side.local.pubsub.describe(zero, "0", EventClasses::parse("Km").unwrap());
    assert_eq!(count(&side, &["GET a"]), 0);
}

#[test]
fn replies_depend_on_the_newest_write_that_they_read() {
    let mut side = TestStore::new(2);
    let mut written = vec![];
    for line in ["SET a 1", "SET b 2", "DEL a"] {
        side.run(line);
        written.push(side.local.store.visible());
    }
    let dependencies = |side: &TestStore, lines: &[&str]| read_in(side, NamespaceId::ZERO, lines);
    assert_eq!(dependencies(&side, &["GET b"]), (1, written[1], Durability::Written));
    assert_eq!(
        dependencies(&side, &["GET b", "GET a"]),
        (2, written[2], Durability::Written),
        "a tombstone is a write"
    );
    side.session.consistency.durability = Some(Durability::Synced);
    assert_eq!(dependencies(&side, &["GET b"]), (1, written[1], Durability::Synced));
}

fn line(dice: &mut Rng) -> String {
    let key = ["a", "b", "c", "d", "{a}e", ""][dice.usize(..6)];
    let value = "v".repeat([0, 1, 7, 100, 2_000, 9_000][dice.usize(..6)]);
    match dice.u32(..24) {
        0..=13 => format!("GET {key}"),
        14..=15 => format!("SET {key} {value}"),
        16 => format!("SET {key} {value} PX {}", dice.u32(1..60)),
        17 => format!("DEL {key}"),
        18 => format!("RPUSH {key} {value}"),
        19 => format!("APPEND {key} {value}"),
        20 => format!("GETDEL {key}"),
        21 => format!("MGET {key} a b"),
        22 => format!("PTTL {key}"),
        _ if dice.u32(..4) == 0 => "FLUSHDB".into(),
        _ => format!("EXISTS {key}"),
    }
}

#[test]
fn direct_reads_return_the_same_replies_as_the_general_path() {
    assert_paths_agree(0..48, line);
}

/// Checks that the direct and the general path return the same replies, wait for commits in the same cases
/// and leave the same data, for random pipelines on keys that are in memory, on disk or expiring.
pub(crate) fn assert_paths_agree(seeds: std::ops::Range<u64>, line: fn(&mut Rng) -> String) {
    for seed in seeds {
        let mut dice = Rng::with_seed(seed);
        let mut sides = [TestStore::new(seed), TestStore::new(seed)];
        let spaces = [NamespaceId::ZERO, NamespaceId::numbered(1).unwrap(), NamespaceId::ENTITY];
        let has_cold_reads = seed % 3 == 0;
        for round in 0..40 {
            let namespace = spaces[if dice.u32(..8) == 0 { dice.usize(..3) } else { 0 }];
            let buffer: Vec<String> = (0..dice.usize(1..20)).map(|_| line(&mut dice)).collect();
            let waits = dice.bool();
            let durability = [None, Some(Durability::Buffered), Some(Durability::Synced)][dice.usize(..3)];
            let (passes, is_flushed) = (dice.u64(..30), dice.u32(..8) == 0);
            let [direct, usual] = sides.each_mut().map(|side| {
                side.clock.set(side.local.time.now() + passes);
                side.session.consistency.durability = durability;
                if is_flushed {
                    side.local.store.flush().unwrap();
                }
                side.fs.set_cold_reads(u64::from(has_cold_reads) * 2);
                side
            });
            let direct = direct.execute(namespace, &buffer, true, waits);
            let usual = usual.execute(namespace, &buffer, false, waits);
            assert_eq!(direct, usual, "seed {seed}, round {round}: {buffer:?}");
        }
        let all = ["a", "b", "c", "d", "{a}e", ""];
        let all: Vec<String> =
            all.iter().flat_map(|key| ["DUMP", "PTTL"].map(|name| format!("{name} {key}"))).collect();
        let left = sides.each_mut().map(|side| side.execute(NamespaceId::ZERO, &all, false, true).0);
        assert_eq!(left[0], left[1], "seed {seed}");
    }
}

/// A request that the direct path cannot serve leaves no bytes in the caller's buffer.
#[test]
fn strings_are_serialized_with_the_framing_of_the_protocol() {
    let mut side = TestStore::new(3);
    for line in ["SET a 1", "SET b 22", "SET late 3 PX 5", "RPUSH list x"] {
        side.run(line);
    }
    let form =
        StringEncoding { begin: |out, bytes| out.extend(bytes.to_string().bytes()), end: b";", none: b"-" };
    let mut read = |lines: &[&str]| {
        let mut buffer = b"<".to_vec();
        let guard = side.local.standalone().unwrap();
        let read = with_requests(NamespaceId::ZERO, lines, |requests| {
            read_strings(&side.local, &mut side.session, requests, &mut buffer, &form, &guard)
        });
        (read.answered, read.found, read.commit.is_some(), String::from_utf8(buffer).unwrap())
    };
    // The second round is served from hot objects.
    for _ in 0..2 {
        assert_eq!(read(&["GET a", "GET none", "GET b", "GET a"]), (4, 3, true, "<11;-222;11;".to_owned()));
        assert_eq!(read(&["GET b", "GET list", "GET a"]), (1, 1, true, "<222;".to_owned()));
    }
    assert_eq!(read(&["SET a 2"]), (0, 0, false, "<".to_owned()));
    side.clock.set(NOW + 6);
    assert_eq!(read(&["GET late"]), (0, 0, false, "<".to_owned()), "that it expired must be noted");
}
