//! `BGSAVE` and `SAVE`: a checkpoint with the layout of a backup, in `checkpoints/<Unix milliseconds>` under
//! the data directory. Only the last one is kept.

use super::checkpoint::checkpoint;
use super::folder::{PAGE, write_page};
use super::page::Page;
use super::saves::{CHECKPOINTS, UNFINISHED, time_of};
use crate::node::{Inner, Node};
use kvorum_catalog::files::{failed, list, remove_all, remove_quietly};
use kvorum_catalog::{Error, Result};
use kvorum_engine::fs::Fs;
use std::path::Path;

impl Node {
    /// Creates the checkpoint `checkpoints/<Unix milliseconds>` in the data directory and removes the
    /// previous one. Returns `false` if a checkpoint is already running. Blocks.
    pub fn save(&self) -> Result<bool> {
        self.save_with(|_| Ok(()))
    }

    /// Like [`Node::save`], but the save is reported as complete only when `last_step` has succeeded too.
    pub fn save_with(&self, last_step: impl FnOnce(&Node) -> Result<()>) -> Result<bool> {
        if !self.inner.saves.begin() {
            return Ok(false);
        }

        let saved = save(&self.inner).and_then(|page| last_step(self).map(|()| page));
        self.inner.saves.end(&saved);
        saved.map(|_| true)
    }

    /// Like [`Node::save_with`], but `write` is the only step.
    pub fn save_without_checkpoint(&self, write: impl FnOnce(&Node) -> Result<()>) -> Result<bool> {
        if !self.inner.saves.begin() {
            return Ok(false);
        }

        let moment = (self.inner.time.now(), self.inner.store.visible());
        let written = write(self);
        self.inner.saves.end_at(written.is_ok().then_some(moment));
        written.map(|()| true)
    }

    /// Returns the state of the saves.
    pub fn save_stats(&self) -> super::SaveStats {
        self.inner.saves.stats(self.inner.store.visible())
    }

    /// Like [`Node::save_with`], but runs on a separate thread. Returns `true` as soon as that has started, and `false`
    /// if a checkpoint is already running.
    pub fn save_in_background_with(
        &self,
        last_step: impl FnOnce(&Node) -> Result<()> + Send + 'static,
    ) -> Result<bool> {
        if !self.inner.saves.begin() {
            return Ok(false);
        }

        let node = self.clone();
        let work = move || {
            let saved = save(&node.inner).and_then(|page| last_step(&node).map(|()| page));
            if let Err(error) = &saved {
                tracing::warn!(event = "checkpoint_failed", "the checkpoint failed: {error}");
            }
            node.inner.saves.end(&saved);
        };

        let spawned = std::thread::Builder::new().name("save".to_owned()).spawn(work);
        let started = spawned.map_err(|error| Error::Storage(format!("cannot start a thread: {error}")));
        if let Err(error) = &started {
            self.inner.saves.end(&Err(error.clone()));
        }
        started.map(|_| true)
    }
}

/// Creates the checkpoint `checkpoints/<Unix milliseconds>`, which gets that name only when it is complete, and then
/// removes the earlier ones. Returns its manifest. Blocks.
fn save(inner: &Inner) -> Result<Page> {
    // If periodic maintenance made this write afterwards, it would count as a change since the checkpoint.
    inner.persist_clock_history()?;

    let fs = &*inner.saves.fs;
    let checkpoints = inner.saves.data.join(CHECKPOINTS);
    // The time is the checkpoint's name, so it is advanced until the name is unused.
    let mut time_ms = inner.time.now();
    while fs
        .exists(&checkpoints.join(time_ms.to_string()))
        .map_err(|error| failed("look for", &checkpoints, error))?
    {
        time_ms += 1;
    }

    let dir = checkpoints.join(time_ms.to_string());
    let unfinished = checkpoints.join(format!("{time_ms}{UNFINISHED}"));
    let made = checkpoint(inner, &unfinished, None).and_then(|page| {
        let page = Page { taken_ms: time_ms, ..page };
        write_page(fs, &unfinished, &page)?;
        fs.rename(&unfinished, &dir).map_err(|error| failed("rename", &unfinished, error))?;
        for folder in [&checkpoints, &inner.saves.data] {
            fs.sync_dir(folder).map_err(|error| failed("sync", folder, error))?;
        }
        Ok(page)
    });

    if made.is_err() {
        remove_quietly(fs, &unfinished);
        return made;
    }

    for entry in list(fs, &checkpoints)? {
        let old = checkpoints.join(&entry.name);
        if time_of(&entry.name).is_some_and(|time| time != time_ms)
            && let Err(error) = remove_old(fs, &old)
        {
            tracing::warn!("the checkpoint {} is left over and may be deleted: {error}", old.display());
        }
    }
    made
}

/// Removes a checkpoint. Its `BACKUP` manifest is durably removed first, so that the remains after a crash
/// are not mistaken for a checkpoint.
fn remove_old(fs: &dyn Fs, dir: &Path) -> Result<()> {
    let page = dir.join(PAGE);
    if fs.exists(&page).map_err(|error| failed("look for", &page, error))? {
        fs.remove(&page).map_err(|error| failed("remove", &page, error))?;
        fs.sync_dir(dir).map_err(|error| failed("sync", dir, error))?;
    }
    remove_all(fs, dir)
}
