//! `REPLCONF` and `SYNC`, as far as `redis-cli --rdb` needs them.

use crate::session::Session;
use kvorum_model::{Args, CommandSpec, ErrorReply, Reply};
use std::fs::File;

/// A replica would replace its data with the snapshot, and then wait in vain for the writes.
const NO_REPLICAS: &str =
    "ERR a Redis replica cannot follow Kvorum; for a snapshot, use `redis-cli --rdb` of Redis 6.2 or later";

impl Session {
    /// Executes `REPLCONF option value …` as far as `redis-cli --rdb` needs it: `rdb-only 1` allows a later `SYNC`, and
    /// `capa` is ignored. Other options are refused, because a Redis replica cannot follow this server.
    pub(crate) fn configure_snapshot(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let (pairs, []) = args.from(1).as_chunks::<2>() else { return Err(ErrorReply::syntax()) };
        for [option, value] in pairs {
            if option.eq_ignore_ascii_case(b"rdb-only") {
                self.wants_only_snapshot = *value == b"1";
            } else if !option.eq_ignore_ascii_case(b"capa") {
                return Err(ErrorReply::new(NO_REPLICAS));
            }
        }
        Ok(Reply::Ok)
    }

    /// Creates the file with which `SYNC` replies, a snapshot in the format of Redis, and audits it as a backup. The
    /// client must have sent `REPLCONF rdb-only 1`, because a real replica would wait in vain for the writes after the
    /// snapshot.
    pub(crate) async fn create_snapshot(&self, spec: &'static CommandSpec) -> Result<File, ErrorReply> {
        if !self.login.rights.may_read_everything(spec) {
            return Err(ErrorReply::new(
                "NOPERM a snapshot needs permission to read all keys of all namespaces",
            ));
        }
        if !self.wants_only_snapshot {
            return Err(ErrorReply::new(NO_REPLICAS));
        }
        let snapshots = self.shared.snapshots.clone();
        let snapshots =
            snapshots.ok_or_else(|| ErrorReply::new("ERR this server does not make snapshots"))?;

        self.shared.audit.add(self.event("backup"));
        let node = self.shared.node.clone();
        let created = tokio::task::spawn_blocking(move || snapshots.create(&node)).await;
        let created = created.unwrap_or_else(|error| Err(error.to_string()));
        created.map_err(|why| ErrorReply::new(format!("ERR {why}")))
    }
}
