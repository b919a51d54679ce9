//! `BITFIELD`: strings as arrays of integers of 1 to 64 bits, at arbitrary bit offsets.

use super::access::{RO_ACCESS, RW_ACCESS_UPDATE};
use super::bit::{STRING_BITS_MAX, byte_of, not_an_offset};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::event::EventClasses;
use crate::number;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Run};

const ENCODING: Argument = Argument::string("encoding");
const OFFSET: Argument = Argument::integer("offset");
const GET: Argument = Argument::block("get-block", &[ENCODING, OFFSET]).token("GET");
const OVERFLOW: Argument = Argument::one_of(
    "overflow-block",
    &[Argument::word("wrap", "WRAP"), Argument::word("sat", "SAT"), Argument::word("fail", "FAIL")],
)
.token("OVERFLOW")
.optional();
const WRITE: Argument = Argument::one_of(
    "write-operation",
    &[
        Argument::block("set-block", &[ENCODING, OFFSET, Argument::integer("value")]).token("SET"),
        Argument::block("incrby-block", &[ENCODING, OFFSET, Argument::integer("increment")]).token("INCRBY"),
    ],
);
const OPERATION: Argument =
    Argument::one_of("operation", &[GET, Argument::block("write", &[OVERFLOW, WRITE])]);

const fn spec(name: &'static str, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, -2, Group::Bitmap, Run::Data(run))
        .category(Categories::BITMAP)
        .costs("O(1) per operation. A write also costs O(N) where N is the span of the offsets.")
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("bitfield", bitfield)
        .key(&["RW", "access", "update", "variable_flags"])
        .flags(Flags::WRITE.with(Flags::DENYOOM))
        .arguments(&[KEY, OPERATION.optional().multiple()])
        .available(Available::No)
        .differs(
            "With `OVERFLOW SAT`, `SET` clamps every value below the minimum of a signed field to the \
             minimum. Redis turns the most negative values into the maximum.",
        )
        .events(|change| change.written(EventClasses::STRING, "setbit"))
        .key_access(key_access)
        .docs(
            "3.2.0",
            "Reads, sets and increments integers of up to 64 bits (63 if unsigned) at bit offsets of a \
             string.",
        ),
    spec("bitfield_ro", bitfield_ro)
        .key(RO_ACCESS)
        .flags(Flags::READONLY.with(Flags::FAST))
        .arguments(&[KEY, GET.optional().multiple_with_token()])
        .costs("O(1) for every operation.")
        .docs("6.0.0", "Reads integers of up to 64 bits (63 if unsigned) at bit offsets of a string."),
];

/// The handling of a result that does not fit the encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Overflow {
    /// Keep the low bits.
    Wrap,
    /// Clamp to the nearest representable integer.
    Saturate,
    /// Skip the write if the result overflows.
    Fail,
}

/// The signedness and width of an integer, written as `i5` or `u63`.
#[derive(Debug, Clone, Copy)]
struct Encoding {
    signed: bool,
    bits: u32,
}

impl Encoding {
    /// Parses a type from `i1` to `i64`, or from `u1` to `u63`. There is no `u64`, because replies are signed integers.
    fn parse(text: &[u8]) -> Result<Encoding, ErrorReply> {
        let (signed, bits) = match text {
            [b'i', bits @ ..] => (true, bits),
            [b'u', bits @ ..] => (false, bits),
            // An empty width fails below with the same error.
            _ => (false, &text[..0]),
        };

        let bits_max = if signed { 64 } else { 63 };
        let bits = number::parse_u64(bits).and_then(|bits| u32::try_from(bits).ok());
        let bits = bits.filter(|bits| (1..=bits_max).contains(bits));
        bits.map(|bits| Encoding { signed, bits }).ok_or_else(|| {
            ErrorReply::new(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
            )
        })
    }

    /// Decodes the integer in the low bits of `raw`.
    fn decode(self, raw: u64) -> i64 {
        let unused = 64 - self.bits;
        let high = raw << unused;
        if self.signed { high.cast_signed() >> unused } else { (high >> unused).cast_signed() }
    }

    /// Returns the integer to store for the result `exact`, or `None` if it overflows and the mode is `Fail`.
    fn fit(self, exact: i128, overflow: Overflow) -> Option<i64> {
        let values = 1i128 << self.bits;
        let least = if self.signed { -values / 2 } else { 0 };
        let most = least + values - 1;
        if (least..=most).contains(&exact)
            && let Ok(fits) = i64::try_from(exact)
        {
            return Some(fits);
        }

        match overflow {
            Overflow::Wrap => Some(self.decode(exact as u64)),
            Overflow::Saturate => i64::try_from(exact.clamp(least, most)).ok(),
            Overflow::Fail => None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Change {
    None,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

/// One operation on the integer whose highest bit is bit `at` of the value.
#[derive(Debug, Clone, Copy)]
struct Operation {
    encoding: Encoding,
    at: u64,
    change: Change,
}

impl Operation {
    /// Parses the type and the offset of an integer, and returns the operation that reads it.
    fn parse(encoding: &[u8], offset: &[u8]) -> Result<Operation, ErrorReply> {
        let encoding = Encoding::parse(encoding)?;
        // An offset such as `#3` is an index: it selects the fourth integer of this width.
        let at = match offset {
            [b'#', index @ ..] => {
                number::parse_u64(index).and_then(|index| index.checked_mul(u64::from(encoding.bits)))
            }
            offset => number::parse_u64(offset),
        };

        let at = at.filter(|at| *at < STRING_BITS_MAX).ok_or_else(not_an_offset)?;
        Ok(Operation { encoding, at, change: Change::None })
    }

    /// Returns the offset after the last bit written, or 0 if the operation only reads.
    fn written_to(&self) -> u64 {
        if matches!(self.change, Change::None) { 0 } else { self.at + u64::from(self.encoding.bits) }
    }

    /// Returns the integer at this operation's bit offset in `value`. Bits beyond the end of `value` are zeros.
    fn read(&self, value: &[u8]) -> i64 {
        let bytes = value.get(byte_of(self.at)..).unwrap_or_default().iter().copied();
        let window = bytes.chain(std::iter::repeat(0)).take(WINDOW_BYTES);
        let window = window.fold(0u128, |sum, byte| (sum << 8) | u128::from(byte));
        self.encoding.decode((window >> self.below()) as u64)
    }

    /// Overwrites the bits of this operation's integer in `value`, and leaves the bits around it unchanged.
    fn write(&self, value: &mut [u8], integer: i64) {
        let mask = u128::from(u64::MAX >> (64 - self.encoding.bits));
        let bits = (u128::from(integer.cast_unsigned()) & mask) << self.below();
        let mask = mask << self.below();

        let window = value.get_mut(byte_of(self.at)..).unwrap_or_default().iter_mut().take(WINDOW_BYTES);
        for (byte, shift) in window.zip((0..8 * WINDOW_BYTES).step_by(8).rev()) {
            *byte = (*byte & !((mask >> shift) as u8)) | (bits >> shift) as u8;
        }
    }

    /// Returns the number of bits that follow the integer in the `WINDOW_BYTES` bytes that begin with its
    /// first byte.
    fn below(&self) -> u64 {
        8 * WINDOW_BYTES as u64 - self.at % 8 - u64::from(self.encoding.bits)
    }

    /// Reads or changes the integer. Returns the reply and whether `value` has changed. `INCRBY` replies with the new
    /// integer, `GET` and `SET` with the former one, and a write that fails for an overflow with nil.
    fn run(&self, value: &mut [u8]) -> (Reply, bool) {
        let former = self.read(value);
        let (new, returns_new) = match self.change {
            Change::None => return (Reply::Integer(former), false),
            Change::Add(by, overflow) => {
                (self.encoding.fit(i128::from(former) + i128::from(by), overflow), true)
            }
            Change::Set(to, overflow) => {
                // For unsigned encodings, Redis reinterprets a negative integer as a large positive one.
                let exact =
                    if self.encoding.signed { i128::from(to) } else { i128::from(to.cast_unsigned()) };
                (self.encoding.fit(exact, overflow), false)
            }
        };

        let Some(new) = new else { return (Reply::Nil, false) };
        self.write(value, new);
        (Reply::Integer(if returns_new { new } else { former }), new != former)
    }
}

/// The maximum number of bytes that a 64-bit integer can span.
const WINDOW_BYTES: usize = 9;

/// Parses the operations of `BITFIELD`. An `OVERFLOW` applies to the writes that follow it.
fn parse(args: Args<'_>) -> Result<Vec<Operation>, ErrorReply> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    let mut rest = args.from(2);

    while let [name, words @ ..] = rest {
        let is = |known: &[u8]| name.eq_ignore_ascii_case(known);
        rest = match words {
            [how, rest @ ..] if is(b"OVERFLOW") => {
                overflow = parse_overflow(how)?;
                rest
            }
            [encoding, offset, rest @ ..] if is(b"GET") => {
                operations.push(Operation::parse(encoding, offset)?);
                rest
            }
            [encoding, offset, integer, rest @ ..] if is(b"SET") || is(b"INCRBY") => {
                let mut operation = Operation::parse(encoding, offset)?;
                let integer = number::integer(integer)?;
                operation.change =
                    if is(b"SET") { Change::Set(integer, overflow) } else { Change::Add(integer, overflow) };
                if operation.written_to() > STRING_BITS_MAX {
                    return Err(not_an_offset());
                }
                operations.push(operation);
                rest
            }
            _ => return Err(ErrorReply::syntax()),
        };
    }

    Ok(operations)
}

/// Returns read access if no operation writes. Does not validate the operands, so that a user who may only
/// read gets the command's own error for them.
fn key_access(args: Args<'_>) -> &'static [&'static str] {
    let mut operations = args.from(2);
    loop {
        operations = match operations {
            [] => return RO_ACCESS,
            [word, _, _, rest @ ..] if word.eq_ignore_ascii_case(b"GET") => rest,
            [word, _, rest @ ..] if word.eq_ignore_ascii_case(b"OVERFLOW") => rest,
            _ => return RW_ACCESS_UPDATE,
        };
    }
}

fn parse_overflow(word: &[u8]) -> Result<Overflow, ErrorReply> {
    let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
    match () {
        () if is(b"WRAP") => Ok(Overflow::Wrap),
        () if is(b"SAT") => Ok(Overflow::Saturate),
        () if is(b"FAIL") => Ok(Overflow::Fail),
        () => Err(ErrorReply::new("ERR Invalid OVERFLOW type specified")),
    }
}

/// Executes `BITFIELD`, which returns a reply for each operation. If any of them writes, all run in order on one range of
/// bytes that covers them.
fn bitfield<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let operations = parse(args)?;
    let written_end_bit = operations.iter().map(Operation::written_to).max().unwrap_or(0);
    let is_read_only = written_end_bit == 0;
    if is_read_only {
        return read(context, args.at(1), &operations);
    }

    let text = context.text(args.at(1))?;
    // Compute the range of all bytes that are read or written. As in Redis, the value grows to the last bit
    // to be written, even if that write fails.
    let written_end = byte_of(written_end_bit - 1) + 1;
    let start =
        operations.iter().map(|operation| byte_of(operation.at)).min().unwrap_or(0).min(written_end - 1);
    let read_end = operations.iter().map(|operation| byte_of(operation.at) + WINDOW_BYTES).max().unwrap_or(0);
    // Reads must not extend the value. Beyond its end, they find zeros.
    let end = written_end.max(read_end.min(text.length));

    let (replies, _) = context.change_text(args.at(1), text, start..end, |bytes| {
        let mut changed = false;
        let mut replies = Vec::with_capacity(operations.len());
        for operation in &operations {
            let relative = Operation { at: operation.at - 8 * start as u64, ..*operation };
            let (reply, written) = relative.run(bytes);
            changed |= written;
            replies.push(reply);
        }
        (replies, changed)
    })?;
    Ok(Reply::Array(replies))
}

fn bitfield_ro<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let operations = parse(args)?;
    if operations.iter().any(|operation| operation.written_to() > 0) {
        return Err(ErrorReply::new("ERR BITFIELD_RO only supports the GET subcommand").into());
    }
    read(context, args.at(1), &operations)
}

/// Executes `BITFIELD` operations that only read, each on just the bytes that hold its integer.
fn read(context: &Context<'_, '_>, key: &[u8], operations: &[Operation]) -> Result<Reply, Stop> {
    let text = context.text(key)?;
    let read = |operation: &Operation| {
        let window =
            context.text_part(key, &text, byte_of(operation.at)..byte_of(operation.at) + WINDOW_BYTES)?;
        Ok(Reply::Integer(Operation { at: operation.at % 8, ..*operation }.read(&window)))
    };

    // Try all reads before checking for errors, so that the view can fetch the missing pages together.
    let replies: Vec<Result<_, Stop>> = operations.iter().map(read).collect();
    Ok(Reply::Array(replies.into_iter().collect::<Result<_, _>>()?))
}
