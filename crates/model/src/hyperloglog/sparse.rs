//! The sparse encoding: runs of equal registers:
//!
//! ```text
//! 00llllll            l + 1 registers are 0: up to 64
//! 01llllll llllllll   the same, up to 16,384; the higher bits first
//! 1vvvvvll            l + 1 registers are v + 1: up to 4 of up to 32
//! ```

use super::estimate::{Histogram, RANKS};
use super::{REGISTERS, Registers};
use std::fmt::Write;

const SHORT_ZEROS_MAX: usize = 64;
const EQUAL_MAX: usize = 4;
const RANK_MAX: u8 = 32;
/// The number of runs examined for merging after a change, starting with the one before the changed run.
const JOINED_RUNS_MAX: usize = 5;

/// A run of equal registers, and its encoded size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    rank: u8,
    registers: usize,
    bytes: usize,
}

impl Run {
    /// The run at the beginning of `runs`.
    fn read(runs: &[u8]) -> Option<Run> {
        let first = *runs.first()?;
        let length = usize::from(first & 0x3f);
        Some(match first >> 6 {
            0 => Run { rank: 0, registers: length + 1, bytes: 1 },
            1 => Run { rank: 0, registers: (length << 8 | usize::from(*runs.get(1)?)) + 1, bytes: 2 },
            _ => Run { rank: (first >> 2 & 0x1f) + 1, registers: length % EQUAL_MAX + 1, bytes: 1 },
        })
    }

    /// Appends a run of `registers` registers in Redis' encoding: `1vvvvvll` for a rank of `v + 1`, and `00llllll` or
    /// `01llllll llllllll` for zeros, where the length is `l + 1`. Appends nothing if `registers` is 0.
    fn write(into: &mut Vec<u8>, rank: u8, registers: usize) {
        let Some(length) = registers.checked_sub(1) else { return };
        if rank > 0 {
            into.push(0x80 | (rank - 1) << 2 | length as u8);
        } else if registers <= SHORT_ZEROS_MAX {
            into.push(length as u8);
        } else {
            into.extend_from_slice(&(0x4000 | length as u16).to_be_bytes());
        }
    }
}

/// Returns the encoding in which all registers are 0.
pub(super) fn empty() -> Vec<u8> {
    let mut runs = Vec::with_capacity(2);
    Run::write(&mut runs, 0, REGISTERS);
    runs
}

/// Iterates over the runs with their byte offsets. Stops at a truncated run.
fn walk(runs: &[u8]) -> impl Iterator<Item = (usize, Run)> {
    let mut offset = 0;
    std::iter::from_fn(move || {
        let run = Run::read(runs.get(offset..)?)?;
        offset += run.bytes;
        Some((offset - run.bytes, run))
    })
}

/// Decodes all registers. Returns `None` if the runs do not add up to the number of registers.
pub(super) fn registers(runs: &[u8]) -> Option<Registers> {
    let mut all = [0; REGISTERS];
    let mut filled = 0;
    let mut read = 0;
    for (offset, run) in walk(runs) {
        let end = filled + run.registers;
        all.get_mut(filled..end)?.fill(run.rank);
        filled = end;
        read = offset + run.bytes;
    }
    (filled == REGISTERS && read == runs.len()).then_some(all)
}

/// Counts the registers with each rank. Returns `None` if the runs do not add up to the number of registers.
pub(super) fn histogram(runs: &[u8]) -> Option<Histogram> {
    let mut with_rank = [0; RANKS];
    let mut registers = 0;
    let mut read = 0;
    for (offset, run) in walk(runs) {
        registers += run.registers;
        if registers > REGISTERS {
            return None;
        }
        *with_rank.get_mut(usize::from(run.rank))? += run.registers as u32;
        read = offset + run.bytes;
    }
    (registers == REGISTERS && read == runs.len()).then_some(with_rank)
}

/// The result of an attempt to raise a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Raised {
    /// The HyperLogLog register was lower, and has been raised to the new value.
    Yes,
    /// The HyperLogLog register was already at least as high as the new value, and is unchanged.
    No,
    /// The sparse encoding cannot represent the new value, or would exceed the size limit. Nothing has
    /// changed.
    NoRoom,
}

/// Raises a register of a sparse HyperLogLog to `rank`, unless that encoding cannot hold the rank or would grow beyond
/// `bytes_max`. Returns `None` if no run contains the register, which means that the runs are damaged.
pub(super) fn raise(runs: &mut Vec<u8>, register: usize, rank: u8, bytes_max: usize) -> Option<Raised> {
    if rank > RANK_MAX {
        return Some(Raised::NoRoom);
    }

    let mut first_register = 0;
    let mut previous_offset = 0;
    let (offset, run) = walk(runs).find(|(offset, run)| {
        let found = register < first_register + run.registers;
        if !found {
            first_register += run.registers;
            previous_offset = *offset;
        }
        found
    })?;
    if run.rank >= rank {
        return Some(Raised::No);
    }

    // Split the run in three: the registers before this one, the register itself, and those after it.
    let mut parts = Vec::with_capacity(5);
    Run::write(&mut parts, run.rank, register - first_register);
    Run::write(&mut parts, rank, 1);
    Run::write(&mut parts, run.rank, first_register + run.registers - register - 1);
    if parts.len() > run.bytes && runs.len() + parts.len() - run.bytes > bytes_max {
        return Some(Raised::NoRoom);
    }

    runs.splice(offset..offset + run.bytes, parts);
    merge_equal_runs(runs, previous_offset);
    Some(Raised::Yes)
}

/// Merges adjacent runs of equal registers, starting at `offset`. It merges exactly as far as Redis does,
/// so that the same registers yield the same string.
fn merge_equal_runs(runs: &mut Vec<u8>, mut offset: usize) {
    for _ in 0..JOINED_RUNS_MAX {
        let Some(run) = runs.get(offset..).and_then(Run::read) else { return };
        let next = runs.get(offset + run.bytes..).and_then(Run::read);
        match next {
            Some(next)
                if run.rank > 0 && next.rank == run.rank && run.registers + next.registers <= EQUAL_MAX =>
            {
                let mut joined = Vec::with_capacity(1);
                Run::write(&mut joined, run.rank, run.registers + next.registers);
                runs.splice(offset..offset + run.bytes + next.bytes, joined);
            }
            _ => offset += run.bytes,
        }
    }
}

/// Formats the runs as `PFDEBUG DECODE` shows them: `z` is a run of zeros in one byte, `Z` one in two bytes, and `v` a
/// run of another rank.
pub(super) fn describe(runs: &[u8]) -> String {
    let mut text = String::new();
    for (_, Run { rank, registers, bytes }) in walk(runs) {
        let space = if text.is_empty() { "" } else { " " };
        // Writing to a string cannot fail.
        let _ = match (rank, bytes) {
            (0, 1) => write!(text, "{space}z:{registers}"),
            (0, _) => write!(text, "{space}Z:{registers}"),
            _ => write!(text, "{space}v:{rank},{registers}"),
        };
    }
    text
}
