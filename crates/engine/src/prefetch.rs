//! CPU prefetch hints. A plain load stalls the instructions after it, at the latest at the next lock; a
//! prefetch does not.

/// The size of a CPU cache line.
const LINE_BYTES: usize = 64;
/// Beyond this length, the hardware prefetcher takes over.
const PREFETCHED_BYTES_MAX: usize = 512;

/// Prefetches a slice into the CPU caches, or only its start if it is long.
#[inline]
pub(crate) fn prefetch_all<T>(values: &[T]) {
    let size = size_of::<T>().max(1);
    let values = values.get(..PREFETCHED_BYTES_MAX / size).unwrap_or(values);
    for value in values.iter().step_by((LINE_BYTES / size).max(1)) {
        prefetch(value);
    }

    // The slice need not begin at a cache line, so its end may be in one more.
    if let Some(last) = values.last() {
        prefetch(last);
    }
}

/// Prefetches the cache line of a value into the CPU caches.
#[cfg(target_arch = "x86_64")]
#[expect(unsafe_code, reason = "the instruction has no safe interface")]
#[inline]
pub(crate) fn prefetch<T>(value: &T) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 processor has SSE, and the instruction changes nothing that a program can see.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(value).cast()) }
}

/// Prefetches the cache line of a value into the CPU caches.
#[cfg(target_arch = "aarch64")]
#[expect(unsafe_code, reason = "the instruction has no safe interface")]
#[inline]
pub(crate) fn prefetch<T>(value: &T) {
    let address = std::ptr::from_ref(value);
    // SAFETY: the instruction belongs to the base set, never faults, and changes nothing that a program can see.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
}

/// Does nothing on other architectures.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub(crate) fn prefetch<T>(_: &T) {}
