//! The functions that apply to several kinds of descriptors, and those that wait for descriptors.

use super::files::borrow_file;
use super::{buffer, bytes, descriptor, is_simulated, millis, status, success};
use crate::calls::{self, Timeout};
use crate::kernel::descriptors::Kind;
use crate::kernel::error;
use crate::switch::with;
use kvorum_sim_machines::protocol::Effect;
use libc::{c_int, c_uint, c_ulong, c_void, epoll_event, iovec, size_t, ssize_t};
use std::io::{self, Seek, SeekFrom};
use std::slice::{from_raw_parts, from_raw_parts_mut};

fn is_tracked(fd: c_int) -> bool {
    with(|kernel| kernel.files.open.contains_key(&fd))
}

fn is_output(fd: c_int) -> bool {
    matches!(fd, libc::STDOUT_FILENO | libc::STDERR_FILENO)
}

fn write_bytes(fd: c_int, bytes: &[u8]) -> io::Result<usize> {
    if is_simulated(fd) {
        return calls::on_descriptor(fd, Timeout::Send, |kernel| kernel.write(fd, bytes));
    }
    calls::call(|kernel| {
        if is_output(fd) {
            kernel.effects.push(Effect::Output(bytes.to_vec()));
            return Ok(bytes.len());
        }
        let mut file = borrow_file(fd);
        // SAFETY: the call takes no pointers.
        let appends = unsafe { libc::fcntl(fd, libc::F_GETFL) } & libc::O_APPEND != 0;
        let offset = if appends { file.metadata()?.len() } else { file.stream_position()? };
        let count = kernel.write_file(&file, bytes, offset)?;
        file.seek(SeekFrom::Start(offset + count as u64)).map(|_| count)
    })
}

fn read_bytes(fd: c_int, buffer: &mut [u8]) -> io::Result<usize> {
    calls::on_descriptor(fd, Timeout::Receive, |kernel| kernel.read(fd, buffer))
}

fn control(fd: c_int, command: c_int, argument: c_int) -> io::Result<c_int> {
    with(|kernel| {
        let object = kernel.descriptors.object(fd)?;
        match command {
            libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => {
                return Ok(kernel.descriptors.open(kernel.descriptors.id(fd)?));
            }
            libc::F_GETFL => {
                return Ok(libc::O_RDWR | if object.is_nonblocking { libc::O_NONBLOCK } else { 0 });
            }
            libc::F_SETFL => object.is_nonblocking = argument & libc::O_NONBLOCK != 0,
            libc::F_GETFD | libc::F_SETFD => {}
            _ => return error(libc::EINVAL),
        }
        Ok(0)
    })
}

replace! {
    // The standard input is the channel to the world, and looks empty to the program.
    fn read(fd: c_int, start: *mut c_void, length: size_t) -> ssize_t where is_simulated(fd) || fd == 0 => |_real| {
        if fd == 0 { 0 } else { status(read_bytes(fd, buffer(start, length))) }
    };

    // A short read is always allowed.
    fn readv(fd: c_int, parts: *const iovec, count: c_int) -> ssize_t where is_simulated(fd) => |_real| {
        let first = from_raw_parts(parts, count as usize).iter().find(|part| part.iov_len > 0);
        first.map_or(0, |part| status(read_bytes(fd, buffer(part.iov_base, part.iov_len))))
    };

    fn write(fd: c_int, start: *const c_void, length: size_t) -> ssize_t where is_simulated(fd) || is_output(fd) || is_tracked(fd) => |_real| {
        status(write_bytes(fd, bytes(start, length)))
    };

    fn writev(fd: c_int, parts: *const iovec, count: c_int) -> ssize_t where is_simulated(fd) || is_output(fd) || is_tracked(fd) => |_real| {
        let parts = from_raw_parts(parts, count as usize).iter().map(|part| bytes(part.iov_base, part.iov_len));
        status(write_bytes(fd, &Vec::from_iter(parts).concat()))
    };

    fn close(fd: c_int) -> c_int => |real| {
        if is_simulated(fd) {
            return success(calls::call(|kernel| kernel.close(fd)));
        }
        with(|kernel| kernel.files.open.remove(&fd));
        real()
    };

    fn fcntl(fd: c_int, command: c_int, argument: usize) -> c_int => |real| {
        if is_simulated(fd) {
            return descriptor(control(fd, command, argument as c_int));
        }
        let result = real();
        if result >= 0 && matches!(command, libc::F_DUPFD | libc::F_DUPFD_CLOEXEC) {
            with(|kernel| kernel.files.open.get(&fd).cloned().map(|path| kernel.files.open.insert(result, path)));
        }
        result
    };

    fn ioctl(fd: c_int, request: c_ulong, argument: *mut c_int) -> c_int where is_simulated(fd) => |_real| {
        if request != libc::FIONBIO {
            return success(error(libc::ENOTTY));
        }
        descriptor(control(fd, libc::F_SETFL, if *argument == 0 { 0 } else { libc::O_NONBLOCK }))
    };

    fn eventfd(count: c_uint, flags: c_int) -> c_int => |_real| {
        with(|kernel| kernel.descriptors.create(Kind::Counter(count.into()), flags & libc::EFD_NONBLOCK != 0))
    };

    fn epoll_create1(_flags: c_int) -> c_int => |_real| with(|kernel| kernel.descriptors.create(Kind::Poller, false));

    fn epoll_ctl(poller: c_int, operation: c_int, fd: c_int, event: *mut epoll_event) -> c_int => |_real| {
        let interest = (operation != libc::EPOLL_CTL_DEL).then(|| event.read_unaligned());
        success(calls::call(|kernel| kernel.register(poller, fd, interest)))
    };

    fn epoll_wait(poller: c_int, events: *mut epoll_event, count: c_int, timeout: c_int) -> c_int => |_real| {
        status(calls::epoll_wait(poller, from_raw_parts_mut(events, count as usize), millis(timeout)))
    };

    fn poll(entries: *mut libc::pollfd, count: libc::nfds_t, timeout: c_int) -> c_int where count > 0 && is_simulated((*entries).fd) => |_real| {
        status(Ok(calls::poll(from_raw_parts_mut(entries, count as usize), millis(timeout))))
    };
}
