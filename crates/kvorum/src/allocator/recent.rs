//! A layer over mimalloc that reuses the small block that the thread has freed last.
//!
//! mimalloc hands out all free blocks of a page before it reuses one. A command that allocates and frees a few blocks
//! thus walks through memory that has left the CPU's cache since it was last used.
#![expect(unsafe_code, reason = "an allocator handles raw memory")]

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr::{NonNull, null_mut};

/// The sizes of small blocks are rounded up to a multiple of this, which is also their alignment.
const STEP_BYTES: usize = 16;
const SMALL_BYTES_MAX: usize = 1024;
const CLASSES: usize = SMALL_BYTES_MAX / STEP_BYTES;

/// A thread keeps up to this many blocks of each size, and no more than fit into `CLASS_BYTES_MAX`.
const CLASS_BLOCKS_MAX: usize = 64;
const CLASS_BYTES_MAX: usize = 8 * 1024;

pub(super) struct RecentFirst;

/// The freed blocks of one size. Each begins with the address of the next.
struct FreeList {
    first: Cell<*mut u8>,
    /// The number of further blocks that may be added. It is zero unless the thread's exit will free them.
    room: Cell<usize>,
}

/// Frees a thread's blocks when it exits.
struct Owner;

thread_local! {
    static LISTS: [FreeList; CLASSES] =
        const { [const { FreeList { first: Cell::new(null_mut()), room: Cell::new(0) } }; CLASSES] };
    static HAS_OWNER: Cell<bool> = const { Cell::new(false) };
    static OWNER: Owner = const { Owner };
}

impl Drop for Owner {
    fn drop(&mut self) {
        release();
        LISTS.with(|lists| lists.iter().for_each(|list| list.room.set(0)));
    }
}

impl FreeList {
    #[inline]
    fn pop(&self) -> Option<NonNull<u8>> {
        let block = NonNull::new(self.first.get())?;
        // SAFETY: `push` has written the next address to the block, which only this list refers to.
        self.first.set(unsafe { block.cast().read() });
        self.room.set(self.room.get() + 1);
        Some(block)
    }

    /// Adds a block if there is room, and returns whether there was.
    ///
    /// # Safety
    /// The block must have the layout of this list's class, and must no longer be in use.
    #[inline]
    unsafe fn push(&self, block: *mut u8) -> bool {
        let Some(room) = self.room.get().checked_sub(1) else { return false };
        self.room.set(room);
        // SAFETY: the smallest block has the size and the alignment of two addresses.
        unsafe { block.cast::<*mut u8>().write(self.first.replace(block)) };
        true
    }
}

/// Passes one of this thread's lists to `work`. Unlike `LocalKey::with`, this is inlined into every allocation.
#[inline]
fn with_list<T: Default>(class: usize, work: impl FnOnce(&FreeList) -> T) -> T {
    LISTS.try_with(|lists| work(&lists[class])).unwrap_or_default()
}

/// Returns the class of a small block, or `None` for any other.
#[inline]
fn class_of(layout: Layout) -> Option<usize> {
    let class = layout.size().wrapping_sub(1) / STEP_BYTES;
    (class < CLASSES && layout.align() <= STEP_BYTES).then_some(class)
}

#[inline]
fn layout_of(class: usize) -> Layout {
    // SAFETY: the alignment is a power of two, and the size is small.
    unsafe { Layout::from_size_align_unchecked((class + 1) * STEP_BYTES, STEP_BYTES) }
}

/// Returns the layout with which a block is requested from mimalloc.
#[inline]
fn rounded(layout: Layout) -> Layout {
    class_of(layout).map_or(layout, layout_of)
}

/// Returns the blocks that this thread has kept to mimalloc.
pub(super) fn release() {
    LISTS.with(|lists| {
        for (class, list) in lists.iter().enumerate() {
            while let Some(block) = list.pop() {
                // SAFETY: mimalloc has allocated the block with this layout, and nothing refers to it.
                unsafe { MiMalloc.dealloc(block.as_ptr(), layout_of(class)) };
            }
        }
    });
}

/// Lets the thread keep freed blocks for reuse, once it is certain that its exit frees them.
#[cold]
fn begin_keeping() {
    // Registering the owner may allocate and free memory, which must not lead here again.
    HAS_OWNER.set(true);
    // The first access registers the destructor. It fails if the thread is already exiting.
    if OWNER.try_with(|_| ()).is_err() {
        return;
    }

    LISTS.with(|lists| {
        for (class, list) in lists.iter().enumerate() {
            list.room.set(CLASS_BLOCKS_MAX.min(CLASS_BYTES_MAX / layout_of(class).size()));
        }
    });
}

/// # Safety
/// As [`GlobalAlloc::alloc`].
#[inline(never)]
unsafe fn allocate_new(layout: Layout) -> *mut u8 {
    // SAFETY: rounding never makes a size zero.
    unsafe { MiMalloc.alloc(rounded(layout)) }
}

/// # Safety
/// As [`GlobalAlloc::dealloc`].
#[inline(never)]
unsafe fn free(block: *mut u8, layout: Layout) {
    // SAFETY: mimalloc has allocated the block with the rounded layout.
    unsafe { MiMalloc.dealloc(block, rounded(layout)) };
    if !HAS_OWNER.get() {
        begin_keeping();
    }
}

// SAFETY: every block comes from mimalloc with its rounded layout, so it fits all layouts of its class. A block is in at most
// one list, and only between its release by the program and its next allocation.
unsafe impl GlobalAlloc for RecentFirst {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match class_of(layout).and_then(|class| with_list(class, FreeList::pop)) {
            Some(block) => block.as_ptr(),
            // SAFETY: the caller has the same obligations.
            None => unsafe { allocate_new(layout) },
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller gives up the block, which was allocated with this layout.
        let keep = |class: usize| with_list(class, |list| unsafe { list.push(block) });
        if !class_of(layout).is_some_and(keep) {
            // SAFETY: as above.
            unsafe { free(block, layout) };
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: rounding never makes a size zero.
        unsafe { MiMalloc.alloc_zeroed(rounded(layout)) }
    }

    /// Resizes a block. A small block stays in place within its size class, and mimalloc resizes one that has no class
    /// before or after. Any other is moved through this allocator, which rounds the sizes of small blocks.
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new size is valid with this alignment.
        let new_layout = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        match (class_of(layout), class_of(new_layout)) {
            (Some(old), Some(new)) if old == new => block,
            // SAFETY: neither layout is rounded.
            (None, None) => unsafe { MiMalloc.realloc(block, layout, size) },
            // SAFETY: both blocks have the copied size, and the old one is freed only after the new one exists.
            _ => unsafe {
                let moved = self.alloc(new_layout);
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(block, layout.size().min(size));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_block_that_was_freed_last_is_reused() {
        // The first block that a thread frees makes it keep the following ones.
        drop(std::hint::black_box(vec![0_u8; 2000]));
        release();

        let first = std::hint::black_box(Vec::<u8>::with_capacity(100));
        let address = first.as_ptr();
        drop(first);
        let second = std::hint::black_box(Vec::<u8>::with_capacity(110));
        assert_eq!(second.as_ptr(), address);
    }

    /// Regression test: mimalloc was asked for an alignment, so it gave 512 bytes for a request of 448.
    #[test]
    fn a_block_is_aligned_and_has_the_size_of_its_class() {
        for size in [16, 48, 80, 448, 896, 1280] {
            let layout = Layout::from_size_align(size, STEP_BYTES).unwrap();
            // SAFETY: the size is not zero.
            let blocks: Vec<_> = (0..1000).map(|_| unsafe { allocate_new(layout) }).collect();
            for block in blocks {
                assert!(block.addr().is_multiple_of(STEP_BYTES));
                // SAFETY: mimalloc has allocated the block with this layout, and it is freed once.
                unsafe {
                    assert_eq!(MiMalloc.usable_size(block), size);
                    free(block, layout);
                }
            }
        }
    }

    #[test]
    fn blocks_keep_their_contents_while_others_are_resized_and_freed_by_other_threads() {
        let churn = |seed: u64, mut blocks: Vec<Vec<u8>>| {
            let mut random = fastrand::Rng::with_seed(seed);
            for _ in 0..20_000 {
                let index = random.u8(..);
                let block = &mut blocks[usize::from(index)];
                assert!(block.iter().all(|byte| *byte == index));

                if random.bool() {
                    *block = Vec::new();
                }
                block.resize(random.usize(..SMALL_BYTES_MAX + 200), index);
                block.shrink_to_fit();
            }
            blocks
        };

        let mut blocks = vec![Vec::new(); 256];
        for seed in 0..4 {
            blocks = std::thread::spawn(move || churn(seed, blocks)).join().unwrap();
        }
    }
}
