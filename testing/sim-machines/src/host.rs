//! Prepares a real thread to run worlds.
#![expect(unsafe_code, reason = "the standard library wraps neither CPU affinity nor `personality`")]

use std::mem::{size_of, zeroed};

/// Returns the cores on which the calling thread may run.
pub fn usable_cores() -> Vec<usize> {
    // SAFETY: an all-zero `cpu_set_t` is the empty set, the size is that of the set, and each index is within it.
    unsafe {
        let mut set: libc::cpu_set_t = zeroed();
        libc::sched_getaffinity(0, size_of::<libc::cpu_set_t>(), &raw mut set);
        (0..libc::CPU_SETSIZE as usize).filter(|&core| libc::CPU_ISSET(core, &set)).collect()
    }
}

/// What the operating system allows the worlds of a thread.
#[derive(Debug, Clone, Copy)]
pub struct Host {
    /// Whether processes get the same addresses in each run. Some hash functions are seeded from addresses, so a
    /// seed does not replay without this. Some sandboxes forbid it.
    pub has_fixed_addresses: bool,
}

impl Host {
    /// Configures the calling thread, and thereby the processes that it starts.
    ///
    /// Only one thread of a world runs at a time, and passing control is much cheaper within one `core`.
    pub fn prepare(core: Option<usize>) -> Host {
        if let Some(core) = core.filter(|&core| core < libc::CPU_SETSIZE as usize) {
            // SAFETY: an all-zero `cpu_set_t` is the empty set, the size is that of the set, and `core` is within it.
            unsafe {
                let mut set: libc::cpu_set_t = zeroed();
                libc::CPU_SET(core, &mut set);
                libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &raw const set);
            }
        }
        // SAFETY: the call takes no pointers, and affects only the programs that are executed afterwards.
        let previous = unsafe { libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong) };
        Host { has_fixed_addresses: previous != -1 }
    }
}
