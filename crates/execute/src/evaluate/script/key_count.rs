//! Lets a script repeat `DBSIZE` at a cost that follows the keys which it has written in between.

use kvorum_model::{Effect, Effects, Stop, View};
use std::collections::BTreeMap;

/// The result of a script's last `DBSIZE`.
pub(super) struct KeyCount {
    count: i64,
    /// The keys that were written since, each with whether it existed at that count. `None` means that the script had not
    /// changed the key, so the view below its effects has the answer.
    written: BTreeMap<Vec<u8>, Option<bool>>,
}

fn is_put(effect: &Effect<'_>) -> bool {
    matches!(effect, Effect::Put { .. })
}

impl KeyCount {
    pub(super) fn new(count: i64) -> KeyCount {
        KeyCount { count, written: BTreeMap::new() }
    }

    /// Records a write of `key`, before it is added to the script's `effects`.
    pub(super) fn note_write(&mut self, key: &[u8], effects: &Effects<'_>) {
        let existed = effects.get(key).map(is_put).or(effects.clears_all().then_some(false));
        self.written.entry(key.to_vec()).or_insert(existed);
    }

    /// Returns the number of keys with `effects` on top of `below`. It corrects the last count by the keys that were
    /// written since. For a key whose `existed` is `None`, the script had not changed it then, so `below` is asked.
    pub(super) fn update(&mut self, below: &dyn View, effects: &Effects<'_>) -> Result<i64, Stop> {
        for (key, existed) in std::mem::take(&mut self.written) {
            let existed = match existed {
                Some(existed) => existed,
                None => below.meta(&key)?.is_some(),
            };
            let exists = effects.get(&key).is_some_and(is_put);
            self.count += i64::from(exists) - i64::from(existed);
        }
        Ok(self.count)
    }
}
