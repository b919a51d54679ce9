//! The replaced functions of the C library.
//!
//! Some of them are variadic in C. On the 64-bit systems that Linux supports, integers and pointers are passed to
//! those as to any other function.
#![expect(unsafe_code, reason = "these functions receive raw pointers from C")]

/// Exports functions that call the original unless the process is being simulated and the condition holds.
/// Otherwise the body runs, in which the name between the bars calls the original.
macro_rules! replace {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty $(where $condition:expr)? => |$real:ident| $body:expr;)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            // SAFETY: the signature is that of the original, whose contract the caller has to keep. The bodies
            // use each pointer only as that contract allows.
            unsafe {
                let $real = || crate::switch::original!($name: unsafe extern "C" fn($($type),*) -> $result)($($argument),*);
                if crate::switch::is_simulating() $(&& $condition)? { $body } else { $real() }
            }
        }
    )*};
}

mod descriptors;
mod files;
mod process;
mod sockets;

use libc::{c_int, c_void};
use std::io;
use std::time::Duration;

/// Returns the result of a call as C does.
fn status<T: TryFrom<usize> + From<i8>>(outcome: io::Result<usize>) -> T {
    let code = match outcome.map(T::try_from) {
        Ok(Ok(value)) => return value,
        Ok(Err(_)) => libc::EOVERFLOW,
        Err(error) => error.raw_os_error().unwrap_or(libc::EIO),
    };
    // SAFETY: the pointer refers to this thread's `errno`.
    unsafe { *libc::__errno_location() = code };
    T::from(-1)
}

fn success(outcome: io::Result<()>) -> c_int {
    status(outcome.map(|()| 0))
}

fn descriptor(outcome: io::Result<c_int>) -> c_int {
    status(outcome.map(|descriptor| descriptor as usize))
}

/// Converts the result of an original function.
fn checked(result: c_int) -> io::Result<c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

fn is_simulated(descriptor: c_int) -> bool {
    descriptor >= crate::kernel::descriptors::FIRST
}

/// Converts a timeout, which is negative if there is none.
fn millis(timeout: c_int) -> Option<Duration> {
    u64::try_from(timeout).ok().map(Duration::from_millis)
}

/// # Safety
/// `length` bytes must be readable for `'a`.
unsafe fn bytes<'a>(start: *const c_void, length: usize) -> &'a [u8] {
    // SAFETY: see above. C allows a null pointer for no bytes.
    if length == 0 { &[] } else { unsafe { std::slice::from_raw_parts(start.cast(), length) } }
}

/// # Safety
/// `length` bytes must be writable, and not otherwise used, for `'a`.
unsafe fn buffer<'a>(start: *mut c_void, length: usize) -> &'a mut [u8] {
    // SAFETY: see above. C allows a null pointer for no bytes.
    if length == 0 { &mut [] } else { unsafe { std::slice::from_raw_parts_mut(start.cast(), length) } }
}
