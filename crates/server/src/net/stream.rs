//! A client connection, over TCP, TLS or a Unix socket, with the I/O operations that RESP and HTTP need.

use bytes::BytesMut;
use std::io::{self, BufRead as _, IoSlice, Write as _};
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Handle;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::server;

/// Bytes that are encrypted at once: one TLS record. As long as the socket does not take all of
/// them, they count as unsent, and their encrypted form uses as much memory again.
const RECORD_BYTES: usize = 16 << 10;

/// A client's connection.
pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream>),
    Unix(UnixStream),
}

/// A TLS connection. It sends `close_notify` on drop, so that the client can distinguish a clean close from
/// an interruption.
pub(crate) struct TlsStream {
    inner: server::TlsStream<TcpStream>,
    /// Bytes that [`Stream::try_write`] has encrypted and the socket has not taken completely.
    encrypted: usize,
}

impl Stream {
    /// A connection whose handshake is done.
    pub(crate) fn secured(inner: server::TlsStream<TcpStream>) -> Stream {
        Stream::Tls(Box::new(TlsStream { inner, encrypted: 0 }))
    }

    /// Whether the connection uses TLS.
    pub(crate) fn is_secured(&self) -> bool {
        matches!(self, Stream::Tls(_))
    }

    /// Returns the client's verified certificate, if it presented one.
    pub(crate) fn certificate(&self) -> Option<&CertificateDer<'static>> {
        let Stream::Tls(tls) = self else { return None };
        tls.inner.get_ref().1.peer_certificates()?.first()
    }

    async fn socket_ready(&self, interest: Interest) -> io::Result<Ready> {
        match self {
            Stream::Plain(socket) => socket.ready(interest).await,
            Stream::Tls(tls) => tls.inner.get_ref().0.ready(interest).await,
            Stream::Unix(socket) => socket.ready(interest).await,
        }
    }

    /// Registers the socket with another runtime, keeping its file descriptor. After an error the connection
    /// works as before.
    pub(crate) fn move_to(&mut self, runtime: &Handle) -> io::Result<()> {
        let _entered = runtime.enter();
        let socket = match self {
            Stream::Plain(socket) => socket,
            Stream::Tls(tls) => tls.inner.get_mut().0,
            Stream::Unix(socket) => {
                // Registering consumes the socket, so a duplicate takes its place, and remains if that fails.
                let duplicate = UnixStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
                if let Ok(moved) =
                    std::mem::replace(socket, duplicate).into_std().and_then(UnixStream::from_std)
                {
                    *socket = moved;
                }
                return Ok(());
            }
        };

        // The TLS layer does not give up ownership of its socket, so swap in a duplicate. The duplicate
        // remains if the original cannot be registered.
        let duplicate = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        if let Ok(moved) = std::mem::replace(socket, duplicate).into_std().and_then(TcpStream::from_std) {
            *socket = moved;
        }
        Ok(())
    }

    /// Sends as much as the client takes at once. After `WouldBlock` the same bytes must be given
    /// again, because some of them may be encrypted already; more may follow them.
    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(socket) => socket.try_write(bytes),
            Stream::Unix(socket) => socket.try_write(bytes),
            Stream::Tls(tls) => tls.try_write(bytes),
        }
    }

    /// Receives available input into the spare capacity, of which there must be some. `Ok(0)`: the
    /// client has closed its side.
    pub(crate) fn try_read(&mut self, into: &mut BytesMut) -> io::Result<usize> {
        match self {
            Stream::Plain(socket) => socket.try_read_buf(into),
            Stream::Unix(socket) => socket.try_read_buf(into),
            Stream::Tls(tls) => tls.try_read(into),
        }
    }

    /// Returns the bytes that TLS has encrypted but the socket has not yet accepted; 0 for a plaintext
    /// connection.
    pub(crate) fn held_bytes(&self) -> usize {
        match self {
            Stream::Plain(_) | Stream::Unix(_) => 0,
            Stream::Tls(tls) => tls.encrypted,
        }
    }

    /// Waits until the connection is ready for reading or writing.
    pub(crate) async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        match self {
            // Decrypted input may wait although nothing more arrives at the socket.
            Stream::Tls(tls) if interest.is_readable() && !tls.inner.get_ref().1.wants_read() => {
                Ok(Ready::READABLE)
            }
            _ => self.socket_ready(interest).await,
        }
    }

    /// Returns whether a read may find input or the end of it. This needs no system call, and registers no waker.
    pub(crate) fn may_be_readable(&self) -> bool {
        match self {
            Stream::Plain(socket) => socket.try_io(Interest::READABLE, || Ok(())).is_ok(),
            Stream::Unix(socket) => socket.try_io(Interest::READABLE, || Ok(())).is_ok(),
            Stream::Tls(_) => true,
        }
    }

    /// Waits until the socket is readable, and returns whether the client has closed its side after any
    /// pending data. Does not consume input.
    pub(crate) async fn has_end(&self) -> bool {
        let ready = self.socket_ready(Interest::READABLE).await;
        ready.map_or(true, Ready::is_read_closed)
    }
}

impl TlsStream {
    /// Encrypts up to one TLS record of `bytes` and sends it. Returns its length only once the socket has taken all of
    /// it. After `WouldBlock` the caller must pass the same bytes again, which are not encrypted twice.
    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (socket, session) = self.inner.get_mut();
        // `encrypted` is the length of the plaintext whose record an earlier call could not send completely.
        if self.encrypted == 0 {
            self.encrypted = session.writer().write(bytes.get(..RECORD_BYTES).unwrap_or(bytes))?;
        }

        while session.wants_write() {
            session.write_tls(&mut Socket(socket))?;
        }
        Ok(std::mem::take(&mut self.encrypted))
    }

    /// Decrypts available input into the spare capacity of `into`, reading from the socket as needed. Returns 0 if the
    /// client has closed its side, and `WouldBlock` if nothing has arrived.
    fn try_read(&mut self, into: &mut BytesMut) -> io::Result<usize> {
        let (socket, session) = self.inner.get_mut();
        loop {
            match session.reader().into_first_chunk() {
                Ok(chunk) => {
                    let taken = chunk.get(..into.capacity() - into.len()).unwrap_or(chunk);
                    into.extend_from_slice(taken);
                    let length = taken.len();
                    session.reader().consume(length);
                    return Ok(length);
                }
                // No decrypted input is buffered, so read from the socket below.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return ignore_unexpected_eof(error).map(|()| 0),
            }

            session.read_tls(&mut Socket(socket))?;
            if let Err(error) = session.process_new_packets() {
                // Send the TLS alert in case the client is still listening.
                let _ = session.write_tls(&mut Socket(socket));
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
        }
    }
}

impl Drop for TlsStream {
    fn drop(&mut self) {
        let (socket, session) = self.inner.get_mut();
        session.send_close_notify();
        // Ignore a failure to send `close_notify`: the connection is being closed anyway.
        let _ = session.write_tls(&mut Socket(socket));
    }
}

/// Treats a close without `close_notify` as a normal end of input, because many clients omit it. Both
/// protocols delimit their requests, so truncation cannot be misinterpreted.
fn ignore_unexpected_eof(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::UnexpectedEof { Ok(()) } else { Err(error) }
}

/// A non-blocking adapter for the socket below the TLS layer.
struct Socket<'s>(&'s TcpStream);

impl io::Read for Socket<'_> {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(room)
    }
}

impl io::Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(pieces)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsyncRead for Stream {
    /// Reads from the socket, through TLS if the connection uses it. A TLS client that closes without `close_notify`,
    /// as many do, is treated as a normal end of input.
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        room: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(socket) => Pin::new(socket).poll_read(context, room),
            Stream::Unix(socket) => Pin::new(socket).poll_read(context, room),
            Stream::Tls(tls) => Pin::new(&mut tls.inner)
                .poll_read(context, room)
                .map(|read| read.or_else(ignore_unexpected_eof)),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(socket) => Pin::new(socket).poll_write(context, bytes),
            Stream::Unix(socket) => Pin::new(socket).poll_write(context, bytes),
            Stream::Tls(tls) => Pin::new(&mut tls.inner).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(socket) => Pin::new(socket).poll_write_vectored(context, pieces),
            Stream::Unix(socket) => Pin::new(socket).poll_write_vectored(context, pieces),
            Stream::Tls(tls) => Pin::new(&mut tls.inner).poll_write_vectored(context, pieces),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(socket) => Pin::new(socket).poll_flush(context),
            Stream::Unix(socket) => Pin::new(socket).poll_flush(context),
            Stream::Tls(tls) => Pin::new(&mut tls.inner).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(socket) => Pin::new(socket).poll_shutdown(context),
            Stream::Unix(socket) => Pin::new(socket).poll_shutdown(context),
            Stream::Tls(tls) => Pin::new(&mut tls.inner).poll_shutdown(context),
        }
    }
}
