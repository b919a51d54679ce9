//! Clients that write before they read, and clients that do not read.

use super::*;
use crate::net::tls::{secured, testing};
use std::net::{Ipv4Addr, SocketAddr};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::client;

/// The client's side of a connection.
trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

async fn sockets() -> (TcpStream, TcpStream, SocketAddr) {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (server, peer) = listener.accept().await.unwrap();
    (server, client, peer)
}

fn wire(stream: Stream, peer: SocketAddr, bytes_max: u64) -> ClientSocket {
    let memory = Arc::new(Memory::new(bytes_max, Arc::default(), |_| {}));
    let reservation = Reservation::new(&memory, &memory.account(peer));
    ClientSocket::new(stream, reservation)
}

impl ClientSocket {
    /// A plain connection with a memory limit of `bytes_max`, and its client.
    pub(in crate::resp) async fn pair(bytes_max: u64) -> (ClientSocket, TcpStream) {
        let (server, client, peer) = sockets().await;
        (wire(Stream::Plain(server), peer, bytes_max), client)
    }

    /// A TLS connection with a memory limit of `bytes_max`, and its client.
    async fn secured_pair(bytes_max: u64) -> (ClientSocket, client::TlsStream<TcpStream>) {
        let (tls, connector) = testing::pair();
        let (server, client, peer) = sockets().await;
        let (server, client) = tokio::join!(secured(server, &tls), testing::connect(&connector, client));
        (wire(server, peer, bytes_max), client)
    }

    /// Returns a plaintext and a TLS connection, each with a memory limit of `bytes_max` and with its client
    /// side.
    async fn pairs(bytes_max: u64) -> [(ClientSocket, Box<dyn Duplex>); 2] {
        let (plain, client) = ClientSocket::pair(bytes_max).await;
        let (secured, other) = ClientSocket::secured_pair(bytes_max).await;
        [(plain, Box::new(client)), (secured, Box::new(other))]
    }
}

/// A number of bytes that overflows the socket buffers if the client does not read.
const MUCH: usize = 32 << 20;

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_is_disconnected_and_counted() {
    for (mut wire, client) in ClientSocket::pairs(1 << 30).await {
        wire.send(b"+OK\r\n".to_vec()).unwrap();
        wire.send(vec![b'x'; MUCH]).unwrap();
        let begun = Instant::now();
        assert_eq!(wire.finish().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(begun.elapsed() >= STALLED_AFTER);
        assert_eq!(counters::read(&wire.memory().counters().closed_over_limit), 1);
        drop(client);
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_at_its_memory_limit_times_out_sooner() {
    for (mut wire, client) in ClientSocket::pairs(MUCH as u64 / 2).await {
        wire.send(vec![b'x'; MUCH]).unwrap();
        let begun = Instant::now();
        assert_eq!(wire.finish().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!((FULL_FOR..STALLED_AFTER).contains(&begun.elapsed()), "{:?}", begun.elapsed());
        drop(client);
    }
}

/// Regression: a connection that waited for memory did not send its own replies, and was
/// disconnected for that.
#[tokio::test]
async fn a_connection_keeps_sending_while_it_waits_for_memory() {
    for (mut wire, mut client) in ClientSocket::pairs(MUCH as u64).await {
        wire.send(vec![b'x'; MUCH]).unwrap();
        wire.set_used(MemoryUse::Input, 0);
        let reads = async {
            client.read_exact(&mut vec![0; MUCH]).await.unwrap();
        };
        let waits = async {
            wire.room(MUCH).await?;
            assert!(wire.unsent.bytes <= MUCH / 16, "the wait ends when nearly all replies are sent");
            wire.finish().await
        };
        let (room, ()) = tokio::join!(waits, reads);
        room.unwrap();
        assert_eq!(counters::read(&wire.memory().counters().closed_over_limit), 0);
    }
}

/// Regression: server and client both sent without reading, and deadlocked.
#[tokio::test]
async fn input_is_received_while_replies_wait_to_be_sent() {
    for (mut wire, client) in ClientSocket::pairs(1 << 30).await {
        let (mut reads, mut writes) = tokio::io::split(client);
        wire.send(vec![b'x'; MUCH]).unwrap();
        let client = async {
            writes.write_all(&vec![b'y'; MUCH]).await.unwrap();
            writes.flush().await.unwrap();
            let mut replies = vec![0; MUCH];
            reads.read_exact(&mut replies).await.unwrap();
            assert!(replies.iter().all(|byte| *byte == b'x'));
        };
        let server = async {
            wire.finish().await.unwrap();
            let (mut taken, mut piece) = (0, vec![0; INPUT_BYTES]);
            while taken < MUCH {
                let mut room = ReadBuf::new(&mut piece);
                std::future::poll_fn(|context| wire.poll_receive(context, &mut room)).await.unwrap();
                assert!(room.filled().iter().all(|byte| *byte == b'y'));
                taken += room.filled().len();
            }
            assert_eq!(taken, MUCH);
            wire.set_used(MemoryUse::Input, 0);
            assert_eq!(wire.memory().held_bytes(), 0, "all was given back");
        };
        tokio::join!(client, server);
    }
}

/// Regression: while other connections used too much memory, the server stopped receiving, and did
/// not resume when memory was released: a second later the client was disconnected.
#[tokio::test]
async fn receiving_resumes_as_soon_as_other_connections_release_memory() {
    for (mut wire, mut client) in ClientSocket::pairs(4 * MUCH as u64).await {
        let (memory, account) = wire.account();
        account.set_task(tokio::spawn(std::future::pending::<()>()).abort_handle());
        wire.send(vec![b'x'; MUCH]).unwrap();
        let mut others = Reservation::new(&memory, &memory.account((Ipv4Addr::LOCALHOST, 1).into()));
        others.set(4 * MUCH);
        let client = async {
            client.write_all(&vec![b'y'; MUCH]).await.unwrap();
            client.flush().await.unwrap();
            client.read_exact(&mut vec![0; MUCH]).await.unwrap();
        };
        let until_released = async {
            // Yield often enough for the server to reach the memory limit and stop receiving.
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            others.set(0);
        };
        let (sent, (), ()) = tokio::join!(wire.finish(), client, until_released);
        sent.unwrap();
        assert_eq!(counters::read(&memory.counters().closed_over_limit), 0);
    }
}

/// Regression: execution paused until as much unexecuted input was buffered as there were unsent replies, so
/// the connection held both. For a long pipeline with short replies this exceeded the memory limit.
#[tokio::test]
async fn execution_continues_while_unsent_replies_are_smaller_than_their_input() {
    let (mut wire, mut client) = ClientSocket::pair(1 << 30).await;
    wire.send(vec![b'x'; MUCH]).unwrap();
    let left = wire.unsent.bytes;
    let writes = async { client.write_all(&vec![b'y'; left]).await.unwrap() };
    let takes = async {
        let (mut taken, mut piece) = (0, vec![0; INPUT_BYTES]);
        while taken < left {
            let mut room = ReadBuf::new(&mut piece);
            std::future::poll_fn(|context| wire.poll_receive(context, &mut room)).await.unwrap();
            taken += room.filled().len();
        }
        wire.catch_up().await.unwrap();
        assert_eq!((wire.unsent.bytes, wire.ahead.bytes), (left, 0), "no client has to wait");
    };
    tokio::join!(writes, takes);
}

/// Regression: decrypted input stayed in the TLS layer when no more data arrived on the socket.
#[tokio::test]
async fn buffered_plaintext_is_received_although_the_socket_is_idle() {
    let (mut wire, mut client) = ClientSocket::secured_pair(1 << 30).await;
    client.write_all(b"abcdef").await.unwrap();
    let mut piece = [0; 2];
    let mut room = ReadBuf::new(&mut piece);
    std::future::poll_fn(|context| wire.poll_receive(context, &mut room)).await.unwrap();
    assert_eq!(room.filled(), b"ab");
    // Fill the socket buffers, so that the server has to wait for the client.
    wire.send(vec![b'x'; MUCH]).unwrap();
    wire.until_more().await.unwrap();
    assert_eq!(wire.ahead.first(), b"cdef");
}

#[tokio::test]
async fn a_disconnect_is_detected_while_the_client_waits() {
    for (mut wire, mut client) in ClientSocket::pairs(1 << 30).await {
        client.write_all(b"PING\r\n").await.unwrap();
        client.shutdown().await.unwrap();
        wire.until_ended().await;
        assert_eq!(wire.ahead.first(), b"PING\r\n");
    }
}

/// Regression test: connections kept the reservation for one forwarded reply while they waited for memory for
/// the next one. They then waited for each other forever, and so did every later client with a long reply.
#[tokio::test(start_paused = true)]
async fn connections_that_need_more_memory_for_their_next_replies_do_not_deadlock() {
    let memory = Arc::new(Memory::new(48 << 20, Arc::default(), |_| {}));
    let mut connections = Vec::new();
    for _ in 0..3 {
        let (server, client, peer) = sockets().await;
        let reservation = Reservation::new(&memory, &memory.account(peer));
        let mut wire = ClientSocket::new(Stream::Plain(server), reservation);
        wire.room_for_reply(16 << 20).await.unwrap();
        connections.push((wire, client));
    }
    let mut next_replies = tokio::task::JoinSet::new();
    for (mut wire, _) in connections {
        next_replies.spawn(async move { wire.room_for_reply(20 << 20).await.unwrap() });
    }
    assert_eq!(timeout(STALLED_AFTER, next_replies.join_all()).await.unwrap(), [20 << 20; 3]);
}
