//! `OBJECT`: information about how values are stored.

use super::access::RO;
use super::{encoding, help};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::reply::Reply;
use crate::spec::argument::KEY;
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::keys::KeySpec;
use crate::spec::{CommandSpec, DataFn, Run};

pub(crate) const SPECS: &[CommandSpec] = &[CommandSpec::new("object", -2, Group::Generic, Run::Container)
    .subcommands(OBJECT)
    .costs("Depends on subcommand.")
    .docs("2.2.3", "A container for commands that show how values are stored.")];

const SECOND: &[KeySpec] = &[KeySpec::range(2, 2, RO)];

const fn spec(name: &'static str, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, 3, Group::Generic, Run::Data(run))
        .key_specs(SECOND)
        .flags(Flags::READONLY.with(Flags::NO_TOUCH).with(Flags::KEEPS_IDLE))
        .category(Categories::KEYSPACE)
        .arguments(&[KEY])
        .tips(&["nondeterministic_output"])
}

const OBJECT: &[CommandSpec] = &[
    spec("object|encoding", encoding_of)
        .differs("Estimates the encoding that Redis would use for a new key with this value.")
        .docs("2.2.3", "Returns an estimate of the encoding that Redis would use for a value."),
    spec("object|refcount", refcount)
        .differs("Always 1: values are not shared.")
        .docs("2.2.3", "Returns the reference count of a value."),
    spec("object|idletime", idletime)
        .differs("Counts from the first such call in a namespace at the earliest.")
        .reads_access_count()
        .docs(
            "2.2.3",
            "Returns a lower bound of the seconds since the last use of a key that counts for eviction.",
        ),
    spec("object|freq", freq)
        .differs(
            "Always available, so `redis-cli --hotkeys` works. Returns one node's sampled access count, halved every 30 seconds, \
             on the scale of Redis' LFU counter, or 0 if that node has no count for the key.",
        )
        .reads_access_count()
        .docs("4.0.0", "Returns a logarithmic estimate of a key's recent accesses, or 0 if it is not among the hot keys."),
    CommandSpec::new("object|help", 2, Group::Generic, Run::Answer(object_help))
        .flags(Flags::LOADING.with(Flags::STALE))
        .category(Categories::KEYSPACE)
        .docs("6.2.0", "Lists the subcommands of OBJECT."),
];

fn encoding_of<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let Some(record) = context.record(args.at(2))? else { return Ok(Reply::Nil) };
    encoding::name_of(context, args.at(2), record).map(Reply::text)
}

fn refcount<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(context.meta(args.at(2))?.map_or(Reply::Nil, |_| Reply::Integer(1)))
}

fn idletime<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    if context.meta(args.at(2))?.is_none() {
        return Ok(Reply::Nil);
    }

    let seconds = context.view().idle_ms(args.at(2))? / 1000;
    Ok(Reply::Integer(i64::try_from(seconds).unwrap_or(i64::MAX)))
}

fn freq<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    if context.meta(args.at(2))?.is_none() {
        return Ok(Reply::Nil);
    }
    Ok(Reply::Integer(logarithmic(context.accesses(args.at(2))?)))
}

/// Returns the expected value of Redis' probabilistic LFU counter after `accesses` accesses, with default
/// settings. The counter starts at 5, and the step from 5 + n takes 10 n + 1 accesses on average, so 5 n² − 4
/// n accesses lead to 5 + n.
fn logarithmic(accesses: u64) -> i64 {
    match accesses.min(1_000_000) {
        0 => 0,
        accesses => i64::try_from(5 + (4 + (16 + 20 * accesses).isqrt()) / 10).unwrap_or(255).min(255),
    }
}

fn object_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("object", OBJECT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scale_is_that_of_redis() {
        // For comparison, redis.conf lists these measured counter values for `lfu-log-factor 10`, after 100,
        // 1,000, 100,000 and 1,000,000 accesses: 10, 18, 142, 255.
        let shown = [0, 1, 100, 1_000, 100_000, 1_000_000, u64::MAX].map(logarithmic);
        assert_eq!(shown, [0, 6, 9, 19, 146, 255, 255]);
    }
}
