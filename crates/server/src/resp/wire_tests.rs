//! Clients that write before they read, and clients that do not read.

use super::*;
use crate::tls::{secured, testing};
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

fn wire(stream: Stream, peer: SocketAddr, bytes_max: u64) -> Wire {
    let memory = Arc::new(Memory::new(bytes_max, Arc::default(), |_| {}));
    let reservation = Reservation::new(&memory, &memory.account(peer));
    Wire::new(stream, reservation)
}

impl Wire {
    /// A plain connection with a memory limit of `bytes_max`, and its client.
    pub(in crate::resp) async fn pair(bytes_max: u64) -> (Wire, TcpStream) {
        let (server, client, peer) = sockets().await;
        (wire(Stream::Plain(server), peer, bytes_max), client)
    }

    /// A TLS connection with a memory limit of `bytes_max`, and its client.
    async fn secured_pair(bytes_max: u64) -> (Wire, client::TlsStream<TcpStream>) {
        let (tls, connector) = testing::pair();
        let (server, client, peer) = sockets().await;
        let (server, client) = tokio::join!(secured(server, &tls), testing::connect(&connector, client));
        (wire(server, peer, bytes_max), client)
    }

    /// A connection of each kind.
    async fn pairs(bytes_max: u64) -> [(Wire, Box<dyn Duplex>); 2] {
        let (plain, client) = Wire::pair(bytes_max).await;
        let (secured, other) = Wire::secured_pair(bytes_max).await;
        [(plain, Box::new(client)), (secured, Box::new(other))]
    }
}

/// More than the socket buffers of a client that does not read can take.
const MUCH: usize = 32 << 20;

#[tokio::test(start_paused = true)]
async fn a_client_that_takes_nothing_is_given_up_and_counted() {
    for (mut wire, client) in Wire::pairs(1 << 30).await {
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
async fn one_that_holds_all_it_may_is_not_waited_for_as_long() {
    for (mut wire, client) in Wire::pairs(MUCH as u64 / 2).await {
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
async fn who_waits_for_room_sends_on() {
    for (mut wire, mut client) in Wire::pairs(MUCH as u64).await {
        wire.send(vec![b'x'; MUCH]).unwrap();
        wire.set_used(MemoryUse::Input, 0);
        let reads = async {
            client.read_exact(&mut vec![0; MUCH]).await.unwrap();
        };
        let (room, ()) = tokio::join!(wire.room(MUCH), reads);
        room.unwrap();
        assert_eq!(counters::read(&wire.memory().counters().closed_over_limit), 0);
    }
}

/// Regression: server and client both sent without reading, and deadlocked.
#[tokio::test]
async fn what_a_client_sends_before_it_reads_is_received_meanwhile() {
    for (mut wire, client) in Wire::pairs(1 << 30).await {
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
async fn a_client_is_received_from_again_as_soon_as_others_hold_less() {
    for (mut wire, mut client) in Wire::pairs(4 * MUCH as u64).await {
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
        let relief = async {
            // After these steps the server has found that it may not receive.
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            others.set(0);
        };
        let (sent, (), ()) = tokio::join!(wire.finish(), client, relief);
        sent.unwrap();
        assert_eq!(counters::read(&memory.counters().closed_over_limit), 0);
    }
}

/// Regression: replies were kept together with as much input. For a long pipeline with short
/// replies this exceeded the limit.
#[tokio::test]
async fn commands_go_on_while_their_replies_are_shorter_than_they_were() {
    let (mut wire, mut client) = Wire::pair(1 << 30).await;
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
async fn what_is_decrypted_is_received_although_the_socket_is_silent() {
    let (mut wire, mut client) = Wire::secured_pair(1 << 30).await;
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
async fn a_client_that_ends_is_noticed_while_it_waits() {
    for (mut wire, mut client) in Wire::pairs(1 << 30).await {
        client.write_all(b"PING\r\n").await.unwrap();
        client.shutdown().await.unwrap();
        wire.until_ended().await;
        assert_eq!(wire.ahead.first(), b"PING\r\n");
    }
}
