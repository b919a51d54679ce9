//! A Space-Saving table, which counts the most accessed keys in fixed space. When the table is full, a new
//! key replaces the key with the lowest count, and that count becomes the new key's error bound.

use kvorum_catalog::NamespaceId;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum number of keys whose accesses one table counts.
const KEYS_MAX: usize = 128;

/// The counters of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    pub reads: u64,
    pub writes: u64,
    /// The total size of the commands and their replies.
    pub bytes: u64,
    /// An upper bound for the uncounted accesses before the key entered the table.
    pub error: u64,
}

/// A sampled access to a key.
pub(super) struct Access<'a> {
    pub(super) namespace: NamespaceId,
    pub(super) key: &'a [u8],
    pub(super) is_write: bool,
    /// The number of accesses that the sample represents.
    pub(super) weight: u64,
    pub(super) bytes: u64,
}

#[derive(Default)]
pub(super) struct Table {
    keys: Vec<(NamespaceId, Box<[u8]>, Counts)>,
    /// The hash and [`Counts::highest`] of each key. Samples are rare and find the CPU caches cold, so they
    /// search this compact array.
    search_index: Vec<(u64, u64)>,
    /// The number of times that the counts have been halved.
    halvings: u64,
    /// The Unix second of the last sample. The next fields count the commands in that second and in the
    /// previous one.
    second: u64,
    commands: u64,
    commands_before: u64,
}

impl Counts {
    pub fn accesses(&self) -> u64 {
        self.reads + self.writes
    }

    /// Returns the upper bound of the key's accesses, by which the table chooses the key to evict.
    fn highest(&self) -> u64 {
        self.accesses() + self.error
    }

    pub(super) fn add(&mut self, other: &Counts) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.bytes += other.bytes;
        self.error += other.error;
    }

    fn halve(&mut self, times: u32) {
        for count in [&mut self.reads, &mut self.writes, &mut self.bytes, &mut self.error] {
            *count = count.checked_shr(times).unwrap_or(0);
        }
    }
}

impl Table {
    /// Halves the counts until they have been halved `halvings` times in total, and removes the keys that have no
    /// accesses left.
    pub(super) fn halve(&mut self, halvings: u64) {
        let times = halvings.saturating_sub(self.halvings);
        if times > 0 {
            self.halvings = halvings;
            let times = u32::try_from(times).unwrap_or(u32::MAX);
            for (_, _, counts) in &mut self.keys {
                counts.halve(times);
            }

            self.keys.retain(|(_, _, counts)| counts.accesses() > 0);
            self.search_index =
                self.keys.iter().map(|(_, key, counts)| (xxh3_64(key), counts.highest())).collect();
        }
    }

    /// Records that `commands` commands were executed since the last sample.
    pub(super) fn count_commands(&mut self, now_ms: u64, commands: u64) {
        let second = now_ms / 1000;
        if second != self.second {
            self.commands_before = if second == self.second + 1 { self.commands } else { 0 };
            self.second = second;
            self.commands = 0;
        }
        self.commands += commands;
    }

    /// Returns the number of commands that the next sample should represent.
    pub(super) fn gap(&mut self, now_ms: u64) -> u64 {
        // This moves the counters on to the current second.
        self.count_commands(now_ms, 0);
        let commands = self.commands.max(self.commands_before);
        (commands / super::SAMPLES_PER_SECOND).clamp(1, super::GAP_MAX)
    }

    /// Counts a sampled access to a key. If the table is full, a new key replaces the one with the lowest upper bound of
    /// accesses, and inherits that bound as its error.
    pub(super) fn add(&mut self, access: &Access<'_>) {
        let Access { namespace, key, is_write, weight, bytes } = *access;
        let (reads, writes) = if is_write { (0, weight) } else { (weight, 0) };
        let counts = Counts { reads, writes, bytes, error: 0 };
        let hash = xxh3_64(key);

        for ((id, name, known), (known_hash, highest)) in self.keys.iter_mut().zip(&mut self.search_index) {
            if *known_hash == hash && **name == *key && *id == namespace {
                known.add(&counts);
                *highest = known.highest();
                return;
            }
        }

        if self.keys.len() < KEYS_MAX {
            self.search_index.push((hash, counts.highest()));
            self.keys.push((namespace, key.into(), counts));
            return;
        }

        let rarest = self.search_index.iter().enumerate().min_by_key(|(_, (_, highest))| *highest);
        let Some((index, error)) = rarest.map(|(index, (_, highest))| (index, *highest)) else { return };
        if let (Some(entry), Some(indexed)) = (self.keys.get_mut(index), self.search_index.get_mut(index)) {
            let counts = Counts { error, ..counts };
            let highest = counts.highest();
            *entry = (namespace, key.into(), counts);
            *indexed = (hash, highest);
        }
    }

    /// Returns an upper bound for the accesses to any key that is not in the table.
    pub(super) fn evicted_accesses_max(&self) -> u64 {
        if self.keys.len() != KEYS_MAX {
            return 0;
        }
        self.all().map(|(_, _, counts)| counts.highest()).min().unwrap_or(0)
    }

    pub(super) fn get(&self, namespace: NamespaceId, key: &[u8]) -> Option<&Counts> {
        self.all().find(|(id, name, _)| *name == key && *id == namespace).map(|(_, _, counts)| counts)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (NamespaceId, &[u8], &Counts)> {
        self.keys.iter().map(|(namespace, key, counts)| (*namespace, &**key, counts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_true_count_is_within_the_error_bound() {
        let mut table = Table::default();
        let mut truth = std::collections::HashMap::new();
        for number in 0..20_000_u64 {
            // There are 1,000 keys, and low numbers are the most frequent.
            let name = (number * 7919 % 1000).min(number * 104_729 % 1000).to_string();
            *truth.entry(name.clone()).or_default() += 1;
            let key = name.as_bytes();
            table.add(&Access { namespace: NamespaceId::ZERO, key, is_write: false, weight: 1, bytes: 1 });
        }
        assert_eq!(table.all().count(), KEYS_MAX);
        for (_, key, counts) in table.all() {
            let uses: u64 = truth.remove(std::str::from_utf8(key).unwrap()).unwrap();
            assert!((counts.reads..=counts.highest()).contains(&uses), "{uses} of {counts:?}");
        }
        let least = table.evicted_accesses_max();
        assert!(truth.values().all(|uses| *uses <= least), "a key that is missing was used more often");
    }
}
