//! Requests huge pages for randomly accessed memory. With normal pages, nearly every access to a row also
//! causes a TLB miss.

use std::sync::atomic::AtomicU64;

/// The size of a huge page on nearly all machines.
pub(super) const LARGE_PAGE_BYTES: u64 = 2 << 20;
/// The minimum size for huge pages. A smaller allocation would waste too large a share in its last page.
const WORTH_BYTES_MIN: u64 = 4 * LARGE_PAGE_BYTES;

/// Advises the system to use huge pages for `words`. Returns whether the advice was accepted.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "madvise has no safe interface")]
pub(super) fn advise_huge_pages(words: &[AtomicU64]) -> bool {
    use rustix::mm::{Advice, madvise};
    let (start, bytes) = (words.as_ptr().addr() as u64, size_of_val(words) as u64);
    let from = start.next_multiple_of(LARGE_PAGE_BYTES);
    let to = (start + bytes) / LARGE_PAGE_BYTES * LARGE_PAGE_BYTES;
    if bytes < WORTH_BYTES_MIN || from >= to {
        return false;
    }
    let first = words.as_ptr().wrapping_byte_add((from - start) as usize);
    // SAFETY: the advice changes neither what the memory holds nor who may use it, and the range lies within `words`.
    unsafe { madvise(first.cast_mut().cast(), (to - from) as usize, Advice::LinuxHugepage) }.is_ok()
}

/// Does nothing: other systems choose the page size themselves.
#[cfg(not(target_os = "linux"))]
pub(super) fn advise_huge_pages(_: &[AtomicU64]) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::Ordering::Relaxed;

    #[test]
    fn requesting_huge_pages_does_not_change_the_memory() {
        let words: Vec<AtomicU64> = (0..WORTH_BYTES_MIN / 4).map(AtomicU64::new).collect();
        advise_huge_pages(&words);
        assert!(words.iter().zip(0..).all(|(word, number)| word.load(Relaxed) == number));
        assert!(!advise_huge_pages(&words[..1000]));
    }
}
