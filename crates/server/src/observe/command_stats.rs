//! Statistics for each command of the Redis protocol since the start: `INFO commandstats`,
//! `errorstats`, `latencystats`, and keyspace hits.
//!
//! The commands of an input buffer are counted together, so that a pipeline pays for it once.

use super::unknown_outcomes::UnknownOutcomes;
use crate::base::counters::{add, read};
use kvorum_model::{Code, CommandSpec, ErrorReply, Flags, Reply, Run, table};
use kvorum_node::{DurationCounter, Durations, NamespaceId, NamespaceStats, Node, Request};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The number of namespaces that are counted individually. Namespaces created later share one set of
/// counters.
const NAMESPACES_MAX: usize = 100;

/// The label of the namespaces that are not counted individually. A namespace with this name is added to them.
const OTHER_LABEL: &str = "other";

/// Limit for the number of distinct error codes.
const CODES_MAX: usize = 128;

/// Statistics of all commands.
pub(crate) struct CommandStats {
    /// The counters of each command, in the order of the command table, followed by those of all subcommands.
    commands: Box<[CommandCounters]>,
    errors: Mutex<BTreeMap<String, u64>>,
    pub(crate) unknown_outcomes: UnknownOutcomes,
    /// The counters of each namespace, indexed by its id. The last entry is shared by all namespaces that
    /// have none of their own.
    namespaces: Box<[NamespaceCounters]>,
}

#[derive(Default)]
struct NamespaceCounters {
    reads: AtomicU64,
    writes: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
}

/// Operation counts for a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct NamespaceCounts {
    pub(crate) reads: u64,
    pub(crate) writes: u64,
    /// Keys that reads found, and keys that they did not find.
    pub(crate) hits: u64,
    pub(crate) misses: u64,
}

impl NamespaceCounts {
    fn has_operations(self) -> bool {
        self.reads + self.writes > 0
    }

    fn plus(self, other: NamespaceCounts) -> NamespaceCounts {
        NamespaceCounts {
            reads: self.reads + other.reads,
            writes: self.writes + other.writes,
            hits: self.hits + other.hits,
            misses: self.misses + other.misses,
        }
    }
}

/// Returns the label under which the metrics report a namespace. Several namespaces can have the same one.
pub(crate) fn namespace_label(namespace: &NamespaceStats) -> &str {
    if usize::from(namespace.namespace.id()) < NAMESPACES_MAX { &namespace.name } else { OTHER_LABEL }
}

struct CommandCounters {
    spec: &'static CommandSpec,
    failed: AtomicU64,
    rejected: AtomicU64,
    calls: AtomicU64,
    /// The total duration of the calls. As in Redis, it ends before the commit on a standalone node.
    nanos: AtomicU64,
    /// The times until the replies could be sent.
    times: DurationCounter,
}

impl Default for CommandStats {
    /// Creates counters for each command, in the order of the command table, and then for each subcommand. The last of
    /// the namespaces' counters is shared by all whose id is `NAMESPACES_MAX` or higher.
    fn default() -> CommandStats {
        let new_counters = |spec| CommandCounters {
            spec,
            failed: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
            calls: AtomicU64::new(0),
            nanos: AtomicU64::new(0),
            times: DurationCounter::default(),
        };
        let all = table().iter().chain(table().iter().flat_map(|spec| spec.subcommands));
        CommandStats {
            commands: all.map(new_counters).collect(),
            unknown_outcomes: UnknownOutcomes::default(),
            errors: Mutex::default(),
            namespaces: (0..=NAMESPACES_MAX).map(|_| NamespaceCounters::default()).collect(),
        }
    }
}

impl CommandStats {
    /// Counts requests that each took `duration`: calls and failures by command, errors by code, and the reads, writes,
    /// hits and misses of their namespace. Their [latency](CommandStats::latency) is recorded later.
    pub(crate) fn requests(&self, requests: &[Request<'_>], replies: &[Reply], duration: Duration) {
        // Requests that are executed together all belong to one namespace.
        let Some(namespace) = requests.first().map(|request| request.namespace) else { return };

        let mut hits = 0;
        let mut misses = 0;
        let mut reads = 0;
        let mut writes = 0;
        // Consecutive calls of the same command share one update of its counters.
        let mut rest = requests.iter().zip(replies).peekable();
        while let Some((first, reply)) = rest.next() {
            let mut calls = 1;
            let mut failed = self.failed(reply);
            let mut count = |request: &Request<'_>, reply: &Reply| {
                let (new_hits, new_misses) = hits_and_misses(request, reply);
                hits += new_hits;
                misses += new_misses;
            };
            count(first, reply);
            while let Some((request, reply)) = rest.next_if(|(next, _)| std::ptr::eq(next.spec, first.spec)) {
                calls += 1;
                failed += self.failed(reply);
                count(request, reply);
            }

            self.add(first.spec, calls, failed, duration);
            if first.spec.is_write() {
                writes += calls;
            } else {
                reads += calls;
            }
        }

        let Some(counters) = self.namespace(namespace) else { return };
        // Skip the atomic updates for counts of zero: most batches contain only reads or only writes.
        for (counter, count) in [
            (&counters.hits, hits),
            (&counters.misses, misses),
            (&counters.reads, reads),
            (&counters.writes, writes),
        ] {
            if count > 0 {
                add(counter, count);
            }
        }
    }

    /// Counts successful reads of single strings, all in one namespace, that each took `duration`. `hits` is the number
    /// that found their key. Consecutive calls of a command share one atomic update, and counts of zero need none.
    pub(crate) fn strings(&self, requests: &[Request<'_>], hits: usize, duration: Duration) {
        for alike in requests.chunk_by(|one, next| std::ptr::eq(one.spec, next.spec)) {
            if let Some(first) = alike.first() {
                self.add(first.spec, alike.len(), 0, duration);
            }
        }

        let Some(counters) = requests.first().and_then(|first| self.namespace(first.namespace)) else {
            return;
        };
        let misses = requests.len() - hits;
        for (counter, count) in
            [(&counters.hits, hits), (&counters.misses, misses), (&counters.reads, requests.len())]
        {
            if count > 0 {
                add(counter, count);
            }
        }
    }

    /// Records one command that waits for no commit.
    pub(crate) fn command(&self, spec: &CommandSpec, reply: &Reply, took: Duration) {
        self.call(spec, reply, took);
        self.latency(spec, 1, took);
    }

    /// Counts one command, without its latency.
    pub(crate) fn call(&self, spec: &CommandSpec, reply: &Reply, took: Duration) {
        self.add(spec, 1, self.failed(reply), took);
    }

    /// Records calls whose replies could be sent after `duration`.
    pub(crate) fn latency(&self, spec: &CommandSpec, calls: usize, duration: Duration) {
        if let Some(counters) = self.of(spec) {
            counters.times.note(duration, calls as u64);
        }
    }

    /// Counts a known command that was refused before it ran, for example because of its arity.
    pub(crate) fn rejected(&self, args: kvorum_model::Args<'_>) {
        let spec = kvorum_model::resolve(args).ok().or_else(|| kvorum_model::lookup(args.name()));
        if let Some(counters) = spec.and_then(|spec| self.of(spec)) {
            add(&counters.rejected, 1);
        }
    }

    /// Records an `EXEC` that was refused.
    pub(crate) fn exec(&self, reply: &Reply, took: Duration) {
        if let Some(spec) = kvorum_model::lookup(b"exec") {
            self.command(spec, reply, took);
        }
    }

    /// Counts a command of a transaction as a read or a write in the statistics of its namespace.
    pub(crate) fn in_transaction(&self, spec: &CommandSpec, namespace: NamespaceId) {
        if let (Run::Data(_) | Run::Keyspace(_), Some(counters)) = (spec.run, self.namespace(namespace)) {
            add(if spec.is_write() { &counters.writes } else { &counters.reads }, 1);
        }
    }

    fn namespace(&self, namespace: NamespaceId) -> Option<&NamespaceCounters> {
        self.namespaces.get(usize::from(namespace.id()).min(NAMESPACES_MAX))
    }

    /// Returns the counts by [label](namespace_label), for the namespaces that `node` has `stored` or has served. A node
    /// also serves namespaces of which it has no replica.
    pub(crate) fn namespaces(
        &self,
        node: &Node,
        stored: &[NamespaceStats],
    ) -> BTreeMap<String, NamespaceCounts> {
        let mut found: BTreeMap<String, NamespaceCounts> = BTreeMap::new();
        // The namespaces with an id of `NAMESPACES_MAX` or higher share the last counters, and are reported together.
        let shared = self.namespaces.last().map(NamespaceCounters::read).unwrap_or_default();
        if shared.has_operations() {
            found.insert(OTHER_LABEL.to_owned(), shared);
        }

        for namespace in node.namespaces().list() {
            if usize::from(namespace.id.id()) >= NAMESPACES_MAX {
                continue;
            }

            let counts = self.namespace(namespace.id).map(NamespaceCounters::read).unwrap_or_default();
            if counts.has_operations() || stored.iter().any(|stats| stats.namespace == namespace.id) {
                let sum = found.entry(namespace.name).or_default();
                *sum = sum.plus(counts);
            }
        }
        found
    }

    /// Returns the counts, including hits and misses, summed over all namespaces.
    pub(crate) fn totals(&self) -> NamespaceCounts {
        self.namespaces
            .iter()
            .map(NamespaceCounters::read)
            .fold(NamespaceCounts::default(), NamespaceCounts::plus)
    }

    /// Returns the number of errors by error code.
    pub(crate) fn errors(&self) -> BTreeMap<String, u64> {
        self.errors.lock().clone()
    }

    /// Returns the latency histogram of each command that has been called.
    pub(crate) fn times(&self) -> impl Iterator<Item = (&'static str, Durations)> {
        self.called().map(|(counters, _)| (counters.spec.name, counters.times.read()))
    }

    /// Counts a reply under its error code if it is an error. Returns the number of failed calls, 1 or 0.
    #[inline]
    pub(crate) fn failed(&self, reply: &Reply) -> usize {
        reply.error().map_or(0, |error| self.note_error(error))
    }

    /// Counts an error under its code, unless the code is new and `CODES_MAX` are known. Always returns 1, the number
    /// of failed calls. An `UNKNOWN` error is also counted and logged as a write with an unknown outcome.
    #[cold]
    fn note_error(&self, error: &ErrorReply) -> usize {
        if error.code() == Code::Unknown {
            self.unknown_outcomes.record(1, error.text(), "");
        }

        let code = printable_code(error);
        let mut errors = self.errors.lock();
        if let Some(count) = errors.get_mut(&code) {
            *count += 1;
        } else if errors.len() < CODES_MAX {
            errors.insert(code, 1);
        }
        1
    }

    fn add(&self, spec: &CommandSpec, calls: usize, failed: usize, duration: Duration) {
        let Some(counters) = self.of(spec) else { return };
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        add(&counters.calls, calls);
        counters.nanos.fetch_add(nanos.saturating_mul(calls as u64), Relaxed);
        if failed > 0 {
            add(&counters.failed, failed);
        }
    }

    /// Resets all statistics.
    pub(crate) fn reset(&self) {
        for counters in &self.commands {
            counters.failed.store(0, Relaxed);
            counters.rejected.store(0, Relaxed);
            counters.calls.store(0, Relaxed);
            counters.nanos.store(0, Relaxed);
            counters.times.reset();
        }
        for NamespaceCounters { reads, writes, hits, misses } in &self.namespaces {
            for counter in [reads, writes, hits, misses] {
                counter.store(0, Relaxed);
            }
        }
        self.errors.lock().clear();
        self.unknown_outcomes.reset();
    }

    /// `LATENCY HISTOGRAM [command …]`: cumulative numbers of calls by duration in microseconds. The
    /// buckets end at powers of two, and empty ones are left out. Without `names` it covers all commands that were
    /// called.
    pub(crate) fn histogram(&self, names: &[&[u8]]) -> Reply {
        let is_wanted = |counters: &CommandCounters| {
            // The name of a container selects all its subcommands.
            let container = counters.spec.name.split('|').next().unwrap_or_default();
            let is_named =
                |candidate: &str| names.iter().any(|name| name.eq_ignore_ascii_case(candidate.as_bytes()));
            names.is_empty() || is_named(counters.spec.name) || is_named(container)
        };

        let integer = |number: u64| Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX));
        let row = |(counters, calls): (&CommandCounters, u64)| {
            let mut sum = 0;
            let mut times = Vec::new();
            for (bucket, count) in
                counters.times.read().counts.into_iter().enumerate().filter(|(_, count)| *count > 0)
            {
                sum += count;
                times.push((integer(1 << bucket), integer(sum)));
            }

            let fields = vec![
                (Reply::text("calls"), integer(calls)),
                (Reply::text("histogram_usec"), Reply::Map(times)),
            ];
            (Reply::text(counters.spec.name), Reply::Map(fields))
        };
        Reply::Map(self.called().filter(|(counters, _)| is_wanted(counters)).map(row).collect())
    }

    #[inline]
    fn of(&self, spec: &CommandSpec) -> Option<&CommandCounters> {
        // Most command definitions are elements of the static command table, so their index can be computed
        // from their address.
        let from_start = std::ptr::from_ref(spec).addr().wrapping_sub(table().as_ptr().addr());
        let place = from_start / size_of::<CommandSpec>();
        if place < table().len() { self.commands.get(place) } else { self.named(spec) }
    }

    fn named(&self, spec: &CommandSpec) -> Option<&CommandCounters> {
        match kvorum_model::place(spec.name.as_bytes()) {
            Some(place) => self.commands.get(place),
            None => self.commands.iter().find(|counters| counters.spec.name == spec.name),
        }
    }

    fn called(&self) -> impl Iterator<Item = (&CommandCounters, u64)> {
        self.commands
            .iter()
            .map(|counters| (counters, counters.times.read().count()))
            .filter(|(_, calls)| *calls > 0)
    }

    /// Writes the lines of `INFO commandstats`, for the commands that were called or rejected.
    pub(crate) fn write_commands(&self, out: &mut String) -> std::fmt::Result {
        for counters in &self.commands {
            let calls = read(&counters.calls);
            let rejected = read(&counters.rejected);
            if calls + rejected == 0 {
                continue;
            }

            let name = counters.spec.name;
            let micros = read(&counters.nanos) / 1000;
            let mean = micros as f64 / calls.max(1) as f64;
            let failed = read(&counters.failed);
            write!(
                out,
                "cmdstat_{name}:calls={calls},usec={micros},usec_per_call={mean:.2},rejected_calls={rejected},failed_calls={failed}\r\n"
            )?;
        }
        Ok(())
    }

    pub(crate) fn write_errors(&self, out: &mut String) -> std::fmt::Result {
        let errors = self.errors.lock();
        errors.iter().try_for_each(|(code, count)| write!(out, "errorstat_{code}:count={count}\r\n"))
    }

    pub(crate) fn write_times(&self, out: &mut String) -> std::fmt::Result {
        for (counters, _) in self.called() {
            let times = counters.times.read();
            let [p50, p99, p999] = [500, 990, 999].map(|permille| percentile(&times, permille));
            let name = counters.spec.name;
            write!(out, "latency_percentiles_usec_{name}:p50={p50}.000,p99={p99}.000,p99.9={p999}.000\r\n")?;
        }
        Ok(())
    }
}

/// The duration in microseconds that `permille` of the calls did not exceed, rounded up to the end
/// of its bucket.
pub(crate) fn percentile(times: &Durations, permille: u64) -> u64 {
    let wanted = (times.count() * permille).div_ceil(1000);
    let mut sum = 0;
    let reaches = |count: &u64| {
        sum += count;
        sum >= wanted
    };
    1 << times.counts.iter().position(reaches).unwrap_or(0)
}

impl NamespaceCounters {
    fn read(&self) -> NamespaceCounts {
        let NamespaceCounters { reads, writes, hits, misses } = self;
        let [reads, writes, hits, misses] = [reads, writes, hits, misses].map(read);
        NamespaceCounts { reads, writes, hits, misses }
    }
}

/// Numbers of keys that a read found and did not find.
#[inline]
fn hits_and_misses(request: &Request<'_>, reply: &Reply) -> (usize, usize) {
    match reply {
        // For reads of a single string, the most frequent case, the reply alone shows whether it was a hit or
        // a miss.
        Reply::Bulk(_) if request.spec.reads_string => (1, 0),
        Reply::Nil if request.spec.reads_string => (0, 1),
        _ => infer_hits_and_misses(request, reply),
    }
}

/// Infers from the reply to a read how many of its keys exist and how many do not, for `keyspace_hits` and
/// `keyspace_misses`. Writes and replies that do not tell count as neither.
fn infer_hits_and_misses(request: &Request<'_>, reply: &Reply) -> (usize, usize) {
    if request.spec.is_write() {
        return (0, 0);
    }
    let keys = || request.spec.keys_of(request.args).count();
    match reply {
        Reply::Bulk(_) => (keys(), 0),
        Reply::Nil => (0, keys()),
        // One element for each key, as from `MGET`.
        Reply::Array(all) if keys() == all.len() => {
            let misses = all.iter().filter(|reply| **reply == Reply::Nil).count();
            (all.len() - misses, misses)
        }
        // `EXISTS` and `TOUCH` return the number of existing keys. Other commands with an integer reply, such
        // as `TTL`, return -2 for a missing key.
        Reply::Integer(count) if request.spec.flags.has(Flags::COUNTS_KEYS) => {
            let hits = usize::try_from(*count).unwrap_or(0).min(keys());
            (hits, keys() - hits)
        }
        Reply::Integer(-2) => (0, keys()),
        Reply::Integer(_) | Reply::Double(_) => (keys(), 0),
        // A missing collection reads as an empty one; `GETV` returns nil in an array.
        Reply::Array(all) if matches!(all.first(), None | Some(Reply::Nil)) => (0, keys()),
        Reply::Set(all) if all.is_empty() => (0, keys()),
        Reply::Map(all) | Reply::Pairs(all) if all.is_empty() => (0, keys()),
        Reply::ByKey(found) => (found.len(), keys().saturating_sub(found.len())),
        Reply::Array(_) | Reply::Set(_) | Reply::Map(_) | Reply::Pairs(_) | Reply::Strings(_) => (keys(), 0),
        _ => (0, 0),
    }
}

/// Returns an error's code as a field name of `INFO`. Scripts choose their own codes, so the length is
/// limited, and control characters and separators are escaped.
fn printable_code(error: &ErrorReply) -> String {
    const CODE_BYTES_MAX: usize = 64;
    let mut code = String::new();
    for byte in error.first_word().bytes().take(CODE_BYTES_MAX) {
        if byte.is_ascii_graphic() && !b":#\\".contains(&byte) {
            code.push(char::from(byte));
        } else {
            // Writing to a `String` cannot fail.
            let _ = write!(code, "\\x{byte:02x}");
        }
    }
    code
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_model::{Args, resolve};
    use kvorum_node::NamespaceId;

    #[test]
    fn a_buffer_is_counted_command_by_command() {
        let lines: [&[&[u8]]; 6] = [
            &[b"GET", b"a"],
            &[b"GET", b"b"],
            &[b"MGET", b"a", b"b"],
            &[b"INCR", b"a"],
            &[b"EXISTS", b"a", b"b"],
            &[b"GET", b"a"],
        ];
        let requests = lines.map(|words| Request::resolve(NamespaceId::ZERO, words).unwrap());
        let value = || Reply::bulk("x");
        let error = Reply::Error(ErrorReply::not_an_integer());
        let replies =
            [value(), Reply::Nil, Reply::Array(vec![value(), Reply::Nil]), error, Reply::Integer(1), value()];
        let command_stats = CommandStats::default();
        command_stats.requests(&requests, &replies, Duration::from_micros(10));
        command_stats.latency(requests[0].spec, 3, Duration::from_micros(10));
        let counts = NamespaceCounts { reads: 5, writes: 1, hits: 4, misses: 3 };
        assert_eq!(command_stats.totals(), counts);
        let written = |write: fn(&CommandStats, &mut String) -> std::fmt::Result| {
            let mut out = String::new();
            write(&command_stats, &mut out).unwrap();
            out
        };
        let commands = written(CommandStats::write_commands);
        assert!(
            commands.contains(
                "cmdstat_get:calls=3,usec=30,usec_per_call=10.00,rejected_calls=0,failed_calls=0\r\n"
            ),
            "{commands}"
        );
        assert!(
            commands.contains("cmdstat_incr:calls=1,") && commands.contains("failed_calls=1\r\n"),
            "{commands}"
        );
        assert_eq!(written(CommandStats::write_errors), "errorstat_ERR:count=1\r\n");
        assert!(
            written(CommandStats::write_times)
                .contains("latency_percentiles_usec_get:p50=16.000,p99=16.000,p99.9=16.000\r\n")
        );
        command_stats.command(
            resolve(Args::new(&[b"CLIENT", b"ID"])).unwrap(),
            &Reply::Integer(1),
            Duration::ZERO,
        );
        assert!(written(CommandStats::write_commands).contains("cmdstat_client|id:calls=1,"));
    }
}
