//! The TCP connections of the world's own clients.

use crate::network::Network;
use crate::protocol::ConnectionId;
use crate::state::SocketState;
use crate::stream::{Packet, Stream};
use crate::world::World;
use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::task::Poll;

/// The address from which the world's clients connect. No fault cuts its links.
const CLIENTS: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 1);

/// A connection to a process. Dropping it closes it.
pub struct Socket {
    world: World,
    connection: ConnectionId,
}

impl Socket {
    /// Opens a connection. This waits for ever if the machine is switched off.
    pub async fn connect(world: &World, to: SocketAddrV4) -> io::Result<Socket> {
        let connection = {
            let state = &mut *world.state();
            state.serial += 1;
            let connection = ConnectionId { process: 0, serial: state.serial };
            let stream = Stream::connecting(state.settings.network.window_bytes);
            state.sockets.insert(connection, SocketState { stream, waker: None });
            state.network.add(connection, CLIENTS, *to.ip());
            state.send(0, connection, Packet::Open(to.port()), state.timeline.now());
            connection
        };
        let socket = Socket { world: world.clone(), connection };
        socket.when_ready(|stream| stream.check()).await?;
        Ok(socket)
    }

    /// Sends all of `bytes`.
    pub async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            bytes = &bytes[self.when_ready(|stream| stream.write(bytes)).await?..];
        }
        Ok(())
    }

    /// Appends received bytes to `buffer`, and returns their number, which is 0 at the end of the stream.
    pub async fn read(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        self.when_ready(|stream| {
            let start = buffer.len();
            buffer.resize(start + stream.received_bytes(), 0);
            stream.read(&mut buffer[start..])
        })
        .await
    }

    async fn when_ready<T>(&self, mut attempt: impl FnMut(&mut Stream) -> io::Result<T>) -> io::Result<T> {
        poll_fn(|context| {
            self.with_state(|socket| match attempt(&mut socket.stream) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    socket.waker = Some(context.waker().clone());
                    Poll::Pending
                }
                outcome => Poll::Ready(outcome),
            })
        })
        .await
    }

    /// Calls `operation`, and sends the packets that it has produced.
    fn with_state<T>(&self, operation: impl FnOnce(&mut SocketState) -> T) -> T {
        let state = &mut *self.world.state();
        let socket = state.sockets.get_mut(&self.connection).expect("only dropping a socket removes it");
        let outcome = operation(socket);
        for packet in socket.stream.take_packets() {
            state.send(0, self.connection, packet, state.timeline.now());
        }
        outcome
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.with_state(|socket| socket.stream.close());
        let mut state = self.world.state();
        state.sockets.remove(&self.connection);
        state.network.close(Network::direction(self.connection, 0));
    }
}
