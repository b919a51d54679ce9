//! The durable record of an import: its position, its counts and its rejected records.

use super::options::{ImportOptions, Source};
use crate::error::{Context as _, Result, fail};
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
}

pub(super) struct Ledger {
    pub(super) file: StateFile,
    pub(super) state: Checkpoint,
    pub(super) rejected_path: PathBuf,
    rejected: Option<BufWriter<File>>,
}

impl Ledger {
    /// `identity` describes the content of the source, and the target.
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
        if options.restart {
            file.remove()?;
        }
        let identity = format!("{identity} {:?}", (&options.from, &options.into, &options.table));
        let state = match file.load::<Checkpoint>()? {
            Some(state) if state.identity == identity => state,
            Some(_) => fail!(
                "{} belongs to an interrupted import with another input, target or options: pass --restart to discard it",
                file.path.display()
            ),
            None => Checkpoint {
                identity,
                position_key: format!("kvorum-import:position:{:016x}", fastrand::u64(..)),
                ..Checkpoint::default()
            },
        };
        Ok(Ledger { file, state, rejected_path: with_suffix(&base, ".rejected"), rejected: None })
    }

    pub(super) fn list_rejected(&mut self, description: &str) -> Result<()> {
        let file = match &mut self.rejected {
            Some(file) => file,
            none => none.insert(BufWriter::new(open_at(&self.rejected_path, self.state.rejected_bytes)?)),
        };
        self.state.rejected_bytes += description.len() as u64 + 1;
        writeln!(file, "{description}").context(self.rejected_path.display())
    }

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
