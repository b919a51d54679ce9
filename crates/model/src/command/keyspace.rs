//! Commands over all keys of a namespace: their specifications, and option parsing for the node that executes
//! them.

use crate::args::Args;
use crate::error::ErrorReply;
use crate::glob::{Case, glob_match};
use crate::invariant::Invariant;
use crate::number;
use crate::spec::argument::{Argument, ArgumentKind};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, Keyspace, Run};
use crate::value_type::ValueType;

const PATTERN: Argument = Argument::new("pattern", ArgumentKind::Pattern);
const FLUSH_TYPE: &[Argument] = &[Argument::one_of(
    "flush-type",
    &[Argument::word("async", "ASYNC").since("4.0.0"), Argument::word("sync", "SYNC").since("6.2.0")],
)
.optional()];
const ALL_SUCCEED: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

const fn spec(name: &'static str, arity: i32, group: Group, run: Keyspace) -> CommandSpec {
    CommandSpec::new(name, arity, group, Run::Keyspace(run)).category(Categories::KEYSPACE)
}

const fn flush(name: &'static str, run: Keyspace) -> CommandSpec {
    spec(name, -1, Group::Server, run)
        .flags(Flags::WRITE.with(Flags::FLUSHES))
        .category(Categories::KEYSPACE.with(Categories::DANGEROUS))
        .arguments(FLUSH_TYPE)
        .tips(ALL_SUCCEED)
        .differs("The duration does not depend on the number of keys, so `ASYNC` and `SYNC` are equivalent.")
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("scan", -2, Group::Generic, Keyspace::Scan)
        .flags(Flags::READONLY)
        .arguments(&[
            Argument::integer("cursor"),
            PATTERN.token("MATCH").optional(),
            Argument::integer("count").token("COUNT").optional(),
            Argument::string("type").token("TYPE").since("6.0.0").optional(),
        ])
        .tips(&["nondeterministic_output", "request_policy:special"])
        .costs("O(1) per call, O(N) for a complete iteration over N keys.")
        .differs("In a strong namespace, a cursor is valid on every node, even after a restart. If its key has been deleted, the \
                  scan may go back and repeat keys.")
        .docs("2.8.0", "Iterates over the keys of the namespace."),
    spec("keys", 2, Group::Generic, Keyspace::Keys)
        .flags(Flags::READONLY)
        .category(Categories::KEYSPACE.with(Categories::DANGEROUS))
        .arguments(&[PATTERN])
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"])
        .costs("O(N) where N is the number of keys in the namespace.")
        .differs("Does not block other commands, except in a transaction or script.")
        .docs("1.0.0", "Returns the keys that match a pattern."),
    spec("randomkey", 1, Group::Generic, Keyspace::RandomKey)
        .flags(Flags::READONLY)
        .tips(&["request_policy:all_shards", "nondeterministic_output"])
        .differs("Favors the keys of shards with many recent writes.")
        .docs("1.0.0", "Returns a random key."),
    spec("dbsize", 1, Group::Server, Keyspace::DbSize)
        .flags(Flags::READONLY.with(Flags::FAST))
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"])
        .costs("O(N) where N is the number of keys in the namespace.")
        .differs(
            "Counts exactly, and may have to read all keys. For about 90 seconds after a call, the space of \
             deleted data may not be freed. `INFO` reports an estimate for large namespaces.",
        )
        .docs("1.0.0", "Counts the keys of the namespace."),
    flush("flushdb", Keyspace::FlushDb).available(Available::No).docs(
        "1.0.0",
        "Removes all keys of the selected namespace. Outside MULTI and scripts, it normally also drops the namespace's search indexes.",
    ),
    flush("flushall", Keyspace::FlushAll).docs(
        "1.0.0",
        "Removes all keys of all numbered databases. Outside MULTI, it normally also drops their search indexes.",
    ),
];

/// The number of keys that one `SCAN` call examines if `COUNT` is not given.
pub const SCAN_COUNT_DEFAULT: u64 = 10;

/// The parsed arguments of `SCAN`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanOptions<'r> {
    /// The cursor; 0 starts a new scan.
    pub cursor: u64,
    /// The pattern that keys must match.
    pub pattern: Option<&'r [u8]>,
    /// The approximate number of keys to examine, at least 1. Clients may pass any number, so the caller must
    /// bound it.
    pub count: u64,
    /// The data type that keys must have.
    pub type_name: Option<&'r [u8]>,
    /// Whether `HSCAN` returns only the names of fields (`NOVALUES`).
    pub no_values: bool,
}

impl<'r> ScanOptions<'r> {
    /// Parses the arguments of `SCAN`. The arity must already have been checked.
    pub fn parse(args: Args<'r>) -> Result<ScanOptions<'r>, ErrorReply> {
        ScanOptions::read(cursor(args.at(1))?, args.from(2), None)
    }

    /// Parses the options of `HSCAN`, `SSCAN` or `ZSCAN`, which follow a key and a cursor and do not include
    /// `TYPE`. The caller parses the cursor, which is 0 in the result.
    pub(super) fn parse_inside(args: Args<'r>, value_type: ValueType) -> Result<ScanOptions<'r>, ErrorReply> {
        ScanOptions::read(0, args.from(3), Some(value_type))
    }

    /// Parses the options of a scan over a collection of type `value_type`, or over the keys if it is `None`.
    fn read(
        cursor: u64,
        words: &[&'r [u8]],
        value_type: Option<ValueType>,
    ) -> Result<ScanOptions<'r>, ErrorReply> {
        let mut options = ScanOptions {
            cursor,
            pattern: None,
            count: SCAN_COUNT_DEFAULT,
            type_name: None,
            no_values: false,
        };

        let mut words = words.iter().copied();
        while let Some(word) = words.next() {
            if word.eq_ignore_ascii_case(b"NOVALUES") {
                if value_type != Some(ValueType::Hash) {
                    return Err(ErrorReply::new("ERR NOVALUES option can only be used in HSCAN"));
                }
                options.no_values = true;
                continue;
            }

            let value = words.next().ok_or_else(ErrorReply::syntax)?;
            if word.eq_ignore_ascii_case(b"MATCH") {
                options.pattern = Some(value);
            } else if word.eq_ignore_ascii_case(b"COUNT") {
                let count = number::integer(value)?;
                options.count =
                    u64::try_from(count).ok().filter(|count| *count > 0).ok_or_else(ErrorReply::syntax)?;
            } else if value_type.is_none() && word.eq_ignore_ascii_case(b"TYPE") {
                options.type_name = Some(value);
            } else {
                return Err(ErrorReply::syntax());
            }
        }

        Ok(options)
    }

    /// Returns whether a key with the type `value_type` passes the filters.
    pub fn wants(&self, key: &[u8], value_type: ValueType) -> bool {
        self.pattern.is_none_or(|pattern| pattern_matches(pattern, key))
            && self.type_name.is_none_or(|name| value_type.name().as_bytes().eq_ignore_ascii_case(name))
    }
}

/// Returns whether `KEYS` or `SCAN … MATCH` with this pattern lists `key`. As a special case, the pattern `*`
/// also matches the empty key.
pub fn pattern_matches(pattern: &[u8], key: &[u8]) -> bool {
    pattern == b"*" || glob_match(pattern, key, Case::Exact)
}

/// Parses a decimal cursor. Leading zeros are allowed.
pub(super) fn cursor(text: &[u8]) -> Result<u64, ErrorReply> {
    let zeros = text.iter().take_while(|byte| **byte == b'0').count();
    let digits = text.get(zeros..).expect_or_default();
    let read = if digits.is_empty() && zeros > 0 { Some(0) } else { number::parse_u64(digits) };
    read.ok_or_else(|| ErrorReply::new("ERR invalid cursor"))
}

/// Checks the words of a `FLUSHDB` or `FLUSHALL`: nothing, `ASYNC` or `SYNC`.
pub fn check_flush(args: Args<'_>) -> Result<(), ErrorReply> {
    match args.from(1) {
        [] => Ok(()),
        [mode] if mode.eq_ignore_ascii_case(b"ASYNC") || mode.eq_ignore_ascii_case(b"SYNC") => Ok(()),
        _ => Err(ErrorReply::syntax()),
    }
}
