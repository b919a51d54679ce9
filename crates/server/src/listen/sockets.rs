//! The listening TCP sockets of a server.

use crate::base::endpoint::Endpoint;
use crate::net::arrival::Accepted;
use socket2::{Domain, Socket, Type};
use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::task::Poll;

/// The number of connections that may wait to be accepted.
const BACKLOG: i32 = 4096;

/// Listens at exactly this address. Unlike with [`TcpListener::bind`], `[::]` does not include IPv4.
pub(super) fn listen_only_at(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;

    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Listeners that are registered with the current runtime.
pub(super) struct Acceptor {
    listeners: Vec<(tokio::net::TcpListener, Endpoint)>,
}

impl Acceptor {
    pub(super) fn new(bound: Vec<(TcpListener, Endpoint)>) -> io::Result<Acceptor> {
        let register = |(listener, endpoint)| Ok((tokio::net::TcpListener::from_std(listener)?, endpoint));
        Ok(Acceptor { listeners: bound.into_iter().map(register).collect::<io::Result<_>>()? })
    }

    /// Waits for a connection at any listener.
    pub(super) async fn accept(&mut self) -> (io::Result<(Accepted, SocketAddr)>, Endpoint) {
        // The listeners take turns, so that a flood at one does not delay the health checks at another.
        if !self.listeners.is_empty() {
            self.listeners.rotate_left(1);
        }

        poll_fn(|context| {
            for (listener, endpoint) in &self.listeners {
                if let Poll::Ready(accepted) = listener.poll_accept(context) {
                    let accepted =
                        accepted.and_then(|(socket, peer)| Ok((Accepted::Tcp(socket.into_std()?), peer)));
                    return Poll::Ready((accepted, *endpoint));
                }
            }
            Poll::Pending
        })
        .await
    }
}
