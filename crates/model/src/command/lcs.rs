//! The longest common subsequence of two strings.

use super::access::RO_ACCESS;
use super::part::STRING_BYTES_MAX;
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::number;
use crate::reply::Reply;
use crate::spec::argument::{Argument, ArgumentKind};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{CommandSpec, Run};
use crate::value_type::ValueType;
use bytes::Bytes;

/// The maximum number of byte pairs to compare. It matches Redis, whose table uses four bytes per pair and
/// must fit the maximum string size.
const PAIRS_MAX: u64 = STRING_BYTES_MAX as u64 / 4;

pub(crate) const SPECS: &[CommandSpec] = &[CommandSpec::new("lcs", -3, Group::String, Run::Data(lcs))
    .keys(2, 1, RO_ACCESS)
    .flags(Flags::READONLY)
    .category(Categories::STRING)
    .arguments(&[
        Argument::new("key1", ArgumentKind::Key),
        Argument::new("key2", ArgumentKind::Key),
        Argument::word("len", "LEN").optional(),
        Argument::word("idx", "IDX").optional(),
        Argument::integer("min-match-len").token("MINMATCHLEN").optional(),
        Argument::word("withmatchlen", "WITHMATCHLEN").optional(),
    ])
    .costs("O(N*M) where N and M are the lengths of the values.")
    .docs(
        "7.0.0",
        "Returns the longest common subsequence of two strings, its length, or the offsets of its \
             matches.",
    )];

#[derive(Debug, Clone, Copy, Default)]
struct Options {
    /// `LEN`: the reply is only the length of the subsequence.
    only_length: bool,
    /// `IDX`: the reply has the offsets of the matches.
    with_offsets: bool,
    /// The minimum length of a reported match.
    match_bytes_min: i64,
    /// `WITHMATCHLEN`: each reported match includes its length.
    with_match_lengths: bool,
}

impl Options {
    fn parse(words: &[&[u8]]) -> Result<Options, ErrorReply> {
        let mut options = Options::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            match () {
                () if is(b"LEN") => options.only_length = true,
                () if is(b"IDX") => options.with_offsets = true,
                () if is(b"WITHMATCHLEN") => options.with_match_lengths = true,
                () if is(b"MINMATCHLEN") => {
                    options.match_bytes_min = number::integer(words.next().ok_or_else(ErrorReply::syntax)?)?;
                }
                () => return Err(ErrorReply::syntax()),
            }
        }

        if options.only_length && options.with_offsets {
            return Err(ErrorReply::new("ERR If you want both the length and indexes, please just use IDX."));
        }
        Ok(options)
    }
}

/// Implements `LCS`: replies with the longest common subsequence of two strings, with its length (`LEN`), or with the
/// offsets of the matching runs that it consists of (`IDX`). An absent key counts as empty.
fn lcs<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let found = [context.whole_record(args.at(1))?, context.whole_record(args.at(2))?];
    if found.iter().flatten().any(|record| record.value_type != ValueType::String) {
        return Err(ErrorReply::new("ERR The specified keys must contain string values").into());
    }
    let [left, right] = found.map(|record| record.map(|record| record.value).unwrap_or_default());

    let options = Options::parse(args.from(3))?;
    if (left.len() as u64 + 1).saturating_mul(right.len() as u64 + 1) > PAIRS_MAX {
        return Err(ErrorReply::new(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        )
        .into());
    }

    let table = Table::new(&left, &right);
    if options.only_length {
        return Ok(Reply::count(table.length));
    }

    let matches = table.matches(&left, &right);
    if options.with_offsets {
        let reported = matches.iter().filter(|run| run.bytes as i64 >= options.match_bytes_min);
        let reported = reported.map(|run| run.reply(options.with_match_lengths)).collect();
        return Ok(Reply::Map(vec![
            (Reply::text("matches"), Reply::Array(reported)),
            (Reply::text("len"), Reply::count(table.length)),
        ]));
    }

    // Backtracking has found the matches from the last to the first.
    let parts = matches.iter().rev().filter_map(|run| left.get(run.left..run.left + run.bytes));
    Ok(Reply::Bulk(Bytes::from(parts.collect::<Vec<_>>().concat())))
}

/// A run of consecutive bytes that are equal in both strings.
#[derive(Debug, Clone, Copy)]
struct Match {
    left: usize,
    right: usize,
    bytes: usize,
}

impl Match {
    fn reply(&self, with_length: bool) -> Reply {
        let range = |start: usize| {
            Reply::Array(vec![Reply::count(start), Reply::count((start + self.bytes).saturating_sub(1))])
        };
        let mut all = vec![range(self.left), range(self.right)];
        if with_length {
            all.push(Reply::count(self.bytes));
        }
        Reply::Array(all)
    }
}

const WORD_BITS: usize = u64::BITS as usize;

/// The dynamic-programming table, reduced to what backtracking needs: one bit per pair of bytes instead of a
/// length.
struct Table {
    /// Length of the longest common subsequence.
    length: usize,
    /// One row per byte of the left string, with one bit per byte of the right string. A bit is set if
    /// dropping the left byte gives a longer subsequence than dropping the right one.
    rows: Vec<u64>,
    words_per_row: usize,
}

impl Table {
    /// Computes the length of the longest common subsequence by dynamic programming, and records for each pair of bytes
    /// in which direction backtracking continues: its bit in `rows` is set if dropping the left byte gives a longer
    /// subsequence than dropping the right one.
    fn new(left: &[u8], right: &[u8]) -> Table {
        let words_per_row = right.len().div_ceil(WORD_BITS);
        let mut rows = Vec::with_capacity(left.len() * words_per_row);
        // The subsequence lengths for the part of the left string processed so far and each prefix of the
        // right string.
        let mut lengths = vec![0u32; right.len()];

        for byte in left {
            let mut diagonal = 0;
            let mut before = 0;
            for (others, lengths) in right.chunks(WORD_BITS).zip(lengths.chunks_mut(WORD_BITS)) {
                let mut word = 0u64;
                for (bit, (other, length)) in others.iter().zip(lengths).enumerate() {
                    let above = *length;
                    word |= u64::from(above > before) << bit;
                    *length = if byte == other { diagonal + 1 } else { above.max(before) };
                    diagonal = above;
                    before = *length;
                }
                rows.push(word);
            }
        }

        Table { length: lengths.last().map_or(0, |length| *length as usize), rows, words_per_row }
    }

    /// Backtracks through the table from the ends of both strings, and returns the runs of equal bytes that make up the
    /// longest common subsequence, the last one first.
    fn matches(&self, left: &[u8], right: &[u8]) -> Vec<Match> {
        let mut left_end = left.len();
        let mut right_end = right.len();
        let mut matches = Vec::new();
        let mut current_run = None::<Match>;

        while let (Some(row), Some(column)) = (left_end.checked_sub(1), right_end.checked_sub(1)) {
            if left.get(row) == right.get(column) {
                let bytes = current_run.map_or(0, |run| run.bytes) + 1;
                current_run = Some(Match { left: row, right: column, bytes });
                left_end = row;
                right_end = column;
                continue;
            }

            matches.extend(current_run.take());
            let word = self.rows.get(row * self.words_per_row + column / WORD_BITS).copied().unwrap_or(0);
            let drops_left = word >> (column % WORD_BITS) & 1 == 1;
            if drops_left {
                left_end = row;
            } else {
                right_end = column;
            }
        }

        matches.extend(current_run);
        matches
    }
}
