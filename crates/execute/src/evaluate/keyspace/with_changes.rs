//! Commands over all keys that must also see the writes of their own transaction or script.

use super::{Answer, KeyspaceCommand, Kind};
use bytes::Bytes;
use kvorum_model::{Effect, Effects, Reply, Stop, expired_since, pattern_matches};
use std::collections::{BTreeMap, BTreeSet};

impl KeyspaceCommand {
    /// Executes the command over `layers`, the writes that are not stored yet, oldest first. `read_stored` executes it
    /// on the stored keys, without those that it is given.
    pub(crate) fn run_with_changes(
        &self,
        layers: &[&Effects<'_>],
        expiry_ms: u64,
        read_stored: impl FnOnce(BTreeSet<Vec<u8>>) -> Result<Answer, Stop>,
    ) -> Result<Reply, Stop> {
        let last_clear = layers.iter().rposition(|layer| layer.clears_all());
        let layers = &layers[last_clear.unwrap_or(0)..];
        let wants = |effect: &Effect<'_>| match effect {
            Effect::Put { key, tag, expires_at, .. } => {
                expired_since(*expires_at, expiry_ms).is_none() && self.matches(key.as_slice(), *tag)
            }
            Effect::Delete { .. } => false,
        };

        // The first page of a `SCAN` has all new keys. If each page looked at all changes, a script that deletes what
        // it scans would take quadratic time.
        let mut changed = BTreeMap::new();
        if !matches!(self.kind, Kind::Scan { cursor, .. } if cursor.number() != 0) {
            let effects = layers.iter().flat_map(|layer| layer.as_slice());
            changed.extend(effects.map(|effect| (effect.key(), effect)));
        }

        let mut answer = match last_clear {
            Some(_) => self.empty(),
            None => read_stored(changed.keys().map(|key| key.to_vec()).collect())?,
        };
        if let Answer::Page(_, keys) = &mut answer {
            keys.retain(|key| layers.iter().rev().find_map(|layer| layer.get(key)).is_none_or(wants));
        }

        for effect in changed.into_values().filter(|effect| wants(effect)) {
            let key = || Bytes::copy_from_slice(effect.key());
            match &mut answer {
                Answer::Count(count) => *count += 1,
                Answer::Random(random) => _ = random.get_or_insert_with(key),
                Answer::Keys(keys) | Answer::Page(_, keys) => keys.push(key()),
            }
        }
        Ok(answer.into_reply())
    }

    fn matches(&self, key: &[u8], tag: u8) -> bool {
        match &self.kind {
            Kind::Keys { pattern } => pattern_matches(pattern, key),
            _ => self.options().is_none_or(|options| options.wants(key, tag)),
        }
    }
}
