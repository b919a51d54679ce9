//! One end of a simulated TCP connection. The processes and the world's own clients both use it.

use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::io::{self, Read};

/// What one end of a connection sends to the other. Packets arrive in order, or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Packet {
    /// Asks for a connection to this port.
    Open(u16),
    /// A process listens on the port.
    Accepted,
    /// Bytes of the stream.
    Data(#[serde(with = "serde_bytes")] Vec<u8>),
    /// This many bytes have been read, so as many more may be sent.
    Credit(usize),
    /// No more data follows.
    Finish,
    /// The connection does not exist, or no longer.
    Reset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Connecting,
    Open,
    Refused,
    Reset,
}

/// The buffers and the flow control of one end. No operation blocks.
#[derive(Debug)]
pub struct Stream {
    phase: Phase,
    received: VecDeque<u8>,
    window_bytes: usize,
    /// The bytes that may still be sent.
    credit: usize,
    /// The bytes that were read and not reported yet.
    consumed: usize,
    has_received_finish: bool,
    has_sent_finish: bool,
    outbox: Vec<Packet>,
}

impl Stream {
    /// Returns the end that waits to be accepted.
    pub fn connecting(window_bytes: usize) -> Stream {
        Stream { phase: Phase::Connecting, ..Stream::open(window_bytes) }
    }

    /// Returns an end of an established connection.
    pub fn open(window_bytes: usize) -> Stream {
        Stream {
            phase: Phase::Open,
            received: VecDeque::new(),
            window_bytes,
            credit: window_bytes,
            consumed: 0,
            has_received_finish: false,
            has_sent_finish: false,
            outbox: Vec::new(),
        }
    }

    /// Handles a packet from the other end.
    pub fn receive(&mut self, packet: Packet) {
        match packet {
            Packet::Open(_) => unreachable!("the network answers requests for a connection"),
            Packet::Accepted => self.phase = Phase::Open,
            Packet::Data(bytes) => self.received.extend(bytes),
            Packet::Credit(bytes) => self.credit += bytes,
            Packet::Finish => self.has_received_finish = true,
            Packet::Reset if self.phase == Phase::Connecting => self.phase = Phase::Refused,
            Packet::Reset => self.phase = Phase::Reset,
        }
    }

    /// Takes the packets that are to be sent to the other end.
    pub fn take_packets(&mut self) -> Vec<Packet> {
        std::mem::take(&mut self.outbox)
    }

    /// Fails with `WouldBlock` while the connection is being established, and with its error once it has failed.
    pub fn check(&self) -> io::Result<()> {
        let code = match self.phase {
            Phase::Open => return Ok(()),
            Phase::Connecting => libc::EAGAIN,
            Phase::Refused => libc::ECONNREFUSED,
            Phase::Reset => libc::ECONNRESET,
        };
        Err(io::Error::from_raw_os_error(code))
    }

    /// Returns the number of bytes that can be read.
    pub fn received_bytes(&self) -> usize {
        self.received.len()
    }

    /// Copies received bytes without consuming them. As on Linux, they can still be read after a reset.
    pub fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.received.is_empty() && !self.has_received_finish {
            self.check()?;
            return Err(io::Error::from_raw_os_error(libc::EAGAIN));
        }
        (&*self.received.make_contiguous()).read(buffer)
    }

    /// Consumes received bytes. Returns 0 at the end of the stream.
    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.peek(buffer)?;
        self.received.drain(..count);
        self.consumed += count;
        // Each packet costs the receiver a turn, so credit is returned in large pieces.
        if self.consumed >= self.window_bytes / 4 {
            self.outbox.push(Packet::Credit(std::mem::take(&mut self.consumed)));
        }
        Ok(count)
    }

    /// Sends as many bytes as the other end has room for.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check()?;
        if self.has_sent_finish {
            return Err(io::Error::from_raw_os_error(libc::EPIPE));
        }
        let count = bytes.len().min(self.credit);
        if count > 0 {
            self.credit -= count;
            self.outbox.push(Packet::Data(bytes[..count].to_vec()));
        } else if !bytes.is_empty() {
            return Err(io::Error::from_raw_os_error(libc::EAGAIN));
        }
        Ok(count)
    }

    /// Ends the outgoing direction.
    pub fn finish(&mut self) {
        if !std::mem::replace(&mut self.has_sent_finish, true) {
            self.outbox.push(Packet::Finish);
        }
    }

    /// Closes this end. As in TCP, unread data turns that into a reset.
    pub fn close(&mut self) {
        if self.received.is_empty() {
            self.finish();
        } else {
            self.outbox.push(Packet::Reset);
        }
    }

    /// Returns the events that `epoll` would report.
    pub fn events(&self) -> i32 {
        use libc::{EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP};
        let when = |condition: bool, events: i32| if condition { events } else { 0 };
        match self.phase {
            Phase::Connecting => 0,
            Phase::Refused | Phase::Reset => EPOLLIN | EPOLLOUT | EPOLLERR | EPOLLHUP | EPOLLRDHUP,
            Phase::Open => {
                when(!self.received.is_empty(), EPOLLIN)
                    | when(self.credit > 0, EPOLLOUT)
                    | when(self.has_received_finish, EPOLLIN | EPOLLRDHUP)
                    | when(self.has_received_finish && self.has_sent_finish, EPOLLHUP)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::ErrorKind;

    fn carry(from: &mut Stream, to: &mut Stream) {
        from.take_packets().into_iter().for_each(|packet| to.receive(packet));
    }

    #[test]
    fn a_writer_waits_until_the_reader_has_made_room() {
        let mut writer = Stream::open(8);
        let mut reader = Stream::open(8);
        assert_eq!(writer.write(b"0123456789").unwrap(), 8);
        assert_eq!(writer.write(b"89").unwrap_err().kind(), ErrorKind::WouldBlock);
        carry(&mut writer, &mut reader);
        assert_eq!(reader.read(&mut [0; 3]).unwrap(), 3);
        carry(&mut reader, &mut writer);
        assert_eq!(writer.write(b"89ab").unwrap(), 3);
    }

    #[test]
    fn closing_with_unread_data_resets_the_connection_after_the_data_that_was_sent() {
        let mut client = Stream::open(8);
        let mut server = Stream::open(8);
        client.write(b"a").unwrap();
        carry(&mut client, &mut server);
        server.write(b"b").unwrap();
        server.close();
        carry(&mut server, &mut client);
        assert_eq!(client.read(&mut [0; 4]).unwrap(), 1);
        assert_eq!(client.read(&mut [0; 4]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
}
