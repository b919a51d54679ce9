//! Deletes old backups, and then the files that no remaining backup contains.

use super::repository::{Repository, file_name, page_name};
use std::collections::BTreeSet;

/// The numbers of objects that retention has deleted.
pub(crate) struct Deleted {
    pub(crate) backups: usize,
    pub(crate) files: usize,
}

/// Deletes the backups that were taken before `cutoff_ms`. `expected` has the backups that were listed when
/// the lock was acquired and the one that was added since. `may_continue` is called before each deletion.
pub(super) fn delete_before(
    repository: &Repository,
    expected: &BTreeSet<u64>,
    cutoff_ms: u64,
    may_continue: &mut dyn FnMut() -> Result<(), String>,
) -> Result<Deleted, String> {
    let listed = repository.backups()?;
    if let Some(name) = listed.unknown {
        return Err(format!("{name} may be a backup that needs files, but its name is not a time"));
    }
    // The files of a backup that a listing omits would look unused, so two listings have to agree.
    if listed.times != *expected {
        return Err("two listings of the backups differ".to_owned());
    }
    let (mut unused, mut owner) = (repository.files()?, None);
    for taken_ms in expected.iter().rev() {
        let page = repository.manifest(*taken_ms)??.index;
        repository.require_owner(&page, owner.get_or_insert_with(|| page.store_id.clone()))?;
        if *taken_ms >= cutoff_ms {
            for file in &page.files {
                unused.remove(&file.hash);
            }
        }
    }
    let expired = expected.range(..cutoff_ms).copied();
    // The manifests go first, so that every listed backup is complete wherever the run stops.
    for name in expired.clone().map(page_name).chain(unused.keys().copied().map(file_name)) {
        may_continue()?;
        repository.client.delete(&name)?;
    }
    Ok(Deleted { backups: expired.count(), files: unused.len() })
}
