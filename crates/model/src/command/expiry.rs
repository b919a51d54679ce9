//! Key expiry: the `EXPIRE` and `TTL` commands, and the expiry options of other commands.

use super::access::{RO_ACCESS, RW_UPDATE};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::event::EventClasses;
use crate::number;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Run};

const MS_PER_SECOND: i64 = 1_000;

pub(super) const SECONDS: Argument = Argument::integer("seconds");
pub(super) const MILLISECONDS: Argument = Argument::integer("milliseconds");
pub(super) const UNIX_SECONDS: Argument = Argument::unix_time("unix-time-seconds");
pub(super) const UNIX_MILLISECONDS: Argument = Argument::unix_time("unix-time-milliseconds");

pub(super) const EXPIRATION_OF_SET: Argument = Argument::one_of(
    "expiration",
    &[
        SECONDS.token("EX").since("2.6.12"),
        MILLISECONDS.token("PX").since("2.6.12"),
        UNIX_SECONDS.token("EXAT").since("6.2.0"),
        UNIX_MILLISECONDS.token("PXAT").since("6.2.0"),
        Argument::word("keepttl", "KEEPTTL").since("6.0.0"),
    ],
)
.optional();

pub(super) const EXPIRATION_OF_GETEX: Argument = Argument::one_of(
    "expiration",
    &[
        SECONDS.token("EX"),
        MILLISECONDS.token("PX"),
        UNIX_SECONDS.token("EXAT"),
        UNIX_MILLISECONDS.token("PXAT"),
        Argument::word("persist", "PERSIST"),
    ],
)
.optional();

pub(super) const CONDITION: Argument = Argument::one_of(
    "condition",
    &[
        Argument::word("nx", "NX"),
        Argument::word("xx", "XX"),
        Argument::word("gt", "GT"),
        Argument::word("lt", "LT"),
    ],
)
.since("7.0.0")
.optional();

const WRITE: Flags = Flags::WRITE.with(Flags::FAST);
const READ: Flags = Flags::READONLY.with(Flags::FAST);

const fn write(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Generic, Run::Data(run))
        .key(RW_UPDATE)
        .flags(WRITE)
        .category(Categories::KEYSPACE)
        .available(Available::No)
}

const fn read(name: &'static str, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, 2, Group::Generic, Run::Data(run))
        .key(RO_ACCESS)
        .flags(READ.with(Flags::KEEPS_IDLE))
        .category(Categories::KEYSPACE)
        .arguments(&[KEY])
}

pub(crate) const SPECS: &[CommandSpec] = &[
    write("expire", -3, expire)
        .arguments(&[KEY, SECONDS, CONDITION])
        .docs("1.0.0", "Sets the time to live of a key in seconds."),
    write("pexpire", -3, pexpire)
        .arguments(&[KEY, MILLISECONDS, CONDITION])
        .events(|change| change.written(EventClasses::GENERIC, "expire"))
        .docs("2.6.0", "Sets the time to live of a key in milliseconds."),
    write("expireat", -3, expireat)
        .arguments(&[KEY, UNIX_SECONDS, CONDITION])
        .events(|change| change.written(EventClasses::GENERIC, "expire"))
        .docs("1.2.0", "Sets the expiry time of a key as a Unix time in seconds."),
    write("pexpireat", -3, pexpireat)
        .arguments(&[KEY, UNIX_MILLISECONDS, CONDITION])
        .events(|change| change.written(EventClasses::GENERIC, "expire"))
        .docs("2.6.0", "Sets the expiry time of a key as a Unix time in milliseconds."),
    write("persist", 2, persist).arguments(&[KEY]).docs("2.2.0", "Removes the time to live of a key."),
    read("ttl", ttl)
        .tips(&["nondeterministic_output"])
        .docs("1.0.0", "Returns the time to live of a key in seconds."),
    read("pttl", pttl)
        .tips(&["nondeterministic_output"])
        .docs("2.6.0", "Returns the time to live of a key in milliseconds."),
    read("expiretime", expiretime)
        .docs("7.0.0", "Returns the expiry time of a key as a Unix time in seconds."),
    read("pexpiretime", pexpiretime)
        .docs("7.0.0", "Returns the expiry time of a key as a Unix time in milliseconds."),
];

/// The unit of a time argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Milliseconds,
}

/// The expiry option of a command, with its time still unparsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiration<'r> {
    /// No option: `SET` clears the time to live, `GETEX` leaves it.
    Unchanged,
    /// `KEEPTTL`: keep the key's time to live.
    Keep,
    /// `PERSIST`: remove the key's time to live.
    Never,
    /// `EX` or `PX`: expire after this duration.
    In(Unit, &'r [u8]),
    /// `EXAT` or `PXAT`: expire at this Unix time.
    At(Unit, &'r [u8]),
}

impl<'r> Expiration<'r> {
    /// Parses the option `word` (`EX`, `PX`, `EXAT` or `PXAT`), taking its time from `words`.
    pub(super) fn from_words(
        word: &[u8],
        words: &mut dyn Iterator<Item = &'r [u8]>,
    ) -> Result<Expiration<'r>, ErrorReply> {
        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        let make = match () {
            () if is(b"EX") => |time| Expiration::In(Unit::Seconds, time),
            () if is(b"PX") => |time| Expiration::In(Unit::Milliseconds, time),
            () if is(b"EXAT") => |time| Expiration::At(Unit::Seconds, time),
            () if is(b"PXAT") => |time| Expiration::At(Unit::Milliseconds, time),
            () => return Err(ErrorReply::syntax()),
        };

        words.next().map(make).ok_or_else(ErrorReply::syntax)
    }

    /// Combines `self` with a later option. Only the same option may be repeated, and the last one wins. `Unchanged`
    /// means that there has been no option so far.
    pub(super) fn then(self, next: Expiration<'r>) -> Result<Expiration<'r>, ErrorReply> {
        let is_compatible = match (self, next) {
            (Expiration::Unchanged, _) => true,
            (Expiration::In(unit, _), Expiration::In(next_unit, _))
            | (Expiration::At(unit, _), Expiration::At(next_unit, _)) => unit == next_unit,
            (before, after) => before == after,
        };
        if is_compatible { Ok(next) } else { Err(ErrorReply::syntax()) }
    }

    /// Parses the options of `GETEX`. Only the same option may be repeated, and the last one wins.
    pub(super) fn parse_for_getex(args: Args<'r>) -> Result<Expiration<'r>, ErrorReply> {
        let mut expiration = Expiration::Unchanged;
        let mut words = args.from(2).iter().copied();
        while let Some(word) = words.next() {
            let next = if word.eq_ignore_ascii_case(b"PERSIST") {
                Expiration::Never
            } else {
                Expiration::from_words(word, &mut words)?
            };
            expiration = expiration.then(next)?;
        }
        Ok(expiration)
    }

    /// Converts `In` or `At` to absolute Unix milliseconds. `name` is the command name for error messages.
    pub(super) fn resolve(self, now_ms: u64, name: &str) -> Result<u64, ErrorReply> {
        match self {
            Expiration::In(unit, time) => positive(time, unit, Some(now_ms), name),
            Expiration::At(unit, time) => positive(time, unit, None, name),
            Expiration::Unchanged | Expiration::Keep | Expiration::Never => Err(ErrorReply::syntax()),
        }
    }
}

pub(super) fn invalid(name: &str) -> ErrorReply {
    ErrorReply::new(format!("ERR invalid expire time in '{name}' command"))
}

/// Parses a positive time in `unit` and returns it as absolute Unix milliseconds. The time is relative to
/// `since_ms`, or absolute if that is `None`.
pub(super) fn positive(
    time: &[u8],
    unit: Unit,
    since_ms: Option<u64>,
    name: &str,
) -> Result<u64, ErrorReply> {
    let time = number::integer(time)?;

    if time <= 0 {
        return Err(invalid(name));
    }
    let expires_at = absolute(time, unit, since_ms).ok_or_else(|| invalid(name))?;
    u64::try_from(expires_at).map_err(|_| invalid(name))
}

/// Converts a time to absolute Unix milliseconds. Returns `None` on overflow.
pub(super) fn absolute(time: i64, unit: Unit, since_ms: Option<u64>) -> Option<i64> {
    let time = match unit {
        Unit::Seconds => time.checked_mul(MS_PER_SECOND)?,
        Unit::Milliseconds => time,
    };
    time.checked_add(i64::try_from(since_ms.unwrap_or(0)).ok()?)
}

/// The options `NX`, `XX`, `GT` and `LT` of `EXPIRE`.
#[derive(Debug, Clone, Copy, Default)]
struct Conditions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl Conditions {
    /// Parses the options of `EXPIRE` that restrict when the expiry changes: only if the key has none (`NX`), only if
    /// it has one (`XX`), or only to a later (`GT`) or an earlier (`LT`) time.
    fn parse(words: &[&[u8]]) -> Result<Conditions, ErrorReply> {
        let mut conditions = Conditions::default();
        for word in words {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            match () {
                () if is(b"NX") => conditions.nx = true,
                () if is(b"XX") => conditions.xx = true,
                () if is(b"GT") => conditions.gt = true,
                () if is(b"LT") => conditions.lt = true,
                () => {
                    let word = String::from_utf8_lossy(word);
                    return Err(ErrorReply::new(format!("ERR Unsupported option {word}")));
                }
            }
        }

        if conditions.nx && (conditions.xx || conditions.gt || conditions.lt) {
            return Err(ErrorReply::new(
                "ERR NX and XX, GT or LT options at the same time are not compatible",
            ));
        }

        if conditions.gt && conditions.lt {
            return Err(ErrorReply::new("ERR GT and LT options at the same time are not compatible"));
        }

        Ok(conditions)
    }

    /// Returns whether the conditions allow changing the expiry from `current` (`None`: never) to `wanted`.
    fn allow(self, current: Option<u64>, wanted: i64) -> bool {
        let current = current.map(|at| i64::try_from(at).unwrap_or(i64::MAX));
        match current {
            // `XX` requires an expiry, and no time is later than never, as `GT` would require.
            None => !self.xx && !self.gt,
            Some(current) => {
                let refused = self.nx || (self.gt && wanted <= current) || (self.lt && wanted >= current);
                !refused
            }
        }
    }
}

/// Implements `EXPIRE` and its variants. The time is in `unit`, and relative to `since_ms`, or absolute if that is
/// `None`. A time in the past deletes the key. Replies with 0 if the key is absent or a condition (`NX`, `XX`, `GT` or
/// `LT`) is not met, and otherwise with 1. `name` is the command name for error messages.
fn expire_at<'r>(
    context: &mut Context<'_, 'r>,
    args: Args<'r>,
    unit: Unit,
    since_ms: Option<u64>,
    name: &str,
) -> Result<Reply, Stop> {
    let conditions = Conditions::parse(args.from(3))?;
    let time = number::integer(args.at(2))?;
    let wanted = absolute(time, unit, since_ms).ok_or_else(|| invalid(name))?;

    let key = args.at(1);
    let Some(current) = context.expiry(key)? else { return Ok(Reply::Integer(0)) };
    if !conditions.allow(current, wanted) {
        return Ok(Reply::Integer(0));
    }

    let expires_at = u64::try_from(wanted).unwrap_or(0);
    if context.is_past(Some(expires_at)) {
        // Reading the key makes the deletion purge the elements of an expanded collection too.
        context.prepare_overwrite(key)?;
        context.delete(key);
    } else {
        context.set_expiry(key, Some(expires_at))?;
    }
    Ok(Reply::Integer(1))
}

fn expire<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let now_ms = context.now_ms();
    expire_at(context, args, Unit::Seconds, Some(now_ms), "expire")
}

fn pexpire<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let now_ms = context.now_ms();
    expire_at(context, args, Unit::Milliseconds, Some(now_ms), "pexpire")
}

fn expireat<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    expire_at(context, args, Unit::Seconds, None, "expireat")
}

fn pexpireat<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    expire_at(context, args, Unit::Milliseconds, None, "pexpireat")
}

fn persist<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let expires = context.expiry(args.at(1))?.flatten().is_some();
    if expires {
        context.set_expiry(args.at(1), None)?;
    }
    Ok(Reply::Integer(i64::from(expires)))
}

/// Returns −2 for an absent key, −1 for a key without expiry, and otherwise `convert(expires_at, now)`.
fn lifetime(context: &Context<'_, '_>, key: &[u8], convert: fn(u64, u64) -> u64) -> Result<Reply, Stop> {
    Ok(Reply::Integer(match context.expiry(key)? {
        None => -2,
        Some(None) => -1,
        Some(Some(expires_at)) => i64::try_from(convert(expires_at, context.now_ms())).unwrap_or(i64::MAX),
    }))
}

/// Milliseconds as seconds, rounded.
fn seconds(milliseconds: u64) -> u64 {
    milliseconds.saturating_add(500) / 1_000
}

fn ttl<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    lifetime(context, args.at(1), |expires_at, now| seconds(expires_at.saturating_sub(now)))
}

fn pttl<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    lifetime(context, args.at(1), u64::saturating_sub)
}

fn expiretime<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    lifetime(context, args.at(1), |expires_at, _| seconds(expires_at))
}

fn pexpiretime<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    lifetime(context, args.at(1), |expires_at, _| expires_at)
}
