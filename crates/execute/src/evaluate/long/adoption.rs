//! The steps of the slow path under the latches: sending a unit there, and adopting the result of its run.

use super::footprint::Footprint;
use super::output::{Output, Writes};
use super::state::{FinishedRun, LongState, Outcome, RUNS_MAX, UnitProgress};
use super::unit::LongUnit;
use crate::base::owned_requests::OwnedRequests;
use crate::base::request::{Request, TransactionMode};
use crate::evaluate::across::task::replace_version_if;
use crate::evaluate::disk::cache_miss::{Capacity, Needs, Obstacle};
use crate::evaluate::disk::fetched::Fetched;
use crate::evaluate::site::{Isolation, Read, Site};
use crate::evaluate::view::BufferView;
use kvorum_catalog::full_disk::FullDisk;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{Error, Mode, NamespaceId};
use kvorum_model::{Cause, Flags, Keyspace, Reply, Run, Stop, expired_since};
use std::collections::BTreeSet;
use std::sync::Arc;

impl<'f, S: Site> BufferView<'f, '_, S> {
    /// Returns what the current unit has fetched. In a pipeline, only the first request has been blocked before.
    fn own_fetched(&self) -> &'f Fetched {
        if self.isolation == Isolation::All || self.index == 0 { self.fetched } else { Fetched::none() }
    }

    /// Returns whether the current unit has taken the slow path.
    #[inline]
    pub(crate) fn is_long(&self) -> bool {
        self.own_fetched().long.progress.is_some()
    }

    /// Returns whether the current unit may wait for another read, instead of taking the slow path.
    pub(crate) fn may_prefetch(&self) -> bool {
        self.own_fetched().prefetches < self.local.limits.thresholds.prefetches
    }

    /// Returns what a blocked command, script or transaction needs before it is evaluated again. That is a run on the
    /// slow path if it needs too much work, or has used up its disk reads or its waits for held keys.
    pub(crate) fn needs_for(
        &self,
        obstacle: Obstacle,
        requests: &[Request<'_>],
        transaction: Option<TransactionMode>,
    ) -> Needs {
        let state = &self.own_fetched().long;
        let may_be_brief = matches!(obstacle, Obstacle::Needs(_));
        match obstacle {
            // The commands of an available namespace read only the strings that they name.
            Obstacle::Needs(needs) if self.namespace.mode() == Mode::Available => return needs,
            // A flush by itself only ever waits.
            Obstacle::Needs(needs)
                if transaction.is_none() && !matches!(requests[0].spec.run, Run::Data(_)) =>
            {
                return needs;
            }
            // The request stops waiting for the holds of others, and queues on the slow path for a turn of its own.
            Obstacle::Needs(Needs::Turn(_)) if self.is_long() || !state.may_wait() => {}
            Obstacle::Needs(needs) if !needs.is_prefetch() || self.may_prefetch() => return needs,
            Obstacle::Needs(_) | Obstacle::TooLong => {}
        }

        let known = self.progress_of(state, requests).map(|progress| Arc::clone(&progress.unit));
        Needs::Long(known.unwrap_or_else(|| Arc::new(self.to_long_unit(requests, transaction, may_be_brief))))
    }

    /// Returns the progress on the slow path, unless it belongs to other requests or to other databases.
    fn progress_of<'s>(&self, state: &'s LongState, requests: &[Request<'_>]) -> Option<&'s UnitProgress> {
        let is_same = |unit: &LongUnit| {
            unit.requests.are(requests) && unit.databases == self.databases_flushed_by(requests)
        };
        state.progress.as_deref().filter(|progress| is_same(&progress.unit))
    }

    fn databases_flushed_by(&self, requests: &[Request<'_>]) -> Vec<NamespaceId> {
        let flushes_all =
            requests.iter().any(|request| matches!(request.spec.run, Run::Keyspace(Keyspace::FlushAll)));
        if flushes_all { self.local.namespaces.databases().all().collect() } else { Vec::new() }
    }

    /// Copies the requests into a unit that can run on the slow path, without latches. `may_be_brief` means that it goes
    /// there for disk reads or held keys, not for the amount of its work.
    fn to_long_unit(
        &self,
        requests: &[Request<'_>],
        transaction: Option<TransactionMode>,
        may_be_brief: bool,
    ) -> LongUnit {
        let databases = self.databases_flushed_by(requests);
        let mut namespaces = BTreeSet::from_iter(requests.iter().map(|request| request.namespace));
        namespaces.extend(&databases);

        LongUnit {
            requests: OwnedRequests::of(requests),
            transaction,
            shards: namespaces.into_iter().map(|namespace| self.shards(namespace)).collect(),
            databases,
            is_replicated: self.site.led_group().is_some(),
            may_be_brief,
            seed: self.seeds.of(self.index, &self.local.cursors),
        }
    }

    /// Returns the replies and the writes of the unit's last run. Fails with [`Stop::TooLong`] if it must run again.
    /// The unit is a command, script or transaction that has run on a snapshot without latches (the slow path). After
    /// `RUNS_MAX` runs that could not be used, it fails with an error for the client. The caller stores the writes.
    pub(crate) fn adopt(&mut self, requests: &[Request<'_>]) -> Result<(Vec<Reply>, Writes), Stop> {
        let progress = self.progress_of(&self.own_fetched().long, requests).ok_or(Stop::TooLong)?;
        let run = match progress.outcome.as_ref().ok_or(Stop::TooLong)? {
            Outcome::AwaitsUnlock => {
                // The run has not begun, because it needs all keys (`None`), and some were locked.
                self.stop_if_locked([None])?;
                return Err(Stop::TooLong);
            }
            Outcome::Ran(run) => run,
        };

        if !self.validate(progress, run)? {
            if progress.plan.earlier_runs + 1 < RUNS_MAX {
                return Err(Stop::TooLong);
            }
            let text =
                format!("the request was interrupted in each of {RUNS_MAX} runs: nothing was executed");
            return Err(Error::TryAgain(text).error_reply().into());
        }

        let footprint = &run.footprint;
        let Output { replies, writes, audience_changes, .. } =
            run.output.lock().take().expect("it was validated");
        // The replies wait until the data and the expiry that the run has seen can no longer be rolled back.
        self.site.depend_on(Read::Snapshot(footprint.basis.snapshot.sequence()));
        if let Some(expired_ms) = footprint.expired_ms {
            self.site.depend_on(Read::Expired(expired_ms));
        }

        let mut replies = replies?;
        if footprint.uses_versions {
            self.site.expose_versions();
            self.correct_versions(footprint, requests, &mut replies);
        }

        // Clients have begun to cache values or to wait for elements since the run, so it has not notified them.
        if audience_changes != self.local.pubsub.audience_changes() {
            self.announce(&writes, &mut replies);
        }
        Ok((replies, writes))
    }

    /// Returns whether the output of a run on the slow path can be adopted now, or `false` if the unit must run again,
    /// for example because a key that it has used was written or is held by another unit. A run without writes has taken
    /// effect at its snapshot. Stops the evaluation if it first needs latches, an unlock or capacity.
    fn validate(&mut self, progress: &UnitProgress, run: &FinishedRun) -> Result<bool, Stop> {
        let footprint = &run.footprint;
        let is_latched = footprint.shards.iter().all(|shard| self.site.pending_reads_in(*shard).is_some());
        if footprint.leaves_group || !is_latched {
            return Err(self.stop_for_shards(None));
        }

        let output = run.output.lock();
        // The run was interrupted. If a locked key was the reason, the next run waits for its release.
        let Some(output) = &*output else {
            self.stop_if_locked(footprint.locked_key.as_ref().map(Option::as_deref))?;
            return Ok(false);
        };

        // A flush by another client may have removed staged elements, which a command would report as damage.
        let cause = output.replies.as_ref().err().map(|error| error.cause());
        let is_final =
            !footprint.has_staged || matches!(cause, Some(Cause::ScriptKilled | Cause::ScriptAborted));
        if output.writes.is_empty() && is_final {
            return Ok(true);
        }

        let keys = footprint.keys().map(|(_, key)| Some(key));
        self.stop_if_locked(keys.chain(footprint.has_all_keys.then_some(None)))?;
        if !footprint.is_unwritten(&self.site) || self.may_revive(progress, footprint) {
            return Ok(false);
        }

        // A key would be stored already expired, because the result has waited. Only the first run is rejected for that,
        // because among many short times to live one always ends meanwhile.
        if progress.plan.earlier_runs == 0 && output.has_expired_waiting(self.now_ms) {
            return Ok(false);
        }

        let replicates = progress.unit.requests.specs().any(|spec| spec.flags.has(Flags::REPLICATES));
        for (namespace, effects) in &output.writes {
            self.namespace = *namespace;
            if !replicates {
                self.local.namespaces.check_writable(*namespace)?;
            }

            // A script that has seen the version of its own write is valid only if the write really gets that version.
            let is_as_seen = |key: &[u8]| {
                seen_version(footprint, *namespace, key)
                    == Some(self.site.next_version(*namespace, key, None))
            };
            let gets_seen_versions = !footprint.reveals_versions
                || effects.as_slice().iter().all(|effect| is_as_seen(effect.key()));
            if !gets_seen_versions
                || self.check_hold_on_all(*namespace).is_err()
                || self.check_holds(effects).is_err()
            {
                // The unit runs again instead of waiting for the hold that these checks may have met.
                self.missing.take();
                return Ok(false);
            }
        }

        self.check_capacity()?;
        Ok(true)
    }

    /// Returns whether another request may have seen something expire that the run has seen alive. Storing the run's
    /// writes could then bring an expired key back. That is ruled out if nothing that it has seen has expired since, or
    /// if its hold has kept all others from looking.
    fn may_revive(&self, progress: &UnitProgress, footprint: &Footprint) -> bool {
        let has_passed = progress.unit.shards.iter().any(|shards| {
            let expiry_ms = self.local.namespaces.expiry_time(shards.first.namespace, self.now_ms);
            expired_since(footprint.first_expiry_ms, expiry_ms).is_some()
        });
        let is_held = progress.plan.holds_all || !footprint.has_all_keys && !footprint.basis.has_locks();
        has_passed && !(is_held && progress.hold.as_ref().is_some_and(|hold| !hold.is_exposed()))
    }

    /// Stops the evaluation while a transaction across groups has locked any of `keys`, where `None` stands for all.
    fn stop_if_locked<'k>(&self, keys: impl IntoIterator<Item = Option<&'k [u8]>>) -> Result<(), Stop> {
        let Some(contacts) = self.site.lock_contacts() else { return Ok(()) };
        // A write waits for any lock, whereas a read would wait only for a prepared write.
        contacts.note_write();
        for key in keys {
            contacts.use_key(key);
        }

        match contacts.awaited() {
            Some(keys) => Err(self.stop_for(Needs::Unlock(keys))),
            None => Ok(()),
        }
    }

    /// Stops the evaluation while writes have to wait, because a refused write would waste the run. A leader
    /// has checked that already.
    fn check_capacity(&self) -> Result<(), Stop> {
        let refusal =
            FullDisk::admission(&self.local.store).err().filter(|_| self.site.led_group().is_none());
        match refusal.and_then(|error| self.retry_delay(&error.into())) {
            Some(retry_after) => Err(self.stop_for(Needs::Capacity(Capacity { from: 0, retry_after }))),
            None => Ok(()),
        }
    }

    /// Gives `SETV` and `GETV` the versions at which the writes are stored.
    fn correct_versions(&self, footprint: &Footprint, requests: &[Request<'_>], replies: &mut [Reply]) {
        for (request, reply) in requests.iter().zip(replies) {
            let key = request.args.at(1);
            let is_own = |version| seen_version(footprint, request.namespace, key) == Some(version);
            replace_version_if(request, reply, is_own, |_| {
                self.site.next_version(request.namespace, key, None)
            });
        }
    }

    /// Reports the written keys to the clients that have begun to cache values or to wait for elements during the run.
    /// The messages are attached to the last reply, after those that it already has.
    fn announce(&self, writes: &Writes, replies: &mut [Reply]) {
        let Some(last) = replies.last_mut() else { return };
        let mut messages = Vec::new();
        last.take_messages(&mut messages);
        for (namespace, effects) in writes {
            messages.extend(self.local.pubsub.announcements(*namespace, effects));
        }
        *last = std::mem::replace(last, Reply::Nil).publishing(messages);
    }
}

fn seen_version(footprint: &Footprint, namespace: NamespaceId, key: &[u8]) -> Option<u64> {
    footprint.basis.group(shard_of(namespace, key)).map(|group| group.next_version)
}
