//! The internal commands with which a node evicts keys. Nodes execute these and forward them to each other;
//! clients cannot call them.
//!
//! ```text
//! name  key version  [key version ...]
//! ```
//!
//! The node chooses the keys without latches, so a key is deleted only if it still has the given version. The
//! reply has a 1 for each key that was deleted, and a 0 for each other key.

use super::access::RM_DELETE;
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::event::EVICTED;
use crate::number::parse_u64;
use crate::reply::Reply;
use crate::spec::flags::{Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Run};

/// The name of the internal command that evicts any keys.
pub const EVICT: &str = "|evict";

/// The name of the internal command that evicts only keys that have a time to live.
pub const EVICT_VOLATILE: &str = "|evict_volatile";

const fn spec(name: &'static str, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, -3, Group::Generic, Run::Data(run))
        .keys(-1, 2, RM_DELETE)
        .flags(Flags::WRITE.with(Flags::NO_TOUCH).with(Flags::KEEPS_IDLE))
        .available(Available::No)
        .events(|_| vec![EVICTED])
}

static SPECS: [CommandSpec; 2] = [spec(EVICT, evict_any), spec(EVICT_VOLATILE, evict_volatile)];

/// Returns the eviction command that these words call, if any.
pub(crate) fn find(args: Args<'_>) -> Option<&'static CommandSpec> {
    SPECS.iter().find(|spec| spec.name.as_bytes() == args.name() && spec.takes(args.len()))
}

fn evict_any<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    evict(context, args, false)
}

/// Consecutive writes of a key can share a version, so the version does not prove that the key still expires.
fn evict_volatile<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    evict(context, args, true)
}

/// Deletes each key of the pairs `key version …` if it still has that version and, with `needs_expiry`, a time to live.
/// Replies with 1 for each deleted key, and 0 for each other.
fn evict<'r>(context: &mut Context<'_, 'r>, args: Args<'r>, needs_expiry: bool) -> Result<Reply, Stop> {
    let (pairs, []) = args.from(1).as_chunks::<2>() else { return Err(ErrorReply::syntax().into()) };

    let mut deleted = Vec::with_capacity(pairs.len());
    for &[key, version] in pairs {
        let version = parse_u64(version).ok_or_else(ErrorReply::syntax)?;
        // A command does not read its own writes, so a repeated key would otherwise be reported as deleted twice.
        let is_victim = !context.has_changed(key)
            && context.meta(key)?.is_some_and(|meta| meta.version == version)
            && (!needs_expiry || context.expiry(key)?.flatten().is_some());
        let is_deleted = is_victim && context.delete_present(key)?;
        deleted.push(Reply::Integer(i64::from(is_deleted)));
    }
    Ok(Reply::Array(deleted))
}
