//! Threads, clocks, random numbers, and the end of the process.

use super::{buffer, status, success};
use crate::calls;
use crate::kernel::error;
use crate::switch::{self, Routine, with};
use kvorum_sim_machines::protocol::Next;
use libc::{c_char, c_int, c_long, c_uint, c_void, clockid_t, pid_t, pthread_t, size_t, ssize_t, timespec};
use std::io;
use std::time::Duration;

const PROCESS_ID: pid_t = 100;

fn duration(time: &timespec) -> Duration {
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns the time until a clock shows `time`.
fn until(clock: clockid_t, time: &timespec) -> Duration {
    duration(time).saturating_sub(with(|kernel| kernel.read_clock(clock)))
}

fn random(buffer: &mut [u8]) -> usize {
    with(|kernel| kernel.entropy.fill(buffer));
    buffer.len()
}

/// # Safety
/// The arguments must be valid for the system call.
unsafe fn futex(
    address: *const u32,
    operation: c_int,
    value: u32,
    timeout: *const timespec,
) -> io::Result<usize> {
    let clock = if operation & libc::FUTEX_CLOCK_REALTIME == 0 {
        libc::CLOCK_MONOTONIC
    } else {
        libc::CLOCK_REALTIME
    };
    let operation = operation & !(libc::FUTEX_PRIVATE_FLAG | libc::FUTEX_CLOCK_REALTIME);
    // SAFETY: a wait has a valid futex, and a valid or null timeout.
    let timeout = unsafe {
        match operation {
            libc::FUTEX_WAKE => return Ok(calls::futex_wake(address.addr(), value as usize)),
            libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET if address.read_volatile() != value => {
                return error(libc::EAGAIN);
            }
            libc::FUTEX_WAIT => timeout.as_ref().map(duration),
            libc::FUTEX_WAIT_BITSET => timeout.as_ref().map(|time| until(clock, time)),
            _ => return error(libc::ENOSYS),
        }
    };
    calls::futex_wait(address.addr(), timeout).map(|()| 0)
}

replace! {
    fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long => |real| match number {
        libc::SYS_futex => status(futex(a as *const u32, b as c_int, c as u32, d as *const timespec)),
        libc::SYS_getrandom => status(Ok(random(buffer(a as *mut c_void, b)))),
        _ => real(),
    };

    fn getrandom(start: *mut c_void, length: size_t, _flags: c_uint) -> ssize_t => |_real| {
        status(Ok(random(buffer(start, length))))
    };

    fn clock_gettime(clock: clockid_t, result: *mut timespec) -> c_int => |_real| {
        let time = calls::read_clock(clock);
        *result = timespec { tv_sec: time.as_secs() as libc::time_t, tv_nsec: time.subsec_nanos().into() };
        0
    };

    fn clock_nanosleep(clock: clockid_t, flags: c_int, time: *const timespec, _left: *mut timespec) -> c_int => |_real| {
        calls::sleep(if flags & libc::TIMER_ABSTIME == 0 { duration(&*time) } else { until(clock, &*time) });
        0
    };

    fn nanosleep(time: *const timespec, _left: *mut timespec) -> c_int => |_real| {
        calls::sleep(duration(&*time));
        0
    };

    fn sched_yield() -> c_int => |_real| {
        calls::yield_now();
        0
    };

    fn sched_getaffinity(_process: pid_t, size: size_t, set: *mut libc::cpu_set_t) -> c_int => |_real| {
        buffer(set.cast(), size).fill(0);
        (0..with(|kernel| kernel.launch.scheduling.cores)).for_each(|core| libc::CPU_SET(core, &mut *set));
        0
    };

    // The program gets a simulated id, which it can only join or detach.
    fn pthread_create(id: *mut pthread_t, attributes: *const libc::pthread_attr_t, routine: Routine, argument: *mut c_void) -> c_int => |_real| {
        *id = switch::spawn(attributes, routine, argument) as pthread_t;
        calls::preempt();
        0
    };

    fn pthread_join(id: pthread_t, _result: *mut *mut c_void) -> c_int => |_real| {
        calls::join(id as usize);
        0
    };

    fn pthread_detach(_id: pthread_t) -> c_int => |_real| 0;

    // The C library would wait with a system call of its own, for a thread that cannot run meanwhile.
    fn pthread_mutex_lock(mutex: *mut libc::pthread_mutex_t) -> c_int => |_real| loop {
        match libc::pthread_mutex_trylock(mutex) {
            libc::EBUSY => calls::yield_now(),
            outcome => break outcome,
        }
    };

    fn getpid() -> pid_t => |_real| PROCESS_ID;

    fn gettid() -> pid_t => |_real| PROCESS_ID + with(|kernel| kernel.threads.running_id()) as pid_t;

    fn execvp(_program: *const c_char, _arguments: *const *const c_char) -> c_int => |_real| {
        switch::detach(Next::Restart);
        libc::_exit(success(Ok(())))
    };

    // The output of the last turn usually says why.
    fn abort() -> () => |real| {
        switch::detach(Next::Exit);
        real();
    };
}
