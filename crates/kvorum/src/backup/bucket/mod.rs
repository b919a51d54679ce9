//! Backups in object storage.
//!
//! ```text
//! PREFIX/files/HASH      the contents of a file, shared by all backups that contain it
//! PREFIX/backups/TIME    the manifest of a backup, written after its files and deleted before them
//! PREFIX/lock            exists while a backup is being written or old ones are being deleted
//! ```

mod access;
mod client;
mod download;
mod http;
mod lock;
mod multipart;
mod repository;
mod retention;
mod upload;

pub(super) use client::{Supervisor, Terminal};
pub(super) use download::Download;
pub(super) use repository::{Manifest, Repository};
pub(super) use upload::Upload;
