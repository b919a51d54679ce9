//! `KEYS`, `SCAN`, `DBSIZE`, `RANDOMKEY` and `FLUSHDB` in scripts. The first four read all keys, so a script
//! that calls them is executed speculatively. Its result is valid if nothing was written to its namespace
//! meanwhile.

use super::script::Running;
use super::site::AllSeen;
use super::speculation::LongScript;
use crate::keyspace::{Answer, Reading};
use crate::local_store::LocalStore;
use crate::session::Request;
use kvorum_model::{
    Args, CommandSpec, Effect, Effects, ErrorReply, Keyspace, Publication, Reply, Stop, check_flush,
};
use std::cell::Cell;

/// Reads all keys for a command of a script, which sees its own changes, too.
pub(super) type ReadAll<'s> =
    &'s dyn Fn(Keyspace, &'static CommandSpec, Args<'_>, &Effects<'_>) -> Result<Reply, Stop>;

impl Running<'_, '_, '_> {
    /// Executes a keyspace command.
    pub(super) fn keyspace(
        &mut self,
        kind: Keyspace,
        command: &'static CommandSpec,
        words: Args<'_>,
    ) -> Result<Reply, Stop> {
        match kind {
            Keyspace::FlushDb => {
                check_flush(words).map_err(Stop::Error)?;
                (self.surroundings.reaches_all)()?;
                self.effects.clear_all();
                self.bytes = 0;
                if self.surroundings.pubsub.is_followed() {
                    self.add_message(Publication::any_written())?;
                }
                return Ok(Reply::Ok);
            }
            Keyspace::FlushAll => return Err(ErrorReply::new("ERR FLUSHALL is not for scripts").into()),
            _ => {}
        }
        if let Some(read) = self.surroundings.all_keys {
            return read(kind, command, words, self.effects);
        }
        let latched = self.surroundings.latched.as_ref();
        if latched.is_some_and(|latched| latched.shard.is_some() && latched.namespace.shards() > 1) {
            return Err(concerns_all());
        }
        self.bounds.wants_all_keys.set(true);
        Err(Stop::WouldRead)
    }
}

/// Returns the error for a keyspace command in a script that is confined to one of several shards.
pub(super) fn concerns_all() -> Stop {
    let text = "ERR commands over all keys are for scripts on a node alone, or in a namespace of one shard";
    Stop::Error(ErrorReply::new(text))
}

impl LongScript {
    /// Runs a keyspace command on the current state, and records that state in `seen`.
    pub(super) fn read_all(
        &self,
        local: &LocalStore,
        seen: &Cell<Option<AllSeen>>,
        (kind, spec, args): (Keyspace, &'static CommandSpec, Args<'_>),
        effects: &Effects<'_>,
    ) -> Result<Reply, Stop> {
        let request = Request { namespace: self.namespace, spec, args };
        let parse = || Reading::parse(&local.cursors, kind, &request, self.now_ms);
        let (own, mut reading) = (parse()?, parse()?);
        reading.next = self.next;
        let is_hidden = |effect: &&Effect<'_>| !own.is_page() || matches!(effect, Effect::Delete { .. });
        let changes = effects.as_slice();
        if effects.clears_all() {
            return Ok(with_changes(&own, own.empty(), changes));
        }
        reading.hidden = changes.iter().filter(is_hidden).map(|effect| effect.key().to_vec()).collect();
        let scanned = reading.run(local).map_err(|error| error.error_reply())?;
        let AllSeen { as_of, rests_on, expired, next } = scanned.seen;
        seen.set(Some(match seen.get() {
            None => scanned.seen,
            Some(before) => AllSeen {
                as_of: before.as_of.min(as_of),
                rests_on: before.rests_on.max(rests_on),
                expired: before.expired.max(expired),
                next,
            },
        }));
        Ok(with_changes(&own, scanned.answer, changes))
    }
}

/// Adds the keys that the script has written to `answer` and returns the reply.
fn with_changes(reading: &Reading, mut answer: Answer, changes: &[Effect<'_>]) -> Reply {
    for effect in changes {
        if let Effect::Put { key, tag, .. } = effect {
            reading.add(&mut answer, key.as_slice(), *tag);
        }
    }
    answer.into_reply()
}
