//! Streams a backup from a running node, piece by piece. A single store is read from a temporary checkpoint,
//! which is removed when the stream ends or is dropped. In a cluster, every node holds such a checkpoint.

use super::checkpoint::checkpoint;
use super::gather::{ClusterBackup, gather};
use super::page::{BackupFile, FILES, Page};
use super::saves::CheckpointTracker;
use super::stream_slot::StreamSlot;
use crate::node::Inner;
use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::files::{Hasher, PIECE_BYTES, damaged};
use kvorum_catalog::operations::{Operation, OperationKind, pause_after};
use kvorum_catalog::{Error, Result};
use kvorum_execute::namespaces::ReplicationMode;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const FOR_CLIENT: &str = "for a client";

/// The number of further files that may share a piece with the first.
const FOLLOWING_FILES_MAX: usize = 255;

/// A backup that is being sent. The nodes keep serving, and later writes are not included.
pub struct Backup {
    /// The description of the backup's contents.
    pub page: Page,
    head: Option<Bytes>,
    /// The index in the manifest after the last complete file; `offset` is the position in the next one that is sent.
    next: usize,
    offset: u64,
    /// Empty once the backup has been cancelled.
    source: Arc<Mutex<Option<Source>>>,
    /// The hash of the current file so far.
    hasher: Hasher,
    node: Weak<Inner>,
    operation: Arc<Operation>,
    /// The number of bytes that have not been read yet.
    left_bytes: u64,
    total_bytes: u64,
    /// The tracker that records the backup as successful when its last piece has been read.
    saves: Option<Arc<CheckpointTracker>>,
}

enum Source {
    Own(StreamSlot),
    Cluster(ClusterBackup),
}

impl Node {
    /// Takes a backup for streaming, of the whole cluster if the node belongs to one. Returns `None` if
    /// another backup is being sent. Blocks for the duration of a flush.
    ///
    /// # Errors
    /// [`Error::NotNow`], with the reason, if the backup would be incomplete.
    pub fn backup(&self) -> Result<Option<Backup>> {
        self.backup_without(&HashSet::new())
    }

    /// Like [`Node::backup`], but omits the contents of the files with these hashes, which the receiver
    /// already has.
    pub fn backup_without(&self, held: &HashSet<u128>) -> Result<Option<Backup>> {
        self.take_backup(held, false, self.operations().begin(OperationKind::Backup, FOR_CLIENT))
    }

    /// Like [`Node::backup_without`], but leaves out shards that have no leader, and accepts an available
    /// namespace with too few replicas. [`Page::missing`] describes what the backup lacks.
    pub fn partial_backup_without(&self, held: &HashSet<u128>) -> Result<Option<Backup>> {
        self.take_backup(held, true, self.operations().begin(OperationKind::Backup, FOR_CLIENT))
    }

    /// Like [`Node::backup_without`], as a part of `operation`. The backup does not count as successful until the caller
    /// has stored it and calls [`Node::record_backup`].
    pub fn scheduled_backup(
        &self,
        held: &HashSet<u128>,
        operation: Arc<Operation>,
    ) -> Result<Option<Backup>> {
        Ok(self.take_backup(held, false, operation)?.map(Backup::into_temporary))
    }

    /// Takes a backup for streaming: of the whole cluster if this node is replicated, and otherwise of its own store.
    /// The stream omits the contents of the files whose hashes are `held`. Returns `None` if another backup is being
    /// sent. Blocks.
    fn take_backup(
        &self,
        held: &HashSet<u128>,
        allow_partial: bool,
        operation: Arc<Operation>,
    ) -> Result<Option<Backup>> {
        let inner = &self.inner;
        let cluster = inner.cluster.get();
        let (mut page, source) = match cluster.map(|cluster| (cluster, cluster.standalone.replication_mode()))
        {
            Some((_, ReplicationMode::Unknown)) => {
                return Err(Error::NotNow("this node does not know its cluster yet".into()));
            }
            Some((cluster, ReplicationMode::Replicated)) => {
                let Some((page, gathered)) = gather(self, cluster, allow_partial)? else { return Ok(None) };
                (page, Source::Cluster(gathered))
            }
            Some((_, ReplicationMode::Standalone)) | None => {
                let Some(slot) = StreamSlot::take(&inner.saves) else { return Ok(None) };
                (checkpoint(inner, &slot.dir, None)?, Source::Own(slot))
            }
        };
        page.require_data()?;

        for file in &mut page.files {
            file.held = held.contains(&file.hash);
        }

        let head = Some(Bytes::from(page.text()));
        let saves = Some(Arc::clone(&inner.saves));
        let source = Arc::new(Mutex::new(Some(source)));
        let node = Arc::downgrade(inner);
        let hasher = Hasher::new();

        let weak_source = Arc::downgrade(&source);
        // A cancellation drops the source at once, which releases its checkpoints. A read that holds the lock notices
        // the cancellation itself.
        operation.on_cancel(move || drop(weak_source.upgrade().and_then(|source| source.try_lock()?.take())));

        let mut backup = Backup {
            page,
            head,
            next: 0,
            offset: 0,
            source,
            hasher,
            node,
            operation,
            left_bytes: 0,
            total_bytes: 0,
            saves,
        };
        backup.total_bytes = backup.stream_bytes();
        backup.left_bytes = backup.total_bytes;
        Ok(Some(backup))
    }
}

impl Backup {
    /// Keeps the backup from counting as successful when it has been read, because it is not going to be kept.
    pub fn into_temporary(self) -> Backup {
        Backup { saves: None, ..self }
    }

    /// Returns the length of the whole stream in bytes.
    pub fn stream_bytes(&self) -> u64 {
        self.page.sent_bytes() + self.head.as_ref().map_or(0, |head| head.len() as u64)
    }

    /// Returns the next piece of the stream, or `None` at its end. The first piece is the manifest; each
    /// later one is at most 256 KiB. Reads from the disk or from other nodes, and then sleeps to keep to the rate limit
    /// for backups. Fails if the backup has been cancelled.
    pub fn next_piece(&mut self) -> Result<Option<Bytes>> {
        let Some(piece) = self.read()? else { return Ok(None) };
        self.left_bytes = self.left_bytes.saturating_sub(piece.len() as u64);
        self.operation.show(self.total_bytes - self.left_bytes, self.total_bytes);

        let rate = self.node.upgrade().map_or(0, |node| node.operations.rates().backup);
        self.operation.pause(pause_after(piece.len() as u64, rate))?;

        // Record the backup as sent now, because a caller that knows the length does not ask again after the
        // last piece. Skip a partial backup, which must not silence the alert about the age of the last
        // backup.
        if self.left_bytes == 0
            && self.page.missing().is_empty()
            && let Some(saves) = &self.saves
        {
            saves.sent(self.page.taken_ms);
        }
        Ok(Some(piece))
    }

    /// Reads the next piece of the stream: first the manifest, then the contents of the files, of which several small
    /// ones may share a piece. Returns `None` at the end. A file that does not match its hash is still sent, and its
    /// node is asked to look for damage.
    fn read(&mut self) -> Result<Option<Bytes>> {
        if let Some(head) = self.head.take() {
            return Ok(Some(head));
        }

        let unsent = self.page.files.iter().enumerate().skip(self.next);
        let mut files = files_of_piece(unsent.filter(|(_, file)| !file.held && file.bytes > 0), self.offset);
        let Some(((_, first), following)) = files.split_first() else { return Ok(None) };

        let mut source = self.source.lock();
        let Some(source) = source.as_mut() else {
            // Only a cancellation removes the source, and `pause` returns the error for that.
            return self.operation.pause(Duration::ZERO).map(|()| None);
        };
        let following: Vec<_> = following.iter().map(|(_, file)| file.name.as_str()).collect();
        let piece = source.read(&first.name, self.offset, &following)?;
        if piece.is_empty() {
            // The file is shorter than the manifest says.
            source.request_scrub(&self.node, &first.name)?;
            let expected = format!("{} bytes", first.bytes);
            return Err(damaged(first.name.as_ref(), self.offset, expected, "its end"));
        }

        // If a file has the wrong length, only the first is known to be in its place.
        let listed_bytes: u64 = files.iter().map(|(_, file)| file.bytes).sum();
        if self.offset + piece.len() as u64 != listed_bytes {
            files.truncate(1);
        }

        // Hash the bytes file by file. Those left in `rest` are not sent now, and are read again for the next piece.
        let mut rest = piece.clone();
        for (index, file) in files {
            let length = (file.bytes - self.offset).min(rest.len() as u64);
            self.hasher.update(&rest.split_to(length as usize));
            self.offset += length;
            if self.offset < file.bytes {
                break;
            }

            // The receiver rejects a file with a wrong hash, so the backup must not be recorded as successful. The node
            // that stores the file must find the damage, or every further backup would fail too.
            if std::mem::take(&mut self.hasher).finish() != file.hash {
                self.saves = None;
                source.request_scrub(&self.node, &file.name)?;
            }
            self.next = index + 1;
            self.offset = 0;
        }
        Ok(Some(piece.slice(..piece.len() - rest.len())))
    }
}

/// Returns the leading files that are read together: the first from `offset` on, and those of its directory that fit
/// into the piece whole. Small namespaces would otherwise cost a round trip for each of their files. Each file comes
/// with its index in the manifest.
fn files_of_piece<'p>(
    mut unsent: impl Iterator<Item = (usize, &'p BackupFile)>,
    offset: u64,
) -> Vec<(usize, &'p BackupFile)> {
    let Some((index, first)) = unsent.next() else { return Vec::new() };
    let directory = Path::new(&first.name).parent();

    let mut files = vec![(index, first)];
    let mut bytes = first.bytes - offset;
    for (index, file) in unsent.take(FOLLOWING_FILES_MAX) {
        bytes += file.bytes;
        if bytes > PIECE_BYTES as u64 || Path::new(&file.name).parent() != directory {
            break;
        }
        files.push((index, file));
    }
    files
}

impl Source {
    /// See [`StreamSlot::read`]. The names are those of the backup's manifest.
    fn read(&mut self, name: &str, offset: u64, following: &[&str]) -> Result<Bytes> {
        match self {
            Source::Own(slot) => {
                let following: Vec<_> = following.iter().map(|name| format!("{FILES}/{name}")).collect();
                slot.read(&format!("{FILES}/{name}"), offset, &following)
            }
            Source::Cluster(gathered) => gathered.read(name, offset, following),
        }
    }

    fn request_scrub(&self, node: &Weak<Inner>, name: &str) -> Result<()> {
        if let Source::Cluster(gathered) = self {
            return gathered.request_scrub(name);
        }
        if let Some(node) = node.upgrade() {
            node.wants_scrub.store(true, Relaxed);
        }
        Ok(())
    }
}
