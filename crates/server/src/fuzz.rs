//! Fuzz targets for what clients send: any bytes give commands or an error, never a panic, and the
//! result does not depend on how the network splits them; access rules mean the same wherever they
//! are read.
//!
//! `fuzz/` runs them with libFuzzer; a test in this module runs them over their corpora and random
//! changes of these.

use crate::resp::{Batch, Limits, Parser, ProtocolError};
use kvorum_model::Invariant;

/// The words of one command.
pub(crate) type Words = Vec<Vec<u8>>;

/// Limits of an authenticated client.
pub(crate) const OPEN: Limits = Limits { bulk_bytes_max: 512 << 20, authenticated: true };
/// Limits before authentication.
const SHUT: Limits = Limits { bulk_bytes_max: 1 << 20, authenticated: false };

/// A fuzz target: its name, as in `fuzz/`, and its function.
pub type Target = (&'static str, fn(&[u8]));

/// All fuzz targets of this crate: the RESP parser and the ACL rules.
pub const TARGETS: [Target; 2] = [("resp", resp), ("rules", crate::acl::fuzz_rules)];

/// Runs the target of this name.
pub fn run(name: &str, bytes: &[u8]) {
    for (target, run) in TARGETS {
        if target == name {
            run(bytes);
        }
    }
}

/// Checks that parsing the input whole and in chunks gives the same result. The last byte determines the
/// chunk length.
fn resp(bytes: &[u8]) {
    let piece = bytes.last().map_or(1, |&last| usize::from(last % 61) + 1);
    for limits in [OPEN, SHUT] {
        let whole = feed([bytes], limits);
        let pieces = feed(bytes.chunks(piece), limits);
        assert_eq!(whole, pieces, "pieces of {piece} bytes of {}", bytes.escape_ascii());
    }
}

/// Feeds pieces as a connection would: unconsumed bytes stay at the front of the buffer. Returns
/// the commands before the first error.
pub(crate) fn feed<'p>(
    pieces: impl IntoIterator<Item = &'p [u8]>,
    limits: Limits,
) -> (Vec<Words>, Option<ProtocolError>) {
    let mut parser = Parser::default();
    let mut batch = Batch::default();
    let mut buffer = Vec::new();
    let mut commands = Vec::new();

    for piece in pieces {
        buffer.extend_from_slice(piece);
        loop {
            batch.clear();
            let parsed = parser.parse(&mut buffer, limits, &mut batch);

            let mut start = 0;
            for &end in batch.ends() {
                let words = batch.spans().get(start..end).expect_or_default();
                let text = |word: &crate::resp::Span| buffer.get(word.start..word.end).map(<[u8]>::to_vec);
                commands.push(words.iter().map(|word| text(word).unwrap_or_default()).collect());
                start = end;
            }

            buffer.drain(..parsed.consumed);
            if parsed.error.is_some() {
                return (commands, parsed.error);
            }
            if !parsed.more {
                break;
            }
        }
    }
    (commands, None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_testkit::{corpus, fuzz_corpus};

    #[test]
    fn fuzz_targets_pass_on_mutated_corpus_files() {
        for (target, _) in TARGETS {
            fuzz_corpus(target, b"*$-09\r\n\"", |bytes| run(target, bytes));
        }
    }

    #[test]
    fn the_corpus_parses_to_the_expected_commands() {
        let read = |name| feed([&std::fs::read(corpus("resp").join(name)).expect("a file")[..]], OPEN);
        let (pipeline, error) = read("pipeline");
        assert_eq!((pipeline.len(), error), (6, None));
        assert_eq!(pipeline[1], [&b"SET"[..], b"key", b"a value\r\nof two lines"]);
        let (inline, error) = read("inline");
        assert_eq!((inline.len(), error), (3, None));
        assert_eq!(inline[1], [&b"SET"[..], b"a key", b"tab\tquote\"\x01"]);
        let (torn, error) = read("torn");
        assert_eq!((torn.len(), error), (1, None));
        let (before, error) = read("wrong");
        assert_eq!(
            (before.len(), error.map(|error| error.to_string())),
            (1, Some("ERR Protocol error: expected '$', got '+'".into()))
        );
    }
}
