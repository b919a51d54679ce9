//! Fuzz targets for the decoders of peer messages, one per format. Decoders must return errors and never
//! panic. `fuzz/` runs the targets with libFuzzer.

use crate::route;
use bytes::Bytes;
use kvorum_execute::pubsub::wire as pubsub;
use kvorum_replica as shard;
use kvorum_transport as transport;

/// A fuzz target: its name in `fuzz/`, and its function.
pub type Target = (&'static str, fn(&[u8]));

/// All fuzz targets.
pub const TARGETS: [Target; 6] = [
    ("forward_ask", |bytes| {
        _ = route::decode_request(Bytes::copy_from_slice(bytes));
        _ = route::decode_batch(Bytes::copy_from_slice(bytes));
        _ = pubsub::List::decode(Bytes::copy_from_slice(bytes));
        _ = pubsub::decode_message(&Bytes::copy_from_slice(bytes));
    }),
    ("forward_answer", |bytes| _ = route::decode_reply(Bytes::copy_from_slice(bytes))),
    ("frame", |bytes| _ = transport::decode_all(bytes)),
    ("handshake", |bytes| _ = transport::decode_handshake(bytes)),
    ("shard_message", |bytes| {
        let frame = Bytes::copy_from_slice(bytes);
        _ = shard::wire::decode(&frame);
        shard::wire::messages(&frame).flatten().for_each(|message| _ = shard::wire::decode(&message));
    }),
    ("shard_data", |bytes| shard::read_data(&Bytes::copy_from_slice(bytes))),
];

/// Runs the target of this name.
pub fn run(name: &str, bytes: &[u8]) {
    TARGETS.iter().filter(|(target, _)| *target == name).for_each(|(_, run)| run(bytes));
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_testkit::{corpus, fuzz_corpus};

    #[test]
    fn decoders_do_not_panic_on_mutated_corpus_files() {
        for (target, run) in TARGETS {
            fuzz_corpus(target, &[0, 1, 0x7f, 0x80, 0xff], run);
        }
    }

    #[test]
    fn the_corpus_matches_the_current_encodings() {
        let whole = |name| std::fs::read(corpus(name).join("whole")).expect("a file");
        assert_eq!(transport::decode_all(&whole("frame")), Ok(7));
        assert_eq!(transport::decode_handshake(&whole("handshake")), Ok(()));
        for (target, name, bytes) in files() {
            let file = std::fs::read(corpus(target).join(&name)).expect("a file");
            assert!(is_read(target, &name, file.clone().into()), "{target}/{name}");
            assert_eq!(file, bytes, "{target}/{name} is what is written today");
        }
    }

    /// Returns the corpus files of the targets that have one file per message kind.
    fn files() -> Vec<(&'static str, String, Vec<u8>)> {
        [route::corpus(), shard::corpus()].concat()
    }

    fn is_read(target: &str, name: &str, bytes: Bytes) -> bool {
        match target {
            "forward_ask" => route::decode_request(bytes).is_ok(),
            "forward_answer" => route::decode_reply(bytes).is_ok(),
            "shard_message" => shard::wire::decode(&bytes).is_ok(),
            _ => shard::is_read(name, &bytes),
        }
    }

    /// Regenerates the corpus: `cargo test -p kvorum-node write_corpus -- --ignored`.
    #[test]
    #[ignore = "it writes into the repository"]
    fn write_corpus() {
        let whole = transport::corpus().map(|(target, bytes)| (target, "whole".to_owned(), bytes));
        for (target, name, bytes) in whole.into_iter().chain(files()) {
            std::fs::create_dir_all(corpus(target)).unwrap();
            std::fs::write(corpus(target).join(name), bytes).unwrap();
        }
    }
}
