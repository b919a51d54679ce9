//! The durable record of an import: its position, its counts and its rejected records.

use super::options::{ImportOptions, Source};
use crate::error::{Context as _, Result, fail, printable};
use crate::remote::bookmark::Bookmark;
use crate::remote::own_keys::POSITION_PREFIX;
use crate::remote::scan::ScanPosition;
use crate::report::Counts;
use crate::state::{StateFile, open_at, with_suffix};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// The input, the target and the options, which must not change between runs.
    identity: String,
    /// The target's key with the number of the last executed command, and a value that it has reached.
    pub(super) position_key: String,
    pub(super) committed: u64,
    /// All records that are counted as read are complete.
    pub(super) counts: Counts,
    pub(super) scan: Option<ScanPosition>,
    /// The namespaces in which this import holds expiry.
    pub(super) held: BTreeSet<String>,
    rejected_bytes: u64,
    pub(super) first_rejected: Option<String>,
    /// Release 0.3.0 wrote no bookmark, so its states get one that is in no namespace.
    #[serde(default)]
    pub(super) bookmark: Bookmark,
    /// Whether all records are written, and the import may have begun to delete its own keys.
    #[serde(default)]
    pub(super) is_complete: bool,
}

impl Checkpoint {
    fn new(identity: String) -> Checkpoint {
        let position_key = format!("{POSITION_PREFIX}{:016x}", fastrand::u64(..));
        Checkpoint { identity, position_key, ..Checkpoint::default() }
    }
}

pub(super) struct Ledger {
    pub(super) file: StateFile,
    pub(super) state: Checkpoint,
    /// The state of an earlier run that is not continued, until its keys have been deleted from the target.
    pub(super) discarded: Option<Checkpoint>,
    pub(super) rejected_path: PathBuf,
    rejected: Option<BufWriter<File>>,
}

impl Ledger {
    /// Locks the import's state file, which is beside the source or in the work directory, and loads the position of an
    /// interrupted run unless `options.restart` is set. Fails if that run had other options or another `identity`, which
    /// describes the content of the source, and the target.
    pub(super) fn open(source: &Source, identity: &str, options: &ImportOptions) -> Result<Ledger> {
        let mut base = match source {
            Source::Path(path) if (path.is_file() || path.is_dir()) && !path.starts_with("/dev") => {
                path.clone()
            }
            Source::Server(_) => "server".into(),
            _ => "stdin".into(),
        };
        if let Some(directory) = &options.work_dir {
            base = directory.join(base.file_name().map_or(Path::new("input"), Path::new));
        }

        let file = StateFile::lock(with_suffix(&base, ".kvorum-import"))
            .context("cannot save the position (see --work-dir)")?;

        // With `--restart`, the old state is loaded only to delete that run's keys from the target, so it may be damaged.
        let (saved, discarded) = if options.restart {
            (None, file.load().unwrap_or(None))
        } else {
            (file.load::<Checkpoint>()?, None)
        };

        let identity = format!("{identity} {:?}", (&options.from, &options.into, &options.table));
        let state = match saved {
            Some(state) if state.identity == identity => state,
            Some(_) => fail!(
                "{} belongs to an interrupted import with another input, target or options: pass --restart to discard it",
                file.path.display()
            ),
            None => Checkpoint::new(identity),
        };

        Ok(Ledger { file, state, discarded, rejected_path: with_suffix(&base, ".rejected"), rejected: None })
    }

    /// Discards the position, so that the import begins again.
    pub(super) fn reset(&mut self) {
        let state = Checkpoint::new(self.state.identity.clone());
        self.discarded = Some(std::mem::replace(&mut self.state, state));
    }

    /// Appends a line to the file of rejected records. On first use, that file is cut back to its length at the last
    /// saved position, because a resumed run rejects the later records again.
    pub(super) fn list_rejected(&mut self, description: &str) -> Result<()> {
        let file = match &mut self.rejected {
            Some(file) => file,
            none => none.insert(BufWriter::new(open_at(&self.rejected_path, self.state.rejected_bytes)?)),
        };

        self.state.first_rejected.get_or_insert_with(|| printable(description.as_bytes()));
        self.state.rejected_bytes += description.len() as u64 + 1;
        writeln!(file, "{description}").context(self.rejected_path.display())
    }

    /// Durably saves the position, after the file of rejected records, whose length it includes. Fails unless every
    /// record that was read has an outcome.
    pub(super) fn save(&mut self) -> Result<()> {
        if !self.state.counts.is_balanced() {
            fail!("some records are not accounted for: {}", self.state.counts);
        }

        if let Some(file) = &mut self.rejected {
            file.flush().and_then(|()| file.get_ref().sync_data()).context(self.rejected_path.display())?;
        }
        self.file.save(&self.state)
    }
}
