//! Metrics about clients, their commands and namespaces.

use super::table::{Metric, Samples, Sources, counter, gauge, histogram};
use crate::base::counters::read;
use crate::observe::command_stats::namespace_label;
use kvorum_node::NamespaceStats;
use std::collections::BTreeMap;

/// Error codes that get a label of their own. Scripts may return arbitrary other codes.
const CODES: [&str; 21] = [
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
    "LIMIT",
    "READONLY",
    "NOPROTO",
];

pub(super) const METRICS: &[Metric] = &[
    counter("commands", &[], "Commands received over RESP, without Sentinel connections", |from, to| {
        to.one(read(&from.shared.counters.commands));
    }),
    histogram(
        "command_duration_seconds",
        &["command"],
        "Duration of Redis protocol commands, including the whole wait for their commit and for other nodes, but not the wait for \
         data in a blocking command other than `CHANGES`; without Sentinel connections",
        |from, to| {
            for (name, times) in from.shared.command_stats.times() {
                to.with([name], times);
            }
        },
    ),
    counter(
        "user_limit_refusals",
        &["user", "limit"],
        "Connections and requests that were refused because of the limits of their user",
        |from, to| {
            for (user, counts) in from.shared.acl.usages.refusals() {
                let user = user.escape_ascii().to_string();
                for (limit, count) in crate::acl::limits::RULES.into_iter().zip(counts) {
                    to.with([&user, limit], count);
                }
            }
        },
    ),
    counter(
        "errors",
        &["code"],
        "Most errors from executing or refusing Redis protocol commands, without Sentinel connections, by error code; uncommon codes \
         are summed as other, and only the first 128 distinct codes are counted",
        |from, to| {
            let errors = from.shared.command_stats.errors();
            let mut other = 0;
            for (code, count) in &errors {
                if CODES.contains(&code.as_str()) {
                    to.with([code], *count);
                } else {
                    other += count;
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
        "Time from receiving the headers of a request to sending the headers of its response",
        |from, to| {
            for ((route, method, status), times) in from.shared.http_times.all() {
                to.with([route, method, &status.to_string()], times);
            }
        },
    ),
    gauge(
        "open_connections",
        &["protocol"],
        "Open connections, without HTTP connections served beyond `maxclients`",
        |from, to| {
            let all = from.shared.clients.count();
            let resp = from.shared.clients.list().len();
            to.with(["resp"], resp);
            to.with(["http"], all.saturating_sub(resp));
        },
    ),
    counter(
        "connections",
        &["protocol"],
        "Accepted connections, without HTTP connections served beyond `maxclients`",
        |from, to| {
            let http = read(&from.shared.counters.http_connections);
            to.with(["resp"], read(&from.shared.counters.connections).saturating_sub(http));
            to.with(["http"], http);
        },
    ),
    counter(
        "connections_rejected",
        &["reason"],
        "Connections rejected because of `maxclients`, missing TLS (plain) or a failed handshake (tls_handshake)",
        |from, to| {
            to.with(["maxclients"], read(&from.shared.counters.refused));
            to.with(["plain"], read(&from.shared.counters.plain_refused));
            to.with(["tls_handshake"], read(&from.shared.counters.handshakes_failed));
        },
    ),
    counter(
        "client_output_buffer_limit_disconnections",
        &[],
        "Connections closed because of a per-client or shared limit on the memory for clients",
        |from, to| to.one(read(&from.shared.counters.closed_over_limit)),
    ),
    counter(
        "subscriber_output_limit_disconnections",
        &[],
        "Subscribers closed because they did not read their messages; a subset of the output buffer limit disconnections",
        |from, to| to.one(read(&from.shared.counters.closed_subscribers)),
    ),
    counter(
        "client_query_buffer_limit_disconnections",
        &[],
        "Connections closed because a command exceeded the query buffer limit, or a transaction was too large to buffer",
        |from, to| to.one(read(&from.shared.counters.closed_long_command)),
    ),
    counter("input_bytes", &[], "Bytes received over RESP, without Sentinel connections", |from, to| {
        to.one(read(&from.shared.counters.input_bytes));
    }),
    counter(
        "output_bytes",
        &[],
        "Bytes sent or queued for sending over RESP, without Sentinel connections",
        |from, to| {
            to.one(read(&from.shared.counters.output_bytes));
        },
    ),
    counter(
        "unknown_outcomes",
        &[],
        "Writes and other changes whose outcome was reported as unknown, and RESP reads that depended on a failed commit",
        |from, to| {
            to.one(from.shared.command_stats.unknown_outcomes.count());
        },
    ),
    counter("login_failures", &[], "Logins that failed because of invalid credentials", |from, to| {
        to.one(from.shared.logins.failed());
    }),
    gauge(
        "tls_certificate_seconds_left",
        &[],
        "Time until the earliest expiry of a certificate for client connections, or 0 after it; of several in `tls_authority`, only the last to expire counts",
        |from, to| {
            let status = from.shared.certificates.as_ref().map(|certificates| certificates.status());
            let ends = status.map(|status| u64::try_from(status.ends_unix_seconds).unwrap_or(0));
            let now = crate::base::time::since_epoch().as_secs();
            if let Some(ends) = ends {
                to.one(ends.saturating_sub(now));
            }
        },
    ),
    gauge(
        "tls_certificate_refused",
        &[],
        "1 if the changed certificate files for client connections are unusable, so that the previous ones remain in use",
        |from, to| {
            let status = from.shared.certificates.as_ref().map(|certificates| certificates.status());
            if let Some(status) = status {
                to.one(u64::from(status.refused.is_some()));
            }
        },
    ),
    counter("audit_events_lost", &[], "Events that could not be written to the audit file", |from, to| {
        to.one(from.shared.audit.lost());
    }),
    gauge("blocked_clients", &[], "Clients blocked on lists, sorted sets or streams", |from, to| {
        to.one(from.shared.wait_queues.clients());
    }),
    counter(
        "late_wakeups",
        &[],
        "Blocked clients that got their reply only by a periodic retry, because they were not notified",
        |from, to| to.one(read(&from.shared.counters.late_wakeups)),
    ),
    gauge(
        "pubsub_subscribed_names",
        &[],
        "Channels, patterns and shard channels that clients of this node have subscribed to, without Sentinel connections",
        |from, to| to.one(from.pubsub.channels + from.pubsub.patterns + from.pubsub.shard_channels),
    ),
    counter(
        "pubsub_messages_lost",
        &[],
        "Messages for subscribers on other nodes that could not be queued, usually because the queue was full or the connection had \
         just broken; without those that were already queued when it broke, or for nodes known to be unreachable",
        |from, to| to.one(from.pubsub.lost),
    ),
];

pub(super) const OF_NAMESPACES: &[Metric] = &[
    counter(
        "namespace_operations",
        &["namespace", "kind"],
        "Data commands and scripts of this node's RESP clients; kind is read or write. A transaction counts for the namespace \
         selected at its end. Some are left out, such as `MOVE`, `FT.SEARCH` and blocking commands that timed out",
        |from, to| {
            for (name, counts) in
                from.shared.command_stats.namespaces(&from.shared.node, &from.node.namespaces)
            {
                to.with([&name, "read"], counts.reads);
                to.with([&name, "write"], counts.writes);
            }
        },
    ),
    counter(
        "keyspace_hits",
        &["namespace"],
        "Keys that RESP reads found, estimated from their replies; transactions and scripts may be left out",
        |from, to| {
            for (name, counts) in
                from.shared.command_stats.namespaces(&from.shared.node, &from.node.namespaces)
            {
                to.with([&name], counts.hits);
            }
        },
    ),
    counter(
        "keyspace_misses",
        &["namespace"],
        "Keys that RESP reads did not find, estimated in the same way as `kvorum_keyspace_hits_total`",
        |from, to| {
            for (name, counts) in
                from.shared.command_stats.namespaces(&from.shared.node, &from.node.namespaces)
            {
                to.with([&name], counts.misses);
            }
        },
    ),
    counter(
        "expired_keys",
        &["namespace"],
        "Keys that have expired on this node, usually counted when a lookup finds them expired, or when a flush or compaction removes them",
        |from, to| of_each(from, to, |namespace| namespace.expired),
    ),
    counter("evicted_keys", &["namespace"], "Keys that this node has evicted", |from, to| {
        of_each(from, to, |namespace| namespace.evicted);
    }),
    gauge(
        "namespace_used_bytes",
        &["namespace"],
        "Size that counted towards `max-size` at the last measurement on this node, or 0 without a limit",
        |from, to| of_each(from, to, |namespace| namespace.used_bytes),
    ),
    gauge(
        "history_bytes",
        &["namespace"],
        "Size of the writes that the history covers, estimated from the shards on this node",
        |from, to| {
            of_each(from, to, |namespace| namespace.history.map_or(0, |(bytes, _)| bytes));
        },
    ),
    gauge("history_seconds", &["namespace"], "How far back the history reaches", |from, to| {
        for namespace in &from.node.namespaces {
            if let Some((_, age)) = namespace.history {
                to.with([&namespace.name], age.as_secs());
            }
        }
    }),
    gauge(
        "standby_lag_seconds",
        &["namespace"],
        "Upper bound on how far a standby was behind its source at the last update, about once a second. The source reports it \
         too, once it has learnt the lag",
        |from, to| {
            for link in from.shared.node.links() {
                if let Some(lag) = link.lag_seconds {
                    to.with([&link.namespace], lag);
                }
            }
        },
    ),
    gauge(
        "namespace_keys",
        &["namespace"],
        "Keys on this node at the last count, which is cached for up to 10 seconds; estimated above 100,000",
        |from, to| {
            of_each(from, to, |namespace| {
                namespace.census.map_or(namespace.keys_estimate, |census| census.keys)
            });
        },
    ),
    gauge(
        "namespace_bytes",
        &["namespace"],
        "Size of the data on this node, in memtables, tables and blobs",
        |from, to| {
            of_each(from, to, |namespace| namespace.bytes);
        },
    ),
];

/// Adds a sample for each namespace. Namespaces that are not counted individually are summed as `other`, as
/// in the other metrics.
fn of_each(from: &Sources<'_>, to: &mut Samples, value: impl Fn(&NamespaceStats) -> u64) {
    let mut sums: BTreeMap<&str, u64> = BTreeMap::new();
    for namespace in &from.node.namespaces {
        *sums.entry(namespace_label(namespace)).or_default() += value(namespace);
    }

    for (label, sum) in sums {
        to.with([label], sum);
    }
}
