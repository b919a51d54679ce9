//! Commands for keys of any type.

use super::access::{RM_DELETE, RO};
use crate::args::Args;
use crate::context::Context;
use crate::error::Stop;
use crate::event::{EXPIRED, Event, KeyChange, only_deletion};
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY, KEYS};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Run, SessionCommand};
use crate::value_type::ValueType;

const SUM_OF_SHARDS: &[&str] = &["request_policy:multi_shard", "response_policy:agg_sum"];
const READ: Flags = Flags::READONLY.with(Flags::FAST);

/// The maximum number of expired fields that `REAP` removes from one hash.
const REAPED_FIELDS_MAX: usize = 1_000;

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Generic, Run::Data(run)).category(Categories::KEYSPACE)
}

const fn of_keys(name: &'static str, run: DataFn, access: &'static [&'static str]) -> CommandSpec {
    spec(name, -2, run)
        .keys(-1, 1, access)
        .arguments(&[KEYS])
        .tips(SUM_OF_SHARDS)
        .costs("O(N) where N is the number of keys.")
}

const fn waiting(name: &'static str, arity: i32, run: SessionCommand) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Generic, Run::Session(run))
        .category(Categories::CONNECTION)
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
}

pub(crate) const SPECS: &[CommandSpec] = &[
    of_keys("del", del, RM_DELETE).flags(Flags::WRITE).docs("1.0.0", "Deletes one or more keys."),
    of_keys("unlink", del, RM_DELETE).flags(Flags::WRITE.with(Flags::FAST)).docs(
        "4.0.0",
        "Deletes one or more keys. Identical to DEL, which also frees space in the background.",
    ),
    of_keys("reap", reap, RM_DELETE)
        .flags(Flags::WRITE.with(Flags::FAST).with(Flags::KEEPS_IDLE))
        .available(Available::No)
        .events(reap_events)
        .docs(
            super::SINCE_0_2,
            "Deletes those of the keys that have expired, and up to 1,000 expired fields of each hash. Its \
             keyspace events are `expired`, `hexpired`, and `del` for a hash that loses its last field.",
        ),
    of_keys("exists", exists, RO)
        .flags(READ.with(Flags::COUNTS_KEYS).with(Flags::KEEPS_IDLE))
        .docs("1.0.0", "Counts the keys that exist. A key given twice counts twice."),
    of_keys("touch", exists, RO)
        .flags(READ.with(Flags::COUNTS_KEYS))
        .docs("3.2.1", "Counts how many of the keys exist, and marks them as used for eviction unless a follower serves the read."),
    spec("type", 2, type_of)
        .key(RO)
        .flags(READ.with(Flags::KEEPS_IDLE))
        .arguments(&[KEY])
        .docs("1.0.0", "Returns the data type of a key's value."),
    waiting("wait", 3, SessionCommand::Wait)
        .arguments(&[Argument::integer("numreplicas"), Argument::integer("timeout")])
        .differs(
            "Counts the other replicas of a group that have synced the connection's writes to disk, in \
             strong namespaces only; for several groups, the minimum. Without such writes, it counts the \
             other reachable nodes. On a node without a peer port or in a script, it returns 0 immediately.",
        )
        .docs(
            "3.0.0",
            "Waits until a number of replicas have the connection's writes since its last `RESET`, or the timeout expires. It does \
             not wait without such writes, in `MULTI` or a script, or on a node without a peer port.",
        ),
    waiting("waitaof", 4, SessionCommand::WaitAof)
        .arguments(&[
            Argument::integer("numlocal"),
            Argument::integer("numreplicas"),
            Argument::integer("timeout"),
        ])
        .differs("The local count refers to the group's leader, or to the standalone node. In a cluster, it is refused after writes to an available namespace that were not synced.")
        .docs(
            "7.2.0",
            "Waits until the connection's writes since its last `RESET` survive a power loss, locally and on a number of replicas, \
             or the timeout expires. It does not wait in `MULTI` or a script, and it waits for replicas only if there are such \
             writes and the node has a peer port.",
        ),
];

fn del<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let mut deleted = 0;
    for key in args.from(1) {
        // A command does not read its own writes, so a repeated key would otherwise count twice.
        if !context.has_changed(key) && context.delete_present(key)? {
            deleted += 1;
        }
    }
    Ok(Reply::Integer(deleted))
}

/// Implements `REAP`: deletes those of the keys that have expired but are still stored, and removes some expired fields
/// from each other hash. Replies with the number of keys and fields removed.
fn reap<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let mut freed = 0;
    for key in args.from(1) {
        // A command does not read its own writes, so a repeated key would otherwise be reaped twice.
        if context.has_changed(key) {
            continue;
        }

        if let Some(expired) = context.view().expired(key)? {
            // A hash that has expired with its last field is reported as an expiry of fields, not of the key.
            if expired.value_type == ValueType::Hash && context.has_ended_with_fields(key, &expired)? {
                context.record_event(key, "hexpired");
            }
            context.delete(key);
            freed += 1;
        } else {
            freed += context.remove_due_fields(key, REAPED_FIELDS_MAX)?;
        }
    }
    Ok(Reply::count(freed))
}

fn reap_events(change: &KeyChange<'_>) -> Vec<Event> {
    // A hash is deleted when its last field expires, as if that field had been deleted.
    if change.is_deleted && !change.has_recorded_events { vec![EXPIRED] } else { only_deletion(change) }
}

fn exists<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let mut found = 0;
    for key in args.from(1) {
        found += i64::from(context.meta(key)?.is_some());
    }
    Ok(Reply::Integer(found))
}

fn type_of<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let name = context.meta(args.at(1))?.map_or("none", |meta| meta.value_type.name());
    Ok(Reply::Simple(name.into()))
}
