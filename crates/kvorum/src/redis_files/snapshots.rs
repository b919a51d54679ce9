//! Makes snapshots in the format of Redis. They are exported from a restored backup, and so show a single moment.

use super::known;
use crate::backup::ScratchDir;
use crate::settings::Settings;
use kvorum_engine::fs::{Fs as _, StdFs};
use kvorum_node::Node;
use kvorum_server::Snapshots;
use kvorum_transfer::{ExportOptions, Silent};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The memory for reading the copy, unless its values need more. It comes on top of the node's budget.
const MEMORY_BYTES: u64 = 64 << 20;

pub(super) struct RdbWriter {
    pub(super) settings: Settings,
    /// The absolute path of `dump.rdb`.
    pub(super) dump: Option<PathBuf>,
    /// Snapshots take turns, because there is one place for the temporary copy.
    pub(super) turn: Mutex<()>,
}

impl Snapshots for RdbWriter {
    /// Exports a temporary copy of the node's data in the RDB format. It tries with little memory first, and with the
    /// node's own limits if that fails, as it can for large values.
    fn create(&self, node: &Node) -> Result<File, String> {
        let _turn = self.turn.lock().unwrap_or_else(PoisonError::into_inner);
        let copy = ScratchDir::with_copy_of(node)?;
        let memory = Some(MEMORY_BYTES.min(self.settings.memory_bytes()));
        let small = Settings { memory, max_value_bytes: None, ..self.settings.clone() };
        export(&copy, &small).or_else(|_| export(&copy, &self.settings))
    }

    fn dump_path(&self) -> Option<&Path> {
        self.dump.as_deref()
    }

    fn save(&self, node: &Node) -> Result<(), String> {
        let Some(dump) = &self.dump else { return Ok(()) };
        let snapshot = self.create(node)?;

        let partial = dump.with_added_extension("partial");
        let saved = replace(&self.settings.data, dump, &partial, snapshot);
        saved.inspect_err(|_| _ = fs::remove_file(&partial))
    }
}

/// Exports the store in `copy` in the RDB format, and fails if a key is left out. Returns an open file, which remains
/// readable when `copy` is removed.
fn export(copy: &ScratchDir, settings: &Settings) -> Result<File, String> {
    let path = copy.store().join("snapshot.rdb");
    let options = ExportOptions {
        file: Some(path.clone()),
        overwrite: true,
        restart: true,
        ..ExportOptions::default()
    };

    let counts = copy.serve(settings, |_, endpoint| {
        kvorum_transfer::export(endpoint, &options, &Silent)
            .map_err(|error| format!("kvorum export has failed: {error}"))
    })?;
    if counts.rejected > 0 {
        return Err(format!("{} keys cannot be exported; `kvorum export` names them", counts.rejected));
    }
    File::open(path).map_err(|error| error.to_string())
}

/// Atomically replaces `dump` with `snapshot` by way of the file `partial`, and records in `data` that this store has
/// written it. Refuses to replace a file that another program has written.
fn replace(data: &Path, dump: &Path, partial: &Path, snapshot: File) -> Result<(), String> {
    let failed = |error: io::Error| format!("cannot write {}: {error}", dump.display());
    let mut fingerprints = known::recorded(data)?;
    let former = if dump.exists() { Some(known::fingerprint(dump)?) } else { None };
    if former.as_ref().is_some_and(|former| !fingerprints.contains(former)) {
        return Err(format!("another program has written {}: move it away first", dump.display()));
    }

    // After a crash at any step, the file in place is a known one.
    write_with_permissions_of(dump, partial, snapshot).map_err(failed)?;
    fingerprints.push(known::fingerprint(partial)?);
    known::record(data, &fingerprints)?;
    StdFs.rename(partial, dump).map_err(failed)?;
    StdFs.sync_dir(&dump.with_file_name(".")).map_err(failed)?;

    // Only one entry for the replaced file is removed, because the new file may have the same fingerprint.
    if let Some(index) = fingerprints.iter().position(|known| Some(known) == former.as_ref()) {
        fingerprints.remove(index);
    }
    known::record(data, &fingerprints)
}

/// Writes `contents` to `path`, with the permissions of `model` if that exists.
fn write_with_permissions_of(model: &Path, path: &Path, mut contents: File) -> io::Result<()> {
    let mut file = File::create(path)?;
    if let Ok(metadata) = model.metadata() {
        file.set_permissions(metadata.permissions())?;
    }
    io::copy(&mut contents, &mut file)?;
    file.sync_all()
}
