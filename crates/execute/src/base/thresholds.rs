//! The sizes at which execution changes its method. No reply depends on them, so tests draw them from a seed, and small
//! inputs then cross every boundary.

use fastrand::Rng;
use kvorum_model::PackedLimits;

/// The budgets and page sizes of execution.
#[derive(Debug, Clone, Copy)]
pub struct Thresholds {
    /// The number of entries, tombstones included, that one range read examines under the latches.
    pub latched_entries: u64,
    /// The size of the elements that one range read visits under the latches.
    pub latched_bytes: u64,
    /// The number of Lua instructions that a script executes under the latches, worth a few milliseconds.
    pub latched_instructions: u64,
    /// The number of disk reads that a request waits for before it takes the slow path. An ordinary command needs one
    /// for its keys, and one for each kind of entry that it uses in a large collection.
    pub prefetches: usize,
    /// The size of the elements that one prefetch reads.
    pub prefetch_bytes: u64,
    /// The number of keys that are validated one by one under the latches, which takes about a microsecond each.
    pub validated_keys: usize,
    /// The size of a page of a reply.
    pub page_bytes: u64,
    /// The number of requests that a standalone node evaluates under one acquisition of the latches.
    pub round_requests: usize,
}

/// The usual size of a page in bytes, including per-element overhead. A single element may exceed it.
pub const PAGE_BYTES: usize = 256 << 10;

impl Default for Thresholds {
    fn default() -> Thresholds {
        Thresholds {
            latched_entries: 4_096,
            latched_bytes: 1 << 20,
            latched_instructions: 100_000,
            prefetches: 4,
            prefetch_bytes: 4 << 20,
            validated_keys: 100_000,
            page_bytes: PAGE_BYTES as u64,
            round_requests: 512,
        }
    }
}

impl Thresholds {
    /// Returns random thresholds for a test. Each is tiny, small or the default, so that small inputs cross it.
    pub(crate) fn draw(rng: &mut Rng) -> Thresholds {
        let usual = Thresholds::default();
        Thresholds {
            latched_entries: pick(rng, [1, 20, usual.latched_entries]),
            latched_bytes: pick(rng, [64, 2_000, usual.latched_bytes]),
            latched_instructions: pick(rng, [1, 2_000, usual.latched_instructions]),
            prefetch_bytes: pick(rng, [64, 4_000, usual.prefetch_bytes]),
            validated_keys: pick(rng, [1, 4, usual.validated_keys]),
            page_bytes: pick(rng, [64, 1_000, usual.page_bytes]),
            round_requests: pick(rng, [1, 3, usual.round_requests]),
            prefetches: pick(rng, [0, 1, usual.prefetches]),
        }
    }
}

/// Returns random limits for collections that are stored as a single value, for a test.
pub(crate) fn draw_packed_limits(rng: &mut Rng) -> PackedLimits {
    let usual = PackedLimits::default();
    PackedLimits {
        bytes_max: pick(rng, [40, 400, usual.bytes_max]),
        elements_max: pick(rng, [2, 9, usual.elements_max]),
    }
}

pub(crate) fn pick<T: Copy>(rng: &mut Rng, choices: [T; 3]) -> T {
    choices[rng.usize(..choices.len())]
}
