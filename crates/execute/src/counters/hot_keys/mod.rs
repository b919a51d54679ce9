//! Finds the most frequently accessed keys by sampling the commands that this node executes.
//!
//! Each thread samples one in `n` commands at random and counts its keys `n` times. At a low rate every
//! command is sampled; at higher rates `n` grows so that a thread takes about [`SAMPLES_PER_SECOND`] samples.
//! All counts are halved every [`HALVED_AFTER_MS`], so that they reflect recent load.

mod table;

pub use table::Counts;

use kvorum_catalog::NamespaceId;
use kvorum_model::{Args, CommandSpec, Flags};
use parking_lot::{Mutex, MutexGuard};
use std::cell::Cell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use table::{Access, Table};

/// The number of tables that count key accesses. Each thread has its own; threads beyond this number share
/// tables.
const TABLES: usize = 16;

/// Longer keys are not counted, because the tables would take too much memory.
const KEY_BYTES_MAX: usize = 1024;

/// The target sampling rate of a thread.
const SAMPLES_PER_SECOND: u64 = 256;

/// The upper limit for the mean distance between samples, in commands. A single distance is random and can be
/// almost twice as long.
const GAP_MAX: u64 = 1024;

/// How often all counts are halved.
const HALVED_AFTER_MS: u64 = 30_000;

/// An executed command and its namespace.
pub(crate) type Command<'r> = (NamespaceId, &'static CommandSpec, Args<'r>);

/// The sampled per-key access counts of all threads, from which the hot keys are determined.
pub struct AccessSampler {
    /// The time when counting started, in Unix milliseconds.
    since_ms: AtomicU64,
    tables: [Mutex<Table>; TABLES],
}

/// The sampling state of a thread.
struct Sampler {
    /// The number of commands up to and including the next sample.
    left: Cell<u64>,
    /// The number of commands that the next sample represents.
    weight: Cell<u64>,
    /// When the gap between samples is recomputed, in Unix milliseconds. A busy second may be followed by
    /// quiet ones.
    until_ms: Cell<u64>,
    dice: Cell<u64>,
    /// The index of the table in which this thread counts key accesses.
    table: Cell<Option<usize>>,
}

thread_local! {
    static SAMPLER: Sampler = const {
        Sampler {
            left: Cell::new(1),
            weight: Cell::new(1),
            until_ms: Cell::new(0),
            dice: Cell::new(0),
            table: Cell::new(None),
        }
    };
}

/// The number of threads that have been assigned a table.
static THREADS: AtomicUsize = AtomicUsize::new(0);

impl Sampler {
    fn table(&self) -> usize {
        let index = self.table.get().unwrap_or_else(|| THREADS.fetch_add(1, Relaxed));
        self.table.set(Some(index));
        index % TABLES
    }

    /// Draws the distance to the next sample at random, with a mean of `gap` commands, which becomes that sample's
    /// weight. Regular distances would miss every second key of a loop.
    fn draw(&self, gap: u64) {
        // This is an xorshift generator, whose state must not be zero.
        let mut dice = self.dice.get() | 1;
        dice ^= dice << 13;
        dice ^= dice >> 7;
        dice ^= dice << 17;

        self.dice.set(dice);
        self.weight.set(gap);
        self.left.set(1 + (dice >> 32) % (2 * gap - 1));
    }
}

impl AccessSampler {
    pub(crate) fn new(now_ms: u64) -> AccessSampler {
        AccessSampler { since_ms: AtomicU64::new(now_ms), tables: std::array::from_fn(|_| Mutex::default()) }
    }

    /// Skips a batch of `commands` commands and returns `true` if none of them is due to be sampled.
    /// Otherwise each of them must be passed to [`AccessSampler::note`]. That also applies at the start of each second
    /// (`until_ms`), when the distance between samples is adjusted to the current rate of commands.
    pub(crate) fn passes(&self, now_ms: u64, commands: u64) -> bool {
        SAMPLER.with(|sampler| {
            let left = sampler.left.get();
            let can_skip = left > commands && now_ms < sampler.until_ms.get();
            if can_skip {
                sampler.left.set(left - commands);
            }
            can_skip
        })
    }

    /// Records a command that was executed at `now_ms`. Most commands only count down to this thread's next sample,
    /// whose distance is adjusted once a second (at `until_ms`). `value_bytes` returns the size of the values in the
    /// command's reply.
    pub fn note(&self, now_ms: u64, command: Command<'_>, value_bytes: impl FnOnce() -> u64) {
        SAMPLER.with(|sampler| {
            let left = sampler.left.get();
            if left > 1 && now_ms < sampler.until_ms.get() {
                sampler.left.set(left - 1);
            } else {
                self.sample(sampler, now_ms, command, value_bytes());
            }
        });
    }

    /// Counts the keys of a command, weighted by the number of commands that the sample represents, and draws the
    /// distance to the next sample. If the sample is not due yet and only a new second has begun, the distance is drawn
    /// again for the current rate, and the command counts only if that distance is 1.
    #[cold]
    fn sample(&self, sampler: &Sampler, now_ms: u64, command: Command<'_>, value_bytes: u64) {
        let (namespace, spec, args) = command;
        let Some(mut table) = self.table(sampler.table(), now_ms) else { return };
        sampler.until_ms.set((now_ms / 1000 + 1) * 1000);

        if sampler.left.get() > 1 {
            sampler.draw(table.gap(now_ms));
            let left = sampler.left.get();
            if left > 1 {
                sampler.left.set(left - 1);
                return;
            }
        }

        let weight = sampler.weight.get();
        table.count_commands(now_ms, weight);

        if !spec.flags.has(Flags::NO_TOUCH) {
            let keys = || spec.keys_of(args).filter(|key| key.len() <= KEY_BYTES_MAX);
            let request_bytes = args.words().iter().map(|word| word.len() as u64).sum::<u64>();
            let bytes = (request_bytes + value_bytes) / (keys().count() as u64).max(1);

            for key in keys() {
                table.add(&Access {
                    namespace,
                    key,
                    is_write: spec.is_write(),
                    weight,
                    bytes: bytes * weight,
                });
            }
        }

        let gap = table.gap(now_ms);
        drop(table);
        sampler.draw(gap);
    }

    /// Locks a table, after halving its counts as often as is due.
    fn table(&self, index: usize, now_ms: u64) -> Option<MutexGuard<'_, Table>> {
        let mut table = self.tables.get(index)?.lock();
        table.halve(now_ms.saturating_sub(self.since_ms.load(Relaxed)) / HALVED_AFTER_MS);
        Some(table)
    }

    /// Returns the recent number of accesses to a key, or 0 if it is not among the most accessed keys.
    pub fn of(&self, now_ms: u64, namespace: NamespaceId, key: &[u8]) -> u64 {
        let tables = (0..TABLES).filter_map(|index| self.table(index, now_ms));
        tables.filter_map(|table| table.get(namespace, key).map(Counts::accesses)).sum()
    }

    /// Returns the most accessed keys in descending order. The counts are summed over the tables of all threads. The
    /// `error` of each is an upper bound for its accesses that were not counted.
    pub fn most(&self, now_ms: u64, keys_max: usize) -> Vec<(NamespaceId, Vec<u8>, Counts)> {
        let mut sums: HashMap<(NamespaceId, Vec<u8>), Counts> = HashMap::new();
        // A full table may have evicted a key. This sums, over all tables, the most accesses that can have
        // been lost that way.
        let mut forgotten = 0;
        for table in (0..TABLES).filter_map(|index| self.table(index, now_ms)) {
            let evicted_accesses_max = table.evicted_accesses_max();
            forgotten += evicted_accesses_max;
            for (namespace, key, counts) in table.all() {
                let sum = sums.entry((namespace, key.to_vec())).or_default();
                // `forgotten` is added to every key below, but this table has the key, so its share is deducted.
                sum.add(&Counts { error: counts.error.saturating_sub(evicted_accesses_max), ..*counts });
            }
        }

        let mut keys: Vec<_> = sums
            .into_iter()
            .map(|((namespace, key), counts)| {
                (namespace, key, Counts { error: counts.error + forgotten, ..counts })
            })
            .collect();

        keys.sort_by(|(_, key, counts), (_, other_key, other_counts)| {
            other_counts.accesses().cmp(&counts.accesses()).then_with(|| key.cmp(other_key))
        });
        keys.truncate(keys_max);
        keys
    }

    /// Returns the period that the counts represent, in milliseconds. Elapsed time is halved along with the
    /// counts.
    pub fn span_ms(&self, now_ms: u64) -> u64 {
        let elapsed = now_ms.saturating_sub(self.since_ms.load(Relaxed));
        let halvings = (elapsed / HALVED_AFTER_MS).min(63);
        (HALVED_AFTER_MS - (HALVED_AFTER_MS >> halvings) + elapsed % HALVED_AFTER_MS).max(1000)
    }

    /// Resets all counts.
    pub fn reset(&self, now_ms: u64) {
        self.since_ms.store(now_ms, Relaxed);
        for table in &self.tables {
            *table.lock() = Table::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_model::resolve;

    const START_MS: u64 = 1_780_000_000_000;

    fn run(accesses: &AccessSampler, at_ms: u64, line: &[&str]) {
        let words: Vec<&[u8]> = line.iter().map(|word| word.as_bytes()).collect();
        let args = Args::new(&words);
        accesses.note(at_ms, (NamespaceId::ZERO, resolve(args).unwrap(), args), || 5);
    }

    #[test]
    fn a_hot_key_ranks_first_with_an_approximately_correct_count() {
        let accesses = AccessSampler::new(START_MS);
        // Ten seconds with 10,000 commands each.
        let load = || {
            for number in 0..100_000_u64 {
                let key = if number % 3 == 0 { "hot".to_owned() } else { (number * 7919 % 5003).to_string() };
                let line: &[&str] = if number % 2 == 0 { &["GET", &key] } else { &["SET", &key, "v"] };
                run(&accesses, START_MS + number / 10, line);
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(load);
            scope.spawn(load);
        });
        let now_ms = START_MS + 10_000;
        let most = accesses.most(now_ms, 10);
        let (_, key, counts) = &most[0];
        assert_eq!(key, b"hot");
        let uses = counts.accesses();
        assert!((55_000..80_000).contains(&uses), "{uses} are far from 66,668");
        assert!(counts.reads.abs_diff(counts.writes) < 15_000 && counts.bytes > uses * 5, "{counts:?}");
        assert!(most[1].2.accesses() < uses / 10 && most.len() == 10, "{most:?}");
        assert_eq!(accesses.span_ms(now_ms), 10_000);
        assert_eq!(accesses.of(now_ms, NamespaceId::ZERO, b"hot"), uses);
        assert_eq!(accesses.of(now_ms, NamespaceId::ZERO, b"other"), 0);
        // After half a minute the count has halved, and eventually it reaches zero.
        assert!(accesses.of(now_ms + HALVED_AFTER_MS, NamespaceId::ZERO, b"hot").abs_diff(uses / 2) <= 2);
        assert_eq!(accesses.most(now_ms + 64 * HALVED_AFTER_MS, 10).len(), 0);
    }

    #[test]
    fn every_access_is_counted_at_a_low_rate_even_after_a_burst() {
        let accesses = AccessSampler::new(START_MS);
        for number in 0..50_000 {
            run(&accesses, START_MS + number / 20, &["GET", "busy"]);
        }
        let later_ms = START_MS + 9_000;
        for line in [&["GET", "few"][..], &["SET", "few", "1"], &["OBJECT", "FREQ", "few"]] {
            run(&accesses, later_ms, line);
        }
        assert_eq!(accesses.of(later_ms, NamespaceId::ZERO, b"few"), 2);
        accesses.reset(later_ms);
        assert_eq!(accesses.of(later_ms, NamespaceId::ZERO, b"few"), 0);
    }

    #[test]
    fn pipelined_commands_are_sampled_with_the_same_weight() {
        let accesses = AccessSampler::new(START_MS);
        for buffer in 0..10_000 {
            let now_ms = START_MS + buffer / 5;
            if !accesses.passes(now_ms, 16) {
                (0..16).for_each(|_| run(&accesses, now_ms, &["GET", "a"]));
            }
        }
        let uses = accesses.of(START_MS + 2_000, NamespaceId::ZERO, b"a");
        assert!((130_000..190_000).contains(&uses), "{uses} are far from 160,000");
    }
}
