//! The size of the largest input that this process can hold. Under `ulimit`, reading a larger one could abort the program.

use rlimit::Resource;
use std::sync::LazyLock;

/// An input is copied several times, into buffers that grow by doubling, so it may take only this part of the memory.
const MEMORY_PART: u64 = 16;

/// Returns `bytes`, or less if the memory limits of this process do not allow a line or a value of that size.
pub fn within_memory(bytes: usize) -> usize {
    static BYTES_MAX: LazyLock<u64> = LazyLock::new(|| {
        let resources = [Resource::DATA, Resource::AS];
        let limits = resources.into_iter().filter_map(|resource| resource.get_soft().ok());
        limits.min().unwrap_or(u64::MAX) / MEMORY_PART
    });
    usize::try_from(*BYTES_MAX).map_or(bytes, |bytes_max| bytes.min(bytes_max))
}

/// Returns the cause of the limit that [`within_memory`] gives for `bytes`, which is `usual` unless it is lower.
pub(crate) fn cause(bytes: usize, usual: &'static str) -> &'static str {
    if within_memory(bytes) < bytes { "see the ulimit for the memory of this process" } else { usual }
}
