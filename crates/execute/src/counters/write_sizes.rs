//! Estimates how much commands will write, so that overload slows down the clients that cause it.
//!
//! Admission needs the size before a command is evaluated. The arguments do not show it for scripts, `COPY` and many others,
//! so the node learns by how much each command and each script exceeds them. For commands, that costs enough to do it only
//! while writes are paced.

use kvorum_model::{Args, CommandSpec};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Commands that share a slot share their estimate, which only makes the pacing less fair.
const SLOTS: usize = 1024;
/// Each write replaces this part of its estimate.
const WEIGHT_PART: u64 = 4;
/// Scripts are told apart by their length, and by this many bytes at their end. Their beginnings are often the same.
const SCRIPT_SAMPLE_BYTES: usize = 128;

pub(crate) struct WriteSizes {
    is_paced: AtomicBool,
    /// The mean number of bytes that recent commands have written beyond their arguments.
    excess_bytes: Box<[AtomicU64]>,
}

impl WriteSizes {
    pub(crate) fn new() -> WriteSizes {
        let excess_bytes = std::iter::repeat_with(AtomicU64::default).take(SLOTS).collect();
        WriteSizes { is_paced: AtomicBool::new(false), excess_bytes }
    }

    /// Starts or stops the learning for commands other than scripts.
    #[inline]
    pub(crate) fn set_paced(&self, is_paced: bool) {
        // All threads read this flag, so it is written only when it changes.
        if self.is_paced.load(Relaxed) != is_paced {
            self.is_paced.store(is_paced, Relaxed);
        }
    }

    /// Updates the moving average of the bytes that this kind of command writes beyond its arguments. Commands other
    /// than scripts are recorded only while writes are paced, because of the cost.
    #[inline]
    pub(crate) fn note(&self, spec: &CommandSpec, args: Args<'_>, written_bytes: impl FnOnce() -> u64) {
        if !self.is_paced.load(Relaxed) && !spec.runs_scripts() {
            return;
        }

        let excess = written_bytes().saturating_sub(argument_bytes(spec, args));
        let slot = self.slot(spec, args);
        let mean = slot.load(Relaxed);
        slot.store(mean - mean.div_ceil(WEIGHT_PART) + excess / WEIGHT_PART, Relaxed);
    }

    /// Returns the bytes that these commands will probably write.
    pub(crate) fn estimate<'c>(
        &self,
        commands: impl Iterator<Item = (&'static CommandSpec, Args<'c>)>,
    ) -> u64 {
        let writes = commands.filter(|(spec, _)| spec.is_write());
        writes.map(|(spec, args)| argument_bytes(spec, args) + self.slot(spec, args).load(Relaxed)).sum()
    }

    /// Returns the estimate for a command, by its name. Each script has its own, by its length and its last bytes.
    fn slot(&self, spec: &CommandSpec, args: Args<'_>) -> &AtomicU64 {
        let mut hash = xxh3_64(spec.name.as_bytes());
        if spec.runs_scripts() {
            let script = args.at(1);
            let sample = &script[script.len().saturating_sub(SCRIPT_SAMPLE_BYTES)..];
            hash = xxh3_64_with_seed(sample, hash ^ script.len() as u64);
        }
        &self.excess_bytes[hash as usize % SLOTS]
    }
}

/// The text of a script is not stored, so it does not count.
fn argument_bytes(spec: &CommandSpec, args: Args<'_>) -> u64 {
    let first = if spec.runs_scripts() { 2 } else { 0 };
    args.from(first).iter().map(|word| word.len() as u64).sum()
}

#[cfg(test)]
mod tests {
    use crate::test_store::TestStore;
    use kvorum_model::{Args, lookup};

    /// Regression test: only the arguments counted, so scripts that wrote much were hardly paused, and light writers waited.
    #[test]
    fn scripts_and_copies_count_by_what_they_write() {
        let mut store = TestStore::new(1);
        let lines = [
            ("EVAL redis.call('SET','a',('x'):rep(100000)) 1 a", 80_000..110_000),
            ("EVAL redis.call('SET','b','x') 1 b", 0..200),
            ("COPY a c REPLACE", 80_000..110_000),
            ("SET d x", 0..200),
        ];

        for (line, _) in lines.iter().cycle().take(10 * lines.len()) {
            store.local.write_sizes.set_paced(true);
            assert!(!store.run(line).is_error(), "{line}");
        }

        for (line, expected) in lines {
            let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            let command = (lookup(words[0]).unwrap(), Args::new(&words));
            let estimate = store.local.write_sizes.estimate([command].into_iter());
            assert!(expected.contains(&estimate), "{line}: {estimate}");
        }
    }
}
