//! Verification: checks every file against its checksums, and checks the entries of the tables for
//! consistency.

use super::{Shared, Store};
use crate::error::{Error, Result};
use crate::iter::{Bounds, Cursor, Merge};
use crate::sst::Reading;
use crate::tree::{TreeState, Wanted};
use crate::types::{Kind, Space, Version};
use bytes::Bytes;
use std::sync::atomic::Ordering::Acquire;

/// The maximum number of findings that are listed. Further ones are only counted.
const LISTED_MAX: usize = 100;

/// The result of [`Store::verify`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Verified {
    /// Files read.
    pub files: u64,
    /// The total size of the files, in bytes.
    pub bytes: u64,
    /// Entries seen.
    pub entries: u64,
    /// The first 100 errors that indicate damage.
    pub damages: Vec<Error>,
    /// The total number of errors that indicate damage, including those beyond the first 100, which are not
    /// listed.
    pub damage_count: u64,
    /// The first 100 versions that were used for two different values of a key. This is an error of the
    /// caller, which is reported but not repaired.
    pub reused_versions: Vec<(Bytes, Version)>,
    /// The total number of versions that were used for two different values of a key, including those that
    /// are not listed.
    pub reused_count: u64,
}

impl Verified {
    /// Returns whether no problems were found.
    pub fn is_clean(&self) -> bool {
        self.damage_count == 0 && self.reused_count == 0
    }

    fn damaged(&mut self, error: Error) {
        self.damage_count += 1;
        if self.damages.len() < LISTED_MAX {
            self.damages.push(error);
        }
    }
}

impl Store {
    /// Reads all files and verifies their checksums. Reads and writes continue in the meantime; concurrent
    /// writes are not verified.
    ///
    /// # Errors
    /// `Closed`. Damage is reported in the result, not as an error.
    pub fn verify(&self) -> Result<Verified> {
        let mut verified = Verified::default();
        for tree in self.shared.tree_states() {
            if self.shared.closed.load(Acquire) {
                return Err(Error::Closed);
            }
            self.shared.verify_tree(&tree, &mut verified);
        }
        Ok(verified)
    }
}

impl Shared {
    /// Checks the hashes of a tree's tables and blob files. If the tables are intact, also searches its entries for
    /// versions that were used for two values of a key. All findings are added to `verified`.
    fn verify_tree(&self, tree: &TreeState, verified: &mut Verified) {
        // Pin the files under the manifest lock, so that they match its list of blob files and are not deleted
        // meanwhile.
        let (pin, blobs) = self.versions.read(|state| {
            let blobs =
                state.trees.get(&tree.id).map(|record| record.blobs.values().copied().collect::<Vec<_>>());
            (tree.sources.load_full(), blobs.unwrap_or_default())
        });

        let mut are_tables_intact = true;
        for table in pin.tables() {
            verified.files += 1;
            verified.bytes += table.meta.file_bytes;
            if let Err(error) = table.table().and_then(|table| table.verify_hash()) {
                verified.damaged(error);
                are_tables_intact = false;
            }
        }

        for blob in blobs {
            verified.files += 1;
            verified.bytes += blob.file_bytes;
            if let Err(error) = blob.verify(&*self.parts.fs, &self.files.blob_path(blob.id)) {
                verified.damaged(error);
            }
        }

        // Damaged tables have been reported, and the entries cannot be merged without them.
        if are_tables_intact {
            let wanted = Wanted::WithPast { first_run: 0, at: Version::MAX };
            let backward = false;
            let cursors = pin.cursors_of(Space::Data, &Bounds::all(), backward, wanted, Reading::Cache);
            let merged = cursors.map(|cursors| Merge::new(cursors, Space::Data, backward));
            if let Err(error) = merged.and_then(|merge| verify_entries(merge, verified)) {
                verified.damaged(error);
            }
        }
    }
}

/// Counts the entries in `verified`, and reports the versions that were used for two values of a key without a retract
/// in between. The merge returns the entries of one key and version consecutively, so only neighbours are compared.
fn verify_entries(mut merge: Merge, verified: &mut Verified) -> Result<()> {
    // The key, version, kind and payload of the previous entry. Values in blob files are not compared.
    let mut newer: Option<(Bytes, Version, Kind, Bytes)> = None;
    while let Some(head) = merge.head().copied() {
        verified.entries += 1;
        let key = merge.key_bytes();
        let payload = merge.payload()?;

        if let Some((newer_key, version, kind, value)) = &newer {
            let is_same_version = *newer_key == key && *version == head.version;
            let are_inline = *kind == Kind::Value && head.kind == Kind::Value;
            if is_same_version && are_inline && *value != payload {
                verified.reused_count += 1;
                if verified.reused_versions.len() < LISTED_MAX {
                    verified.reused_versions.push((key.clone(), head.version));
                }
            }
        }

        newer = Some((key, head.version, head.kind, payload));
        merge.advance()?;
    }
    Ok(())
}
