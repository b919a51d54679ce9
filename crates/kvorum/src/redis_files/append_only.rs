//! The append-only files of Redis 7 and later. The store is the log, so these have only a base, which is a snapshot.

use super::partial::PartialFile;
use super::{known, outdated};
use kvorum_engine::fs::{Fs as _, StdFs};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek as _, Write as _};
use std::path::{Path, PathBuf};

/// The last line of the manifest while the store may have newer writes. Redis prints it as invalid, and does not start.
const BEHIND: &str =
    "Kvorum has newer writes: start and stop it to add them here, or delete this line to do without them\n";

/// Returns whether Kvorum was using the log with this manifest, and has not completed it since.
pub(super) fn is_behind(manifest: &Path) -> bool {
    fs::read_to_string(manifest).is_ok_and(|text| text.ends_with(BEHIND))
}

/// The log that the store in `data` keeps.
pub(super) struct AppendOnlyFiles {
    pub(super) data: PathBuf,
    pub(super) manifest: PathBuf,
}

impl AppendOnlyFiles {
    /// Keeps Redis from loading the log, which must precede the store's next write. A missing log gets a manifest too,
    /// because Redis would start empty without one.
    pub(super) fn mark_behind(&self) -> Result<(), String> {
        let directory = self.directory();
        let created = StdFs.create_dir_all(directory).and_then(|()| StdFs.sync_dir(&directory.join("..")));
        created.map_err(|error| self.failed(&error))?;

        let mut text = match fs::read_to_string(&self.manifest) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            text => text.map_err(|error| self.failed(&error))?,
        };
        if text.ends_with(BEHIND) {
            return Ok(());
        }

        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        self.write_manifest((text + BEHIND).as_bytes())
    }

    /// Makes `snapshot` the only part of the log, as a rewrite in Redis does. Unless it `is_final`, the log remains
    /// marked.
    pub(super) fn replace(&self, mut snapshot: &File, is_final: bool) -> Result<(), String> {
        let former = self.parts().map_err(|error| self.failed(&error))?;
        let number = former.iter().map(|(number, _)| number.saturating_add(1)).max().unwrap_or(1);
        let name = format!("{}.{number}.base.rdb", self.name());

        // With a link in place of this copy, overwriting `dump.rdb` would change the log too.
        let base = PartialFile::create(&self.partial_path(), &self.manifest)?;
        let copied = snapshot.rewind().and_then(|()| io::copy(&mut snapshot, &mut &base.file));
        copied.map_err(|error| self.failed(&error))?;
        base.install(&self.data, &self.manifest, &self.manifest.with_file_name(&name))?;

        let mut text = b"file ".to_vec();
        kvorum_transfer::words::quote(name.as_bytes(), &mut text);
        text.extend(format!(" seq {number} type b\n{}", if is_final { "" } else { BEHIND }).bytes());
        self.write_manifest(&text)?;

        let obsolete = former.into_iter().map(|(_, path)| path).chain([outdated::path_of(&self.manifest)]);
        for path in obsolete.filter(|path| path.exists()) {
            known::change(&self.data, &self.manifest, &path, None)?;
        }
        Ok(())
    }

    /// Returns the paths and numbers of the parts, including those that a crash has left unlisted.
    pub(super) fn parts(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let name = self.name();
        let mut parts = Vec::new();
        for entry in fs::read_dir(self.directory())? {
            let entry = entry?;
            let entry_name = entry.file_name();
            let number = entry_name.to_string_lossy().strip_prefix(&name).and_then(number_of_part);
            parts.extend(number.map(|number| (number, entry.path())));
        }
        Ok(parts)
    }

    /// Returns the place of a file that is being written. Its name must not begin like those of the parts.
    pub(super) fn partial_path(&self) -> PathBuf {
        self.manifest.with_file_name(format!(".{}.partial", self.name()))
    }

    fn write_manifest(&self, text: &[u8]) -> Result<(), String> {
        let manifest = PartialFile::create(&self.partial_path(), &self.manifest)?;
        (&manifest.file).write_all(text).map_err(|error| self.failed(&error))?;
        manifest.install(&self.data, &self.manifest, &self.manifest)
    }

    fn directory(&self) -> &Path {
        self.manifest.parent().unwrap_or(Path::new("."))
    }

    /// Returns the directive `appendfilename`.
    fn name(&self) -> String {
        self.manifest.file_stem().unwrap_or_default().to_string_lossy().into_owned()
    }

    fn failed(&self, error: &io::Error) -> String {
        format!("cannot write in {}: {error}", self.directory().display())
    }
}

/// Returns the number of the part whose name ends so after `appendfilename`. A base from before Redis 7 has no ending.
fn number_of_part(ending: &str) -> Option<u64> {
    if ending.is_empty() {
        return Some(1);
    }

    let (number, kind) = ending.strip_prefix('.')?.split_once('.')?;
    number.parse().ok().filter(|_| matches!(kind, "base.rdb" | "base.aof" | "incr.aof"))
}
