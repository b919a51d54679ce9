//! Tracks the set of files that a store consists of: edits, the manifest that logs them, the levels of
//! tables, and the runs of the past.

mod edit;
mod legacy_order;
mod levels;
mod manifest;
mod past;
mod rescue;
mod set;
mod state;

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use edit::decode as decode_edit;
pub(crate) use edit::{BlobFile, Change, FloorKind, IngestedMeta};
pub(crate) use legacy_order::{may_hide_newer, repair_legacy_order, sort_legacy_level_0};
pub(crate) use levels::{Files, Graveyard, Levels, TableFile, covering};
pub(crate) use manifest::{
    MANIFEST_BYTES_MAX, Manifest, copy_of, is_manifest_file, read as read_manifest, read_whole,
};
pub(crate) use past::{Past, Run, RunRecord, Until};
pub(crate) use rescue::{current_is_missing, rescue};
pub(crate) use set::VersionSet;
pub(crate) use state::{LEVELS, StoreState, TreeRecord};
