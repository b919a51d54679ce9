//! Strings: commands with a condition on the present value, and the digest of a value.

use super::access::{RM_ACCESS_DELETE, RO_ACCESS};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::number;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY, VALUE};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Dependence, Run};
use crate::value_type::ValueType;
use xxhash_rust::xxh3::xxh3_64;

/// The length of a value's digest in hexadecimal digits.
const DIGEST_BYTES: usize = 16;

pub(super) const IFEQ: Argument = Argument::string("ifeq-value").token("IFEQ");
pub(super) const IFNE: Argument = Argument::string("ifne-value").token("IFNE");
pub(super) const IFDEQ: Argument = Argument::string("ifdeq-digest").token("IFDEQ");
pub(super) const IFDNE: Argument = Argument::string("ifdne-digest").token("IFDNE");

const CONDITION: Argument = Argument::one_of(
    "condition",
    &[IFEQ, IFNE, IFDEQ, IFDNE, Argument::integer("version").token("IFVERSION")],
)
.optional();

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::String, Run::Data(run)).category(Categories::STRING)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("digest", 2, digest)
        .key(RO_ACCESS)
        .flags(Flags::READONLY.with(Flags::FAST))
        .arguments(&[KEY])
        .costs("O(N) where N is the length of the value.")
        .docs("8.4.0", "Returns the XXH3 hash of a string, for the conditions of `SET` and `DELEX`."),
    spec("delex", -2, delex)
        .key(&["RW", "delete", "variable_flags"])
        .flags(Flags::WRITE.with(Flags::FAST))
        .arguments(&[KEY, CONDITION])
        .available(Available::If(dependence_of_delex))
        .costs("O(1), or with IFDEQ and IFDNE O(N) where N is the length of the value.")
        .differs(
            "Adds `IFVERSION version`, which deletes a key of any type only if it has this version and \
             otherwise returns `CONFLICT <current version>`.",
        )
        .uses_version(|_| true)
        .permitted_as("del")
        .docs("8.4.0", "Deletes a key, optionally only if its value, digest or version meets a condition."),
    spec("delifeq", 3, delifeq)
        .key(RM_ACCESS_DELETE)
        .flags(Flags::WRITE.with(Flags::FAST))
        .arguments(&[KEY, VALUE])
        .available(Available::No)
        .docs(super::SINCE_0_2, "Deletes a key if it has the given value, as in Valkey."),
];

/// How a value is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    /// `IFEQ`: the stored value must equal the argument.
    Equal,
    /// `IFNE`: the stored value must differ from the argument.
    Unequal,
    /// `IFDEQ`: the digest of the stored value must equal the argument.
    DigestEqual,
    /// `IFDNE`: the digest of the stored value must differ from the argument.
    DigestUnequal,
}

impl Comparison {
    /// Parses the name of an option.
    pub(super) fn named(word: &[u8]) -> Option<Comparison> {
        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        match () {
            () if is(b"IFEQ") => Some(Comparison::Equal),
            () if is(b"IFNE") => Some(Comparison::Unequal),
            () if is(b"IFDEQ") => Some(Comparison::DigestEqual),
            () if is(b"IFDNE") => Some(Comparison::DigestUnequal),
            () => None,
        }
    }

    /// Whether `value` satisfies the comparison with `wanted`. An absent value differs from
    /// everything, and `wanted` is not checked then.
    pub(super) fn holds(self, value: Option<&[u8]>, wanted: &[u8]) -> Result<bool, ErrorReply> {
        let wants_equal = matches!(self, Comparison::Equal | Comparison::DigestEqual);
        let Some(value) = value else { return Ok(!wants_equal) };

        let equal = match self {
            Comparison::Equal | Comparison::Unequal => value == wanted,
            Comparison::DigestEqual | Comparison::DigestUnequal if wanted.len() == DIGEST_BYTES => {
                digest_of(value).as_bytes().eq_ignore_ascii_case(wanted)
            }
            _ => return Err(ErrorReply::new("ERR must be exactly 16 hexadecimal characters")),
        };
        Ok(equal == wants_equal)
    }
}

fn digest_of(value: &[u8]) -> String {
    format!("{:0DIGEST_BYTES$x}", xxh3_64(value))
}

fn digest<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let found = context.string(args.at(1))?;
    Ok(found.map_or(Reply::Nil, |record| Reply::bulk(digest_of(&record.value))))
}

fn dependence_of_delex(args: Args<'_>) -> Dependence {
    match args.at(2) {
        option if option.eq_ignore_ascii_case(b"IFVERSION") => Dependence::Version,
        option if Comparison::named(option).is_some() => Dependence::Contents,
        _ => Dependence::Nothing,
    }
}

/// Implements `DELEX`: deletes a key if it meets the optional condition on its version, value or digest, and replies
/// with 1 if it did. Another version is a `CONFLICT` error, whereas another value or digest only yields 0.
fn delex<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let should_delete = match args.from(2) {
        [] => context.meta(key)?.is_some(),
        [option, version] if option.eq_ignore_ascii_case(b"IFVERSION") => {
            let wanted = number::parse_u64(version).ok_or_else(ErrorReply::not_an_integer)?;
            // A missing key has the version 0.
            let current = context.meta(key)?.map_or(0, |meta| meta.version);
            if current != wanted {
                return Err(ErrorReply::conflict(current).into());
            }
            current != 0
        }
        [option, wanted] => meets_condition(context, key, option, wanted)?,
        _ => return Err(ErrorReply::wrong_arity("delex").into()),
    };

    if should_delete {
        context.delete_present(key)?;
    }
    Ok(Reply::Integer(i64::from(should_delete)))
}

/// Whether the key contains a string that satisfies the condition. As in Redis, the reply for an
/// absent key takes precedence over an invalid option.
fn meets_condition(
    context: &Context<'_, '_>,
    key: &[u8],
    option: &[u8],
    wanted: &[u8],
) -> Result<bool, Stop> {
    let Some(record) = context.whole_record(key)? else { return Ok(false) };
    if record.value_type != ValueType::String {
        return Err(ErrorReply::new("ERR Key should be of string type if conditions are specified").into());
    }

    let comparison = Comparison::named(option)
        .ok_or_else(|| ErrorReply::new("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
    Ok(comparison.holds(Some(&record.value), wanted)?)
}

fn delifeq<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let equal = context.string(args.at(1))?.is_some_and(|record| record.value == args.at(2));
    if equal {
        context.delete(args.at(1));
    }
    Ok(Reply::Integer(i64::from(equal)))
}
