//! Commands over all keys that must also see the writes of their own transaction or script.

use super::{Answer, KeyspaceCommand, Kind};
use crate::local_store::LocalStore;
use bytes::Bytes;
use kvorum_catalog::keys::keys_estimate;
use kvorum_model::{
    Effect, Effects, Reply, Stop, ValueType, View, expired_since, is_internal_key, pattern_matches,
};
use std::collections::{BTreeMap, BTreeSet};

/// The number of rejected draws after which `RANDOMKEY` looks at all changes.
const DRAWS_MAX: usize = 16;

/// The keys of a namespace, without the writes that are not stored yet.
pub(crate) struct StoredKeys<'s> {
    pub(crate) local: &'s LocalStore,
    pub(crate) view: &'s dyn View,
    /// Executes the command, without the keys that it is given.
    pub(crate) read: &'s dyn Fn(BTreeSet<Vec<u8>>) -> Result<Answer, Stop>,
}

/// A command on the stored keys and the writes on top of them.
struct WithChanges<'c> {
    command: &'c KeyspaceCommand,
    /// `None` after a flush.
    stored: Option<&'c StoredKeys<'c>>,
    /// The writes, oldest first.
    layers: &'c [&'c Effects<'c>],
    expiry_ms: u64,
}

impl KeyspaceCommand {
    /// Executes the command over the `stored` keys and `layers`, the writes that are not stored yet, oldest first. A
    /// layer with a flush hides the stored keys and all earlier layers.
    pub(crate) fn run_with_changes(
        &self,
        stored: &StoredKeys<'_>,
        layers: &[&Effects<'_>],
    ) -> Result<Reply, Stop> {
        let last_clear = layers.iter().rposition(|layer| layer.clears_all());
        let run = WithChanges {
            command: self,
            stored: last_clear.is_none().then_some(stored),
            layers: &layers[last_clear.unwrap_or(0)..],
            expiry_ms: stored.local.namespaces.expiry_time(self.namespace.id(), self.now_ms),
        };

        let mut dice = fastrand::Rng::with_seed(stored.local.cursors.lock().draw());
        let answer = match &self.kind {
            Kind::Scan { cursor, .. } => run.page(cursor.number() == 0)?,
            Kind::RandomKey => run.random_key(&mut dice)?,
            Kind::Keys { .. } | Kind::DbSize => run.all(&mut dice)?,
        };
        Ok(answer.into_reply())
    }

    fn matches(&self, key: &[u8], value_type: ValueType) -> bool {
        match &self.kind {
            Kind::Keys { pattern } => pattern_matches(pattern, key),
            _ => self.options().is_none_or(|options| options.wants(key, value_type)),
        }
    }
}

impl<'c> WithChanges<'c> {
    fn effects(&self) -> impl Iterator<Item = &'c Effect<'c>> + use<'c> {
        self.layers.iter().flat_map(|layer| layer.as_slice())
    }

    /// Returns the last write of each key.
    fn changes(&self) -> BTreeMap<&'c [u8], &'c Effect<'c>> {
        let mut changes = BTreeMap::new();
        changes.extend(self.effects().map(|effect| (effect.key(), effect)));
        changes
    }

    fn is_wanted(&self, effect: &Effect<'_>) -> bool {
        let Effect::Put { key, value_type, expires_at, .. } = effect else { return false };
        // The writes of a standby can be in the same batch as a client's transaction.
        !is_internal_key(key.as_slice())
            && expired_since(*expires_at, self.expiry_ms).is_none()
            && self.command.matches(key.as_slice(), *value_type)
    }

    /// Returns whether the writes have left a key in the result, or not touched it.
    fn is_retained(&self, key: &[u8]) -> bool {
        let last = self.layers.iter().rev().find_map(|layer| layer.get(key));
        last.is_none_or(|effect| self.is_wanted(effect))
    }

    /// Returns whether the stored keys do not contribute `key` to the result.
    fn is_new(&self, key: &[u8]) -> Result<bool, Stop> {
        let Some(stored) = self.stored else { return Ok(true) };
        Ok(stored.view.meta(key)?.is_none_or(|meta| !self.command.matches(key, meta.value_type)))
    }

    fn read_stored(&self, hidden: BTreeSet<Vec<u8>>) -> Result<Answer, Stop> {
        self.stored.map_or(Ok(self.command.empty()), |stored| (stored.read)(hidden))
    }

    /// Returns a page of `SCAN`: the stored keys that the unstored writes have not removed. The first page also has all
    /// new keys. If each page looked at all changes, a script that deletes what it scans would take quadratic time.
    fn page(&self, is_first: bool) -> Result<Answer, Stop> {
        let mut answer = self.read_stored(BTreeSet::new())?;
        let Answer::Page(_, keys) = &mut answer else { return Ok(answer) };
        keys.retain(|key| self.is_retained(key));

        if is_first {
            for (key, effect) in self.changes() {
                if self.is_wanted(effect) && self.is_new(key)? {
                    keys.push(Bytes::copy_from_slice(key));
                }
            }
        }
        Ok(answer)
    }

    /// Answers `RANDOMKEY`. Draws from the stored keys and the unstored writes together, and rejects a key that is gone or
    /// would count twice, because it is both stored and written. A number beyond the writes stands for a random stored
    /// key. After `DRAWS_MAX` rejections, or without stored keys, it looks at all changes instead.
    fn random_key(&self, dice: &mut fastrand::Rng) -> Result<Answer, Stop> {
        let writes: usize = self.layers.iter().map(|layer| layer.len()).sum();
        let stored_keys = self.stored.map_or(0, |stored| self.estimate_keys(stored.local));

        for _ in 0..DRAWS_MAX {
            let drawn = dice.usize(..=writes.saturating_add(stored_keys));
            let key = match self.effects().nth(drawn) {
                Some(effect) if !self.is_retained(effect.key()) || !self.is_new(effect.key())? => continue,
                Some(effect) => Bytes::copy_from_slice(effect.key()),
                None => match self.read_stored(BTreeSet::new())? {
                    Answer::Random(Some(key)) => key,
                    _ => break,
                },
            };

            if self.is_retained(&key) {
                return Ok(Answer::Random(Some(key)));
            }
        }
        self.all(dice)
    }

    /// Estimates the number of stored keys from the shards that this node has.
    fn estimate_keys(&self, local: &LocalStore) -> usize {
        let trees = self.command.shards().iter().filter_map(|shard| local.tree(shard));
        usize::try_from(trees.map(keys_estimate).sum::<u64>()).unwrap_or(usize::MAX)
    }

    /// Answers the command from the stored keys without those that have unstored writes, and adds the written keys that
    /// exist and match.
    fn all(&self, dice: &mut fastrand::Rng) -> Result<Answer, Stop> {
        let changes = self.changes();
        let mut answer = self.read_stored(changes.keys().map(|key| key.to_vec()).collect())?;

        let added = Vec::from_iter(changes.into_values().filter(|effect| self.is_wanted(effect)));
        let key_of = |effect: &Effect<'_>| Bytes::copy_from_slice(effect.key());

        match &mut answer {
            Answer::Count(count) => *count += added.len() as u64,
            Answer::Random(random) => *random = random.take().or_else(|| dice.choice(added).map(key_of)),
            Answer::Keys(keys) | Answer::Page(_, keys) => keys.extend(added.into_iter().map(key_of)),
        }
        Ok(answer)
    }
}
