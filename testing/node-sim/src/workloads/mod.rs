//! The table of workloads.

mod append;
mod atomic;
mod available;
mod bank;
mod cold;
mod expiry;
mod fast_paths;
mod feed;
mod flush;
mod max_size;
mod model;
mod moves;
mod past;
mod pipelines;
mod queues;
mod search;
pub(crate) mod sessions;
mod strings;
mod workload;

use crate::cluster::Cluster;
use crate::progress::Progress;
use futures::future::LocalBoxFuture;
use workload::{Workload, run};

pub(crate) struct WorkloadEntry {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    /// Whether it would destroy the data of other workloads.
    pub(crate) is_solitary: bool,
    pub(crate) run: for<'c> fn(&'c Cluster, &'static str, &'c Progress) -> LocalBoxFuture<'c, ()>,
}

const fn entry<W: Workload + 'static>(name: &'static str, description: &'static str) -> WorkloadEntry {
    WorkloadEntry {
        name,
        description,
        is_solitary: false,
        run: |cluster, name, progress| Box::pin(run::<W>(cluster, name, progress)),
    }
}

pub(crate) const WORKLOADS: &[WorkloadEntry] = &[
    entry::<model::Exact>(
        "model",
        "Every reply agrees with an exact model of each data type, packed and large.",
    ),
    entry::<append::Append>("append", "Transactions, scripts and single commands are strictly serializable."),
    entry::<append::Order>("order", "The commands of a pipeline take effect in order."),
    entry::<bank::Bank>(
        "bank",
        "Transfers by WATCH and by scripts, also with undeclared keys, keep the total.",
    ),
    entry::<atomic::Atomic>("atomic", "No reader sees a part of an MSET, a DEL or a FLUSHDB."),
    entry::<moves::Moves>(
        "moves",
        "A collection that moves between keys and databases is complete, and in one place.",
    ),
    entry::<expiry::Expiry>("expiry", "PERSIST of two keys just before they expire saves both or neither."),
    entry::<pipelines::Registers>(
        "registers",
        "A pipelined read sees the earlier writes of its connection, and no later one.",
    ),
    entry::<pipelines::Increments>(
        "increments",
        "No command, script or block of a deep pipeline runs twice or out of order.",
    ),
    entry::<pipelines::Prefix>("prefix", "What takes effect of a pipeline is a prefix of it."),
    entry::<queues::Queues>(
        "queues",
        "Jobs that are pushed, moved and popped under request ids are delivered once.",
    ),
    entry::<queues::Worker>(
        "worker",
        "Pipelines of scripts and pops on one connection deliver each job once, in order.",
    ),
    entry::<queues::Abandoned>(
        "abandoned",
        "A job that is pushed after its blocked consumer has left stays in the queue.",
    ),
    entry::<sessions::Tracking>(
        "tracking",
        "A client that tracks a key learns of its change, or is disconnected.",
    ),
    entry::<sessions::Users>("users", "A deleted user and a replaced password stop working on every node."),
    entry::<available::Available>("available", "An available namespace keeps every acknowledged key."),
    entry::<available::Entities>(
        "entities",
        "Overlapping quorums over HTTP see the last acknowledged write or deletion.",
    ),
    entry::<past::Past>(
        "past",
        "ASOF shows the constant total of running transfers, and a cursor always the same.",
    ),
    entry::<past::NewHistories>(
        "new-histories",
        "A history that was just started is known to every node, and is kept.",
    ),
    entry::<feed::Feed>(
        "feed",
        "Consumers of CHANGES and of server-sent events miss, repeat and reorder nothing.",
    ),
    entry::<strings::Strings>(
        "strings",
        "No GET at any node is older than a write or a read that has been answered.",
    ),
    entry::<fast_paths::FastPaths>(
        "fast-paths",
        "GETs and runs of SETs respect types, expiry, request ids, events and the history.",
    ),
    entry::<cold::Cold>(
        "cold",
        "A key on disk is found, and a SET is not lost while another command reads the key from disk.",
    ),
    entry::<max_size::MaxSize>(
        "max-size",
        "A namespace that keeps reaching its max-size leaves no half of a transaction or script.",
    ),
    entry::<search::Searches>(
        "search",
        "A search sees every acknowledged write, and its index agrees with a scan.",
    ),
    WorkloadEntry {
        is_solitary: true,
        ..entry::<flush::FlushAll>(
            "flush-all",
            "FLUSHALL at any node clears a database that was first used just before.",
        )
    },
];
