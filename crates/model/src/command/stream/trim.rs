//! The options of `XADD` and `XTRIM`, and how streams are trimmed.

use super::entries::{EntrySelection, Stream};
use super::id::{NewId, StreamId};
use super::references::Policy;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::number::integer;
use std::ops::ControlFlow;

/// The default maximum number of entries in one listpack node of a Redis stream.
pub(super) const NODE_ENTRIES: u64 = 100;

/// The number of entries that approximate trimming (`~`) removes at once. Redis removes whole listpack nodes,
/// which hold slightly fewer than their maximum number of entries once they reach 4 KiB. A stream should not
/// retain more entries here than in Redis.
pub(super) const REMOVED_AT_ONCE: u64 = 96;

/// The maximum number of entries that approximate trimming (`~`) removes if there is no `LIMIT`.
const LIMIT: u64 = 100 * NODE_ENTRIES;

/// The entries to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TrimStrategy {
    /// Keep the last `n` entries of the stream (`MAXLEN`).
    Last(u64),
    /// Keep the stream entries with this id or a higher one (`MINID`).
    From(StreamId),
}

/// How a stream is trimmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Trim {
    kept: TrimStrategy,
    is_approximate: bool,
    /// How many entries are removed at most; 0: without limit.
    limit: u64,
    policy: Policy,
}

/// The options of `XADD` or `XTRIM`.
#[derive(Debug, Default)]
pub(super) struct Options {
    pub(super) trim: Option<Trim>,
    /// Whether `XADD` must not create a missing stream (`NOMKSTREAM`).
    pub(super) only_present: bool,
    pub(super) id: Option<NewId>,
}

/// Parses the options of `XTRIM`, or of `XADD` if `is_add` is set, and returns them with the remaining words. The
/// options of `XADD` end with the id, which is the first word that is not an option.
pub(super) fn options<'w>(
    mut words: &'w [&'w [u8]],
    is_add: bool,
) -> Result<(Options, &'w [&'w [u8]]), ErrorReply> {
    let mut options = Options::default();
    let mut limit = None;
    let mut policy = None;

    while let Some((word, rest)) = words.split_first() {
        words = rest;
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        if (is("MAXLEN") || is("MINID")) && !rest.is_empty() {
            if options.trim.is_some() {
                let text = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible";
                return Err(ErrorReply::new(text));
            }
            let (trim, rest) = threshold(rest, is("MAXLEN"))?;
            options.trim = Some(trim);
            words = rest;
        } else if is("LIMIT")
            && let Some((number, rest)) = rest.split_first()
        {
            limit = Some(at_least_zero(number, "ERR The LIMIT argument must be >= 0.")?);
            words = rest;
        } else if policy.is_none()
            && let Some(named) = Policy::named(word)
        {
            policy = Some(named);
        } else if is_add && is("NOMKSTREAM") {
            options.only_present = true;
        } else if is_add {
            options.id = Some(NewId::parse(word)?);
            break;
        } else {
            return Err(ErrorReply::syntax());
        }
    }

    check_and_set_limit(&mut options, limit, is_add)?;
    if let (Some(trim), Some(policy)) = (&mut options.trim, policy) {
        trim.policy = policy;
    }
    Ok((options, words))
}

/// Parses the `[= | ~] threshold` after `MAXLEN` (if `is_length`) or `MINID`, and returns the trim with the remaining
/// words. Approximate trimming (`~`) gets the default limit on removed entries, and exact trimming none, which is
/// written as 0.
fn threshold<'w>(words: &'w [&'w [u8]], is_length: bool) -> Result<(Trim, &'w [&'w [u8]]), ErrorReply> {
    let (is_approximate, words) = match words {
        [b"~", rest @ ..] if !rest.is_empty() => (true, rest),
        [b"=", rest @ ..] if !rest.is_empty() => (false, rest),
        _ => (false, words),
    };

    let (word, rest) = words.split_first().ok_or_else(ErrorReply::syntax)?;
    let kept = if is_length {
        TrimStrategy::Last(at_least_zero(word, "ERR The MAXLEN argument must be >= 0.")?)
    } else {
        TrimStrategy::From(StreamId::parse(word, 0)?)
    };

    let limit = if is_approximate { LIMIT } else { 0 };
    Ok((Trim { kept, is_approximate, limit, policy: Policy::KeepRef }, rest))
}

fn at_least_zero(word: &[u8], error: &'static str) -> Result<u64, ErrorReply> {
    u64::try_from(integer(word)?).map_err(|_| ErrorReply::new(error))
}

/// Checks that `XTRIM` has a trimming strategy and that `LIMIT` comes only with `~`, and stores the limit in `options`.
/// `is_add` is set for `XADD`.
fn check_and_set_limit(options: &mut Options, limit: Option<u64>, is_add: bool) -> Result<(), ErrorReply> {
    let error = match (&mut options.trim, limit) {
        (None, Some(1..)) => "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
        (None, _) if !is_add => "ERR syntax error, XTRIM must be called with a trimming strategy",
        (Some(Trim { is_approximate: false, .. }) | None, Some(_)) => {
            "ERR syntax error, LIMIT cannot be used without the special ~ option"
        }
        (Some(trim), Some(limit)) => {
            trim.limit = limit;
            return Ok(());
        }
        (_, None) => return Ok(()),
    };
    Err(ErrorReply::new(error))
}

impl Trim {
    /// Removes entries from the start of a stream. Returns how many. Approximate trimming (`~`) with the default policy
    /// removes only multiples of `REMOVED_AT_ONCE`, unless it empties the stream. With `ACKED`, entries that a group
    /// still needs stay.
    pub(super) fn apply<'r>(
        self,
        context: &mut Context<'_, 'r>,
        stream: &mut Stream<'r>,
    ) -> Result<u64, Stop> {
        let length = stream.state.length;
        let excess = match self.kept {
            TrimStrategy::Last(kept) => length.saturating_sub(kept),
            TrimStrategy::From(first) => self.count_below(context, stream, first)?,
        };
        let removed = match self.policy {
            Policy::KeepRef if self.is_approximate => self.whole_nodes(excess, length),
            _ => self.limited(excess),
        };

        match self.policy {
            _ if removed == 0 => {}
            Policy::KeepRef => stream.remove_first(context, removed)?,
            Policy::DelRef => stream.remove_first_with_references(context, removed)?,
            // `removed` is only an upper bound here, so the actual number is returned.
            Policy::Acked => {
                let last = match self.kept {
                    TrimStrategy::Last(_) => StreamId::MAX,
                    TrimStrategy::From(first) => first.previous().unwrap_or(StreamId::ZERO),
                };
                return stream.remove_acknowledged(context, last, removed);
            }
        }
        Ok(removed)
    }

    fn limited(self, excess: u64) -> u64 {
        if self.limit == 0 { excess } else { excess.min(self.limit) }
    }

    /// Counts the stream entries with ids below `first`, for `MINID`. A scan stops at the limit of the trim, if it has
    /// one.
    fn count_below<'r>(
        self,
        context: &Context<'_, 'r>,
        stream: &Stream<'r>,
        first: StreamId,
    ) -> Result<u64, Stop> {
        if first > stream.state.last_id {
            return Ok(stream.state.length);
        }
        let Some(last) = first.previous() else { return Ok(0) };

        let limit =
            if self.limit == 0 { usize::MAX } else { usize::try_from(self.limit).unwrap_or(usize::MAX) };
        let wanted = EntrySelection { last, ..EntrySelection::from(StreamId::ZERO).limit(limit) };
        let mut count = 0;
        stream.entries(context, wanted, |_, _| {
            count += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(count)
    }

    /// Returns how many of the first `excess` entries are removed if, as in Redis, only whole listpack nodes
    /// may be removed.
    fn whole_nodes(self, excess: u64, length: u64) -> u64 {
        let allowed = self.limited(excess);
        if allowed == length { length } else { allowed - allowed % REMOVED_AT_ONCE }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str, is_add: bool) -> String {
        let words: Vec<&[u8]> = line.split_terminator(' ').map(str::as_bytes).collect();
        match options(&words, is_add) {
            Err(error) => error.text().strip_prefix("ERR ").unwrap().to_owned(),
            Ok((Options { trim, only_present, id }, rest)) => {
                let trim = trim.map(|trim| (trim.kept, trim.is_approximate, trim.limit));
                format!("{trim:?} {only_present} {id:?} {}", rest.len())
            }
        }
    }

    /// Regression test: approximate trimming kept too many entries. Of 320 job events it retained 120,
    /// whereas Redis retains fewer than half as many.
    #[test]
    fn an_approximate_length_leaves_no_more_than_nodes_of_4_kib_do() {
        let trim = Trim {
            kept: TrimStrategy::Last(20),
            is_approximate: true,
            limit: LIMIT,
            policy: Policy::KeepRef,
        };
        let length = (1..=319).fold(0, |length: u64, _| {
            let length = length + 1;
            length - trim.whole_nodes(length.saturating_sub(20), length)
        });
        assert!((20..=45).contains(&length), "{length}");
        assert_eq!(trim.whole_nodes(5, 5), 5, "all of them are a whole node, too");
    }

    #[test]
    fn errors_are_those_of_redis() {
        let both = "syntax error, MAXLEN and MINID options at the same time are not compatible";
        let no_tilde = "syntax error, LIMIT cannot be used without the special ~ option";
        let no_strategy = "syntax error, LIMIT cannot be used without specifying a trimming strategy";
        for (line, is_add, error) in [
            ("MAXLEN 5 MINID 5", false, both),
            ("MAXLEN -1", false, "The MAXLEN argument must be >= 0."),
            ("MAXLEN x", false, "value is not an integer or out of range"),
            ("MAXLEN ~", false, "value is not an integer or out of range"),
            ("MINID +", false, "Invalid stream ID specified as stream command argument"),
            ("MAXLEN 5 LIMIT 5", false, no_tilde),
            ("MAXLEN 5 LIMIT 0", false, no_tilde),
            ("MAXLEN ~ 5 LIMIT -1", false, "The LIMIT argument must be >= 0."),
            ("LIMIT 5", false, no_strategy),
            ("LIMIT 0", false, "syntax error, XTRIM must be called with a trimming strategy"),
            ("", false, "syntax error, XTRIM must be called with a trimming strategy"),
            ("MAXLEN", false, "syntax error"),
            ("MAXLEN 5 NOMKSTREAM", false, "syntax error"),
            ("LIMIT 5 *", true, no_strategy),
            ("LIMIT 0 *", true, no_tilde),
            ("LIMIT 5 x", true, "Invalid stream ID specified as stream command argument"),
        ] {
            assert_eq!(parse(line, is_add), error, "{line}");
        }
    }

    #[test]
    fn options_are_read_up_to_the_id() {
        assert_eq!(parse("* a b", true), "None false Some(Now) 2");
        assert_eq!(
            parse("nomkstream maxlen ~ 5 limit 7 5-* a", true),
            "Some((Last(5), true, 7)) true Some(At(5)) 1"
        );
        assert_eq!(parse("MAXLEN ~ 5", true), "Some((Last(5), true, 10000)) false None 0");
        assert_eq!(parse("MAXLEN = 5", false), "Some((Last(5), false, 0)) false None 0");
    }

    #[test]
    fn approximate_trimming_removes_whole_nodes() {
        let nodes = |limit, excess, length| {
            Trim { kept: TrimStrategy::Last(0), is_approximate: true, limit, policy: Policy::KeepRef }
                .whole_nodes(excess, length)
        };
        assert_eq!(
            [nodes(0, 95, 150), nodes(0, 96, 150), nodes(0, 149, 150), nodes(0, 150, 150)],
            [0, 96, 96, 150]
        );
        assert_eq!([nodes(95, 150, 150), nodes(120, 150, 150), nodes(150, 150, 150)], [0, 96, 150]);
    }
}
