//! What the operating system reports about this process and its machine. A size of 0 means that it is unknown.

#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "other.rs")]
mod system;

pub(crate) use system::{cpu_seconds, open_files, open_files_max, peak_bytes};
pub use system::{host_name, machine_bytes, resident_bytes};

/// The unit of `/proc/stat` and `/proc/*/stat` on every Linux that Rust's standard library supports.
pub(crate) const TICKS_PER_SECOND: f64 = 100.0;
