//! Decides at the start whether the data comes from the store or from the files of Redis.

use super::append_only::AppendOnlyFiles;
use super::{RedisFiles, STORE_PREFIX, append_only, in_use, known, load, outdated};
use crate::settings::Settings;
use kvorum_engine::fs::{Fs as _, StdFs};
use kvorum_node::backup::is_unused;
use kvorum_transfer::Format;
use std::path::{Path, PathBuf};

impl RedisFiles {
    /// Loads the files if the store is new or they have replaced its data, and otherwise checks that it has their data.
    /// An empty node of a cluster never loads them, because it may be replacing one whose data is newer.
    pub(crate) fn load_or_check(&self, settings: &Settings, is_clustered: bool) -> Result<(), String> {
        let data = &settings.data;
        // With `appendonly no`, only the snapshot counts, as in Redis.
        let is_used = |path: &&Path| *path == self.dump || self.is_append_only() != Some(false);
        let used: Vec<_> = self.present()?.into_iter().filter(is_used).collect();
        if used.is_empty() && !outdated::path_of(&self.dump).exists() {
            return Ok(());
        }

        let is_new =
            is_unused(&StdFs, data).map_err(|error| format!("cannot open {}: {error}", data.display()))?;
        if is_new && !is_clustered {
            return self.load_new_store(settings, &used);
        }

        if let Some(path) = used.first().filter(|_| is_new) {
            return Err(format!(
                "a new node of a cluster cannot load {}. To begin with its data, start this node once without --peer, --peers \
                 and --join; otherwise move it away",
                path.display()
            ));
        }

        // A node that has never had files of Redis is not concerned with them.
        if is_clustered || self.server.is_none() && known::recorded(data)?.is_empty() {
            for path in used.iter().filter(|path| known::is_known(data, path) != Ok(true)) {
                let name = path.display();
                tracing::warn!(
                    event = "redis_data_ignored",
                    "only a new standalone node loads {name}: move it away, or overwrite current keys with `kvorum import {name}`"
                );
            }
            return Ok(());
        }
        self.reconcile(settings, &used)
    }

    /// Creates the store from the first of the `used` files. Without any, there is an outdated snapshot.
    fn load_new_store(&self, settings: &Settings, used: &[&Path]) -> Result<(), String> {
        let Some(source) = used.first() else {
            // An empty start must not be taken for the data of an earlier store.
            return Err(format!(
                "{} is an old snapshot of a store that is not here. To load it, rename it to {}; to start empty, move it away",
                outdated::path_of(&self.dump).display(),
                self.dump.display()
            ));
        };

        // Without a configuration of Redis, nothing says whether the snapshot or the log is current.
        if let ([one, other, ..], None) = (used, &self.server) {
            return Err(format!(
                "a new store can load either {} or {}: move the outdated one away",
                one.display(),
                other.display()
            ));
        }

        if let Some(store) = self.other_store_with(source, &settings.data) {
            return Err(format!(
                "the store {} already has the data of {}, and may have newer writes. Start the server in the same way as \
                 before; to run a second server, give it files of other names; or to load the file again, move that store out of \
                 the directory",
                store.display(),
                source.display()
            ));
        }
        self.load(settings, used)
    }

    /// Creates the store `settings.data` from the first of the `used` files.
    fn load(&self, settings: &Settings, used: &[&Path]) -> Result<(), String> {
        let data = &settings.data;
        let source = used[0];
        if source == self.manifest && append_only::is_behind(source) {
            return Err(format!(
                "{} lacks the latest writes of the store that was using it. To load its last snapshot, delete its last line; \
                 to do without it, move its directory away",
                source.display()
            ));
        }

        let lock = StdFs.create_dir_all(data).and_then(|()| StdFs.lock(&data.join("LOCK")));
        let _lock = lock.map_err(|error| format!("cannot open {}: {error}", data.display()))?;

        // All used files are recorded as loaded, because a log supersedes the snapshot. A log that is not used may be
        // newer than the snapshot, and so is not recorded.
        known::record(data, used)?;

        let format = if source == self.dump { Format::Rdb } else { Format::Aof };
        // A failure clears the record, so that a store that is created here later is not assumed to have these files.
        let loaded = self.check_not_written(data, source).and_then(|()| load::load(settings, source, format));
        loaded.inspect_err(|_| _ = known::record(data, &[]))
    }

    /// Fails if a running Redis appends to `source`, or to a part of it if it is a manifest.
    fn check_not_written(&self, data: &Path, source: &Path) -> Result<(), String> {
        let idle = data.join(known::RECORD);
        if source != self.manifest {
            return in_use::check_not_written(source, &idle);
        }

        let log = AppendOnlyFiles { data: data.to_owned(), manifest: self.manifest.clone() };
        let parts = log.parts().map_err(|error| format!("cannot read {}: {error}", source.display()))?;
        parts.iter().try_for_each(|(_, part)| in_use::check_not_written(part, &idle))
    }

    /// Handles the `used` files beside an existing store. If the one that Redis would load has been replaced since it got
    /// all data of the store, then it is loaded. If another is new to the store, or the store has writes that no file had,
    /// only the operator knows which data is wanted.
    fn reconcile(&self, settings: &Settings, used: &[&Path]) -> Result<(), String> {
        let data = &settings.data;
        let Some((source, others)) = used.split_first() else { return Ok(()) };

        let is_mixed = known::has_older_copy_on_top(data)?;
        match known::saved_fingerprint(data, source)? {
            Some(saved) if saved == known::fingerprint(source)? && !is_mixed => {}
            Some(_) if self.server.is_some() => return self.replace_store(settings, used),
            _ if is_mixed => {
                return Err(self.ambiguity(data, source, "an older copy has been put over the store and"));
            }
            _ if !known::is_known(data, source)? => {
                return Err(self.ambiguity(data, source, "another program has written"));
            }
            _ if known::is_newer_than_record(data, source) => {
                return Err(self.ambiguity(data, source, "someone has put back or copied"));
            }
            // A copy that is put back with its time cannot be told from the file that the store has left.
            _ if *source == self.dump => tracing::warn!(
                event = "redis_data_ignored",
                "the data comes from the store {}, which may have later writes than {}. To go back to that file, {}",
                data.display(),
                source.display(),
                self.way_to_load(source)
            ),
            _ => {}
        }

        for path in others {
            if !known::is_known(data, path)? {
                return Err(self.ambiguity(data, path, "another program has written"));
            }
        }
        Ok(())
    }

    /// Returns what an operator must do so that the next start loads `file`.
    fn way_to_load(&self, file: &Path) -> &'static str {
        match self.server {
            Some(_) if file == self.dump && self.is_append_only() == Some(true) => {
                "move the store and the append-only files out of the directory"
            }
            Some(_) => "move the store out of the directory",
            None => "start with a data directory that has nothing else",
        }
    }

    fn ambiguity(&self, data: &Path, file: &Path, cause: &str) -> String {
        let load = self.way_to_load(file);
        format!(
            "{cause} {}, and the store {} may have other data. To load the file, {load}; to keep the data of the store, move \
             the file away",
            file.display(),
            data.display()
        )
    }

    /// Loads the `used` files into a new store, which takes the place of the existing one only when it is complete. After
    /// a crash at any step, the next start loads the files again.
    fn replace_store(&self, settings: &Settings, used: &[&Path]) -> Result<(), String> {
        let data = &settings.data;
        let failed = |error: std::io::Error| format!("cannot replace {}: {error}", data.display());
        let _lock = StdFs.lock(&data.join("LOCK")).map_err(failed)?;

        let new = load::place_beside(data);
        load::remove_abandoned(data)?;
        let loaded = self.load(&Settings { data: new.clone(), ..settings.clone() }, used);
        loaded.inspect_err(|_| _ = load::remove_abandoned(data))?;

        let name = data.file_name().unwrap_or_default().display();
        let places = (1..u32::MAX).map(|number| data.with_file_name(format!("replaced-{name}-{number}")));
        let aside = places.into_iter().find(|place| !place.exists()).unwrap_or_default();
        for (from, to) in [(data, &aside), (&new, data)] {
            StdFs
                .rename(from, to)
                .and_then(|()| StdFs.sync_dir(&data.with_file_name(".")))
                .map_err(failed)?;
        }

        tracing::warn!(
            event = "store_replaced_by_file",
            "{} has changed since the server stopped, and was loaded. The former store is now {}, and may be deleted",
            used[0].display(),
            aside.display()
        );
        Ok(())
    }

    /// Returns a store other than `data` that has loaded or written `source`. `kvorum` keeps its store beside the files,
    /// and `redis-server` in a subdirectory whose name depends on `dbfilename`.
    fn other_store_with(&self, source: &Path, data: &Path) -> Option<PathBuf> {
        let directory = std::path::absolute(self.dump.with_file_name(".")).ok()?;
        let own_store = std::path::absolute(data).ok()?;

        let entries = std::fs::read_dir(&directory).ok()?.flatten();
        let stores = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(STORE_PREFIX));
        let mut others =
            stores.map(|entry| entry.path()).chain([directory]).filter(|store| *store != own_store);
        others.find(|store| {
            known::is_known(store, source) == Ok(true)
                && is_unused(&StdFs, store).is_ok_and(|is_unused| !is_unused)
        })
    }
}
