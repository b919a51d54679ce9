//! Generates the manual page "Coming from Redis" from the command table.

use crate::spec::argument::Argument;
use crate::spec::flags::Group;
use crate::spec::{Available, CommandSpec};
use crate::table::table;
use std::fmt::Write;

const HEAD: &str = "# Coming from Redis

<!-- Made from the command table by `UPDATE_DOCS=1 cargo test -p kvorum-model`; a test keeps it current. -->

Clients connect as they do to Redis 7.2: RESP2 and RESP3, pipelining, inline commands, transactions. Replies and error texts are Redis'. A
command is listed here only if all options shown work; whatever is not listed answers `ERR unknown command`, an option that is not shown
`ERR syntax error`.

## What is different

- **Acknowledged means stored.** A reply to a write comes when the write survives a crash of the program, and, with the default durability
  `synced`, a power loss.
- **Every value has a version**, a decimal string. `GETV` reads it, `SETV` returns the new one, `SET … IFVERSION` and `DELEX … IFVERSION` write only
  if it is still what you read (0: the key is absent) and answer `CONFLICT <current version>` otherwise. Any write raises it, `EXPIRE`, `PERSIST` and
  `APPEND` too.
- **Numbered databases are namespaces.** `SELECT 0` to `15` work as usual, `MOVE` and `COPY … DB` on a node alone, `SWAPDB` nowhere;
  `NAMESPACE CREATE users` makes another one, which `SELECT users` chooses. `NAMESPACE CREATE 5 shards 1` makes a database anew that was never used.
- **Namespaces are strong or available.** In an available one there is no order of writes to rely on: commands that read before they write, or
  that promise all or nothing, answer `ERR needs a strong namespace`. The last column tells which commands it takes.
- **Users belong to the cluster**, and are stored by it: no `ACL SAVE` is needed. `db=0,orders` limits a user to namespaces. A user who may not access all keys sees only its own in `SCAN` and
  `KEYS`, and can't use `FLUSHDB`, `FLUSHALL` and `RANDOMKEY`; Redis lets such a user list and delete everything.
- **An expired key is gone at once**, whether or not its space has been freed.
- **Memory is a setting that holds.** Data need not fit into it, but what clients have in hand must. So there are limits that Redis has not, or sets
  higher; what is over one gets an error that names it. `CONFIG GET` tells those that have a name there.

## Software that runs

Each of these is tested with one node and with a cluster of three, at whose nodes it finds the same data. Programs that write several keys as one need
these in one shard of a cluster, else they get `CROSSSLOT`. There are two ways:

- **A database of one shard** is like a single Redis that survives the loss of its machine: programs need no change. A cluster founded with
  `--database-shards 1` has only such databases; `NAMESPACE CREATE 5 shards 1` makes one in any cluster, if it was never used (a read counts, too).
  `NAMESPACE DROP 5` deletes all that is in it, and then it can be made anew. One node does all work for it.
- **A prefix with a `{tag}`**, as in Redis Cluster: each prefix has one shard, and different ones have different leaders.

BullMQ goes on while the node that leads its shard is killed: each job is done at least once. Celery can lose a job then, and workers of RQ end at the
error `UNKNOWN`: let a service manager start them again.

| software | in a cluster |
| --- | --- |
| locks: redis-py's `Lock`, Redlock | give Redlock one address: all nodes of a cluster are one store, not several that vote |
| rate limiters: rate-limiter-flexible, Flask-Limiter | |
| django-redis: cache, sessions | `KEY_PREFIX = \"{site}\"`, for `set_many` |
| Spring Session with events, by the commands that it sends | `spring.session.redis.namespace={app}:session` |
| socket.io with `@socket.io/redis-adapter`, sharded or not | |
| Celery, as broker and for results | a database of one shard, or `global_keyprefix` = `{celery}` in `broker_transport_options` and `result_backend_transport_options` |
| RQ | a database of one shard |
| Sidekiq, asynq | a database of one shard |
| BullMQ | a database of one shard, or `prefix: \"{bull}\"` |
| redis-benchmark; redis-cli with `--bigkeys`, `--memkeys`, `--hotkeys`, `--stat`, `--latency`, `--scan`, `--pipe` | |

## Limits

| what | limit | with 256 MiB of memory |
| --- | --- | --- |
| a key | fixed | 65,534 bytes |
| a value (`proto-max-bulk-len`) | `max_value`, at most an eighth of `memory` | 32 MiB |
| a hash, list, set, sorted set or stream | none: its elements have entries of their own, which need not fit into memory | |
| a whole command, and a transaction's commands together (`client-query-buffer-limit`) | a quarter of `memory` | 64 MiB |
| what is written as one: by a command but `MSET`, by a transaction | an eighth of `memory` | 32 MiB |
| the words of one command | fixed | 1,048,576 |
| how long a script runs | fixed | 3 seconds |
| the keys that a script reads, or writes, if it takes long: over 100,000 instructions or 10 ms | fixed | 100,000 |
| what a script has in Lua; each network thread keeps that much | fixed | 16 MiB |
| the scripts that a node remembers for `EVALSHA`, each with 256 bytes more; those go first that were used least recently | fixed | 8 MiB |
| all libraries of functions together, each library and function with 64 bytes more | fixed | 1 MiB |
| the reply to one command or transaction | a quarter of `memory` | 64 MiB |
| the same of `HGETALL`, `HKEYS`, `HVALS`, `SMEMBERS`, `LRANGE`, `XRANGE` and `ZRANGE` with their relatives, outside of scripts, transactions and HTTP, and in a cluster not in a pipeline with a write behind them | none: it comes in pages of 256 KiB as the client reads, all of one moment | |
| the keys that `KEYS` lists in a cluster or a transaction, each with 64 bytes more | a quarter of `memory` | 64 MiB |
| what all clients have in hand: sent and not executed, or answered and not taken | three sixteenths of `memory` | 48 MiB |
| the same of one client (`client-output-buffer-limit normal BYTES 0 0`) | a quarter of `memory`, or less | 64 MiB |
| messages that wait for one subscriber (`client-output-buffer-limit pubsub BYTES BYTES SECONDS`) | as Redis, and as any client | 32 MiB, or 8 MiB for 60 s |
| clients of one node that wait for elements | fixed | 65,536 |
| the name of a channel, and a pattern | fixed | 65,534 bytes |
| the names that one client subscribes to, each with 256 bytes more | fixed | 16 MiB |
| the messages that one script publishes, its events of keys among them | an eighth of `memory` | 32 MiB |
| the keys that a node notes for `CLIENT TRACKING`, each with 96 bytes more; beyond it clients are told early | fixed | 32 MiB |
| the prefixes of one client with `CLIENT TRACKING … BCAST` | fixed | 1,000 |

In a cluster no value has more than 61 MiB, and no write or undivided reply more than 62 MiB, however much memory there is: nodes tell each other no more at once.

Some commands take longer than in Redis, as they read a whole large collection: `RENAME` to a key of another shard, which copies it (within a hash tag it does
not), `SINTERCARD` and `ZINTERCARD` with `LIMIT` if all sets are large, and `SORT … BY nosort LIMIT`. One that needs more of a collection than the caches hold
is read anew whenever others have written to that meanwhile. Once it has read eight times the limit of a reply in vain it is refused, and has changed
nothing. Replies that are made page by page never are.

A client may write a whole pipeline before it reads the first reply: the server reads on as far as these limits go. Beyond them it waits for the
client to read; one that does not is closed after 5 seconds. If all clients together are at their limit, new requests wait; if that does not help
within a second, the client that holds most is closed. The log names it, and the metric `client_output_buffer_limit_disconnections` counts it.

## Scripts

`EVAL` runs Lua 5.1 with the libraries of Redis 7 (`cjson`, `cmsgpack`, `struct`, `bit`). All that a script writes is stored as one: after a crash it is there
whole or not at all. As in Redis, what was written before an error stays; a script that is over a limit or was killed has written nothing.

- **Keys that a script does not name in `KEYS`** work on a single node, and in a namespace of one shard. In a cluster they must be in the shard of its
  `KEYS`, as with a common `{tag}`; others raise `Script attempted to access a non local key in a cluster node`.
- **A long-running script blocks no other client.** It runs on a thread of its own, one at a time, and its writes are applied if the keys that it has read
  are unchanged. Otherwise it runs again, up to four times, and then fails with `BUSY`. Inside `MULTI` it can't follow writes, and it can't use versions
  (`GETV`, `SETV`, `IFVERSION`).
- **`KEYS`, `SCAN`, `DBSIZE` and `RANDOMKEY` in a script** make it one that takes long, whose writes are taken if nothing was written to the namespace
  meanwhile; it runs up to 16 times. They and `FLUSHDB` work on a single node, and in a namespace of one shard.
- **Each node remembers its own clients' scripts**, until it is restarted. Clients send the text when they get `NOSCRIPT`.
- **Functions** are the same under a name. `FUNCTION LOAD` answers when the library is stored, and known to all nodes of a cluster that can be reached;
  backups have it. Libraries and values go to a Redis 7.0 or later, and come from there, with `FUNCTION DUMP` and `RESTORE`, `DUMP` and `RESTORE`.
- `redis.log` writes to the node's log at the level `debug`.

## Publish/subscribe

Subscribers hear what is published at any node of a cluster, and `PUBLISH` and `PUBSUB` count those of all nodes. As in Redis, nothing is kept: a
message is gone for those who do not listen at that moment, and for those whose connection or node breaks.

- **A confirmed subscription counts everywhere**: `SUBSCRIBE` is answered when the nodes within reach know of it, after a second at the latest.
- **Messages of one client to one channel arrive in order**, also those of its scripts and transactions.
- **Transactions and scripts publish when their writes are stored**, and never if these are cancelled.
- **A subscriber that does not read is closed** at a limit of its own. The log says so, and the metric `subscriber_output_limit_disconnections` counts it.

### Events of keys

`CONFIG SET notify-keyspace-events KEA` at any node makes all nodes tell what happens to keys, as Redis does, for the databases with a number;
`NAMESPACE SET users events KEA` does it for another strong namespace. Events come with the reply to their command, so never of a write that was cancelled.

- **`expired`** comes about 100 ms after a key's time to live has ended, once. While it is wanted, each node reads all of its keys at first, and every ten minutes.
- **`hexpired`** comes likewise when fields of a hash expire, and `del` if the hash ends with them.
- `FLUSHDB` and `FLUSHALL` tell nothing, as in Redis. Nothing is evicted.

### Copies that clients keep

`CLIENT TRACKING` tells a client when a key that it has read is written, at whatever node, or has expired. If that can't be told for sure, as after a node was out of reach, it
is told to forget all (`invalidate` with nil). Copies of what is read `stale`, or in an available namespace, are called back at once: do not keep them.

## Commands that wait

`BLPOP`, `BRPOP`, `BLMOVE`, `BRPOPLPUSH`, `BLMPOP`, `BZPOPMIN`, `BZPOPMAX` and `BZMPOP`, `XREAD` and `XREADGROUP` with `BLOCK` wait at the node that the
client is connected to, also for what is written at other nodes.

- **Order.** For each key, the clients of one node are served in the order in which they came, one at a time. On a node without a cluster that happens
  before the next command of the connection that pushed, so each client gets the same element as from Redis; in a cluster several may have been pushed by
  then. An element that was taken for a client that is gone by then goes back to its end of the list. In a cluster the client's node does
  this in the background, also after `UNKNOWN`. It tries for 45 s, and logs a warning if it fails; if the node stops meanwhile, the element is lost. Pops
  under `CLIENT REQUESTID` are not undone, because the client can repeat them. Clients of different nodes race. With
  `XREADGROUP` each consumer group has an order of its own; all clients of `XREAD` are served at once.
- **Several keys** are tried in the order in which they are named: as one if they are in one shard, else one after the other. Then
  `CLIENT REQUESTID` can't be used. Both keys of `BLMOVE` must be in one shard of a cluster.
- **An element that a client gets was removed for good**, as by any write. An answer `UNKNOWN` says that one may have been removed. In a cluster
  that is rare: if a leader fails in the middle of a pop, the client's node asks the next leader what became of it. If the client's own node fails then, the
  element is lost, as in Redis; `BLMOVE` keeps a copy.
- **Without a leader** clients wait on. Their timeouts may then end up to 5 seconds late. An element may be noticed 5 seconds late if the node or the
  connection that wrote it broke before the reply.
- **Transactions, scripts and HTTP requests never wait**: if there is no element, the reply is nil.
- While clients wait, every write to a list or a sorted set, and every `XADD`, is told to their nodes, and costs a little more.

## Errors

Some clients repeat commands by themselves after `TRYAGAIN`, `CLUSTERDOWN`, `NOREPLICAS`, `BUSY` and the like. Here these mean that nothing was executed; in
a pipeline of which something was written it says `UNAVAILABLE` instead, since clients repeat pipelines whole. A write that may have happened, or may happen
yet, gets `UNKNOWN` and a sentence that says why: read before you repeat it, or name it with `CLIENT REQUESTID`.

## Monitoring

`INFO` has the fields and sections that exporters read. Its `keyspace` counts the keys of this node: exactly up to 100,000 of a namespace, above that within
about 5 %. Namespaces without a number stand in the section `namespaces`. Failed logins are counted (`failed_logins`) and logged with the client's address.
";

/// The page, in Markdown.
pub fn coming_from_redis() -> String {
    let mut page = HEAD.to_owned();
    let all = table().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let differing = all.filter(|spec| !spec.differs.is_empty());
    page.push_str("\n## Commands that differ in details\n\n");
    for spec in differing {
        let name = spec.name.to_ascii_uppercase().replace('|', " ");
        line(&mut page, format_args!("- `{name}`: {}", spec.differs));
    }
    page.push_str("\n## All commands\n");
    for (group, title) in [
        (Group::String, "Strings"),
        (Group::Bitmap, "Bitmaps"),
        (Group::HyperLogLog, "HyperLogLogs"),
        (Group::Hash, "Hashes"),
        (Group::List, "Lists"),
        (Group::Set, "Sets"),
        (Group::SortedSet, "Sorted sets"),
        (Group::Stream, "Streams"),
        (Group::Geo, "Places on earth"),
        (Group::Generic, "Keys"),
        (Group::Transactions, "Transactions"),
        (Group::Scripting, "Scripts"),
        (Group::PubSub, "Publish/subscribe"),
        (Group::Connection, "Connections"),
        (Group::Server, "Server"),
        (Group::Cluster, "Cluster"),
    ] {
        if table().iter().all(|spec| spec.group != group) {
            continue;
        }
        line(
            &mut page,
            format_args!(
                "\n### {title}\n\n| command | what it does | available namespace |\n| --- | --- | --- |"
            ),
        );
        for spec in table().iter().filter(|spec| spec.group == group) {
            if spec.subcommands.is_empty() {
                row(&mut page, spec);
            } else {
                spec.subcommands.iter().for_each(|sub| row(&mut page, sub));
            }
        }
    }
    page
}

fn line(page: &mut String, text: std::fmt::Arguments<'_>) {
    // Writing to a string cannot fail.
    let _ = writeln!(page, "{text}");
}

fn row(page: &mut String, spec: &CommandSpec) {
    let name = spec.name.to_ascii_uppercase().replace('|', " ");
    let words = spec.arguments.iter().map(Argument::syntax);
    let syntax = std::iter::once(name).chain(words).collect::<Vec<_>>().join(" ").replace('|', "\\|");
    let available = match spec.available {
        Available::Yes => "yes",
        Available::No => "no",
        Available::If(_) => "without `NX`, `XX`, `GET`, `KEEPTTL`, `IFEQ`, `IFNE`, `IFDEQ`, `IFDNE`",
    };
    line(page, format_args!("| `{syntax}` | {} | {available} |", spec.summary));
}
