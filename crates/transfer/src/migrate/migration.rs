//! Keeps the target up to date with all primaries, and compares all keys.

use super::lag::Lag;
use super::primary::{Attempt, Feed, Primary};
use super::reconcile::{Findings, PAGE_KEYS, Round};
use super::target::Target;
use crate::clock::{self, Interval};
use crate::data::record::Namespace;
use crate::error::Result;
use crate::remote::client::{Client, Databases};
use crate::remote::scan::KeyCursor;
use crate::remote::sizes::ask_each;
use crate::reply::Reply;
use crate::report::Progress;
use std::time::{Duration, Instant};

const CATCH_UP_WITHIN: Duration = Duration::from_secs(120);

/// Called between pages. It ends a comparison that is no longer wanted.
pub(super) type Check<'c> = &'c dyn Fn() -> Attempt<()>;

pub(super) struct Migration<'m> {
    pub(super) target: Target<'m>,
    pub(super) primaries: Vec<Primary>,
    pub(super) findings: Findings,
    /// While the source takes no writes, the time by which the switch must be decided.
    pub(super) final_deadline: Option<Instant>,
    lag: Lag,
    sample: Interval,
    report: Interval,
    reconciliation: Interval,
}

impl<'m> Migration<'m> {
    pub(super) fn new(target: Target<'m>, primaries: Vec<Primary>) -> Migration<'m> {
        Migration {
            target,
            primaries,
            findings: Findings::default(),
            final_deadline: None,
            lag: Lag::default(),
            sample: Interval::of_seconds(1),
            report: Interval::of_seconds(10),
            reconciliation: Interval::of_seconds(1),
        }
    }

    /// Takes in some writes of each primary, and returns whether more may be waiting. At intervals, it also samples the
    /// lag, and saves the state and reports the progress.
    pub(super) fn advance(&mut self) -> Result<bool> {
        let mut is_busy = false;
        let mut applied = 0;
        let mut received = 0;
        for primary in &mut self.primaries {
            is_busy |= primary.advance(&mut self.target)?;
            if let Feed::Stream(follower) = &primary.feed {
                applied += follower.position.offset;
                received += follower.link.spool.end();
            }
        }

        if self.sample.is_due() {
            self.lag.sample(applied, received, clock::now());
        }
        if self.report.is_due() {
            self.checkpoint()?;
        }
        Ok(is_busy)
    }

    /// Saves the state after confirming that the target has lost nothing, deletes the applied part of each replication
    /// stream from disk, and reports the progress to the operator.
    fn checkpoint(&mut self) -> Result<()> {
        self.target.check_still_held()?;
        self.target.confirm_and_save()?;

        let mut commands = 0;
        let mut silence = Duration::ZERO;
        for primary in &mut self.primaries {
            match &mut primary.feed {
                Feed::Stream(follower) => {
                    commands += follower.applied();
                    silence = silence.max(follower.link.silence());
                    follower.trim(&mut self.target)?;
                }
                Feed::Notifications(subscription) => silence = silence.max(subscription.silence()),
            }
        }

        let keys = self.pending_keys();
        let lag = self.lag.report(clock::now(), silence);
        // With `--scan` there is no replication stream, so the lag is shown only while a primary is out of reach.
        let stream = match self.target.options.scan {
            true if silence.is_zero() => String::new(),
            true => format!(", {lag}"),
            false => format!(", {commands} commands applied, {lag}"),
        };
        self.target.observer.note(&format!("following: {keys} keys to read again{stream}"));
        Ok(())
    }

    pub(super) fn pending_keys(&self) -> usize {
        self.primaries.iter().map(|primary| primary.pending.len()).sum()
    }

    pub(super) fn has_gap(&self) -> bool {
        self.primaries.iter().any(|primary| primary.pending.has_gap)
    }

    /// Valkey also reports a write such as `EXPIRE key 0` as an expiration, so these can be ignored only after all writes
    /// have been taken in.
    pub(super) fn set_ignores_expirations(&mut self, ignores: bool) {
        for primary in &mut self.primaries {
            primary.pending.ignores_expirations = ignores;
        }
    }

    fn deadline(&self) -> Instant {
        self.final_deadline.unwrap_or_else(|| clock::now() + CATCH_UP_WITHIN)
    }

    /// Takes in all writes that the primaries have executed so far. Fails if slots of the source have moved, and declines
    /// if the deadline passes.
    pub(super) fn catch_up(&mut self) -> Attempt<()> {
        let deadline = self.deadline();
        for primary in &mut self.primaries {
            primary.check_slots(&mut self.target)?;
            primary.catch_up(&mut self.target, deadline)?;
        }
        Ok(())
    }

    /// Does the periodic work, at most once a second: fails if slots of the source have moved, then compares the pending
    /// keys that are due with the source, and copies those that differ. Returns `false` if it was too early to do
    /// anything.
    pub(super) fn reconcile_periodically(&mut self) -> Attempt<bool> {
        if !self.reconciliation.is_due() {
            return Ok(false);
        }

        for primary in &mut self.primaries {
            primary.check_slots(&mut self.target)?;
        }
        let no_size_limit = || Ok(u64::MAX);
        self.reconcile_pending(Some(clock::now()), &no_size_limit)?;
        // The interval starts again, so that a running comparison of all keys gets its turn however long this has taken.
        self.reconciliation = Interval::of_seconds(1);
        Ok(true)
    }

    /// Compares the pending keys with the source once, and copies those that differ. With `due_at`, only the keys that
    /// are due by then are read. A key that is written meanwhile stays pending, and so does one above `bytes_max` unless
    /// the target may have missed a write to it.
    pub(super) fn reconcile_pending(
        &mut self,
        due_at: Option<Instant>,
        bytes_max: &dyn Fn() -> Attempt<u64>,
    ) -> Attempt<()> {
        for index in 0..self.primaries.len() {
            for (database, keys) in self.primaries[index].pending.list(due_at) {
                for page in keys.chunks(PAGE_KEYS) {
                    self.reconcile(index, &database, page, bytes_max()?)?;
                }
            }
        }
        Ok(())
    }

    /// Takes in waiting writes, then compares `keys` of the primary with this index with the target, and copies those
    /// that differ. Keys above `bytes_max` are left out unless the target may have missed a write to them.
    fn reconcile(
        &mut self,
        index: usize,
        database: &Namespace,
        keys: &[Vec<u8>],
        bytes_max: u64,
    ) -> Attempt<()> {
        self.advance()?;
        let deadline = self.deadline();
        let is_final = self.final_deadline.is_some();
        let target = &mut self.target;
        let primary = &mut self.primaries[index];
        let findings = &mut self.findings;
        Round { target, primary, findings, database, deadline, is_final }.run(keys, bytes_max)
    }

    /// Compares all keys of both sides. Afterwards each key is equal or pending, unless there is a new gap.
    ///
    /// A pending key is listed for another comparison. A gap means that keys may differ that are not listed;
    /// a successful run clears an earlier one. `check` is called for each page, and can end the run.
    pub(super) fn compare_all(&mut self, check: Check<'_>) -> Attempt<()> {
        self.catch_up()?;
        self.target.check_still_held()?;

        self.findings = Findings::default();
        let had_gap = self.has_gap();
        for Primary { pending, .. } in &mut self.primaries {
            pending.has_gap = false;
            pending.is_comparing = true;
        }

        // The final catch-up happens while `is_comparing` is set, so that all writes made during the scans are listed.
        let result = self
            .delete_extra_keys(check)
            .and_then(|()| self.compare_source_keys(check))
            .and_then(|()| self.catch_up());

        for Primary { pending, .. } in &mut self.primaries {
            pending.has_gap |= had_gap && result.is_err();
            pending.is_comparing = false;
        }
        result
    }

    /// Scans all selected keys of each primary, and copies those that differ or are missing at the target. `check` is
    /// called for each page, and can end the scan.
    fn compare_source_keys(&mut self, check: Check<'_>) -> Attempt<()> {
        let options = self.target.options;
        for index in 0..self.primaries.len() {
            let databases = match &options.from {
                Some(only) => Databases::from([(only.clone(), None)]),
                None => self.primaries[index].ask(Client::databases)?,
            };
            for database in databases.keys() {
                let mut cursor = KeyCursor::default();
                while let Some(mut keys) =
                    self.primaries[index].ask(|client| cursor.next(client, database))?
                {
                    keys.retain(|key| self.primaries[index].pending.owns(key));
                    check()?;
                    self.reconcile(index, &database.as_str().into(), &keys, u64::MAX)?;

                    self.findings.keys += keys.len() as u64;
                    self.target.observer.progress(Progress {
                        records: self.findings.keys,
                        ..Progress::new("comparing", None)
                    });
                    // A scan can take long, so the keys that become pending meanwhile are handled between its pages.
                    self.reconcile_periodically()?;
                }
            }
        }
        Ok(())
    }

    /// Scans the target for keys that their primary does not have, and reconciles them, which deletes those that are
    /// still missing there. `check` is called for each page, and can end the scan.
    fn delete_extra_keys(&mut self, check: Check<'_>) -> Attempt<()> {
        for namespace in self.target.state.claimed.clone() {
            let database = self.target.options.database_of(&namespace);
            let mut cursor = KeyCursor::default();
            while let Some(keys) = cursor.next(&mut self.target.loader.client, &namespace)? {
                check()?;
                for index in 0..self.primaries.len() {
                    let keys = Vec::from_iter(
                        keys.iter()
                            .map(Vec::as_slice)
                            .filter(|key| self.target.state.copies[index].owns(key)),
                    );

                    let found = self.primaries[index].ask(|client| {
                        ask_each(client, &database, &keys, |batch, _, key| batch.push(&[b"EXISTS", key]))
                    })?;
                    let extra = keys.iter().zip(found).filter(|(_, found)| *found != Ok(Reply::Integer(1)));
                    let extra_keys = Vec::from_iter(extra.map(|(key, _)| key.to_vec()));
                    self.reconcile(index, &database, &extra_keys, u64::MAX)?;
                }
                self.reconcile_periodically()?;
            }
        }
        Ok(())
    }
}
