//! The file system calls that only Linux provides.

use rustix::io::Result;
use std::fs::File;

/// System calls that fail with `ENOSYS` where they are missing, so that the caller uses its fallback.
#[derive(Debug, Clone, Copy)]
pub(super) struct OptionalCalls {
    /// Reads at an offset from the page cache, without waiting for the device.
    pub(super) read_cached: fn(&File, &mut [u8], u64) -> Result<usize>,
    /// Reserves space up to a length, and never shortens the file.
    pub(super) allocate: fn(&File, u64) -> Result<()>,
    /// Frees the space at an offset and with a length, and keeps the length of the file.
    pub(super) punch_hole: fn(&File, u64, u64) -> Result<()>,
}

impl OptionalCalls {
    /// The calls of this system.
    #[cfg(target_os = "linux")]
    pub(super) const NATIVE: OptionalCalls = OptionalCalls {
        read_cached: |file, buffer, offset| {
            let buffers = &mut [std::io::IoSliceMut::new(buffer)];
            rustix::io::preadv2(file, buffers, offset, rustix::io::ReadWriteFlags::NOWAIT)
        },
        allocate: |file, len| rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, len),
        punch_hole: |file, offset, len| {
            let flags = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
            rustix::fs::fallocate(file, flags, offset, len)
        },
    };

    /// The calls of this system. The `fallocate` that rustix emulates on macOS would truncate a longer file.
    #[cfg(not(target_os = "linux"))]
    pub(super) const NATIVE: OptionalCalls = OptionalCalls::UNSUPPORTED;

    /// The calls of a system that has none of them.
    #[cfg(any(test, not(target_os = "linux")))]
    pub(super) const UNSUPPORTED: OptionalCalls = OptionalCalls {
        read_cached: |_, _, _| Err(rustix::io::Errno::NOSYS),
        allocate: |_, _| Err(rustix::io::Errno::NOSYS),
        punch_hole: |_, _, _| Err(rustix::io::Errno::NOSYS),
    };
}
