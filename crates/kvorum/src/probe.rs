//! Finds out what is listening on a port that is already in use.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_millis(500);
const REPLY_BYTES_MAX: u64 = 64 * 1024;

/// Describes the server at an address, such as ` (it answers PING as Redis 7.0.15)`. The result is empty if
/// it does not speak the Redis protocol.
pub(crate) fn describe(address: SocketAddr) -> String {
    match ask(address) {
        Some(name) => format!(" (it answers PING as {name})"),
        None => String::new(),
    }
}

/// Returns the product and version of the server at `address`, or `None` if it does not answer `PING` in the Redis
/// protocol. A server that demands a password also counts.
fn ask(address: SocketAddr) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.set_write_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(b"PING\r\nINFO server\r\nQUIT\r\n").ok()?;

    let mut reply = Vec::new();
    // If the peer never closes, the read times out, and the bytes received until then are used.
    let _ = stream.take(REPLY_BYTES_MAX).read_to_end(&mut reply);
    let reply = String::from_utf8_lossy(&reply);

    let is_protected = reply.starts_with("-NOAUTH") || reply.starts_with("-DENIED");
    if !reply.starts_with("+PONG") && !is_protected {
        return None;
    }

    let field = |name: &str| {
        reply.lines().find_map(|line| line.strip_prefix(name)).map(|value| value.trim().to_owned())
    };
    if let Some(version) = field("kvorum_version:") {
        return Some(format!("Kvorum {version}"));
    }
    Some(
        field("redis_version:").map_or_else(|| String::from("a Redis"), |version| format!("Redis {version}")),
    )
}

/// Returns an address with the next free port after that of `address`.
pub(crate) fn next_free_address(address: SocketAddr) -> SocketAddr {
    let candidates = (1..=20).filter_map(|step| address.port().checked_add(step));
    let mut candidates = candidates.map(|port| SocketAddr::new(address.ip(), port));
    candidates
        .find(|candidate| TcpListener::bind(candidate).is_ok())
        .unwrap_or(SocketAddr::new(address.ip(), 0))
}
