//! The kind of access, read or write, that commands need to their keys.

use kvorum_model::{Args, CommandSpec, Flags, Run};

/// The bits of a key access mask.
pub(super) const READ: u8 = 1;
pub(super) const WRITE: u8 = 2;

/// Returns the mask of `READ` and `WRITE` that a command needs for a key with these flags from its key specification.
/// For some commands the options in `args` determine the flags instead.
pub(super) fn access(spec: &CommandSpec, args: Args<'_>, key_flags: &[&str]) -> u8 {
    let key_flags = spec.key_access.map_or(key_flags, |access| access(args));
    let has = |names: &[&str]| key_flags.iter().any(|flag| names.contains(flag));
    let reads = has(&["access"]);
    let writes = has(&["insert", "update", "delete"]);
    (READ * u8::from(reads)) | (WRITE * u8::from(writes))
}

/// The key permissions (read, write or both) that a command needs if its only key is argument 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OnlyKey {
    access: u8,
    /// The maximum number of arguments for which the precomputed key permissions are valid. With more, the
    /// required permissions depend on the command's options.
    words_max: usize,
}

impl OnlyKey {
    /// Precomputes the permissions that a command needs on its only key. Returns `None` if the command may
    /// have other keys, or none.
    pub(super) fn of(spec: &CommandSpec) -> Option<OnlyKey> {
        let has_only_first_key = (spec.first_key, spec.last_key) == (1, 1) && spec.key_specs.is_empty();
        let is_plain =
            matches!(spec.run, Run::Data(_)) && !spec.runs_scripts() && !spec.flags.has(Flags::NO_AUTH);
        if !has_only_first_key || !is_plain || spec.key_flags.contains(&"not_key") {
            return None;
        }

        // If options can change the needed access, the precomputed one holds only for a call without options.
        let words_max = spec.key_access.map_or(usize::MAX, |_| spec.arity.unsigned_abs() as usize);
        Some(OnlyKey { access: access(spec, Args::new(&[]), spec.key_flags), words_max })
    }

    /// Returns the precomputed access mask, or `None` if `args` has options that may change it.
    pub(super) fn access(self, args: Args<'_>) -> Option<u8> {
        (args.len() <= self.words_max).then_some(self.access)
    }
}
