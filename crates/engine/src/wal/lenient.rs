//! Reads a log while skipping its damaged parts, for checks and salvage. Modifies nothing.

use super::reader::{FIRST_GROUP_AT, SegmentReader};
use super::segments::{self, Segment};
use crate::error::{Error, Result};
use crate::fs::Fs;
use crate::types::Sequence;
use std::path::Path;

/// Passes every intact record of every segment in `dir` to `replay`, in order. Returns the damage that was
/// found: missing segments from `needed_from` on, bad headers and bad groups. The log is known to have been
/// durable up to `reaches`.
pub(crate) fn read_intact_records(
    fs: &dyn Fs,
    dir: &Path,
    needed_from: Sequence,
    reaches: Sequence,
    replay: &mut dyn FnMut(Sequence, &[u8]),
) -> Result<Vec<Error>> {
    let mut damages = Vec::new();
    // The chain of segments is resolved only to report a missing or unreadable one.
    if let Err(error) = segments::resolve(fs, dir, needed_from) {
        damages.push(only_damage(error)?);
    }

    let segments = segments::all_valid(fs, dir)?;
    for (index, segment) in segments.iter().enumerate() {
        let next = segments.get(index + 1).map(|next| next.header);
        let end = next.filter(|next| next.previous_id == segment.header.id).map(|next| next.previous_end);
        // If the next segment does not link to this one, this one was cut off or a segment is missing. Its
        // end is then unknown, so all intact groups are read.
        read_segment(fs, segment, end, needed_from, reaches, &mut damages, replay)?;
    }
    Ok(damages)
}

/// Passes the intact records of one log segment to `replay`, up to the offset `end` if that is known. Adds each bad
/// group to `damages` and continues at the next valid one. A torn tail and discarded records below `needed_from` are
/// not damage. The log is known to have been durable up to `reaches`.
fn read_segment(
    fs: &dyn Fs,
    segment: &Segment,
    end: Option<u64>,
    needed_from: Sequence,
    reaches: Sequence,
    damages: &mut Vec<Error>,
    replay: &mut dyn FnMut(Sequence, &[u8]),
) -> Result<()> {
    let mut reader = SegmentReader::open(fs, segment.clone())?;
    let mut offset = FIRST_GROUP_AT;
    let mut next = segment.header.first_sequence;

    while end.is_none_or(|end| offset < end) {
        let bad = match reader.group_at(offset)? {
            Ok(group) => {
                let records = reader.records(group, &mut |sequence, record| {
                    replay(sequence, record);
                    Ok(())
                });
                match records {
                    Ok(after) => next = after,
                    Err(error) => damages.push(only_damage(error)?),
                }
                offset = group.end();
                continue;
            }
            Err(bad) => bad,
        };

        if let Some(group) = reader.skip_unneeded(offset, next, needed_from)? {
            offset = group.offset;
            continue;
        }

        // In the newest segment, a bad group that is not known to have been durable is a torn tail.
        let is_torn = end.is_none() && next > reaches && reader.proof_of_durability(offset, next)?.is_none();
        if is_torn {
            return Ok(());
        }

        let expected = format!("a group that begins at sequence {next}");
        damages.push(Error::damaged(&segment.path, offset, expected, bad.found));
        match reader.next_group(offset, next)?.filter(|&later| end.is_none_or(|end| later < end)) {
            Some(later) => offset = later,
            None => return Ok(()),
        }
    }
    Ok(())
}

/// Returns `Ok` with an error that means damage, so that it can be collected, and fails with any other.
fn only_damage(error: Error) -> Result<Error> {
    match error {
        Error::Damaged { .. } => Ok(error),
        other => Err(other),
    }
}
