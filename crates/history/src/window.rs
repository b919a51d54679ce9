//! The entry that says whether a shard has a history, and how far back. Numbers are big endian.
//!
//! ```text
//! key   = 0x60 · 0
//! value = horizon 8 · reserved 8 · since 8
//! ```

use crate::stamp::Stamp;
use bytes::{Buf, BufMut};
use kvorum_catalog::keys::KeyKind;
use kvorum_catalog::{Error, Result};
use kvorum_engine::{Found, Tree, Version, View};

/// The first byte of the tree keys of windows and change records.
pub(crate) const KIND: u8 = KeyKind::History as u8;

/// The shortest history that is kept, so that the cursor of a consumer outlasts its request.
const HISTORY_MS_MIN: u64 = 5_000;
/// The horizon advances in steps of this fraction of the history, within the following limits.
const STEPS: u64 = 16;
const STEP_MS_MIN: u64 = 1_000;
const STEP_MS_MAX: u64 = 60_000;

/// The extent of a shard's history.
///
/// Writers add change records because this entry exists, not because of the namespace's setting, and replicas keep
/// what it promises. So no delay in distributing the setting can leave a gap in the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// The oldest stamp whose state can be read. All later change records exist.
    pub horizon: Stamp,
    /// A stamp that further commits must exceed, even if the clock goes back.
    pub reserved: Stamp,
    /// The version at which the history began. Records up to this version belong to an earlier history.
    pub since: Version,
}

/// A change of the windows of several shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WindowChange {
    /// Begins a history in the shards that have none.
    Start,
    /// Moves the horizon to this stamp, so that compaction may drop earlier states.
    Trim(Stamp),
    /// Discards the history.
    Stop,
}

/// Returns `false` only if a tree certainly has no window. Does not block.
pub fn may_have_history(tree: &Tree) -> bool {
    tree.entries_with(KIND) > 0
}

impl Window {
    /// The tree key of a window.
    pub const KEY: &[u8] = &[KIND, 0];

    /// Reads the window of a shard. Blocks.
    pub fn read(tree: &Tree, view: &View<'_>) -> Result<Option<Window>> {
        if !may_have_history(tree) {
            return Ok(None);
        }

        let Some(found) = tree.get(Window::KEY, view)?.filter(Found::is_value) else { return Ok(None) };
        let mut value = found.value;
        let mut number = || {
            value
                .try_get_u64()
                .map_err(|_| Error::Storage(format!("the history of {} is malformed", tree.name())))
        };
        Ok(Some(Window { horizon: Stamp(number()?), reserved: Stamp(number()?), since: number()? }))
    }

    /// Returns the stored form.
    pub fn encode(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(24);
        for number in [self.horizon.0, self.reserved.0, self.since] {
            value.put_u64(number);
        }
        value
    }
}

impl WindowChange {
    /// Returns the change that makes `windows` match the setting `history_ms`, if one is due. `now_ms` is the latest time
    /// that a trustworthy clock has shown, or 0. `fits_from_ms` is the time from which a history that is too large fits
    /// into its size. That is `Stop` if the setting is 0, `Start` if a shard has no history, and otherwise `Trim` once
    /// the history is too old or too large.
    pub fn due(
        windows: &[Option<Window>],
        history_ms: u64,
        fits_from_ms: Option<u64>,
        now_ms: u64,
    ) -> Option<WindowChange> {
        if history_ms == 0 {
            return windows.iter().any(Option::is_some).then_some(WindowChange::Stop);
        }

        // `None` sorts first, so the minimum is `None` if any shard has no history.
        let oldest = windows.iter().map(|window| window.map(|window| window.horizon)).min()?;
        let Some(oldest) = oldest else { return Some(WindowChange::Start) };

        // By age, the horizon (the oldest readable stamp) advances only by at least a step. Neither age nor size trims
        // the last `HISTORY_MS_MIN`.
        let wanted_ms = now_ms.saturating_sub(history_ms.max(HISTORY_MS_MIN));
        let step_ms = (history_ms / STEPS).clamp(STEP_MS_MIN, STEP_MS_MAX);
        let by_age = Some(wanted_ms).filter(|ms| *ms >= oldest.time_ms() + step_ms);
        let by_size = fits_from_ms.map(|ms| ms.min(now_ms.saturating_sub(HISTORY_MS_MIN)));
        let by_size = by_size.filter(|ms| *ms > oldest.time_ms());
        by_age.max(by_size).map(|ms| WindowChange::Trim(Stamp::first_of(ms)))
    }

    /// Returns the highest stamp in use after this change of `windows`. `clock` is the one before it.
    pub fn advance(self, windows: &[Option<Window>], clock: Stamp, now_ms: u64) -> Stamp {
        // A new history does not inherit the stamps of an earlier one, which may come from a wrong clock.
        let clock = if windows.iter().any(Option::is_some) { clock } else { Stamp::default() };
        let horizon = if let WindowChange::Trim(horizon) = self { horizon } else { Stamp::default() };
        // Advancing to the present keeps the cursors of an idle namespace ahead of the horizon.
        clock.max(horizon).max(Stamp::first_of(now_ms))
    }

    /// Returns the window that the change writes with the version `op` in place of `old`, or `None` if the shard has no
    /// history afterwards. `clock` is the highest stamp in use, from [`WindowChange::advance`]. The window reserves it, so
    /// that further commits exceed it even if the time goes back.
    pub fn apply(self, old: Option<Window>, clock: Stamp, op: Version) -> Option<Window> {
        let window = match self {
            WindowChange::Start => old.unwrap_or(Window { horizon: clock, reserved: clock, since: op }),
            WindowChange::Trim(horizon) => {
                old.map(|old| Window { horizon: old.horizon.max(horizon), ..old })?
            }
            WindowChange::Stop => return None,
        };
        Some(Window { reserved: window.reserved.max(clock), ..window })
    }
}
