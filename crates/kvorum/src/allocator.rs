//! The program's global allocator.

mod recent;

use recent::RecentFirst;
use std::ffi::{c_int, c_long};

// Values are constantly allocated on one network thread and freed on another, which makes both wait with the
// system allocator.
#[global_allocator]
static ALLOCATOR: RecentFirst = RecentFirst;

/// The name of the global allocator.
pub(crate) const NAME: &str = "mimalloc";

/// `mi_option_purge_delay` in `mimalloc.h`: how long freed memory is kept before it is returned to the
/// system, in milliseconds.
const PURGE_DELAY: c_int = 15;

/// How long freed memory is kept, in milliseconds. With no delay, page faults take up to a third of the time of commands that
/// build large replies or batches. With the default of a second, the memory that caches, write buffers and clients free
/// in turn is resident several times over.
const PURGE_DELAY_MS: c_long = 50;

/// Makes the allocator return freed memory to the system soon, unless `MIMALLOC_PURGE_DELAY` is set.
#[expect(unsafe_code, reason = "the allocator's option has no safe interface")]
pub(crate) fn shorten_purge_delay() {
    // SAFETY: the function only stores a number. It must not run concurrently with readers of the options,
    // and the program has no other thread yet.
    unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY, PURGE_DELAY_MS) }
}

/// Reclaims this thread's allocations that other threads have freed. On its own, the allocator does that only
/// when the thread allocates the same size again. After a network thread had received a million small values
/// and they were flushed, a quarter of the memory setting stayed resident.
///
/// It also returns all free memory to the system, whether or not its delay has passed. In mimalloc 3, a free that races
/// with a delayed purge can leave the timer of later purges unset (`mi_arenas_try_purge`), and only a forced purge recovers.
#[expect(unsafe_code, reason = "the allocator's function has no safe interface")]
pub(crate) fn collect() {
    recent::release();
    // SAFETY: the function works on this thread's own heap, while the thread is not allocating.
    unsafe { libmimalloc_sys::mi_collect(true) }
}
