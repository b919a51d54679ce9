//! One connection to a server.

use super::pace::{Pace, limit_in};
use crate::clock;
use crate::data::batch::Batch;
use crate::data::value::STRING_BYTES_MAX;
use crate::error::{Error, Result, fail, printable};
use crate::moment::Moment;
use crate::reply::Reply;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for a reply. It is long, because counting the keys of a large namespace reads all of them.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(600);

const LINE_BYTES_MAX: u64 = 64 << 10;

/// A plain or encrypted stream.
pub trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// A function that performs the TLS handshake on a socket that is connected to the given address.
pub type Handshake = Arc<dyn Fn(&str, TcpStream) -> io::Result<Box<dyn Stream>> + Send + Sync>;

/// The address of a server, with the means to log in.
#[derive(Clone)]
pub struct Endpoint {
    /// The server as `host:port`.
    pub address: String,
    /// The user name for `AUTH`.
    pub user: Option<String>,
    /// The password for `AUTH`.
    pub password: Option<String>,
    /// The handshake, if the server uses TLS.
    pub tls: Option<Handshake>,
    /// The rate of requests, which the clones of this endpoint share.
    pub pace: Pace,
    /// Whether a client has connected through this endpoint or a clone of it, which shows that the address is right.
    pub was_reached: Arc<AtomicBool>,
    /// Whether connections ask to be allowed to write to a namespace with the setting `expiry import`.
    pub is_import_source: bool,
}

impl Endpoint {
    /// Describes a server without a password or TLS.
    pub fn new(address: impl Into<String>) -> Endpoint {
        Endpoint {
            address: address.into(),
            user: None,
            password: None,
            tls: None,
            pace: Pace::default(),
            was_reached: Arc::default(),
            is_import_source: false,
        }
    }

    /// Returns this endpoint for a transfer that holds expiry.
    pub(crate) fn for_import(&self) -> Endpoint {
        Endpoint { is_import_source: true, ..self.clone() }
    }

    /// Opens a stream without logging in, and also returns the socket under it. `timeout` applies to each attempt to
    /// connect and each read of the TLS handshake; afterwards, the socket has `REPLY_TIMEOUT`.
    pub fn connect(&self, timeout: Duration) -> io::Result<(TcpStream, Box<dyn Stream>)> {
        let mut socket = Err(io::Error::other("the name has no address"));
        // The addresses are tried in turn until one connects.
        for address in self.address.to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, timeout));
        }

        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;

        let stream = match &self.tls {
            Some(handshake) => handshake(&self.address, socket.try_clone()?)?,
            None => Box::new(socket.try_clone()?),
        };

        socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
        socket.set_write_timeout(Some(REPLY_TIMEOUT))?;
        Ok((socket, stream))
    }
}

pub(crate) struct Connection {
    pub(crate) stream: BufReader<Box<dyn Stream>>,
    /// The socket under `stream`, for setting its timeouts.
    pub(crate) socket: TcpStream,
    address: String,
    pace: Pace,
    namespace: String,
    /// The moment that `ASOF` has set, or `None` for the present.
    moment: Option<Moment>,
}

impl Connection {
    pub(crate) fn open(endpoint: &Endpoint) -> Result<Connection> {
        Connection::with_timeout(endpoint, REPLY_TIMEOUT)
    }

    /// Connects without sending anything.
    pub(crate) fn without_login(endpoint: &Endpoint, timeout: Duration) -> Result<Connection> {
        let address = endpoint.address.clone();
        let (socket, stream) = endpoint
            .connect(CONNECT_TIMEOUT)
            .map_err(|error| Error::Transient(format!("cannot connect to {address}: {error}")))?;
        socket.set_read_timeout(Some(timeout))?;

        let stream = BufReader::with_capacity(64 << 10, stream);
        Ok(Connection {
            stream,
            socket,
            address,
            pace: endpoint.pace.clone(),
            namespace: "0".to_owned(),
            moment: None,
        })
    }

    /// Connects and logs in, or without credentials checks that the server accepts `PING`. `timeout` applies to each
    /// read.
    pub(crate) fn with_timeout(endpoint: &Endpoint, timeout: Duration) -> Result<Connection> {
        let mut connection = Connection::without_login(endpoint, timeout)?;

        let password = endpoint.password.as_deref().unwrap_or_default().as_bytes();
        let greeted = match &endpoint.user {
            Some(user) => connection.call(&[b"AUTH", user.as_bytes(), password]),
            None if password.is_empty() => connection.call(&[b"PING"]),
            None => connection.call(&[b"AUTH", password]),
        };

        match greeted {
            Err(Error::Refused(why) | Error::Failed(why)) => {
                // A proxy may quote the command that it has refused.
                let why =
                    if password.is_empty() { why } else { why.replace(&printable(password), "(redacted)") };
                fail!("cannot log in to {}: {why}", endpoint.address)
            }
            other => other?,
        };

        if endpoint.is_import_source {
            connection.become_import_source()?;
        }
        Ok(connection)
    }

    /// Asks to be allowed to write to a namespace with the setting `expiry import`, and returns whether the server agrees.
    pub(crate) fn become_import_source(&mut self) -> Result<bool> {
        Ok(refusable(self.call(&[b"CLIENT", b"IMPORT-SOURCE", b"ON"]))?.is_ok())
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }

    pub(crate) fn moment(&self) -> Option<&Moment> {
        self.moment.as_ref()
    }

    /// Closes the socket, so that further reads fail at once, and returns the error for the caller.
    pub(crate) fn lost(&self, error: &io::Error) -> Error {
        let _ = self.socket.shutdown(std::net::Shutdown::Both);
        Error::Transient(format!("the connection to {} failed: {error}", self.address))
    }

    /// Selects a namespace. This waits for the reply, so that no command can reach the wrong namespace.
    pub(crate) fn select(&mut self, namespace: &str) -> Result<()> {
        if self.namespace == namespace {
            return Ok(());
        }

        // A moment belongs to the history of one namespace, so return to the present first.
        self.read_as_of(None)?;
        match self.call(&[b"SELECT", namespace.as_bytes()]) {
            Err(Error::Refused(why)) => fail!(
                "cannot select namespace {} at {}: {why}",
                printable(namespace.as_bytes()),
                self.address
            ),
            other => other.map(|_| namespace.clone_into(&mut self.namespace)),
        }
    }

    /// Selects a database of a Redis, or returns the server's refusal.
    pub(crate) fn try_select(&mut self, database: &str) -> Result<Result<(), String>> {
        if self.namespace == database {
            return Ok(Ok(()));
        }

        let selected = refusable(self.call(&[b"SELECT", database.as_bytes()]))?;
        Ok(selected.map(|_| database.clone_into(&mut self.namespace)))
    }

    /// Makes later commands read a moment of the selected namespace, or the present. This waits for the reply,
    /// so that no command can read the wrong state.
    pub(crate) fn read_as_of(&mut self, moment: Option<&Moment>) -> Result<()> {
        if self.moment.as_ref() == moment {
            return Ok(());
        }

        match moment {
            Some(moment) => self.call(&[b"ASOF", b"CURSOR", moment.cursor.as_bytes()])?,
            None => self.call(&[b"ASOF", b"NOW"])?,
        };
        self.moment = moment.cloned();
        Ok(())
    }

    /// Sends the commands without reading their replies. If the server has named a limit on the rate of requests, it
    /// sends them in slices and waits between these.
    pub(crate) fn send(&mut self, batch: &Batch) -> Result<()> {
        let offset_of = |command: usize| batch.starts.get(command).copied().unwrap_or(batch.bytes.len());
        let mut sent = 0;
        while sent < batch.len() {
            let end = sent + self.pace.admit(batch.len() - sent);
            let stream = self.stream.get_mut();
            let written = stream.write_all(&batch.bytes[offset_of(sent)..offset_of(end)]);
            written.and_then(|()| stream.flush()).map_err(|error| self.lost(&error))?;
            sent = end;
        }
        Ok(())
    }

    /// Classifies an error reply, and slows down if it asks for that.
    fn refusal(&self, text: &[u8]) -> Error {
        match str::from_utf8(text).ok().and_then(limit_in) {
            Some(limit) => {
                self.pace.note_refusal(limit, clock::now());
                Error::Transient(printable(text))
            }
            None => Error::of_reply(text),
        }
    }

    /// Reads a reply, and converts an error reply to an error. The status `OK` is returned as `Reply::Boolean(true)`. A
    /// failure to read closes the socket.
    pub(crate) fn read(&mut self) -> Result<Reply> {
        // Nearly all replies of an import are `OK`, which needs no allocation.
        if self.stream.buffer().starts_with(b"+OK\r\n") {
            self.stream.consume(5);
            return Ok(Reply::Boolean(true));
        }
        match Reply::read(&mut (&mut self.stream).take(STRING_BYTES_MAX as u64 + LINE_BYTES_MAX)) {
            Ok(Reply::Error(text)) => Err(self.refusal(&text)),
            Ok(Reply::Status(text)) if text == b"OK" => Ok(Reply::Boolean(true)),
            reply => reply.map_err(|error| self.lost(&error)),
        }
    }

    /// Reads the first line of a reply, for a caller that reads the rest as it arrives. An error reply becomes an error.
    pub(crate) fn read_line(&mut self) -> Result<String> {
        let mut line = Vec::new();
        // A primary sends empty lines while it prepares a snapshot.
        while line.trim_ascii().is_empty() {
            line.clear();
            (&mut self.stream)
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut line)
                .map_err(|error| self.lost(&error))?;
            if !line.ends_with(b"\n") {
                return Err(self.lost(&ErrorKind::UnexpectedEof.into()));
            }
        }

        match line.trim_ascii() {
            [b'-', text @ ..] => Err(self.refusal(text)),
            line => Ok(printable(line)),
        }
    }

    /// Reads the header of a string or an array, and returns its length, or `None` for a null reply.
    pub(crate) fn read_length(&mut self, kind: char) -> Result<Option<u64>> {
        let line = self.read_line()?;
        match line.strip_prefix(kind).map(str::parse::<i64>) {
            Some(Ok(length)) => Ok(u64::try_from(length).ok()),
            _ => fail!("unexpected reply from {}: {line}", self.address),
        }
    }

    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Result<Reply> {
        self.send(&Batch::of(words))?;
        self.read()
    }

    /// Sends commands and returns their replies, or the first error.
    pub(crate) fn pipeline(&mut self, batch: &Batch) -> Result<Vec<Reply>> {
        self.try_each(batch)?.into_iter().map(|reply| reply.map_err(Error::Refused)).collect()
    }

    /// Sends commands, and returns the reply or the refusal of each.
    pub(crate) fn try_each(&mut self, batch: &Batch) -> Result<Vec<Result<Reply, String>>> {
        self.send(batch)?;
        (0..batch.len()).map(|_| refusable(self.read())).collect()
    }
}

/// Separates the refusal of one request from the errors that concern all requests.
pub(crate) fn refusable<T>(result: Result<T>) -> Result<Result<T, String>> {
    match result {
        Err(Error::Refused(why)) => Ok(Err(why)),
        other => other.map(Ok),
    }
}
