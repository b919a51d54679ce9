//! A temporary directory and server, through which the keys of a backup are read.

use crate::open_files;
use crate::settings::Settings;
use kvorum_node::{Node, NodeSettings};
use kvorum_server::{Server, ServerSettings};
use kvorum_transfer::Endpoint;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The name is fixed, so that the next run removes what a killed one has left.
const DIRECTORY: &str = "kvorum-restore.tmp";

/// A private, locked directory for a store, which is removed when this is dropped.
pub(super) struct ScratchDir {
    path: PathBuf,
    _lock: File,
}

impl ScratchDir {
    pub(super) fn create(parent: &Path) -> Result<ScratchDir, String> {
        let path = parent.join(DIRECTORY);
        ScratchDir::claim(&path)
            .map_err(|error| format!("cannot use {}: {error}; choose another --work-dir", path.display()))
    }

    fn claim(path: &Path) -> io::Result<ScratchDir> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        if path.is_symlink() {
            return Err(io::Error::other("it is a symbolic link"));
        }
        let lock = File::open(path)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("another restore is using it"),
            TryLockError::Error(error) => error,
        })?;
        let scratch = ScratchDir { path: path.to_owned(), _lock: lock };
        if scratch.store().try_exists()? {
            fs::remove_dir_all(scratch.store())?;
        }
        Ok(scratch)
    }

    pub(super) fn store(&self) -> PathBuf {
        self.path.join("store")
    }

    /// Serves the store on loopback, with a random password, while `work` runs.
    pub(super) fn serve<T>(
        &self,
        settings: &Settings,
        work: impl FnOnce(&Node, &Endpoint) -> Result<T, String>,
    ) -> Result<T, String> {
        let failed = |error: &dyn std::fmt::Display| format!("cannot open the restored backup: {error}");
        let mut server = ServerSettings::default();
        (server.resp, server.http, server.threads) = ((Ipv4Addr::LOCALHOST, 0).into(), None, 1);
        server.requirepass = Some(format!("{:032x}", rand::random::<u128>()));
        // The backup may have disabled this user or given it another password.
        server.reset_default_user = true;
        let bound = Server::bind(&server).map_err(|error| failed(&error))?;
        let mut endpoint = Endpoint::new(bound.resp_address().to_string());
        endpoint.password = server.requirepass;
        let mut store = NodeSettings::new(self.store());
        (store.memory_bytes, store.max_value_bytes) = (settings.memory_bytes(), settings.max_value_bytes);
        store.open_files_max = Some(open_files::open_tables_max(usize::MAX));
        let node = Node::open(store).map_err(|error| failed(&error))?;
        let (running, served) = (bound.shutdown_handle(), node.clone());
        let thread =
            std::thread::Builder::new().spawn(move || bound.run(served)).map_err(|error| failed(&error))?;
        let outcome = work(&node, &endpoint);
        running.shutdown();
        let stopped = thread.join().map_err(|_| failed(&"its server has crashed"));
        // The store is about to be deleted, so it does not matter whether it closes cleanly.
        let _ = node.shutdown();
        stopped?.map_err(|error| failed(&error)).and(outcome)
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // The next run removes anything that remains.
        let _ = fs::remove_dir_all(self.store());
        let _ = fs::remove_dir(&self.path);
    }
}
