//! A connection to a node of another cluster, over the Redis protocol.

use bytes::Bytes;
use kvorum_catalog::tasks::spawn_blocking;
use kvorum_model::{ErrorReply, STRING_BYTES_MAX};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node may send nothing. It exceeds the time after which a node refuses a request by itself.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const LINE_BYTES_MAX: u64 = 4 << 10;
pub(crate) const REPLY_BYTES_MAX: usize = STRING_BYTES_MAX + (1 << 20);

/// How this cluster identifies itself to another, and verifies it.
#[derive(Default)]
pub struct Login {
    /// The user, or `None` for the default user.
    pub user: Option<String>,
    /// The password.
    pub password: Option<String>,
    /// The TLS settings, if they were asked for.
    pub tls: Option<Arc<ClientConfig>>,
}

/// Reads the login, with TLS settings if its argument is true. It is called for each connection, so that a new password or
/// certificate needs no restart, and it may block.
#[derive(Clone)]
pub struct Credentials(pub Arc<dyn Fn(bool) -> Result<Login, String> + Send + Sync>);

impl Default for Credentials {
    fn default() -> Credentials {
        Credentials(Arc::new(|_| Ok(Login::default())))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Credentials")
    }
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + Sync> Stream for S {}

pub(crate) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
}

impl Connection {
    /// Connects, logs in, and selects a namespace.
    pub(crate) async fn open(
        (host, port): &(String, u16),
        uses_tls: bool,
        namespace: &str,
        credentials: Credentials,
    ) -> io::Result<Connection> {
        // The callback reads the current login, and may block.
        let login = spawn_blocking(move || credentials.0(uses_tls)).await?.map_err(io::Error::other)?;
        timeout(CONNECT_TIMEOUT, Connection::log_in(host, *port, uses_tls, namespace, login)).await?
    }

    /// Connects to a node, with TLS if `uses_tls`, sends `AUTH` if the login has a user or a password, and selects
    /// `namespace`.
    async fn log_in(
        host: &str,
        port: u16,
        uses_tls: bool,
        namespace: &str,
        login: Login,
    ) -> io::Result<Connection> {
        let socket = TcpStream::connect((host, port)).await?;
        socket.set_nodelay(true)?;
        let stream: Box<dyn Stream> = if uses_tls {
            let connector =
                TlsConnector::from(login.tls.ok_or_else(|| io::Error::other("TLS is not configured"))?);
            let name = host.to_owned().try_into().map_err(io::Error::other)?;
            Box::new(connector.connect(name, socket).await?)
        } else {
            Box::new(socket)
        };

        let mut connection = Connection { stream: BufReader::new(stream) };
        if login.user.is_some() || login.password.is_some() {
            let user = login.user.as_deref().unwrap_or("default");
            let password = login.password.unwrap_or_default();
            // A proxy may quote the command that it has refused, so only the code is passed on.
            let refused = |error: ErrorReply| {
                io::Error::other(format!("cannot log in as {user} ({})", error.first_word()))
            };
            connection.call(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await?.map_err(refused)?;
        }

        // Even for database 0, the reply shows that the node is not frozen.
        connection
            .call(&[b"SELECT", namespace.as_bytes()])
            .await?
            .map_err(|error| io::Error::other(error.text()))?;
        Ok(connection)
    }

    /// Sends a command whose reply is a string or an error. The outer error is a failure of the connection, and the inner
    /// one is the node's error reply. A status reply such as `OK` gives empty bytes.
    pub(crate) async fn call(&mut self, words: &[&[u8]]) -> io::Result<Result<Bytes, ErrorReply>> {
        let mut command = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            command.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }

        let mut line = Vec::new();
        let exchange = async {
            self.stream.write_all(&command).await?;
            self.stream.flush().await?;
            (&mut self.stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await
        };
        timeout(SILENCE_MAX, exchange).await??;

        let foreign = || io::Error::other("the reply is not from Kvorum");
        match line.strip_suffix(b"\r\n").ok_or_else(closed)? {
            [b'+', ..] => Ok(Ok(Bytes::new())),
            [b'-', text @ ..] => {
                Ok(Err(ErrorReply::new(String::from_utf8_lossy(text).replace(char::is_control, " "))))
            }
            [b'$', digits @ ..] => {
                let length =
                    kvorum_model::parse_u64(digits).filter(|length| *length <= REPLY_BYTES_MAX as u64);
                self.read_string(length.ok_or_else(foreign)? as usize).await.map(Ok)
            }
            _ => Err(foreign()),
        }
    }

    /// Reads the `length` bytes of a bulk string, and skips the line ending after them.
    async fn read_string(&mut self, length: usize) -> io::Result<Bytes> {
        let mut rest = (&mut self.stream).take(length as u64 + 2);
        let mut bytes = Vec::with_capacity(length + 2);
        while rest.limit() > 0 {
            if timeout(SILENCE_MAX, rest.read_buf(&mut bytes)).await?? == 0 {
                return Err(closed());
            }
        }
        Ok(Bytes::from(bytes).slice(..length))
    }
}

fn closed() -> io::Error {
    io::Error::other("the connection was closed")
}
