//! Copies the records of request ids at the end of a switch, so that a retry at the new primary is not executed again.
//!
//! A record is in the shard of its request's first key, which it does not name. So the standby stores it in each of its
//! own shards that has some of that shard's slots.

use crate::concurrency::for_each;
use crate::members::Members;
use crate::messages::{CopyPlace, Description, Request};
use crate::peer::{Peer, unreadable};
use crate::shard_pages::overlapping_shards;
use crate::site::{Result, Site};
use bytes::Bytes;
use kvorum_catalog::link::Point;
use kvorum_execute::history::{RequestPage, RequestRecord};
use kvorum_node::{NamespaceId, has_test_mutation};
use std::collections::BTreeMap;

/// The size of a reply, whose records may all become one log item.
const PAGE_BYTES: u32 = 1 << 20;

impl Site {
    /// Answers [`Request::IdempotencyRecords`].
    ///
    /// Returns, for each of the first `states`, its namespace's number of shards and a page of its request id records.
    /// The first page begins at `from`. Stops after about `PAGE_BYTES` in total, so the last page can be incomplete.
    pub(crate) async fn read_request_ids(
        &self,
        holder: NamespaceId,
        states: Vec<Point>,
        from: CopyPlace,
    ) -> Result<Vec<(u16, RequestPage)>> {
        let mut pages = Vec::new();
        let mut room = PAGE_BYTES;
        let mut start = (from.shard, Bytes::from(from.key));

        for at in states {
            let reads_own_past = false;
            let (namespace, stamp) = self.closed_state(holder, at, reads_own_past).await?;
            // Taking `start` leaves its default, so the later namespaces are read from their beginning.
            let mut collected = RequestPage { records: Vec::new(), next: Some(std::mem::take(&mut start)) };
            while room > 0
                && let Some(place) = collected.next.take().filter(|(shard, _)| *shard < namespace.shards())
            {
                let (shard, key) = place;
                let page = self.node.request_records(namespace, stamp, shard, key, room).await?;
                let bytes: usize =
                    page.records.iter().map(|record| record.key.len() + record.value.len()).sum();
                room = room.saturating_sub(u32::try_from(bytes).unwrap_or(u32::MAX));
                collected.records.extend(page.records);
                collected.next = page.next;
            }

            pages.push((namespace.shards(), collected));
            if room == 0 {
                break;
            }
        }
        Ok(pages)
    }

    /// Copies the request id records of all `members` (replicated namespaces) from a source that has stopped its writes
    /// for a switch, so that a client's retry is not executed again here. Does nothing unless the source supports that.
    pub(crate) async fn copy_request_ids(
        &self,
        peer: &mut Peer<'_>,
        members: &Members,
        source: &Description,
    ) -> Result<()> {
        if !source.has_request_ids || has_test_mutation!("switch-forgets-request-ids") {
            return Ok(());
        }

        let mut rest = &members.list[..];
        let mut from = CopyPlace::default();
        while !rest.is_empty() {
            let at = rest.iter().map(|member| member.record.source).collect();
            let pages: Vec<(u16, RequestPage)> = peer.ask(Request::IdempotencyRecords { at, from }).await?;
            if pages.is_empty() {
                return Err(unreadable());
            }

            // The pages belong to the first members of `rest`, in order. Only the last one can be incomplete.
            from = CopyPlace::default();
            for (shards, page) in pages {
                let member = rest.first().ok_or_else(unreadable)?;
                self.store_request_ids(member.namespace, shards, page.records).await?;
                match page.next {
                    Some((shard, key)) => from = CopyPlace { shard, key: key.into(), entry: None },
                    None => rest = &rest[1..],
                }
            }
        }
        Ok(())
    }

    /// Stores request id records from a source with `source_shards` shards. A record does not name its key, so it goes to
    /// every shard of `namespace` that shares slots with its shard at the source.
    async fn store_request_ids(
        &self,
        namespace: NamespaceId,
        source_shards: u16,
        records: Vec<RequestRecord>,
    ) -> Result<()> {
        let mut by_shard = BTreeMap::<u16, Vec<RequestRecord>>::new();
        for record in records {
            for shard in overlapping_shards(record.shard, source_shards, namespace).ok_or_else(unreadable)? {
                by_shard.entry(shard).or_default().push(record.clone());
            }
        }

        let stored =
            for_each(by_shard, |(shard, records)| self.node.store_request_records(namespace, shard, records));
        stored.await.map(drop)
    }
}
