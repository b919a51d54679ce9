//! Connection setup: detects TLS, completes the handshake, and refuses clients in the protocol that they
//! speak.

use super::ClientTls;
use crate::base::counters;
use crate::base::endpoint::Endpoint;
use crate::net::stream::Stream;
use crate::net::write_timeout::WriteTimeout;
use crate::shared::Shared;
use kvorum_node::certificates::advice;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout_at;

/// The first byte of a TLS connection. No command and no HTTP request begins with it.
const HANDSHAKE: u8 = 0x16;

/// The timeout for a TLS handshake. If TLS is required, it includes the wait for the first byte.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);

/// How long a client that is refused may take to read the reason.
const REASON_WITHIN: Duration = Duration::from_secs(5);

/// The error message for a connection without TLS.
const PLAIN: &str = "this port accepts only TLS connections: redis-cli --tls, or an address that begins with rediss:// or https://";

/// Completes the TLS handshake of an accepted connection, if the server and the client both use TLS, and returns the
/// stream. Returns `None` if the handshake fails or the client is refused, as a plaintext one is if TLS is required.
///
/// `denied` is a reason for refusing the client in any case, which it can read only after the handshake. Where no TLS
/// is possible, the listener has already refused such a client.
pub(crate) async fn open(
    stream: Stream,
    peer: SocketAddr,
    endpoint: Endpoint,
    denied: Option<&str>,
    shared: &Shared,
) -> Option<Stream> {
    let (socket, certificates) = match (stream, &shared.certificates) {
        (Stream::Plain(socket), Some(certificates)) => (socket, certificates),
        // A Unix socket is protected by the permissions of its file.
        (stream, _) => return Some(stream),
    };

    match secure(socket, endpoint, &certificates.in_use()).await {
        Ok(Opened::Ready(stream)) => match denied {
            None => Some(stream),
            Some(reason) => {
                refuse(stream, &endpoint.refusal("403 Forbidden", reason)).await;
                None
            }
        },
        Ok(Opened::Plain(socket)) => {
            counters::add(&shared.counters.plain_refused, 1);
            let text = endpoint.refusal("400 Bad Request", &format!("ERR {PLAIN}"));
            refuse(Stream::Plain(socket), &text).await;
            None
        }
        Err(error) => {
            counters::add(&shared.counters.handshakes_failed, 1);
            match advice(&error) {
                Some(advice) => tracing::warn!(
                    event = "client_certificate_unusable",
                    "a client at {} was refused: {advice}",
                    peer.ip()
                ),
                None => tracing::debug!("the TLS handshake with {peer} failed: {error}"),
            }
            None
        }
    }
}

/// The result of detecting whether a new connection uses TLS, and of its handshake if it does.
enum Opened {
    /// The connection is ready for use.
    Ready(Stream),
    /// The connection is plaintext although TLS is required.
    Plain(TcpStream),
}

/// Detects from its first byte whether a client uses TLS, and if so completes the handshake. A plaintext connection is
/// `Ready` too, unless TLS is required: then it is returned as `Plain`, for the caller to refuse.
async fn secure(socket: TcpStream, endpoint: Endpoint, tls: &ClientTls) -> io::Result<Opened> {
    let mut deadline = crate::base::time::now() + HANDSHAKE_WITHIN;
    let mut first_byte = [0];
    let received = if tls.is_required {
        timeout_at(deadline, socket.peek(&mut first_byte)).await??
    } else {
        // No timeout applies to the first byte, because a plaintext client may connect and stay idle.
        let received = socket.peek(&mut first_byte).await?;
        deadline = crate::base::time::now() + HANDSHAKE_WITHIN;
        received
    };

    if first_byte != [HANDSHAKE] {
        // A connection that closes without sending anything, as TCP health checks do, does not count as a
        // refused plaintext client.
        let is_refused = tls.is_required && received > 0;
        return Ok(if is_refused { Opened::Plain(socket) } else { Opened::Ready(Stream::Plain(socket)) });
    }

    let acceptor = if endpoint == Endpoint::Http { &tls.http } else { &tls.resp };
    // On the heap: the state of a handshake would make the task of every connection larger.
    let handshake = Box::pin(acceptor.accept(socket).into_fallible());
    match timeout_at(deadline, handshake).await? {
        Ok(stream) => Ok(Opened::Ready(Stream::secured(stream))),
        Err((error, socket)) => {
            // Delay closing the socket, because the client may not have read the TLS alert yet.
            refuse(Stream::Plain(socket), "").await;
            Err(error)
        }
    }
}

/// Sends a refused client the error message `reason`, and closes the connection once the client has had time
/// to read it.
async fn refuse(mut stream: Stream, reason: &str) {
    let deadline = crate::base::time::now() + REASON_WITHIN;
    let send_reason = async {
        stream.write_all(reason.as_bytes()).await?;
        WriteTimeout::new(stream, REASON_WITHIN).shutdown().await
    };
    // Ignore errors and the timeout: the refused connection is being closed anyway.
    let _ = timeout_at(deadline, send_reason).await;
}

/// A connection after its handshake.
#[cfg(test)]
pub(crate) async fn secured(socket: TcpStream, tls: &ClientTls) -> Stream {
    match secure(socket, Endpoint::Resp, tls).await {
        Ok(Opened::Ready(stream)) => stream,
        Ok(Opened::Plain(_)) => panic!("a plain connection"),
        Err(error) => panic!("{error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::tls::testing;
    use std::net::Ipv4Addr;

    async fn sockets() -> (TcpStream, TcpStream) {
        let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (listener.accept().await.unwrap().0, client)
    }

    #[tokio::test(start_paused = true)]
    async fn a_handshake_that_stalls_ends_after_ten_seconds() {
        let (tls, _) = testing::pair();
        let lax = ClientTls { is_required: false, ..tls.clone() };
        for (tls, sent) in [(&tls, &[][..]), (&tls, &[HANDSHAKE]), (&lax, &[HANDSHAKE, 3, 1])] {
            let (server, mut client) = sockets().await;
            client.write_all(sent).await.unwrap();
            let begun = crate::base::time::now();
            let error = secure(server, Endpoint::Resp, tls).await.err().unwrap();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut, "{error}");
            assert_eq!(begun.elapsed().as_secs(), HANDSHAKE_WITHIN.as_secs());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn where_tls_is_optional_plain_clients_may_be_idle() {
        let (tls, _) = testing::pair();
        let lax = ClientTls { is_required: false, ..tls };
        let (server, mut client) = sockets().await;
        let late = async {
            tokio::time::sleep(HANDSHAKE_WITHIN * 6).await;
            client.write_all(b"PING\r\n").await.unwrap();
        };
        let (opened, ()) = tokio::join!(secure(server, Endpoint::Resp, &lax), late);
        assert!(matches!(opened, Ok(Opened::Ready(Stream::Plain(_)))));
    }
}
