//! The settings of `cjson`, which scripts can change.

use std::cell::Cell;

/// The maximum nesting depth, regardless of the settings. Each level uses stack memory.
pub(super) const DEPTH_MAX: i32 = 1_000;

/// How to encode numbers that JSON cannot represent (NaN and infinity).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InvalidNumbers {
    Refuse,
    Write,
    Null,
}

/// The settings of `cjson`, which are reset after each script, so that no script depends on which thread runs
/// it.
#[derive(Debug)]
pub(crate) struct Config {
    pub(super) sparse_convert: Cell<bool>,
    pub(super) sparse_ratio: Cell<i32>,
    pub(super) sparse_safe: Cell<i32>,
    pub(super) encode_depth_max: Cell<i32>,
    pub(super) decode_depth_max: Cell<i32>,
    pub(super) invalid: Cell<InvalidNumbers>,
    pub(super) reads_invalid: Cell<bool>,
    pub(super) keeps_buffer: Cell<bool>,
    pub(super) precision: Cell<i32>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            sparse_convert: Cell::new(false),
            sparse_ratio: Cell::new(2),
            sparse_safe: Cell::new(10),
            encode_depth_max: Cell::new(DEPTH_MAX),
            decode_depth_max: Cell::new(DEPTH_MAX),
            invalid: Cell::new(InvalidNumbers::Refuse),
            reads_invalid: Cell::new(true),
            keeps_buffer: Cell::new(true),
            precision: Cell::new(14),
        }
    }
}

impl Config {
    /// Restores the default settings.
    pub(crate) fn reset(&self) {
        let fresh = Config::default();
        self.sparse_convert.swap(&fresh.sparse_convert);
        self.sparse_ratio.swap(&fresh.sparse_ratio);
        self.sparse_safe.swap(&fresh.sparse_safe);
        self.encode_depth_max.swap(&fresh.encode_depth_max);
        self.decode_depth_max.swap(&fresh.decode_depth_max);
        self.invalid.swap(&fresh.invalid);
        self.reads_invalid.swap(&fresh.reads_invalid);
        self.keeps_buffer.swap(&fresh.keeps_buffer);
        self.precision.swap(&fresh.precision);
    }
}
