//! Options of the clients' sockets.

use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::net::TcpStream;
use std::time::Duration;

/// Idle time before TCP keep-alive probes start.
pub(crate) const KEEP_ALIVE_AFTER: Duration = Duration::from_secs(300);

/// The interval between TCP keep-alive probes. After [`KEEP_ALIVE_TRIES`] unanswered ones the connection is
/// closed.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(60);
const KEEP_ALIVE_TRIES: u32 = 3;

/// Sets the socket options of a client's connection.
pub(crate) fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keep_alive = TcpKeepalive::new().with_time(KEEP_ALIVE_AFTER).with_interval(KEEP_ALIVE_EVERY);
    SockRef::from(stream).set_tcp_keepalive(&keep_alive.with_retries(KEEP_ALIVE_TRIES))
}

#[cfg(test)]
mod tests {
    use super::*;

    // Regression: a client whose machine had vanished kept its connection forever.
    #[test]
    fn client_sockets_have_tcp_keepalive_enabled() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().unwrap();
        prepare(&stream).unwrap();
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEP_ALIVE_AFTER);
    }
}
