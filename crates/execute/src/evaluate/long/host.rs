//! The steps of a long command that run under the latches: recording its input, and accepting its result.

use super::call::{Call, Input, KeyState, LongCall, LongHost, LongResult, Words};
use super::holds::KeySet;
use crate::evaluate::disk::cache_miss::Needs;
use crate::evaluate::overlay::OverlayLookup;
use crate::evaluate::site::{Isolation, Site};
use crate::evaluate::view::BufferView;
use kvorum_catalog::Mode;
use kvorum_catalog::version::Feature;
use kvorum_model::{
    Effect, Effects, ElementChange, ElementChanges, Incarnation, Reply, Stop, TAG_HASH, TAG_STRING, Value,
    earliest_field_expiry, incarnation_in,
};

/// The maximum number of keys of a long command.
const KEYS_MAX: usize = 4_096;

/// The maximum number of long commands in one transaction or script, which is evaluated again after each.
const RESULTS_MAX: usize = u32::BITS as usize;

/// The number of outdated results after which a request's commands are evaluated under the latches.
const OUTDATED_MAX: usize = 4;

impl<S: Site> LongHost for BufferView<'_, '_, S> {
    fn has_results(&self) -> bool {
        !self.fetched.long.results.is_empty()
    }

    fn has_read_too_much(&self) -> bool {
        self.fetched.long.has_read_too_much
    }

    fn accept<'r>(&self, call: &Call<'_, 'r>, effects: &mut Effects<'r>) -> Result<Option<Reply>, Stop> {
        for (index, result) in self.unused_results(call) {
            let Some(input) = self.input(call)? else { break };
            let Some(outcome) = result.outcome.as_ref().filter(|_| self.is_valid(result, &input)) else {
                continue;
            };
            // A staged collection must not be published twice.
            self.used_results.set(self.used_results.get() | 1 << index);
            result.expired_ms.into_iter().for_each(|last_ms| call.view.note_expired(last_ms));
            let (reply, stored) = outcome.as_ref().map_err(Clone::clone)?;
            *effects = stored.clone();
            // An earlier command of the transaction may have set a time to live, which now begins later.
            for (then, now) in result.call.input.keys.iter().zip(&input.keys) {
                if let Some((old, new)) = expiry(then).zip(expiry(now)) {
                    effects.replace_expiry(old, new);
                }
            }
            return Ok(Some(result.spare_reply.lock().take().unwrap_or_else(|| reply.clone())));
        }
        Ok(None)
    }

    fn postpone(&self, call: &Call<'_, '_>) -> Result<(), Stop> {
        self.lacks.take();
        let (state, replaces) =
            (&self.fetched.long, self.unused_results(call).next().map(|(index, _)| index));
        if state.outdated >= OUTDATED_MAX || state.results.len() >= RESULTS_MAX {
            return Ok(());
        }
        let Some(input) = self.input(call)? else { return Ok(()) };
        let is_write = call.spec.is_write();
        if is_write && !self.local.supports_elements() {
            return Err(self.lacks(Needs::Format));
        }
        let namespace = self.namespace;
        let keys = || KeySet::named(namespace, input.keys.iter().map(|state| state.key.as_slice()));
        // A read makes writers wait only after they have spoiled its first attempt.
        let must_hold = is_write || replaces.is_some() || state.outdated > 0;
        let hold = if must_hold { self.take_hold(keys())? } else { None };
        let Call { run, spec, args, view, admission, .. } = *call;
        let (words, now_ms, seed, is_script) =
            (Words::of(args), self.now_ms, view.seed(), view.settings().is_script);
        let call = LongCall {
            run,
            spec,
            namespace,
            words,
            input,
            now_ms,
            seed,
            is_script,
            admission,
            hold,
            replaces,
        };
        Err(self.lacks(Needs::Long(Box::new(call))))
    }
}

fn expiry(state: &KeyState) -> Option<u64> {
    state.record.as_ref()?.expires_at
}

impl<S: Site> BufferView<'_, '_, S> {
    /// Returns this view as the host of long commands, if they can be executed here.
    pub(crate) fn long_host(&self) -> Option<&dyn LongHost> {
        let can_stage = self.site.led_group().is_some() || self.site.can_hold_all();
        (self.local.has(Feature::LongCommands) && can_stage).then_some(self)
    }

    /// Returns the request's results for the same command that no earlier command has accepted.
    fn unused_results(&self, call: &Call<'_, '_>) -> impl Iterator<Item = (usize, &LongResult)> {
        self.fetched.long.results.iter().enumerate().filter(move |(index, result)| {
            let LongCall { namespace, words, .. } = &result.call;
            self.used_results.get() & 1 << index == 0 && *namespace == self.namespace && words.are(call.args)
        })
    }

    /// Records the state that a command depends on. Returns `None` if it cannot be a long command.
    fn input(&self, call: &Call<'_, '_>) -> Result<Option<Input>, Stop> {
        let Call { spec, args, view, script_effects, .. } = *call;
        let mut keys: Vec<&[u8]> = spec.keys_of(args).take(KEYS_MAX + 1).collect();
        let is_possible =
            self.namespace.mode() == Mode::Strong && !spec.makes_keys(args) && !(spec.uses_version)(args);
        if !is_possible || keys.len() > KEYS_MAX {
            return Ok(None);
        }
        keys.sort_unstable();
        keys.dedup();
        let is_changed =
            |key: &&[u8]| !matches!(self.overlay.get(self.namespace, key), OverlayLookup::Nothing);
        if self.isolation == Isolation::Each && keys.iter().any(is_changed) {
            return Err(self.lacks(Needs::NewRound));
        }
        // A clear that is stored together with the command's effects would delete the staged elements.
        if self.overlay.is_cleared(self.namespace) || script_effects.is_some_and(Effects::clears_all) {
            return Ok(None);
        }
        let mut input = Input { keys: Vec::with_capacity(keys.len()), changes: ElementChanges::default() };
        for key in keys {
            self.check_latched(key)?;
            let (record, stored) = (view.get(key)?, self.stored_version(key)?);
            let collection = record.as_ref().filter(|record| record.tag != TAG_STRING);
            if let Some(incarnation) = collection.and_then(|record| incarnation_in(&record.value))
                && !self.add_changes(&mut input.changes, key, incarnation, call)
            {
                return Ok(None);
            }
            input.keys.push(KeyState { key: key.to_vec(), stored, record });
        }
        Ok(Some(input))
    }

    /// Adds the changes that the transaction or script has made to one collection. Returns `false` if they are
    /// too many, or if it has created the collection, whose incarnation then differs in each evaluation.
    fn add_changes(
        &self,
        changes: &mut ElementChanges<'static>,
        key: &[u8],
        incarnation: Incarnation,
        call: &Call<'_, '_>,
    ) -> bool {
        let is_of_transaction = self.overlay.version(self.namespace, key) == Some(incarnation.op_id());
        if incarnation.is_requested() || is_of_transaction {
            return false;
        }
        let shard = self.site.shard(self.namespace, key);
        let layers = [self.overlay.elements(self.namespace), call.script_effects.map(Effects::elements)];
        for (tree_key, change) in
            layers.into_iter().flatten().flat_map(|all| all.of_collection(shard, incarnation))
        {
            if changes.len() >= self.local.limits.short_elements_max {
                return false;
            }
            let (owner, value) =
                (change.owner.clone().into_owned(), change.value.clone().map(Value::into_owned));
            changes.set(shard, tree_key, ElementChange { owner, value, was_there: change.was_there });
        }
        true
    }

    /// Returns whether evaluating a command on `input` now would give the same result.
    fn is_valid(&self, result: &LongResult, input: &Input) -> bool {
        let is_unwritten = result.pending_reads.iter().all(|read| {
            let pending_reads = self.site.pending_reads(self.namespace, &read.key);
            pending_reads.is_some_and(|pending_reads| pending_reads.is_newest(&read.key, read.mark))
        });
        let then = &result.call.input;
        is_unwritten
            && result.pending_reads.len() == input.keys.len()
            && then.changes.iter().eq(input.changes.iter())
            && then
                .keys
                .iter()
                .zip(&input.keys)
                .all(|(then, now)| is_same(then, now) && !self.may_revive(result, now))
    }

    /// Returns whether the result changes a hash in which a field may have expired during the evaluation.
    /// Other clients may have seen that, so the result must not treat the field as present.
    fn may_revive(&self, result: &LongResult, state: &KeyState) -> bool {
        let hash = state.record.as_ref().filter(|record| record.tag == TAG_HASH);
        let Some(hash) = hash.filter(|hash| {
            earliest_field_expiry(&hash.value)
                .is_some_and(|at| at < self.local.namespaces.expiry_time(self.namespace.id(), self.now_ms))
        }) else {
            return false;
        };
        let Some(Ok((_, effects))) = &result.outcome else { return false };
        let is_same_hash = |value: &[u8]| incarnation_in(value) == incarnation_in(&hash.value);
        matches!(effects.get(&state.key), Some(Effect::Put { value, .. }) if is_same_hash(value.as_slice()))
    }
}

fn is_same(then: &KeyState, now: &KeyState) -> bool {
    let content = |state: &KeyState| {
        state.record.as_ref().map(|record| (record.tag, record.value.clone(), record.expires_at.is_some()))
    };
    then.stored == now.stored && content(then) == content(now)
}
