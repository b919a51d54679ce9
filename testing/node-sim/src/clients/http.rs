//! HTTP/1.0, in which the end of the connection ends the body.

use kvorum_sim_machines::{Socket, World};
use serde_json::Value;
use std::net::SocketAddrV4;
use std::time::Duration;
use std::{fmt, io};

/// Longer than the five seconds for which a node retries, so that its own verdict is usually seen.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(7);

pub(crate) struct Response {
    /// 0 if there was no response.
    pub(crate) status: u16,
    pub(crate) body: String,
}

impl fmt::Display for Response {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.status, self.body.trim())
    }
}

impl Response {
    pub(crate) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    pub(crate) fn json(&self) -> Result<Value, String> {
        serde_json::from_str(&self.body).ok().filter(|_| self.is_success()).ok_or_else(|| self.to_string())
    }
}

/// A response whose body is still arriving.
pub(crate) struct Exchange {
    socket: Socket,
    pub(crate) status: u16,
    /// The length that the body must have, if the response states one.
    length: Option<usize>,
    input: Vec<u8>,
}

impl Exchange {
    /// Sends a request, and reads the head of its response. `headers` are complete lines.
    pub(crate) async fn begin(
        world: &World,
        to: SocketAddrV4,
        request: &str,
        headers: &str,
        body: &str,
    ) -> io::Result<Exchange> {
        let mut socket = Socket::connect(world, to).await?;
        let text = format!(
            "{request} HTTP/1.0\r\nHost: {to}\r\nContent-Length: {}\r\n{headers}\r\n{body}",
            body.len()
        );
        socket.write_all(text.as_bytes()).await?;
        let mut exchange = Exchange { socket, status: 0, length: None, input: Vec::new() };
        let head = exchange.read_until("\r\n\r\n").await?.to_ascii_lowercase();
        exchange.status =
            head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or(io::ErrorKind::InvalidData)?;
        exchange.length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        Ok(exchange)
    }

    /// Consumes the text up to and including `end`, and returns the part before that.
    pub(crate) async fn read_until(&mut self, end: &str) -> io::Result<String> {
        loop {
            if let Some(length) = memchr::memmem::find(&self.input, end.as_bytes()) {
                let taken: Vec<u8> = self.input.drain(..length + end.len()).take(length).collect();
                return Ok(String::from_utf8_lossy(&taken).into_owned());
            }
            if self.socket.read(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    pub(crate) async fn finish(mut self) -> io::Result<Response> {
        while self.length != Some(self.input.len()) && self.socket.read(&mut self.input).await? > 0 {}
        if self.length.is_some_and(|length| length != self.input.len()) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Response { status: self.status, body: String::from_utf8_lossy(&self.input).into_owned() })
    }
}

pub(crate) async fn request(
    world: &World,
    to: SocketAddrV4,
    method: &str,
    path: &str,
    body: &str,
    limit: Duration,
) -> Response {
    let exchange =
        async { Exchange::begin(world, to, &format!("{method} {path}"), "", body).await?.finish().await };
    let outcome = world.timeout(limit, exchange).await.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
    outcome.unwrap_or_else(|error| Response { status: 0, body: error.to_string() })
}
