//! The kind of access, read or write, that commands need to their keys.

use kvorum_model::{Args, CommandSpec, Flags, Run};

/// The bits of a key access mask.
pub(super) const READ: u8 = 1;
pub(super) const WRITE: u8 = 2;

/// Returns the access mask that a command needs for a key with the key flags `words`.
pub(super) fn access(spec: &CommandSpec, args: Args<'_>, words: &[&str]) -> u8 {
    let has = |names: &[&str]| words.iter().any(|word| names.contains(word));
    let (reads, writes) = (has(&["access"]), has(&["insert", "update", "delete"]));
    let bits = (READ * u8::from(reads)) | (WRITE * u8::from(writes));
    if !has(&["variable_flags"]) {
        return bits;
    }
    match spec.name {
        "set" | "setv" if !args.from(3).iter().any(|word| word.eq_ignore_ascii_case(b"GET")) => WRITE,
        "bitfield" if only_reads(args.from(2)) => READ,
        _ => bits,
    }
}

/// Whether these operations of `BITFIELD` write nothing.
fn only_reads(mut operations: &[&[u8]]) -> bool {
    loop {
        operations = match operations {
            [] => return true,
            [word, _, _, rest @ ..] if word.eq_ignore_ascii_case(b"GET") => rest,
            [word, _, rest @ ..] if word.eq_ignore_ascii_case(b"OVERFLOW") => rest,
            _ => return false,
        };
    }
}

/// The access of a command whose only key is argument 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OnlyKey {
    access: u8,
    /// The maximum number of arguments for which `access` is valid. With more, the access depends on the
    /// options.
    words_max: usize,
}

impl OnlyKey {
    /// Returns `None` if the command may have other keys, or none.
    pub(super) fn of(spec: &CommandSpec) -> Option<OnlyKey> {
        let is_only = (spec.first_key, spec.last_key) == (1, 1) && spec.key_specs.is_empty();
        let is_plain =
            matches!(spec.run, Run::Data(_)) && !spec.runs_scripts() && !spec.flags.has(Flags::NO_AUTH);
        if !is_only || !is_plain || spec.key_flags.contains(&"not_key") {
            return None;
        }
        let words_max = match spec.name {
            _ if !spec.key_flags.contains(&"variable_flags") => usize::MAX,
            "set" | "setv" => 3,
            _ => return None,
        };
        Some(OnlyKey { access: access(spec, Args::new(&[]), spec.key_flags), words_max })
    }

    pub(super) fn access(self, args: Args<'_>) -> Option<u8> {
        (args.len() <= self.words_max).then_some(self.access)
    }
}
