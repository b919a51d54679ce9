//! Uploads an object, in parallel parts if it is large.

use super::client::{Client, PART_BYTES, PARTS_AT_ONCE, RequestError};
use bytes::Bytes;
use kvorum_node::backup::Hasher;
use object_store::multipart::PartId;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::thread::JoinHandle;
use std::time::Duration;

/// An object that is being written. It does not appear unless it is completed.
pub(super) struct ObjectWriter<'a> {
    client: &'a Client,
    name: &'a str,
    buffer: Vec<u8>,
    written: u64,
    hasher: Hasher,
    /// The id of the multipart upload, while there is one.
    upload: Option<String>,
    sending: VecDeque<JoinHandle<Result<PartId, RequestError>>>,
    parts: Vec<PartId>,
}

/// The length and the hash of what has been stored.
pub(super) struct Written {
    pub(super) bytes: u64,
    pub(super) digest: u128,
}

impl<'a> ObjectWriter<'a> {
    pub(super) fn new(client: &'a Client, name: &'a str) -> ObjectWriter<'a> {
        ObjectWriter {
            client,
            name,
            buffer: Vec::new(),
            written: 0,
            hasher: Hasher::new(),
            upload: None,
            sending: VecDeque::new(),
            parts: Vec::new(),
        }
    }

    /// Uploads the buffer as the next part on a new thread, after starting the multipart upload if necessary. Waits if
    /// too many parts are in flight.
    fn send_part(&mut self) -> Result<(), String> {
        let client = self.client.clone();
        let name = self.name.to_owned();
        let id = match self.upload.clone() {
            Some(id) => id,
            None => client.send("POST", &name, async |path| client.storage.create_multipart(path).await)?,
        };
        self.upload = Some(id.clone());

        let number = self.parts.len() + self.sending.len();
        let part = Bytes::from(std::mem::take(&mut self.buffer));
        let send = move || {
            client.send("PUT", &name, async |path| {
                client.storage.put_part(path, &id, number, part.clone().into()).await
            })
        };

        let spawned = std::thread::Builder::new().spawn(send);
        let thread = spawned.map_err(|error| format!("cannot start a thread: {error}"))?;
        self.sending.push_back(thread);
        self.wait_for_parts(PARTS_AT_ONCE - 1)
    }

    /// Waits for the oldest parts until at most `left_max` are in flight.
    fn wait_for_parts(&mut self, left_max: usize) -> Result<(), String> {
        for part in self.sending.drain(..self.sending.len().saturating_sub(left_max)) {
            self.parts.push(part.join().map_err(|_| "the upload of a part has crashed")??);
        }
        Ok(())
    }

    /// Uploads the rest and makes the object appear: with a single `PUT` if no part has been sent yet, and otherwise by
    /// completing the multipart upload. Returns the length and the hash of the object.
    pub(super) fn complete(mut self) -> Result<Written, String> {
        let client = self.client;
        let written = Written { bytes: self.written, digest: self.hasher.finish() };
        let Some(id) = self.upload.clone() else {
            client.put_new(self.name, &std::mem::take(&mut self.buffer).into())?;
            return Ok(written);
        };

        self.send_part()?;
        self.wait_for_parts(0)?;
        let completed = client.send("POST", self.name, async |path| {
            client.storage.complete_multipart(path, &id, self.parts.clone()).await
        });

        // If only the response to an earlier attempt was lost, each provider refuses the next one in its own way.
        let is_stored =
            || client.get(self.name, Some(&(0..1))).is_ok_and(|found| found.meta.size == written.bytes);
        if let Err(error) = completed
            && !(error.failure.is_final_refusal() && is_stored())
        {
            return Err(error.into());
        }

        // Without this, dropping the writer would abort the upload.
        self.upload = None;
        Ok(written)
    }
}

impl Write for ObjectWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A full buffer is sent only once more data follows, so that the last part is never empty.
        if self.buffer.len() as u64 == PART_BYTES && !bytes.is_empty() {
            self.send_part().map_err(io::Error::other)?;
        }

        let room = PART_BYTES as usize - self.buffer.len();
        let taken = bytes.get(..room).unwrap_or(bytes);
        self.buffer.reserve_exact(room);
        self.buffer.extend_from_slice(taken);
        self.hasher.update(taken);
        self.written += taken.len() as u64;
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for ObjectWriter<'_> {
    fn drop(&mut self) {
        if let Some(id) = &self.upload {
            let client = self.client.limited_to(Duration::from_secs(2));
            // The parts only cost space, and the caller already reports an error.
            _ = client.send("DELETE", self.name, async |path| client.storage.abort_multipart(path, id).await);
        }
    }
}
