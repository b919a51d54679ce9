//! The history of a standalone node, with a clock that the tests control.

use crate::available::wait;
use crate::support::{Client, NOW, TestClock, World, parse, request, show, try_open, unpacked};
use crate::upkeep::{entries, settle};
use kvorum_engine::fs::sim::SimFs;
use kvorum_model::ErrorReply;
use kvorum_node::{
    ChangeFields, ChangeOptions, ChangePage, Durability, FeedRequest, HistoryPoint, NamespaceChange,
    NamespaceId, Node, NodeSettings,
};
use std::sync::Arc;

const NAMESPACE: NamespaceId = NamespaceId::ZERO;

pub(crate) fn set_history(node: &Node, length: &str) {
    wait(node.namespaces().set("0", vec![NamespaceChange::parse("history", length).unwrap()])).unwrap();
}

pub(crate) fn feed(node: &Node, from: HistoryPoint) -> Result<ChangePage, ErrorReply> {
    let options = ChangeOptions {
        count: 10_000,
        fields: ChangeFields { values: true, ..ChangeFields::default() },
        transactions: false,
    };
    wait(node.changes(
        FeedRequest { namespace: NAMESPACE, prefixes: &["".into()], is_visible: None, options },
        from,
        &mut (),
    ))
}

/// Executes commands in the past. Returns their replies as text, or the code of the error.
pub(crate) fn read_at(node: &Node, point: HistoryPoint, commands: &str) -> String {
    let moment = match wait(node.past_moment(NAMESPACE, point)) {
        Ok(moment) => moment,
        Err(error) => return error.first_word().to_owned(),
    };
    let read = |words: &Vec<Vec<u8>>| {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        show(&unpacked(wait(node.read_past(moment, None, &[request(NAMESPACE, &words)])).remove(0)))
    };
    parse(commands).iter().map(read).collect::<Vec<_>>().join(" ")
}

/// Returns the keys and values in the feed after `from`, as text.
fn changes(node: &Node, from: HistoryPoint) -> String {
    let text = |bytes: Option<bytes::Bytes>| bytes.unwrap_or_default().escape_ascii().to_string();
    let changes = feed(node, from).unwrap().changes.into_iter();
    changes.map(|change| format!("{}={}", text(change.key), text(change.value))).collect::<Vec<_>>().join(" ")
}

/// Lets time pass in steps that the node trusts, and then drops whatever it no longer needs.
fn pass(world: &World, node: &Node, seconds: u64) {
    node.set_durability(Durability::Synced);
    for _ in 0..seconds {
        world.clock.add(1000);
        node.upkeep().unwrap();
    }
    node.sweep_orphans().unwrap();
    node.sweep_orphans().unwrap();
    node.upkeep().unwrap();
    node.upkeep().unwrap();
    settle(node);
}

#[test]
fn old_states_survive_compaction_and_restarts_until_they_leave_the_history() {
    let world = World::new();
    let node = world.open();
    set_history(&node, "10m");
    let fields: Vec<String> = (0..2000).map(|field| format!("f{field} {field}")).collect();
    let mut client = Client::new(&node);
    client.run(&format!("SET k old; SET brief 1 EX 5; HSET big {}; EXPIRE big 5", fields.join(" ")));
    let cursor = HistoryPoint::Position(feed(&node, HistoryPoint::Now).unwrap().end);
    world.clock.add(1000);
    (0..100).for_each(|round| _ = client.run(&format!("SET k {round}")));
    pass(&world, &node, 400);
    assert_eq!(client.text("DBSIZE"), "1");
    drop((client, node));

    let node = world.open();
    pass(&world, &node, 100);
    let commands = "GET k; PTTL brief; HGET big f1999; DBSIZE";
    assert_eq!(read_at(&node, HistoryPoint::Time(NOW + 500), commands), "old 4500 1999 3");
    assert_eq!(read_at(&node, HistoryPoint::Time(NOW + 6000), commands), "99 -2 nil 1");
    assert_eq!(feed(&node, cursor).unwrap().changes.len(), 100);

    // This clock has no boot id, so the node trusts it only an hour after its restart.
    pass(&world, &node, 3000);
    assert_eq!(read_at(&node, HistoryPoint::Time(NOW + 500), "GET k"), "old");
    pass(&world, &node, 700);
    assert_eq!(read_at(&node, HistoryPoint::Time(NOW + 500), commands), "HISTORYGONE");
    assert_eq!(feed(&node, cursor).unwrap_err().first_word(), "HISTORYGONE");
    assert_eq!(read_at(&node, HistoryPoint::Oldest, commands), "99 -2 nil 1");
    assert!(entries(&node) <= 3, "{} versions are left", entries(&node));
}

/// Regression: the cursor stayed at the last change, and left the history together with it.
#[test]
fn a_consumer_of_an_idle_namespace_stays_within_the_history() {
    let world = World::new();
    let node = world.open();
    set_history(&node, "10s");
    let mut cursor = HistoryPoint::Now;
    for _ in 0..10 {
        cursor = HistoryPoint::Position(feed(&node, cursor).unwrap().end);
        pass(&world, &node, 3);
    }
    assert_eq!(read_at(&node, HistoryPoint::Time(NOW), "DBSIZE"), "HISTORYGONE");
}

#[test]
fn a_history_that_was_discarded_does_not_return() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    set_history(&node, "1h");
    client.run("SET k recorded");
    let cursor = HistoryPoint::Position(feed(&node, HistoryPoint::Now).unwrap().end);
    set_history(&node, "0");
    client.run("SET k unrecorded");
    world.clock.add(1);
    set_history(&node, "1h");
    client.run("SET other 1");
    assert_eq!(feed(&node, cursor).unwrap_err().first_word(), "HISTORYGONE");
    assert_eq!(changes(&node, HistoryPoint::Oldest), "other=1");
    assert_eq!(read_at(&node, HistoryPoint::Oldest, "MGET k other"), "[unrecorded nil]");
}

#[test]
fn a_cursor_stays_correct_after_a_power_failure_and_a_clock_that_went_back() {
    let (fs, clock) = (SimFs::new(1), TestClock::at(crate::support::NOW));
    let mut settings = NodeSettings::new("/data");
    (settings.durability, settings.memory_bytes) = (Durability::Buffered, 16 << 20);
    let node = try_open(&settings, &clock, Arc::new(fs.clone())).unwrap();
    set_history(&node, "1h");
    clock.add(5000);
    Client::new(&node).run("SET a delivered");
    let cursor = HistoryPoint::Position(feed(&node, HistoryPoint::Oldest).unwrap().end);

    clock.set(NOW + 1000);
    let node = try_open(&settings, &clock, Arc::new(fs.after_power_loss())).unwrap();
    Client::new(&node).run("SET b later");
    assert_eq!(changes(&node, cursor), "b=later");
    assert_eq!(changes(&node, HistoryPoint::Oldest), "a=delivered b=later");
}

#[test]
fn a_long_pipeline_and_a_long_command_are_recorded_completely() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    set_history(&node, "1h");
    let value = "v".repeat(2000);
    client.run(&(0..3000).map(|key| format!("SET k{key} {value};")).collect::<Vec<_>>().concat());
    let (mut from, mut keys) = (HistoryPoint::Oldest, std::collections::BTreeSet::new());
    while keys.len() < 3000 {
        let page = feed(&node, from).unwrap();
        assert!(!page.changes.is_empty() && page.changes.len() < 1000, "a page is limited in bytes");
        assert!(
            page.changes.into_iter().all(|change| keys.insert(change.key) && change.value.unwrap() == value)
        );
        from = HistoryPoint::Position(page.end);
    }
    let members: Vec<String> = (0..30_000).map(|member| member.to_string()).collect();
    client.run(&format!("SADD set {}", members.join(" ")));
    let filled = HistoryPoint::Position(feed(&node, HistoryPoint::Now).unwrap().end);
    client.run("SUNIONSTORE copy set; SPOP set 29000");
    assert_eq!(changes(&node, filled), "copy= set=");
    assert_eq!(read_at(&node, filled, "SINTERCARD 1 set; EXISTS copy"), "30000 0");
}

/// Regression test: the key had moved to the past, so the sweep took its elements for garbage.
#[test]
fn an_expired_collection_keeps_its_elements_while_the_history_includes_it() {
    let world = World::new();
    let node = world.open();
    set_history(&node, "1h");
    // The floors pass only durable writes.
    node.set_durability(Durability::Synced);
    let members = String::from_iter((0..200).map(|member| format!(" {member}")));
    Client::new(&node).run(&format!("SADD set{members}; EXPIRE set 10"));

    pass(&world, &node, 150);
    // Until a restart, a hot object may still have the key.
    drop(node);

    let node = world.open();
    pass(&world, &node, 150);
    assert!(node.measures().store.past_bytes > 0);
    assert_eq!(node.stats().orphans_purged, 0);
    assert_eq!(Client::new(&node).text("EXISTS set"), "0");
    assert_eq!(read_at(&node, HistoryPoint::Time(NOW + 5000), "SCARD set; SISMEMBER set 7"), "200 1");
}
