//! Members of a sorted set in memory, in order. They can be found by their key and by their rank.
//!
//! A member is its key in the score index without the set's prefix: the encoded score, followed by the name. Members
//! are kept in [chunks](super::chunk). Their last scores, which decide most comparisons, and their sizes, which are summed for a
//! rank, are also in arrays of their own, so that a lookup reads few cache lines.

use super::chunk::{CAPACITY_STEP, Chunk, SLOT_BYTES, allocated_bytes, count_before, score_of};
use std::ops::Range;

/// A chunk with more members is split in half.
const CHUNK_MEMBERS_MAX: usize = 128;
/// A chunk with fewer members is merged with a neighbour, which bounds the memory of a set that has shrunk.
const CHUNK_MEMBERS_MIN: usize = CHUNK_MEMBERS_MAX / 8;
/// The memory of a chunk in addition to its members.
const CHUNK_BYTES: usize = size_of::<Chunk>() + size_of::<u64>() + size_of::<u32>();

/// An ordered set of members.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    /// No chunk is empty.
    chunks: Vec<Chunk>,
    /// The score of each chunk's last member.
    last_scores: Vec<u64>,
    /// The number of members in each chunk.
    counts: Vec<u32>,
    count: usize,
    bytes: usize,
}

/// The position of a member, or the end of the set. It is valid until the set changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    chunk: usize,
    index: usize,
}

impl Members {
    /// The least memory that a member takes, in bytes.
    pub(super) const MEMBER_BYTES_MIN: usize = SLOT_BYTES;

    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Returns the memory usage in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.chunks.len() * CHUNK_BYTES
    }

    pub(super) fn start() -> Position {
        Position { chunk: 0, index: 0 }
    }

    pub(super) fn end(&self) -> Position {
        Position { chunk: self.chunks.len(), index: 0 }
    }

    /// Returns the position of the first member that is not less than `member`.
    pub(super) fn seek(&self, member: &[u8]) -> Position {
        let score = score_of(member);
        let lower = self.last_scores.partition_point(|other| *other < score);
        let chunk = count_before(&self.last_scores, lower, member, |chunk| self.chunks[chunk].last());
        Position { chunk, index: self.chunks.get(chunk).map_or(0, |chunk| chunk.seek(member)) }
    }

    /// Returns the number of members before `position`.
    pub(super) fn rank(&self, position: Position) -> usize {
        let (before, after) = self.counts.split_at(position.chunk);
        let sum = |counts: &[u32]| counts.iter().map(|count| *count as usize).sum::<usize>();
        // Sum whichever side has fewer chunks.
        let in_earlier_chunks =
            if before.len() <= after.len() { sum(before) } else { self.count - sum(after) };
        in_earlier_chunks + position.index
    }

    /// Returns the member with this rank.
    pub(super) fn get(&self, mut rank: usize) -> Option<&[u8]> {
        for (chunk, count) in self.counts.iter().enumerate() {
            match rank.checked_sub(*count as usize) {
                Some(rest) => rank = rest,
                None => return Some(self.chunks[chunk].get(rank)),
            }
        }
        None
    }

    /// Returns the members between two positions.
    pub(super) fn range(
        &self,
        Range { start, end }: Range<Position>,
    ) -> impl DoubleEndedIterator<Item = &[u8]> + Clone {
        let end = end.max(start);
        (start.chunk..self.chunks.len().min(end.chunk + 1)).flat_map(move |chunk| {
            let members = &self.chunks[chunk];
            let from = if chunk == start.chunk { start.index } else { 0 };
            let to = if chunk == end.chunk { end.index } else { members.len() };
            members.range(from..to)
        })
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.range(Members::start()..self.end())
    }

    fn is_at(&self, position: Position, member: &[u8]) -> bool {
        self.chunks.get(position.chunk).is_some_and(|chunk| chunk.get(position.index) == member)
    }

    /// Adds a member that is greater than all others.
    pub(crate) fn push(&mut self, member: &[u8]) {
        debug_assert!(self.chunks.last().is_none_or(|chunk| chunk.last() < member));
        // Start a new chunk before the last one is full, so that later insertions do not split it at once.
        if self.counts.last().is_none_or(|count| *count as usize >= CHUNK_MEMBERS_MAX - CAPACITY_STEP) {
            self.add_chunk(self.chunks.len(), Chunk::default());
        }

        let chunk = self.chunks.len() - 1;
        self.insert_at(Position { chunk, index: self.chunks[chunk].len() }, member);
    }

    /// Adds a member, unless it is present.
    pub(super) fn insert(&mut self, member: &[u8]) {
        match self.seek(member) {
            position if position == self.end() => self.push(member),
            position if self.is_at(position, member) => {}
            position => self.insert_at(position, member),
        }
    }

    fn insert_at(&mut self, Position { chunk, index }: Position, member: &[u8]) {
        self.count += 1;
        self.bytes += allocated_bytes(member);
        self.change_chunk(chunk, |chunk| chunk.insert(index, member));
        self.split_if_large(chunk);
    }

    /// Removes a member, if it is present. Its chunk is dropped if it becomes empty, and merged with a neighbour if it
    /// becomes small.
    pub(super) fn remove(&mut self, member: &[u8]) {
        let position @ Position { chunk, index } = self.seek(member);
        if !self.is_at(position, member) {
            return;
        }

        self.count -= 1;
        self.bytes -= allocated_bytes(member);
        self.change_chunk(chunk, |chunk| chunk.remove(index));

        match self.counts[chunk] as usize {
            0 => _ = self.take_chunk(chunk),
            ..CHUNK_MEMBERS_MIN if self.chunks.len() > 1 => {
                // The last chunk has no next one, so the previous one is merged with it.
                self.merge_with_next(chunk.min(self.chunks.len() - 2));
            }
            _ => {}
        }
    }

    fn merge_with_next(&mut self, chunk: usize) {
        let next = self.take_chunk(chunk + 1);
        self.change_chunk(chunk, |chunk| chunk.append(next));
        self.split_if_large(chunk);
    }

    fn split_if_large(&mut self, chunk: usize) {
        if self.chunks[chunk].len() > CHUNK_MEMBERS_MAX {
            let upper = self.change_chunk(chunk, Chunk::split_off_half);
            self.add_chunk(chunk + 1, upper);
        }
    }

    /// Changes a chunk, and updates what is stored apart from it: its last score, its count, and the memory usage.
    fn change_chunk<T>(&mut self, index: usize, change: impl FnOnce(&mut Chunk) -> T) -> T {
        let chunk = &mut self.chunks[index];
        self.bytes -= chunk.bytes();
        let result = change(chunk);

        self.bytes += chunk.bytes();
        self.last_scores[index] = chunk.last_score();
        self.counts[index] = chunk.len() as u32;
        result
    }

    fn add_chunk(&mut self, index: usize, chunk: Chunk) {
        self.bytes += chunk.bytes();
        self.last_scores.insert(index, chunk.last_score());
        self.counts.insert(index, chunk.len() as u32);
        self.chunks.insert(index, chunk);
    }

    fn take_chunk(&mut self, index: usize) -> Chunk {
        self.bytes -= self.chunks[index].bytes();
        self.last_scores.remove(index);
        self.counts.remove(index);
        self.chunks.remove(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Returns a member. Many share a score, and some are too long to be inline.
    fn member(number: u16) -> Vec<u8> {
        let name = vec![number as u8; 1 + usize::from(number % 5) * 10];
        [&u64::from(number / 200).to_be_bytes()[..], &name].concat()
    }

    fn check(members: &Members, model: &BTreeSet<Vec<u8>>, dice: &mut fastrand::Rng) {
        let all: Vec<&[u8]> = model.iter().map(Vec::as_slice).collect();
        assert!(members.iter().eq(all.iter().copied()) && members.len() == all.len());
        let allocated = all.iter().map(|member| allocated_bytes(member)).sum::<usize>();
        assert_eq!(members.bytes, allocated + members.chunks.iter().map(Chunk::bytes).sum::<usize>());
        assert!(members.bytes <= allocated + (3 * all.len() + 4 * CAPACITY_STEP) * SLOT_BYTES);
        for _ in 0..20 {
            // A bound can be shorter than a score.
            let mut bound =
                || member(dice.u16(..4_000)).into_iter().take(dice.usize(..30)).collect::<Vec<_>>();
            let (low, high) = (bound(), bound());
            let [from, to] = [&low, &high].map(|bound| all.partition_point(|member| *member < &bound[..]));
            assert_eq!((members.rank(members.seek(&low)), members.get(from)), (from, all.get(from).copied()));
            let range = members.range(members.seek(&low)..members.seek(&high));
            assert!(range.rev().eq(all[from..to.max(from)].iter().rev().copied()));
        }
    }

    #[test]
    fn members_follow_a_model_while_the_set_grows_and_shrinks() {
        let (mut dice, mut members, mut model) =
            (fastrand::Rng::with_seed(1), Members::default(), BTreeSet::new());
        for step in 0..24_000 {
            let drawn = member(dice.u16(..4_000));
            if (dice.u8(..10) == 0) == (step % 8_000 >= 3_500) {
                members.insert(&drawn);
                model.insert(drawn);
            } else {
                let removed =
                    model.range(drawn.clone()..).next().filter(|_| step % 9 > 0).cloned().unwrap_or(drawn);
                members.remove(&removed);
                model.remove(&removed);
            }
            if step % 200 == 0 {
                check(&members, &model, &mut dice);
            }
        }
        model.iter().for_each(|member| members.remove(member));
        assert_eq!(members, Members::default());
    }
}
