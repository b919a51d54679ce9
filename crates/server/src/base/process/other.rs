//! Reads the state of this process on systems without Linux's `/proc`, such as macOS.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use sysinfo::{Process, ProcessRefreshKind, ProcessesToUpdate, System};

/// The highest resident size that has been measured. A running node measures it several times a second.
static PEAK_BYTES: AtomicU64 = AtomicU64::new(0);

/// Returns the resident memory of this process in bytes.
pub fn resident_bytes() -> u64 {
    let bytes = read_own(ProcessRefreshKind::nothing().with_memory(), Process::memory).unwrap_or(0);
    PEAK_BYTES.fetch_max(bytes, Relaxed);
    bytes
}

pub(crate) fn peak_bytes() -> u64 {
    resident_bytes().max(PEAK_BYTES.load(Relaxed))
}

/// Returns the size of the machine's memory in bytes.
pub fn machine_bytes() -> u64 {
    let Ok(mut system) = System::new() else { return 0 };
    system.refresh_memory();
    system.total_memory()
}

/// Returns the name of the machine.
pub fn host_name() -> Option<String> {
    System::host_name().ok()
}

/// Returns the CPU time of this process in user and system mode. Only their sum is known, which counts as user mode.
pub(crate) fn cpu_seconds() -> Option<(f64, f64)> {
    let ms = read_own(ProcessRefreshKind::nothing().with_cpu(), Process::accumulated_cpu_time)?;
    Some((ms as f64 / 1000.0, 0.0))
}

pub(crate) fn open_files() -> Option<usize> {
    read_own(ProcessRefreshKind::nothing(), Process::open_files)?
}

pub(crate) fn open_files_max() -> Option<u64> {
    System::open_files_limit().ok().map(|count| count as u64)
}

fn read_own<T>(parts: ProcessRefreshKind, read: impl FnOnce(&Process) -> T) -> Option<T> {
    let own = sysinfo::get_current_pid().ok()?;
    let mut system = System::new().ok()?;
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[own]), false, parts);
    system.process(own).map(read)
}
