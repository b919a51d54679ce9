//! The internal commands with which a standby repeats the changes of its source. Clients cannot call them.

use super::access::{OW_UPDATE, RO, RW_UPDATE};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::event::EventClasses;
use crate::number::parse_u64;
use crate::reply::Reply;
use crate::spec::flags::{Flags, Group};
use crate::spec::{Available, CommandSpec, Keyspace, Run};

/// `|patch key patch` applies a [`Patch`](crate::Patch).
pub const PATCH: &str = "|patch";
/// `|publish_staged from to time` moves a value within its shard. It expires at `time`, or never if that is 0.
pub const PUBLISH_STAGED: &str = "|publish_staged";
/// `|check_position key value` fails unless the key holds this string. A missing key counts as empty.
pub const CHECK_POSITION: &str = "|check_position";
/// `|read_position key` returns a string, even while clients cannot read. A missing key counts as empty.
pub const READ_POSITION: &str = "|read_position";
/// `|flush` is `FLUSHDB`.
pub const FLUSH: &str = "|flush";

const REPLICATES: Flags = Flags::WRITE.with(Flags::REPLICATES).with(Flags::NO_TOUCH);

const fn spec(name: &'static str, arity: i32, run: Run) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Generic, run)
        .flags(REPLICATES)
        .available(Available::No)
        .events(|change| change.written(EventClasses::GENERIC, "restore"))
}

static SPECS: [CommandSpec; 5] = [
    CommandSpec::new(READ_POSITION, 2, Group::Generic, Run::Data(read_position))
        .key(RO)
        .flags(Flags::READONLY.with(Flags::REPLICATES).with(Flags::NO_TOUCH)),
    spec(PATCH, 3, Run::Data(patch)).key(RW_UPDATE),
    spec(PUBLISH_STAGED, 4, Run::Data(publish_staged)).keys(2, 1, OW_UPDATE),
    spec(CHECK_POSITION, 3, Run::Data(check_position)).key(RW_UPDATE),
    spec(FLUSH, 1, Run::Keyspace(Keyspace::FlushDb)).flags(REPLICATES.with(Flags::FLUSHES)),
];

/// Returns the command of a standby that these words call, if any.
pub(crate) fn find(args: Args<'_>) -> Option<&'static CommandSpec> {
    SPECS.iter().find(|spec| spec.name.as_bytes() == args.name() && spec.takes(args.len()))
}

fn patch<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    context.apply_patch(args.at(1), args.at(2)).map(|()| Reply::Ok)
}

fn publish_staged<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let time = parse_u64(args.at(3)).ok_or_else(ErrorReply::syntax)?;
    context.publish_staged(args.at(1), args.at(2), (time > 0).then_some(time)).map(|()| Reply::Ok)
}

fn check_position<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    if matches!(read_position(context, args)?, Reply::Bulk(position) if position == args.at(2)) {
        Ok(Reply::Ok)
    } else {
        Err(ErrorReply::new("TRYAGAIN another node has advanced the standby").into())
    }
}

fn read_position<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(Reply::Bulk(context.string(args.at(1))?.map(|record| record.value).unwrap_or_default()))
}

impl CommandSpec {
    /// Returns whether the command treats no key as expired. A standby stores what its source has stored, however late
    /// it arrives, because the source's next change may renew it.
    #[inline]
    pub fn ignores_expiry(&self) -> bool {
        self.flags.has(Flags::REPLICATES)
    }
}
