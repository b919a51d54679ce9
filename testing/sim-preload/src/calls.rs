//! The system calls that may block, or let another thread run.

use crate::kernel::wait::{ThreadId, Wait};
use crate::kernel::{Kernel, error};
use crate::switch::{end_turn, reschedule, with};
use kvorum_sim_machines::protocol::Effect;
use std::fs::File;
use std::io;
use std::net::SocketAddrV4;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

/// The typical duration of a read that misses the page cache.
const READ_TIME: Duration = Duration::from_micros(300);

/// A thread that spins is suspended for this long, so that the one that it waits for can make progress.
const YIELD_TIME: Duration = Duration::from_micros(20);

/// One sync in this many takes this many times as long.
const SLOW_SYNC_FACTOR: u32 = 40;

/// Returns the time at which a wait ends.
fn deadline(timeout: Option<Duration>) -> Option<Duration> {
    with(|kernel| timeout.and_then(|timeout| kernel.now.checked_add(timeout)))
}

/// Blocks the thread. Returns `false` if the deadline has passed.
fn wait(awaited: Wait, until: Option<Duration>) -> bool {
    with(|kernel| {
        kernel.charge_call();
        kernel.threads.begin_wait(awaited, until);
    });
    reschedule();
    with(|kernel| kernel.threads.running().was_woken)
}

pub(crate) fn sleep(time: Duration) {
    wait(Wait::Nothing, deadline(Some(time)));
}

pub(crate) fn yield_now() {
    sleep(YIELD_TIME);
}

/// Sometimes lets other threads run, as a real scheduler might at any time.
pub(crate) fn preempt() {
    let pause = with(|kernel| {
        let scheduling = kernel.launch.scheduling;
        match kernel.rng.f64() {
            _ if kernel.is_in_handler => None,
            chance if chance < scheduling.stall => {
                Some(scheduling.stall_max.mul_f64(kernel.rng.f64().powi(4)))
            }
            chance => (chance < scheduling.preemption || kernel.is_turn_over()).then_some(Duration::ZERO),
        }
    });
    match pause {
        Some(Duration::ZERO) => reschedule(),
        Some(time) => sleep(time),
        None => {}
    }
}

/// Makes a call that does not block.
pub(crate) fn call<T>(operation: impl FnOnce(&mut Kernel) -> T) -> T {
    let outcome = with(|kernel| {
        if !kernel.is_in_handler {
            kernel.charge_call();
        }
        operation(kernel)
    });
    preempt();
    outcome
}

pub(crate) fn read_clock(clock: libc::clockid_t) -> Duration {
    let time = with(|kernel| {
        kernel.charge_reading();
        kernel.read_clock(clock)
    });
    preempt();
    time
}

/// Repeats `attempt` after each `awaited` event, while it would block and the timeout has not passed.
fn retry<T>(
    awaited: Wait,
    timeout: Option<Duration>,
    mut attempt: impl FnMut(&mut Kernel) -> io::Result<T>,
) -> io::Result<T> {
    if timeout == Some(Duration::ZERO) {
        return call(attempt);
    }
    let until = deadline(timeout);
    preempt();
    loop {
        match with(&mut attempt) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && wait(awaited, until) => {}
            outcome => return outcome,
        }
    }
}

/// The timeout of a socket that applies to a call.
#[derive(Clone, Copy)]
pub(crate) enum Timeout {
    Receive,
    Send,
    None,
}

/// Makes a call on a descriptor, which blocks unless the descriptor is non-blocking.
pub(crate) fn on_descriptor<T>(
    descriptor: RawFd,
    applicable: Timeout,
    attempt: impl FnMut(&mut Kernel) -> io::Result<T>,
) -> io::Result<T> {
    let id = with(|kernel| kernel.descriptors.id(descriptor))?;
    let timeout = with(|kernel| {
        kernel.descriptors.object(descriptor).map(|object| match applicable {
            Timeout::Receive if !object.is_nonblocking => object.receive_timeout,
            Timeout::Send if !object.is_nonblocking => object.send_timeout,
            _ => Some(Duration::ZERO),
        })
    })?;
    retry(Wait::Object(id), timeout, attempt)
}

pub(crate) fn connect(descriptor: RawFd, peer: SocketAddrV4) -> io::Result<()> {
    with(|kernel| kernel.connect(descriptor, peer))?;
    match on_descriptor(descriptor, Timeout::Send, |kernel| {
        kernel.with_stream(descriptor, |stream| stream.check())
    }) {
        Err(pending) if pending.kind() == io::ErrorKind::WouldBlock => error(libc::EINPROGRESS),
        outcome => outcome,
    }
}

pub(crate) fn epoll_wait(
    poller: RawFd,
    events: &mut [libc::epoll_event],
    timeout: Option<Duration>,
) -> io::Result<usize> {
    let id = with(|kernel| kernel.descriptors.id(poller))?;
    let found =
        retry(Wait::Object(id), timeout, |kernel| kernel.descriptors.take_events(poller, events.len()));
    let found = found.unwrap_or_default();
    events[..found.len()].copy_from_slice(&found);
    Ok(found.len())
}

pub(crate) fn poll(entries: &mut [libc::pollfd], timeout: Option<Duration>) -> usize {
    let ready = retry(Wait::AnyObject, timeout, |kernel| {
        for entry in entries.iter_mut() {
            let events = kernel.descriptors.id(entry.fd).map_or(0, |id| kernel.descriptors.events(id));
            entry.revents = events as i16 & (entry.events | libc::POLLERR | libc::POLLHUP);
        }
        match entries.iter().filter(|entry| entry.revents != 0).count() {
            0 => error(libc::EAGAIN),
            count => Ok(count),
        }
    });
    ready.unwrap_or(0)
}

pub(crate) fn futex_wait(address: usize, timeout: Option<Duration>) -> io::Result<()> {
    if wait(Wait::Futex(address), deadline(timeout)) { Ok(()) } else { error(libc::ETIMEDOUT) }
}

pub(crate) fn futex_wake(address: usize, count: usize) -> usize {
    call(|kernel| kernel.threads.wake(Wait::Futex(address), count, &mut kernel.rng))
}

pub(crate) fn join(thread: ThreadId) {
    if with(|kernel| kernel.threads.exists(thread)) {
        wait(Wait::Thread(thread), None);
    }
}

/// Reports a point of the program, and lets the world end the process there if it may want to.
pub(crate) fn reach(name: &str) {
    with(|kernel| kernel.effects.push(Effect::Reached(name.to_owned())));
    if with(|kernel| kernel.stops_at_points) {
        end_turn();
    }
    let stall = with(|kernel| {
        let stalled = kernel.conditions.stalled_points.as_ref();
        let &(_, time_max) = stalled.filter(|(prefix, _)| name.starts_with(prefix))?;
        Some(time_max.mul_f64(kernel.rng.f64()))
    });
    stall.inspect(|&time| sleep(time));
}

/// Returns whether a read of a file finds its data in the page cache.
pub(crate) fn is_cached() -> bool {
    call(|kernel| kernel.rng.f64() >= kernel.conditions.cache_miss)
}

pub(crate) fn wait_for_read() {
    if !is_cached() {
        sleep(with(|kernel| READ_TIME.mul_f64(0.5 + kernel.rng.f64())));
    }
}

pub(crate) fn sync(file: &File) -> io::Result<()> {
    let descriptor = file.as_raw_fd();
    let began = with(|kernel| kernel.now);
    sleep(with(|kernel| {
        let factor = if kernel.rng.u32(..SLOW_SYNC_FACTOR) == 0 { SLOW_SYNC_FACTOR } else { 1 };
        // The outliers of a disk that is slow already would look like a stall.
        let time = kernel.conditions.sync_time.mul_f64(0.5 + kernel.rng.f64());
        time + time.min(Duration::from_millis(1)) * (factor - 1)
    }));
    while with(|kernel| kernel.is_affected(descriptor, kernel.conditions.hung_syncs.as_ref())) {
        wait(Wait::Conditions, None);
    }
    with(|kernel| {
        if kernel.is_affected(descriptor, kernel.conditions.failing_syncs.as_ref()) {
            return error(libc::EIO);
        }
        let synced = kernel.sync_target(descriptor, file)?;
        kernel.effects.push(Effect::Synced(began, synced));
        Ok(())
    })
}
