//! The snapshot and the append-only files of Redis beside a store. A new store loads them, and `SAVE` replaces the
//! snapshot.

mod known;
mod load;
mod snapshots;

use crate::settings::Settings;
use kvorum_engine::fs::{Fs as _, StdFs};
use kvorum_node::backup::is_unused;
use kvorum_server::Snapshots;
use kvorum_transfer::Format;
use snapshots::RdbWriter;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// The places of these files.
#[derive(Debug, Clone)]
pub(crate) struct RedisFiles {
    dump: PathBuf,
    /// The manifest of Redis 7 and later, and the single file of earlier releases.
    logs: [PathBuf; 2],
    /// The directive `appendonly`, or `None` if the node does not run with a configuration of Redis.
    append_only: Option<bool>,
}

impl RedisFiles {
    /// Returns the usual names, in the data directory of a node.
    pub(crate) fn in_directory(data: &Path) -> RedisFiles {
        let logs = ["appendonlydir/appendonly.aof.manifest", "appendonly.aof"].map(|name| data.join(name));
        RedisFiles { dump: data.join("dump.rdb"), logs, append_only: None }
    }

    /// Returns these names, in the working directory.
    pub(crate) fn of_redis_server(
        dump: &str,
        log_directory: &str,
        log: &str,
        append_only: bool,
    ) -> RedisFiles {
        let manifest = Path::new(log_directory).join(format!("{log}.manifest"));
        RedisFiles { dump: dump.into(), logs: [manifest, log.into()], append_only: Some(append_only) }
    }

    /// Loads the files if the store is new, and otherwise checks that it has their data. An empty node of a cluster never
    /// loads them, because it may be replacing one whose data is newer.
    pub(crate) fn load_or_check(&self, settings: &Settings, is_clustered: bool) -> Result<(), String> {
        let data = &settings.data;
        // With `appendonly no`, only the snapshot counts, as in Redis.
        let is_used = |path: &&Path| *path == self.dump || self.append_only != Some(false);
        let used: Vec<_> = self.present()?.into_iter().filter(is_used).collect();
        let Some(source) = used.first() else { return Ok(()) };

        let failed = |error: &dyn std::fmt::Display| format!("cannot open {}: {error}", data.display());
        if is_clustered || !is_unused(&StdFs, data).map_err(|error| failed(&error))? {
            for path in &used {
                self.check_is_known(data, path)?;
            }
            return Ok(());
        }
        // Without a configuration of Redis, nothing says whether the snapshot or the log is current.
        if let ([one, other, ..], None) = (&used[..], self.append_only) {
            return Err(format!(
                "a new store can load either {} or {}: move the outdated one away",
                one.display(),
                other.display()
            ));
        }

        if let Some(store) = self.other_store_with(source, data) {
            return Err(format!(
                "the store {} already has the data of {}, and may have newer writes. Start the server in the same way as \
                 before; or to load the file again, move that store out of the directory",
                store.display(),
                source.display()
            ));
        }

        let lock = StdFs.create_dir_all(data).and_then(|()| StdFs.lock(&data.join("LOCK")));
        let _lock = lock.map_err(|error| failed(&error))?;

        // All used files are recorded as loaded, because a log supersedes the snapshot. A log that is not used may be
        // newer than the snapshot, and so is not recorded.
        let fingerprints: Result<Vec<_>, _> = used.iter().copied().map(known::fingerprint).collect();
        known::record(data, &fingerprints?)?;

        let format = if *source == self.dump { Format::Rdb } else { Format::Aof };
        // A failure clears the record, so that a store that is created here later is not assumed to have these files.
        load::load(settings, source, format).inspect_err(|_| _ = known::record(data, &[]))
    }

    /// Returns a store other than `data` that has loaded or written `source`. `kvorum` keeps its store beside the files,
    /// and `redis-server` in a subdirectory whose name depends on `dbfilename`.
    fn other_store_with(&self, source: &Path, data: &Path) -> Option<PathBuf> {
        let directory = std::path::absolute(self.dump.with_file_name(".")).ok()?;
        let own_store = std::path::absolute(data).ok()?;

        let entries = std::fs::read_dir(&directory).ok()?.flatten();
        let stores = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("kvorum-data"));
        let mut others =
            stores.map(|entry| entry.path()).chain([directory]).filter(|store| *store != own_store);
        others.find(|store| {
            known::is_known(store, source) == Ok(true)
                && is_unused(&StdFs, store).is_ok_and(|is_unused| !is_unused)
        })
    }

    /// Returns the files that exist, the most preferred first. With a configuration of Redis (`append_only` is set), it
    /// fails if the existence of a file cannot be checked, because the node would otherwise start without that data.
    fn present(&self) -> Result<Vec<&Path>, String> {
        let mut present = Vec::new();
        for path in self.logs.iter().chain([&self.dump]) {
            match path.try_exists() {
                Ok(true) => present.push(path.as_path()),
                Err(error) if self.append_only.is_some() => {
                    return Err(format!("cannot look for {}: {error}", path.display()));
                }
                Ok(false) | Err(_) => {}
            }
        }
        Ok(present)
    }

    /// Logs why an existing store or a node of a cluster does not load the Redis file at `path`. With a configuration of
    /// Redis, it fails instead if the store has neither loaded nor written these contents, because they may be newer than
    /// its data.
    fn check_is_known(&self, data: &Path, path: &Path) -> Result<(), String> {
        let is_known = known::is_known(data, path);
        let name = path.display();

        if is_known == Ok(true) && known::is_newer_than_record(data, path) {
            tracing::warn!(
                event = "redis_data_ignored",
                "{name} is not loaded, because the store {} has loaded or written the same contents before. To go back to them, \
                 move the store out of the directory",
                data.display()
            );
        } else if is_known == Ok(true) {
            tracing::info!("{name} is not kept up to date; SAVE and BGSAVE write a current snapshot");
        } else if self.append_only.is_none() {
            tracing::warn!(
                event = "redis_data_ignored",
                "only a new standalone node loads {name}: move it away, or overwrite current keys with `kvorum import {name}`"
            );
        } else if !is_known? {
            return Err(format!(
                "another program has written {name}, and the store {} has not loaded it. To load the file, move the store \
                 away; to keep the data of the store, move the file away",
                data.display()
            ));
        }
        Ok(())
    }

    /// Returns the writer of the node's RDB snapshots, after removing the temporary copy that a killed process may have
    /// left. `SAVE` replaces the dump file only with a configuration of Redis, or if the store has loaded or written
    /// that file. The store must be open.
    pub(crate) fn snapshots(&self, settings: &Settings) -> Arc<dyn Snapshots> {
        crate::backup::ScratchDir::remove_abandoned(&settings.data);

        let keeps_dump =
            self.append_only.is_some() || known::is_known(&settings.data, &self.dump) == Ok(true);
        let dump = keeps_dump.then(|| std::path::absolute(&self.dump).unwrap_or_else(|_| self.dump.clone()));
        Arc::new(RdbWriter { settings: settings.clone(), dump, turn: Mutex::new(()) })
    }
}
