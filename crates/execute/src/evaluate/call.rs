//! A data command that is about to be evaluated, and the choice of how much work it may do.

use super::admission::Admission;
use kvorum_model::{
    Args, CommandSpec, DataFn, Effects, ElementChanges, Pace, Reply, Stop, View, evaluate_at,
};

/// A command that a client or a script has called.
pub struct Call<'c, 'r> {
    pub(crate) run: DataFn,
    pub(crate) spec: &'static CommandSpec,
    pub(crate) args: Args<'r>,
    pub(crate) view: &'c dyn View,
    /// The effects of the earlier commands of the script or block that the command is part of.
    pub(crate) script_effects: Option<&'c Effects<'c>>,
    pub(crate) admission: Admission,
}

/// Evaluates commands at the [`Pace`] that their place allows.
pub trait Pacing {
    /// Fails with [`Stop::TooLong`] if the command's unit must take the [slow path](super::long).
    fn evaluate<'r>(&self, call: &Call<'_, 'r>, effects: &mut Effects<'r>) -> Result<Reply, Stop>;

    /// Adds changes to the collection that a script's command `spec` has staged under `owner`.
    fn store_piece(
        &self,
        _spec: &'static CommandSpec,
        _owner: &[u8],
        _piece: &ElementChanges<'_>,
    ) -> Result<(), Stop> {
        Err(Stop::TooLong)
    }
}

impl<'r> Call<'_, 'r> {
    #[inline]
    pub(crate) fn evaluate(
        &self,
        pace: Pace<'_>,
        now_ms: u64,
        effects: &mut Effects<'r>,
    ) -> Result<Reply, Stop> {
        evaluate_at(pace, self.run, self.args, self.view, now_ms, effects)
    }

    /// Returns whether the command shows a script the version of a write that is not stored yet. `earlier` has the
    /// writes of the script's transaction.
    pub(crate) fn reveals_new_version(&self, earlier: &Effects<'_>) -> bool {
        if !self.spec.reports_version || !self.view.settings().is_script {
            return false;
        }

        let key = self.args.at(1);
        self.spec.is_write()
            || earlier.contains(key)
            || self.script_effects.is_some_and(|effects| effects.contains(key))
    }

    /// Returns whether the command follows a flush. That is stored together with the command's effects, and would
    /// delete staged elements.
    pub(crate) fn follows_flush(&self, earlier: &[&Effects<'_>]) -> bool {
        earlier.iter().any(|layer| layer.clears_all()) || self.script_effects.is_some_and(Effects::clears_all)
    }
}
