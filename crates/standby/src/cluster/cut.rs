//! Reads the changes of all members of a cluster up to one stamp.
//!
//! The members that have changed close the stamp and are read. Afterwards the others must still have neither changes nor
//! locks. A transaction that is in the cut would have left one of the two in each of its namespaces.

use super::catalog::end_of_millisecond;
use crate::concurrency::for_each;
use crate::messages::{Cut, MemberChange, Newcomer};
use crate::page_size;
use crate::site::{Result, Site};
use crate::source::WAIT;
use kvorum_catalog::link::Point;
use kvorum_catalog::tasks::{Boxed, first};
use kvorum_history::{Change, Position, Stamp};
use kvorum_model::ErrorReply;
use kvorum_node::{HistoryActivity, NAMESPACES_MAX, NamespaceId, NamespaceInfo, ReplyMemory};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;
use tokio::time::Instant;

/// The age at which the position of an idle member is advanced, so that its history can be shortened.
const IDLE_AGE_MS_MAX: u64 = 30_000;
/// How far the newest barrier may fall behind the clocks of the members. A standby reports it as the time of its state.
const BARRIER_AGE_MS_MAX: u64 = 3_000;
/// The number of members that a request waits on. The changes of the others are found when the wait ends.
const AWAITED_MAX: usize = 32;
/// The number of further reads with which the member that is furthest behind may fill a page.
const REFILLS_MAX: usize = 8;

/// The position of a standby in the members of its source.
pub(crate) struct CutReader {
    points: Vec<Point>,
    /// For each member, the position up to which its changes have been sent, and the stamp of the last of them.
    after: Vec<Position>,
    last_changes: Vec<Stamp>,
    barrier: Stamp,
    namespace_changes: watch::Receiver<()>,
    /// The versions of the users and of the libraries at the last request.
    definitions: Option<[u64; 2]>,
}

/// A member (replicated namespace) that still exists in this cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Located {
    /// The index of the member in the standby's list.
    index: usize,
    namespace: NamespaceId,
}

/// The changes that have been read for one request.
#[derive(Default)]
struct Collected {
    /// Each change, with the index of its member in the standby's list.
    changes: Vec<(usize, Change)>,
    bytes: usize,
    /// The position up to which each member has been read.
    reached: BTreeMap<Located, Position>,
}

impl Collected {
    fn lowest(&self) -> Option<(Located, Position)> {
        self.reached
            .iter()
            .map(|(member, position)| (*member, *position))
            .min_by_key(|(_, position)| *position)
    }

    fn bytes_until(&self, end: Position) -> usize {
        self.changes
            .iter()
            .filter(|(_, change)| change.position <= end)
            .map(|(_, change)| change.bytes())
            .sum()
    }

    /// Reads one page of changes from each of `members` (replicated namespaces), appends them to `self.changes`, and
    /// advances each member's entry in `self.reached`. A page begins after that entry, which must exist. It ends at the
    /// stamp (place in the history) `until`, or earlier, for example after about `bytes_each` bytes.
    async fn read(&mut self, site: &Site, members: &[Located], until: Stamp, bytes_each: u32) -> Result<()> {
        let reads = members.iter().map(|member| (member.namespace, self.reached[member]));
        let pages =
            for_each(reads, |(id, after)| site.node.patches_until(id, after, until, bytes_each)).await?;

        for (member, page) in members.iter().zip(pages) {
            self.bytes += page.changes.iter().map(Change::bytes).sum::<usize>();
            self.changes.extend(page.changes.into_iter().map(|change| (member.index, change)));
            self.reached.insert(*member, page.end);
        }
        Ok(())
    }

    /// Reads further changes, up to the stamp `until`, from the member (replicated namespace) that is furthest behind.
    /// The reply can only reach that member's position, so equal shares of `bytes_max` would leave it almost empty if
    /// one member is busy.
    async fn refill(&mut self, site: &Site, until: Stamp, bytes_max: u32) -> Result<()> {
        for _ in 0..REFILLS_MAX {
            let Some((member, lowest)) = self.lowest().filter(|(_, lowest)| lowest.completed() < until)
            else {
                break;
            };

            // A page that has ended between two commits may have waited for a lock, and would wait again.
            let has_waited = lowest == Position::end_of(lowest.stamp);
            // Changes beyond `lowest` do not count towards the reply yet, but the limit on `self.bytes` bounds their
            // memory.
            let room = (bytes_max as usize).saturating_sub(self.bytes_until(lowest));
            if has_waited || room == 0 || self.bytes >= 2 * bytes_max as usize {
                break;
            }
            self.read(site, &[member], until, (room as u32).min(bytes_max / 2)).await?;
        }
        Ok(())
    }
}

impl CutReader {
    /// Creates a reader that continues after the state which a standby has of each member (replicated namespace).
    pub(super) fn new(site: &Site, members: &[Point]) -> Result<CutReader> {
        if members.len() > NAMESPACES_MAX {
            return Err(ErrorReply::syntax());
        }
        Ok(CutReader {
            points: members.to_vec(),
            after: members.iter().map(|point| Position::end_of(Stamp(point.stamp))).collect(),
            last_changes: members.iter().map(|point| Stamp(point.last_change.unwrap_or(0))).collect(),
            barrier: Stamp::default(),
            namespace_changes: site.namespaces().changes(),
            definitions: None,
        })
    }

    /// Answers [`Request::Cut`](crate::messages::Request::Cut). Returns the next changes of all members up to one stamp.
    /// If nothing is new to the standby, first waits briefly for a change, except in the reader's first request.
    ///
    /// Members are the namespaces that the link replicates, and `holder` is the namespace that stores the link.
    /// `known_revision` is the revision of the link that the standby has seen.
    pub(super) async fn read(
        &mut self,
        site: &Site,
        holder: &NamespaceInfo,
        known_revision: u64,
        bytes: u32,
        memory: &mut impl ReplyMemory,
    ) -> Result<Cut> {
        let begun = Instant::now();
        let bytes = page_size::allowed(bytes, site.node.settings().memory_bytes);
        let is_first_request = self.definitions.is_none();
        let mut may_wait = holder.settings.link().revision <= known_revision && !is_first_request;

        loop {
            let waited_ms = begun.elapsed().as_millis() as u64;
            // The barrier is the holder's clock. It is read first, so the clocks of the members then cover every write
            // that was acknowledged before it.
            let barrier = site.node.history_activity(holder.id).await?.extent.clock;
            let found = site.find_members(&self.points).await?;
            let members: Vec<Located> = found
                .iter()
                .enumerate()
                .filter_map(|(index, info)| Some(Located { index, namespace: info.as_ref()?.id }))
                .collect();

            let activities = self.activities(site, &members).await?;
            let highest = activities.iter().map(|activity| activity.extent.clock).fold(barrier, Stamp::max);
            // The standby reports the holder's stamp as the time of its state, so it must keep up with the members.
            if barrier.is_older_than(BARRIER_AGE_MS_MAX, highest.time_ms()) {
                site.node.advance_history(holder.id, highest).await?;
            }

            let (active, idle) = self.partition(&members, &activities, highest);
            if may_wait && active.is_empty() && barrier == self.barrier {
                self.await_change(site, holder.id, idle).await;
                may_wait = false;
                continue;
            }

            let mut present = Stamp::last_of(highest.time_ms());
            let mut collected = Collected::default();
            if !active.is_empty() {
                // Members may be read beyond the end of the cut, up to about twice the size of the reply.
                memory.reserve(2 * bytes as usize).await;
                present = end_of_millisecond(highest).await;
                self.collect(site, &mut collected, active, idle, present, bytes).await?;
            }

            self.barrier = barrier;
            return self.finish(site, collected, present, waited_ms).await;
        }
    }

    /// Returns the state of each member's history. Fails with `HISTORYGONE` if the standby's position in a member is
    /// ahead of that member's clock.
    async fn activities(&self, site: &Site, members: &[Located]) -> Result<Vec<HistoryActivity>> {
        let activities = for_each(members, |member| site.node.history_activity(member.namespace)).await?;
        for (member, activity) in members.iter().zip(&activities) {
            if self.after[member.index].stamp > activity.extent.clock {
                return Err(ErrorReply::new(
                    "HISTORYGONE the position belongs to a history that was discarded",
                ));
            }
        }
        Ok(activities)
    }

    /// Divides members into those that must be read, and those that are idle. A member must be read if it has locks, if
    /// its clock is past what has been sent, or if its position is older than `IDLE_AGE_MS_MAX`.
    fn partition(
        &self,
        members: &[Located],
        activities: &[HistoryActivity],
        now: Stamp,
    ) -> (Vec<Located>, Vec<Located>) {
        let mut active = Vec::new();
        let mut idle = Vec::new();

        for (member, activity) in members.iter().zip(activities) {
            let sent = self.after[member.index].completed();
            if activity.has_locks
                || activity.extent.clock > sent
                || sent.is_older_than(IDLE_AGE_MS_MAX, now.time_ms())
            {
                active.push(*member);
            } else {
                idle.push(*member);
            }
        }
        (active, idle)
    }

    /// Waits for at most `WAIT` until the list of namespaces changes, or there is a change in `holder` or in one of the
    /// `AWAITED_MAX` most recently changed `members`.
    async fn await_change(&self, site: &Site, holder: NamespaceId, mut members: Vec<Located>) {
        members.sort_by_key(|member| Reverse(self.last_changes[member.index]));
        members.truncate(AWAITED_MAX);

        let mut waits: Vec<Boxed<'_, _>> =
            vec![site.node.await_changes(holder, Position::end_of(self.barrier))];
        waits.extend(
            members.iter().map(|member| site.node.await_changes(member.namespace, self.after[member.index])),
        );
        let mut namespace_changes = self.namespace_changes.clone();
        tokio::select! {
            biased;
            _ = tokio::time::timeout(WAIT, first(waits)) => {}
            _ = namespace_changes.changed() => {}
        }
    }

    /// Reads the changes of the `active` members (replicated namespaces) up to the stamp `until` into `collected`,
    /// after closing that stamp so that no later commit can get it. Repeats this for the `idle` members that have
    /// become active meanwhile, because they may have the other part of a transaction that was read.
    async fn collect(
        &self,
        site: &Site,
        collected: &mut Collected,
        mut active: Vec<Located>,
        mut idle: Vec<Located>,
        until: Stamp,
        bytes: u32,
    ) -> Result<()> {
        while !active.is_empty() {
            for_each(&active, |member| site.node.advance_history(member.namespace, until)).await?;
            collected.reached.extend(active.iter().map(|member| (*member, self.after[member.index])));

            // Each member first gets an equal share of the page. The one that is furthest behind may then fill the rest.
            let bytes_each = bytes / collected.reached.len() as u32;
            collected.read(site, &active, until, bytes_each).await?;
            collected.refill(site, until, bytes).await?;

            let activities = self.activities(site, &idle).await?;
            (active, idle) = self.partition(&idle, &activities, until);
        }
        Ok(())
    }

    /// Builds the reply from the collected changes, and advances the reader past them. The cut ends at the lowest
    /// position that a member was read to, and before the first change of any namespace that the standby does not know.
    ///
    /// A cut is a page of the changes of all members (replicated namespaces). `present` is the stamp up to which they
    /// were requested, and `waited_ms` how long the request had waited before that stamp was taken.
    async fn finish(
        &mut self,
        site: &Site,
        collected: Collected,
        present: Stamp,
        waited_ms: u64,
    ) -> Result<Cut> {
        let holder = site.namespaces().latest_cluster_link().await?;
        let holder =
            holder.ok_or_else(|| ErrorReply::new("TRYAGAIN the link of the source has been dropped"))?;
        let has_new_definitions = self.take_new_definitions(site);
        let found = site.find_known_members(&self.points)?;
        let (newcomers, newest_of_newcomers) = self.newcomers(site).await?;

        let limit = newcomers.iter().map(|(_, newcomer)| newcomer.limit()).fold(present, Stamp::min);
        let end = collected.reached.values().copied().fold(Position::end_of(limit), Position::min);
        // Changes of users, libraries and namespaces get a stamp in the holder's history, by which the standby can later
        // notice that this cluster has lost them.
        let definitions_changed_at =
            if has_new_definitions { Some(site.new_barrier(holder.id).await?) } else { None };
        let mut cut = Cut {
            changes: Vec::new(),
            read: collected.reached.keys().map(|member| member.index as u16).collect(),
            end,
            present,
            waited_ms,
            revision: holder.settings.link().revision,
            epoch: site.highest_epoch(&holder),
            // To reach the barrier, the standby also needs the changes of the new members.
            barrier: Some((self.barrier, present.max(newest_of_newcomers))),
            definitions_changed_at,
            dropped: (0..).zip(&found).filter(|(_, info)| info.is_none()).map(|(index, _)| index).collect(),
            joined: Vec::new(),
        };

        // New namespaces are announced only once the cut has reached the point at which it must stop for them.
        if end.completed() >= limit {
            cut.joined =
                for_each(newcomers, |(id, newcomer)| Box::pin(check_was_empty(site, id, newcomer))).await?;
        }

        for member in collected.reached.keys() {
            self.after[member.index] = self.after[member.index].max(end);
        }

        // The changes beyond `end` are read again by the next request.
        let mut changes = collected.changes;
        changes.retain(|(_, change)| change.position <= end);
        changes.sort_by_key(|(_, change)| change.position);
        for (index, change) in changes {
            self.last_changes[index] = change.position.stamp;
            cut.changes.push(MemberChange { member: index as u16, change: change.into() });
        }
        Ok(cut)
    }

    /// Returns whether the namespaces, users or libraries have changed since the last call. The first call returns
    /// true.
    fn take_new_definitions(&mut self, site: &Site) -> bool {
        let has_new_namespaces = self.namespace_changes.borrow_and_update().has_changed();
        let versions = Some([site.node.users().version, site.node.libraries(|all| all.version)]);
        std::mem::replace(&mut self.definitions, versions) != versions || has_new_namespaces
    }

    /// Returns the members (replicated namespaces) that the standby does not know, each with the stamp at which its
    /// history begins, and the highest of their present clocks.
    async fn newcomers(&self, site: &Site) -> Result<(Vec<(NamespaceId, Newcomer)>, Stamp)> {
        let known: BTreeSet<u64> = self.points.iter().map(|point| point.origin).collect();
        let mut members = site.namespaces().members();
        members.retain(|member| !known.contains(&site.node.origin(member.id)));

        let activities = for_each(&members, |member| site.node.history_activity(member.id)).await?;
        let newcomer = |(NamespaceInfo { id, name, .. }, activity): (_, HistoryActivity)| {
            (id, Newcomer { name, origin: site.node.origin(id), first: activity.extent.horizon })
        };
        let newest = activities.iter().map(|activity| activity.extent.clock).max().unwrap_or_default();
        Ok((members.into_iter().zip(activities).map(newcomer).collect(), newest))
    }
}

/// Returns a new member unchanged if it had no keys when its history began. Otherwise its changes alone cannot reproduce
/// it, so this fails with `HISTORYGONE`, which makes the standby copy the cluster again.
async fn check_was_empty(site: &Site, id: NamespaceId, newcomer: Newcomer) -> Result<Newcomer> {
    if site.had_keys_at(id, newcomer.first).await? {
        return Err(ErrorReply::new(format!(
            "HISTORYGONE namespace {} had keys before its history began",
            newcomer.name
        )));
    }
    Ok(newcomer)
}

#[cfg(test)]
#[path = "cut_tests.rs"]
mod tests;
