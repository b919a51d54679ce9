//! Replacing a file on a disk that fails or loses power.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use kvorum_engine::fs::sim::{Fault, Operation, SimFs};
use kvorum_engine::fs::{Fs, replace_file};
use kvorum_engine::{Mutation, mutate};
use std::path::Path;

const SEEDS: u64 = 100;
const FILE: &str = "/etc/users";

/// Returns a disk on which the file durably contains `old`.
fn disk(seed: u64) -> SimFs {
    let fs = SimFs::new(seed);
    fs.create_dir_all(Path::new("/etc")).unwrap();
    let file = fs.create(Path::new(FILE)).unwrap();
    file.write_at(b"old", 0).unwrap();
    file.sync().unwrap();
    ["/", "/etc"].into_iter().for_each(|dir| fs.sync_dir(Path::new(dir)).unwrap());
    fs
}

fn content(fs: &SimFs) -> Vec<u8> {
    let mut buffer = vec![0; 64];
    let length = fs.open(Path::new(FILE), false).unwrap().read_at(&mut buffer, 0).unwrap();
    buffer.truncate(length);
    buffer
}

fn survives_a_power_failure(seed: u64) -> bool {
    let fs = disk(seed);
    replace_file(&fs, Path::new(FILE), b"newer").unwrap();
    content(&fs.after_power_loss()) == b"newer"
}

/// Regression: `ACL SAVE` and `CONFIG REWRITE` did not sync the directory, so the old file could return.
#[test]
fn a_replacement_survives_a_power_failure_only_with_both_syncs() {
    assert!((0..SEEDS).all(survives_a_power_failure));
    for bug in [Mutation::ReplacementFolderNotSynced, Mutation::CurrentNotSynced] {
        mutate(Some(bug));
        let is_caught = !(0..SEEDS).all(survives_a_power_failure);
        mutate(None);
        assert!(is_caught, "{bug:?}");
    }
}

#[test]
fn an_interrupted_replacement_leaves_one_whole_file_and_can_be_repeated() {
    for (seed, step) in (0..SEEDS).flat_map(|seed| (0..8).map(move |step| (seed, step))) {
        let fs = disk(seed);
        fs.off_at(fs.operations() + step);
        let is_done = replace_file(&fs, Path::new(FILE), b"newer").is_ok();
        let fs = fs.after_power_loss();
        let found = content(&fs);
        assert!(found == b"newer" || (found == b"old" && !is_done), "seed {seed}, step {step}: {found:?}");
        replace_file(&fs, Path::new(FILE), b"last").unwrap();
        assert_eq!(content(&fs), b"last");
    }
}

#[test]
fn a_failed_replacement_keeps_the_old_file_and_no_other() {
    for operation in [Operation::Create, Operation::Write, Operation::Sync, Operation::Name] {
        let fs = disk(0);
        fs.inject(Fault::once(operation, "users"));
        assert!(replace_file(&fs, Path::new(FILE), b"newer").is_err(), "{operation:?}");
        assert_eq!((content(&fs), fs.list(Path::new("/etc")).unwrap().len()), (b"old".to_vec(), 1));
    }
}
