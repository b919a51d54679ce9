//! The destinations of fast-path string reads: a list of replies, or a connection's output buffer.

use kvorum_catalog::Commit;
use kvorum_engine::{Cached, FoundKind, FoundVersion, Result, Tree, View};
use kvorum_model::Reply;

/// The size of values after which `read_strings` returns to its caller.
pub(super) const STRINGS_BYTES: u64 = 128 << 10;

/// A sink for the results of consecutive string reads.
pub(super) trait StringSink {
    /// Looks up a key and appends its value, if it has one.
    fn append_value(&mut self, tree: &Tree, key: &[u8]) -> Result<Cached<Option<FoundVersion>>>;

    /// Removes the value that was appended last.
    fn undo_last(&mut self);

    /// Appends the reply for a missing key.
    fn add_none(&mut self);

    /// Returns the length of the last reply's value.
    fn last_bytes(&self) -> u64;
}

impl StringSink for Vec<Reply> {
    /// Looks up a key without blocking, and appends its value as a reply if it has one. The caller checks type and
    /// expiry.
    fn append_value(&mut self, tree: &Tree, key: &[u8]) -> Result<Cached<Option<FoundVersion>>> {
        let Cached::Ready(found) = tree.get_cached(key, &View::newest())? else {
            return Ok(Cached::WouldRead);
        };
        let Some(found) = found else { return Ok(Cached::Ready(None)) };

        let version = crate::evaluate::disk::fetched::version_of(&found);
        if found.kind == FoundKind::Value {
            self.push(Reply::Bulk(found.value));
        }
        Ok(Cached::Ready(Some(version)))
    }

    fn undo_last(&mut self) {
        self.pop();
    }

    fn add_none(&mut self) {
        self.push(Reply::Nil);
    }

    fn last_bytes(&self) -> u64 {
        self.last().map_or(0, Reply::value_bytes)
    }
}

/// How a protocol writes a string.
#[derive(Debug, Clone, Copy)]
pub struct StringEncoding {
    /// Appends the header for a value of the given length.
    pub begin: fn(&mut Vec<u8>, usize),
    /// The trailer after a value.
    pub end: &'static [u8],
    /// The reply for a key that does not exist.
    pub none: &'static [u8],
}

/// The result of `Node::read_strings`.
#[must_use]
#[derive(Default)]
pub struct StringsRead {
    /// The number of requests served.
    pub answered: usize,
    /// The number of served requests whose key exists.
    pub found: usize,
    /// Set if the replies depend on writes that are not durable yet. See
    /// `Progress::commit`.
    pub commit: Option<Commit>,
}

/// A sink that encodes replies into an output buffer.
pub(super) struct BufferSink<'b> {
    buffer: &'b mut Vec<u8>,
    form: &'b StringEncoding,
    /// The offset of the last reply in `buffer`.
    last_offset: usize,
    /// The length of the last reply's value.
    last_value_bytes: u64,
    /// The number of keys read so far that exist.
    pub(super) found: usize,
}

impl<'b> BufferSink<'b> {
    pub(super) fn new(buffer: &'b mut Vec<u8>, form: &'b StringEncoding) -> BufferSink<'b> {
        BufferSink { buffer, form, last_offset: 0, last_value_bytes: 0, found: 0 }
    }
}

impl StringSink for BufferSink<'_> {
    /// Looks up a key without blocking, and encodes its value straight into the output buffer if it has one. The caller
    /// checks type and expiry.
    fn append_value(&mut self, tree: &Tree, key: &[u8]) -> Result<Cached<Option<FoundVersion>>> {
        let start = self.buffer.len();
        let length = std::cell::Cell::new(0);
        let begin = |buffer: &mut Vec<u8>, bytes: usize| {
            length.set(bytes as u64);
            (self.form.begin)(buffer, bytes);
        };

        let taken = tree.append_cached(key, self.buffer, &begin)?;
        if matches!(taken, Cached::Ready(Some(FoundVersion { kind: FoundKind::Value, .. }))) {
            self.buffer.extend_from_slice(self.form.end);
            self.last_offset = start;
            self.last_value_bytes = length.get();
            self.found += 1;
        }
        Ok(taken)
    }

    fn undo_last(&mut self) {
        self.buffer.truncate(self.last_offset);
        self.found -= 1;
    }

    fn add_none(&mut self) {
        self.last_offset = self.buffer.len();
        self.last_value_bytes = 0;
        self.buffer.extend_from_slice(self.form.none);
    }

    fn last_bytes(&self) -> u64 {
        self.last_value_bytes
    }
}
