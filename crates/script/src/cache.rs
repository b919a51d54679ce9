//! The scripts that a node has cached, for `EVALSHA` and `SCRIPT`.

use crate::recent::LruCache;
use crate::script::{Digest, Script};
use std::sync::Arc;

/// Estimated overhead of a script in bytes.
const OVERHEAD_BYTES: usize = 256;

/// A cache of scripts by digest, limited in total size. The least recently used scripts are evicted first.
#[derive(Debug)]
pub struct Scripts(LruCache<Arc<Script>>);

impl Scripts {
    /// Creates an empty cache.
    pub fn new(bytes_max: usize) -> Scripts {
        Scripts(LruCache::new(bytes_max, bytes_max / OVERHEAD_BYTES))
    }

    /// Adds a script. One that is larger than the limit is not kept.
    pub fn insert(&mut self, script: Arc<Script>) {
        let bytes = script.text().len() + OVERHEAD_BYTES;
        self.0.insert(script.digest(), script, bytes);
    }

    /// Returns the script with this digest, and marks it as recently used.
    pub fn get(&mut self, digest: &Digest) -> Option<Arc<Script>> {
        self.0.get(digest)
    }

    /// Whether the script is cached, for `SCRIPT EXISTS`; does not count as a use.
    pub fn contains(&self, digest: &Digest) -> bool {
        self.0.contains(digest)
    }

    /// Removes all scripts, for `SCRIPT FLUSH`.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns the number of cached scripts.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the cache is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the total size of the cached scripts, in bytes.
    pub fn bytes(&self) -> usize {
        self.0.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::{OVERHEAD_BYTES, Scripts};
    use crate::script::Script;
    use std::sync::Arc;

    fn script(text: &'static str) -> Arc<Script> {
        Arc::new(Script::new(text.into()).unwrap())
    }

    #[test]
    fn the_least_recently_used_script_is_evicted_first() {
        let mut scripts = Scripts::new(2 * (OVERHEAD_BYTES + 8));
        let [a, b, c] = ["return 1", "return 2", "return 3"].map(script);
        scripts.insert(a.clone());
        scripts.insert(b.clone());
        assert!(scripts.get(&a.digest()).is_some());
        scripts.insert(c.clone());
        assert!(scripts.contains(&a.digest()) && scripts.contains(&c.digest()));
        assert!(!scripts.contains(&b.digest()));
        assert_eq!((scripts.len(), scripts.bytes()), (2, 2 * (OVERHEAD_BYTES + 8)));
        scripts.clear();
        assert!(scripts.is_empty() && scripts.get(&a.digest()).is_none() && scripts.bytes() == 0);
    }

    #[test]
    fn a_script_over_the_limit_evicts_nothing() {
        let mut scripts = Scripts::new(OVERHEAD_BYTES + 8);
        scripts.insert(script("return 1"));
        scripts.insert(script("return 1000"));
        assert_eq!(scripts.len(), 1);
    }
}
