//! Saves the writes that the source accepts after the switch. They are not applied, because clients may have
//! changed the same keys at the target.

use super::link::{FullSync, Link};
use super::notifications::Subscription;
use super::options::MigrateOptions;
use super::state::CopyState;
use super::target::Target;
use super::worker::Worker;
use crate::clock::{self, Interval};
use crate::data::batch::Batch;
use crate::data::record::{Words, describe_key};
use crate::data::translate::{adapt, may_be_expiration};
use crate::error::{Context as _, Result, fail};
use crate::remote::replay::Position;
use crate::state::open_at;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

pub(super) const UNKNOWN: &str =
    "the switch is complete, but it is not known what the source has written since then";

/// What shows the late writes of one primary.
pub(super) enum Witness {
    Stream(Arc<Link>, Worker<FullSync>, Position),
    /// Notifications give only the names of the keys.
    Notifications(Subscription),
}

#[derive(Default)]
struct Late {
    writes: u64,
    deletions: u64,
    unsaved: Batch,
}

impl Late {
    /// Counts a command that was sent in `database` if it concerns the migration, and saves it if that database is migrated.
    fn note_command(&mut self, options: &MigrateOptions, database: &str, words: &Words) {
        if options.selects(database) {
            self.unsaved.push(&[b"SELECT", options.namespace_of(database).as_bytes()]);
            self.unsaved.push_words(words);
        } else if !options.is_affected_by(database, words) {
            return;
        }

        self.count(!may_be_expiration(words));
    }

    fn count(&mut self, is_write: bool) {
        if is_write {
            self.writes += 1;
        } else {
            self.deletions += 1;
        }
    }
}

impl Witness {
    pub(super) fn resumed((link, worker): (Arc<Link>, Worker<FullSync>), copy: &CopyState) -> Witness {
        let (offset, database) = copy.switched.clone().unwrap_or_default();
        Witness::Stream(link, worker, Position { offset, namespace: database.into() })
    }

    /// Adds to `late` the writes that this primary has accepted after the switch and since the last call. Returns whether
    /// more may follow, and fails if some may have been missed.
    fn collect(&mut self, target: &Target<'_>, late: &mut Late) -> Result<bool> {
        match self {
            Witness::Stream(link, worker, position) => {
                let start_offset = position.offset;
                let received = link.spool.end();
                link.spool.read(start_offset, u64::MAX, &mut |mut words, after| {
                    position.offset = after;
                    if adapt(&mut position.namespace, &mut words).is_some() {
                        late.note_command(target.options, &position.namespace, &words);
                    }
                    Ok(())
                })?;

                // If the link has failed, or was offered a new snapshot, writes are missing. That is checked only when no
                // command was read, so that all that have arrived are saved first.
                if position.offset == start_offset && !matches!(worker.poll(target.observer), Ok(None)) {
                    fail!("{UNKNOWN}");
                }
                // More may follow while the link runs, or while the stream on disk may have unread commands.
                Ok(!worker.has_ended() || position.offset > start_offset || link.spool.end() > received)
            }
            Witness::Notifications(subscription) => {
                subscription.worker.poll(target.observer).context(UNKNOWN)?;
                let events = subscription.take();
                if events.has_gap {
                    fail!("{UNKNOWN}");
                }

                for ((database, key), is_write) in events.keys {
                    late.count(is_write);
                    if is_write {
                        writeln!(late.unsaved.bytes, "{}", describe_key(&database, &key))?;
                    }
                }
                Ok(!subscription.worker.has_ended())
            }
        }
    }
}

/// Saves the writes that the source accepts after the switch to a file in the work directory, and calls `between_polls`
/// meanwhile. Runs until the source and its replicas have stopped, and returns the number of these writes other than
/// deletions.
pub(super) fn record(
    target: &mut Target<'_>,
    mut witnesses: Vec<Witness>,
    between_polls: &dyn Fn(&mut Target<'_>) -> Result<()>,
) -> Result<u64> {
    let path =
        target.options.work_dir.join(if target.options.scan { "late-keys.txt" } else { "late-writes.resp" });
    // The spool keeps everything since the switch, so each run writes the whole file.
    let mut file = open_at(&path, 0)?;
    let mut interval = Interval::of_seconds(1);
    let mut late = Late::default();
    let mut reported = 0;

    loop {
        let mut is_done = true;
        for witness in &mut witnesses {
            let may_have_more = witness.collect(target, &mut late)?;
            is_done &= !may_have_more;
        }

        let bytes = std::mem::take(&mut late.unsaved).bytes;
        let Late { writes, deletions, .. } = &late;
        file.write_all(&bytes).context(path.display())?;
        if is_done || *writes > reported && interval.is_due() {
            reported = *writes;
            target.observer.note(&format!(
                "{writes} late writes and {deletions} deletions or expirations at the source; see {}",
                path.display()
            ));
        }

        if is_done {
            return Ok(file.sync_all().map(|()| *writes)?);
        }

        between_polls(target)?;
        if bytes.is_empty() {
            clock::pause(Duration::from_millis(50));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: only the database in which a command was sent decided whether it counted.
    #[test]
    fn commands_of_other_databases_count_if_they_change_the_migrated_one() {
        let options = MigrateOptions { from: Some("1".to_owned()), ..MigrateOptions::default() };
        let mut late = Late::default();
        for command in ["SET k v", "MOVE k 2", "MOVE k 1", "FLUSHALL"] {
            let words: Words = command.split(' ').map(Vec::from).collect();
            late.note_command(&options, "0", &words);
        }

        assert_eq!(late.writes, 2);
        assert!(late.unsaved.bytes.is_empty(), "replaying them would change other databases");
    }
}
