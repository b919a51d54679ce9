//! The target of a migration, with the durable state that says what has been done to it.

use crate::clock::Interval;
use crate::data::record::Item;
use crate::error::{Result, fail};
use crate::import::input::Input;
use crate::import::options::ImportOptions;
use crate::import::survey::Survey;
use crate::remote::connection::Endpoint;
use crate::remote::hold::{hold, release, require_empty};
use crate::remote::loader::Loader;
use crate::report::{Counts, Observer, Progress, Silent};
use crate::state::{SAVE_EVERY_SECONDS, StateFile};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;

pub(super) const POSITION_KEY: &str = "kvorum-migrate:position";

/// The progress since one snapshot of the source.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct CopyState {
    pub(super) replication_id: String,
    pub(super) snapshot_offset: u64,
    /// Whether the data of earlier snapshots has been deleted.
    pub(super) is_cleared: bool,
    pub(super) counts: Counts,
    pub(super) is_loaded: bool,
    /// An offset that the position key has reached.
    pub(super) committed: u64,
    /// The reason why the target no longer equals the source.
    pub(super) failure: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) addresses: String,
    /// The namespaces that were empty, and now belong to the migration.
    pub(super) claimed: BTreeSet<String>,
    /// The namespace of the position key.
    pub(super) home: Option<String>,
    pub(super) copy: CopyState,
    /// The offset and the selected database at the switch.
    pub(super) switched: Option<(u64, String)>,
}

pub(super) struct Target {
    file: StateFile,
    pub(super) state: State,
    pub(super) loader: Loader,
    held: BTreeSet<String>,
}

impl Target {
    pub(super) fn open(directory: &Path, source: &Endpoint, target: &Endpoint) -> Result<Target> {
        let (file, addresses) = (
            StateFile::lock(directory.join("state.json"))?,
            format!("from {} to {}", source.address, target.address),
        );
        let state = match file.load::<State>()? {
            Some(state) if state.addresses == addresses => state,
            Some(state) => fail!(
                "{} belongs to the migration {}: choose another --work-dir",
                directory.display(),
                state.addresses
            ),
            None => State { addresses, ..State::default() },
        };
        Ok(Target { file, state, loader: Loader::connect(target)?, held: BTreeSet::new() })
    }

    pub(super) fn save(&self) -> Result<()> {
        self.file.save(&self.state)
    }

    /// Holds expiry in a namespace before its first write. Returns whether this process had not done so yet.
    pub(super) fn claim(&mut self, namespace: &str) -> Result<bool> {
        if self.held.contains(namespace) {
            return Ok(false);
        }
        if !self.state.claimed.contains(namespace) {
            require_empty(&mut self.loader.client, namespace)?;
            self.state.claimed.insert(namespace.to_owned());
            self.state.home.get_or_insert_with(|| namespace.to_owned());
            self.save()?;
        }
        self.loader.time_floor = hold(&mut self.loader.client, namespace)?;
        Ok(self.held.insert(namespace.to_owned()))
    }

    /// Fails if an operator has released a namespace that has keys. They may have expired or be in use, so the
    /// migration must neither continue nor delete them.
    pub(super) fn check_still_held(&mut self) -> Result<()> {
        for row in self.loader.client.ask(&[b"NAMESPACE", b"LIST"])?.items() {
            let name = row.field("name").text();
            if self.state.claimed.contains(&name)
                && row.field("expiry").bytes() != b"held"
                && !self.loader.client.is_empty(&name)?
            {
                fail!(
                    "expiry is no longer held in namespace {name}: to migrate again, empty it and delete the work directory"
                );
            }
        }
        Ok(())
    }

    /// Records that only a new copy can make the target equal to the source, and returns the error.
    pub(super) fn diverge(&mut self, why: impl std::fmt::Display) -> Result<()> {
        self.state.copy.failure = Some(why.to_string());
        self.save()?;
        fail!("{why}\n--recopy deletes the copy at the target, and copies the source again")
    }

    /// Imports the snapshot, or the rest of it.
    pub(super) fn load_snapshot(&mut self, path: &Path, observer: &dyn Observer) -> Result<()> {
        let options = ImportOptions::default();
        let checked = Input::open(Some(path), &options, observer)
            .and_then(|input| Ok((Survey::of(&input, &options, &self.loader, observer)?, input)));
        let (survey, input) = match checked {
            Ok(checked) => checked,
            Err(error) => return self.diverge(error),
        };
        if let Some((_, list)) = survey.unsupported() {
            return self.diverge(list);
        }
        if !self.state.copy.is_cleared {
            self.check_still_held()?;
            for namespace in &self.state.claimed {
                self.loader.client.call(namespace, &[b"FLUSHDB"])?;
            }
            self.state.copy.is_cleared = true;
        }
        for namespace in &survey.namespaces {
            self.claim(namespace)?;
        }
        let (mut progress, mut interval) =
            (Progress::new("copying", Some(survey.items)), Interval::of_seconds(SAVE_EVERY_SECONDS));
        input.read(&Silent, &mut |item| {
            let is_due = progress.advance(item.bytes(), observer) && interval.is_due();
            match item {
                _ if progress.records <= self.state.copy.counts.read => return Ok(()),
                Item::Record(record) => self.loader.put(record)?,
                Item::Library(code) => self.loader.load_library(&code)?,
                _ => fail!("the snapshot has changed since it was checked"),
            }
            if is_due { self.checkpoint(progress.records) } else { Ok(()) }
        })?;
        self.checkpoint(progress.records)?;
        self.state.copy.is_loaded = true;
        observer.note(&format!("copied the snapshot; {}", self.state.copy.counts));
        self.save()
    }

    fn checkpoint(&mut self, read: u64) -> Result<()> {
        self.loader.flush()?;
        self.state.copy.counts.read = read;
        match self.loader.outcome.drain_into(&mut self.state.copy.counts).first() {
            Some(first) => self.diverge(format!("the target refused the {first}")),
            None => self.save(),
        }
    }

    /// Makes the target ready for clients. This can be repeated after a crash.
    pub(super) fn release(&mut self) -> Result<()> {
        if let Some(home) = &self.state.home {
            self.loader.client.call(home, &[b"DEL", POSITION_KEY.as_bytes()])?;
        }
        self.state.claimed.iter().try_for_each(|namespace| release(&mut self.loader.client, namespace))?;
        // A later migration may use the same namespaces.
        (self.state.home, self.state.claimed) = Default::default();
        self.save()
    }
}
