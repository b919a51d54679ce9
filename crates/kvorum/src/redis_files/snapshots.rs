//! Makes snapshots in the format of Redis: on request, by the rules of `save`, and when the server stops.

use super::kept::{KeptFiles, Targets};
use super::rdb;
use crate::backup::ScratchDir;
use crate::settings::Settings;
use kvorum_engine::fs::{Fs as _, StdFs};
use kvorum_node::{DataSnapshot, Node};
use kvorum_server::{LiveSettings, SaveAtStop, SaveRules, Snapshots};
use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The memory for reading the copy of a cluster, unless its values need more. It comes on top of the node's budget.
const MEMORY_BYTES: u64 = 64 << 20;

/// While clients write, a snapshot leaves them as much of the disk as it takes itself, up to this.
const SPARED_BYTES_MAX: u64 = 1 << 30;

pub(crate) struct Snapshotter {
    settings: Settings,
    live: LiveSettings,
    files: Option<KeptFiles>,
    /// Snapshots take turns under this lock.
    shutdown: Mutex<Option<Shutdown>>,
    /// Cancels other snapshots, so that they do not delay the last one.
    is_stopping: AtomicBool,
}

/// What a `SHUTDOWN` has done.
#[derive(Clone, Copy)]
struct Shutdown {
    choice: SaveAtStop,
    /// The sequence of the store in the files that it has written.
    sequence: Option<u64>,
}

impl Snapshotter {
    pub(super) fn new(settings: &Settings, live: LiveSettings, files: Option<KeptFiles>) -> Snapshotter {
        let settings = settings.clone();
        Snapshotter { settings, live, files, shutdown: Mutex::default(), is_stopping: AtomicBool::default() }
    }

    /// Returns the rules for [`Snapshotter::save_by_rules`], or `None` if the node keeps no files. Append-only files are
    /// kept recent even without `save`, because backup jobs copy them.
    pub(super) fn rules(&self) -> Option<SaveRules> {
        let live = self.live.now();
        let rules = live.save_rules.clone()?;
        Some(if rules.is_empty() && live.append_only == Some(true) { SaveRules::of_redis() } else { rules })
    }

    /// Prepares the files for the present value of `appendonly`, so that a kill leaves no log that passes for current.
    pub(super) fn follow_append_only(&self) -> Result<(), String> {
        let Some(files) = &self.files else { return Ok(()) };
        let _turn = self.take_turn();
        if self.live.now().append_only == Some(true) { files.start_log() } else { Ok(()) }
    }

    /// Replaces the files while the node serves. If that fails, `dump.rdb` loses its name.
    pub(super) fn save_by_rules(&self, node: &Node) -> Result<(), String> {
        let Some(files) = &self.files else { return Ok(()) };
        let _turn = self.take_turn();
        let targets = self.targets(SaveAtStop::ByRules, false);

        let saved = self.replace_while_serving(files, node, targets);
        if self.is_stopping() { saved } else { saved.inspect_err(|_| files.give_up(targets)) }
    }

    /// Writes the files for the last time, after the server has stopped. `choice` applies unless that was for a
    /// `SHUTDOWN`.
    pub(crate) fn save_at_stop(&self, node: &Node, choice: SaveAtStop) -> Result<(), String> {
        let Some(files) = &self.files else { return Ok(()) };
        self.cancel_others();
        let shutdown = self.take_turn();
        let Shutdown { choice, sequence } = shutdown.unwrap_or(Shutdown { choice, sequence: None });

        let targets = self.targets(choice, true);
        let saved = finish(files, node, targets, sequence).inspect_err(|_| files.give_up(targets));
        saved.map(drop).map_err(|why| format!("the files of Redis lack the latest writes: {why}"))
    }

    pub(super) fn cancel_others(&self) {
        self.is_stopping.store(true, Relaxed);
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Relaxed)
    }

    fn take_turn(&self) -> MutexGuard<'_, Option<Shutdown>> {
        self.shutdown.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn targets(&self, choice: SaveAtStop, is_final: bool) -> Targets {
        let live = self.live.now();
        let is_append_only = live.append_only == Some(true);
        let has_rules = live.save_rules.as_ref().is_some_and(|rules| !rules.is_empty());

        let dump = match choice {
            SaveAtStop::Always => true,
            // Without rules and a log, Redis would load what an earlier `SAVE` has left.
            SaveAtStop::ByRules => {
                has_rules || !is_append_only && self.files.as_ref().is_some_and(KeptFiles::has_dump)
            }
            SaveAtStop::Never => false,
        };
        // The configuration of the next server may still ask for a log that has been switched off.
        let log = is_append_only || is_final && dump && self.files.as_ref().is_some_and(KeptFiles::keeps_log);
        Targets { dump, log, is_final }
    }

    fn replace_while_serving(&self, files: &KeptFiles, node: &Node, targets: Targets) -> Result<(), String> {
        let data = data_of(node)?;
        files.replace(targets, |file, for_valkey| self.write_while_serving(&data, file, for_valkey))
    }

    /// Writes a snapshot, unless the server stops or the disk runs short meanwhile.
    fn write_while_serving(&self, data: &DataSnapshot, file: &File, for_valkey: bool) -> Result<(), String> {
        let check = || {
            if self.is_stopping() {
                return Err("the server is stopping".to_owned());
            }

            let written_bytes = file.metadata().map_err(|error| error.to_string())?.len();
            let free_bytes = StdFs.free_bytes(&self.settings.data).map_err(|error| error.to_string())?;
            if free_bytes < written_bytes.min(SPARED_BYTES_MAX) {
                return Err("the snapshot would fill the disk".to_owned());
            }
            Ok(())
        };

        check()?;
        rdb::write(data, file, for_valkey, &check)
    }

    /// Returns a snapshot of a standalone node, in a file without a name.
    fn create_of(&self, data: &DataSnapshot) -> Result<File, String> {
        let file = tempfile::tempfile_in(&self.settings.data).map_err(|error| error.to_string())?;
        let for_valkey = false;
        self.write_while_serving(data, &file, for_valkey).map(|()| file)
    }
}

impl Snapshots for Snapshotter {
    /// The data of a cluster is read from a restored backup. That is tried with little memory first, and with the node's
    /// own limits if it fails, as it can for large values.
    fn create(&self, node: &Node) -> Result<File, String> {
        let _turn = self.take_turn();
        if let Some(data) = node.snapshot_data().map_err(|error| error.to_string())? {
            return self.create_of(&data);
        }

        let copy = ScratchDir::with_copy_of(node)?;
        let create = |settings| copy.serve(settings, |copy, _| self.create_of(&data_of(copy)?));
        let memory = Some(MEMORY_BYTES.min(self.settings.memory_bytes()));
        let small = Settings { memory, max_value_bytes: None, ..self.settings.clone() };
        create(&small).or_else(|_| create(&self.settings))
    }

    fn dump_path(&self) -> Option<&Path> {
        self.files.as_ref().map(KeptFiles::dump)
    }

    fn save(&self, node: &Node) -> Result<(), String> {
        let Some(files) = &self.files else { return Ok(()) };
        let _turn = self.take_turn();
        self.replace_while_serving(files, node, self.targets(SaveAtStop::Always, false))
    }

    fn save_for_shutdown(&self, node: &Node, choice: SaveAtStop) -> Result<(), String> {
        let Some(files) = &self.files else { return Ok(()) };
        self.cancel_others();
        let mut shutdown = self.take_turn();

        let saved = finish(files, node, self.targets(choice, true), None);
        // The server goes on after a failure, unless the client has asked for no snapshot.
        let stops = saved.is_ok() || choice == SaveAtStop::Never;
        *shutdown = stops.then(|| Shutdown { choice, sequence: saved.clone().ok() });
        self.is_stopping.store(stops, Relaxed);
        saved.map(drop)
    }
}

/// Gives the files all data, unless they were written at the store's present `sequence`. Returns that sequence.
fn finish(files: &KeptFiles, node: &Node, targets: Targets, sequence: Option<u64>) -> Result<u64, String> {
    let data = data_of(node)?;
    if sequence != Some(data.sequence()) {
        files.replace(targets, |file, for_valkey| rdb::write(&data, file, for_valkey, &|| Ok(())))?;
    }
    Ok(data.sequence())
}

fn data_of(node: &Node) -> Result<DataSnapshot, String> {
    let data = node.snapshot_data().map_err(|error| error.to_string())?;
    data.ok_or_else(|| "the node has joined a cluster".to_owned())
}
