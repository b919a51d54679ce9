//! Downloads the snapshot of a primary, and loads it into the target.

use super::link::FullSync;
use super::locator::{Locator, has_kept, other_history};
use super::spool::Spool;
use super::state::{CopyState, directory_of};
use super::target::{RECOPY, Target};
use crate::clock::{self, Interval};
use crate::data::record::{Item, Record};
use crate::error::{Error, Result};
use crate::import::input::Input;
use crate::import::options::ImportOptions;
use crate::import::survey::Survey;
use crate::remote::connection::Connection;
use crate::report::{Progress, Silent};
use crate::state::{SAVE_EVERY_SECONDS, open_at, remove_if_present};
use std::path::Path;
use std::time::Duration;

const SNAPSHOT: &str = "snapshot.rdb";

/// The attempts to download one snapshot are limited, because each makes the source fork.
const DOWNLOADS_MAX: u32 = 10;

/// Downloads a primary's snapshot into the work directory: the `offered` one, or else a newly requested one. Retries
/// after transient errors, and returns the connection at the start of the replication stream.
pub(super) fn download(
    target: &mut Target<'_>,
    primary: usize,
    locator: &Locator,
    mut offered: Option<FullSync>,
) -> Result<Connection> {
    let mut attempts = 1;
    loop {
        let sync = offered.take().map_or_else(|| request(&target.state.copies[primary], locator), Ok);
        match sync.and_then(|sync| save(target, primary, sync)) {
            Err(Error::Transient(why)) if attempts < DOWNLOADS_MAX => {
                target.observer.note(&format!("{why}; requesting another snapshot"));
            }
            result => return result,
        }

        clock::pause(Duration::from_millis(200) * attempts * attempts);
        attempts += 1;
    }
}

fn request(copy: &CopyState, locator: &Locator) -> Result<FullSync> {
    let (client, info) = locator.find()?;
    if !copy.replication_id.is_empty() && !has_kept(&info, &copy.replication_id) {
        return Err(other_history(&client.endpoint.address));
    }
    FullSync::request(&client.endpoint)
}

/// Downloads the announced snapshot, and resets the primary's saved progress and its spool to the snapshot's offset.
/// Returns the connection at the start of the replication stream.
fn save(target: &mut Target<'_>, primary: usize, sync: FullSync) -> Result<Connection> {
    let address = sync.address.clone();
    let replication_id = sync.id.clone();
    let snapshot_offset = sync.offset;
    target.observer.note(&format!("waiting for a snapshot of {address}"));

    let directory = directory_of(&target.options.work_dir, primary);
    std::fs::create_dir_all(&directory)?;
    // Until the download is complete, the old id keeps an emptied source from replacing the copy.
    let connection = sync.download(&open_at(&directory.join(SNAPSHOT), 0)?, target.observer)?;

    // The replication id is saved only after the spool has been reset. A run that finds none downloads a new snapshot.
    let slots = target.state.copies[primary].slots.take();
    target.state.copies[primary] = CopyState { slots, address, snapshot_offset, ..CopyState::default() };
    target.save()?;

    Spool::reset(&directory, snapshot_offset)?;
    target.state.copies[primary].replication_id = replication_id;
    target.save().map(|()| connection)
}

/// Imports the snapshot, or the rest of it. The comparison before the switch deals with what the target refuses.
pub(super) fn load(target: &mut Target<'_>, primary: usize) -> Result<()> {
    let path = directory_of(&target.options.work_dir, primary).join(SNAPSHOT);
    if !target.state.copies[primary].is_loaded {
        load_rest(target, primary, &path)?;
    }
    remove_if_present(&path)
}

/// Writes a primary's snapshot to the target, after deleting what earlier snapshots have left there. Skips the records
/// that an interrupted run has written, and saves the progress regularly.
fn load_rest(target: &mut Target<'_>, primary: usize, path: &Path) -> Result<()> {
    let options = target.options;
    let observer = target.observer;
    let import = ImportOptions { from: options.from.clone(), ..ImportOptions::default() };

    let unreadable = |error| Error::Failed(format!("{error}\n{RECOPY}"));
    let input = Input::open(Some(path), &import, &target.loader, observer).map_err(unreadable)?;
    let survey = Survey::of(&input, &import, &target.loader, observer).map_err(unreadable)?;
    if let Some((_, list)) = survey.unsupported() {
        observer.note(&format!(
            "warning: {list}\nthe switch needs --skip-unsupported while the source has such keys"
        ));
    }

    if !target.state.copies[primary].is_cleared {
        target.clear(primary)?;
        target.state.copies[primary].is_cleared = true;
    }
    for database in &survey.namespaces {
        target.claim(options.namespace_of(database))?;
    }

    let mut progress = Progress::new("copying", Some(survey.items));
    let mut interval = Interval::of_seconds(SAVE_EVERY_SECONDS);
    input.read(&Silent, &mut |item| {
        let is_due = progress.advance(item.bytes(), observer) && interval.is_due();
        let copy = &mut target.state.copies[primary];
        match Some(item).filter(|item| import.selects(item)) {
            // An interrupted run has written this record.
            _ if progress.records <= copy.counts.read => return Ok(()),
            Some(Item::Record(record))
                if copy.owns(&record.key) && !crate::remote::own_keys::is_own_key(&record.key) =>
            {
                target
                    .loader
                    .put(Record { namespace: options.namespace_of(&record.namespace).into(), ..record })?;
            }
            Some(Item::Library(code)) => target.load_library(&code)?,
            _ => copy.counts.skipped += 1,
        }

        if is_due { checkpoint(target, primary, progress.records) } else { Ok(()) }
    })?;

    checkpoint(target, primary, progress.records)?;
    target.state.copies[primary].is_loaded = true;
    observer.note(&format!("copied the snapshot; {}", target.state.copies[primary].counts));
    target.save()
}

/// Completes the queued writes of a snapshot, and saves that its first `read` records are done. Fails if the target has
/// lost earlier writes.
fn checkpoint(target: &mut Target<'_>, primary: usize, read: u64) -> Result<()> {
    target.loader.flush()?;
    let counts = &mut target.state.copies[primary].counts;
    counts.read = read;
    if let Some(first) = target.loader.outcome.drain_into(counts).first() {
        target.observer.note(&format!("warning: the target refused the {first}"));
    }
    target.confirm_and_save()
}
