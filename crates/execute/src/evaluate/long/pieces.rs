//! Stores the pieces of the collections that a long command stages.

use crate::local_store::LocalStore;
use kvorum_catalog::full_disk::FullDisk;
use kvorum_catalog::keys::KeyKind;
use kvorum_catalog::{Error, ShardId};
use kvorum_engine::{Attributes, Batch, Durability};
use kvorum_model::{ElementChanges, Incarnation};
use std::sync::Arc;
use std::time::Duration;

/// The tag of the owner record of a staged collection. Publishing the collection writes the record again,
/// without this tag.
pub const STAGED_TAG: u8 = 1;

/// One write of a long command.
#[derive(Clone, Copy)]
pub enum Piece<'p> {
    /// The owner record of a new collection under this key. The write's version determines the incarnation.
    Owner(&'p [u8]),
    Elements(&'p ElementChanges<'p>),
}

impl Piece<'_> {
    /// Calls `visit` with the key, the value and the attributes of every entry, if the piece is written at
    /// `version`. A delete has no value. An owner record maps the id of the new collection, which derives from `version`,
    /// to its user key, and its tag marks the collection as not yet published.
    pub fn entries(self, version: u64, mut visit: impl FnMut(&[u8], Option<&[u8]>, Attributes)) {
        match self {
            Piece::Owner(owner) => {
                let key = [&[KeyKind::Owner as u8], Incarnation::new(version, 0).as_bytes()].concat();
                visit(&key, Some(owner), Attributes { expires_at: None, tag: STAGED_TAG });
            }
            Piece::Elements(changes) => {
                for (key, change) in changes.iter() {
                    visit(key, change.value.as_ref().map(|value| value.as_slice()), Attributes::default());
                }
            }
        }
    }
}

/// Why a piece was not stored.
pub enum PieceError {
    /// The piece can be written again after this time.
    Busy(Duration),
    /// This node no longer executes the shard's writes in the same way, so the command must start again.
    Interrupted,
    Failed(Error),
}

/// Writes pieces, each at a version of its own. All methods may block.
pub trait PieceWriter: Send {
    /// Writes a piece to the shard's tree on this node, and returns its version.
    fn write(&mut self, shard: ShardId, piece: Piece<'_>) -> Result<u64, PieceError>;

    /// Waits until no later write can survive a failure that any of the pieces does not survive.
    fn finish(&mut self) -> Result<(), PieceError>;
}

/// Writes pieces on a standalone node.
pub(crate) struct StandaloneWriter(pub(crate) Arc<LocalStore>);

impl PieceWriter for StandaloneWriter {
    /// Stores a piece at a version of its own under the shard's latch, and waits until it is in the log file. Fails with
    /// `Interrupted` if the node no longer serves the shard as a standalone node.
    fn write(&mut self, shard: ShardId, piece: Piece<'_>) -> Result<u64, PieceError> {
        let local = &*self.0;
        let namespace = local.namespaces.get(shard.namespace);
        let guard = local.standalone().filter(|guard| namespace.is_some_and(|known| guard.covers(known)));
        let (Some(guard), Some(latched), Some(tree)) = (guard, local.shard(shard), local.tree(shard)) else {
            return Err(PieceError::Interrupted);
        };

        let mut writer = latched.latch();
        let mut batch = Batch::new();
        // Closing the current version before and after the write keeps other writes from sharing the piece's version.
        writer.close();
        let version = writer.write();
        piece.entries(version, |key, value, attributes| match value {
            Some(value) => batch.put(tree, key, version, value, attributes),
            None => batch.delete(tree, key, version, attributes),
        });

        match local.store.write(&batch, Durability::Written) {
            Ok(commit) => {
                writer.taken(commit.sequence());
                writer.close();
                drop((writer, guard));
                // Otherwise the pieces would fill the log's buffers, for which the memory budget has little room.
                commit.wait().map(|()| version).map_err(refused)
            }
            Err(error) => {
                writer.refused();
                Err(refused(error))
            }
        }
    }

    /// The log is written in order, so the pieces become durable with the write that publishes them. A
    /// refused write would outdate the command's result, so this waits for capacity.
    fn finish(&mut self) -> Result<(), PieceError> {
        match FullDisk::admission(&self.0.store) {
            Err(kvorum_engine::Error::Busy { retry_after }) => Err(PieceError::Busy(retry_after)),
            // The write itself reports other refusals, and a full disk still accepts deletes.
            _ => Ok(()),
        }
    }
}

fn refused(error: kvorum_engine::Error) -> PieceError {
    match error {
        kvorum_engine::Error::Busy { retry_after } => PieceError::Busy(retry_after),
        error => PieceError::Failed(error.into()),
    }
}
