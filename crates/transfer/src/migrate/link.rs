//! The replica's side of Redis' replication protocol.

use super::spool::Spool;
use crate::clock::{self, Interval};
use crate::data::batch::Batch;
use crate::error::{Context as _, Error, Result, fail};
use crate::remote::connection::{Connection, Endpoint, refusable};
use crate::report::{Observer, Progress};
use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

/// A primary sends something at least every ten seconds by default.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(200);

/// A connection on which the source has announced a snapshot.
pub(super) struct FullSync {
    connection: Connection,
    pub(super) id: String,
    pub(super) offset: u64,
}

/// Sends `PSYNC`, and returns the connection with the reply.
fn handshake(source: &Endpoint, id: &str, offset: &str) -> Result<(Connection, String)> {
    let mut connection = Connection::open(source)?;
    connection.socket.set_read_timeout(Some(SILENCE_MAX))?;
    // Valkey sends hashes with expiring fields only to a replica of version 9. Redis refuses the option.
    _ = refusable(connection.call(&[b"REPLCONF", b"version", b"9.0.0"]))?;
    _ = refusable(connection.call(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"]))?;
    connection.send(&Batch::of(&[b"PSYNC", id.as_bytes(), offset.as_bytes()]))?;
    let reply = refusable(connection.read_line())?
        .context("the source refuses PSYNC, which `kvorum import` does not need")?;
    Ok((connection, reply))
}

impl FullSync {
    pub(super) fn request(source: &Endpoint) -> Result<FullSync> {
        handshake(source, "?", "-1").and_then(|(connection, reply)| FullSync::parse(connection, &reply))
    }

    fn parse(connection: Connection, reply: &str) -> Result<FullSync> {
        let Some((id, offset)) = reply.strip_prefix("+FULLRESYNC ").and_then(|rest| rest.split_once(' '))
        else {
            fail!("unexpected reply to PSYNC: {reply}")
        };
        Ok(FullSync {
            connection,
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
        let (mut progress, mut buffer, mut tail) =
            (Progress::new("downloading", None), vec![0; 256 << 10], Vec::new());
        while progress.bytes < length && (mark.is_empty() || tail != mark) {
            let bytes = match (&mut connection.stream).take(length - progress.bytes).read(&mut buffer) {
                Ok(0) => return Err(connection.lost(&ErrorKind::UnexpectedEof.into())),
                Ok(read) => &buffer[..read],
                Err(error) => return Err(connection.lost(&error)),
            };
            file.write_all(bytes).context("cannot save the snapshot")?;
            tail.extend_from_slice(&bytes[bytes.len().saturating_sub(mark.len())..]);
            tail.drain(..tail.len().saturating_sub(mark.len()));
            progress.bytes += bytes.len() as u64;
            observer.progress(progress);
        }
        file.set_len(progress.bytes - mark.len() as u64)?;
        file.sync_all()?;
        Ok(connection)
    }
}

/// The receiver of the replication stream, which runs on its own thread.
pub(super) struct Link<'l> {
    pub(super) source: &'l Endpoint,
    pub(super) spool: Spool,
    pub(super) observer: &'l dyn Observer,
    /// Set by either thread when the link ends.
    pub(super) has_ended: AtomicBool,
    /// Whether a source that cannot be reached ends the link, as it does after the switch.
    pub(super) is_optional: AtomicBool,
}

impl Link<'_> {
    /// Appends to the spool until the link is ended, or the source offers only a new snapshot.
    pub(super) fn run(
        &self,
        mut id: String,
        mut open: Option<Connection>,
        mut segment: File,
    ) -> Result<Option<FullSync>> {
        let mut last_failure = String::new();
        while !self.has_ended.load(SeqCst) {
            let result = match open.take() {
                Some(connection) => self.receive(connection, &mut segment),
                None => match handshake(self.source, &id, &(self.spool.end() + 1).to_string()) {
                    Ok((connection, reply)) => {
                        let Some(new_id) = reply.strip_prefix("+CONTINUE ") else {
                            return FullSync::parse(connection, &reply).map(Some);
                        };
                        self.observer.note("the source continues the replication stream");
                        (id, open, last_failure) = (new_id.to_owned(), Some(connection), String::new());
                        Ok(())
                    }
                    Err(_) if self.is_optional.load(SeqCst) => break,
                    Err(error) => {
                        clock::pause(POLL_EVERY);
                        Err(error)
                    }
                },
            };
            match result {
                Err(Error::Transient(why)) if why == last_failure => {}
                Err(Error::Transient(why)) => {
                    self.observer.note(&format!("{why}; reconnecting"));
                    last_failure = why;
                }
                other => other?,
            }
        }
        Ok(None)
    }

    fn receive(&self, mut connection: Connection, segment: &mut File) -> Result<()> {
        connection.socket.set_read_timeout(Some(POLL_EVERY))?;
        let (mut buffer, mut interval, mut last_data, mut is_idle) =
            (vec![0; 256 << 10], Interval::of_seconds(1), clock::now(), true);
        while !self.has_ended.load(SeqCst) {
            // The source starts the stream only after an acknowledgement, and drops a replica that sends none.
            if std::mem::take(&mut is_idle) || interval.is_due() {
                connection.send(&Batch::of(&[
                    b"REPLCONF",
                    b"ACK",
                    self.spool.end().to_string().as_bytes(),
                ]))?;
            }
            match connection.stream.read(&mut buffer) {
                Ok(0) => return Err(connection.lost(&ErrorKind::UnexpectedEof.into())),
                Ok(read) => {
                    self.spool.append(segment, &buffer[..read])?;
                    last_data = clock::now();
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock && last_data.elapsed() < SILENCE_MAX => {
                    is_idle = true
                }
                Err(error) => return Err(connection.lost(&error)),
            }
        }
        Ok(())
    }
}
