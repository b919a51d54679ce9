use super::super::direct_reads::tests::{TestNode, Words, parse};
use fastrand::Rng;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::Reply;

const ZERO: NamespaceId = NamespaceId::ZERO;

fn run(side: &mut TestNode, lines: &[Words]) -> Vec<Reply> {
    side.run(ZERO, lines, false, true).0
}

#[test]
fn a_key_that_a_buffer_writes_repeatedly_is_stored_once() {
    let mut side = TestNode::new(1);
    let elements = (0..200).map(|at| at.to_string()).collect::<Vec<_>>().join(" ");
    side.call(&format!("RPUSH list {elements}"));
    let mut entries = |line: &str| {
        let before = side.node.inner.store.visible();
        let replies = run(&mut side, &vec![parse(line); 16]);
        assert!(!replies.iter().any(Reply::is_error), "{replies:?}");
        side.node.inner.store.visible() - before
    };
    // One entry for each element, plus the metadata entry.
    assert_eq!(entries("LPUSH list x"), 17);
    assert_eq!(entries("RPOP list"), 17);
    assert_eq!(entries("HSET hash field value"), 1);
    assert_eq!(entries("INCR number"), 1);
}

fn line(dice: &mut Rng) -> Words {
    let key = ["a", "b", "{a}c", "{a}d"][dice.usize(..4)];
    let (other, name) = (["a", "{a}c", "{a}d"][dice.usize(..3)], dice.u32(..200));
    let text = match dice.u32(..48) {
        0..=7 => format!("RPUSH {key} {name} x"),
        8..=11 => format!("LPUSH {key} {name}"),
        12..=15 => format!("RPOP {key}"),
        16..=17 => format!("LPOP {key} 3"),
        18..=24 => format!("HSET {key} {name} x {name} y f z"),
        25..=26 => format!("HDEL {key} {name} f"),
        27..=33 => format!("SADD {key} {name} x {name}"),
        34..=35 => format!("SREM {key} {name} x"),
        36..=39 => format!("ZADD {key} {name} x {name} y"),
        40 => format!("ZPOPMIN {key}"),
        41 => format!("RENAME {key} {other}"),
        42 => format!("COPY {key} {other} REPLACE"),
        43 => format!("DEL {key}"),
        44 => format!("SET {key} {name}"),
        45 => format!("INCR {key}"),
        46 if dice.u32(..8) == 0 => "FLUSHDB".into(),
        _ => format!("TYPE {key}"),
    };
    parse(&text)
}

/// Only a buffer's last write to each key is stored. This must not change the result.
#[test]
fn a_buffer_has_the_same_effect_as_its_commands_run_separately() {
    for seed in 0..24 {
        let mut dice = Rng::with_seed(seed);
        let mut sides = [TestNode::with_packed_limit(seed, 5), TestNode::with_packed_limit(seed, 5)];
        for round in 0..40 {
            let buffer: Vec<Words> = (0..dice.usize(1..24)).map(|_| line(&mut dice)).collect();
            if dice.u32(..8) == 0 {
                sides.iter().for_each(|side| side.node.flush().unwrap());
            }
            let [together, apart] = &mut sides;
            let apart: Vec<Reply> =
                buffer.iter().flat_map(|words| run(apart, std::slice::from_ref(words))).collect();
            assert_eq!(run(together, &buffer), apart, "seed {seed}, round {round}: {buffer:?}");
            let all: Vec<Words> = ["a", "b", "{a}c", "{a}d"].map(|key| parse(&format!("DUMP {key}"))).into();
            let left = sides.each_mut().map(|side| run(side, &all));
            assert_eq!(left[0], left[1], "seed {seed}, round {round}: {buffer:?}");
        }
    }
}
