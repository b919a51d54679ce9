//! The steps that every data command goes through, whether a client or a script has called it.

use crate::base::limits::{Limits, check_size, effects_bytes};
use crate::namespaces::Table;
use crate::pubsub::PubSub;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::{Args, CommandSpec, DataFn, Effects, Flags, Group, Reply, Stop, View};

/// The state of the node that a data command depends on, apart from the data.
pub(super) struct CommandEnv<'e> {
    pub(super) namespace: NamespaceId,
    pub(super) now_ms: u64,
    pub(super) pubsub: &'e PubSub,
    pub(super) namespaces: &'e Table,
    pub(super) limits: &'e Limits,
}

impl CommandEnv<'_> {
    /// Evaluates a command into `effects` and attaches its events to the reply. Fails if the effects exceed
    /// the namespace's `max-size` or the node's size limits.
    #[inline]
    pub(super) fn evaluate<'r>(
        &self,
        run: DataFn,
        spec: &'static CommandSpec,
        args: Args<'r>,
        view: &dyn View,
        effects: &mut Effects<'r>,
    ) -> Result<Reply, Stop> {
        let mut reply = kvorum_model::evaluate(run, args, view, self.now_ms, effects)?;
        if spec.flags.has(Flags::BLOCKING) && spec.group == Group::Stream && spec.is_write() {
            spec.keys_of(args).for_each(|key| self.pubsub.group_streams.insert(key));
        }
        if let Some(notices) = self.pubsub.notices(self.namespace, !effects.is_empty()) {
            reply = notices.add_to(reply, (spec, args), view, self.now_ms, effects)?;
        }
        if !effects.is_empty() {
            let fits = self.namespaces.take_space(self.namespace, spec, || effects_bytes(effects));
            fits.map_err(|full| Stop::Error(full.error_reply()))?;
        }
        check_size(self.limits, effects)?;
        Ok(reply)
    }
}
