//! `BGSAVE`, `SAVE`, `LASTSAVE`: checkpoints in the data directory.

use crate::session::Session;
use crate::shared::Shared;
use kvorum_model::{Args, ErrorReply, Reply};
use kvorum_node::{Error, Node, Result, spawn_blocking};

impl Session {
    /// `BGSAVE [SCHEDULE]`. No other kind of background job could delay the checkpoint, so
    /// `SCHEDULE` makes no difference.
    pub(crate) fn background_save(&self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        match args.from(1) {
            [] => {}
            [option] if option.eq_ignore_ascii_case(b"SCHEDULE") => {}
            _ => return Err(ErrorReply::syntax()),
        }

        self.shared.audit.add(self.event("backup"));
        check_started(self.shared.node.save_in_background_with(dump_writer(&self.shared)))?;
        Ok(Reply::Simple("Background saving started".into()))
    }
}

/// `LASTSAVE`.
pub(crate) fn last_save(node: &Node) -> Reply {
    Reply::Integer(i64::try_from(node.stats().saves.last_ms / 1000).unwrap_or(i64::MAX))
}

/// `SAVE`: waits for the checkpoint on a thread that may block.
pub(crate) async fn save(shared: &Shared) -> Reply {
    let node = shared.node.clone();
    let write_dump = dump_writer(shared);
    let saved = spawn_blocking(move || node.save_with(write_dump)).await;
    match saved.map(check_started) {
        Ok(Ok(())) => Reply::Ok,
        Ok(Err(error)) => Reply::Error(error),
        Err(error) => Reply::Error(ErrorReply::new(format!("ERR the checkpoint failed: {error}"))),
    }
}

/// Returns the step of a save that replaces `dump.rdb`, so that no backup job takes an old file for the new one.
fn dump_writer(shared: &Shared) -> impl FnOnce(&Node) -> Result<()> + Send + 'static {
    let snapshots = shared.snapshots.clone();
    move |node| snapshots.map_or(Ok(()), |snapshots| snapshots.save(node).map_err(Error::Invalid))
}

/// Converts the node's result to an error reply if the save did not start.
fn check_started(save: Result<bool>) -> Result<(), ErrorReply> {
    match save {
        Ok(true) => Ok(()),
        Ok(false) => Err(ErrorReply::new("ERR Background save already in progress")),
        Err(error) => Err(error.error_reply()),
    }
}
