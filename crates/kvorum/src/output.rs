//! The standard output of subcommands, which may be a file on a full disk.

use std::fmt::Arguments;
use std::io::{Write as _, stderr, stdout};
use std::process::exit;

/// Writes to standard output. Exits if that fails, because truncated output would be misleading.
pub(crate) fn write(text: Arguments<'_>) {
    if let Err(error) = stdout().write_fmt(text).and_then(|()| stdout().flush()) {
        // Ignore a failure to report the error, because standard error may be on the same full disk.
        let _ = writeln!(stderr(), "kvorum: cannot write to standard output: {error}");
        exit(1);
    }
}

/// Like [`write()`], for arbitrary bytes.
pub(crate) fn write_bytes(bytes: &[u8]) {
    if let Err(error) = stdout().write_all(bytes).and_then(|()| stdout().flush()) {
        let _ = writeln!(stderr(), "kvorum: cannot write to standard output: {error}");
        exit(1);
    }
}

/// `print!` without a panic.
macro_rules! tell {
    ($($text:tt)*) => { $crate::output::write(format_args!($($text)*)) };
}

/// `println!` without a panic.
macro_rules! print_line {
    ($($text:tt)*) => { $crate::output::write(format_args!("{}\n", format_args!($($text)*))) };
}

pub(crate) use {print_line, tell};
