//! Applies the `max-size` of a namespace to the writes of one command, and classifies them for a full disk.

use crate::base::limits::effects_bytes;
use crate::namespaces::Namespace;
use kvorum_model::{CommandSpec, Effect, Effects, ErrorReply, Flags, Group, SpaceUse};

/// How `max-size` applies to a command. The [atomic unit](super::atomic_unit) of the command chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The command is checked and charged by itself.
    Individual,
    /// The command is checked, because its script has not written yet. A script is charged as a whole.
    ScriptPending,
    /// The command is not checked. A worker's script that has taken a job from a queue must be able to store it
    /// elsewhere, or a full namespace could never be drained.
    ScriptAdmitted,
}

impl Admission {
    /// Returns how the command uses space. A full disk refuses the same commands as a full namespace.
    #[inline]
    fn space_use(self, spec: &CommandSpec) -> SpaceUse {
        if spec.needs_space() && self != Admission::ScriptAdmitted {
            SpaceUse::Adds
        } else if spec.flags.has(Flags::DENYOOM) {
            SpaceUse::Moves
        } else {
            SpaceUse::Removes
        }
    }

    /// Returns how a command with these effects uses disk space, which decides whether a full disk refuses it. A
    /// command that would count as `Removes` counts as `Moves` if it stores a value again, or if the namespace's
    /// history keeps what it deletes. Such a write frees nothing, and must leave compaction its half of the reserve.
    /// Otherwise it could be repeated until no table can be rewritten, and then no later deletion would free anything
    /// either.
    #[inline]
    pub(super) fn disk_use(
        self,
        spec: &CommandSpec,
        effects: &Effects<'_>,
        namespace: Option<&Namespace>,
    ) -> SpaceUse {
        let space_use = self.space_use(spec);
        if space_use != SpaceUse::Removes {
            return space_use;
        }

        // Such a command, like `EXPIRE` or `RENAME`, stores a value again as it was.
        let copies = matches!(spec.group, Group::Generic | Group::String)
            && effects.as_slice().iter().any(|effect| matches!(effect, Effect::Put { .. }));

        // A standby cluster cannot advance without the few bytes of a barrier, and may be the way out of a full disk.
        let grows_history =
            |namespace: &Namespace| namespace.keeps_history() && !namespace.holds_cluster_link();

        if copies || namespace.is_some_and(grows_history) { SpaceUse::Moves } else { SpaceUse::Removes }
    }

    /// Fails if the command must not write, because the namespace is full.
    pub(super) fn check(self, namespace: &Namespace, spec: &CommandSpec) -> Result<(), ErrorReply> {
        if self.space_use(spec) == SpaceUse::Adds {
            namespace.check_space()?;
        }
        Ok(())
    }

    /// Fails if a command adds data to a full namespace. Otherwise records in `effects` by how much they may grow it, and
    /// charges that to its `max-size`, unless the command is part of a script, which is charged as a whole.
    pub(super) fn admit(
        self,
        namespace: &Namespace,
        spec: &CommandSpec,
        effects: &mut Effects<'_>,
    ) -> Result<(), ErrorReply> {
        self.check(namespace, spec)?;

        if spec.flags.has(Flags::DENYOOM) {
            effects.set_growth_bytes(effects_bytes(effects));
        } else if effects.growth_bytes() > 0 {
            // The commands of a script may have overwritten each other's values.
            effects.set_growth_bytes(effects.growth_bytes().min(effects_bytes(effects)));
        }

        if self == Admission::Individual && effects.growth_bytes() > 0 {
            namespace.charge(effects.growth_bytes());
        }
        Ok(())
    }
}
