use crate::test_store::TestStore;
use fastrand::Rng;
use kvorum_engine::fs::sim::SimFs;
use kvorum_model::{PackedLimits, Reply};

#[test]
fn a_key_that_a_buffer_writes_repeatedly_is_stored_once() {
    let mut side = TestStore::new(1);
    let elements = (0..200).map(|at| at.to_string()).collect::<Vec<_>>().join(" ");
    side.run(&format!("RPUSH list {elements}"));
    let mut entries = |line: &str| {
        let before = side.local.store.visible();
        let replies = side.run_together(&[line; 16]);
        assert!(!replies.iter().any(Reply::is_error), "{replies:?}");
        side.local.store.visible() - before
    };
    // One entry for each element, plus the metadata entry.
    assert_eq!(entries("LPUSH list x"), 17);
    assert_eq!(entries("RPOP list"), 17);
    assert_eq!(entries("HSET hash field value"), 1);
    assert_eq!(entries("INCR number"), 1);
}

fn line(dice: &mut Rng) -> String {
    let key = ["a", "b", "{a}c", "{a}d"][dice.usize(..4)];
    let (other, name) = (["a", "{a}c", "{a}d"][dice.usize(..3)], dice.u32(..200));
    match dice.u32(..48) {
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
    }
}

/// Only a buffer's last write to each key is stored. This must not change the result.
#[test]
fn a_buffer_has_the_same_effect_as_its_commands_run_separately() {
    for seed in 0..24 {
        let mut dice = Rng::with_seed(seed);
        let packed = Some(PackedLimits { elements_max: 5, ..PackedLimits::default() });
        let mut sides =
            [(); 2].map(|()| TestStore::on(SimFs::new(seed), |settings| settings.packed = packed));
        for round in 0..40 {
            let buffer: Vec<String> = (0..dice.usize(1..24)).map(|_| line(&mut dice)).collect();
            if dice.u32(..8) == 0 {
                sides.iter().for_each(|side| side.local.store.flush().unwrap());
            }
            let [together, apart] = &mut sides;
            let apart: Vec<Reply> =
                buffer.iter().flat_map(|words| apart.run_together(std::slice::from_ref(words))).collect();
            assert_eq!(together.run_together(&buffer), apart, "seed {seed}, round {round}: {buffer:?}");
            let all: Vec<String> = ["a", "b", "{a}c", "{a}d"].map(|key| format!("DUMP {key}")).into();
            let left = sides.each_mut().map(|side| side.run_together(&all));
            assert_eq!(left[0], left[1], "seed {seed}, round {round}: {buffer:?}");
        }
    }
}
