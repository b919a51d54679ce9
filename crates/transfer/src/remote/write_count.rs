//! Counts the writes that a Redis has executed. A scan during which that number stays the same has read one moment.

use super::client::{Client, Info};
use super::connection::refusable;
use crate::error::Result;
use kvorum_model::lookup;

/// Returns the number of writes since the statistics were reset, or `None` if the server does not reveal them.
pub(super) fn count_writes(client: &mut Client) -> Result<Option<u64>> {
    Ok(refusable(client.info("commandstats"))?.ok().as_ref().and_then(writes_in))
}

/// The statistics include the commands of scripts, and those that a replica has received. A command that Kvorum does not
/// know may write.
fn writes_in(statistics: &Info) -> Option<u64> {
    let mut writes = None;
    for (name, value) in &statistics.0 {
        let Some(name) = name.strip_prefix("cmdstat_") else { continue };
        let calls: u64 = value.strip_prefix("calls=")?.split(',').next()?.parse().ok()?;

        // `XGROUP` is the only command whose subcommands write keys.
        let command = name.split_once('|').map_or(name, |(container, _)| container);
        let may_write = command == "xgroup" || lookup(command.as_bytes()).is_none_or(|spec| spec.is_write());
        *writes.get_or_insert(0) += if may_write { calls } else { 0 };
    }
    writes
}
