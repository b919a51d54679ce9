//! Adjacent members of a sorted set in memory.
//!
//! The members stay where they were added. Their order is in two small arrays, so that an insertion or a removal moves
//! nine bytes for each later member, and a search reads only scores.

use smallvec::SmallVec;
use std::ops::Range;

/// The capacity of a chunk changes in steps of this many members.
pub(super) const CAPACITY_STEP: usize = 16;

/// A longer member is allocated separately.
const INLINE_BYTES: usize = 24;
/// The allocator's overhead for such a member.
const ALLOCATION_BYTES: usize = 8;
/// The memory of a member in a chunk.
pub(super) const SLOT_BYTES: usize = size_of::<Member>() + size_of::<u64>() + size_of::<u8>();

/// The number of scores in a cache line.
const LINE_SCORES: usize = 8;

type Member = SmallVec<u8, INLINE_BYTES>;

/// Up to 256 members, which are addressed by their index in ascending order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Chunk {
    scores: Vec<u64>,
    /// The place in `members` for each index.
    places: Vec<u8>,
    members: Vec<Member>,
}

/// Returns the first eight bytes of a member as a number. Members sort in the order of these numbers.
pub(super) fn score_of(member: &[u8]) -> u64 {
    let padded = || std::array::from_fn(|at| member.get(at).copied().unwrap_or(0));
    u64::from_be_bytes(member.first_chunk().copied().unwrap_or_else(padded))
}

/// Returns the memory that a member needs outside its chunk.
pub(super) fn allocated_bytes(member: &[u8]) -> usize {
    if member.len() > INLINE_BYTES { member.len() + ALLOCATION_BYTES } else { 0 }
}

/// Returns the number of entries before `member`. `scores` has the score of each entry, of which `lower` are less than
/// the member's. `entry` returns an entry, which is necessary only if it has the same score.
#[inline]
pub(super) fn count_before<'m>(
    scores: &[u64],
    lower: usize,
    member: &[u8],
    entry: impl Fn(usize) -> &'m [u8],
) -> usize {
    let score = score_of(member);
    if scores.get(lower) != Some(&score) {
        return lower;
    }

    // Few entries have the same score in most sets, but all of them do in some.
    let mut tied = 1;
    while scores.get(lower + tied) == Some(&score) {
        tied *= 2;
    }

    // `tied` is now an upper bound for the number of entries with that score. Search among them.
    let mut low = lower;
    let mut high = scores.len().min(lower + tied);
    while low < high {
        let middle = low.midpoint(high);
        if scores[middle] == score && entry(middle) < member {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

impl Chunk {
    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns the memory usage in bytes, without the members that are allocated separately.
    pub(super) fn bytes(&self) -> usize {
        self.members.capacity() * SLOT_BYTES
    }

    pub(super) fn get(&self, index: usize) -> &[u8] {
        &self.members[usize::from(self.places[index])]
    }

    pub(super) fn last(&self) -> &[u8] {
        self.get(self.len() - 1)
    }

    /// Returns the score of the last member, or 0 if there is none.
    pub(super) fn last_score(&self) -> u64 {
        self.scores.last().copied().unwrap_or(0)
    }

    pub(super) fn range(&self, indexes: Range<usize>) -> impl DoubleEndedIterator<Item = &[u8]> + Clone {
        self.places[indexes].iter().map(|place| &self.members[usize::from(*place)][..])
    }

    /// Returns the index of the first member that is not less than `member`.
    pub(super) fn seek(&self, member: &[u8]) -> usize {
        // The chunk is rarely in the CPU's cache. Each read of a binary search would wait for the one before it, whereas
        // these reads of one score from each cache line overlap.
        let score = score_of(member);
        let (lines, _) = self.scores.as_chunks::<LINE_SCORES>();
        let lower_lines = lines.iter().filter(|[.., last]| *last < score).count();

        let start = lower_lines * LINE_SCORES;
        let lower = start + self.scores[start..].iter().take_while(|other| **other < score).count();
        count_before(&self.scores, lower, member, |index| self.get(index))
    }

    pub(super) fn insert(&mut self, index: usize, member: &[u8]) {
        self.insert_owned(index, Member::from(member));
    }

    /// Inserts a member at `index` in ascending order. The member itself is appended to `members`, and only its score
    /// and its place there are inserted in order, which moves far fewer bytes.
    fn insert_owned(&mut self, index: usize, member: Member) {
        // Grow in small steps, because doubling would waste the memory of the cache.
        if self.len() == self.members.capacity() {
            self.scores.reserve_exact(CAPACITY_STEP);
            self.places.reserve_exact(CAPACITY_STEP);
            self.members.reserve_exact(CAPACITY_STEP);
        }

        let place = u8::try_from(self.len()).expect("a chunk is split before it is full");
        self.scores.insert(index, score_of(&member));
        self.places.insert(index, place);
        self.members.push(member);
    }

    /// Removes the member at `index` in ascending order, and frees the spare capacity if there is much of it.
    pub(super) fn remove(&mut self, index: usize) {
        self.scores.remove(index);
        let freed = self.places.remove(index);
        self.members.swap_remove(freed.into());

        // `swap_remove` has moved the member in the last place to the freed one.
        let moved = self.len() as u8;
        for place in &mut self.places {
            *place = if *place == moved { freed } else { *place };
        }

        if self.members.capacity() > self.len() + 2 * CAPACITY_STEP {
            let capacity = self.len() + CAPACITY_STEP;
            self.scores.shrink_to(capacity);
            self.places.shrink_to(capacity);
            self.members.shrink_to(capacity);
        }
    }

    /// Adds the members of `later`, which are all greater.
    pub(super) fn append(&mut self, later: Chunk) {
        for member in later.into_members() {
            self.insert_owned(self.len(), member);
        }
    }

    /// Removes the greater half of the members, and returns it.
    pub(super) fn split_off_half(&mut self) -> Chunk {
        let lower_len = self.len() / 2;
        let mut upper = Chunk::default();
        for member in std::mem::take(self).into_members() {
            let half = if self.len() < lower_len { &mut *self } else { &mut upper };
            half.insert_owned(half.len(), member);
        }
        upper
    }

    fn into_members(mut self) -> impl Iterator<Item = Member> {
        self.places.into_iter().map(move |place| std::mem::take(&mut self.members[usize::from(place)]))
    }
}
