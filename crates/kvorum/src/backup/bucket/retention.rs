//! Deletes old backups, and then the files that no remaining backup contains.

use super::files::FileList;
use super::repository::{Repository, page_name};
use std::collections::BTreeSet;

/// The numbers of objects that retention has deleted.
pub(crate) struct Deleted {
    pub(crate) backups: usize,
    pub(crate) files: usize,
}

/// Deletes the backups that were taken before `cutoff_ms`, and then the files that no remaining backup contains.
/// `expected` has the backups that were listed when the lock was acquired and the one that was added since.
/// `may_continue` is called before each deletion.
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

    // Every file counts as unused until a backup that stays refers to it. All backups must have the owner of the newest.
    let FileList { current: mut unused, superseded } = FileList::read(&repository.client)?;
    let mut owner = None;
    for taken_ms in expected.iter().rev() {
        let page = repository.manifest(*taken_ms)??.index;
        repository.require_owner(&page.store_id, owner.get_or_insert_with(|| page.store_id.clone()))?;
        if *taken_ms >= cutoff_ms {
            for file in &page.files {
                unused.remove(&file.hash);
            }
        }
    }

    // The manifests go first, so that every listed backup is complete wherever the run stops.
    let mut deleted = Deleted { backups: 0, files: 0 };
    for taken_ms in expected.range(..cutoff_ms) {
        may_continue()?;
        repository.client.delete(&page_name(*taken_ms))?;
        deleted.backups += 1;
    }

    // A bucket may protect recent objects from deletion. So a refusal does not stop the loop, and is an error only for an
    // unused object that is older than the cutoff.
    let mut refusal = None;
    let older_than_cutoff: BTreeSet<_> =
        unused.values().filter(|file| file.written_ms < cutoff_ms).map(|file| file.id).collect();
    for id in superseded.into_iter().chain(unused.values().map(|file| file.id)) {
        may_continue()?;
        match repository.client.delete(&id.name()) {
            Ok(()) => deleted.files += 1,
            Err(error) if error.failure.is_final_refusal() => {
                if refusal.is_none() && older_than_cutoff.contains(&id) {
                    refusal = Some(error);
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    refusal.map_or(Ok(deleted), |error| Err(error.into()))
}
