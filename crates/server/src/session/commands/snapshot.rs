//! `REPLCONF` and `SYNC`, as far as `redis-cli --rdb` and `kvorum export` need them.

use crate::session::Session;
use kvorum_model::{Args, CommandSpec, ErrorReply, Reply, find};
use kvorum_node::backup::Backup;
use kvorum_node::{Error, spawn_blocking};
use std::fs::File;

/// A replica would replace its data with the snapshot, and then wait in vain for the writes.
const NO_REPLICAS: &str =
    "ERR a Redis replica cannot follow Kvorum; for a snapshot, use `redis-cli --rdb` of Redis 6.2 or later";

impl Session {
    /// Executes `REPLCONF option value …` for a later `SYNC`: `rdb-only 1` asks for an RDB file, `backup 1` for a backup,
    /// and `capa` is ignored. Other options are refused, because a Redis replica cannot follow this server.
    pub(crate) fn configure_snapshot(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let (pairs, []) = args.from(1).as_chunks::<2>() else { return Err(ErrorReply::syntax()) };
        for [option, value] in pairs {
            if option.eq_ignore_ascii_case(b"rdb-only") {
                self.wants_only_snapshot = *value == b"1";
            } else if option.eq_ignore_ascii_case(b"backup") {
                self.wants_backup = *value == b"1";
            } else if !option.eq_ignore_ascii_case(b"capa") {
                return Err(ErrorReply::new(NO_REPLICAS));
            }
        }
        Ok(Reply::Ok)
    }

    /// Takes the backup with which `SYNC` replies after `REPLCONF backup 1`. It has the hashes of all passwords, so it
    /// needs the same permission as a backup over HTTP.
    pub(crate) async fn create_backup(&self) -> Result<Backup, ErrorReply> {
        if !find(b"save").is_some_and(|save| self.login.rights.may_read_everything(save)) {
            return Err(ErrorReply::new(
                "NOPERM a backup needs permission to run SAVE and to read all keys of all namespaces",
            ));
        }

        let node = self.shared.node.clone();
        let taken = spawn_blocking(move || node.backup()).await;
        let backup = match taken
            .map_err(|error| ErrorReply::new(format!("ERR the backup failed: {error}")))?
        {
            Ok(Some(backup)) => backup,
            Ok(None) => return Err(ErrorReply::new("TRYAGAIN another backup of this node is in progress")),
            Err(Error::NotNow(why)) => return Err(ErrorReply::new(format!("TRYAGAIN {why}"))),
            Err(error) => return Err(error.error_reply()),
        };

        self.shared.audit.add(self.event("backup"));
        // The client does not keep it, so it must not silence the alert about the age of the last backup.
        Ok(backup.into_temporary())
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
        let created = spawn_blocking(move || snapshots.create(&node)).await;
        let created = created.unwrap_or_else(|error| Err(error.to_string()));
        created.map_err(|why| ErrorReply::new(format!("ERR {why}")))
    }
}
