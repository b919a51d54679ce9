//! Compares a standby with its source while both go on.
//!
//! The standby chooses a stamp of its own history, and reads the position that it had then. Both sides are then read in
//! the past. The source sends a digest for each key, and the client repeats the command with each cursor that it gets.

use crate::concurrency::for_each;
use crate::members::{MemberRecord, ROSTER, Roster, record_name};
use crate::messages::{CopyPlace, Request, ShardPages, to_json};
use crate::peer::{Peer, unreadable};
use crate::shard_pages::{digest_of, overlapping_shards};
use crate::site::{Result, Site, failure, subject_of};
use crate::target::{POSITION, decode_position, internal_key, string_of};
use bytes::Bytes;
use kvorum_catalog::link::Role;
use kvorum_catalog::tasks::Boxed;
use kvorum_history::{Position, Stamp, StoredPlace, time_text};
use kvorum_model::{Args, READ_POSITION, resolve_forwarded};
use kvorum_node::{HistoryPoint, Mode, NamespaceId, NamespaceInfo, PastMoment};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The size of the standby's own reads. The end of the last one in each shard is wasted.
const OWN_PAGE_BYTES: u32 = 512 << 10;

/// The reply to `STANDBY VERIFY`.
#[derive(Debug, Default)]
pub struct Verification {
    /// In the first reply, the source's time of the state that is compared.
    pub time: Option<String>,
    /// The namespace of which a part was compared.
    pub namespace: Option<String>,
    /// Whether nothing was compared, because the source no longer has that namespace.
    pub is_dropped: bool,
    /// The number of the source's keys in that part.
    pub keys: u64,
    /// The keys that differ, or that only one side has.
    pub different: Vec<Bytes>,
    /// The arguments for the remaining parts.
    pub cursors: Vec<Bytes>,
}

#[derive(Serialize, Deserialize)]
struct Cursor {
    member: MemberRecord,
    /// The standby's own stamp at which it had the state of `member`.
    stamp: u64,
    from: CopyPlace,
}

/// The part of a shard of the source that one page covers.
struct Span<'p> {
    shard: u16,
    shards: u16,
    from: StoredPlace,
    end: Option<&'p StoredPlace>,
}

impl Span<'_> {
    fn is_before(&self, place: &StoredPlace) -> bool {
        self.end.is_none_or(|end| (&place.key, &place.entry) < (&end.key, &end.entry))
    }
}

impl Site {
    /// Executes `STANDBY VERIFY`. Without a cursor, returns one cursor for each replicated namespace. With one, compares
    /// the next page of keys with the source.
    pub fn verify<'f>(
        &'f self,
        holder: NamespaceId,
        cursor: Option<&'f [u8]>,
    ) -> Boxed<'f, Result<Verification>> {
        Box::pin(async move {
            let holder = self.latest(holder).await?;
            let Role::Standby { source } = &holder.settings.link().role else {
                return Err(failure(format!(
                    "{} does not follow a source: verify at the standby",
                    subject_of(&holder)
                )));
            };
            let Some(cursor) = cursor else { return self.begin_verification(&holder).await };

            let cursor: Cursor = serde_json::from_slice(cursor).map_err(|_| failure("invalid cursor"))?;
            let Ok(member) = self.namespace_of(&cursor.member) else {
                let namespace = Some(cursor.member.name);
                return Ok(Verification { namespace, is_dropped: true, ..Verification::default() });
            };
            if !self.members_of(&holder).contains(&member) {
                return Err(failure("invalid cursor"));
            }
            self.compare_page(&mut Peer::new(self, &holder, source)?, member.id, cursor).await
        })
    }

    /// Fixes the standby's present state as the one to compare with its source, and returns a starting cursor for each
    /// replicated namespace. Compares no keys yet.
    async fn begin_verification(&self, holder: &NamespaceInfo) -> Result<Verification> {
        let moment = self.node.past_moment(holder.id, HistoryPoint::Now).await?;
        let position = decode_position(&self.read_past_internal(moment, POSITION).await?);

        let mut records = Vec::new();
        if holder.settings.link().covers_cluster {
            let roster = Roster::decode(&self.read_past_internal(moment, ROSTER).await?);
            records = for_each(&roster.members, |name| {
                Box::pin(async move {
                    let record = MemberRecord::decode(
                        name,
                        &self.read_past_internal(moment, &record_name(name)).await?,
                    )?;
                    // Later commits of this namespace must exceed the stamp, so that its state there is final.
                    self.node.advance_history(self.namespace_of(&record)?.id, moment.stamp).await?;
                    Ok(record)
                })
            })
            .await?;
        } else {
            let name = holder.name.clone();
            records.push(MemberRecord { name, id: holder.id.id(), source: position.source, fork: None });
        }

        let cursor = |member| to_json(&Cursor { member, stamp: moment.stamp.0, from: CopyPlace::default() });
        Ok(Verification {
            time: Some(time_text(Stamp(position.source.stamp).time_ms())),
            cursors: records.into_iter().map(cursor).collect(),
            ..Verification::default()
        })
    }

    async fn read_past_internal(&self, moment: PastMoment, name: &str) -> Result<Bytes> {
        let key = internal_key(name);
        let words = [READ_POSITION.as_bytes(), &key];
        let args = Args::new(&words);
        let request =
            kvorum_node::Request { namespace: moment.namespace, spec: resolve_forwarded(args)?, args };
        string_of(self.node.read_past(moment, None, &[request]).await.pop().ok_or_else(unreadable)?)
    }

    /// Compares one page of the source's key digests with this side's, at the past states in `cursor`. Returns the keys
    /// that differ, and the next cursor if more remain.
    async fn compare_page(
        &self,
        peer: &mut Peer<'_>,
        namespace: NamespaceId,
        cursor: Cursor,
    ) -> Result<Verification> {
        // This refuses a stamp from the future, which would advance the clocks of the groups.
        let own_point = HistoryPoint::Position(Position::end_of(Stamp(cursor.stamp)));
        let own_stamp = self.node.past_moment(namespace, own_point).await?.stamp;
        let at = cursor.member.source;
        // Both sides judge expiry at the later of the two times, because either may have discarded such a key.
        let time_ms = own_stamp.time_ms().max(Stamp(at.stamp).time_ms());

        let request = Request::Shards { at, from: cursor.from.clone(), digests_at_ms: Some(time_ms) };
        let pages: ShardPages = peer.ask(request).await?;

        let mut result = Verification {
            namespace: Some(cursor.member.name.clone()),
            is_dropped: pages.shards == 0,
            ..Verification::default()
        };
        let mut from = cursor.from.clone().into_stored();
        for (shard, page) in (cursor.from.shard..pages.shards).zip(&pages.pages) {
            let span = Span {
                shard,
                shards: pages.shards,
                from: std::mem::take(&mut from),
                end: page.next.as_ref(),
            };
            let mut own = self.own_digests(namespace, own_stamp, &span, time_ms).await?;

            for (key, digest) in &page.patches {
                let digest = u64::from_le_bytes(digest[..].try_into().map_err(|_| unreadable())?);
                // A collection that continues from the previous page has been counted there. The digest 0 means an
                // expired key.
                let is_continued = span.from.entry.is_some() && span.from.key == key;
                result.keys += u64::from(digest != 0 && !is_continued);
                if own.remove(key).unwrap_or(0) != digest {
                    result.different.push(key.clone());
                }
            }

            // The remaining keys exist only on this side.
            result.different.extend(own.into_iter().filter(|(_, digest)| *digest != 0).map(|(key, _)| key));
        }

        result.cursors.extend(pages.next(cursor.from.shard).map(|from| to_json(&Cursor { from, ..cursor })));
        Ok(result)
    }

    /// Returns the digests of this side's keys at `stamp` within `span`, the part of one of the source's shards that a
    /// page covers. This side may have another number of shards, so it reads all that overlap, and skips the keys that
    /// belong to another shard at the source. A key that has expired at `time_ms` gets the digest 0.
    async fn own_digests(
        &self,
        namespace: NamespaceId,
        stamp: Stamp,
        span: &Span<'_>,
        time_ms: u64,
    ) -> Result<BTreeMap<Bytes, u64>> {
        // This id only serves to compute which shard a key has at the source.
        let source_layout = NamespaceId::new(0, Mode::Strong, span.shards);
        let time_ms = self.expiry_time(namespace, time_ms);
        let mut digests = BTreeMap::<Bytes, u64>::new();

        for shard in overlapping_shards(span.shard, span.shards, namespace).ok_or_else(unreadable)? {
            let mut next = Some(span.from.clone());
            while let Some(place) = next.filter(|place| span.is_before(place)) {
                let page = self.node.stored(namespace, stamp, Some(shard), &place, OWN_PAGE_BYTES).await?;
                next = page.next;

                for (key, patch) in page.patches {
                    let start = StoredPlace { key, entry: None };
                    if source_layout.index_of(&start.key) != span.shard || !span.is_before(&start) {
                        continue;
                    }

                    // If the span ends within this collection, only the elements before that end count.
                    let end =
                        span.end.filter(|end| end.key == start.key).and_then(|end| end.entry.as_deref());
                    // A large collection arrives in several parts, whose digests add up.
                    let sum = digests.entry(start.key).or_default();
                    *sum = sum.wrapping_add(digest_of(&patch, end, time_ms)?);
                }
            }
        }
        Ok(digests)
    }
}
