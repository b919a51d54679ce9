//! Builds the reply for a range of a large sorted set in one buffer. This serves the usual queries, such as the top ten of
//! a leaderboard or the due jobs of a queue, without an allocation for each member.

use super::members::{Member, Members, Shape};
use super::name::NAME_BYTES_MAX;
use super::{Expanded, Part};
use crate::context::Context;
use crate::error::Stop;
use crate::packed::Packer;
use crate::reply::{Container, Reply};

/// The room that is allocated for each expected member and its score, and for how many members at most.
const MEMBER_BYTES: usize = 32;
const RESERVED_MEMBERS_MAX: usize = 32;

impl Context<'_, '_> {
    /// Builds the reply with the members in `part` of the expanded sorted set whose metadata is `all`, with their
    /// scores if `has_scores`. This is a fast path that uses one buffer for all members. It returns `None` unless a
    /// single short scan yields them in the order of the reply.
    pub(super) fn range_reply(
        &self,
        key: &[u8],
        all: &Expanded,
        part: &Part<'_>,
        has_scores: bool,
    ) -> Result<Option<Reply>, Stop> {
        let members = Members { key, shape: Shape::Sorted, incarnation: all.incarnation };
        let Some((range, selection)) = self.selection(&members, all.count, part)? else { return Ok(None) };

        let is_nearer_to_other_end = selection.skip as u64 > all.count / 2;
        if selection.count == 0 || is_nearer_to_other_end || self.is_far(selection.skip) {
            return Ok(None);
        }

        let range = if selection.is_reversed { range.backward() } else { range };
        let range = range.limit(selection.skip.saturating_add(selection.count));
        let is_selected = |place| place >= selection.skip;

        let mut found = Packer::unlimited(selection.count.min(RESERVED_MEMBERS_MAX) * MEMBER_BYTES);
        let mut has_long_name = false;
        self.visit_members(&members, &range, is_selected, size_of::<Member>(), &mut |name, score| {
            has_long_name |= name.len() > NAME_BYTES_MAX;
            found.push(name);
            if has_scores {
                found.push(score);
            }
        })?;

        // The keys of members with long names are not in the order of those names.
        if has_long_name {
            return Ok(None);
        }

        let container = if has_scores { Container::Scores } else { Container::Array };
        let found = found.into_packed(None)?;
        Ok(Some(Reply::strings(container, &found, found.iter().rest())))
    }
}
