use super::*;
use crate::execute::{StringEncoding, standalone::execute_by};
use crate::node::{Node, NodeParts};
use crate::settings::NodeSettings;
use fastrand::Rng;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_catalog::testing::TestClock;
use kvorum_engine::Parts;
use kvorum_engine::fs::sim::SimFs;
use kvorum_model::{Args, EventClasses, PackedLimits, Reply, resolve_forwarded};
use std::sync::Arc;

pub(crate) const NOW: u64 = 1_780_000_000_000;

pub(crate) type Words = Vec<Vec<u8>>;

/// A node on a simulated disk, and a connection to it.
pub(crate) struct TestNode {
    pub(crate) node: Node,
    pub(crate) session: Session,
    fs: SimFs,
    pub(crate) clock: Arc<TestClock>,
}

impl TestNode {
    pub(crate) fn new(seed: u64) -> TestNode {
        TestNode::with(seed, PackedLimits::default())
    }

    /// Creates a node that stores the elements of a collection as separate entries once there are more than
    /// `elements_max` of them.
    pub(crate) fn with_packed_limit(seed: u64, elements_max: usize) -> TestNode {
        TestNode::with(seed, PackedLimits { elements_max, ..PackedLimits::default() })
    }

    fn with(seed: u64, packed: PackedLimits) -> TestNode {
        let (fs, clock) = (SimFs::new(seed), TestClock::at(NOW));
        let mut settings = NodeSettings::new("/data");
        settings.memory_bytes = 8 << 20;
        settings.durability = Durability::Written;
        settings.packed = Some(packed);
        let storage = Parts::new(Arc::new(fs.clone()), Arc::clone(&clock) as _);
        let parts = NodeParts { storage, seed: 1, background_threads: false };
        TestNode { node: Node::open_with(settings, parts).unwrap(), session: Session::new(), fs, clock }
    }

    /// Executes a buffer. Returns the replies, and whether any of them depended on a commit that was not yet
    /// durable. Waits for such commits if `waits` is set.
    pub(crate) fn run(
        &mut self,
        namespace: NamespaceId,
        buffer: &[Words],
        is_direct: bool,
        waits: bool,
    ) -> (Vec<Reply>, bool) {
        let words: Vec<Vec<&[u8]>> =
            buffer.iter().map(|words| words.iter().map(Vec::as_slice).collect()).collect();
        let requests: Vec<_> = words.iter().map(|words| request(namespace, words)).collect();
        let (mut replies, mut is_open) = (Vec::new(), false);
        while replies.len() < requests.len() {
            let guard = self.node.inner.standalone().unwrap();
            let rest = &requests[replies.len()..];
            let progress =
                execute_by(&self.node.inner.local, &mut self.session, rest, &mut replies, &guard, is_direct);
            is_open |= progress.commit.is_some();
            if let Some(commit) = progress.commit.filter(|_| waits) {
                commit.wait().unwrap();
            }
            if let Some(prefetch) = progress.blocked {
                self.session.resume(prefetch.run());
            }
        }
        (replies, is_open)
    }

    pub(crate) fn call(&mut self, text: &str) -> Reply {
        self.run(NamespaceId::ZERO, &[parse(text)], false, false).0.remove(0)
    }

    /// Runs the requests through the direct read path. Returns how many it served, the sequence that their
    /// replies depend on, and the durability that this sequence must reach.
    fn answer(&self, namespace: NamespaceId, lines: &[&str]) -> (usize, Sequence, Durability) {
        let words: Vec<Words> = lines.iter().map(|line| parse(line)).collect();
        let words: Vec<Vec<&[u8]>> =
            words.iter().map(|words| words.iter().map(Vec::as_slice).collect()).collect();
        let requests: Vec<_> = words.iter().map(|words| request(namespace, words)).collect();
        let (mut replies, guard) = (Vec::new(), self.node.inner.standalone().unwrap());
        let mut capacity = 1 << 20;
        let answered =
            answer(&self.node.inner.local, &self.session, &requests, &mut replies, &guard, &mut capacity);
        assert_eq!(replies.len(), answered.0);
        answered
    }
}

pub(crate) fn parse(text: &str) -> Words {
    text.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

pub(crate) fn request<'a>(namespace: NamespaceId, words: &'a [&'a [u8]]) -> Request<'a> {
    let args = Args::new(words);
    Request { namespace, spec: resolve_forwarded(args).unwrap(), args }
}

#[test]
fn direct_reads_stop_at_the_first_request_that_needs_the_general_path() {
    let mut side = TestNode::new(1);
    for line in ["SET a 1", "SET b 2", "SET late 3 PX 5", "RPUSH list x", "DEL b"] {
        side.call(line);
    }
    let (zero, one) = (NamespaceId::ZERO, NamespaceId::numbered(1).unwrap());
    let count = |side: &TestNode, lines: &[&str]| side.answer(zero, lines).0;
    assert_eq!(count(&side, &["GET a", "get b", "GET absent", "GET late"]), 4);
    assert_eq!(count(&side, &["GET a", "GET list", "GET a"]), 1, "the list is an error");
    assert_eq!(count(&side, &["GET a", "GETV a", "GET a"]), 1);
    assert_eq!(count(&side, &["SET a 2", "GET a"]), 0);
    assert_eq!(side.answer(one, &["GET a"]).0, 1, "never written to");
    assert_eq!(side.answer(NamespaceId::ENTITY, &["GET a"]).0, 0, "an available namespace");
    side.clock.set(NOW + 6);
    assert_eq!(count(&side, &["GET a", "GET late", "GET a"]), 1, "that it expired must be noted");
    // With `Km` notifications enabled, key misses must be published, so the direct read path serves no
    // request.
    side.node.inner.pubsub.describe(zero, "0", EventClasses::parse("Km").unwrap());
    assert_eq!(count(&side, &["GET a"]), 0);
}

#[test]
fn replies_depend_on_the_newest_write_that_they_read() {
    let mut side = TestNode::new(2);
    let mut written = vec![];
    for line in ["SET a 1", "SET b 2", "DEL a"] {
        side.call(line);
        written.push(side.node.inner.store.visible());
    }
    let dependencies = |side: &TestNode, lines: &[&str]| side.answer(NamespaceId::ZERO, lines);
    assert_eq!(dependencies(&side, &["GET b"]), (1, written[1], Durability::Written));
    assert_eq!(
        dependencies(&side, &["GET b", "GET a"]),
        (2, written[2], Durability::Written),
        "a tombstone is a write"
    );
    side.session.consistency.durability = Some(Durability::Synced);
    assert_eq!(dependencies(&side, &["GET b"]), (1, written[1], Durability::Synced));
}

fn line(dice: &mut Rng) -> Words {
    let key = ["a", "b", "c", "d", "{a}e", ""][dice.usize(..6)];
    let value = "v".repeat([0, 1, 7, 100, 2_000, 9_000][dice.usize(..6)]);
    let text = match dice.u32(..24) {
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
    };
    parse(&text)
}

#[test]
fn direct_reads_return_the_same_replies_as_the_general_path() {
    assert_paths_agree(0..48, line);
}

/// Checks that the direct and the general path return the same replies, wait for commits in the same cases
/// and leave the same data, for random pipelines on keys that are in memory, on disk or expiring.
pub(crate) fn assert_paths_agree(seeds: std::ops::Range<u64>, line: fn(&mut Rng) -> Words) {
    for seed in seeds {
        let mut dice = Rng::with_seed(seed);
        let mut sides = [TestNode::new(seed), TestNode::new(seed)];
        let spaces = [NamespaceId::ZERO, NamespaceId::numbered(1).unwrap(), NamespaceId::ENTITY];
        let has_cold_reads = seed % 3 == 0;
        for round in 0..40 {
            let namespace = spaces[if dice.u32(..8) == 0 { dice.usize(..3) } else { 0 }];
            let buffer: Vec<Words> = (0..dice.usize(1..20)).map(|_| line(&mut dice)).collect();
            let waits = dice.bool();
            let durability = [None, Some(Durability::Buffered), Some(Durability::Synced)][dice.usize(..3)];
            let (passes, is_flushed) = (dice.u64(..30), dice.u32(..8) == 0);
            let [direct, usual] = sides.each_mut().map(|side| {
                side.clock.set(side.node.now_ms() + passes);
                side.session.consistency.durability = durability;
                if is_flushed {
                    side.node.flush().unwrap();
                }
                side.fs.set_cold_reads(u64::from(has_cold_reads) * 2);
                side
            });
            let direct = direct.run(namespace, &buffer, true, waits);
            let usual = usual.run(namespace, &buffer, false, waits);
            assert_eq!(direct, usual, "seed {seed}, round {round}: {buffer:?}");
        }
        let all = ["a", "b", "c", "d", "{a}e", ""];
        let all: Vec<Words> =
            all.iter().flat_map(|key| ["DUMP", "PTTL"].map(|name| parse(&format!("{name} {key}")))).collect();
        let left = sides.each_mut().map(|side| side.run(NamespaceId::ZERO, &all, false, true).0);
        assert_eq!(left[0], left[1], "seed {seed}");
    }
}

/// A request that the direct path cannot serve leaves no bytes in the caller's buffer.
#[test]
fn strings_are_serialized_with_the_framing_of_the_protocol() {
    let mut side = TestNode::new(3);
    for line in ["SET a 1", "SET b 22", "SET late 3 PX 5", "RPUSH list x"] {
        side.call(line);
    }
    let form =
        StringEncoding { begin: |out, bytes| out.extend(bytes.to_string().bytes()), end: b";", none: b"-" };
    let mut read = |lines: &[&str]| {
        let words: Vec<Words> = lines.iter().map(|line| parse(line)).collect();
        let words: Vec<Vec<&[u8]>> =
            words.iter().map(|words| words.iter().map(Vec::as_slice).collect()).collect();
        let requests: Vec<_> = words.iter().map(|words| request(NamespaceId::ZERO, words)).collect();
        let mut buffer = b"<".to_vec();
        let read = side.node.read_strings(&mut side.session, &requests, &mut buffer, &form);
        (read.answered, read.found, read.commit.is_some(), String::from_utf8(buffer).unwrap())
    };
    // The second round is served from hot rows.
    for _ in 0..2 {
        assert_eq!(read(&["GET a", "GET none", "GET b", "GET a"]), (4, 3, true, "<11;-222;11;".to_owned()));
        assert_eq!(read(&["GET b", "GET list", "GET a"]), (1, 1, true, "<222;".to_owned()));
    }
    assert_eq!(read(&["SET a 2"]), (0, 0, false, "<".to_owned()));
    side.clock.set(NOW + 6);
    let mut buffer = Vec::new();
    let words: &[&[u8]] = &[b"GET", b"late"];
    let late = [request(NamespaceId::ZERO, words)];
    assert_eq!(side.node.read_strings(&mut side.session, &late, &mut buffer, &form).answered, 0);
    assert!(buffer.is_empty(), "that it expired must be noted");
}
