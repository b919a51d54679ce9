//! Copies of streams, with their groups and pending entries.

use super::entries::{ENTRIES, Stream};
use super::group::SPACES;
use crate::context::Context;
use crate::error::Stop;

/// Copies the stream under `from` to `to`, if it exists, with its consumer groups and its time to live. `SPACES` are
/// the key ranges that hold the groups, their consumers and their pending entries.
pub(crate) fn copy<'r>(context: &mut Context<'_, 'r>, from: &'r [u8], to: &'r [u8]) -> Result<(), Stop> {
    let Some(stream) = Stream::open(context, from)? else { return Ok(()) };
    context.expect_work(usize::try_from(stream.state.length).unwrap_or(usize::MAX))?;
    let copy = Stream::create_like(context, to, &stream)?;

    // Skip trimmed entries that are still stored: those below the first id, or all of them if the stream is
    // empty.
    let entries = stream.all(ENTRIES).from(&stream.state.first_id.to_bytes());
    let entries = (stream.state.length > 0).then_some((ENTRIES, entries));
    for (space, range) in SPACES.map(|space| (space, stream.all(space))).into_iter().chain(entries) {
        copy.copy_range(context, space, range)?;
    }

    copy.save(context);
    Ok(())
}
