//! Helpers for the tests of several crates.
#![forbid(unsafe_code)]

mod sizes;
mod waiting;

pub use sizes::{sampled, sized};
pub use waiting::{until, until_async, until_some};

use fastrand::Rng;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// Returns the seeds of a randomized test: the one in `SEED`, or else as many as `SEEDS` or `default` says.
pub fn seeds(default: u64) -> Range<u64> {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    number("SEED").map_or_else(|| 0..number("SEEDS").unwrap_or(default), |seed| seed..seed + 1)
}

/// Copies a directory with all that it contains.
pub fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let target = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy_directory(&path, &target);
        } else {
            std::fs::copy(&path, target).expect("a copy");
        }
    }
}

/// Encodes a command in the Redis protocol.
pub fn encode_command(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        [format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"]
            .iter()
            .for_each(|part| bytes.extend_from_slice(part));
    }
    bytes
}

/// Returns the directory with the inputs of a fuzz target.
pub fn corpus(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(target)
}

/// Runs a fuzz target on each file of its corpus, and on a random mutation of it for each seed. `special` holds
/// bytes that have a meaning in the format.
pub fn fuzz_corpus(target: &str, special: &[u8], run: impl Fn(&[u8])) {
    let files = Vec::from_iter(std::fs::read_dir(corpus(target)).expect("a corpus"));
    assert!(!files.is_empty(), "{target} has no corpus");
    for file in files {
        let bytes = std::fs::read(file.expect("a name").path()).expect("a file");
        run(&bytes);
        seeds(1000).for_each(|seed| run(&mutated(bytes.clone(), special, &mut Rng::with_seed(seed))));
    }
}

fn mutated(mut bytes: Vec<u8>, special: &[u8], rng: &mut Rng) -> Vec<u8> {
    for _ in 0..rng.u8(1..5) {
        let at = rng.usize(..=bytes.len());
        match rng.u8(..5) {
            0 => bytes.truncate(at),
            1 => bytes.extend_from_within(at..),
            2 if at < bytes.len() => bytes[at] = special[rng.usize(..special.len())],
            _ if at < bytes.len() => bytes[at] ^= 1 << rng.u8(..8),
            _ => bytes.push(rng.u8(..)),
        }
    }
    bytes
}
