//! The options of `SET` and `SETV`.

use super::compare::Comparison;
use super::expiry::Expiration;
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::number;
use crate::spec::Dependence;
use crate::view::Record;

/// The condition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition<'r> {
    Always,
    IfAbsent,
    IfPresent,
    IfVersion(u64),
    IfValue(Comparison, &'r [u8]),
}

/// The options after key and value. Times are validated later: as in Redis, syntax errors take
/// precedence.
#[derive(Debug, Clone, Copy)]
pub(super) struct SetOptions<'r> {
    condition: Condition<'r>,
    expiration: Expiration<'r>,
    pub(super) get: bool,
}

/// The outcome of a `SET`.
pub(super) struct Done {
    /// The former value, if `GET` asked for it.
    pub(super) former: Option<Record>,
    /// Whether the `SET` wrote the value, which it does unless a condition such as `NX` fails.
    pub(super) written: bool,
}

impl<'r> SetOptions<'r> {
    /// Parses the options that follow the key and the value of a `SET`. Conflicting conditions or expiry options are a
    /// syntax error. A time is only stored here, and is validated when the command runs.
    pub(super) fn parse(args: Args<'r>) -> Result<SetOptions<'r>, ErrorReply> {
        let mut options =
            SetOptions { condition: Condition::Always, expiration: Expiration::Unchanged, get: false };
        let mut words = args.from(3).iter().copied();
        while let Some(word) = words.next() {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            if is(b"NX") {
                options.require(Condition::IfAbsent)?;
            } else if is(b"XX") {
                options.require(Condition::IfPresent)?;
            } else if is(b"GET") {
                options.get = true;
            } else if is(b"IFVERSION") {
                let version = words.next().ok_or_else(ErrorReply::syntax)?;
                let version = number::parse_u64(version).ok_or_else(ErrorReply::not_an_integer)?;
                options.require(Condition::IfVersion(version))?;
            } else if let Some(comparison) = Comparison::named(word) {
                let wanted = words.next().ok_or_else(ErrorReply::syntax)?;
                options.require(Condition::IfValue(comparison, wanted))?;
            } else if is(b"KEEPTTL") {
                options.expiration = options.expiration.then(Expiration::Keep)?;
            } else {
                let next = Expiration::from_words(word, &mut words)?;
                options.expiration = options.expiration.then(next)?;
            }
        }

        Ok(options)
    }

    /// Returns whether an option gives the key a new time to live.
    pub(super) fn sets_expiry(&self) -> bool {
        matches!(self.expiration, Expiration::In(..) | Expiration::At(..))
    }

    /// Returns whether any word after the value is one of `names`. Cheaper than parsing, but it also matches
    /// the value of a comparison such as `IFEQ`.
    pub(super) fn mentions(args: Args<'_>, names: &[&str]) -> bool {
        args.from(3).iter().any(|word| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes())))
    }

    /// Sets the condition of a `SET`, or returns a syntax error if it has a different one already. A comparison such as
    /// `IFEQ` may be repeated with another value, and the last one counts. `IFVERSION` may be repeated only with the
    /// same version.
    fn require(&mut self, condition: Condition<'r>) -> Result<(), ErrorReply> {
        let is_compatible = match (self.condition, condition) {
            (Condition::IfValue(former, _), Condition::IfValue(next, _)) => former == next,
            (former, next) => former == Condition::Always || former == next,
        };
        if !is_compatible {
            return Err(ErrorReply::syntax());
        }

        self.condition = condition;
        Ok(())
    }

    /// Returns what the write needs of the key's previous state.
    pub(super) fn dependence(&self) -> Dependence {
        match self.condition {
            _ if self.get || matches!(self.expiration, Expiration::Keep) => Dependence::Contents,
            Condition::Always => Dependence::Nothing,
            Condition::IfVersion(_) => Dependence::Version,
            _ => Dependence::Contents,
        }
    }

    /// Returns the expiry of an unconditional write that does not read the old value: `Some(None)` for no
    /// expiry, or a time after `now_ms`. Returns `None` if the command is not such a write.
    pub(super) fn plain_expiry(&self, now_ms: u64) -> Option<Option<u64>> {
        if self.condition != Condition::Always || self.get {
            return None;
        }

        match self.expiration {
            Expiration::Unchanged => Some(None),
            Expiration::In(..) | Expiration::At(..) => {
                // The error for an invalid time is discarded, so it needs no command name.
                let expires_at = self.expiration.resolve(now_ms, "").ok()?;
                (expires_at > now_ms).then_some(Some(expires_at))
            }
            Expiration::Keep | Expiration::Never => None,
        }
    }

    /// Sets the key in argument 1 to argument 2 if the condition is satisfied. `name` is the command name for
    /// errors about the time to live. Returns whether the value was written and, with `GET`, the former value. A failed
    /// `IFVERSION` is a `CONFLICT` error instead.
    pub(super) fn run(
        &self,
        context: &mut Context<'_, 'r>,
        args: Args<'r>,
        name: &str,
    ) -> Result<Done, Stop> {
        let key = args.at(1);
        let expires_at = match self.expiration {
            Expiration::In(..) | Expiration::At(..) => Some(self.expiration.resolve(context.now_ms(), name)?),
            Expiration::Unchanged | Expiration::Keep | Expiration::Never => None,
        };

        let former = if self.get { context.string(key)? } else { None };
        let keeps_expiry = matches!(self.expiration, Expiration::Keep);
        // A plain `SET` is written without looking the key up.
        if self.condition == Condition::Always && !keeps_expiry {
            context.put(key, args.at(2), expires_at);
            return Ok(Done { former, written: true });
        }

        let existing = context.meta(key)?;
        let is_satisfied = match self.condition {
            Condition::Always => true,
            Condition::IfAbsent => existing.is_none(),
            Condition::IfPresent => existing.is_some(),
            Condition::IfVersion(wanted) => {
                let current = existing.map_or(0, |meta| meta.version);
                if current != wanted {
                    return Err(ErrorReply::conflict(current).into());
                }
                true
            }
            Condition::IfValue(comparison, wanted) => {
                // With `GET`, the value has already been read.
                let read = if self.get { None } else { context.string(key)? };
                let current = former.as_ref().or(read.as_ref());
                comparison.holds(current.map(|record| &record.value[..]), wanted)?
            }
        };

        if is_satisfied {
            let current_expiry = if keeps_expiry { context.expiry(key)?.flatten() } else { None };
            context.put(key, args.at(2), expires_at.or(current_expiry));
        }
        Ok(Done { former, written: is_satisfied })
    }
}
