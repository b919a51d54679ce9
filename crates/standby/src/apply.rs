//! Turns whole transactions of the source into one transaction of the standby.

use crate::members::{MemberRecord, Members, Roster, record_name};
use crate::messages::{Change, KEYS_MAX, MemberChange, PAGE_BYTES, Request};
use crate::peer::Peer;
use crate::site::{Result, failure};
use crate::source_clock::SourceClock;
use crate::target::{Target, Write, internal_key};
use bytes::Bytes;
use kvorum_catalog::link::Point;
use kvorum_history::{Stamp, StoredPage};
use kvorum_model::{Cause, Code, ErrorReply, Patch, PatchKind, Reply};
use kvorum_node::{NamespaceId, has_test_mutation, reach};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// The time to live of a staged value, in case no task returns to it.
const STAGED_MS: u64 = 24 * 3600 * 1000;

/// An advance of the standby.
#[derive(Clone, Copy)]
pub(crate) struct Step<'c> {
    pub(crate) changes: &'c [MemberChange],
    /// The stamp up to which `changes` are complete.
    pub(crate) end: Stamp,
    /// See [`StoredPosition::current_ms`](crate::target::StoredPosition::current_ms).
    pub(crate) current_ms: u64,
    pub(crate) clock: SourceClock,
    /// The barrier that a cluster reaches with this step.
    pub(crate) barrier: Option<Stamp>,
    /// The members that end with this step.
    pub(crate) retired: &'c [u16],
}

/// What a step does to one member.
struct MemberStep<'c> {
    index: usize,
    namespace: NamespaceId,
    /// The state of the source after the step.
    at: Point,
    changes: Vec<(&'c Bytes, &'c Change)>,
    is_flushed: bool,
    /// The keys that are read whole instead of being patched.
    whole: BTreeSet<Bytes>,
}

/// Returns the error for a transaction that cannot be repeated atomically.
pub(crate) fn too_large() -> ErrorReply {
    failure("a transaction of the source is too large for this cluster").because_of(Cause::TooLarge)
}

fn patch_of(change: &Change) -> Option<Patch<'_>> {
    Patch::read(change.patch.as_ref()?)
}

fn is_update(change: &Change) -> bool {
    patch_of(change).is_some_and(|patch| patch.kind == PatchKind::Update)
}

pub(crate) fn bytes_of(changes: &[MemberChange]) -> usize {
    changes.iter().map(|entry| entry.change.bytes()).sum()
}

/// Returns the changes after the last flush (a change without a key) that no later one overwrites, and whether there was
/// a flush. An update of a collection overwrites nothing, because it builds on the earlier changes of its key.
fn effective_changes<'c>(changes: &[&'c Change]) -> (Vec<(&'c Bytes, &'c Change)>, bool) {
    let mut kept = Vec::with_capacity(changes.len());
    let mut overwritten = HashSet::with_capacity(changes.len());
    for change in changes.iter().rev() {
        let Some(key) = &change.key else { break };
        // Any change other than an update overwrites the earlier changes of its key, which come later in this loop.
        let is_needed = if is_update(change) { !overwritten.contains(key) } else { overwritten.insert(key) };
        if is_needed {
            kept.push((key, *change));
        }
    }
    kept.reverse();
    (kept, changes.iter().any(|change| change.key.is_none()))
}

impl<'c> Step<'c> {
    /// Divides the step between two transactions near its middle. It prefers the end of a millisecond, because the stamps
    /// within one are not in the order of time. Returns `None` if the step has fewer than two transactions.
    fn halves(self) -> Option<[Step<'c>; 2]> {
        let stamp = |at: usize| self.changes[at].change.stamp;
        // The changes of one transaction have the same stamp.
        let boundaries = (1..self.changes.len()).filter(|at| stamp(at - 1) != stamp(*at));
        let middle = boundaries.min_by_key(|at| {
            let splits_millisecond = stamp(at - 1).time_ms() == stamp(*at).time_ms();
            (splits_millisecond, at.abs_diff(self.changes.len() / 2))
        })?;

        let (earlier, later) = self.changes.split_at(middle);
        let end = stamp(middle - 1);
        let current_ms = self.clock.local_ms(end);
        // Only the later half reaches the step's barrier.
        Some([
            Step { changes: earlier, end, current_ms, barrier: None, retired: &[], ..self },
            Step { changes: later, ..self },
        ])
    }

    /// Splits the step by member (replicated namespace), and computes the state of the source that each member has
    /// afterwards. Omits the members that the step retires, and those that it neither changes nor advances.
    fn by_member(self, members: &Members) -> Vec<MemberStep<'c>> {
        let mut all_changes = BTreeMap::<usize, Vec<&Change>>::new();
        for MemberChange { member, change } in self.changes {
            all_changes.entry((*member).into()).or_default().push(change);
        }

        let mut steps = Vec::new();
        for (index, member) in members.list.iter().enumerate() {
            let before = member.record.source;
            let own = all_changes.remove(&index).unwrap_or_default();
            // A member advances no further than its changes have been read, and never goes back.
            let stamp = before.stamp.max(self.end.min(member.read).0);
            if own.is_empty() && stamp == before.stamp || self.retires(index) {
                continue;
            }

            let last_change = own.last().map(|last| last.stamp.0).or(before.last_change);
            let (changes, is_flushed) = effective_changes(&own);
            // A change without a patch only names its key, whose whole value must be read from the source.
            let without_patch = changes.iter().filter(|(_, change)| change.patch.is_none());
            let whole = without_patch.map(|(key, _)| Bytes::clone(key)).collect();
            let at = Point { stamp, last_change, ..before };
            steps.push(MemberStep { index, namespace: member.namespace, at, changes, is_flushed, whole });
        }
        steps
    }

    fn retires(self, index: usize) -> bool {
        self.retired.iter().any(|retired| usize::from(*retired) == index)
    }
}

impl Target<'_> {
    /// Applies a step of the source's changes to the standby. A step that exceeds a page, or is refused as too large, is
    /// halved between two transactions of the source and applied in several transactions.
    pub(crate) async fn apply(
        &mut self,
        source: &mut Peer<'_>,
        members: &mut Members,
        step: Step<'_>,
    ) -> Result<()> {
        let mut steps = vec![step];
        while let Some(step) = steps.pop() {
            let is_long = bytes_of(step.changes) > PAGE_BYTES as usize;
            // A step that is short or cannot be halved is tried whole. Only a refusal as too large then leads to
            // halving.
            let [earlier, later] = match step.halves() {
                Some(halves) if is_long => halves,
                halves => {
                    let Err(error) = self.apply_at_once(source, members, step).await else { continue };
                    match halves {
                        Some(halves) if error.cause() == Cause::TooLarge => halves,
                        _ => return Err(error),
                    }
                }
            };
            // `steps` is a stack, so the earlier half is applied first.
            steps.extend([later, earlier]);
        }
        Ok(())
    }

    /// Applies a step of the source's changes in one transaction. If a patch updates a collection that is missing here,
    /// tries again with that collection read whole from the source.
    async fn apply_at_once(
        &mut self,
        source: &mut Peer<'_>,
        members: &mut Members,
        step: Step<'_>,
    ) -> Result<()> {
        let mut parts = step.by_member(members);
        // A new connection to the source checks that it still has the newest change that was received.
        let points = parts.iter().map(|part| part.at).chain([source.seen]);
        source.seen = points.max_by_key(|point| point.last_change).unwrap_or_default();

        loop {
            let mut writes = Vec::new();
            for part in &parts {
                let own = self.writes_of(source, part).await?;
                if has_test_mutation!("members-advance-separately") && members.roster.is_some() {
                    self.commit_in(part.namespace, own).await?;
                    continue;
                }
                writes.extend(own.into_iter().map(|write| (part.namespace, write)));
            }

            let Err(error) = self.commit_step(members, step, &parts, writes).await else { return Ok(()) };
            // `NoBase` means that a patch has found no collection to update.
            if error.code() != Code::NoBase || !self.add_missing_collections(&mut parts).await? {
                return Err(error);
            }
        }
    }

    /// Returns the writes for one member's part of a step: its flush if there is one, then the keys that must be fetched
    /// whole from the source, then the patches of the other keys.
    async fn writes_of(&mut self, source: &mut Peer<'_>, part: &MemberStep<'_>) -> Result<Vec<Write>> {
        let mut writes = Vec::from_iter(part.is_flushed.then_some(Write::Flush));

        // Large values are staged under internal keys before this transaction, and its flush would delete them too.
        let may_stage = !part.is_flushed;
        writes.extend(self.fetch_whole(source, part.namespace, part.at, &part.whole, may_stage).await?);

        for (key, change) in part.changes.iter().filter(|(key, _)| !part.whole.contains(*key)) {
            writes.extend(change.patch.clone().map(|patch| Write::Patch { key: Bytes::clone(key), patch }));
        }
        Ok(writes)
    }

    /// Commits the writes of a step together with the states that its members then have.
    ///
    /// Members are the replicated namespaces. A link without a roster has only one, whose state is stored in the
    /// position. If the commit fails, `self.position` and `members` stay as they were.
    async fn commit_step(
        &mut self,
        members: &mut Members,
        step: Step<'_>,
        parts: &[MemberStep<'_>],
        mut writes: Vec<(NamespaceId, Write)>,
    ) -> Result<()> {
        let before = self.position.clone();
        self.position.current_ms = step.current_ms;

        let mut new_roster = None;
        match &members.roster {
            None => {
                // Only the stamps advance. The other fields may be newer in the position than in the member.
                if let Some(MemberStep { at, .. }) = parts.first() {
                    self.position.source =
                        Point { stamp: at.stamp, last_change: at.last_change, ..before.source };
                }
            }
            Some(known) => {
                // For a whole cluster, the position has the newest barrier of the source that has been reached, and
                // each member's state has a record of its own.
                self.position.source.stamp = before.source.stamp.max(step.barrier.unwrap_or_default().0);
                for part in parts {
                    let record = MemberRecord { source: part.at, ..members.list[part.index].record.clone() };
                    writes.push((self.namespace, record.write()));
                }
                if !step.retired.is_empty() {
                    new_roster = Some(self.retire(members, known, step, &mut writes));
                }
            }
        }

        if let Err(error) = self.commit_across(writes).await {
            self.position = before;
            return Err(error);
        }

        for part in parts {
            members.list[part.index].record.source = part.at;
        }
        if new_roster.is_some() {
            members.roster = new_roster;
        }
        Ok(())
    }

    /// Adds the writes that empty the members which end with a step, and returns the roster without them.
    ///
    /// Members are the replicated namespaces, and the roster is their stored list. The namespaces are dropped later.
    fn retire(
        &self,
        members: &Members,
        roster: &Roster,
        step: Step<'_>,
        writes: &mut Vec<(NamespaceId, Write)>,
    ) -> Roster {
        let mut roster = roster.clone();
        for (_, member) in members.list.iter().enumerate().filter(|(index, _)| step.retires(*index)) {
            let name = &member.record.name;
            roster.members.retain(|other| other != name);
            roster.retired.insert(name.clone());
            writes.push((member.namespace, Write::Flush));
            writes.push((self.namespace, Write::delete(internal_key(&record_name(name)))));
        }

        writes.push((self.namespace, roster.write()));
        roster
    }

    /// Marks the updated collections that do not exist here to be read whole, and returns whether there are new ones. A
    /// collection can have been discarded as expired while the source held its expiry, or before this side was a standby.
    async fn add_missing_collections(&self, parts: &mut [MemberStep<'_>]) -> Result<bool> {
        reach!("standby/collection-missing");
        let mut has_added = false;
        for part in parts {
            let updates = part.changes.iter().filter(|(_, change)| is_update(change));
            let updated: BTreeSet<&Bytes> = updates.map(|(key, _)| *key).collect();
            if updated.is_empty() {
                continue;
            }

            let commands = updated.iter().map(|key| vec![&b"EXISTS"[..], key]).collect();
            let replies = self.site.transact(part.namespace, commands).await?;
            for (key, exists) in updated.into_iter().zip(replies) {
                let is_missing = exists != Reply::Integer(1);
                if is_missing {
                    has_added |= part.whole.insert(key.clone());
                }
            }
        }
        Ok(has_added)
    }

    /// Returns the writes that give `keys` their values at a state of the source. Large values are first staged under
    /// internal keys, in transactions of their own. Their writes then only move the staged value to its key.
    ///
    /// Fails as too large if a value needs staging and `may_stage` is false.
    pub(crate) async fn fetch_whole(
        &mut self,
        source: &mut Peer<'_>,
        namespace: NamespaceId,
        at: Point,
        keys: &BTreeSet<Bytes>,
        may_stage: bool,
    ) -> Result<Vec<Write>> {
        let keys = Vec::from_iter(keys);
        let mut writes = Vec::with_capacity(keys.len());
        // The element at which the first unfinished key continues, if only a part of it has arrived.
        let mut entry = None::<Vec<u8>>;
        // The bytes that the returned writes may still carry themselves.
        let mut room = PAGE_BYTES as usize;

        while writes.len() < keys.len() {
            let rest = &keys[writes.len()..];
            let request = Request::Keys {
                at,
                keys: rest.iter().take(KEYS_MAX).map(|key| key.to_vec()).collect(),
                entry: entry.clone(),
            };
            for (key, mut page) in rest.iter().zip(source.ask::<Vec<StoredPage>>(request).await?) {
                let key = Bytes::clone(key);
                // A key without a patch does not exist at the source.
                let patch = page.patches.pop().map_or(Bytes::from_static(Patch::DELETE), |(_, patch)| patch);
                let is_whole_value = entry.is_none() && page.next.is_none();
                if is_whole_value && (patch.len() <= room || patch == Patch::DELETE) {
                    room = room.saturating_sub(patch.len());
                    writes.push(Write::Patch { key, patch });
                    continue;
                }

                reach!("standby/staging");
                let staged = self.staging_key(namespace, &key, writes.len());
                let original = match Patch::read(&patch) {
                    Some(original) if may_stage => original,
                    _ => return Err(too_large()),
                };
                // The staged value expires in case no task returns to it. `Write::Publish` restores the real expiry.
                let patch = original.expiring_at(self.site.node.now_ms() + STAGED_MS).to_bytes();
                self.commit_in(namespace, vec![Write::Patch { key: staged.clone(), patch }]).await?;

                entry = page.next.and_then(|next| next.entry).map(Vec::from);
                if entry.is_none() {
                    writes.push(Write::Publish {
                        staged,
                        key,
                        expires_at: original.expires_at.unwrap_or(0).to_string(),
                    });
                }
            }
        }
        Ok(writes)
    }
}
