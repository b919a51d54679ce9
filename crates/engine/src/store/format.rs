//! The format version of a store's directory. A program must support it to open the store.

use super::Store;
use crate::error::{Error, Result};
use crate::recovery::{FORMAT_NEWEST, write_format};
use std::sync::atomic::Ordering::{Acquire, Release};

impl Store {
    /// Returns the format of the directory: 1, until [`Store::raise_format`] is called.
    pub fn format(&self) -> u32 {
        self.shared.format.load(Acquire)
    }

    /// Permanently upgrades the directory's format, so that releases that do not support it refuse to open
    /// the store. Format 2 must precede the first [purge marker](crate::PurgeKeys) and the keys that it covers.
    /// Format 3 lets trees store [their past](crate::Tree::set_present_floor) apart from the present.
    ///
    /// Blocks until the change is durable. Does nothing if the directory already has the format.
    ///
    /// # Errors
    /// `Invalid` for an unknown format; `Io`, `Closed`, `Poisoned`. The format is then unchanged, until the
    /// store is reopened. A failed sync poisons the store.
    pub fn raise_format(&self, format: u32) -> Result<()> {
        let shared = &*self.shared;
        if format <= self.format() {
            return Ok(());
        }
        if format > FORMAT_NEWEST {
            let newest = FORMAT_NEWEST;
            return Err(Error::Invalid(format!("there is no format {format}: the newest is {newest}")));
        }

        shared.check_open()?;
        // Once the store is closed, another process may have opened its directory.
        let directory_lock = shared.lock.lock();
        if directory_lock.is_none() {
            return Err(Error::Closed);
        }

        // Another thread may have raised the format while this one waited for the mutex.
        if format > self.format() {
            write_format(&*shared.parts.fs, &shared.path, format).inspect_err(|error| {
                // A second sync of the directory could report success without having written anything.
                if matches!(error, Error::Io { action: "sync", .. }) {
                    shared.log.poison(&error.to_string());
                }
            })?;
            shared.format.store(format, Release);
        }
        Ok(())
    }
}
