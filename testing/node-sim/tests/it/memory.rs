//! The memory of a simulated process behaves as the allocator expects of Linux.
#![expect(unsafe_code, reason = "the standard library wraps neither `mmap` nor `madvise`")]

use kvorum_sim_machines::{Exit, Machine, World};
use kvorum_trial::{Choices, Plan, Programs, world_settings};
use std::net::Ipv4Addr;
use std::ptr::null_mut;

/// Writes to a new page, returns the page to the system, and reads it again.
fn byte_of_a_released_page() -> u8 {
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;

    // SAFETY: only the first byte of the new mapping is accessed, and nothing else refers to it.
    unsafe {
        let page = libc::mmap(null_mut(), 1, protection, flags, -1, 0);
        assert_ne!(page, libc::MAP_FAILED);

        page.cast::<u8>().write_volatile(1);
        assert_eq!(libc::madvise(page, 1, libc::MADV_DONTNEED), 0);
        page.cast::<u8>().read_volatile()
    }
}

/// Checks the assumption about Linux. The next test runs this one in a simulated process.
#[test]
fn a_released_page_reads_as_zero() {
    assert_eq!(byte_of_a_released_page(), 0);
}

/// Regression test: the simulation reported success for `madvise` without calling it. mimalloc does not clear pages
/// that it has released, so nodes received zeroed allocations with old contents, and lost entries.
#[test]
fn the_simulation_clears_a_released_page() {
    let this_program = std::env::current_exe().unwrap();
    let programs = Programs::find(Some(&this_program)).unwrap();
    let plan = Plan::new(1, &Choices::default()).unwrap();
    let directory = tempfile::tempdir().unwrap();

    let settings = world_settings(&plan, &programs, directory.path());
    let (exit, _trace) = World::run(settings, async |world| {
        let machine = Machine::new(&world, "disk", Ipv4Addr::new(10, 0, 0, 1)).unwrap();
        let arguments = ["--exact", "memory::a_released_page_reads_as_zero"].map(String::from);
        machine.start(&this_program, &arguments).unwrap().exit().await
    })
    .unwrap();

    assert_eq!(exit, Exit::Status(0));
}
