//! The target of a migration, with the durable state that says what has been done to it.

use super::options::MigrateOptions;
use super::state::{State, position_key};
use crate::error::{Result, fail};
use crate::remote::bookmark::describe_loss;
use crate::remote::connection::Endpoint;
use crate::remote::connection::refusable;
use crate::remote::fetch::Fetcher;
use crate::remote::hold::{hold, release, require_empty};
use crate::remote::loader::Loader;
use crate::remote::replay::stored_offset;
use crate::remote::scan::{KeyCursor, library_name, server_id};
use crate::report::{Counts, Observer};
use crate::state::StateFile;
use std::collections::BTreeSet;

pub(super) const RECOPY: &str = "--recopy deletes the copy at the target, and copies the source again";

pub(super) struct Target<'t> {
    pub(super) options: &'t MigrateOptions,
    pub(super) observer: &'t dyn Observer,
    file: StateFile,
    pub(super) state: State,
    pub(super) loader: Loader,
    pub(super) fetcher: Fetcher,
    held: BTreeSet<String>,
}

impl<'t> Target<'t> {
    /// Locks and loads the state in the work directory, and connects to the target. Fails if an earlier run has begun a
    /// migration there with another target or other flags.
    pub(super) fn open(
        source: &Endpoint,
        target: &Endpoint,
        options: &'t MigrateOptions,
        observer: &'t dyn Observer,
    ) -> Result<Target<'t>> {
        let file = StateFile::lock(options.work_dir.join("state.json"))?;
        let mut state = file.load::<State>()?.unwrap_or_default().upgraded();
        let mut loader = Loader::connect(&target.for_import())?;
        let is_redis = false;
        let id = server_id(&loader.client.info("default")?, is_redis).to_owned();
        let to = format!(" to {}", target.address);

        // An earlier run that has written nothing to the target does not bind the directory.
        if state.claimed.is_empty() && !state.is_switched() {
            state = State::default();
            state.addresses = format!("from {}{to}", source.address);
            state.flags = options.fixed_flags();
        }

        // The target must have the same id or the same address. The rest is detected later: another store at the same
        // address lacks the bookmark, and another source has another replication id.
        if state.target_id != id && !state.addresses.ends_with(&to) || state.flags != options.fixed_flags() {
            let directory = options.work_dir.display();
            let addresses = &state.addresses;
            let flags = &state.flags;
            fail!("{directory} belongs to the migration {addresses}{flags}: choose another --work-dir");
        }

        state.target_id = id;
        Ok(Target {
            options,
            observer,
            file,
            state,
            loader,
            fetcher: Fetcher::connect(target)?,
            held: BTreeSet::new(),
        })
    }

    pub(super) fn save(&self) -> Result<()> {
        self.file.save(&self.state)
    }

    /// Prepares a namespace for the migration's first write: checks that a new one is empty, holds expiry in it, and
    /// places the bookmark, a key that reveals later losses. Returns `false` if all that had already been done.
    pub(super) fn claim(&mut self, namespace: &str) -> Result<bool> {
        if self.held.contains(namespace) && self.state.bookmark.namespaces.contains(namespace) {
            return Ok(false);
        }

        if !self.state.claimed.contains(namespace) {
            require_empty(&mut self.loader.client, namespace)?;
            self.state.claimed.insert(namespace.to_owned());
            self.state.home.get_or_insert_with(|| namespace.to_owned());
        }

        // The claim is saved before the namespace is changed, so that a later run knows of it after a crash.
        self.save()?;
        self.loader.time_floor = hold(&mut self.loader.client, namespace, self.observer)?;
        self.held.insert(namespace.to_owned());

        if !self.state.bookmark.place(&mut self.loader.client, namespace)? {
            fail!("the user must be allowed to use the keys kvorum-import:* in namespace {namespace}");
        }
        self.save().map(|()| true)
    }

    /// Claims the namespaces of earlier runs, and returns that of the position keys.
    pub(super) fn claim_all(&mut self) -> Result<String> {
        let first = self.options.namespace_of(self.options.from.as_deref().unwrap_or("0"));
        let home = self.state.home.clone().unwrap_or_else(|| first.to_owned());
        for namespace in [&home].into_iter().chain(&self.state.claimed.clone()) {
            self.claim(namespace)?;
        }
        Ok(home)
    }

    /// Fails if the target no longer has what earlier runs have written, which shows in the bookmark or in the key with a
    /// stream's position. The failure is saved, and repeated by every later run without `--recopy`.
    pub(super) fn confirm_position(&mut self) -> Result<()> {
        let state = &mut self.state;
        let client = &mut self.loader.client;
        let mut lost = state.bookmark.find_loss(client)?;
        for (index, copy) in state.copies.iter_mut().enumerate() {
            if let Some(home) = &state.home
                && stored_offset(client, home, &position_key(index))? < copy.committed
            {
                lost = Some(home.clone());
            }
            // Nothing confirms the part of a snapshot that release 0.3.0 has loaded, and it can be loaded again.
            if !copy.is_loaded && state.bookmark.namespaces.is_empty() {
                copy.counts = Counts::default();
            }
        }

        // A saved failure is repeated instead of copying again automatically: a supervisor may have restarted the
        // command, and the source may have lost its data since.
        match state.failure.clone().or(lost.as_deref().map(describe_loss)) {
            Some(why) => self.diverge(why),
            None => Ok(()),
        }
    }

    /// Saves the state if the target still has all writes, which must be complete.
    pub(super) fn confirm_and_save(&mut self) -> Result<()> {
        match self.state.bookmark.advance(&mut self.loader.client)? {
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
                && row.field("expiry").bytes().is_empty()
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
    fn diverge(&mut self, why: impl std::fmt::Display) -> Result<()> {
        self.state.failure = Some(why.to_string());
        self.save()?;
        fail!("{why}\n{RECOPY}")
    }

    /// Forgets all progress. The keys stay until the source has delivered their replacement.
    pub(super) fn begin_again(&mut self) -> Result<()> {
        self.delete_positions()?;
        self.state.bookmark.namespaces.clear();
        self.state.copies = Vec::new();
        self.state.failure = None;
        Ok(())
    }

    /// Deletes from the target the keys that have come from a primary, and its position in the replication stream. If it
    /// is the only primary, the migration's namespaces are flushed.
    pub(super) fn clear(&mut self, primary: usize) -> Result<()> {
        self.check_still_held()?;
        let is_only = self.state.copies.len() == 1;
        // The flush also deletes the bookmark, which must not be taken for a loss of data.
        if is_only {
            self.state.bookmark.namespaces.clear();
            self.save()?;
        }

        for namespace in self.state.claimed.clone() {
            self.loader.client.call(&namespace, &[b"DEL", position_key(primary).as_bytes()])?;
            if is_only {
                self.loader.client.call(&namespace, &[b"FLUSHDB"])?;
            } else {
                self.delete_keys_of(primary, &namespace)?;
            }
        }
        Ok(())
    }

    /// Deletes the keys of a target's namespace that are in the slots of one primary of the source.
    pub(super) fn delete_keys_of(&mut self, primary: usize, namespace: &str) -> Result<()> {
        let mut cursor = KeyCursor::default();
        let name = namespace.into();
        while let Some(keys) = cursor.next(&mut self.loader.client, namespace)? {
            for key in keys.into_iter().filter(|key| self.state.copies[primary].owns(key)) {
                self.loader.assign(&name, &vec![b"DEL".to_vec(), key])?;
            }
        }

        self.loader.flush()?;
        let outcome = std::mem::take(&mut self.loader.outcome);
        if let Some(first) = outcome.rejected.first() {
            fail!("cannot delete the {first}");
        }
        Ok(())
    }

    /// Remembers that a library comes from the source, before it is loaded.
    pub(super) fn note_library(&mut self, code: &[u8]) -> Result<()> {
        if let Some(name) = library_name(code)
            && self.state.libraries.insert(name)
        {
            self.save()?;
        }
        Ok(())
    }

    pub(super) fn load_library(&mut self, code: &[u8]) -> Result<()> {
        self.note_library(code)?;
        self.loader.load_library(code)
    }

    /// Loads the source's libraries, and deletes those that it no longer has. The target's own libraries stay.
    pub(super) fn replace_libraries(&mut self, codes: &[Vec<u8>]) -> Result<()> {
        let current = codes.iter().filter_map(|code| library_name(code)).collect();
        for name in self.state.libraries.difference(&current) {
            match refusable(self.loader.client.ask(&[b"FUNCTION", b"DELETE", name.as_bytes()]))? {
                // The library may have been deleted already, by a replayed command or an earlier attempt.
                Err(why) if !why.contains("not found") => {
                    fail!("cannot delete the function library {name:?}: {why}")
                }
                _ => {}
            }
        }

        for code in codes {
            self.load_library(code)?;
        }
        Ok(())
    }

    fn delete_positions(&mut self) -> Result<()> {
        let Some(home) = &self.state.home else { return Ok(()) };
        for index in 0..self.state.copies.len() {
            self.loader.client.call(home, &[b"DEL", position_key(index).as_bytes()])?;
        }
        Ok(())
    }

    /// Makes the target ready for clients: deletes the migration's own keys, and lets keys expire again. This can be
    /// repeated after a crash.
    pub(super) fn release(&mut self) -> Result<()> {
        self.delete_positions()?;
        self.state.bookmark.remove(&mut self.loader.client)?;
        for namespace in &self.state.claimed {
            release(&mut self.loader.client, namespace)?;
        }

        // A later migration may use the same namespaces.
        self.state.home = None;
        self.state.claimed = BTreeSet::new();
        self.state.bookmark = Default::default();
        self.save()
    }
}
