//! `SLOWLOG`: the most recent slow data commands, with a breakdown of their wait times.
//!
//! A command's duration includes disk reads and waits for other nodes. On a standalone node it ends before
//! the commit, as in Redis, and the commit wait is added to the entry when the commit completes. Connection
//! commands are excluded, because some contain passwords. HTTP requests on keys are included.

use crate::clients::Client;
use crate::settings::ServerSettings;
use bytes::Bytes;
use kvorum_model::{Args, ErrorReply, Reply, parse_i64};
use kvorum_node::{NamespaceId, Request, Waited};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

/// The upper bound for the configured number of entries. Each entry takes up to 4 KiB.
pub(crate) const ENTRIES_MAX: usize = 1024;

/// Arguments kept per command, and bytes per argument.
const WORDS_MAX: usize = 32;
const WORD_BYTES_MAX: usize = 128;

/// Entries that `SLOWLOG GET` returns by default.
const LIMIT_DEFAULT: i64 = 10;

#[derive(Default)]
pub(crate) struct SlowLog {
    kept: Mutex<SlowLogState>,
}

#[derive(Default)]
struct SlowLogState {
    next_id: i64,
    entries: VecDeque<Entry>,
}

impl SlowLogState {
    /// Adds an entry, which gets the next id.
    fn add(&mut self, entry: Entry) {
        self.entries.push_front(Entry { id: self.next_id, ..entry });
        self.next_id += 1;
    }
}

/// A completed HTTP request.
pub(crate) struct HttpRequest<'r> {
    pub(crate) method: &'r str,
    /// Path and parameters.
    pub(crate) target: &'r str,
    pub(crate) client: SocketAddr,
    /// The trace id from the `traceparent` header, or empty if there is none.
    pub(crate) trace: Bytes,
    pub(crate) namespace: NamespaceId,
    pub(crate) waited: Waited,
    /// The time spent waiting for the commit on a standalone node. It is not included in the request's
    /// duration.
    pub(crate) commit: Duration,
}

/// A slow command.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) id: i64,
    /// The Unix time at which the command finished.
    pub(crate) ended: Duration,
    pub(crate) took: Duration,
    /// The part of `took` that was not spent waiting.
    pub(crate) work: Duration,
    pub(crate) waited: Waited,
    pub(crate) words: Vec<Bytes>,
    /// The client's address.
    pub(crate) client: String,
    client_id: u64,
    pub(crate) name: Bytes,
    /// The trace id from `CLIENT TRACE` or `traceparent`.
    pub(crate) trace: Bytes,
    pub(crate) namespace: NamespaceId,
    /// The number of commands executed together, including this one.
    pub(crate) pipeline: usize,
}

impl SlowLog {
    /// Records commands of one client's batch, evicting the oldest entries. `slow` holds the index and the duration
    /// of each, and `waits_of` returns the part spent waiting. Returns the id of the first new entry, or `None` if
    /// `slow` is empty. If the client has set a trace id, the slowest command is also written to the node's log.
    pub(crate) fn requests(
        &self,
        requests: &[Request<'_>],
        slow: &[(usize, Duration)],
        waits_of: impl Fn(usize) -> Waited,
        client: &Client,
        settings: &ServerSettings,
    ) -> Option<i64> {
        let &(slowest, longest) = slow.iter().max_by_key(|(_, took)| *took)?;
        let entries_max = settings.slow_log_entries_max;
        let ended = crate::base::time::since_epoch();

        let (name, trace) = {
            let facts = client.facts.lock();
            (facts.name.clone(), facts.trace.clone())
        };
        if !trace.is_empty() {
            log_trace(&trace, requests.get(slowest)?.spec.name, longest);
        }

        let mut state = self.kept.lock();
        let first = state.next_id;
        // Only the last `entries_max` commands would remain in the log. `add` replaces the id 0 with the next one.
        for &(index, took) in slow.iter().rev().take(entries_max).rev() {
            let Some(request) = requests.get(index) else { continue };
            let waited = waits_of(index);
            let words = words_of(request.args);
            state.add(Entry {
                id: 0,
                ended,
                took,
                work: took.saturating_sub(waited.total()),
                waited,
                words,
                client: client.address().to_string(),
                client_id: client.id,
                name: name.clone(),
                trace: trace.clone(),
                namespace: request.namespace,
                pipeline: requests.len(),
            });
        }

        state.entries.truncate(entries_max);
        Some(first)
    }

    /// Records that this node took `took` to evaluate a request whose client it does not know, if that is slow enough
    /// for the log. Returns the id of the entry, with which a connection that records the command itself can remove it.
    pub(crate) fn evaluation(
        &self,
        request: &Request<'_>,
        took: Duration,
        settings: &ServerSettings,
    ) -> Option<i64> {
        // A negative threshold disables the slow log.
        let slow_micros = u64::try_from(settings.slow_log_micros).ok()?;
        if took < Duration::from_micros(slow_micros) {
            return None;
        }

        let mut state = self.kept.lock();
        let id = state.next_id;
        state.add(Entry {
            id,
            ended: crate::base::time::since_epoch(),
            took,
            work: took,
            waited: Waited::default(),
            words: words_of(request.args),
            client: String::new(),
            client_id: u64::MAX,
            name: Bytes::new(),
            trace: Bytes::new(),
            namespace: request.namespace,
            pipeline: 1,
        });
        state.entries.truncate(settings.slow_log_entries_max);
        Some(id)
    }

    /// Removes the entry of an evaluation, because its client records the command itself.
    pub(crate) fn remove(&self, id: i64) {
        self.kept.lock().entries.retain(|entry| entry.id != id);
    }

    /// Records an HTTP request if it was slow. `took` excludes the commit on a standalone node. The entry
    /// starts with the word `HTTP` to distinguish it from commands, because `GET` is also a command.
    pub(crate) fn http(&self, request: HttpRequest<'_>, took: Duration, settings: &ServerSettings) {
        // A negative threshold disables the slow log.
        let Ok(slow_micros) = u64::try_from(settings.slow_log_micros) else { return };
        if took < Duration::from_micros(slow_micros) {
            return;
        }

        if !request.trace.is_empty() {
            log_trace(&request.trace, "an HTTP request", took);
        }

        let words = [&b"HTTP"[..], request.method.as_bytes(), request.target.as_bytes()];
        let mut state = self.kept.lock();
        state.add(Entry {
            id: 0,
            ended: crate::base::time::since_epoch(),
            took,
            work: took.saturating_sub(request.waited.total()),
            waited: Waited { commit: request.waited.commit + request.commit, ..request.waited },
            words: words_of(Args::new(&words)),
            client: request.client.to_string(),
            client_id: u64::MAX,
            name: Bytes::new(),
            trace: request.trace,
            namespace: request.namespace,
            pipeline: 1,
        });
        state.entries.truncate(settings.slow_log_entries_max);
    }

    /// Records `took`, the time spent waiting for a commit, in the client's slow log entries whose ids are at
    /// least `first`.
    pub(crate) fn committed(&self, first: i64, client_id: u64, took: Duration) {
        let mut state = self.kept.lock();
        let newest = state.entries.iter_mut().take_while(|entry| entry.id >= first);
        for entry in newest.filter(|entry| entry.client_id == client_id) {
            entry.waited.commit = took;
        }
    }

    /// Executes `SLOWLOG GET [count]`: returns the visible entries, newest first. A count of -1 returns all of them.
    pub(crate) fn get(
        &self,
        args: Args<'_>,
        is_visible: impl Fn(&Entry) -> bool,
    ) -> Result<Reply, ErrorReply> {
        let count = match args.from(2) {
            [] => Some(LIMIT_DEFAULT),
            [count] => parse_i64(count),
            _ => return Err(ErrorReply::syntax()),
        };
        let count = count.filter(|count| *count >= -1);
        let count =
            count.ok_or_else(|| ErrorReply::new("ERR count should be greater than or equal to -1"))?;
        let count = usize::try_from(count).unwrap_or(ENTRIES_MAX);

        let state = self.kept.lock();
        let visible = state.entries.iter().filter(|entry| is_visible(entry));
        Ok(Reply::Array(visible.take(count).map(Entry::reply).collect()))
    }

    /// Returns up to `entries_max` of the newest slow log entries.
    pub(crate) fn newest(&self, entries_max: usize) -> Vec<Entry> {
        self.kept.lock().entries.iter().take(entries_max).cloned().collect()
    }

    /// `SLOWLOG LEN`.
    pub(crate) fn len(&self, is_visible: impl Fn(&Entry) -> bool) -> Reply {
        Reply::count(self.kept.lock().entries.iter().filter(|entry| is_visible(entry)).count())
    }

    /// `SLOWLOG RESET`.
    pub(crate) fn clear(&self, is_visible: impl Fn(&Entry) -> bool) -> Reply {
        self.kept.lock().entries.retain(|entry| !is_visible(entry));
        Reply::Ok
    }
}

impl Entry {
    fn reply(&self) -> Reply {
        Reply::Array(vec![
            Reply::Integer(self.id),
            Reply::Integer(i64::try_from(self.ended.as_secs()).unwrap_or(i64::MAX)),
            Reply::Integer(i64::try_from(self.took.as_micros()).unwrap_or(i64::MAX)),
            Reply::Array(self.words.iter().cloned().map(Reply::Bulk).collect()),
            Reply::bulk(self.client.clone()),
            Reply::Bulk(self.name.clone()),
        ])
    }
}

/// Logs a slow request with its trace id, so that it can be found from the trace.
fn log_trace(trace: &[u8], what: &str, took: Duration) {
    let trace_id = String::from_utf8_lossy(trace);
    let micros = took.as_micros();
    tracing::debug!(event = "slow_command", trace_id = &*trace_id, "{what} took {micros} µs");
}

/// Truncates the arguments as Redis does, with a count of what was omitted.
fn words_of(args: Args<'_>) -> Vec<Bytes> {
    let all = args.words();
    // If arguments are omitted, their count takes the last of the `WORDS_MAX` places.
    let shown = if all.len() > WORDS_MAX { WORDS_MAX - 1 } else { all.len() };
    let short = |word: &&[u8]| match word.split_at_checked(WORD_BYTES_MAX) {
        Some((start, rest)) if !rest.is_empty() => {
            Bytes::from([start, format!("... ({} more bytes)", rest.len()).as_bytes()].concat())
        }
        _ => Bytes::copy_from_slice(word),
    };
    let mut words: Vec<Bytes> = all.iter().take(shown).map(short).collect();
    if shown < all.len() {
        words.push(Bytes::from(format!("... ({} more arguments)", all.len() - shown)));
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::endpoint::Endpoint;
    use crate::memory::Memory;

    use std::net::Ipv4Addr;
    use std::sync::Arc;

    #[test]
    fn the_most_recent_slow_commands_are_kept_with_truncated_arguments() {
        let memory = Arc::new(Memory::new(1 << 20, Arc::default(), |_| {}));
        let address = (Ipv4Addr::LOCALHOST, 7).into();
        let client =
            crate::clients::Clients::default().open(memory.account(address), 3, address, Endpoint::Resp);
        let log = SlowLog::default();
        let value = vec![b'v'; WORD_BYTES_MAX + 5];
        let mut words: Vec<&[u8]> = vec![b"MSET", b"k", &value];
        words.resize(41, b"x");
        let request = Request::resolve(NamespaceId::ZERO, &words).unwrap();
        let settings = ServerSettings::default();
        let (slow, kept_max) = (Duration::from_millis(10), settings.slow_log_entries_max);
        assert_eq!(
            log.requests(&[request; 3], &[], |_| Waited::default(), &client, &settings),
            None,
            "each was quick"
        );
        assert_eq!(log.len(|_| true), Reply::Integer(0));
        for _ in 0..kept_max {
            log.requests(&[request; 2], &[(0, slow), (1, slow)], |_| Waited::default(), &client, &settings);
        }
        assert_eq!(log.len(|_| true), Reply::Integer(kept_max as i64));
        let get = |words: &[&[u8]]| log.get(Args::new(words), |_| true);
        let Ok(Reply::Array(all)) = get(&[b"SLOWLOG", b"GET"]) else { panic!("no entries") };
        let Reply::Array(newest) = &all[0] else { panic!("{all:?}") };
        assert_eq!((all.len(), &newest[0], &newest[2]), (10, &Reply::Integer(255), &Reply::Integer(10_000)));
        let Reply::Array(kept) = &newest[3] else { panic!("{newest:?}") };
        assert_eq!(kept.len(), WORDS_MAX);
        assert_eq!(kept[2], Reply::bulk("v".repeat(WORD_BYTES_MAX) + "... (5 more bytes)"));
        assert_eq!(kept[31], Reply::bulk("... (10 more arguments)"));
        let ids = |commit_ms: u64| {
            let is_so = |entry: &Entry| entry.waited.commit == Duration::from_millis(commit_ms);
            log.newest(ENTRIES_MAX).into_iter().filter(is_so).map(|entry| entry.id).collect::<Vec<_>>()
        };
        log.committed(254, client.id + 1, Duration::from_millis(3));
        log.committed(254, client.id, Duration::from_millis(5));
        assert_eq!((ids(5), ids(3)), (vec![255, 254], vec![]), "only of that client, and no earlier ones");
        assert!(get(&[b"SLOWLOG", b"GET", b"-2"]).is_err());
        assert!(matches!(get(&[b"SLOWLOG", b"GET", b"-1"]), Ok(Reply::Array(all)) if all.len() == kept_max));
        assert_eq!((log.clear(|_| true), log.len(|_| true)), (Reply::Ok, Reply::Integer(0)));
    }
}
