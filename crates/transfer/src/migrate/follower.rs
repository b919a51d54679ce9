//! Applies the replication stream of one primary to the target.

use super::link::{FullSync, Link};
use super::locator::{Locator, locked};
use super::pending::Pending;
use super::snapshot;
use super::state::{directory_of, position_key};
use super::target::Target;
use super::worker::Worker;
use crate::data::record::Words;
use crate::data::translate::{adapt, delay_expiry, may_be_expiration, other_namespace};
use crate::error::Result;
use crate::remote::replay::{Position, Replayer};
use std::sync::Arc;

pub(super) struct Follower {
    index: usize,
    pub(super) link: Arc<Link>,
    pub(super) worker: Worker<FullSync>,
    /// The position up to which the stream has been applied.
    pub(super) position: Position,
    replayer: Replayer,
}

impl Follower {
    /// Starts to follow the primary with this index. First copies its snapshot to the target, unless an earlier run has
    /// and the primary has not `offered` a new one.
    pub(super) fn open(
        target: &mut Target<'_>,
        index: usize,
        locator: &Arc<Locator>,
        offered: Option<FullSync>,
    ) -> Result<Follower> {
        let needs_snapshot = offered.is_some() || target.state.copies[index].replication_id.is_empty();
        let connection =
            if needs_snapshot { Some(snapshot::download(target, index, locator, offered)?) } else { None };

        // The stream is spooled to disk while the snapshot is loaded, so that it cannot fill the source's output buffer.
        let directory = directory_of(&target.options.work_dir, index);
        let (link, worker) = Link::start(&directory, &target.state.copies[index], locator, connection)?;
        snapshot::load(target, index)?;

        let position_namespace = target.claim_all()?;
        let copy = &target.state.copies[index];
        let mut replayer = Replayer::open(
            &target.loader.client.endpoint,
            &position_namespace,
            &position_key(index),
            copy.committed,
        )?;
        replayer.into = target.options.into.as_deref().map(Into::into);
        // Have the replayer collect failed commands, so that their keys can be copied instead.
        replayer.since_failure = Some(Vec::new());

        // After a new snapshot, the target has no position yet, and the stream starts at the snapshot's offset.
        let mut position = replayer.committed.clone();
        position.offset = position.offset.max(copy.snapshot_offset);
        Ok(Follower { index, link, worker, position, replayer })
    }

    /// Returns the number of commands that this follower has applied.
    pub(super) fn applied(&self) -> u64 {
        self.replayer.outcome.written
    }

    /// Applies the next commands of the spooled replication stream to the target, and returns whether there were any. The
    /// keys of commands that may have failed there are added to `pending`.
    pub(super) fn advance(&mut self, target: &mut Target<'_>, pending: &mut Pending) -> Result<bool> {
        let link = Arc::clone(&self.link);
        let start_offset = self.position.offset;

        // After a failover, the stream continues under another replication id, which a later run needs.
        let origin = locked(&link.origin).clone();
        let copy = &mut target.state.copies[self.index];
        if origin.replication_id != copy.replication_id {
            copy.replication_id = origin.replication_id;
            copy.address = origin.address;
            target.save()?;
        }

        self.share_namespaces(target);
        link.spool.read(start_offset, u64::MAX, &mut |words, offset| {
            self.position.offset = offset;
            self.apply(target, pending, words)
        })?;
        self.replayer.flush()?;

        // Rejected commands are not reported, because their keys are copied instead.
        self.replayer.outcome.rejected.clear();
        let since_failure = self.replayer.since_failure.replace(Vec::new()).unwrap_or_default();
        for (database, words, has_succeeded) in since_failure {
            pending.note_command(&database, &words, has_succeeded);
            // A flush names no keys, so after one that may have failed, all keys must be compared.
            if !has_succeeded && words[0].starts_with(b"FLUSH") {
                pending.note_gap();
            }
        }
        Ok(self.position.offset > start_offset)
    }

    /// Tells the replayer which namespaces a `FLUSHALL` empties, and which bookmark it must write again afterwards.
    fn share_namespaces(&mut self, target: &Target<'_>) {
        self.replayer.namespaces.clone_from(&target.state.claimed);
        self.replayer.bookmark.clone_from(&target.state.bookmark);
    }

    /// Queues one command of the replication stream for the target, unless it is outside the migration. If it cannot be
    /// replayed, its keys are added to `pending` to be copied instead; after `SWAPDB`, all keys must be compared.
    fn apply(&mut self, target: &mut Target<'_>, pending: &mut Pending, mut words: Words) -> Result<()> {
        let Some(support) = adapt(&mut self.position.namespace, &mut words) else { return Ok(()) };
        let options = target.options;
        let database = self.position.namespace.clone();
        let other = other_namespace(&words);

        let is_selected = match words[0].as_slice() {
            b"FUNCTION" | b"SCRIPT" => options.from.is_none(),
            // The switch copies the definitions of search indexes.
            name if name.starts_with(b"FT.") || name.starts_with(b"_FT.") => false,
            _ => options.is_affected_by(&database, &words),
        };
        if !is_selected || pending.is_foreign(&words) {
            return Ok(());
        }

        pending.writes += u64::from(!may_be_expiration(&words));
        match words[0].as_slice() {
            b"SWAPDB" => pending.note_gap(),
            b"FLUSHALL" | b"FLUSHDB" => self.flush_keys(target, pending, words)?,
            // `MOVE` and `COPY … DB` are not replayed: namespaces hold expiry since different times, so the key could
            // expire on arrival.
            _ if other.is_some() => {
                let databases =
                    other.into_iter().chain([database]).filter(|database| options.selects(database));
                let is_replayed = false;
                for database in databases {
                    pending.note_command(&database, &words, is_replayed);
                }
            }
            _ if support.is_err()
                || target
                    .loader
                    .exceeded_limit(0, words.iter().map(Vec::len).max().unwrap_or(0))
                    .is_some() =>
            {
                let is_replayed = false;
                pending.note_command(&database, &words, is_replayed);
            }
            _ => {
                let is_newly_claimed = target.claim(options.namespace_of(&database))?;
                if is_newly_claimed {
                    self.share_namespaces(target);
                }
                if let [name, .., code] = &words[..]
                    && name == b"FUNCTION"
                {
                    target.note_library(code)?;
                }

                let is_replayed = true;
                pending.note_command(&database, &words, is_replayed);
                delay_expiry(&mut words, target.loader.time_floor);
                self.replayer.push(words, self.position.clone())?;
            }
        }
        Ok(())
    }

    /// Applies the source's `FLUSHALL` or `FLUSHDB` to the migration's namespaces. If there are several primaries, it
    /// deletes only the keys in the slots of this one.
    fn flush_keys(&mut self, target: &mut Target<'_>, pending: &mut Pending, words: Words) -> Result<()> {
        pending.note_flush();
        let mut namespaces = target.state.claimed.clone();
        namespaces.retain(|name| {
            words[0] == b"FLUSHALL" || name == target.options.namespace_of(&self.position.namespace)
        });

        if target.state.copies.len() == 1 && !namespaces.is_empty() {
            return self.replayer.push(words, self.position.clone());
        }

        // The keys of the other primaries must stay, so this one's are deleted one by one, after its queued commands.
        self.replayer.flush()?;
        for namespace in &namespaces {
            target.delete_keys_of(self.index, namespace)?;
        }
        Ok(())
    }

    /// Records the position, and deletes the stream that is no longer needed.
    pub(super) fn trim(&mut self, target: &mut Target<'_>) -> Result<()> {
        self.replayer.skip_to(&self.position)?;
        // The previous position is used, because the target may not have synced the latest one to disk.
        let previous =
            std::mem::replace(&mut target.state.copies[self.index].committed, self.position.offset);
        self.link.spool.trim(previous)
    }
}
