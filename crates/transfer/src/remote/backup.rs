//! Requests a backup of a node or its cluster over the Redis protocol.

use super::client::Client;
use super::connection::{Connection, Endpoint, Stream};
use super::throttle::Throttle;
use crate::clock;
use crate::data::batch::Batch;
use crate::error::{Error, Result, fail};
use crate::report::Observer;
use std::io::{self, BufReader, Read, Take};
use std::time::Duration;

/// How long the cluster may be unable to take a backup. The wait for another backup has no limit.
const RETRY_FOR: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The bytes of a backup, as `kvorum backup -` writes them.
pub struct BackupStream {
    input: Take<BufReader<Box<dyn Stream>>>,
    throttle: Throttle,
    /// The size of the largest value that the node accepts.
    pub value_bytes_max: u64,
}

impl BackupStream {
    /// Has the node take a backup, after the one that it may be sending already.
    ///
    /// # Errors
    /// [`Error::Refused`] if the server is of another kind or an earlier release, or the user lacks the permission.
    /// Also fails if the server stays unavailable.
    pub fn request(
        server: &Endpoint,
        bytes_per_second: Option<u64>,
        observer: &dyn Observer,
    ) -> Result<BackupStream> {
        let value_bytes_max = Client::connect(server)?.value_bytes_max()? as u64;

        let mut first_failure = None;
        let mut is_waiting = false;
        let input = loop {
            match begin(server) {
                Err(Error::Transient(why)) if why.contains("another backup") => {
                    first_failure = None;
                    if !std::mem::replace(&mut is_waiting, true) {
                        observer.note("waiting until another backup or export has been sent");
                    }
                }
                Err(Error::Transient(why)) => {
                    if first_failure.get_or_insert_with(clock::now).elapsed() > RETRY_FOR {
                        fail!("{why} (retried for {} s)", RETRY_FOR.as_secs());
                    }
                }
                begun => break begun?,
            }
            clock::pause(RETRY_PAUSE);
        };
        Ok(BackupStream { input, throttle: Throttle::new(bytes_per_second), value_bytes_max })
    }
}

/// Requests a backup, and returns its bytes.
fn begin(server: &Endpoint) -> Result<Take<BufReader<Box<dyn Stream>>>> {
    let mut connection = Connection::open(server)?;
    // `SYNC` is sent only after this reply, because a Redis would take the client for a replica.
    connection.call(&[b"REPLCONF", b"backup", b"1"])?;
    connection.send(&Batch::of(&[b"SYNC"]))?;

    let length = connection.read_length('$')?.unwrap_or(0);
    Ok(connection.stream.take(length))
}

impl Read for BackupStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.throttle.wait(length as u64);
        Ok(length)
    }
}
