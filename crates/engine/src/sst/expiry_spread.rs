//! The distribution of a table's expiry times, weighted by the size of the entries. From the earliest and the latest
//! time alone, one entry that lives long would make all others seem to.

use crate::codec::{Reader, put_varint};

/// The number of equal parts into which the expiring bytes are divided.
const PARTS: usize = 16;
/// When the writer has this many samples, it drops every other one.
const SAMPLES_MAX: usize = 512;

/// The times by which the parts of a table have expired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExpirySpread {
    /// The share of the table's bytes that have an expiry time, in thousandths.
    share: u64,
    /// The time by which each part has expired, in ascending order.
    times: [u64; PARTS],
}

impl ExpirySpread {
    /// Returns the share of the table's bytes that have expired by `time`, in thousandths.
    pub(crate) fn expired_by(&self, time: u64) -> u64 {
        self.share * self.times.partition_point(|expires_at| *expires_at <= time) as u64 / PARTS as u64
    }

    /// Like [`ExpirySpread::expired_by`], but also counts the part that is expiring at `time`. The first entry must have
    /// expired by then.
    pub(crate) fn expired_at_most(&self, time: u64) -> u64 {
        let whole_parts = self.times.partition_point(|expires_at| *expires_at <= time);
        let parts = PARTS.min(whole_parts + 1);
        (self.share * parts as u64).div_ceil(PARTS as u64)
    }

    /// Encodes the share, and each time as its distance from the previous one.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.share);
        let mut previous = 0;
        for time in self.times {
            put_varint(&mut out, time - previous);
            previous = time;
        }
        out
    }

    /// Decodes the share of expiring bytes in thousandths, and the ascending times, each of which is stored as its
    /// distance from the previous one. Returns `None` if the bytes are malformed.
    pub(super) fn decode(bytes: &[u8]) -> Option<ExpirySpread> {
        let mut reader = Reader::new(bytes);
        let share = reader.varint().filter(|share| *share <= 1000)?;

        let mut times = [0; PARTS];
        let mut previous = 0_u64;
        for time in &mut times {
            previous = previous.checked_add(reader.varint()?)?;
            *time = previous;
        }
        Some(ExpirySpread { share, times })
    }
}

/// Samples the expiry times of a table's entries in bounded memory.
#[derive(Default)]
pub(crate) struct ExpirySampler {
    bytes: u64,
    expiring_bytes: u64,
    samples: Vec<u64>,
    /// The value of `expiring_bytes` above which the next sample is taken.
    next_sample: u64,
    /// The binary logarithm of the mean distance between two samples.
    doublings: u32,
}

impl ExpirySampler {
    /// Counts an entry of `bytes`, and samples its expiry time. A sample is taken about every `2^doublings` expiring
    /// bytes, so a large entry may be sampled several times. The `hash` of its key varies the distance between the
    /// samples, so that they do not follow a pattern in the keys.
    pub(crate) fn add(&mut self, bytes: u64, expires_at: Option<u64>, hash: u64) {
        self.bytes += bytes;
        let Some(expires_at) = expires_at else { return };

        self.expiring_bytes += bytes;
        while self.next_sample < self.expiring_bytes {
            let distance = 1_u64 << self.doublings;
            self.next_sample += distance.div_ceil(2) + hash % distance;
            self.samples.push(expires_at);
            // Keep every other sample, and sample half as often from now on.
            if self.samples.len() == SAMPLES_MAX {
                self.samples = self.samples.iter().copied().step_by(2).collect();
                self.doublings += 1;
            }
        }
    }

    /// Returns the distribution, or `None` if no entry expires.
    pub(crate) fn finish(mut self) -> Option<ExpirySpread> {
        self.samples.sort_unstable();
        let last = self.samples.len().checked_sub(1)?;
        let times = std::array::from_fn(|part| self.samples[last * (part + 1) / PARTS]);
        Some(ExpirySpread { share: (self.expiring_bytes * 1000).div_ceil(self.bytes), times })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checksum::key_hash;

    fn spread_of(entry: impl Fn(u64) -> (u64, Option<u64>)) -> ExpirySpread {
        let mut sampler = ExpirySampler::default();
        for number in 0..100_000 {
            let (bytes, expires_at) = entry(number);
            sampler.add(bytes, expires_at, key_hash(&number.to_le_bytes()));
        }
        let spread = sampler.finish().unwrap();
        assert_eq!(ExpirySpread::decode(&spread.encode()).as_ref(), Some(&spread));
        spread
    }

    #[test]
    fn the_expired_share_follows_the_bytes_whatever_their_pattern() {
        let few_live_long = spread_of(|number| (64, Some(if number % 100 == 0 { 1 << 40 } else { 20 })));
        assert_eq!(few_live_long.expired_by(19), 0);
        assert!(few_live_long.expired_by(20) > 900);

        let alternating = spread_of(|number| (64, Some(20 + number % 2)));
        assert!((350..=600).contains(&alternating.expired_by(20)));

        let one_is_large = spread_of(|number| if number == 500 { (20 << 20, Some(20)) } else { (64, None) });
        assert!((750..=800).contains(&one_is_large.expired_by(20)));
    }
}
