//! The functions that apply only to sockets.

use super::{buffer, bytes, descriptor, status, success};
use crate::calls::{self, Timeout};
use crate::kernel::descriptors::Kind;
use crate::kernel::error;
use crate::switch::with;
use libc::{c_int, c_void, size_t, sockaddr, sockaddr_in, socklen_t, ssize_t};
use std::io;
use std::net::SocketAddrV4;
use std::time::Duration;

/// # Safety
/// The address must be one of IPv4, which is the only family for which `socket` succeeds.
unsafe fn read_address(address: *const sockaddr) -> SocketAddrV4 {
    // SAFETY: see above.
    let address = unsafe { address.cast::<sockaddr_in>().read_unaligned() };
    SocketAddrV4::new(u32::from_be(address.sin_addr.s_addr).into(), u16::from_be(address.sin_port))
}

/// # Safety
/// Unless `target` is null, it must have room for an address of IPv4, and `length` must be writable.
unsafe fn write_address(address: SocketAddrV4, target: *mut sockaddr, length: *mut socklen_t) {
    let address = sockaddr_in {
        sin_family: libc::AF_INET as libc::sa_family_t,
        sin_port: address.port().to_be(),
        sin_addr: libc::in_addr { s_addr: address.ip().to_bits().to_be() },
        sin_zero: [0; 8],
    };
    if !target.is_null() {
        // SAFETY: see above.
        unsafe {
            target.cast::<sockaddr_in>().write_unaligned(address);
            *length = size_of::<sockaddr_in>() as socklen_t;
        }
    }
}

fn timeout(flags: c_int, otherwise: Timeout) -> Timeout {
    if flags & libc::MSG_DONTWAIT == 0 { otherwise } else { Timeout::None }
}

fn receive(fd: c_int, buffer: &mut [u8], flags: c_int) -> io::Result<usize> {
    calls::on_descriptor(fd, timeout(flags, Timeout::Receive), |kernel| {
        kernel.with_stream(fd, |stream| {
            if flags & libc::MSG_PEEK == 0 { stream.read(buffer) } else { stream.peek(buffer) }
        })
    })
}

fn set_timeout(fd: c_int, option: c_int, time: libc::timeval) -> io::Result<()> {
    let time = Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1_000);
    with(|kernel| {
        let object = kernel.descriptors.object(fd)?;
        let timeout =
            if option == libc::SO_RCVTIMEO { &mut object.receive_timeout } else { &mut object.send_timeout };
        *timeout = Some(time).filter(|time| !time.is_zero());
        Ok(())
    })
}

/// Returns the code of the error with which a connection has failed, or 0.
fn pending_error(fd: c_int) -> c_int {
    let failure = with(|kernel| kernel.with_stream(fd, |stream| stream.check())).err();
    failure
        .and_then(|error| error.raw_os_error())
        .filter(|code| ![libc::EAGAIN, libc::ENOTCONN].contains(code))
        .unwrap_or(0)
}

// No real socket can be created, so nothing that a simulated process sends leaves the simulation.
replace! {
    fn socket(family: c_int, kind: c_int, _protocol: c_int) -> c_int => |_real| {
        if family != libc::AF_INET || kind & !(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC) != libc::SOCK_STREAM {
            return success(error(libc::EAFNOSUPPORT));
        }
        with(|kernel| kernel.descriptors.create(Kind::Socket(0), kind & libc::SOCK_NONBLOCK != 0))
    };

    fn getaddrinfo(_host: *const c_void, _service: *const c_void, _hints: *const c_void, _result: *mut c_void) -> c_int => |_real| {
        libc::EAI_NONAME
    };

    fn socketpair(_family: c_int, kind: c_int, _protocol: c_int, pair: *mut [c_int; 2]) -> c_int => |_real| {
        *pair = with(|kernel| kernel.socket_pair(kind & libc::SOCK_NONBLOCK != 0));
        0
    };

    fn bind(fd: c_int, address: *const sockaddr, _length: socklen_t) -> c_int => |_real| {
        success(with(|kernel| kernel.bind(fd, read_address(address))))
    };

    fn listen(fd: c_int, _backlog: c_int) -> c_int => |_real| success(calls::call(|kernel| kernel.listen(fd)));

    fn accept4(fd: c_int, address: *mut sockaddr, length: *mut socklen_t, flags: c_int) -> c_int => |_real| {
        descriptor(calls::on_descriptor(fd, Timeout::Receive, |kernel| {
            let accepted = kernel.accept(fd, flags & libc::SOCK_NONBLOCK != 0)?;
            // The connection may have been reset already.
            let peer = kernel.peer_address(accepted).or_else(|_| kernel.local_address(accepted))?;
            write_address(peer, address, length);
            Ok(accepted)
        }))
    };

    fn connect(fd: c_int, address: *const sockaddr, _length: socklen_t) -> c_int => |_real| {
        success(calls::connect(fd, read_address(address)))
    };

    fn getsockname(fd: c_int, target: *mut sockaddr, length: *mut socklen_t) -> c_int => |_real| {
        success(with(|kernel| kernel.local_address(fd)).map(|address| write_address(address, target, length)))
    };

    fn getpeername(fd: c_int, target: *mut sockaddr, length: *mut socklen_t) -> c_int => |_real| {
        success(with(|kernel| kernel.peer_address(fd)).map(|address| write_address(address, target, length)))
    };

    fn getsockopt(fd: c_int, level: c_int, option: c_int, value: *mut c_void, length: *mut socklen_t) -> c_int => |_real| {
        buffer(value, *length as usize).fill(0);
        if level == libc::SOL_SOCKET && option == libc::SO_ERROR {
            *value.cast() = pending_error(fd);
        }
        0
    };

    fn setsockopt(fd: c_int, level: c_int, option: c_int, value: *const c_void, _length: socklen_t) -> c_int => |_real| {
        let is_timeout = level == libc::SOL_SOCKET && matches!(option, libc::SO_RCVTIMEO | libc::SO_SNDTIMEO);
        if is_timeout { success(set_timeout(fd, option, *value.cast())) } else { 0 }
    };

    fn shutdown(fd: c_int, how: c_int) -> c_int => |_real| {
        success(calls::call(|kernel| kernel.with_stream(fd, |stream| {
            if how != libc::SHUT_RD {
                stream.finish();
            }
            Ok(())
        })))
    };

    fn recv(fd: c_int, start: *mut c_void, length: size_t, flags: c_int) -> ssize_t => |_real| {
        status(receive(fd, buffer(start, length), flags))
    };

    fn send(fd: c_int, start: *const c_void, length: size_t, flags: c_int) -> ssize_t => |_real| {
        status(calls::on_descriptor(fd, timeout(flags, Timeout::Send), |kernel| kernel.write(fd, bytes(start, length))))
    };
}
