//! The names of the keys that transfers write for their own purposes. They are never exported or copied.

use kvorum_model::slot;
use xxhash_rust::xxh3::xxh3_64;

/// The key with the position of a migration in the replication stream.
pub(crate) const MIGRATION_POSITION_KEY: &str = "kvorum-migrate:position";

/// The start of the key with the position of an import in a file of commands.
pub(crate) const POSITION_PREFIX: &str = "kvorum-import:position:";
pub(crate) const BOOKMARK_PREFIX: &str = "kvorum-import:bookmark:";
pub(crate) const PROBE_PREFIX: &str = "kvorum-import:probe:";

/// Returns a key in the slot of `key`, so that `RENAME` copies nothing. The name is the same in every run, so a
/// resumed run replaces what an interrupted one has left.
pub(crate) fn temporary_key(program: &str, key: &[u8]) -> String {
    let wanted = slot(key);
    let tag = (0..u32::MAX)
        .find(|tag| slot(tag.to_string().as_bytes()) == wanted)
        .expect("every slot has a number");
    format!("kvorum-{program}:{{{tag}}}:{:016x}", xxh3_64(key))
}

/// Returns whether a key holds a large collection that is being built.
pub(crate) fn is_temporary_key(key: &[u8]) -> bool {
    key.starts_with(b"kvorum-import:{") || key.starts_with(b"kvorum-rewind:{")
}

pub(crate) fn is_own_key(key: &[u8]) -> bool {
    let prefixes = [MIGRATION_POSITION_KEY, POSITION_PREFIX, BOOKMARK_PREFIX, PROBE_PREFIX];
    is_temporary_key(key) || prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
}
