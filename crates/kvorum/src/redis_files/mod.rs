//! The snapshot and the append-only files of Redis beside a store. A new store loads them, and then keeps them so that
//! Redis can take its place again. A file that is not kept loses its name.

mod append_only;
mod in_use;
mod kept;
mod known;
mod load;
mod outdated;
mod partial;
mod rdb;
mod schedule;
mod snapshots;
mod start;

pub(crate) use schedule::SaveSchedule;
pub(crate) use snapshots::Snapshotter;

use crate::settings::Settings;
use kept::KeptFiles;
use kvorum_node::Node;
use kvorum_server::{LiveSettings, SaveRules};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const DUMP: &str = "dump.rdb";

/// The start of the names of the stores of `redis-server`.
const STORE_PREFIX: &str = "kvorum-data";

/// The places of these files.
#[derive(Debug, Clone)]
pub(crate) struct RedisFiles {
    dump: PathBuf,
    /// The manifest of the append-only files of Redis 7 and later.
    manifest: PathBuf,
    /// The append-only file of earlier releases.
    single_log: PathBuf,
    /// `None` if the node does not run with a configuration of Redis.
    server: Option<Persistence>,
    /// Whether the program has the name of Valkey's server.
    pub(crate) is_in_place_of_valkey: bool,
}

/// The directives that say which files Redis writes.
#[derive(Debug, Clone)]
pub(crate) struct Persistence {
    pub(crate) is_append_only: bool,
    pub(crate) save_rules: SaveRules,
}

impl RedisFiles {
    /// Returns the usual names, in the data directory of a node.
    pub(crate) fn in_directory(data: &Path) -> RedisFiles {
        RedisFiles {
            dump: data.join(DUMP),
            manifest: data.join("appendonlydir/appendonly.aof.manifest"),
            single_log: data.join("appendonly.aof"),
            server: None,
            is_in_place_of_valkey: false,
        }
    }

    /// Returns these names, in the working directory.
    pub(crate) fn of_redis_server(
        dump: &str,
        log_directory: &str,
        log: &str,
        persistence: Persistence,
    ) -> RedisFiles {
        let manifest = Path::new(log_directory).join(format!("{log}.manifest"));
        RedisFiles {
            dump: dump.into(),
            manifest,
            single_log: log.into(),
            server: Some(persistence),
            is_in_place_of_valkey: false,
        }
    }

    /// Returns the store of `redis-server`. Redis servers can share a directory if their `dbfilename` differs, so each
    /// name has its own.
    pub(crate) fn store(&self) -> PathBuf {
        if self.dump == Path::new(DUMP) {
            STORE_PREFIX.into()
        } else {
            format!("{STORE_PREFIX}-{}", self.dump.display()).into()
        }
    }

    /// Returns the files of the `redis-server` whose store is `data`, as far as the name of that tells.
    fn around_store(data: &Path) -> Option<RedisFiles> {
        let store = data.canonicalize().ok()?;
        let ending = store.file_name()?.to_str()?.strip_prefix(STORE_PREFIX)?;
        let dump = store.with_file_name(ending.strip_prefix('-').unwrap_or(DUMP));
        Some(RedisFiles { dump, ..RedisFiles::in_directory(store.parent()?) })
    }

    /// Returns the directive `appendonly`, if the node runs with a configuration of Redis.
    fn is_append_only(&self) -> Option<bool> {
        self.server.as_ref().map(|server| server.is_append_only)
    }

    /// Returns the files that exist, the most preferred first. With a configuration of Redis, it fails if the existence of
    /// a file cannot be checked, because the node would otherwise start without that data.
    fn present(&self) -> Result<Vec<&Path>, String> {
        let mut present = Vec::new();
        for path in [&self.manifest, &self.single_log, &self.dump] {
            match path.try_exists() {
                Ok(true) => present.push(path.as_path()),
                Err(error) if self.server.is_some() => {
                    return Err(format!("cannot look for {}: {error}", path.display()));
                }
                Ok(false) | Err(_) => {}
            }
        }
        Ok(present)
    }

    /// Returns the maker of the node's snapshots, and gives `live` the directives `save` and `appendonly`. The store must be open, and no
    /// client may have written to it yet.
    pub(crate) fn keep(
        &self,
        settings: &Settings,
        node: &Node,
        live: LiveSettings,
    ) -> Result<Arc<Snapshotter>, String> {
        let data = &settings.data;
        crate::backup::ScratchDir::remove_abandoned(data);
        // A large value passes through a temporary file, and the system's directory for those may be in memory.
        _ = tempfile::env::override_temp_dir(data);

        if self.server.is_some() {
            load::remove_abandoned(data)?;
        }

        let is_temporary = live.now().is_store_temporary;
        let (files, persistence) = self.take_over(data, node.is_clustered(), is_temporary)?.unzip();
        let Ok(()) = live.change(|server| {
            server.append_only =
                persistence.as_ref().filter(|_| !is_temporary).map(|kept| kept.is_append_only);
            server.save_rules = persistence.map(|kept| kept.save_rules);
            Ok::<_, Infallible>(())
        });
        Ok(Arc::new(Snapshotter::new(settings, live, files)))
    }

    /// Returns the files that the node keeps and when it writes them, and sets aside the others that its store has loaded or written. Without a
    /// configuration of Redis, it keeps files only if it finds such ones, and not in a cluster.
    fn take_over(
        &self,
        data: &Path,
        is_clustered: bool,
        is_temporary: bool,
    ) -> Result<Option<(KeptFiles, Persistence)>, String> {
        if self.server.is_none() && known::recorded(data)?.is_empty() {
            return Ok(None);
        }

        if let Some(former) = RedisFiles::around_store(data).filter(|_| self.server.is_none()) {
            for path in former.present()? {
                outdated::set_aside(data, path)?;
            }
        }

        let mut known = self.present()?;
        known.retain(|path| known::is_known(data, path) == Ok(true));
        // A file that the store once knew must count as new if it is put back.
        known::revoke_saved(data)?;
        known::record(data, &known)?;

        let keeps_files = !is_clustered && (self.server.is_some() || !known.is_empty());
        let has_log = known.iter().any(|path| *path != self.dump);
        let as_found = || Persistence { is_append_only: has_log, save_rules: SaveRules::of_redis() };
        let persistence = self.server.clone().unwrap_or_else(as_found);

        let keeps_log = keeps_files && persistence.is_append_only;
        // Beside a log, the snapshot is not what Redis would load.
        let keeps_dump = keeps_files && (keeps_log || is_temporary || !persistence.save_rules.is_empty());
        let files = keeps_files.then(|| KeptFiles::open(data, self, keeps_log, is_temporary)).transpose()?;

        for (path, is_kept) in
            [(&self.dump, keeps_dump), (&self.manifest, keeps_log), (&self.single_log, false)]
        {
            if !is_kept && known.contains(&path.as_path()) {
                outdated::set_aside(data, path)?;
            }
        }
        Ok(files.map(|files| (files, persistence)))
    }
}
