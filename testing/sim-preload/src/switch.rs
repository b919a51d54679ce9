//! Owns the kernel, and lets one real thread at a time run.
#![expect(unsafe_code, reason = "this module shares the kernel without a lock, and calls the real C library")]

use crate::kernel::Kernel;
use crate::kernel::wait::ThreadId;
use kvorum_sim_machines::protocol::Next;
use libc::{c_int, c_long, c_void, pthread_attr_t, pthread_t};
use std::cell::RefCell;
use std::os::fd::FromRawFd;
use std::os::unix::net::UnixStream;
use std::ptr::{null, null_mut, without_provenance_mut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Returns the C library's own definition of a function, as a pointer of the given type.
macro_rules! original {
    ($name:ident: $type:ty) => {{
        use std::sync::atomic::{AtomicPtr, Ordering::Relaxed};
        static ADDRESS: AtomicPtr<libc::c_void> = AtomicPtr::new(std::ptr::null_mut());
        if ADDRESS.load(Relaxed).is_null() {
            ADDRESS.store(
                libc::dlsym(libc::RTLD_NEXT, concat!(stringify!($name), "\0").as_ptr().cast()),
                Relaxed,
            );
        }
        std::mem::transmute::<*mut libc::c_void, $type>(ADDRESS.load(Relaxed))
    }};
}
pub(crate) use original;

/// The number of times that glibc runs the destructors of thread-specific data.
const DESTRUCTOR_ROUNDS: usize = 4;

struct Shared(RefCell<Option<Kernel>>);

// SAFETY: only the running thread uses the kernel, and the gates order its accesses before those of the next one.
unsafe impl Sync for Shared {}

static KERNEL: Shared = Shared(RefCell::new(None));

/// The key whose destructor tells that a thread is ending.
static END_KEY: AtomicU32 = AtomicU32::new(0);

#[used]
#[unsafe(link_section = ".init_array")]
static ATTACH: extern "C" fn() = attach;

extern "C" fn attach() {
    extern "C" fn at_exit() {
        detach(Next::Exit);
    }
    let mut key = 0;
    // SAFETY: the world passes its channel as the standard input, which the program cannot read from now on. The
    // functions have the signatures that the C library expects.
    let channel = unsafe {
        libc::pthread_key_create(&raw mut key, Some(end_thread));
        libc::atexit(at_exit);
        UnixStream::from_raw_fd(0)
    };
    END_KEY.store(key, Ordering::Relaxed);
    // This looks up the real `syscall`, which allocates. A new thread must not do that before it is chosen.
    open_gate(&AtomicU32::new(0));
    let kernel = Kernel::attach(channel).unwrap_or_else(|_| abandon());
    *KERNEL.0.borrow_mut() = Some(kernel);
}

/// Ends the process, because the world is gone.
fn abandon() -> ! {
    // SAFETY: the call takes no pointers.
    unsafe { libc::_exit(libc::EXIT_FAILURE) }
}

/// Sends the last report. Later calls go to the C library.
pub(crate) fn detach(next: Next) {
    if let Some(mut kernel) = KERNEL.0.try_borrow_mut().ok().and_then(|mut kernel| kernel.take()) {
        kernel.report(next).unwrap_or_else(|_| abandon());
    }
}

/// Returns whether a call comes from the program. The kernel's own calls go to the C library.
pub(crate) fn is_simulating() -> bool {
    KERNEL.0.try_borrow().is_ok_and(|kernel| kernel.is_some())
}

pub(crate) fn with<T>(operation: impl FnOnce(&mut Kernel) -> T) -> T {
    operation(KERNEL.0.borrow_mut().as_mut().expect("the exports check that the process is simulated"))
}

fn futex(gate: &AtomicU32, operation: c_int, value: u32) {
    // SAFETY: the type is that of `syscall`, and the futex is alive.
    unsafe {
        let syscall = original!(syscall: unsafe extern "C" fn(c_long, ...) -> c_long);
        syscall(
            libc::SYS_futex,
            gate.as_ptr(),
            operation | libc::FUTEX_PRIVATE_FLAG,
            value,
            null::<c_void>(),
        );
    }
}

fn open_gate(gate: &AtomicU32) {
    gate.store(1, Ordering::Release);
    futex(gate, libc::FUTEX_WAKE, 1);
}

fn pass_gate(gate: &AtomicU32) {
    while gate.swap(0, Ordering::Acquire) == 0 {
        futex(gate, libc::FUTEX_WAIT, 0);
    }
    // The C library reuses the stack of a thread once that has really ended, which must not depend on timing.
    with(|kernel| {
        // SAFETY: no thread is ever detached or joined elsewhere.
        kernel.threads.ending.take().map(|thread| unsafe { libc::pthread_join(thread, null_mut()) })
    });
}

/// Gives control to the world, and raises the signals that it sends.
pub(crate) fn end_turn() {
    let signals = with(|kernel| {
        kernel.next_turn().unwrap_or_else(|_| abandon());
        std::mem::take(&mut kernel.signals)
    });
    for signal in signals {
        with(|kernel| kernel.is_in_handler = true);
        // SAFETY: the call takes no pointers.
        unsafe { libc::raise(signal) };
        with(|kernel| kernel.is_in_handler = false);
    }
}

/// Returns the gate of the next thread, after as many turns as it takes for one to be ready.
fn choose() -> Arc<AtomicU32> {
    loop {
        let next = with(|kernel| {
            if kernel.is_turn_over() { None } else { kernel.threads.choose(kernel.now, &mut kernel.rng) }
        });
        match next {
            Some(gate) => return gate,
            None => end_turn(),
        }
    }
}

/// Lets other threads run, and returns when the calling one is chosen.
pub(crate) fn reschedule() {
    let own = with(|kernel| Arc::clone(&kernel.threads.running().gate));
    let next = choose();
    if !Arc::ptr_eq(&own, &next) {
        open_gate(&next);
        pass_gate(&own);
    }
}

pub(crate) type Routine = extern "C" fn(*mut c_void) -> *mut c_void;

struct Start {
    gate: Arc<AtomicU32>,
    routine: Routine,
    argument: *mut c_void,
}

/// Starts a real thread, which waits until it is chosen.
///
/// # Safety
/// The arguments must be valid for `pthread_create`.
pub(crate) unsafe fn spawn(
    attributes: *const pthread_attr_t,
    routine: Routine,
    argument: *mut c_void,
) -> ThreadId {
    extern "C" fn run(start: *mut c_void) -> *mut c_void {
        // SAFETY: `spawn` has leaked the box for this thread. It is freed only once the thread may run.
        let start = unsafe { Box::from_raw(start.cast::<Start>()) };
        pass_gate(&start.gate);
        let Start { routine, argument, .. } = *{ start };
        set_round(1);
        routine(argument)
    }
    with(|kernel| {
        let (id, gate) = kernel.threads.add();
        let start = Box::into_raw(Box::new(Start { gate, routine, argument }));
        let mut thread: pthread_t = 0;
        // SAFETY: the caller vouches for the attributes, and `run` takes over `start`.
        let failure = unsafe { libc::pthread_create(&raw mut thread, attributes, run, start.cast()) };
        assert_eq!(failure, 0, "cannot start a thread");
        id
    })
}

fn set_round(round: usize) {
    // SAFETY: the key exists, and its value is never dereferenced.
    unsafe { libc::pthread_setspecific(END_KEY.load(Ordering::Relaxed), without_provenance_mut(round)) };
}

/// Gives up control for good. That waits for the last round, because other destructors may take locks.
extern "C" fn end_thread(round: *mut c_void) {
    if round.addr() < DESTRUCTOR_ROUNDS {
        return set_round(round.addr() + 1);
    }
    with(|kernel| {
        kernel.threads.remove_running();
        // SAFETY: the call has no requirements.
        kernel.threads.ending = Some(unsafe { libc::pthread_self() });
    });
    open_gate(&choose());
}
