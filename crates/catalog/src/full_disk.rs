//! The rule that says which writes are accepted on a full disk.
//!
//! The store's reserve is used in this order, so that the writes that free space are the last to be refused:
//!
//! | free space | accepted |
//! | --- | --- |
//! | the whole reserve | all writes |
//! | half of it | [`SpaceUse::Moves`] and [`SpaceUse::Removes`], and whatever the leader of a group has accepted |
//! | any | [`SpaceUse::Removes`] |

use crate::error::{Error, Result};
use kvorum_engine::fs::Fs;
use kvorum_engine::{Batch, Commit, Durability, Settings, Store};
use std::path::Path;

pub use kvorum_model::SpaceUse;

/// The reserve takes at most this part of a small device.
const DEVICE_PART: u64 = 8;

/// Returns the reserve for a store in `dir`, which need not exist yet.
pub fn reserve_bytes(fs: &dyn Fs, dir: &Path) -> u64 {
    let mut dirs = dir.ancestors().chain([Path::new(".")]);
    let device_bytes = dirs.find_map(|dir| fs.total_bytes(dir).ok()).unwrap_or(u64::MAX);
    Settings::default().disk_reserve_bytes.min(device_bytes / DEVICE_PART)
}

/// The state of a store or replica group that refuses some writes for lack of space.
#[derive(Debug, Clone)]
pub struct FullDisk {
    refusal: Error,
    /// The highest use that is accepted, or `None` if the reserve is used up.
    accepted: Option<SpaceUse>,
}

impl FullDisk {
    /// Returns a state that answers writes above `accepted` with `refusal`.
    pub fn new(refusal: Error, accepted: Option<SpaceUse>) -> FullDisk {
        FullDisk { refusal, accepted }
    }

    /// Like [`Store::admission`], but a full disk is not an error.
    ///
    /// # Errors
    /// `Busy`, `Poisoned`, `Closed`.
    pub fn admission(store: &Store) -> kvorum_engine::Result<Option<FullDisk>> {
        match store.admission() {
            Ok(()) => Ok(None),
            Err(refusal) => FullDisk::after(store, refusal).map(Some),
        }
    }

    /// Returns the state of a store that has refused a write. A write that [passes](FullDisk::check) is then made with
    /// [`Store::write_reserved`].
    ///
    /// # Errors
    /// `refusal`, unless it is `DiskFull`. `Busy` if writes to the reserve must wait for compaction.
    pub fn after(store: &Store, refusal: kvorum_engine::Error) -> kvorum_engine::Result<FullDisk> {
        if !matches!(refusal, kvorum_engine::Error::DiskFull { .. }) {
            return Err(refusal);
        }

        // The less of the reserve is left, the fewer kinds of writes may use it.
        let accepted = match store.admission_to_reserve() {
            Ok(()) if has_half_reserve(store, &refusal) => Some(SpaceUse::Moves),
            Ok(()) => Some(SpaceUse::Removes),
            Err(kvorum_engine::Error::DiskFull { .. }) => None,
            Err(error) => return Err(error),
        };
        Ok(FullDisk { refusal: refusal.into(), accepted })
    }

    /// Returns the state of a leader that has space, in a group whose other members are too full to form a majority.
    pub fn of_followers() -> FullDisk {
        let text = "disk full: too few replicas of this shard have free space";
        FullDisk { refusal: Error::DiskFull(text.to_owned()), accepted: Some(SpaceUse::Moves) }
    }

    /// Checks that a write is accepted.
    ///
    /// # Errors
    /// [`Error::DiskFull`].
    pub fn check(&self, space_use: SpaceUse) -> Result<()> {
        if self.accepted >= Some(space_use) { Ok(()) } else { Err(self.refusal.clone()) }
    }
}

/// Returns whether `refusal` comes from a disk on which half of the reserve is still free.
pub fn has_half_reserve(store: &Store, refusal: &kvorum_engine::Error) -> bool {
    let half_bytes = store.settings().disk_reserve_bytes / 2;
    matches!(refusal, kvorum_engine::Error::DiskFull { available_bytes, .. } if *available_bytes >= half_bytes)
}

/// Fails if the disk is known to be too full for a write that affects the used space as `space_use` says. Writes that
/// free or only move data may still use the store's reserve. Other reasons to refuse a write, such as a busy store, are
/// left for the write itself to report. This is cheap enough for every command.
///
/// # Errors
/// [`Error::DiskFull`].
#[inline]
pub fn check(store: &Store, space_use: SpaceUse) -> Result<()> {
    if !store.is_full() {
        return Ok(());
    }

    match (FullDisk::admission(store), store.out_of_space()) {
        (Ok(Some(full)), _) => full.check(space_use),
        // `Busy` would make the writer wait and retry. A write that adds data would then be refused, so it fails now.
        (Err(kvorum_engine::Error::Busy { .. }), Some(refusal)) if space_use == SpaceUse::Adds => {
            Err(refusal.into())
        }
        _ => Ok(()),
    }
}

/// Like [`Store::write`], but uses the reserve of a full disk if the rule allows that for `space_use`.
///
/// # Errors
/// As [`Store::write`].
#[inline]
pub fn write(store: &Store, batch: &Batch, durability: Durability, space_use: SpaceUse) -> Result<Commit> {
    // Check first, because the store's own rule lets a batch use the reserve if it deletes data and adds little.
    check(store, space_use)?;

    store.write(batch, durability).or_else(|refusal| {
        FullDisk::after(store, refusal)?.check(space_use)?;
        Ok(store.write_reserved(batch, durability)?)
    })
}
