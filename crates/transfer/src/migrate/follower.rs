//! Applies the spooled replication stream to the target.

use super::link::Link;
use super::target::Target;
use crate::clock::{self, Interval};
use crate::data::record::{Item, Words, describe_unsupported};
use crate::data::translate::{delay_expiry, interpret, other_namespace};
use crate::error::Result;
use crate::remote::own_keys::MIGRATION_POSITION_KEY;
use crate::remote::replay::{Position, Replayer};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const POLL_EVERY: Duration = Duration::from_millis(5);

/// The number of arrival times that are kept, one for each second of lag.
const ARRIVALS_MAX: usize = 86_400;

pub(super) struct Follower<'f> {
    pub(super) target: &'f mut Target,
    pub(super) link: &'f Link<'f>,
    /// The position up to which the stream has been applied.
    pub(super) position: Position,
    replayer: Replayer,
    /// Offsets that have not been applied, each with the time at which it was the end of the spool.
    arrivals: VecDeque<(u64, Instant)>,
    sample: Interval,
    report: Interval,
}

impl<'f> Follower<'f> {
    pub(super) fn open(target: &'f mut Target, link: &'f Link<'f>) -> Result<Follower<'f>> {
        let home = target.state.home.clone().unwrap_or_else(|| "0".to_owned());
        for namespace in [&home].into_iter().chain(&target.state.claimed.clone()) {
            target.claim(namespace)?;
        }
        let mut replayer = Replayer::open(
            &target.loader.client.endpoint,
            &home,
            MIGRATION_POSITION_KEY,
            target.state.copy.committed,
        )?;
        replayer.namespaces.clone_from(&target.state.claimed);
        replayer.bookmark.clone_from(&target.state.copy.bookmark);
        let mut position = replayer.committed.clone();
        position.offset = position.offset.max(target.state.copy.snapshot_offset);
        let (sample, report) = (Interval::of_seconds(1), Interval::of_seconds(10));
        Ok(Follower { target, link, position, replayer, arrivals: VecDeque::new(), sample, report })
    }

    /// Returns the number of commands that this process has applied.
    pub(super) fn applied(&self) -> u64 {
        self.replayer.outcome.written
    }

    /// Applies some commands that end at or before the offset `limit`, or waits briefly if there are none.
    pub(super) fn advance(&mut self, limit: u64) -> Result<()> {
        let (link, before) = (self.link, self.position.offset);
        link.spool.read(before, limit, &mut |words, offset| self.apply(words, offset))?;
        self.replayer.flush()?;
        self.check_replies()?;
        if self.position.offset == before {
            clock::pause(POLL_EVERY);
        }
        self.upkeep()
    }

    fn apply(&mut self, words: Words, offset: u64) -> Result<()> {
        self.position.offset = offset;
        match interpret(&mut self.position.namespace, words) {
            Some(Item::Command(namespace, mut words)) => {
                if let Some(limit) =
                    self.target.loader.exceeded_limit(0, words.iter().map(Vec::len).max().unwrap_or(0))
                {
                    return self.target.diverge(format!("the source has written a {limit}"));
                }
                for namespace in other_namespace(&words).into_iter().chain([namespace]) {
                    if self.target.claim(&namespace)? {
                        self.replayer.namespaces.insert(namespace.to_string());
                        self.replayer.bookmark.clone_from(&self.target.state.copy.bookmark);
                    }
                }
                delay_expiry(&mut words, self.target.loader.time_floor);
                self.replayer.push(words, self.position.clone())?;
                self.check_replies()
            }
            Some(Item::Unsupported { namespace, kind, key }) => self.target.diverge(format!(
                "the source has executed the unsupported {kind} ({})",
                describe_unsupported(&namespace, key.as_deref())
            )),
            _ => Ok(()),
        }
    }

    fn check_replies(&mut self) -> Result<()> {
        self.replayer
            .outcome
            .rejected
            .first()
            .map_or(Ok(()), |first| self.target.diverge(format!("the target refused the {first}")))
    }

    fn upkeep(&mut self) -> Result<()> {
        let end = self.link.spool.end();
        if self.sample.is_due() && self.arrivals.len() < ARRIVALS_MAX {
            self.arrivals.push_back((end, clock::now()));
        }
        self.arrivals.drain(..self.arrivals.partition_point(|(offset, _)| *offset <= self.position.offset));
        if !self.report.is_due() {
            return Ok(());
        }
        let (bytes, seconds) = (
            end.saturating_sub(self.position.offset),
            self.arrivals.front().map_or(0, |(_, time)| time.elapsed().as_secs()),
        );
        self.link
            .observer
            .note(&format!("following: {} commands applied, lag {bytes} bytes, {seconds} s", self.applied()));
        self.target.check_still_held()?;
        // The previous position is used, because the target may not have synced the latest one to disk.
        self.link
            .spool
            .trim(std::mem::replace(&mut self.target.state.copy.committed, self.replayer.committed.offset))?;
        self.confirm_and_save()
    }

    /// Stops the migration if the target has lost writes.
    pub(super) fn confirm_and_save(&mut self) -> Result<()> {
        self.target.confirm_and_save()?;
        self.replayer.bookmark.clone_from(&self.target.state.copy.bookmark);
        Ok(())
    }
}
