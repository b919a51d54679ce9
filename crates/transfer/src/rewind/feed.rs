//! Reads the change feed, and orders changes relative to the end of a rewind's period.
//!
//! Cursors are opaque, so changes are ordered by their times. Within the millisecond in which the period ends,
//! they are ordered by the first change that the feed returns after that end.

use crate::data::batch::Batch;
use crate::error::{Result, fail, printable};
use crate::moment::{Moment, When, cursor_of};
use crate::remote::client::Client;
use crate::remote::connection::refusable;
use crate::remote::history::resolve;
use crate::reply::Reply;

const PAGE_CHANGES: &[u8] = b"1000";

#[derive(PartialEq, Eq, Clone, Copy)]
enum Event {
    Write,
    Delete,
    Flush,
}

struct Change {
    cursor: String,
    /// `None` for a value that is older than the history.
    time_ms: Option<u64>,
    event: Event,
    key: Vec<u8>,
    is_expiry: bool,
}

impl Change {
    fn of_reply(reply: &Reply) -> Result<Change> {
        let event = match reply.field("event").bytes() {
            b"write" => Event::Write,
            b"delete" => Event::Delete,
            b"flush" => Event::Flush,
            other => fail!("the history contains the unknown event \"{}\"", printable(other)),
        };
        let cursor = reply.field("cursor").text();
        let key = reply.field("key").bytes().to_vec();
        Ok(Change {
            cursor,
            time_ms: reply.field("time").number(),
            event,
            key,
            is_expiry: reply.field("cause").bytes() == b"expiry",
        })
    }

    fn list(reply: &Reply) -> Result<Vec<Change>> {
        let Reply::Array(items) = reply else { fail!("the server has not returned a list of changes") };
        items.iter().map(Change::of_reply).collect()
    }
}

/// The changes of one page of the feed that belong to the period.
#[derive(Default)]
pub(super) struct ChangedKeys {
    pub(super) keys: Vec<Vec<u8>>,
    pub(super) has_flush: bool,
    /// The cursor of the next page, unless the period has ended.
    pub(super) next: Option<String>,
}

/// The newest change of a key.
pub(super) struct LastChange {
    pub(super) is_after_period: bool,
    pub(super) has_removed_key: bool,
}

pub(super) struct Feed {
    client: Client,
    namespace: String,
    prefix: Vec<u8>,
    until: Moment,
    /// The cursor of the first change after `until`, if one has been seen in the same millisecond.
    first_later: Option<String>,
    /// Whether the server reports the causes of changes, once that is known.
    has_causes: Option<bool>,
}

impl Feed {
    pub(super) fn new(client: Client, namespace: &str, prefix: &[u8], until: &Moment) -> Feed {
        let namespace = namespace.to_owned();
        let prefix = prefix.to_vec();
        Feed { client, namespace, prefix, until: until.clone(), first_later: None, has_causes: None }
    }

    /// Returns the next keys that were changed after `cursor` and within the period.
    pub(super) fn changed_keys(&mut self, cursor: &str) -> Result<ChangedKeys> {
        let (changes, next) = self.page(cursor)?;
        // A page covers the period's last millisecond in full, so it can include changes from after the period.
        let first_later = self.first_later(changes.iter())?;

        let mut changed = ChangedKeys { next, ..ChangedKeys::default() };
        for change in changes {
            if first_later.as_ref() == Some(&change.cursor) {
                changed.next = None;
                break;
            }
            match change.event {
                Event::Flush => changed.has_flush = true,
                Event::Write | Event::Delete => changed.keys.push(change.key),
            }
        }
        Ok(changed)
    }

    /// Returns for each key whether its newest change, other than an expiration, is after the rewind's period, and
    /// whether it has removed the key. Both are false for a key without changes.
    pub(super) fn last_changes(&mut self, keys: &[&[u8]]) -> Result<Vec<LastChange>> {
        let newest = self.newest_changes(keys, None)?;
        // Times cannot order the changes within the period's last millisecond. A change there belongs to the
        // period if it is also its key's newest one before the first change after the period.
        let earlier = match self.first_later(newest.iter().flatten())? {
            Some(cursor) => Some(self.newest_changes(keys, Some(&cursor))?),
            None => None,
        };

        let describe = |(index, change): (usize, &Option<Change>)| {
            let Some(change) = change else {
                return LastChange { is_after_period: false, has_removed_key: false };
            };
            let is_earlier = |earlier: &Vec<Option<Change>>| {
                earlier[index].as_ref().is_some_and(|earlier| earlier.cursor == change.cursor)
            };
            let is_after_period = change.time_ms > Some(self.until.time_ms)
                || change.time_ms == Some(self.until.time_ms) && !earlier.as_ref().is_none_or(is_earlier);
            LastChange { is_after_period, has_removed_key: change.event != Event::Write }
        };
        Ok(newest.iter().enumerate().map(describe).collect())
    }

    /// Returns the newest change of each key that is not an expiration, before the cursor `before` if there is one.
    fn newest_changes(&mut self, keys: &[&[u8]], before: Option<&str>) -> Result<Vec<Option<Change>>> {
        let mut newest = self
            .changes_before(&keys.iter().map(|key| (*key, before.map(str::to_owned))).collect::<Vec<_>>())?;
        // The removal of what has expired is not a write that a rewind must respect, so each such change is replaced by
        // the one before it, until none is left.
        loop {
            let is_expiry =
                |change: &&mut Option<Change>| change.as_ref().is_some_and(|change| change.is_expiry);
            let expired: Vec<_> =
                keys.iter().zip(&mut newest).filter(|(_, change)| is_expiry(change)).collect();
            if expired.is_empty() {
                return Ok(newest);
            }

            let places: Vec<_> = expired
                .iter()
                .map(|(key, change)| (**key, change.as_ref().map(|change| change.cursor.clone())))
                .collect();
            let earlier_changes = self.changes_before(&places)?;
            for ((_, change), earlier) in expired.into_iter().zip(earlier_changes) {
                *change = earlier;
            }
        }
    }

    /// Returns the newest change of each key, before its cursor if it has one.
    fn changes_before(&mut self, keys: &[(&[u8], Option<String>)]) -> Result<Vec<Option<Change>>> {
        // Find out once whether the server accepts `WITHCAUSE`, which marks the changes that are expirations.
        if self.has_causes.is_none() {
            self.has_causes = Some(
                refusable(self.client.call(&self.namespace, &[b"CHANGES", b"$", b"WITHCAUSE"]))?.is_ok(),
            );
        }

        let mut batch = Batch::default();
        for (key, before) in keys {
            let mut words = vec![&b"HISTORY"[..], key, b"COUNT", b"1"];
            words.extend(before.iter().flat_map(|cursor| [b"BEFORE", cursor.as_bytes()]));
            words.extend((self.has_causes == Some(true)).then_some(&b"WITHCAUSE"[..]));
            batch.push(&words);
        }

        // This fails if the end of the period has left the history, in which case later changes may have too.
        batch.push(&[b"CHANGES", self.until.cursor.as_bytes(), b"COUNT", b"1"]);
        let replies = self.client.retry(&self.namespace, |connection| connection.pipeline(&batch))?;
        replies[..keys.len()].iter().map(|reply| Ok(Change::list(reply)?.into_iter().next())).collect()
    }

    /// Returns the cursor of the first change after the rewind's period but within its last millisecond. Returns `None`
    /// if there is no such change, or if none of `changes` is in that millisecond. The changes must have been read
    /// before, so that the feed already contains them.
    fn first_later<'c>(&mut self, mut changes: impl Iterator<Item = &'c Change>) -> Result<Option<String>> {
        if !changes.any(|change| change.time_ms == Some(self.until.time_ms)) {
            return Ok(None);
        }

        // A page can be empty although more follow. The result is cached once a change is found.
        let mut next = Some(self.until.cursor.clone());
        while let Some(cursor) = next.as_deref()
            && self.first_later.is_none()
        {
            let (changes, after) = self.page(cursor)?;
            self.first_later = changes.into_iter().next().map(|change| change.cursor);
            next = after;
        }
        Ok(self.first_later.clone())
    }

    /// Returns changes up to the period's last millisecond, and a cursor if more of them can follow.
    fn page(&mut self, cursor: &str) -> Result<(Vec<Change>, Option<String>)> {
        let words = [b"CHANGES", cursor.as_bytes(), b"PREFIX", &self.prefix, b"COUNT", PAGE_CHANGES];
        let reply = self.client.call(&self.namespace, &words)?;
        let next = cursor_of(reply.at(0))?;
        let mut changes = Change::list(reply.at(1))?;
        // A cursor that has not moved marks the end of the feed.
        if next == cursor {
            return Ok((changes, None));
        }

        // While other keys are written, the cursor keeps moving although no change matches. So for an empty page, the
        // time of the cursor itself shows whether the period has ended.
        let reached_ms = match changes.last().and_then(|change| change.time_ms) {
            Some(time_ms) => time_ms,
            None => resolve(&mut self.client, &self.namespace, &When::Cursor(next.clone()))?.time_ms,
        };

        changes.retain(|change| change.time_ms <= Some(self.until.time_ms));
        Ok((changes, (reached_ms <= self.until.time_ms).then_some(next)))
    }
}
