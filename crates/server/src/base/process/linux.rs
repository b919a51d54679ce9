//! Reads the state of this process from `/proc`.

use super::TICKS_PER_SECOND;
use std::fs::{read_dir, read_to_string};

/// Returns the resident memory of this process in bytes.
pub fn resident_bytes() -> u64 {
    bytes_in("/proc/self/status", "VmRSS:")
}

pub(crate) fn peak_bytes() -> u64 {
    bytes_in("/proc/self/status", "VmHWM:")
}

/// Returns the size of the machine's memory in bytes.
pub fn machine_bytes() -> u64 {
    bytes_in("/proc/meminfo", "MemTotal:")
}

/// Returns the name of the machine.
pub fn host_name() -> Option<String> {
    Some(read_to_string("/proc/sys/kernel/hostname").ok()?.trim().to_owned())
}

/// Returns the CPU time of this process in user and system mode.
pub(crate) fn cpu_seconds() -> Option<(f64, f64)> {
    let stat = read_to_string("/proc/self/stat").ok()?;
    // The program's name, in parentheses, may contain spaces. `utime` and `stime` are the 12th and 13th field after it.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let mut seconds = || fields.next()?.parse::<f64>().ok().map(|ticks| ticks / TICKS_PER_SECOND);
    Some((seconds()?, seconds()?))
}

pub(crate) fn open_files() -> Option<usize> {
    Some(read_dir("/proc/self/fd").ok()?.count())
}

pub(crate) fn open_files_max() -> Option<u64> {
    number_in("/proc/self/limits", "Max open files")
}

/// Returns the size in KiB that follows `label` in a file, converted to bytes, or 0 if there is none.
fn bytes_in(path: &str, label: &str) -> u64 {
    number_in(path, label).unwrap_or(0) * 1024
}

/// Returns the first number in the line that begins with `label`.
fn number_in(path: &str, label: &str) -> Option<u64> {
    let text = read_to_string(path).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(label))?;
    line.split_whitespace().next()?.parse().ok()
}
