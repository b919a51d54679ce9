//! One client: its socket, its buffers, and the commands that wait for a reply.

use crate::resp::reply_length;
use mio::net::TcpStream;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::Instant;

/// A command that has not been answered yet.
pub(crate) struct Awaited {
    pub(crate) due: Instant,
    /// The key that is to be written if the reply is nil.
    pub(crate) cached_key: Option<u32>,
}

pub(crate) struct Connection {
    pub(crate) socket: TcpStream,
    pub(crate) output: Vec<u8>,
    /// The beginning of an incomplete reply.
    input: Vec<u8>,
    pub(crate) awaited: VecDeque<Awaited>,
    /// The keys that were missing from the cache, and have not been written yet.
    pub(crate) missing_keys: Vec<u32>,
}

impl Connection {
    pub(crate) fn new(socket: std::net::TcpStream) -> io::Result<Connection> {
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let (socket, awaited) = (TcpStream::from_std(socket), VecDeque::new());
        Ok(Connection { socket, output: Vec::new(), input: Vec::new(), awaited, missing_keys: Vec::new() })
    }

    /// Sends as much of the output as the socket takes.
    pub(crate) fn send(&mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            match self.socket.write(&self.output) {
                Ok(sent) => _ = self.output.drain(..sent),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads what has arrived, and passes each complete reply to `on_reply`. A command that was redirected is dropped,
    /// and its slot and server are passed to `on_moved`. Any other error reply ends the benchmark.
    pub(crate) fn receive(
        &mut self,
        buffer: &mut [u8],
        mut on_reply: impl FnMut(&Awaited),
        mut on_moved: impl FnMut(usize, SocketAddr) -> io::Result<()>,
    ) -> io::Result<()> {
        loop {
            let count = match self.socket.read(buffer) {
                Ok(0) => return Err(io::Error::other("the server has closed a connection")),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };
            let mut input = std::mem::take(&mut self.input);
            let mut rest = &buffer[..count];
            if !input.is_empty() {
                input.extend_from_slice(rest);
                rest = &input;
            }
            while let Some((reply, after)) = reply_length(rest).map(|length| rest.split_at(length)) {
                rest = after;
                if reply.starts_with(b"-") {
                    let failure = || io::Error::other(reply.trim_ascii().escape_ascii().to_string());
                    let (slot, server) = parse_moved(reply).ok_or_else(failure)?;
                    on_moved(slot, server)?;
                    self.awaited.pop_front();
                    continue;
                }
                let awaited =
                    self.awaited.pop_front().ok_or_else(|| io::Error::other("an unexpected reply"))?;
                self.missing_keys.extend(awaited.cached_key.filter(|_| reply.starts_with(b"$-")));
                on_reply(&awaited);
            }
            self.input.extend_from_slice(rest);
            // A short read has emptied the socket, so new data will cause a new event.
            if count < buffer.len() {
                return Ok(());
            }
        }
    }
}

fn parse_moved(reply: &[u8]) -> Option<(usize, SocketAddr)> {
    let (slot, server) = str::from_utf8(reply).ok()?.trim().strip_prefix("-MOVED ")?.split_once(' ')?;
    Some((slot.parse().ok()?, server.parse().ok()?))
}
