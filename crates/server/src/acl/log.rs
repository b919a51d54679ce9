//! `ACL LOG`: refused commands and failed logins, the newest first.

use bytes::Bytes;
use kvorum_model::{Args, ErrorReply, Invariant, Reply, parse_i64};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Identical events within this interval are merged into one entry.
const GROUPED_WITHIN: Duration = Duration::from_secs(60);

/// The number of recent `ACL LOG` entries that are searched for one identical to a new event.
const COMPARED: usize = 10;

/// The maximum length of a name in an entry, in bytes.
const NAME_BYTES_MAX: usize = 1024;

/// The number of entries returned by default.
const LIMIT_DEFAULT: i64 = 10;

/// The upper bound for the configured number of entries.
pub(crate) const ENTRIES_MAX: usize = 10_000;

/// A denied command or a failed login.
pub(crate) struct Event {
    /// The reason shown in `ACL LOG`: `command`, `key`, `channel`, `database` or `auth`.
    pub(crate) reason: &'static str,
    /// The context in which the command was denied, as shown in `ACL LOG`: `toplevel`, `multi` or `lua`.
    pub(crate) context: &'static str,
    pub(crate) object: Bytes,
    pub(crate) user: Bytes,
    /// The line of the connection in `CLIENT LIST`.
    pub(crate) client: String,
}

struct Entry {
    id: i64,
    count: i64,
    event: Event,
    created: Duration,
    updated: Duration,
}

#[derive(Default)]
struct AclLogState {
    next_id: i64,
    entries: VecDeque<Entry>,
    /// The number of events for each reason, including those whose entries were evicted.
    totals: BTreeMap<&'static str, u64>,
}

/// The entries of `ACL LOG` on this node: denied commands and failed logins.
#[derive(Default)]
pub(crate) struct AclLog(Mutex<AclLogState>);

impl AclLog {
    /// Adds an event, or merges it into a recent identical one. Evicts the oldest entries beyond
    /// `entries_max`.
    pub(crate) fn add(&self, mut event: Event, entries_max: usize) {
        let now = crate::base::time::since_epoch();
        for name in [&mut event.object, &mut event.user] {
            if name.len() > NAME_BYTES_MAX {
                // Unlike a slice, the copy does not keep the long buffer alive.
                *name = Bytes::copy_from_slice(name.get(..NAME_BYTES_MAX).expect_or_default());
            }
        }

        let mut state = self.0.lock();
        *state.totals.entry(event.reason).or_default() += 1;

        let is_alike = |entry: &Entry| {
            let Event { reason, context, object, user, .. } = &entry.event;
            (*reason, *context, object, user) == (event.reason, event.context, &event.object, &event.user)
                && now.saturating_sub(entry.updated) <= GROUPED_WITHIN
        };
        let known = state.entries.iter().take(COMPARED).position(is_alike);
        let entry = match known.and_then(|index| state.entries.remove(index)) {
            Some(entry) => Entry { count: entry.count + 1, updated: now, event, ..entry },
            None => {
                state.next_id += 1;
                Entry { id: state.next_id - 1, count: 1, event, created: now, updated: now }
            }
        };

        state.entries.push_front(entry);
        state.entries.truncate(entries_max);
    }

    /// Returns the number of events for each reason, under the name that `INFO` uses for it.
    pub(crate) fn totals(&self) -> [(&'static str, u64); 5] {
        let state = self.0.lock();
        [("auth", "auth"), ("cmd", "command"), ("key", "key"), ("channel", "channel"), ("db", "database")]
            .map(|(name, reason)| (name, state.totals.get(reason).copied().unwrap_or(0)))
    }

    pub(crate) fn reset_totals(&self) {
        self.0.lock().totals.clear();
    }

    /// Implements `ACL LOG [count | RESET]`: returns the newest entries, or removes all.
    pub(crate) fn answer(&self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let count = match args.from(2) {
            [] => LIMIT_DEFAULT,
            [word] if word.eq_ignore_ascii_case(b"RESET") => {
                self.0.lock().entries.clear();
                return Ok(Reply::Ok);
            }
            [count] => parse_i64(count).ok_or_else(ErrorReply::not_an_integer)?,
            _ => return Err(ErrorReply::wrong_arity("acl|log")),
        };

        let now = crate::base::time::since_epoch();
        let count = usize::try_from(count).unwrap_or(0);
        Ok(Reply::Array(self.0.lock().entries.iter().take(count).map(|entry| entry.reply(now)).collect()))
    }
}

impl Entry {
    /// Returns the entry as `ACL LOG` shows it. `now` is the Unix time.
    fn reply(&self, now: Duration) -> Reply {
        let millis = |time: Duration| Reply::Integer(i64::try_from(time.as_millis()).unwrap_or(i64::MAX));
        let age = now.saturating_sub(self.updated).as_millis() as f64 / 1000.0;
        let Event { object, user, client, .. } = &self.event;
        Reply::Map(vec![
            (Reply::text("count"), Reply::Integer(self.count)),
            (Reply::text("reason"), Reply::text(self.event.reason)),
            (Reply::text("context"), Reply::text(self.event.context)),
            (Reply::text("object"), Reply::Bulk(object.clone())),
            (Reply::text("username"), Reply::Bulk(user.clone())),
            (Reply::text("age-seconds"), Reply::Double(age)),
            (Reply::text("client-info"), Reply::bulk(client)),
            (Reply::text("entry-id"), Reply::Integer(self.id)),
            (Reply::text("timestamp-created"), millis(self.created)),
            (Reply::text("timestamp-last-updated"), millis(self.updated)),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identical_events_are_merged() {
        let log = AclLog::default();
        let add = |object: &'static str| {
            let (object, user) = (Bytes::from(object), Bytes::from("u"));
            log.add(Event { reason: "key", context: "toplevel", object, user, client: String::new() }, 2);
        };
        ["a", "b", "a", "c", "c"].into_iter().for_each(add);
        let kept = log.0.lock();
        let told: Vec<_> =
            kept.entries.iter().map(|entry| (entry.id, entry.count, entry.event.object.clone())).collect();
        assert_eq!(told, [(2, 2, Bytes::from("c")), (0, 2, Bytes::from("a"))]);
    }
}
