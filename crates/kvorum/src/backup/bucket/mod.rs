//! Backups in object storage.
//!
//! ```text
//! PREFIX/files/HASH      the contents of a file, shared by all backups that contain it
//! PREFIX/backups/TIME    the manifest of a backup, written after its files and deleted before them
//! PREFIX/checks/NUMBER   when each file was last read back, and with what result
//! PREFIX/lock            exists while a backup is being written or old ones are being deleted
//! PREFIX/locks/NUMBER    takes the place of the lock in a bucket that forbids overwriting
//! ```

mod access;
mod client;
mod dialect;
mod download;
mod files;
mod http;
mod ledger;
mod lock;
mod multipart;
mod ranges;
mod repository;
mod retention;
mod series;
mod upload;
mod verification;

pub(super) use client::{Supervisor, Terminal};
pub(super) use download::Download;
pub(super) use repository::{Manifest, Repository};
pub(super) use upload::Upload;
