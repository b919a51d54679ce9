//! The replica's side of Redis' replication protocol.

use super::locator::{Locator, continues, has_kept, locked, other_history};
use super::spool::Spool;
use super::state::CopyState;
use super::worker::{Signals, Worker};
use crate::clock::{self, Interval};
use crate::data::batch::Batch;
use crate::error::{Context as _, Error, Result, fail};
use crate::remote::client::Info;
use crate::remote::connection::{Connection, Endpoint, refusable};
use crate::report::{Observer, Progress};
use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A primary sends something at least every ten seconds by default.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const SILENCE_USUAL_MAX: Duration = Duration::from_secs(15);
const POLL_EVERY: Duration = Duration::from_millis(200);

/// A connection on which the source has announced a snapshot.
pub(super) struct FullSync {
    connection: Connection,
    pub(super) address: String,
    pub(super) id: String,
    pub(super) offset: u64,
}

/// Connects as a replica, and sends `PSYNC` with a replication id and an offset. Returns the connection and the reply.
fn handshake(source: &Endpoint, id: &str, offset: &str) -> Result<(Connection, String)> {
    let mut connection = Connection::open(source)?;
    connection.socket.set_read_timeout(Some(SILENCE_MAX))?;
    // Valkey sends hashes with expiring fields only to a replica of version 9. Redis refuses the option.
    _ = refusable(connection.call(&[b"REPLCONF", b"version", b"9.0.0"]))?;
    _ = refusable(connection.call(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"]))?;

    connection.send(&Batch::of(&[b"PSYNC", id.as_bytes(), offset.as_bytes()]))?;
    let reply =
        refusable(connection.read_line())?.context("the source refuses PSYNC, which --scan does not need")?;
    Ok((connection, reply))
}

impl FullSync {
    pub(super) fn request(source: &Endpoint) -> Result<FullSync> {
        handshake(source, "?", "-1")
            .and_then(|(connection, reply)| FullSync::parse(source, connection, &reply))
    }

    /// Parses the reply `+FULLRESYNC id offset`, with which a primary announces a snapshot on `connection`.
    fn parse(source: &Endpoint, connection: Connection, reply: &str) -> Result<FullSync> {
        let Some((id, offset)) = reply.strip_prefix("+FULLRESYNC ").and_then(|rest| rest.split_once(' '))
        else {
            fail!("unexpected reply to PSYNC: {reply}")
        };
        Ok(FullSync {
            connection,
            address: source.address.clone(),
            id: id.to_owned(),
            offset: offset.parse::<u64>().context("invalid offset in the reply to PSYNC")?,
        })
    }

    /// Saves the snapshot, and returns the connection at the start of the stream.
    pub(super) fn download(self, mut file: &File, observer: &dyn Observer) -> Result<Connection> {
        let mut connection = self.connection;
        let header = connection.read_line()?;
        // A snapshot of unknown length ends with a mark, after which the source waits for an acknowledgement.
        let mark = header.strip_prefix("$EOF:").unwrap_or_default().as_bytes();
        let length = if mark.is_empty() {
            header.trim_start_matches('$').parse::<u64>().context("invalid length of the snapshot")?
        } else {
            u64::MAX
        };

        let mut progress = Progress::new("downloading", None);
        let mut buffer = vec![0; 256 << 10];
        let mut tail = Vec::new();
        while progress.bytes < length && (mark.is_empty() || tail != mark) {
            let bytes = match (&mut connection.stream).take(length - progress.bytes).read(&mut buffer) {
                Ok(0) => return Err(connection.lost(&ErrorKind::UnexpectedEof.into())),
                Ok(read) => &buffer[..read],
                Err(error) => return Err(connection.lost(&error)),
            };

            file.write_all(bytes).context("cannot save the snapshot")?;
            // Keep the last bytes received, as many as the mark has, because it can span two reads.
            tail.extend_from_slice(&bytes[bytes.len().saturating_sub(mark.len())..]);
            tail.drain(..tail.len().saturating_sub(mark.len()));

            progress.bytes += bytes.len() as u64;
            observer.progress(progress);
        }

        // Cut off the end mark, if there is one.
        file.set_len(progress.bytes - mark.len() as u64)?;
        file.sync_all()?;
        Ok(connection)
    }
}

/// The replication stream of one primary.
pub(super) struct Link {
    pub(super) spool: Spool,
    locator: Arc<Locator>,
    pub(super) origin: Mutex<Origin>,
    contact: Mutex<Contact>,
}

/// Where a replication stream comes from.
#[derive(Clone, Default)]
pub(super) struct Origin {
    pub(super) replication_id: String,
    /// The address from which the stream last came.
    pub(super) address: String,
}

struct Contact {
    is_connected: bool,
    last_at: Instant,
}

impl Contact {
    /// `segment` is the file to which the stream was last appended, possibly by an earlier run.
    fn before(segment: &File) -> Contact {
        let age = segment.metadata().and_then(|metadata| metadata.modified()).map(clock::age_of);
        let last_at = age.ok().and_then(|age| clock::now().checked_sub(age));
        Contact { is_connected: false, last_at: last_at.unwrap_or_else(clock::now) }
    }
}

impl Link {
    /// Starts a thread that appends the replication stream to the spool, its copy on disk. The thread uses
    /// the connection `open` first, if there is one, and reconnects after failures. Its result is a snapshot
    /// that the source offers instead of the stream.
    pub(super) fn start(
        directory: &Path,
        copy: &CopyState,
        locator: &Arc<Locator>,
        open: Option<Connection>,
    ) -> Result<(Arc<Link>, Worker<FullSync>)> {
        let (spool, mut segment) = Spool::open(directory)?;
        let link = Arc::new(Link {
            spool,
            locator: Arc::clone(locator),
            origin: Mutex::new(Origin {
                replication_id: copy.replication_id.clone(),
                address: copy.address.clone(),
            }),
            contact: Mutex::new(Contact::before(&segment)),
        });

        let shared = Arc::clone(&link);
        let locator = Arc::clone(locator);
        let worker = Worker::start(move |signals| {
            match open.map_or(Ok(()), |connection| shared.receive(connection, &mut segment, signals)) {
                Err(Error::Transient(why)) => signals.note(format!("{why}; reconnecting")),
                other => other?,
            }
            signals.repeat(&locator, |primary, info| shared.resume(primary, info, &mut segment, signals))
        })?;
        Ok((link, worker))
    }

    /// Asks a primary to continue the replication stream at the end of the spool, and receives it until that fails or is
    /// no longer wanted (`None`). Returns the snapshot that the primary offers if it cannot continue. Fails if it has
    /// another history.
    fn resume(
        &self,
        primary: &Endpoint,
        info: &Info,
        segment: &mut File,
        signals: &Signals,
    ) -> Result<Option<FullSync>> {
        let id = locked(&self.origin).replication_id.clone();
        if !continues(info, &id) {
            return Err(other_history(&primary.address));
        }

        let (connection, reply) = handshake(primary, &id, &(self.spool.end() + 1).to_string())?;
        // Any reply but `+CONTINUE` announces a snapshot.
        let Some(new_id) = reply.strip_prefix("+CONTINUE ") else {
            let sync = FullSync::parse(primary, connection, &reply)?;
            // A snapshot replaces the copy, so it is accepted only from a server that has kept the data. That includes a
            // replica which was promoted without the last writes, but not a server that has restarted from an old file.
            return if has_kept(info, &id) { Ok(Some(sync)) } else { Err(other_history(&primary.address)) };
        };

        *locked(&self.origin) =
            Origin { replication_id: new_id.to_owned(), address: primary.address.clone() };
        signals.note(format!("{} continues the replication stream", primary.address));
        self.receive(connection, segment, signals).map(|()| None)
    }

    /// Returns the time since the last contact with the primary, or zero if the link works.
    pub(super) fn silence(&self) -> Duration {
        let contact = locked(&self.contact);
        let elapsed = contact.last_at.elapsed();
        if contact.is_connected && elapsed < SILENCE_USUAL_MAX { Duration::ZERO } else { elapsed }
    }

    fn is_source_stopping(&self) -> bool {
        let address = locked(&self.origin).address.clone();
        let info = self.locator.connect(&address).and_then(|mut client| client.info("server"));
        info.is_ok_and(|info| info.number("shutdown_in_milliseconds") > 0)
    }

    fn receive(&self, connection: Connection, segment: &mut File, signals: &Signals) -> Result<()> {
        *locked(&self.contact) = Contact { is_connected: true, last_at: clock::now() };
        let ended = self.read_stream(connection, segment, signals);
        locked(&self.contact).is_connected = false;
        ended
    }

    /// Appends the replication stream to the spool and acknowledges it as a replica does, until the connection fails or
    /// the worker is dropped.
    fn read_stream(&self, mut connection: Connection, segment: &mut File, signals: &Signals) -> Result<()> {
        connection.socket.set_read_timeout(Some(POLL_EVERY))?;
        let mut buffer = vec![0; 256 << 10];
        let mut interval = Interval::of_seconds(1);
        let mut owes_ack = true;
        let mut is_ack_requested = false;
        let mut is_stopping = false;

        while signals.is_wanted() {
            // The source starts the stream only after an acknowledgement, and drops a replica that sends none.
            if std::mem::take(&mut owes_ack) || interval.is_due() {
                // `FAILOVER` promotes the first replica that has everything, so the last byte is acknowledged only to a
                // source that waits for it in order to shut down. For `WAIT`, that byte is part of the request.
                let is_complete = is_stopping || self.locator.is_switched.load(SeqCst);
                let withheld_bytes = u64::from(!is_complete);
                let offset = self.spool.end().saturating_sub(withheld_bytes);
                connection.send(&Batch::of(&[b"REPLCONF", b"ACK", offset.to_string().as_bytes()]))?;
            }

            match connection.stream.read(&mut buffer) {
                Ok(0) => return Err(connection.lost(&ErrorKind::UnexpectedEof.into())),
                Ok(read) => {
                    self.spool.append(segment, &buffer[..read])?;
                    locked(&self.contact).last_at = clock::now();
                    // A client is waiting in `WAIT`. A value with this text causes only a needless acknowledgement.
                    is_ack_requested = buffer[..read].windows(6).any(|bytes| bytes == b"GETACK");
                    owes_ack = is_ack_requested;
                    is_stopping = false;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock && self.silence() < SILENCE_MAX => {
                    // A source that has asked for an acknowledgement and then falls silent may be waiting to shut down.
                    owes_ack = true;
                    is_stopping |= std::mem::take(&mut is_ack_requested) && self.is_source_stopping();
                }
                Err(error) => return Err(connection.lost(&error)),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::Reply;
    use std::io::BufReader;
    use std::net::TcpListener;

    /// The stream ends right after the request, so that no periodic acknowledgement can follow.
    #[test]
    fn a_request_for_an_acknowledgement_is_answered() {
        let (listener, directory) = (TcpListener::bind("127.0.0.1:0").unwrap(), tempfile::tempdir().unwrap());
        let (primary, request) = (
            Endpoint::new(listener.local_addr().unwrap().to_string()),
            Batch::of(&[b"REPLCONF", b"GETACK", b"*"]).bytes,
        );
        Spool::reset(directory.path(), 0).unwrap();
        let (spool, mut segment) = Spool::open(directory.path()).unwrap();
        let contact = Mutex::new(Contact::before(&segment));
        let link = Link {
            spool,
            origin: Mutex::default(),
            contact,
            locator: Arc::new(Locator::new(&primary, &[], None)),
        };
        std::thread::spawn(move || {
            link.receive(Connection::open(&primary)?, &mut segment, &Signals::default())
        });
        let (mut socket, _) = listener.accept().unwrap();
        socket.write_all(&[b"+PONG\r\n", &request[..]].concat()).unwrap();
        socket.shutdown(std::net::Shutdown::Write).unwrap();
        let mut received = BufReader::new(socket);
        let last = std::iter::from_fn(|| Reply::read(&mut received).ok()).last().unwrap();
        assert_eq!(last.at(2).text(), (request.len() - 1).to_string(), "all but the last byte");
    }
}
