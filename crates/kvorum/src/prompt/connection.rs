//! A connection of the Redis protocol, one command at a time.

use super::command::command;
use super::interrupt;
use super::tls::Tls;
use kvorum_node::certificates::with_advice;
use kvorum_transfer::reply::Reply;
use kvorum_transfer::{Endpoint, Stream};
use socket2::Socket;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

/// The connect timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How often Ctrl-C is checked while a reply is awaited.
const INTERRUPT_CHECK_EVERY: Duration = Duration::from_millis(200);

/// The longest line before a snapshot, which may be an error.
const HEADER_BYTES_MAX: u64 = 64 << 10;

/// The address of the server, and the state that each new connection must set up.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Target {
    /// `host:port`, or the name of `socket`.
    pub(crate) address: String,
    pub(crate) socket: Option<PathBuf>,
    /// Whether commands are sent even after a refused `AUTH`, as redis-cli does.
    pub(crate) ignores_refused_login: bool,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    /// The namespace or database number; `None` for the default.
    pub(crate) namespace: Option<String>,
    /// Whether to use RESP3.
    pub(crate) is_version_3: bool,
    pub(crate) tls: Option<Tls>,
    /// Whether `MOVED` and `ASK` errors are followed to another server.
    pub(crate) follows_redirects: bool,
}

pub(crate) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    /// The socket under `stream`, for setting its options.
    socket: Socket,
    /// Whether Ctrl-C ends the wait for a reply.
    is_interruptible: bool,
    /// The push messages that have arrived ahead of a reply.
    messages: Vec<Reply>,
}

/// Appends a command in the Redis protocol.
pub(super) fn encode(words: &[impl AsRef<[u8]>], bytes: &mut Vec<u8>) {
    bytes.extend(format!("*{}\r\n", words.len()).bytes());
    for word in words {
        let word = word.as_ref();
        bytes.extend(format!("${}\r\n", word.len()).bytes());
        bytes.extend_from_slice(word);
        bytes.extend(b"\r\n");
    }
}

/// Joins a host and a port. An IPv6 address gets brackets.
pub(super) fn join_address(host: &str, port: &str) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

impl Connection {
    /// Connects, and sends `AUTH`, `HELLO` and `SELECT` as far as `target` needs them. A refusal is an error, except that a
    /// refused `AUTH` is only printed when imitating redis-cli. `within` is the timeout for each reply.
    pub(crate) fn open(target: &Target, within: Option<Duration>) -> Result<Connection, String> {
        let address = &target.address;
        let failed =
            |error: &dyn std::fmt::Display| format!("could not connect to {address}: {}", with_advice(error));
        let mut connection = Connection::connect(target, within).map_err(|error| failed(&error))?;

        for words in target.greeting() {
            let reply = connection.call(&words).map_err(|error| failed(&error))?;
            if let Reply::Error(error) = reply {
                let name =
                    words.first().map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default();
                let problem = format!("{name} was refused: {}", String::from_utf8_lossy(&error));
                if name != "AUTH" || !target.ignores_refused_login {
                    return Err(problem);
                }
                // Standard error may be closed.
                _ = writeln!(io::stderr(), "{problem}");
            }
        }
        Ok(connection)
    }

    /// Opens the Unix or TCP socket of `target`, without sending a command. `within` limits a TCP connect and each read.
    /// Without it, Ctrl-C ends the wait for a reply, if the session catches that signal.
    fn connect(target: &Target, within: Option<Duration>) -> io::Result<Connection> {
        let endpoint =
            Endpoint { tls: target.tls.clone().map(Tls::into_handshake), ..Endpoint::new(&target.address) };
        let (socket, stream): (Socket, Box<dyn Stream>) = if let Some(path) = &target.socket {
            let stream = UnixStream::connect(path)?;
            (stream.try_clone()?.into(), Box::new(stream))
        } else {
            let (socket, stream) = endpoint.connect(within.unwrap_or(CONNECT_TIMEOUT))?;
            (socket.into(), stream)
        };

        socket.set_read_timeout(within)?;
        let is_interruptible = within.is_none() && interrupt::is_caught();
        Ok(Connection { stream: BufReader::new(stream), socket, is_interruptible, messages: Vec::new() })
    }

    /// Sets the timeout for later replies.
    pub(crate) fn set_reply_timeout(&self, time: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(Some(time))
    }

    /// Sends a command and reads its reply. Push messages that precede it are kept for `take_messages`.
    pub(crate) fn call(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        let mut bytes = Vec::new();
        encode(words, &mut bytes);
        self.send(&bytes)?;

        // In RESP3, the commands that begin or end a subscription have a push message as their reply.
        let name = words.first().map(|word| word.as_ref().to_ascii_uppercase()).unwrap_or_default();
        let expects_push = name.ends_with(b"SUBSCRIBE");
        loop {
            let reply = self.read()?;
            if expects_push || !matches!(reply, Reply::Push(_)) {
                return Ok(reply);
            }
            self.messages.push(reply);
        }
    }

    /// Returns the push messages that `call` has skipped.
    pub(super) fn take_messages(&mut self) -> Vec<Reply> {
        std::mem::take(&mut self.messages)
    }

    /// Sends encoded commands.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)?;
        self.stream.get_mut().flush()
    }

    /// Waits for a reply or message. Fails with `Interrupted` if Ctrl-C is caught.
    pub(crate) fn read(&mut self) -> io::Result<Reply> {
        if self.is_interruptible {
            self.wait_for_input()?;
        }
        Reply::read(&mut self.stream)
    }

    /// Copies the snapshot in the reply to `SYNC`, which follows a line `$LENGTH`. Redis sends empty lines until it is
    /// ready. Any other line, such as an error reply, becomes the text of the error.
    pub(super) fn copy_snapshot(&mut self, to: &mut dyn Write) -> io::Result<()> {
        let mut header = String::new();
        while header.trim().is_empty() {
            header.clear();
            if (&mut self.stream).take(HEADER_BYTES_MAX).read_line(&mut header)? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }

        let length = header.trim().strip_prefix('$').and_then(|digits| digits.parse().ok());
        let length = length.ok_or_else(|| io::Error::other(header.trim().escape_debug().to_string()))?;
        if io::copy(&mut (&mut self.stream).take(length), to)? < length {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        to.flush()
    }

    /// Waits until the server sends something or closes the connection. Fails with `Interrupted` if Ctrl-C is pressed
    /// first.
    fn wait_for_input(&mut self) -> io::Result<()> {
        self.socket.set_read_timeout(Some(INTERRUPT_CHECK_EVERY))?;
        while !interrupt::is_pending() {
            match self.stream.fill_buf() {
                Ok(_) => return self.socket.set_read_timeout(None),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(error) => return Err(error),
            }
        }
        Err(ErrorKind::Interrupted.into())
    }

    /// Returns whether the server has closed the connection since the last reply, in which case nothing sent
    /// would be executed.
    pub(crate) fn is_closed(&mut self) -> bool {
        if self.socket.set_nonblocking(true).is_err() {
            return true;
        }

        let is_open = match self.stream.fill_buf() {
            Ok(bytes) => !bytes.is_empty(),
            Err(error) => error.kind() == ErrorKind::WouldBlock,
        };
        self.socket.set_nonblocking(false).is_err() || !is_open
    }
}

impl Target {
    /// Returns the commands that set up a new connection.
    fn greeting(&self) -> Vec<Vec<Vec<u8>>> {
        let mut commands = Vec::new();
        match (&self.user, &self.password) {
            (Some(user), Some(password)) => commands.push(command(&["AUTH", user, password])),
            (None, Some(password)) => commands.push(command(&["AUTH", password])),
            _ => {}
        }

        if self.is_version_3 {
            commands.push(command(&["HELLO", "3"]));
        }
        if let Some(namespace) = &self.namespace {
            commands.push(command(&["SELECT", namespace]));
        }
        commands
    }
}
