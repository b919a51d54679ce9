//! The task of a standby: it reads the next changes of its source while it applies the previous ones.

use crate::apply::{Step, bytes_of, too_large};
use crate::backlog::{Advance, Backlog};
use crate::members::Members;
use crate::messages::{Changes, Cut, Description, MemberChange, PAGE_BYTES, Request};
use crate::page_size;
use crate::peer::{NAMESPACES_CHANGED, Peer, is_gone, unreadable};
use crate::site::{Result, failure, subject_of, text_of};
use crate::source::WAIT;
use crate::source_clock::SourceClock;
use crate::target::Target;
use crate::task::Task;
use kvorum_catalog::link::{Point, Role};
use kvorum_history::{Position, Stamp};
use kvorum_model::{Cause, Code, Content, ErrorReply};
use kvorum_node::{has_test_mutation, reach};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The least time between two requests, so that a nearby standby does not commit each transaction by itself.
const REQUEST_EVERY: Duration = Duration::from_millis(10);
/// The least time for each member, because the source examines all of them for each request.
const REQUEST_EVERY_MEMBER: Duration = Duration::from_micros(400);

/// The connections to the source: one reads pages, while the other fetches what the previous page lacks.
struct Peers<'s> {
    reader: Peer<'s>,
    fetcher: Peer<'s>,
}

/// A page, with the time of this cluster up to which it is complete.
struct Arrival {
    cut: Cut,
    current_ms: u64,
    clock: SourceClock,
}

impl Task<'_> {
    /// Runs the role `Standby`: applies the changes of the source at `address`. If the source turns out to have been
    /// rolled back, stores that fact before returning the error.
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

    /// Applies the changes of the source at `address` until this standby takes over in a switch, or must copy the source
    /// again, in which case it takes the role `Copying`. Other errors are returned.
    async fn follow_history(&self, address: &str) -> Result<()> {
        let mut target = self.claim().await?;
        if self.link().covers_cluster {
            // Some caches are not replicated, so the primary would never invalidate the entries that they have here.
            Box::pin(target.empty_caches()).await?;
        }

        let mut peers = Peers { reader: self.peer(address)?, fetcher: self.peer(address)? };
        let mut backlog = Backlog::default();
        let reason = loop {
            match self.follow_until_change(address, &mut target, &mut peers, &mut backlog).await {
                Ok(Outcome::Changed) => {}
                Ok(Outcome::TookOver) => return Ok(()),
                Ok(Outcome::MustCopy(reason)) => break reason,
                Err(error) if is_gone(&error) || error.cause() == Cause::TooLarge => break error,
                Err(error) => return Err(error),
            }
        };

        let namespace = &self.info.name;
        tracing::warn!(
            event = "standby_copies_again",
            namespace,
            "{} must copy {address} again: {}",
            subject_of(self.info),
            text_of(&reason)
        );
        let role =
            Role::Copying { source: address.to_owned(), seen: target.position.source, has_state: true };
        self.site.set_role(self.info, role).await
    }

    /// Follows the source for as long as its description and the members stay the same. Takes over if the source has
    /// stopped its writes for a switch and all of them have been applied. Returns `MustCopy` if the position is no longer
    /// valid.
    async fn follow_until_change(
        &self,
        address: &str,
        target: &mut Target<'_>,
        peers: &mut Peers<'_>,
        backlog: &mut Backlog,
    ) -> Result<Outcome> {
        let mut members = self.site.load_members(self.info, &target.position).await?;
        // Each new connection checks that the source still has these states, in order to detect a rollback.
        for peer in [&mut peers.reader, &mut peers.fetcher] {
            peer.seen = members.newest();
            peer.seen_definitions = members.roster.is_some().then_some(target.position.source);
        }

        let source = peers.reader.describe().await?;
        let known = target.position.source;
        self.check_source(address, &source, known)?;
        if !source.history.has_history_of(known) {
            return Ok(Outcome::MustCopy(failure("the source has been replaced by a copy")));
        } else if target.position.recoveries != self.link().recoveries {
            return Ok(Outcome::MustCopy(failure("this cluster has been recovered from a disaster")));
        }

        target.position.term = source.link.term;
        target.position.history_ms = source.history_ms;
        target.position.source.revision = source.link.revision;
        self.drop_retired(target, &mut members.roster).await?;
        self.site.raise_epochs_above(members.namespaces(), source.epoch).await?;
        self.copy_indexes(&source).await?;

        if !has_last_write_of_switch(target, &source) {
            self.stream(target, &mut members, peers, backlog, &source).await?;
        }
        // Streaming ends at the last write of a switch, or else because something has changed at the source.
        if !has_last_write_of_switch(target, &source) {
            return Ok(Outcome::Changed);
        }

        reach!("standby/caught-up-for-switch");
        for content in Content::ALL {
            match content {
                // The source has stopped changing these before it gave this description, so the standby has them all.
                Content::Keys | Content::Indexes => {}
                // A standby cluster has copied them with the keys. The standby of a namespace has its own, or takes
                // those of the namespace that it replaces.
                Content::Settings => {}
                // The standby has recorded its own while it applied the changes.
                Content::History => {}
                Content::RequestIds => {
                    self.site.copy_request_ids(&mut peers.fetcher, &members, &source).await?;
                }
            }
        }
        self.take_over(address, &source, &target.position).await.map(|()| Outcome::TookOver)
    }

    /// Applies changes until the source's link, epoch or members change, or until the last write before a switch is applied.
    /// `reader` reads the next page while the previous one is applied, for which `fetcher` gets whatever else is needed.
    async fn stream(
        &self,
        target: &mut Target<'_>,
        members: &mut Members,
        Peers { reader, fetcher }: &mut Peers<'_>,
        backlog: &mut Backlog,
        source: &Description,
    ) -> Result<()> {
        let (sender, mut arrivals) = mpsc::channel(1);
        let points = members.list.iter().map(|member| member.record.source).collect();
        let read = self.read_pages(reader, source, points, sender);

        let write = async move {
            // Reading starts at the applied states, so the changes that were held back arrive again.
            backlog.changes.clear();
            while let Some(arrival) = arrivals.recv().await {
                let has_same_members =
                    self.apply_page(target, members, fetcher, backlog, arrival, source).await?;
                // Progress clears the error that this task may have reported.
                self.report(None).await;
                if !has_same_members {
                    break;
                }
            }
            Ok::<_, ErrorReply>(())
        };

        // What has arrived is applied even if the source is then lost.
        let (read, written) = tokio::join!(read, write);
        written?;
        match read {
            // Restarting the task would lose the backlog's goal, and its pauses grow while namespaces keep being dropped.
            Err(error) if error.text() == NAMESPACES_CHANGED => Ok(()),
            read => read,
        }
    }

    /// Applies as much of a page of the source's changes as is complete, and keeps the rest in `backlog`. Also copies
    /// changed definitions, and adds and drops members. Returns whether the members have stayed the same. Fails if the
    /// backlog exceeds an eighth of the node's memory.
    async fn apply_page(
        &self,
        target: &mut Target<'_>,
        members: &mut Members,
        fetcher: &mut Peer<'_>,
        backlog: &mut Backlog,
        Arrival { mut cut, current_ms, clock }: Arrival,
        source: &Description,
    ) -> Result<bool> {
        if let Some(stamp) = cut.definitions_changed_at {
            Box::pin(self.copy_definitions(target, members, fetcher)).await?;
            // New connections check that the source still has this change, in order to detect a rollback.
            target.position.source.last_change = Some(stamp.0);
            fetcher.seen_definitions = Some(target.position.source);
        }
        Box::pin(self.renew_users(target, members, fetcher)).await?;
        self.renew_indexes(fetcher).await?;

        for index in &cut.read {
            let member = members.list.get_mut(usize::from(*index)).ok_or_else(unreadable)?;
            member.read = member.read.max(cut.end.completed());
        }

        store_dropped_members(target, members, &cut.dropped).await?;
        let Advance { mut changes, end, barrier, retired } = backlog.add(&mut cut, members);
        let has_same_members = retired.is_empty() && cut.joined.is_empty();
        // Even without changes, the position is stored if a switch or a client may wait for it, or to keep the lag
        // current.
        let is_awaited = source.last_stamp.is_some()
            || barrier.is_some_and(|barrier| barrier.0 > target.position.source.stamp);
        let is_lag_update_due =
            current_ms.abs_diff(target.position.current_ms) >= WAIT.as_millis() as u64 / 2;
        if !changes.is_empty() || !has_same_members || is_awaited || is_lag_update_due {
            if has_test_mutation!("standby-splits-transactions") {
                let half: Vec<_> = changes.drain(..changes.len() / 2).collect();
                let step = Step { changes: &half, end, current_ms, clock, barrier: None, retired: &[] };
                target.apply(fetcher, members, step).await?;
            }
            let step = Step { changes: &changes, end, current_ms, clock, barrier, retired: &retired };
            target.apply(fetcher, members, step).await?;
        }

        if !has_same_members {
            Box::pin(self.admit_members(target, members, fetcher, &cut.joined, source)).await?;
        }
        if bytes_of(&backlog.changes) as u64 > self.site.node.settings().memory_bytes / 8 {
            return Err(too_large());
        }
        Ok(has_same_members)
    }

    /// Reads pages of the source's changes after the members' states `points`, and passes them to `sender`. Ends when the
    /// receiver is dropped, or after a page at which streaming must stop.
    async fn read_pages(
        &self,
        reader: &mut Peer<'_>,
        source: &Description,
        points: Vec<Point>,
        sender: mpsc::Sender<Arrival>,
    ) -> Result<()> {
        let node = &self.site.node;
        let revision = source.link.revision;
        let pause = REQUEST_EVERY.max(REQUEST_EVERY_MEMBER * points.len() as u32);
        // The end of the previous page. Only the first request to a cluster lists the members; later ones continue it.
        let mut after = None;
        let mut bytes = PAGE_BYTES;
        let mut clock = SourceClock::default();

        while let Ok(slot) = sender.reserve().await {
            let sent_ms = node.now_ms();
            let sent = Instant::now();
            let cut: Cut = if self.link().covers_cluster {
                reader
                    .ask(Request::Cut { members: after.is_none().then(|| points.clone()), revision, bytes })
                    .await?
            } else {
                let after = after.unwrap_or(Position::end_of(Stamp(points[0].stamp)));
                reader.ask::<Changes>(Request::changes(source.history, after, revision, bytes)).await?.into()
            };
            after = Some(cut.end);

            let end = cut.end.completed();
            bytes = page_size::next(bytes, end < cut.present, sent.elapsed(), node.settings().memory_bytes);
            if cut.changes.iter().any(|entry| usize::from(entry.member) >= points.len()) {
                return Err(unreadable());
            }

            // A new connection checks that the source still has the newest changes, in order to detect a rollback.
            if let Some(MemberChange { member, change }) = cut.changes.last() {
                reader.seen = Point { last_change: Some(change.stamp.0), ..points[usize::from(*member)] };
            }
            if let Some(stamp) = cut.definitions_changed_at {
                reader.seen_definitions = Some(Point { last_change: Some(stamp.0), ..source.history });
            }

            let is_last = is_last_page(&cut, source);
            let read_ms = sent_ms + cut.waited_ms;
            clock.observe(cut.present, read_ms);
            // A page that lacks some changes is complete only until the source made them, however long ago that was.
            let current_ms = if end < cut.present { clock.local_ms(end) } else { read_ms };
            slot.send(Arrival { cut, current_ms, clock });
            if is_last {
                break;
            }
            tokio::time::sleep_until(sent + pause).await;
        }
        Ok(())
    }
}

/// How [`Task::follow_until_change`] has ended.
enum Outcome {
    Changed,
    TookOver,
    MustCopy(ErrorReply),
}

/// Stores which members the source has `dropped`, before the others advance without them.
async fn store_dropped_members(
    target: &mut Target<'_>,
    members: &mut Members,
    dropped: &[u16],
) -> Result<()> {
    let Some(roster) = &mut members.roster else { return Ok(()) };
    let dropped = dropped.iter().filter_map(|index| members.list.get(usize::from(*index)));
    let names: BTreeSet<_> = dropped.map(|member| member.record.name.clone()).collect();
    if names == roster.outdated {
        return Ok(());
    }

    roster.outdated = names;
    target.commit(vec![roster.write()]).await
}

/// Returns whether the standby must stop streaming after a page. That is so if the page includes the last write before a
/// switch, if members join or end, or if the source has a newer epoch or link than `source` describes.
fn is_last_page(cut: &Cut, source: &Description) -> bool {
    let end = cut.end.completed();
    // For a cluster, `source.last_stamp` is a barrier (a stamp of the namespace that holds the link). It counts as
    // reached once the changes of the members are complete up to the stamp that comes with it.
    let reached = match cut.barrier {
        Some((barrier, stamp)) => (end >= stamp).then_some(barrier),
        None => Some(end),
    };
    let has_last_write = source.last_stamp.zip(reached).is_some_and(|(last, reached)| reached.0 >= last);
    let changes_members = !cut.joined.is_empty() || !cut.dropped.is_empty() && reached.is_some();

    has_last_write || changes_members || cut.epoch > source.epoch || cut.revision > source.link.revision
}

/// Returns whether the source has stopped its writes for a switch, and the standby has applied all of them.
fn has_last_write_of_switch(target: &Target<'_>, source: &Description) -> bool {
    source.last_stamp.is_some_and(|last| target.position.source.stamp >= last)
}
