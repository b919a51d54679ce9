//! Chooses how a script runs next, so that it finishes however often others write its keys.
//!
//! 1. Under the latches, within a budget of a few milliseconds.
//! 2. [Speculatively](super::speculation). The result is accepted if what the script has read is unchanged.
//! 3. Speculatively, while the writers of the keys that it has read wait.
//! 4. Speculatively, while all writers wait.
//! 5. Under the latches, without the budget. This cannot lose, but readers wait too, as they do in Redis.

use super::speculation::{LongScript, SpeculationResult};
use super::{ScriptEnv, run_briefly, run_to_end};
use crate::evaluate::disk::cache_miss::Needs;
use crate::evaluate::long::holds::KeySet;
use crate::evaluate::overlay::OverlayLookup;
use crate::evaluate::site::{Isolation, Site};
use crate::evaluate::view::BufferView;
use kvorum_catalog::reach;
use kvorum_model::{Cause, Effect, Effects, ErrorReply, Reply, ScriptCall, Stop, View};
use std::sync::Arc;

/// The number of lost speculative runs from which a script holds all keys, and from which it runs under the latches.
const HOLDS_ALL_FROM: usize = 3;
const LATCHED_FROM: usize = 4;

/// The maximum number of speculative runs. Only a script that cannot run under the latches reaches it.
const SPECULATIONS_MAX: usize = 16;

/// Why a speculative result is not accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    /// Something that the script has read was written meanwhile.
    Written,
    /// The result has waited for so long that a key, such as a lock, would be stored already expired.
    Outdated,
    /// Holding keys would not help.
    NeedsLatches,
}

impl<S: Site> BufferView<'_, '_, S> {
    /// Returns the reply of a script and adds its changes to `effects`, or stops for its next attempt.
    pub(in crate::evaluate) fn attempt_script(
        &self,
        env: &ScriptEnv<'_>,
        call: &ScriptCall<'_>,
        effects: &mut Effects<'_>,
    ) -> Result<Reply, Stop> {
        let seed = self.seed();
        let last = self.fetched.speculated.iter().find(|result| result.script.seed == seed);
        let loss = match last.map(|last| self.validate(last, env, effects)).transpose()? {
            Some(Ok(reply)) => return Ok(reply),
            Some(Err(loss)) => Some(loss),
            None => None,
        };
        let code = env.local.scripts.find(call.name)?;
        let finished = match last.zip(loss) {
            None => run_briefly(env, &code, call, self.now_ms, effects)?,
            Some((last, loss)) if self.prepare_retry(last, loss)? => {
                match run_to_end(env, &code, call, self.now_ms, effects)? {
                    None if last.needs_latches => return Err(cannot_run()),
                    finished => finished,
                }
            }
            Some(_) => None,
        };
        finished.ok_or_else(|| {
            let attempt = last.map_or(0, |last| last.script.attempt) + 1;
            let is_clock_fixed = self.isolation == Isolation::All && attempt > HOLDS_ALL_FROM
                || self.fixed_clock_ms().is_some();
            let script = LongScript {
                namespace: self.namespace,
                led_group: self.site.led_group(),
                code,
                call: call.into(),
                seed,
                queued_ms: self.now_ms,
                fixed_clock_ms: is_clock_fixed.then_some(env.clock_ms),
                write_count: self.site.write_count(self.namespace),
                earlier: self.earlier_writes(),
                attempt,
            };
            self.lacks(Needs::Script(Arc::new(script)))
        })
    }

    /// Returns the time that `TIME` gives scripts. It no longer advances once a transaction holds all keys, because a script that
    /// stores the time would otherwise spoil every attempt of a later one that reads it.
    pub(in crate::evaluate) fn script_clock_ms(&self) -> u64 {
        self.fixed_clock_ms().unwrap_or(self.now_ms)
    }

    fn fixed_clock_ms(&self) -> Option<u64> {
        self.fetched.speculated.iter().find_map(|result| result.script.fixed_clock_ms)
    }

    /// Holds the keys that the attempt after `last` needs. Returns whether it runs under the latches.
    fn prepare_retry(&self, last: &SpeculationResult, loss: Loss) -> Result<bool, Stop> {
        reach!("script/repeated");
        let lost = last.script.attempt;
        if last.blocks && last.needs_latches {
            return Err(cannot_run());
        }
        if lost >= SPECULATIONS_MAX {
            let text = "ERR script aborted without changes: it calls KEYS, SCAN, DBSIZE, RANDOMKEY or INFO, and also depends on \
                 times that pass while it runs";
            return Err(ErrorReply::new(text).because_of(Cause::ScriptAborted).into());
        }
        let is_latched = !last.blocks && (loss == Loss::NeedsLatches || lost >= LATCHED_FROM);
        // Under the latches too, because writers that wait for a hold leave their threads to other clients.
        let holds_all = is_latched || lost >= HOLDS_ALL_FROM || last.depends_on_all_keys();
        let read = || KeySet::named(self.namespace, last.reads.keys());
        self.hold(if holds_all { self.all_keys() } else { read() })?;
        Ok(is_latched)
    }

    /// Returns the writes of the transaction's earlier commands, without those of elements.
    fn earlier_writes(&self) -> Effects<'static> {
        let mut earlier = Effects::new();
        // Outside a transaction, earlier writes are stored before the script runs.
        if self.isolation == Isolation::All {
            if self.overlay.is_cleared(self.namespace) {
                earlier.clear_all();
            }
            let own = self.overlay.changes().iter().filter(|change| change.namespace == self.namespace);
            own.for_each(|change| earlier.push(change.effect.clone().into_owned()));
        }
        earlier
    }

    /// Returns the reply and adds the script's changes to `effects`, if running it now would have the same result.
    fn validate(
        &self,
        result: &SpeculationResult,
        env: &ScriptEnv<'_>,
        effects: &mut Effects<'_>,
    ) -> Result<Result<Reply, Loss>, Stop> {
        let reply = match &result.reply {
            Err(Stop::Error(error)) if error.cause() == Cause::ScriptKilled => {
                return Err(error.clone().into());
            }
            _ if result.needs_latches => return Ok(Err(Loss::NeedsLatches)),
            Err(Stop::WouldRead) => return (env.reaches_all)().map(|()| Err(Loss::Written)),
            reply => reply.as_ref().map_err(Clone::clone)?,
        };
        let written = result.effects.as_slice().iter().map(Effect::key);
        result.reads.keys().chain(written).try_for_each(env.reaches)?;
        if result.effects.clears_all() {
            (env.reaches_all)()?;
        }
        // Other clients may have seen the expiry, so the script must not undo it.
        if result.revives_after_ms.is_some_and(|last_ms| last_ms < self.expiry_time(self.now_ms)) {
            return Ok(Err(Loss::NeedsLatches));
        }
        // Among many short times to live one always ends meanwhile, so this must not reject every attempt.
        if result.script.attempt < HOLDS_ALL_FROM && result.has_expired_waiting(self.expiry_time(self.now_ms))
        {
            return Ok(Err(Loss::Outdated));
        }
        if !self.has_same_earlier_writes(result) || !self.has_same_stored_keys(result)? {
            return Ok(Err(Loss::Written));
        }
        result.seen.expired.into_iter().for_each(|since_ms| self.note_expired(since_ms - 1));
        effects.extend(result.effects.clone());
        // A time to live that the transaction has set begins later in this evaluation.
        for then in result.script.earlier.as_slice() {
            let now = self.meta(then.key())?.and_then(|meta| meta.expires_at);
            if let (Effect::Put { expires_at: Some(old), .. }, Some(new)) = (then, now) {
                effects.replace_expiry(*old, new);
            }
        }
        Ok(Ok(reply.clone()))
    }

    fn has_same_earlier_writes(&self, result: &SpeculationResult) -> bool {
        if self.isolation == Isolation::Each {
            return true;
        }
        let earlier = &result.script.earlier;
        let is_same = |then: &Effect<'_>| match self.overlay.get(self.namespace, then.key()) {
            OverlayLookup::Change(now) => {
                is_same_write(then, &now.effect, result.reads.may_include(then.key()))
            }
            OverlayLookup::Nothing | OverlayLookup::Cleared => false,
        };
        let count = self.overlay.changes().iter().filter(|change| change.namespace == self.namespace).count();
        count == earlier.len()
            && earlier.clears_all() == self.overlay.is_cleared(self.namespace)
            && earlier.as_slice().iter().all(is_same)
    }

    fn has_same_stored_keys(&self, result: &SpeculationResult) -> Result<bool, Stop> {
        if result.depends_on_all_keys() {
            return self.is_unchanged_since(&result.seen);
        }
        let mut is_cold = false;
        for (key, seen) in result.reads.versions().filter(|(key, _)| !result.script.earlier.contains(key)) {
            match self.meta(key) {
                Ok(now) if now.as_ref().map(|now| now.version) == seen => {}
                Ok(_) => return Ok(false),
                // Continue, so that the view collects all missing keys and they are read together.
                Err(Stop::WouldRead) => is_cold = true,
                Err(error) => return Err(error),
            }
        }
        if is_cold { Err(Stop::WouldRead) } else { Ok(true) }
    }
}

/// Compares two evaluations of a write. Their expiry times differ, and values matter only if `is_read`.
fn is_same_write(then: &Effect<'_>, now: &Effect<'_>, is_read: bool) -> bool {
    match (then, now) {
        (Effect::Delete { .. }, Effect::Delete { .. }) => true,
        (
            Effect::Put { value, expires_at, tag, .. },
            Effect::Put { value: new_value, expires_at: new_expiry, tag: new_tag, .. },
        ) => {
            tag == new_tag && (!is_read || value == new_value && expires_at.is_some() == new_expiry.is_some())
        }
        _ => false,
    }
}

/// Returns the error for a script that must run under the latches, and also must not.
fn cannot_run() -> Stop {
    let text = "ERR script aborted without changes: it calls KEYS, SCAN, DBSIZE, RANDOMKEY or INFO, and also uses \
                versions or a large collection that its transaction has changed";
    ErrorReply::new(text).because_of(Cause::ScriptAborted).into()
}
