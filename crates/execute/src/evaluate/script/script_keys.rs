//! `KEYS`, `SCAN`, `DBSIZE`, `RANDOMKEY` and `FLUSHDB` in scripts. The first four read all keys, so a script
//! that calls them takes the slow path.

use super::Running;
use super::key_count::KeyCount;
use kvorum_model::{Args, CommandSpec, Effects, ErrorReply, Keyspace, Publication, Reply, Stop, check_flush};

/// A callback that runs a command over all keys, such as `KEYS`, for a script. The result includes the
/// script's own changes.
pub(crate) type ReadAll<'s> =
    &'s dyn Fn(Keyspace, &'static CommandSpec, Args<'_>, &Effects<'_>) -> Result<Reply, Stop>;

impl Running<'_, '_, '_> {
    /// Executes a script's command over all keys. `FLUSHDB` becomes part of its effects, `FLUSHALL` is refused, and a
    /// repeated `DBSIZE` only looks at the keys written since. A read fails with `Stop::TooLong` under the latches, which
    /// sends the script to the slow path.
    pub(crate) fn keyspace(
        &mut self,
        kind: Keyspace,
        command: &'static CommandSpec,
        words: Args<'_>,
    ) -> Result<Reply, Stop> {
        match kind {
            Keyspace::FlushDb => {
                check_flush(words).map_err(Stop::Error)?;
                (self.env.check_access_to_all)()?;

                self.effects.clear_all();
                self.bytes = 0;
                self.key_count = None;
                // After its first write, a script is exempt from `max-size`.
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

        (self.env.check_access_to_all)()?;
        let is_count = matches!(kind, Keyspace::DbSize);
        if is_count && let Some(mut key_count) = self.key_count.take() {
            let count = key_count.update(self.env.view, self.effects)?;
            self.key_count = Some(key_count);
            return Ok(Reply::Integer(count));
        }

        let read_all = self.env.all_keys.ok_or(Stop::TooLong)?;
        let reply = read_all(kind, command, words, self.effects)?;
        if is_count && let Reply::Integer(count) = reply {
            self.key_count = Some(KeyCount::new(count));
        }
        Ok(reply)
    }
}

/// Returns the error for a keyspace command in a script that is confined to one of several shards.
pub(crate) fn multi_shard_error() -> Stop {
    let text = "ERR scripts can run commands over all keys only in a namespace of one replica group";
    Stop::Error(ErrorReply::unsupported(text))
}
