//! Backups. A backup is a checkpoint of the store and a manifest (`Page`), which lists its files with their
//! lengths and hashes. The manifest has the same format in a backup directory, in a checkpoint made by
//! `BGSAVE`, and at the start of a backup stream.
//!
//! ```text
//! TARGET/BACKUP    the manifest, written last
//! TARGET/files/…   the store's files; files-HASH, with the manifest's hash, if it replaced another backup
//!
//! a stream:  manifest ‖ contents of the first file ‖ contents of the second ‖ …
//! ```

mod checkpoint;
mod copy;
mod damage;
mod extract;
mod folder;
pub(crate) mod gather;
mod heartbeats;
mod merge;
mod moment;
mod options;
mod page;
mod part;
mod parts;
mod receive;
mod restore;
mod save;
mod saves;
mod scheduled;
mod stream;
mod stream_slot;

pub use folder::Progress;
pub(crate) use folder::refuse_backup;
pub use kvorum_catalog::files::Hasher;
pub use options::{OnDamage, RequestedRestore, RestoreOptions};
pub use page::{BackupFile, Page};
pub(crate) use part::answer;
pub use parts::{NodePart, Parts};
pub use receive::{FileSource, Held, held, receive, restore_fetched, restore_stream};
pub use restore::{
    Restored, assign_new_identity, awaits_restore, create_store, inspect, is_backup, is_unused,
    refuse_unfinished, restore,
};
pub(crate) use saves::{CHECKPOINTS, CheckpointTracker};
pub use saves::{SaveStats, Verification};
pub use stream::Backup;
pub(crate) use stream_slot::Participation;
