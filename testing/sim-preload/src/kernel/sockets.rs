//! TCP over IPv4, and pairs of Unix sockets.

use super::descriptors::Kind;
use super::wait::ObjectId;
use super::{Kernel, error};
use kvorum_sim_machines::protocol::{ConnectionId, Effect};
use kvorum_sim_machines::stream::{Packet, Stream};
use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::RawFd;

pub(crate) struct Listener {
    port: u16,
    pub(super) backlog: VecDeque<ObjectId>,
}

pub(crate) struct Connection {
    pub(super) stream: Stream,
    other_end: OtherEnd,
    local_port: u16,
    peer: SocketAddrV4,
}

#[derive(Clone, Copy)]
enum OtherEnd {
    Remote(ConnectionId),
    Local(ObjectId),
}

/// Returns the port from which a connection is opened.
fn ephemeral_port(connection: ConnectionId) -> u16 {
    32_768 + (connection.serial % 28_000) as u16
}

impl Kernel {
    pub(crate) fn socket_pair(&mut self, is_nonblocking: bool) -> [RawFd; 2] {
        let ids = [(); 2].map(|()| self.descriptors.add(Kind::Socket(0), is_nonblocking));
        for (id, other) in [(ids[0], ids[1]), (ids[1], ids[0])] {
            let connection = Connection {
                stream: Stream::open(self.launch.window_bytes),
                other_end: OtherEnd::Local(other),
                local_port: 0,
                peer: SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0),
            };
            self.descriptors
                .objects
                .entry(id)
                .and_modify(|object| object.kind = Kind::Connection(connection));
        }
        ids.map(|id| self.descriptors.open(id))
    }

    fn listener(&mut self, port: u16) -> Option<(ObjectId, &mut Listener)> {
        self.descriptors.objects.iter_mut().find_map(|(&id, object)| match &mut object.kind {
            Kind::Listener(listener) if listener.port == port => Some((id, listener)),
            _ => None,
        })
    }

    pub(crate) fn bind(&mut self, descriptor: RawFd, address: SocketAddrV4) -> io::Result<()> {
        if self.listener(address.port()).is_some() {
            return error(libc::EADDRINUSE);
        }
        self.descriptors.object(descriptor)?.kind = Kind::Socket(address.port());
        Ok(())
    }

    pub(crate) fn listen(&mut self, descriptor: RawFd) -> io::Result<()> {
        let object = self.descriptors.object(descriptor)?;
        if let Kind::Socket(port) = object.kind {
            object.kind = Kind::Listener(Listener { port, backlog: VecDeque::new() });
            self.effects.push(Effect::Listen(port));
        }
        Ok(())
    }

    pub(super) fn incoming(&mut self, connection: ConnectionId, port: u16, from: Ipv4Addr) {
        let accepted = Connection {
            stream: Stream::open(self.launch.window_bytes),
            other_end: OtherEnd::Remote(connection),
            local_port: port,
            peer: SocketAddrV4::new(from, ephemeral_port(connection)),
        };
        let id = self.descriptors.add(Kind::Connection(accepted), false);
        self.descriptors.connections.insert(connection, id);
        match self.listener(port) {
            Some((listener_id, listener)) => {
                listener.backlog.push_back(id);
                self.changed(listener_id);
            }
            None => self.destroy(id),
        }
    }

    pub(crate) fn accept(&mut self, descriptor: RawFd, is_nonblocking: bool) -> io::Result<RawFd> {
        let Kind::Listener(listener) = &mut self.descriptors.object(descriptor)?.kind else {
            return error(libc::EINVAL);
        };
        let Some(id) = listener.backlog.pop_front() else { return error(libc::EAGAIN) };
        let accepted = self.descriptors.open(id);
        self.descriptors.object(accepted)?.is_nonblocking = is_nonblocking;
        Ok(accepted)
    }

    /// Begins to connect. A process cannot connect to itself, because the network tells the ends apart by process.
    pub(crate) fn connect(&mut self, descriptor: RawFd, peer: SocketAddrV4) -> io::Result<()> {
        if *peer.ip() == self.launch.address && self.listener(peer.port()).is_some() {
            return error(libc::ECONNREFUSED);
        }
        let id = self.descriptors.id(descriptor)?;
        let connection = ConnectionId { process: self.launch.process, serial: id as u32 };
        self.descriptors.object(descriptor)?.kind = Kind::Connection(Connection {
            stream: Stream::connecting(self.launch.window_bytes),
            other_end: OtherEnd::Remote(connection),
            local_port: ephemeral_port(connection),
            peer,
        });
        self.descriptors.connections.insert(connection, id);
        self.effects.push(Effect::Connect(connection, peer));
        Ok(())
    }

    pub(crate) fn local_address(&mut self, descriptor: RawFd) -> io::Result<SocketAddrV4> {
        let port = match &self.descriptors.object(descriptor)?.kind {
            Kind::Socket(port) | Kind::Listener(Listener { port, .. }) => *port,
            Kind::Connection(connection) => connection.local_port,
            Kind::Counter(_) | Kind::Poller => return error(libc::ENOTSOCK),
        };
        Ok(SocketAddrV4::new(self.launch.address, port))
    }

    pub(crate) fn peer_address(&mut self, descriptor: RawFd) -> io::Result<SocketAddrV4> {
        match &self.descriptors.object(descriptor)?.kind {
            Kind::Connection(connection) if connection.stream.check().is_ok() => Ok(connection.peer),
            _ => error(libc::ENOTCONN),
        }
    }

    /// Calls `operation` with the stream of a connection, and sends the packets that it has produced.
    pub(crate) fn with_stream<T>(
        &mut self,
        descriptor: RawFd,
        operation: impl FnOnce(&mut Stream) -> io::Result<T>,
    ) -> io::Result<T> {
        let Kind::Connection(connection) = &mut self.descriptors.object(descriptor)?.kind else {
            return error(libc::ENOTCONN);
        };
        let outcome = operation(&mut connection.stream);
        let other_end = connection.other_end;
        let packets = connection.stream.take_packets();
        self.send_packets(other_end, packets);
        outcome
    }

    fn send_packets(&mut self, to: OtherEnd, packets: Vec<Packet>) {
        for packet in packets {
            match to {
                OtherEnd::Remote(connection) => self.effects.push(Effect::Packet(connection, packet)),
                OtherEnd::Local(id) => self.deliver(id, packet),
            }
        }
    }

    pub(super) fn receive_packet(&mut self, connection: ConnectionId, packet: Packet) {
        if let Some(&id) = self.descriptors.connections.get(&connection) {
            self.deliver(id, packet);
        }
    }

    fn deliver(&mut self, id: ObjectId, packet: Packet) {
        if let Some(Kind::Connection(connection)) =
            self.descriptors.objects.get_mut(&id).map(|object| &mut object.kind)
        {
            connection.stream.receive(packet);
            self.changed(id);
        }
    }

    pub(super) fn close_listener(&mut self, listener: Listener) {
        self.effects.push(Effect::StopListening(listener.port));
        listener.backlog.into_iter().for_each(|waiting| self.destroy(waiting));
    }

    pub(super) fn close_connection(&mut self, mut connection: Connection) {
        connection.stream.close();
        self.send_packets(connection.other_end, connection.stream.take_packets());
        if let OtherEnd::Remote(id) = connection.other_end {
            self.descriptors.connections.remove(&id);
            self.effects.push(Effect::Close(id));
        }
    }
}
