//! Restricts transparent huge pages. Where the system uses them for all memory, partly used pages make the
//! process about a third larger than its memory setting.

use std::ffi::{c_int, c_ulong};

/// Opts this process out of huge pages if the system's mode is `always`.
pub(crate) fn restrict() {
    restrict_for(&std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").unwrap_or_default());
}

/// `modes` lists the system's modes, with the current one in brackets.
fn restrict_for(modes: &str) {
    if modes.contains("[always]") {
        prctl(libc::PR_SET_THP_DISABLE, 1);
    }
}

#[expect(unsafe_code, reason = "the operations have no safe interface")]
fn prctl(operation: c_int, value: c_ulong) -> c_int {
    const UNUSED: c_ulong = 0;
    // SAFETY: the two operations used in this file take only integers and access no memory of the process.
    unsafe { libc::prctl(operation, value, UNUSED, UNUSED, UNUSED) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_restricted() -> bool {
        prctl(libc::PR_GET_THP_DISABLE, 0) > 0
    }

    /// Regression test: the allocator's `no_thp` feature only omits its own request for huge pages.
    #[test]
    fn huge_pages_are_restricted_only_if_the_system_always_uses_them() {
        let inherited = is_restricted();
        restrict_for("always [madvise] never\n");
        assert_eq!(is_restricted(), inherited);
        restrict_for("[always] madvise never\n");
        assert!(is_restricted());
    }
}
