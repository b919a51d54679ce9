//! Memory that becomes resident only when it is used.

use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};
use std::ops::Deref;
use std::ptr::{NonNull, null_mut};
use std::sync::atomic::AtomicU64;

/// An array of words that are initially zero, in its own anonymous mapping.
///
/// The global allocator is not suitable: when it reuses memory, it clears every page. That makes the whole
/// array resident, and takes about a millisecond per megabyte while the caller holds the writer lock.
pub(super) struct ZeroedWords(NonNull<[AtomicU64]>);

#[expect(unsafe_code, reason = "the pointer owns its mapping, like a `Box`")]
// SAFETY: the mapping belongs to this value alone, and any thread may unmap it.
unsafe impl Send for ZeroedWords {}

#[expect(unsafe_code, reason = "the pointer owns its mapping, like a `Box`")]
// SAFETY: a shared reference gives access only to atomics.
unsafe impl Sync for ZeroedWords {}

impl ZeroedWords {
    /// Returns `None` if `count` is 0, or if the system refuses the memory.
    #[expect(unsafe_code, reason = "mmap has no safe interface")]
    pub(super) fn new(count: u64) -> Option<ZeroedWords> {
        let count = usize::try_from(count).ok()?;
        let bytes = std::alloc::Layout::array::<AtomicU64>(count).ok()?.size();
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the system chooses the address, so no existing mapping is replaced.
        let start = unsafe { mmap_anonymous(null_mut(), bytes, access, MapFlags::PRIVATE) }.ok()?;
        Some(ZeroedWords(NonNull::slice_from_raw_parts(NonNull::new(start.cast())?, count)))
    }
}

impl Deref for ZeroedWords {
    type Target = [AtomicU64];

    #[inline]
    #[expect(unsafe_code, reason = "the words are not from the allocator")]
    fn deref(&self) -> &[AtomicU64] {
        // SAFETY: the mapping is aligned to a page, is initialized with zeros, and lasts as long as `self`.
        unsafe { self.0.as_ref() }
    }
}

impl Drop for ZeroedWords {
    #[expect(unsafe_code, reason = "munmap has no safe interface")]
    fn drop(&mut self) {
        // SAFETY: this is the range that `new` mapped, and no reference to it outlives `self`. A failure
        // would only leak the memory.
        let _ = unsafe { munmap(self.0.as_ptr().cast(), self.0.len() * size_of::<AtomicU64>()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::Ordering::Relaxed;

    #[test]
    fn words_are_zero_even_after_earlier_ones_were_written_and_freed() {
        for _ in 0..2 {
            let words = ZeroedWords::new(10_001).unwrap();
            assert_eq!(words.len(), 10_001);
            assert!(words.iter().all(|word| word.swap(7, Relaxed) == 0));
        }
        assert!(ZeroedWords::new(0).is_none() && ZeroedWords::new(u64::MAX).is_none());
    }
}
