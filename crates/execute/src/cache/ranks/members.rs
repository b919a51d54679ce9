//! Members of a sorted set in memory, in order. They can be found by their key and by their rank.
//!
//! A member is its key in the score index without the set's prefix: the encoded score, followed by the name. Members
//! are kept in chunks. The scores, which decide most comparisons, and the sizes of the chunks, which are summed for a
//! rank, are also in arrays of their own, so that a lookup reads few cache lines.

use smallvec::SmallVec;
use std::ops::Range;

/// A chunk with more members is split in half.
const CHUNK_MEMBERS_MAX: usize = 128;
/// A chunk with fewer members is merged with a neighbour, which bounds the memory of a set that has shrunk.
const CHUNK_MEMBERS_MIN: usize = CHUNK_MEMBERS_MAX / 8;
/// The capacity of a chunk changes in steps of this many members.
const CAPACITY_STEP: usize = 16;

/// A longer member is allocated separately.
const INLINE_BYTES: usize = 24;
/// The allocator's overhead for such a member.
const ALLOCATION_BYTES: usize = 8;
/// The memory of a member in a chunk.
const SLOT_BYTES: usize = size_of::<Member>() + size_of::<u64>();
/// The memory of a chunk in addition to its members.
const CHUNK_BYTES: usize = size_of::<Chunk>() + size_of::<u64>() + size_of::<u32>();

type Member = SmallVec<[u8; INLINE_BYTES]>;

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

#[derive(Debug, Default, PartialEq, Eq)]
struct Chunk {
    scores: Vec<u64>,
    members: Vec<Member>,
}

/// The position of a member, or the end of the set. It is valid until the set changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    chunk: usize,
    index: usize,
}

/// Returns the first eight bytes of a member as a number. Members sort in the order of these numbers.
fn score_of(member: &[u8]) -> u64 {
    let padded = || std::array::from_fn(|at| member.get(at).copied().unwrap_or(0));
    u64::from_be_bytes(member.first_chunk().copied().unwrap_or_else(padded))
}

fn allocated_bytes(member: &[u8]) -> usize {
    if member.len() > INLINE_BYTES { member.len() + ALLOCATION_BYTES } else { 0 }
}

/// Returns the number of entries before `member`. `scores` has the score of each entry, and `entry` returns one, which
/// is necessary only if it has the same score.
fn count_before<'m>(scores: &[u64], member: &[u8], entry: impl Fn(usize) -> &'m [u8]) -> usize {
    let score = score_of(member);
    let mut low = scores.partition_point(|other| *other < score);
    if scores.get(low) != Some(&score) {
        return low;
    }
    let mut high = low + scores[low..].partition_point(|other| *other == score);
    while low < high {
        let middle = low.midpoint(high);
        if entry(middle) < member {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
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
        let chunk = count_before(&self.last_scores, member, |chunk| self.chunks[chunk].last());
        let in_chunk = |chunk: &Chunk| count_before(&chunk.scores, member, |index| &chunk.members[index]);
        Position { chunk, index: self.chunks.get(chunk).map_or(0, in_chunk) }
    }

    /// Returns the number of members before `position`.
    pub(super) fn rank(&self, position: Position) -> usize {
        let (before, after) = self.counts.split_at(position.chunk);
        let sum = |counts: &[u32]| counts.iter().map(|count| *count as usize).sum::<usize>();
        position.index + if before.len() <= after.len() { sum(before) } else { self.count - sum(after) }
    }

    /// Returns the member with this rank.
    pub(super) fn get(&self, mut rank: usize) -> Option<&[u8]> {
        for (chunk, count) in self.counts.iter().enumerate() {
            match rank.checked_sub(*count as usize) {
                Some(rest) => rank = rest,
                None => return Some(&self.chunks[chunk].members[rank]),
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
            let members = &self.chunks[chunk].members;
            let from = if chunk == start.chunk { start.index } else { 0 };
            let to = if chunk == end.chunk { end.index } else { members.len() };
            members[from..to].iter().map(|member| &member[..])
        })
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.range(Members::start()..self.end())
    }

    fn is_at(&self, position: Position, member: &[u8]) -> bool {
        self.chunks.get(position.chunk).is_some_and(|chunk| *chunk.members[position.index] == *member)
    }

    /// Adds a member that is greater than all others.
    pub(crate) fn push(&mut self, member: &[u8]) {
        debug_assert!(self.chunks.last().is_none_or(|chunk| chunk.last() < member));
        if self.counts.last().is_none_or(|count| *count as usize >= CHUNK_MEMBERS_MAX - CAPACITY_STEP) {
            self.add_chunk(self.chunks.len(), Chunk::default());
        }
        let chunk = self.chunks.len() - 1;
        self.insert_at(Position { chunk, index: self.chunks[chunk].members.len() }, member);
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
        self.change_chunk(chunk, |Chunk { scores, members }| {
            if members.len() == members.capacity() {
                scores.reserve_exact(CAPACITY_STEP);
                members.reserve_exact(CAPACITY_STEP);
            }
            scores.insert(index, score_of(member));
            members.insert(index, Member::from_slice(member));
        });
        self.split_if_large(chunk);
    }

    /// Removes a member, if it is present.
    pub(super) fn remove(&mut self, member: &[u8]) {
        let position @ Position { chunk, index } = self.seek(member);
        if !self.is_at(position, member) {
            return;
        }
        self.count -= 1;
        self.bytes -= allocated_bytes(member);
        self.change_chunk(chunk, |Chunk { scores, members }| {
            scores.remove(index);
            members.remove(index);
        });
        match self.counts[chunk] as usize {
            0 => _ = self.take_chunk(chunk),
            ..CHUNK_MEMBERS_MIN if self.chunks.len() > 1 => {
                self.merge_with_next(chunk.min(self.chunks.len() - 2));
            }
            _ => {}
        }
    }

    fn merge_with_next(&mut self, chunk: usize) {
        let mut next = self.take_chunk(chunk + 1);
        self.change_chunk(chunk, |Chunk { scores, members }| {
            scores.append(&mut next.scores);
            members.append(&mut next.members);
        });
        self.split_if_large(chunk);
    }

    fn split_if_large(&mut self, chunk: usize) {
        let count = self.counts[chunk] as usize;
        if count > CHUNK_MEMBERS_MAX {
            let split = |all: &mut Chunk| Chunk {
                scores: all.scores.split_off(count / 2),
                members: all.members.split_off(count / 2),
            };
            let upper = self.change_chunk(chunk, split);
            self.add_chunk(chunk + 1, upper);
        }
    }

    /// Changes a chunk, frees its unused capacity, and updates its summary.
    fn change_chunk<T>(&mut self, at: usize, change: impl FnOnce(&mut Chunk) -> T) -> T {
        let chunk = &mut self.chunks[at];
        self.bytes -= chunk.bytes();
        let result = change(chunk);
        let count = chunk.members.len();
        if chunk.members.capacity() > count + 2 * CAPACITY_STEP {
            chunk.scores.shrink_to(count + CAPACITY_STEP);
            chunk.members.shrink_to(count + CAPACITY_STEP);
        }
        self.bytes += chunk.bytes();
        (self.last_scores[at], self.counts[at]) = (chunk.scores.last().copied().unwrap_or(0), count as u32);
        result
    }

    fn add_chunk(&mut self, at: usize, chunk: Chunk) {
        self.bytes += chunk.bytes();
        self.last_scores.insert(at, chunk.scores.last().copied().unwrap_or(0));
        self.counts.insert(at, chunk.members.len() as u32);
        self.chunks.insert(at, chunk);
    }

    fn take_chunk(&mut self, at: usize) -> Chunk {
        self.bytes -= self.chunks[at].bytes();
        self.last_scores.remove(at);
        self.counts.remove(at);
        self.chunks.remove(at)
    }
}

impl Chunk {
    fn last(&self) -> &[u8] {
        &self.members[self.members.len() - 1]
    }

    fn bytes(&self) -> usize {
        self.members.capacity() * SLOT_BYTES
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
