//! Rewinds in a namespace that has no room for both the past and the present.

use super::{Action, Reply, Rig, call, texts};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::mpsc;

impl Rig {
    fn limited() -> Rig {
        let mut rig = Rig::with_history();
        rig.run("NAMESPACE SET 2 max-size 10MiB");
        rig
    }

    /// Sets fields, and waits whenever the server has not yet noticed that space is free.
    fn set_fields(&mut self, key: &str, count: u32, seed: &str) {
        for first in (0..count).step_by(10) {
            let pairs = (first..first + 10).flat_map(|field| [field.to_string(), value(seed, field)]);
            let words: Vec<_> = ["HSET".to_owned(), key.to_owned()].into_iter().chain(pairs).collect();
            let (words, start_ms) = (words.iter().map(String::as_str).collect::<Vec<_>>(), self.now_ms());
            while let Reply::Error(error) = self.client.call(&words) {
                assert!(self.now_ms() < start_ms + 30_000, "{error}");
            }
        }
    }

    #[track_caller]
    fn assert_only_hash(&mut self, count: u32, seed: &str) {
        assert_eq!(self.run("KEYS *"), "hash");
        assert_eq!((self.run("HLEN hash"), self.run("TTL hash")), (count.to_string(), "-1".to_owned()));
        assert!((0..count).all(|field| self.run(&format!("HGET hash {field}")) == value(seed, field)));
    }
}

/// Returns 10 KB that do not compress, because the stored size counts if it is the smaller one.
fn value(seed: &str, field: u32) -> String {
    let mut state = BuildHasherDefault::<DefaultHasher>::default().hash_one((seed, field));
    let mut bytes = vec![0; 10_000];
    for byte in &mut bytes {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        *byte = b'0' + (state >> 58) as u8;
    }
    String::from_utf8(bytes).expect("ASCII")
}

/// Regression test: the elements of a deleted collection counted towards `max-size` as long as the history kept them.
#[test]
fn a_deleted_collection_that_fitted_is_restored() {
    let mut rig = Rig::limited();
    rig.set_fields("hash", 650, "a");
    let to = rig.cursor();
    for mistake in ["DEL hash", "SET hash oops"] {
        rig.run(mistake);
        rig.rewind(&format!("--to {to} --yes"), 0, "restored 1 key");
        rig.assert_only_hash(650, "a");
    }
}

/// Regression test: the past value was built beside the present one.
#[test]
fn a_key_that_does_not_fit_twice_is_deleted_first() {
    let mut rig = Rig::limited();
    rig.set_fields("hash", 650, "a");
    let to = rig.cursor();
    rig.set_fields("hash", 800, "b");
    rig.rewind(&format!("--to {to} --yes"), 0, "first to make room");
    rig.assert_only_hash(650, "a");
}

/// Regression test: keys were restored in the order of their changes, before later ones had been deleted.
#[test]
fn keys_that_free_space_are_rewound_before_those_that_need_it() {
    let mut rig = Rig::limited();
    rig.set_fields("hash", 650, "a");
    let to = rig.cursor();
    rig.run("DEL hash");
    rig.set_fields("junk", 800, "b");
    let printed =
        rig.rewind(&format!("--to {to} --key hash --key junk --yes"), 0, "restored 1 key and deleted 1\n");
    assert!(!printed.contains("make room"), "{printed}");
    rig.assert_only_hash(650, "a");
}

/// Regression test: the temporary key of a failed rewind stayed, and kept the namespace full.
#[test]
fn a_past_value_that_cannot_fit_changes_nothing() {
    let mut rig = Rig::limited();
    rig.set_fields("hash", 650, "a");
    let to = rig.cursor();
    rig.run("NAMESPACE SET 2 max-size 4MiB; DEL hash");
    rig.set_fields("hash", 10, "b");
    rig.rewind(&format!("--to {to} --yes"), 1, "raise max-size");
    rig.assert_only_hash(10, "b");
}

/// Regression test: the temporary key of a killed rewind stayed for ever.
#[test]
fn a_temporary_key_expires_and_is_built_again_if_it_has() {
    let mut rig = Rig::with_history();
    let (contents, to) = (rig.fill(), rig.cursor());
    rig.run("DEL list2500");
    let (found, lifetime) = mpsc::channel();
    rig.intercept_once("WATCH kvorum-rewind:", move |client| {
        let temporary = texts(call(client, "KEYS kvorum-rewind:*")).remove(0);
        found.send(call(client, &format!("TTL {temporary}"))).expect("a waiting test");
        (call(client, &format!("DEL {temporary}")), Action::Forward).1
    });
    rig.rewind(&format!("--to {to} --yes"), 0, "restored 1 key");
    assert!(matches!(lifetime.recv().expect("a time to live"), Reply::Integer(1..=600)));
    assert_eq!(rig.contents(), contents);
}
