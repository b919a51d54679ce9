//! The target of a migration, with the durable state that says what has been done to it.

use crate::clock::Interval;
use crate::data::record::Item;
use crate::error::{Result, fail};
use crate::import::input::Input;
use crate::import::options::ImportOptions;
use crate::import::survey::Survey;
use crate::remote::bookmark::{Bookmark, describe_loss};
use crate::remote::connection::Endpoint;
use crate::remote::hold::{hold, release, require_empty};
use crate::remote::loader::Loader;
use crate::remote::own_keys::MIGRATION_POSITION_KEY;
use crate::remote::replay::stored_offset;
use crate::report::{Counts, Observer, Progress, Silent};
use crate::state::{SAVE_EVERY_SECONDS, StateFile};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;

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
    /// Release 0.3.0 wrote no bookmark, so its states get one that is in no namespace.
    #[serde(default)]
    pub(super) bookmark: Bookmark,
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

    /// Holds expiry and places the bookmark in a namespace before its first write. Returns whether either was
    /// still needed.
    pub(super) fn claim(&mut self, namespace: &str) -> Result<bool> {
        if self.held.contains(namespace) && self.state.copy.bookmark.namespaces.contains(namespace) {
            return Ok(false);
        }
        if !self.state.claimed.contains(namespace) {
            require_empty(&mut self.loader.client, namespace)?;
            self.state.claimed.insert(namespace.to_owned());
            self.state.home.get_or_insert_with(|| namespace.to_owned());
        }
        self.save()?;
        self.loader.time_floor = hold(&mut self.loader.client, namespace)?;
        self.held.insert(namespace.to_owned());
        if !self.state.copy.bookmark.place(&mut self.loader.client, namespace)? {
            fail!("the user must be allowed to use the keys kvorum-import:* in namespace {namespace}");
        }
        self.save().map(|()| true)
    }

    /// Records a failure if the target no longer has what earlier runs have written.
    pub(super) fn confirm_position(&mut self) -> Result<()> {
        let (copy, client) = (&mut self.state.copy, &mut self.loader.client);
        if copy.failure.is_some() {
            return Ok(());
        }
        let mut lost = copy.bookmark.find_loss(client)?;
        if let Some(home) = self.state.home.as_ref().filter(|_| copy.committed > 0)
            && stored_offset(client, home, MIGRATION_POSITION_KEY)? < copy.committed
        {
            lost = Some(home.clone());
        }
        copy.failure = lost.as_deref().map(describe_loss);
        // Nothing confirms the part of a snapshot that release 0.3.0 has loaded, and it can be loaded again.
        if !copy.is_loaded && copy.bookmark.namespaces.is_empty() {
            copy.counts = Counts::default();
        }
        Ok(())
    }

    /// Saves the state if the target still has all writes, which must be complete.
    pub(super) fn confirm_and_save(&mut self) -> Result<()> {
        match self.state.copy.bookmark.advance(&mut self.loader.client)? {
            Some(namespace) => self.diverge(describe_loss(&namespace)),
            None => self.save(),
        }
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
                    "expiry is no longer held in namespace {name}: to migrate again, delete the work directory and empty the namespace, which discards what clients have written there"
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
            None => self.confirm_and_save(),
        }
    }

    /// Makes the target ready for clients. This can be repeated after a crash.
    pub(super) fn release(&mut self) -> Result<()> {
        if let Some(home) = &self.state.home {
            self.loader.client.call(home, &[b"DEL", MIGRATION_POSITION_KEY.as_bytes()])?;
        }
        self.state.copy.bookmark.remove(&mut self.loader.client)?;
        self.state.claimed.iter().try_for_each(|namespace| release(&mut self.loader.client, namespace))?;
        // A later migration may use the same namespaces.
        (self.state.home, self.state.claimed, self.state.copy.bookmark) = Default::default();
        self.save()
    }
}
