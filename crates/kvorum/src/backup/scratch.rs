//! A temporary directory and server, through which the keys of a backup are read.

use super::stream::ChunkReader;
use crate::open_files;
use crate::settings::Settings;
use kvorum_engine::fs::{Fs as _, StdFs};
use kvorum_node::backup::{RestoreOptions, restore_stream};
use kvorum_node::{Node, NodeParts, NodeSettings};
use kvorum_server::{AuditTarget, Server, ServerSettings};
use kvorum_transfer::Endpoint;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The name is fixed, so that the next run removes what a killed one has left.
const DIRECTORY: &str = "kvorum-restore.tmp";

/// A copy of a node needs this many times its size free: for itself, for what is exported from it, and for the node.
const SPACE_FACTOR: u64 = 4;

/// A private, locked directory for a store, which is removed when this is dropped.
pub(crate) struct ScratchDir {
    path: PathBuf,
    _lock: File,
}

impl ScratchDir {
    pub(super) fn create(parent: &Path) -> Result<ScratchDir, String> {
        let path = parent.join(DIRECTORY);
        ScratchDir::claim(&path)
            .map_err(|error| format!("cannot use {}: {error}; choose another --work-dir", path.display()))
    }

    /// Takes a backup of a node, or of its cluster, and restores it into a scratch directory inside the node's data
    /// directory. It does not count as one of the node's backups. Fails unless the disk has room for the copy, for what
    /// is exported from it, and for the node itself.
    pub(crate) fn with_copy_of(node: &Node) -> Result<ScratchDir, String> {
        let failed =
            |error: &dyn std::fmt::Display| format!("cannot make a temporary copy of the data: {error}");
        let data = &node.settings().data_dir;
        let scratch = ScratchDir::claim(&data.join(DIRECTORY)).map_err(|error| failed(&error))?;

        let backup = node.backup().map_err(|error| failed(&error))?.ok_or("a backup is running")?;
        let mut backup = backup.into_temporary();
        let needed_bytes = SPACE_FACTOR * backup.stream_bytes();
        if StdFs.free_bytes(data).map_err(|error| failed(&error))? < needed_bytes {
            return Err(failed(&format_args!("it needs {needed_bytes} bytes of free disk space")));
        }

        let next_piece = || backup.next_piece().map_err(|error| error.to_string()).transpose();
        let mut stream = ChunkReader::new(std::iter::from_fn(next_piece));
        let parts = NodeParts::real().map_err(|error| failed(&error))?;
        restore_stream(&parts, &mut stream, &scratch.store(), &RestoreOptions::default(), &mut |_| {})
            .map_err(|error| failed(&error))?;
        Ok(scratch)
    }

    /// Removes the directory that a killed process has left in `parent`.
    pub(crate) fn remove_abandoned(parent: &Path) {
        let path = parent.join(DIRECTORY);
        if path.exists() {
            drop(ScratchDir::claim(&path));
        }
    }

    /// Creates and locks the scratch directory, and deletes a store that a killed process has left in it. Fails if
    /// another process is using it, or if it is a symbolic link.
    pub(crate) fn claim(path: &Path) -> io::Result<ScratchDir> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        if path.is_symlink() {
            return Err(io::Error::other("it is a symbolic link"));
        }

        let lock = File::open(path)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("another restore or snapshot is using it"),
            TryLockError::Error(error) => error,
        })?;

        let scratch = ScratchDir { path: path.to_owned(), _lock: lock };
        if scratch.store().try_exists()? {
            fs::remove_dir_all(scratch.store())?;
        }
        Ok(scratch)
    }

    pub(crate) fn store(&self) -> PathBuf {
        self.path.join("store")
    }

    /// See [`serve_privately`].
    pub(crate) fn serve<T>(
        &self,
        settings: &Settings,
        work: impl FnOnce(&Node, &Endpoint) -> Result<T, String>,
    ) -> Result<T, String> {
        serve_privately(&self.store(), settings, work)
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // The next run removes anything that remains.
        let _ = fs::remove_dir_all(self.store());
        let _ = fs::remove_dir(&self.path);
    }
}

/// Serves the store in `path` on loopback, with a random password, while `work` runs. `work` gets the node and the address
/// and password of its server. A failure of the server takes precedence over the result of `work`.
pub(crate) fn serve_privately<T>(
    path: &Path,
    settings: &Settings,
    work: impl FnOnce(&Node, &Endpoint) -> Result<T, String>,
) -> Result<T, String> {
    let failed = |error: &dyn std::fmt::Display| format!("cannot open a temporary store: {error}");
    let mut server = ServerSettings::default();
    server.resp = (Ipv4Addr::LOCALHOST, 0).into();
    server.http = None;
    server.threads = 1;
    server.requirepass = Some(format!("{:032x}", rand::random::<u128>()));
    // The backup may have disabled this user or given it another password.
    server.reset_default_user = true;
    server.serves_temporary_copy = true;
    server.databases = settings.databases as u16;
    server.audit = AuditTarget::Off;

    let bound = Server::bind(&server).map_err(|error| failed(&error))?;
    let mut endpoint = Endpoint::new(bound.resp_address().to_string());
    endpoint.password = server.requirepass;

    let mut store = NodeSettings::new(path);
    store.memory_bytes = settings.memory_bytes();
    store.max_value_bytes = settings.max_value_bytes;
    store.open_files_max = Some(open_files::open_tables_max(usize::MAX));
    store.database_shards = settings.database_shards as u16;
    store.initial_version = settings.initial_version as u16;
    store.entity_namespace.clone_from(&settings.entity_namespace);
    let node = Node::open(store).map_err(|error| failed(&error))?;

    let running = bound.shutdown_handle();
    let served = node.clone();
    let thread =
        std::thread::Builder::new().spawn(move || bound.run(served)).map_err(|error| failed(&error))?;
    let outcome = work(&node, &endpoint);

    running.shutdown();
    let stopped = thread.join().map_err(|_| failed(&"its server has crashed"));
    // The store is deleted or has been flushed, so it does not matter whether it closes cleanly.
    let _ = node.shutdown();
    stopped?.map_err(|error| failed(&error)).and(outcome)
}
