//! The task of a standby: it reads the next changes of its source while it applies the previous ones.

use crate::apply::too_large;
use crate::messages::{Change, Changes, Description, PAGE_BYTES, Request};
use crate::page_size;
use crate::peer::{Peer, is_gone};
use crate::site::{Result, failure, text_of};
use crate::source::WAIT;
use crate::target::Target;
use crate::task::Task;
use kvorum_catalog::link::Role;
use kvorum_history::{Position, Stamp};
use kvorum_model::{Cause, Code};
use kvorum_node::{is_mutated, reach};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The least time between two requests, so that a nearby standby does not commit each transaction by itself.
const REQUEST_EVERY: Duration = Duration::from_millis(10);

impl Task<'_> {
    pub(crate) async fn follow(&self, address: &str) -> Result<()> {
        let result = self.follow_history(address).await;
        if result.as_ref().is_err_and(|error| error.code() == Code::RolledBack) {
            // The rollback can be detected only while the source's history covers it. Store a position that matches no
            // source, so that the standby keeps refusing this one afterwards.
            let mut target = self.claim().await?;
            target.position.source.recoveries = u64::MAX;
            target.commit(Vec::new()).await?;
        }
        result
    }

    async fn follow_history(&self, address: &str) -> Result<()> {
        let (site, link) = (self.site, self.link());
        let mut peers = [self.peer(address)?, self.peer(address)?];
        peers[0].seen = site.position_of_standby(self.info).await?.unwrap_or_default().source;
        let mut source = peers[0].describe().await?;
        let mut target = self.claim().await?;
        let reason = loop {
            let known = target.position.source;
            self.check_source(address, &source, known)?;
            if !source.history.has_history_of(known) {
                break failure("the source has been replaced by a copy");
            } else if target.position.recoveries != link.recoveries {
                break failure("this cluster has been recovered from a disaster");
            }
            (target.position.term, target.position.history_ms) = (source.link.term, source.history_ms);
            target.position.source.revision = source.link.revision;
            target.stay_above(source.epoch).await?;
            match self.stream(&mut target, &mut peers, &source).await {
                Err(error) if is_gone(&error) || error.cause() == Cause::TooLarge => break error,
                other => other?,
            }
            if has_all(&target, &source) {
                reach!("standby/caught-up-for-switch");
                return self.take_over(address, &source, &target.position).await;
            }
            source = peers[0].describe().await?;
        };
        let (namespace, reason) = (&self.info.name, text_of(&reason));
        tracing::warn!(
            event = "standby_copies_again",
            namespace,
            "the standby {namespace} must copy {address} again: {reason}"
        );
        site.set_role(
            self.info,
            Role::Copying { source: address.to_owned(), seen: target.position.source, has_state: true },
        )
        .await
    }

    /// Applies changes until the source's link or epoch changes, or until the last write before a switch is applied.
    async fn stream(
        &self,
        target: &mut Target<'_>,
        [reader, fetcher]: &mut [Peer<'_>; 2],
        source: &Description,
    ) -> Result<()> {
        let (node, (sender, mut pages)) = (&self.site.node, mpsc::channel(1));
        let after = Position::end_of(Stamp(target.position.source.stamp));
        if has_all(target, source) {
            return Ok(());
        }
        let read = self.read_pages(reader, source, after, sender);
        let write = async move {
            let mut pending: Vec<Change> = Vec::new();
            while let Some((current_ms, page)) = pages.recv().await {
                pending.extend(page.changes);
                let end = page.end.completed();
                let unfinished = pending.split_off(pending.partition_point(|change| change.stamp <= end));
                let is_due = current_ms.abs_diff(target.position.current_ms) >= WAIT.as_millis() as u64 / 2;
                if !pending.is_empty() || is_due || source.last_stamp.is_some() {
                    if is_mutated!("standby-splits-transactions") {
                        let half: Vec<_> = pending.drain(..pending.len() / 2).collect();
                        target.apply(fetcher, &half, end, current_ms).await?;
                    }
                    target.apply(fetcher, &pending, end, current_ms).await?;
                }
                pending = unfinished;
                if pending.iter().map(Change::bytes).sum::<usize>() as u64 > node.settings().memory_bytes / 8
                {
                    return Err(too_large());
                }
                self.report(None).await;
            }
            Ok(())
        };
        // What has arrived is applied even if the source is then lost.
        let (read, written) = tokio::join!(read, write);
        written.and(read)
    }

    /// Sends the pages after a position, each with the time of this cluster up to which it is complete.
    async fn read_pages(
        &self,
        reader: &mut Peer<'_>,
        source: &Description,
        mut after: Position,
        sender: mpsc::Sender<(u64, Changes)>,
    ) -> Result<()> {
        let node = &self.site.node;
        let mut bytes = PAGE_BYTES;
        while let Ok(slot) = sender.reserve().await {
            let (sent_ms, sent) = (node.now_ms(), Instant::now());
            let page: Changes =
                reader.ask(Request::changes(source.history, after, source.link.revision, bytes)).await?;
            after = page.end;
            let is_behind = after.completed() < page.present;
            bytes = page_size::next(bytes, is_behind, sent.elapsed(), node.settings().memory_bytes);
            reader.seen.last_change =
                page.changes.last().map(|last| last.stamp.0).or(reader.seen.last_change);
            let is_last = page.epoch > source.epoch
                || page.revision > source.link.revision
                || source.last_stamp.is_some_and(|last| after.completed().0 >= last);
            let behind_ms = page.present.time_ms().saturating_sub(after.completed().time_ms());
            slot.send(((sent_ms + page.waited_ms).saturating_sub(behind_ms), page));
            if is_last {
                break;
            }
            tokio::time::sleep_until(sent + REQUEST_EVERY).await;
        }
        Ok(())
    }
}

fn has_all(target: &Target<'_>, source: &Description) -> bool {
    source.last_stamp.is_some_and(|last| target.position.source.stamp >= last)
}
