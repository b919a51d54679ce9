//! Metrics about clients, their commands and namespaces.

use super::table::{Metric, Samples, Sources, counter, gauge, histogram};
use crate::counters::read;
use crate::tally::NAMESPACES_MAX;
use kvorum_node::NamespaceStats;

/// Error codes that get a label of their own. Scripts may return arbitrary other codes.
const CODES: [&str; 20] = [
    "ERR",
    "WRONGTYPE",
    "CONFLICT",
    "BUSY",
    "UNKNOWN",
    "UNAVAILABLE",
    "NOREPLICAS",
    "TRYAGAIN",
    "CLUSTERDOWN",
    "MISCONF",
    "NOAUTH",
    "WRONGPASS",
    "NOPERM",
    "EXECABORT",
    "CROSSSLOT",
    "MOVED",
    "NOSCRIPT",
    "OOM",
    "READONLY",
    "NOPROTO",
];

pub(super) const METRICS: &[Metric] = &[
    counter("commands", &[], "Commands of the Redis protocol", |from, to| {
        to.one(read(&from.shared.counters.commands));
    }),
    histogram(
        "command_duration_seconds",
        &["command"],
        "How long commands of the Redis protocol took, without the wait for their commit; of a pipeline the mean",
        |from, to| {
            from.shared.tally.times().for_each(|(name, times)| to.with([name], times));
        },
    ),
    counter(
        "errors",
        &["code"],
        "Errors that clients of the Redis protocol got, by the first word",
        |from, to| {
            let errors = from.shared.tally.errors();
            let mut other = 0;
            for (code, count) in &errors {
                match CODES.contains(&code.as_str()) {
                    true => to.with([code], *count),
                    false => other += count,
                }
            }
            if other > 0 {
                to.with(["other"], other);
            }
        },
    ),
    histogram(
        "http_request_duration_seconds",
        &["route", "method", "status"],
        "Time from the head of a request to the head of its response",
        |from, to| {
            for ((route, method, status), times) in from.shared.http_times.all() {
                to.with([route, method, &status.to_string()], times);
            }
        },
    ),
    gauge("open_connections", &["protocol"], "Open connections", |from, to| {
        let (all, resp) = (from.shared.clients.count(), from.shared.clients.list().len());
        to.with(["resp"], resp);
        to.with(["http"], all.saturating_sub(resp));
    }),
    counter("connections", &["protocol"], "Connections that were accepted", |from, to| {
        let http = read(&from.shared.counters.http_connections);
        to.with(["resp"], read(&from.shared.counters.connections).saturating_sub(http));
        to.with(["http"], http);
    }),
    counter("connections_rejected", &["reason"], "Connections that were refused", |from, to| {
        to.with(["maxclients"], read(&from.shared.counters.refused));
        to.with(["plain"], read(&from.shared.counters.plain_refused));
        to.with(["tls_handshake"], read(&from.shared.counters.handshakes_failed));
    }),
    counter(
        "client_output_buffer_limit_disconnections",
        &[],
        "Connections closed because they, or all together, held more bytes than they may",
        |from, to| to.one(read(&from.shared.counters.closed_over_limit)),
    ),
    counter(
        "subscriber_output_limit_disconnections",
        &[],
        "Those among them that had subscribed to channels and did not read their messages",
        |from, to| to.one(read(&from.shared.counters.closed_subscribers)),
    ),
    counter(
        "client_query_buffer_limit_disconnections",
        &[],
        "Connections closed because of a command that was longer than one may be",
        |from, to| to.one(read(&from.shared.counters.closed_long_command)),
    ),
    counter("input_bytes", &[], "Bytes received over the Redis protocol", |from, to| {
        to.one(read(&from.shared.counters.input_bytes));
    }),
    counter("output_bytes", &[], "Bytes sent over the Redis protocol", |from, to| {
        to.one(read(&from.shared.counters.output_bytes));
    }),
    counter("unknown_outcomes", &[], "Writes whose outcome could not be told", |from, to| {
        to.one(read(&from.shared.counters.unknown_outcomes));
    }),
    counter("login_failures", &[], "Wrong passwords", |from, to| to.one(from.shared.logins.failed())),
    gauge(
        "tls_certificate_seconds_left",
        &[],
        "Time until the first certificate for clients expires; 0 if one has",
        |from, to| {
            let status = from.shared.certificates.as_ref().map(|certificates| certificates.status());
            let ends = status.map(|status| u64::try_from(status.ends_unix_seconds).unwrap_or(0));
            let now = crate::time::since_epoch().as_secs();
            ends.into_iter().for_each(|ends| to.one(ends.saturating_sub(now)));
        },
    ),
    gauge(
        "tls_certificate_refused",
        &[],
        "Whether changed certificate files for clients can't be used, so that those before still are",
        |from, to| {
            let status = from.shared.certificates.as_ref().map(|certificates| certificates.status());
            status.into_iter().for_each(|status| to.one(u64::from(status.refused.is_some())));
        },
    ),
    counter("audit_events_lost", &[], "Events that the audit log does not have", |from, to| {
        to.one(from.shared.audit.lost());
    }),
    gauge("blocked_clients", &[], "Clients that wait for elements of lists and sorted sets", |from, to| {
        to.one(from.shared.wait_queues.clients());
    }),
    counter(
        "late_wakeups",
        &[],
        "Elements that a waiting client found by looking again, as it was not told of the write",
        |from, to| to.one(read(&from.shared.counters.late_wakeups)),
    ),
    gauge(
        "pubsub_subscribed_names",
        &[],
        "Channels, patterns and shard channels that clients of this node have subscribed to",
        |from, to| to.one(from.pubsub.channels + from.pubsub.patterns + from.pubsub.shard_channels),
    ),
    counter(
        "pubsub_messages_lost",
        &[],
        "Messages for subscribers of other nodes that found no connection or no room",
        |from, to| to.one(from.pubsub.lost),
    ),
];

pub(super) const OF_NAMESPACES: &[Metric] = &[
    counter(
        "namespace_operations",
        &["namespace", "kind"],
        "Commands on data that came to this node over the Redis protocol; kind is read or write",
        |from, to| {
            for (name, counts) in from.shared.tally.namespaces(&from.node.namespaces) {
                to.with([&name, "read"], counts.reads);
                to.with([&name, "write"], counts.writes);
            }
        },
    ),
    counter("keyspace_hits", &["namespace"], "Keys that reads have found", |from, to| {
        let all = from.shared.tally.namespaces(&from.node.namespaces);
        all.into_iter().for_each(|(name, counts)| to.with([&name], counts.hits));
    }),
    counter("keyspace_misses", &["namespace"], "Keys that reads have not found", |from, to| {
        let all = from.shared.tally.namespaces(&from.node.namespaces);
        all.into_iter().for_each(|(name, counts)| to.with([&name], counts.misses));
    }),
    counter(
        "expired_keys",
        &["namespace"],
        "Keys that have expired on this node, each counted once: when a read finds it expired, or when a flush or compaction removes it",
        |from, to| of_each(from, to, |namespace| namespace.expired),
    ),
    gauge("namespace_keys", &["namespace"], "Keys on this node: exact up to 100,000", |from, to| {
        of_each(from, to, |namespace| namespace.census.map_or(namespace.keys_estimate, |census| census.keys));
    }),
    gauge("namespace_bytes", &["namespace"], "Bytes on this node, in memory and in tables", |from, to| {
        of_each(from, to, |namespace| namespace.bytes);
    }),
];

/// Adds a sample for each namespace. Namespaces that are not counted individually are summed as `other`, as
/// in the other metrics.
fn of_each(from: &Sources<'_>, to: &mut Samples, value: impl Fn(&NamespaceStats) -> u64) {
    let is_apart = |namespace: &&NamespaceStats| usize::from(namespace.namespace.id()) < NAMESPACES_MAX;
    let (apart, others): (Vec<_>, Vec<_>) = from.node.namespaces.iter().partition(is_apart);
    apart.into_iter().for_each(|namespace| to.with([&namespace.name], value(namespace)));
    if !others.is_empty() {
        to.with(["other"], others.into_iter().map(value).sum::<u64>());
    }
}
