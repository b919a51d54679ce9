//! The state of `CLIENT TRACKING`: which reads count as cached, and who receives the invalidations.

use crate::shared::Shared;
use bytes::Bytes;
use kvorum_model::{
    Code, CommandSpec, ErrorReply, Flags, Invariant, Publication, Reply, Run, SessionCommand, parse_i64,
};
use kvorum_node::Request;
use std::sync::Arc;

/// The maximum number of key prefixes that one connection may register with `CLIENT TRACKING`.
const PREFIXES_MAX: usize = 1_000;

/// The tracking mode of a connection; tracking ends on drop.
pub(crate) struct Tracking {
    pub(super) shared: Arc<Shared>,
    pub(super) id: u64,
    pub(super) redirect: Option<Arc<crate::clients::Client>>,
    pub(super) choice: CachingMode,
    /// Whether `CLIENT CACHING` has reversed the default of `OPTIN` or `OPTOUT` for the next command or
    /// transaction.
    pub(super) has_override: bool,
    pub(super) no_loop: bool,
    /// The keys that the client is currently reading and will cache. They are recorded only if its
    /// invalidations are redirected to another connection, because otherwise an invalidation always follows
    /// the reply.
    pub(super) reading: Vec<Bytes>,
    /// The key prefixes in broadcast mode (`BCAST`), or `None` in other modes.
    pub(super) prefixes: Option<Vec<Bytes>>,
}

/// Which reads a client caches: all of them, or those selected with `CLIENT CACHING` in the modes `OPTIN` and
/// `OPTOUT`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CachingMode {
    All,
    OptIn,
    OptOut,
}

impl Tracking {
    /// Whether the keys that the client reads now have to be registered.
    pub(super) fn registers_reads(&self) -> bool {
        match self.choice {
            CachingMode::All => self.prefixes.is_none(),
            CachingMode::OptIn => self.has_override,
            CachingMode::OptOut => !self.has_override,
        }
    }
}

impl Drop for Tracking {
    fn drop(&mut self) {
        self.shared.tracking_table.end(&self.shared.node, self.id);
    }
}

/// The options of `CLIENT TRACKING`.
#[derive(Default)]
pub(super) struct Options {
    pub(super) redirect: Option<i64>,
    pub(super) prefixes: Vec<Bytes>,
    pub(super) broadcast: bool,
    pub(super) opt_in: bool,
    pub(super) opt_out: bool,
    pub(super) no_loop: bool,
}

impl Options {
    /// Parses the words that follow `CLIENT TRACKING ON` or `OFF`. Their combination is checked separately.
    pub(super) fn parse(words: &[&[u8]]) -> Result<Options, ErrorReply> {
        let mut options = Options::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            if is("REDIRECT") {
                if options.redirect.is_some() {
                    return Err(ErrorReply::new("ERR A client can only redirect to a single other client"));
                }
                let id = words.next().ok_or_else(ErrorReply::syntax)?;
                options.redirect = Some(parse_i64(id).ok_or_else(ErrorReply::not_an_integer)?);
            } else if is("PREFIX") {
                let prefix = words.next().ok_or_else(ErrorReply::syntax)?;
                options.prefixes.push(Bytes::copy_from_slice(prefix));
            } else if is("BCAST") {
                options.broadcast = true;
            } else if is("OPTIN") {
                options.opt_in = true;
            } else if is("OPTOUT") {
                options.opt_out = true;
            } else if is("NOLOOP") {
                options.no_loop = true;
            } else {
                return Err(ErrorReply::syntax());
            }
        }
        Ok(options)
    }

    /// Refuses invalid combinations of options, and options that contradict the present mode.
    pub(super) fn check(&self, current: Option<&Tracking>) -> Result<(), ErrorReply> {
        let refuse = |text: &'static str| Err(ErrorReply::new(text));
        if !self.broadcast && !self.prefixes.is_empty() {
            return refuse("ERR PREFIX option requires BCAST mode to be enabled");
        }
        if current.is_some_and(|current| current.prefixes.is_some() != self.broadcast) {
            return refuse(
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode.",
            );
        }
        if self.broadcast && (self.opt_in || self.opt_out) {
            return refuse("ERR OPTIN and OPTOUT are not compatible with BCAST");
        }
        if self.opt_in && self.opt_out {
            return refuse("ERR You can't specify both OPTIN mode and OPTOUT mode");
        }

        let choice = current.map_or(CachingMode::All, |current| current.choice);
        if self.opt_in && choice == CachingMode::OptOut || self.opt_out && choice == CachingMode::OptIn {
            return refuse(
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.",
            );
        }

        let existing = current.and_then(|current| current.prefixes.as_deref()).unwrap_or_default();
        if existing.len() + self.prefixes.len() > PREFIXES_MAX {
            return Err(ErrorReply::new(format!(
                "ERR a connection can have at most {PREFIXES_MAX} prefixes"
            )));
        }

        for (index, prefix) in self.prefixes.iter().enumerate() {
            let overlaps = |other: &&Bytes| prefix.starts_with(other) || other.starts_with(prefix);
            let others = self.prefixes.get(index + 1..).expect_or_default();
            let (which, other) = if let Some(other) = existing.iter().find(overlaps) {
                ("an existing", other)
            } else if let Some(other) = others.iter().find(overlaps) {
                ("another provided", other)
            } else {
                continue;
            };

            let prefix = prefix.escape_ascii();
            let other = other.escape_ascii();
            return Err(ErrorReply::new(format!(
                "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not overlap."
            )));
        }
        Ok(())
    }
}

/// Returns the invalidations of client-side caches that the replies themselves do not carry: for writes with
/// an unknown outcome, for repeated requests with an idempotency key, and for commands that delete all keys.
pub(crate) fn invalidations(
    shared: &Shared,
    requests: &[Request<'_>],
    replies: &[Reply],
    has_client_request_id: bool,
) -> Vec<Publication> {
    // The `EXEC` of a forwarded block has the error of the whole block.
    let may_write =
        |spec: &CommandSpec| spec.is_write() || matches!(spec.run, Run::Session(SessionCommand::Exec));

    let mut invalidations = Vec::new();
    for (request, reply) in requests.iter().zip(replies).filter(|(request, _)| may_write(request.spec)) {
        let is_unknown =
            reply.error().is_some_and(|error| matches!(error.code(), Code::Unknown | Code::Unavailable));
        let is_flush = request.spec.flags.has(Flags::FLUSHES) && !reply.is_error();
        if is_unknown || is_flush {
            // This message invalidates all keys, so no other is needed.
            return vec![Publication::any_written()];
        }

        // The reply may be the stored one of an earlier attempt, which carries no invalidations.
        if has_client_request_id {
            let name = shared.name_of(request.namespace);
            let keys = request.spec.keys_of(request.args);
            invalidations.extend(keys.map(|key| Publication::written(key, &name)));
        }
    }
    invalidations
}
