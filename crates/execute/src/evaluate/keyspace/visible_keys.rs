//! Limits a `SCAN` to the keys that its caller may see.
//!
//! A cursor is a digest of a key. A page must therefore not end at a hidden key, and a cursor that the caller has
//! computed from a guessed name must not show whether that key exists.
//!
//! The caller's rules travel in the command, as `MATCH` options that a later one overrides.

use crate::evaluate::script::guard::{Guards, ScriptGuard};
use crate::session::Request;
use kvorum_catalog::users::USER_BYTES_MAX;
use kvorum_model::{Args, CommandSpec, ErrorReply, Keyspace, Run};
use std::fmt;
use std::sync::Arc;

/// The pattern that announces the rules.
const MARKER: &[u8] = b"kvorum:rules";

/// Returns the words of a `SCAN` with the rules of its caller, or `None` for any other command.
pub(crate) fn scan_with_rules<'r>(
    rules: &'r [u8],
    spec: &CommandSpec,
    args: Args<'r>,
) -> Option<Vec<&'r [u8]>> {
    let Run::Keyspace(Keyspace::Scan) = spec.run else { return None };
    let start = [args.name(), args.at(1), b"MATCH", MARKER, b"MATCH", rules, b"MATCH", b"*"];
    Some([&start, args.from(2)].concat())
}

/// The keys that the caller of a `SCAN` may see. The default is all keys.
#[derive(Default, Clone)]
pub struct VisibleKeys(Option<(Arc<dyn ScriptGuard>, &'static CommandSpec)>);

impl VisibleKeys {
    /// Compiles the caller's ACL rules, which `scan_with_rules` adds to a `SCAN` as the `MATCH` option after `MARKER`.
    /// Without them, all keys are visible.
    pub fn of(guards: &Guards, request: &Request<'_>) -> Result<VisibleKeys, ErrorReply> {
        let rules = match request.args.words() {
            // Any client can send these words, and compiled rules are cached, so their size is limited.
            [_, _, b"MATCH", MARKER, b"MATCH", rules, ..] if rules.len() <= 2 * USER_BYTES_MAX => {
                Some(*rules)
            }
            _ => None,
        };

        let guard = guards.of(rules, request.namespace)?;
        Ok(VisibleKeys(guard.map(|guard| (guard, request.spec))))
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.0.as_ref().is_none_or(|(guard, command)| guard.may_see(command, key))
    }
}

impl fmt::Debug for VisibleKeys {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if self.0.is_some() { "some keys" } else { "all keys" })
    }
}
