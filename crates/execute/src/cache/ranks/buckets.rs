//! The rank index of a sorted set. Adjacent members are counted in buckets, so the rank of a member is the
//! sum of the preceding buckets plus its position in its own bucket.
//!
//! Buckets are grouped into chunks with their own totals, which are summed linearly. The data that is
//! searched and summed is contiguous in memory; otherwise each step through a million buckets would cost a
//! cache miss.

use kvorum_model::rest_of;
use std::cmp::Ordering;
use std::collections::VecDeque;

/// The tree key of a member in the score index, or any key between two members.
pub(crate) type Key = Box<[u8]>;

/// The maximum number of buckets (counts of adjacent sorted set members) in one chunk of a rank index. A
/// larger chunk is split.
const CHUNK_BUCKETS_MAX: usize = 1024;

/// The memory overhead of a bucket in addition to its key.
const BUCKET_BYTES: usize = size_of::<Bucket>() + size_of::<u64>() + 16;

/// A bucket of a sorted set's rank index: the number of members from the key `from` up to the next bucket's
/// key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub(crate) from: Key,
    pub(crate) count: u64,
}

/// A non-empty run of adjacent buckets in a sorted set's rank index. Each bucket counts the members in a key
/// range.
#[derive(Debug, Default)]
struct Chunk {
    start_keys: VecDeque<Key>,
    /// The [score](score_in) of each bucket's key, which decides most comparisons.
    scores: VecDeque<u64>,
    counts: VecDeque<u64>,
}

/// The first score and the member count of one chunk of a sorted set's rank index. Searches and rank sums
/// read these instead of the chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ChunkSummary {
    /// The sorted set score at which this chunk of the rank index starts, encoded to sort as an integer.
    score: u64,
    /// The number of members in the chunk.
    count: u64,
}

/// Returns the bytes at the position of the score in a key, as a number. The keys of one set sort in the same
/// order as these numbers.
fn score_in(key: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    for (to, from) in bytes.iter_mut().zip(rest_of(key)) {
        *to = *from;
    }
    u64::from_be_bytes(bytes)
}

/// Returns the number of leading indexes in `0..len` for which `is_before` holds, by binary search.
fn partition(len: usize, is_before: impl Fn(usize) -> bool) -> usize {
    let mut low = 0;
    let mut high = len;
    while low < high {
        let middle = low.midpoint(high);
        if is_before(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

/// The rank index of a sorted set: consecutive key ranges (buckets), each with its number of members. The
/// first bucket starts at the empty key, before any member.
#[derive(Debug)]
pub(crate) struct Buckets {
    chunks: Vec<Chunk>,
    /// The summary of each chunk.
    summaries: Vec<ChunkSummary>,
    /// The number of members in the whole sorted set.
    count: u64,
    bytes: usize,
    /// The target number of members per bucket. A bucket is split when it has twice as many.
    every: u64,
}

/// A bucket and its position in the set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BucketPosition {
    /// The start key of the bucket; empty for the first bucket.
    pub(crate) from: Key,
    /// The start key of the next bucket.
    pub(crate) to: Option<Key>,
    /// The number of members before the bucket.
    pub(crate) before: u64,
    /// The number of members in the bucket.
    pub(crate) count: u64,
    /// The target number of sorted set members per bucket of the rank index.
    pub(crate) every: u64,
}

/// Merges each pair of adjacent buckets into one.
pub(crate) fn halve(buckets: impl IntoIterator<Item = Bucket>) -> Vec<Bucket> {
    let mut buckets = buckets.into_iter();
    let mut halved = Vec::new();
    while let Some(mut bucket) = buckets.next() {
        bucket.count += buckets.next().map_or(0, |next| next.count);
        halved.push(bucket);
    }
    halved
}

impl Buckets {
    /// Creates a sorted set's rank index from sorted buckets (key ranges with their member counts), whose target size
    /// is `every` members. The first bucket is extended to the start of the set.
    pub(crate) fn new(mut buckets: Vec<Bucket>, every: u64) -> Buckets {
        match buckets.first_mut() {
            Some(first) => first.from = Key::default(),
            None => buckets.push(Bucket { from: Key::default(), count: 0 }),
        }

        let count = buckets.iter().map(|bucket| bucket.count).sum();
        let bytes = buckets.iter().map(Bucket::bytes).sum();

        // Chunks, which are runs of adjacent buckets, start half full so that they can grow before they are split.
        let mut chunks = Vec::with_capacity(buckets.len().div_ceil(CHUNK_BUCKETS_MAX / 2));
        let mut buckets = buckets.into_iter().peekable();
        while buckets.peek().is_some() {
            chunks.push(Chunk::of(buckets.by_ref().take(CHUNK_BUCKETS_MAX / 2)));
        }

        let summaries = chunks.iter().map(Chunk::summary).collect();
        Buckets { chunks, summaries, count, bytes, every }
    }

    /// Merges the buckets in pairs if their target size is below `every_max`. Returns whether it did.
    pub(crate) fn thin_out(&mut self, every_max: u64) -> bool {
        if self.every >= every_max {
            return false;
        }

        let all = std::mem::take(&mut self.chunks).into_iter().flat_map(Chunk::into_buckets);
        *self = Buckets::new(halve(all), self.every * 2);
        true
    }

    /// Returns the memory usage in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.chunks.len() * (size_of::<Chunk>() + size_of::<ChunkSummary>())
    }

    /// Returns the buckets in order.
    pub(crate) fn into_parts(self) -> Vec<Bucket> {
        self.chunks.into_iter().flat_map(Chunk::into_buckets).collect()
    }

    /// Returns the number of members in the whole sorted set.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the indexes of the chunk and the bucket that contain a key: the last of each that starts at or before
    /// it. The search compares the scores in the chunks' summaries, and whole keys only on a tie.
    fn index(&self, key: &[u8]) -> (usize, usize) {
        let score = score_in(key);
        let starts_not_after_key = |chunk_index: usize| {
            let order = self
                .summaries
                .get(chunk_index)
                .map_or(Ordering::Greater, |summary| summary.score.cmp(&score));
            match order {
                Ordering::Equal => {
                    self.chunks.get(chunk_index).is_some_and(|chunk| chunk.starts_at_or_before(0, key))
                }
                _ => order.is_lt(),
            }
        };

        let chunk_index = partition(self.summaries.len(), starts_not_after_key).saturating_sub(1);
        (chunk_index, self.chunks.get(chunk_index).map_or(0, |chunk| chunk.index(score, key)))
    }

    /// Returns the bucket that contains a key.
    pub(crate) fn of_key(&self, key: &[u8]) -> Option<BucketPosition> {
        self.place(self.index(key))
    }

    /// Returns the bucket that contains the member with this rank, or the last bucket if the rank is past the
    /// end.
    pub(crate) fn of_rank(&self, rank: u64) -> Option<BucketPosition> {
        // Skip whole chunks (runs of adjacent buckets) by their totals, and then buckets within the remaining chunk.
        let mut chunk = 0;
        let mut remaining = rank;
        while let Some(summary) = self.summaries.get(chunk)
            && remaining >= summary.count
            && chunk + 1 < self.summaries.len()
        {
            remaining -= summary.count;
            chunk += 1;
        }

        let mut bucket = 0;
        let counts = &self.chunks.get(chunk)?.counts;
        while let Some(count) = counts.get(bucket)
            && remaining >= *count
            && bucket + 1 < counts.len()
        {
            remaining -= count;
            bucket += 1;
        }

        self.place((chunk, bucket))
    }

    /// Returns the key range of the bucket with these indexes, its number of members, and the number of members before
    /// it. The range ends where the next bucket starts, which may be in the next chunk.
    fn place(&self, (chunk_index, bucket): (usize, usize)) -> Option<BucketPosition> {
        let chunk = self.chunks.get(chunk_index)?;
        let to =
            chunk.start_keys.get(bucket + 1).or_else(|| self.chunks.get(chunk_index + 1)?.start_keys.front());

        let before = self.summaries.iter().take(chunk_index).map(|summary| summary.count).sum::<u64>()
            + chunk.counts.iter().take(bucket).sum::<u64>();
        Some(BucketPosition {
            from: chunk.start_keys.get(bucket)?.clone(),
            to: to.cloned(),
            before,
            count: *chunk.counts.get(bucket)?,
            every: self.every,
        })
    }

    /// Counts an added or removed member. Returns `false` if a member is removed from an empty bucket, which
    /// means that the index is wrong. A bucket (a key range with its member count) that becomes empty is removed,
    /// unless it is the only one.
    #[must_use]
    pub(crate) fn change(&mut self, key: &[u8], is_added: bool) -> bool {
        let (chunk_index, bucket) = self.index(key);
        let bucket_count = self.chunks.get_mut(chunk_index).and_then(|chunk| chunk.counts.get_mut(bucket));
        let (Some(bucket_count), Some(summary)) = (bucket_count, self.summaries.get_mut(chunk_index)) else {
            return false;
        };

        if is_added {
            *bucket_count += 1;
            summary.count += 1;
            self.count += 1;
            return true;
        }

        let Some(remaining) = bucket_count.checked_sub(1) else { return false };
        *bucket_count = remaining;
        summary.count -= 1;
        self.count -= 1;
        if remaining == 0 {
            self.remove(chunk_index, bucket);
        }
        true
    }

    /// Removes a bucket (a key range with its member count) that has become empty, unless it is the only one: the index
    /// always has a bucket. Its range goes to the previous bucket, or to the next one if it was the first. `bucket` is
    /// its index within its chunk, a run of adjacent buckets.
    fn remove(&mut self, chunk_index: usize, bucket: usize) {
        let is_only_bucket = self.chunks.len() == 1 && self.chunks.iter().all(|chunk| chunk.len() == 1);
        if is_only_bucket {
            return;
        }

        let Some(chunk) = self.chunks.get_mut(chunk_index) else { return };
        if let Some(removed) = chunk.remove(bucket) {
            self.bytes -= removed.bytes();
        }

        if chunk.len() == 0 {
            self.chunks.remove(chunk_index);
            self.summaries.remove(chunk_index);
        }

        // The first bucket must start at the empty key, so that every key is in some bucket.
        if let Some(first) = self.chunks.first_mut() {
            let old_key_bytes = first.replace_start_key(0, Key::default());
            self.bytes -= old_key_bytes;
        }

        // Both chunks may now begin with another key, whose score their summaries repeat.
        self.update_summary_score(0);
        self.update_summary_score(chunk_index);
    }

    /// Copies the score of a chunk's first bucket to the chunk's summary. Does nothing if there is no such chunk.
    fn update_summary_score(&mut self, chunk_index: usize) {
        let first = self.chunks.get(chunk_index).and_then(|chunk| chunk.scores.front());
        if let (Some(score), Some(summary)) = (first, self.summaries.get_mut(chunk_index)) {
            summary.score = *score;
        }
    }

    /// Starts a new bucket for a new last member if the last bucket is full, and returns whether it did. A
    /// set that only grows at its end thus never needs recounting. If it did, the member has been counted. Otherwise
    /// the caller must count it with `change`.
    pub(crate) fn append(&mut self, key: &[u8]) -> bool {
        let every = self.every;
        let Some(chunk) = self.chunks.last_mut() else { return false };
        let last = chunk.start_keys.back().zip(chunk.counts.back());
        let starts_bucket = last.is_some_and(|(from, count)| *count >= every && **from < *key);
        if !starts_bucket {
            return false;
        }

        let bucket = Bucket { from: key.into(), count: 1 };
        self.bytes += bucket.bytes();
        self.count += 1;
        chunk.push(bucket);
        if let Some(summary) = self.summaries.last_mut() {
            summary.count += 1;
        }

        self.split_if_large(self.chunks.len() - 1);
        true
    }

    /// Replaces the bucket (a key range with its member count) that starts at `from` with `parts`. Does nothing unless
    /// there is such a bucket, and there are at least two parts with the same total count.
    pub(crate) fn split(&mut self, from: &[u8], parts: Vec<Bucket>) {
        let (chunk_index, bucket) = self.index(from);
        let Some(chunk) = self.chunks.get_mut(chunk_index) else { return };

        let count = parts.iter().map(|part| part.count).sum::<u64>();
        let is_same = chunk.start_keys.get(bucket).is_some_and(|old| **old == *from)
            && chunk.counts.get(bucket) == Some(&count);
        if parts.len() < 2 || !is_same {
            return;
        }

        let mut tail = chunk.split_off(bucket + 1);
        self.bytes -= chunk.remove(bucket).map_or(0, |old| old.bytes());
        self.bytes += parts.iter().map(Bucket::bytes).sum::<usize>();
        for part in parts {
            chunk.push(part);
        }

        // The first part must start where the old bucket did, which may be before its first member.
        let old_key_bytes = chunk.replace_start_key(bucket, from.into());
        self.bytes = self.bytes + from.len() - old_key_bytes;
        chunk.append(&mut tail);

        self.split_if_large(chunk_index);
    }

    /// Splits a chunk (a run of adjacent buckets) that has too many into chunks that are at most half full, and
    /// replaces its summary with theirs.
    fn split_if_large(&mut self, chunk_index: usize) {
        let Some(chunk) = self.chunks.get_mut(chunk_index).filter(|chunk| chunk.len() > CHUNK_BUCKETS_MAX)
        else {
            return;
        };

        let mut rest = std::mem::take(chunk);
        let mut parts = Vec::new();
        while rest.len() > 0 {
            let tail = rest.split_off(rest.len().min(CHUNK_BUCKETS_MAX / 2));
            parts.push(std::mem::replace(&mut rest, tail));
        }

        self.summaries.splice(chunk_index..=chunk_index, parts.iter().map(Chunk::summary));
        self.chunks.splice(chunk_index..=chunk_index, parts);
    }
}

impl Bucket {
    fn bytes(&self) -> usize {
        self.from.len() + BUCKET_BYTES
    }
}

impl Chunk {
    fn of(buckets: impl Iterator<Item = Bucket>) -> Chunk {
        let mut chunk = Chunk::default();
        for bucket in buckets {
            chunk.push(bucket);
        }
        chunk
    }

    fn len(&self) -> usize {
        self.start_keys.len()
    }

    fn summary(&self) -> ChunkSummary {
        ChunkSummary { score: self.scores.front().copied().unwrap_or(0), count: self.counts.iter().sum() }
    }

    /// Returns the index of the bucket that contains `key`, which is the last that starts at or before it. `score` is
    /// that of the key, and decides each comparison unless there is a tie.
    fn index(&self, score: u64, key: &[u8]) -> usize {
        let starts_not_after_key = |index: usize| {
            let order = self.scores.get(index).map_or(Ordering::Greater, |other| other.cmp(&score));
            match order {
                Ordering::Equal => self.starts_at_or_before(index, key),
                _ => order.is_lt(),
            }
        };
        partition(self.len(), starts_not_after_key).saturating_sub(1)
    }

    /// Returns whether the bucket (a key range of the rank index) at `index` starts at or before `key`.
    fn starts_at_or_before(&self, index: usize, key: &[u8]) -> bool {
        self.start_keys.get(index).is_some_and(|from| **from <= *key)
    }

    fn push(&mut self, Bucket { from, count }: Bucket) {
        self.scores.push_back(score_in(&from));
        self.counts.push_back(count);
        self.start_keys.push_back(from);
    }

    fn remove(&mut self, index: usize) -> Option<Bucket> {
        self.scores.remove(index)?;
        Some(Bucket { count: self.counts.remove(index)?, from: self.start_keys.remove(index)? })
    }

    /// Changes the start key of a bucket, and returns the length of the old key.
    fn replace_start_key(&mut self, index: usize, to: Key) -> usize {
        let (Some(from), Some(score)) = (self.start_keys.get_mut(index), self.scores.get_mut(index)) else {
            return 0;
        };
        *score = score_in(&to);
        std::mem::replace(from, to).len()
    }

    fn split_off(&mut self, index: usize) -> Chunk {
        let start_keys = self.start_keys.split_off(index);
        let scores = self.scores.split_off(index);
        Chunk { start_keys, scores, counts: self.counts.split_off(index) }
    }

    fn append(&mut self, tail: &mut Chunk) {
        self.start_keys.append(&mut tail.start_keys);
        self.scores.append(&mut tail.scores);
        self.counts.append(&mut tail.counts);
    }

    fn into_buckets(self) -> impl Iterator<Item = Bucket> {
        self.start_keys.into_iter().zip(self.counts).map(|(from, count)| Bucket { from, count })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Returns the key of a member. Every four members share a score.
    fn key(number: u16) -> Key {
        let score = u64::from(number / 4).to_be_bytes();
        [&b"\x20incarnatioZ"[..], &score, &[(number % 4) as u8]].concat().into()
    }

    fn number(key: &Key) -> u16 {
        let last = key.last().copied().unwrap_or_default();
        u16::try_from(score_in(key)).unwrap() * 4 + u16::from(last)
    }

    /// Builds the buckets of a rank index, each of which counts `every` consecutive members.
    fn counted(members: impl Iterator<Item = u16>, every: usize) -> Vec<Bucket> {
        let members: Vec<_> = members.collect();
        let bucket = |part: &[u16]| Bucket { from: key(part[0]), count: part.len() as u64 };
        members.chunks(every).map(bucket).collect()
    }

    fn check(buckets: &Buckets, members: &BTreeSet<u16>) {
        let all = |chunk: &Chunk| {
            chunk.start_keys.clone().into_iter().zip(chunk.counts.clone()).collect::<Vec<_>>()
        };
        let all = buckets.chunks.iter().flat_map(all).map(|(from, count)| Bucket { from, count });
        let all: Vec<_> = all.collect();
        assert!(all[0].from.is_empty() && all.windows(2).all(|pair| pair[0].from < pair[1].from));
        assert!(buckets.chunks.iter().all(|chunk| (1..=CHUNK_BUCKETS_MAX).contains(&chunk.len())));
        assert!(buckets.summaries.iter().copied().eq(buckets.chunks.iter().map(Chunk::summary)));
        assert_eq!(buckets.bytes, all.iter().map(Bucket::bytes).sum::<usize>());
        assert_eq!(buckets.count, all.iter().map(|bucket| bucket.count).sum::<u64>());
        assert_eq!(buckets.count(), members.len() as u64);
        for (rank, member) in (0..).zip(members).step_by(41) {
            let (by_key, by_rank) = (buckets.of_key(&key(*member)), buckets.of_rank(rank));
            assert_eq!(by_key, by_rank, "a member and its rank are in one bucket");
            let BucketPosition { from, to, before, count, .. } = by_key.unwrap();
            let low = number(&from);
            assert_eq!(members.range(..low).count() as u64, before);
            let high = to.as_ref().map(number);
            let inside = high.map_or(members.range(low..).count(), |high| members.range(low..high).count());
            assert_eq!(inside as u64, count);
        }
    }

    #[test]
    fn buckets_give_correct_ranks_after_random_changes() {
        let mut dice = fastrand::Rng::with_seed(1);
        for every in [1, 3, 40] {
            let mut members: BTreeSet<u16> = (0..1_500).map(|_| dice.u16(..)).collect();
            let mut buckets = Buckets::new(counted(members.iter().copied(), every), every as u64);
            for round in 0..1_600 {
                let (member, is_shrinking) = (dice.u16(..), round % 800 > 300);
                if is_shrinking && let Some(member) = members.range(member..).next().copied() {
                    members.remove(&member);
                    assert!(buckets.change(&key(member), false));
                } else if members.last().is_none_or(|last| *last < member) {
                    members.insert(member);
                    let is_new = buckets.append(&key(member));
                    assert!(is_new || buckets.change(&key(member), true));
                } else if members.insert(member) {
                    assert!(buckets.change(&key(member), true));
                }
                if round % 40 == 0 {
                    let place = buckets.of_key(&key(dice.u16(..))).unwrap();
                    let low = number(&place.from);
                    let inside = members.range(low..).copied().take(usize::try_from(place.count).unwrap());
                    buckets.split(&place.from, counted(inside, every));
                    check(&buckets, &members);
                }
            }
            let (before, every) = (buckets.bytes(), every as u64);
            assert!(!buckets.thin_out(every) && buckets.thin_out(every + 1) && buckets.bytes() < before);
            check(&buckets, &members);
            let all = std::mem::take(&mut members);
            assert!(all.iter().all(|member| buckets.change(&key(*member), false)));
            check(&buckets, &members);
            assert!(!buckets.change(&key(7), false), "none is left");
        }
    }
}
