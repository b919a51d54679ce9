//! The steps that every data command goes through, whether a client or a script has called it.
//! A new step also needs a rule in [`fast_paths`](super::fast_paths).

use super::admission::Admission;
use super::call::{Call, Pacing};
use crate::base::limits::{check_size, effects_bytes};
use crate::base::request::Request;
use crate::local_store::LocalStore;
use kvorum_catalog::NamespaceId;
use kvorum_model::{DataFn, Effect, Effects, Flags, Group, Pace, Reply, Stop, View};

/// The state of the node that a data command depends on, apart from the data.
pub(super) struct CommandEnv<'e> {
    pub(super) namespace: NamespaceId,
    pub(super) now_ms: u64,
    pub(super) local: &'e LocalStore,
    /// `None` if a command may do any amount of work, and cannot stage its result.
    pub(super) pacing: Option<&'e dyn Pacing>,
}

impl LocalStore {
    /// Evaluates a client's data command on any view, and counts it as an access to its keys. Its writes go to `effects`,
    /// which the caller stores. `pacing` limits how much work the command may do, and `None` sets no limit.
    pub fn evaluate<'r>(
        &self,
        run: DataFn,
        request: &Request<'r>,
        view: &dyn View,
        now_ms: u64,
        pacing: Option<&dyn Pacing>,
        effects: &mut Effects<'r>,
    ) -> Result<Reply, Stop> {
        let Request { namespace, spec, args } = *request;
        let env = CommandEnv { local: self, namespace, now_ms, pacing };
        let call = Call { run, spec, args, view, script_effects: None, admission: Admission::Individual };

        let reply = self.work_timer.measure(request, || env.evaluate(&call, effects))?;
        self.accesses.note(self.time.now(), (namespace, spec, args), || reply.value_bytes());
        Ok(reply)
    }
}

impl CommandEnv<'_> {
    /// Evaluates a command into `effects` and attaches its events to the reply. Fails if the effects exceed
    /// the namespace's `max-size` or the node's size limits. Also fails if the namespace's role, such as standby,
    /// forbids the command. The effects are charged to `max-size` here, but the caller stores them.
    #[inline]
    pub(super) fn evaluate<'r>(&self, call: &Call<'_, 'r>, effects: &mut Effects<'r>) -> Result<Reply, Stop> {
        let Call { spec, args, view, .. } = *call;
        // A block packs several commands into one, and each of them comes through this function again.
        if spec.is_block() {
            kvorum_catalog::reach!("path/block");
            return self.evaluate_block(call, effects);
        }

        self.local.namespaces.check_access(self.namespace, spec)?;
        if (spec.uses_version)(args) {
            view.expose_versions();
        }
        // The use of the keys is recorded at the node's time. In a read of the past, `now_ms` would make them look idle.
        self.local.namespaces.note_command(self.namespace, spec, args, || self.local.time.now());

        let mut reply = self.evaluate_short_or_long(call, effects)?;
        // The role is checked again, because a long script may have begun before it changed. A read such as `PFCOUNT`
        // only updates a cache, so it succeeds without its effects.
        if !effects.is_empty()
            && !spec.flags.has(Flags::REPLICATES)
            && let Err(error) = self.local.namespaces.check_writable(self.namespace)
        {
            effects.clear();
            if spec.is_write() || spec.runs_scripts() {
                return Err(error.into());
            }
        }

        // This is `XREADGROUP`. Its streams are remembered, so that overwriting one wakes its blocked readers.
        if spec.flags.has(Flags::BLOCKING) && spec.group == Group::Stream && spec.is_write() {
            for key in spec.keys_of(args) {
                self.local.pubsub.group_streams.insert(key);
            }
        }
        if let Some(notices) = self.local.pubsub.notices(self.namespace, !effects.is_empty()) {
            reply = notices.add_to(reply, spec, args, view, self.now_ms, effects)?;
        }

        if !effects.is_empty() {
            check_size(&self.local.limits, effects)?;

            let namespace = self.local.namespaces.get(self.namespace.id());
            effects.note_space_use(call.admission.disk_use(spec, effects, namespace));
            if let Some(namespace) = self.local.namespaces.limited(self.namespace) {
                call.admission.admit(namespace, spec, effects)?;
            }

            self.local.write_sizes.note(spec, args, || effects_bytes(effects));
            if spec.counts_as_use() {
                let written_keys = effects.as_slice().iter().filter_map(key_and_expiry);
                self.local.namespaces.note_writes(self.namespace, written_keys, self.now_ms);
            }
        }
        Ok(reply)
    }

    /// Runs a command with as much work as `pacing` allows, or without a limit if there is no `pacing`. A script has
    /// limits of its own, and its commands are paced individually.
    #[inline]
    fn evaluate_short_or_long<'r>(
        &self,
        call: &Call<'_, 'r>,
        effects: &mut Effects<'r>,
    ) -> Result<Reply, Stop> {
        if kvorum_catalog::should_panic!("evaluation") {
            let run: DataFn = |_, _| panic!("the simulation has injected this failure");
            return Call { run, ..*call }.evaluate(Pace::Unlimited, self.now_ms, effects);
        }

        match self.pacing {
            Some(pacing) if !call.spec.runs_scripts() => pacing.evaluate(call, effects),
            _ => call.evaluate(Pace::Unlimited, self.now_ms, effects),
        }
    }
}

/// Returns the key and the expiry time that an effect writes, unless it is a delete.
fn key_and_expiry<'e>(effect: &'e Effect<'_>) -> Option<(&'e [u8], Option<u64>)> {
    match effect {
        Effect::Put { expires_at, .. } => Some((effect.key(), *expires_at)),
        Effect::Delete { .. } => None,
    }
}
