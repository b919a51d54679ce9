//! `KEYS`, `SCAN`, `DBSIZE`, `RANDOMKEY` and `FLUSHDB` in scripts. The first four read all keys, so a script
//! that calls them is executed speculatively. Its result is valid if nothing was written to its namespace
//! meanwhile.

use super::Running;
use super::speculation::LongScript;
use crate::evaluate::keyspace::{Answer, KeyspaceCommand};
use crate::evaluate::site::KeyspaceSnapshot;
use crate::local_store::LocalStore;
use crate::session::Request;
use kvorum_model::{
    Args, CommandSpec, Effect, Effects, ErrorReply, Keyspace, Publication, Reply, Stop, check_flush,
};
use std::cell::Cell;

/// A callback that runs a command over all keys, such as `KEYS`, for a script. The result includes the
/// script's own changes.
pub(crate) type ReadAll<'s> =
    &'s dyn Fn(Keyspace, &'static CommandSpec, Args<'_>, &Effects<'_>) -> Result<Reply, Stop>;

impl Running<'_, '_, '_> {
    /// Executes a keyspace command.
    pub(crate) fn keyspace(
        &mut self,
        kind: Keyspace,
        command: &'static CommandSpec,
        words: Args<'_>,
    ) -> Result<Reply, Stop> {
        match kind {
            Keyspace::FlushDb => {
                check_flush(words).map_err(Stop::Error)?;
                (self.env.reaches_all)()?;
                self.effects.clear_all();
                self.bytes = 0;
                self.unit.admit_script();
                if self.env.local.pubsub.publishes_writes() {
                    return Ok(Reply::Ok.publishing(vec![Publication::any_written()]));
                }
                return Ok(Reply::Ok);
            }
            Keyspace::FlushAll => {
                return Err(ErrorReply::unsupported("ERR FLUSHALL is not allowed in scripts").into());
            }
            _ => {}
        }
        (self.env.reaches_all)()?;
        self.may_block()?;
        self.env.all_keys.ok_or(Stop::WouldRead)?(kind, command, words, self.effects)
    }
}

/// Returns the error for a keyspace command in a script that is confined to one of several shards.
pub(crate) fn multi_shard_error() -> Stop {
    let text = "ERR scripts can run commands over all keys only in a namespace of one replica group";
    Stop::Error(ErrorReply::unsupported(text))
}

impl LongScript {
    /// Runs a keyspace command on the current state, and adds what its reply depends on to `seen`.
    pub(super) fn read_all(
        &self,
        local: &LocalStore,
        seen: &Cell<KeyspaceSnapshot>,
        kind: Keyspace,
        request: &Request<'_>,
        now_ms: u64,
        effects: &Effects<'_>,
    ) -> Result<Reply, Stop> {
        let parse = || KeyspaceCommand::parse(local, kind, request, now_ms);
        let (own, mut reading) = (parse()?, parse()?);
        reading.next = seen.get().next;
        let with_earlier = (!self.earlier.is_empty()).then(|| {
            let mut all = self.earlier.clone();
            all.extend(effects.clone().into_owned());
            all
        });
        let effects = with_earlier.as_ref().unwrap_or(effects);
        let is_hidden = |effect: &&Effect<'_>| !own.is_page() || matches!(effect, Effect::Delete { .. });
        let changes = effects.as_slice();
        if effects.clears_all() {
            return Ok(with_changes(&own, own.empty(), changes));
        }
        reading.hidden = changes.iter().filter(is_hidden).map(|effect| effect.key().to_vec()).collect();
        let scanned = reading.run(local).map_err(|error| error.error_reply())?;
        seen.update(|before| KeyspaceSnapshot {
            depends_on: before.depends_on.max(scanned.seen.depends_on),
            expired: before.expired.max(scanned.seen.expired),
            ..before
        });
        Ok(with_changes(&own, scanned.answer, changes))
    }
}

/// Adds the keys that the script has written to `answer` and returns the reply.
fn with_changes(reading: &KeyspaceCommand, mut answer: Answer, changes: &[Effect<'_>]) -> Reply {
    for effect in changes {
        if let Effect::Put { key, tag, .. } = effect {
            reading.add(&mut answer, key.as_slice(), *tag);
        }
    }
    answer.into_reply()
}
