//! The rules of the fast paths, which read and write plain strings without evaluating their commands.
//!
//! Each step of `CommandEnv::evaluate` must either rule the fast paths out here, or be repeated here. The paths
//! themselves check only the state of their own site, such as its locks or its leadership.

use crate::local_store::LocalStore;
use crate::namespaces::Namespace;
use kvorum_catalog::link::Access;
use kvorum_catalog::{Mode, NamespaceId, has_test_mutation};
use kvorum_model::{Args, CommandSpec, StringWrite};

/// Commands on one string each, whose first argument is the key.
pub trait StringCommands<'r>: ExactSizeIterator<Item = (&'static CommandSpec, Args<'r>)> + Clone {}

impl<'r, I: ExactSizeIterator<Item = (&'static CommandSpec, Args<'r>)> + Clone> StringCommands<'r> for I {}

impl LocalStore {
    /// Returns the namespace if reading a string involves nothing but its lookup. That rules out a namespace that is still
    /// loading, and one in which a read publishes notifications.
    #[inline]
    pub fn for_plain_reads(&self, id: NamespaceId) -> Option<&Namespace> {
        let namespace = self.strong_namespace(id)?;

        if namespace.access() == Access::Loading && !has_test_mutation!("plain-read-while-loading") {
            return None;
        }
        let has_changed_keys = false;
        if self.pubsub.notices(id, has_changed_keys).is_some()
            && !has_test_mutation!("plain-read-without-event")
        {
            return None;
        }
        Some(namespace)
    }

    /// Returns the namespace if the commands involve nothing but storing their strings. The caller must hold the
    /// latches of their keys until they are stored. That rules out a role that restricts writes, notifications, keys
    /// that long requests hold, and a lack of space.
    pub(super) fn for_plain_writes<'r>(
        &self,
        id: NamespaceId,
        commands: impl StringCommands<'r>,
        now_ms: u64,
    ) -> Option<&Namespace> {
        let namespace = self.strong_namespace(id)?;

        if namespace.access() != Access::Full && !has_test_mutation!("plain-write-to-standby") {
            return None;
        }
        let has_changed_keys = true;
        if self.pubsub.notices(id, has_changed_keys).is_some()
            && !has_test_mutation!("plain-write-without-event")
        {
            return None;
        }
        if !self.long_commands.holds.is_empty() {
            return None;
        }

        let has_space = namespace.has_space_for(|| self.written_bytes(commands, now_ms));
        if !has_space && !has_test_mutation!("plain-write-above-max-size") {
            return None;
        }
        Some(namespace)
    }

    /// Records reads of the fast path as uses of their keys, for eviction and for the hot keys. `lengths` holds the size
    /// of each value that was read, so further `commands` were not executed.
    pub fn note_plain_reads<'r>(
        &self,
        id: NamespaceId,
        commands: impl StringCommands<'r>,
        lengths: &[u64],
        now_ms: u64,
    ) {
        let commands = commands.take(lengths.len());
        self.namespaces.note_uses(id, commands.clone().map(|(_, args)| args.at(1)), now_ms);
        self.count_accesses(id, commands, lengths, now_ms);
    }

    /// Records executed writes, and charges them to their namespace.
    pub(super) fn note_plain_writes<'r>(
        &self,
        namespace: &Namespace,
        commands: impl StringCommands<'r>,
        now_ms: u64,
    ) {
        if !namespace.is_unlimited() {
            namespace.charge(self.written_bytes(commands.clone(), now_ms));
        }

        let keys = writes(commands.clone(), now_ms).map(|(key, write)| (key, write.expires_at));
        // For eviction, a write counts as a use of its key.
        self.namespaces.note_writes(namespace.id(), keys, now_ms);
        self.count_accesses(namespace.id(), commands, &[], now_ms);
    }

    /// Returns the namespace if it is a strong one that has not been dropped.
    pub(super) fn strong_namespace(&self, id: NamespaceId) -> Option<&Namespace> {
        self.namespaces.get(id.id()).filter(|namespace| id.mode() == Mode::Strong && !namespace.is_dropped())
    }

    fn written_bytes<'r>(&self, commands: impl StringCommands<'r>, now_ms: u64) -> u64 {
        writes(commands, now_ms).filter_map(|(key, write)| self.limits.string_bytes(key, write.value)).sum()
    }

    /// Passes executed commands to the sampler of hot keys. `lengths` holds the size of the value in each reply, and is
    /// empty for writes.
    fn count_accesses<'r>(
        &self,
        id: NamespaceId,
        commands: impl StringCommands<'r>,
        lengths: &[u64],
        now_ms: u64,
    ) {
        // Usually none of the commands is due to be sampled, and the sampler skips them all at once.
        let are_skipped = self.accesses.passes(now_ms, commands.len() as u64);
        if !are_skipped {
            for (index, (spec, args)) in commands.enumerate() {
                self.accesses.note(now_ms, (id, spec, args), || lengths.get(index).copied().unwrap_or(0));
            }
        }
    }
}

/// Returns the keys and the writes of the leading commands that do not depend on the stored data.
fn writes<'r>(
    commands: impl StringCommands<'r>,
    now_ms: u64,
) -> impl Iterator<Item = (&'r [u8], StringWrite<'r>)> {
    commands.map_while(move |(spec, args)| Some((args.at(1), spec.writes_string?(args, now_ms)?)))
}
