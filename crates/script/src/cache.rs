//! The scripts that a node has cached, for `EVALSHA` and `SCRIPT`.

use crate::recent::LruCache;
use crate::script::{Digest, Script};
use std::collections::HashMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// Estimated overhead of a script in bytes.
const OVERHEAD_BYTES: usize = 256;

/// A cache of scripts by digest, limited in total size. The least recently used scripts are evicted first.
#[derive(Debug)]
pub struct Scripts {
    by_digest: LruCache<Arc<Script>>,
    /// The digests by a fast hash of the text. A leader receives each script as text, whose SHA-1 can take longer
    /// than running it. The entries of evicted scripts are removed from time to time.
    digests: HashMap<u64, Digest>,
}

/// The text of a script with its fast hash, which is computed before the cache is locked.
#[derive(Debug, Clone, Copy)]
pub struct HashedText<'t> {
    text: &'t [u8],
    hash: u64,
}

impl<'t> HashedText<'t> {
    /// Hashes `text`.
    pub fn new(text: &'t [u8]) -> HashedText<'t> {
        HashedText { text, hash: xxh3_64(text) }
    }
}

impl Scripts {
    /// Creates an empty cache.
    pub fn new(bytes_max: usize) -> Scripts {
        Scripts { by_digest: LruCache::new(bytes_max, bytes_max / OVERHEAD_BYTES), digests: HashMap::new() }
    }

    /// Adds a script. One that is larger than the limit is not kept.
    pub fn insert(&mut self, script: Arc<Script>) {
        let bytes = script.text().len() + OVERHEAD_BYTES;
        self.digests.insert(HashedText::new(script.text()).hash, script.digest());
        self.by_digest.insert(script.digest(), script, bytes);

        // An eviction leaves the script's entry in `digests`. Remove such entries once they are the majority.
        if self.digests.len() > 2 * self.by_digest.len() {
            self.digests.retain(|_, digest| self.by_digest.contains(digest));
        }
    }

    /// Returns the script with this text, and marks it as recently used. Of two texts with the same fast hash, only
    /// the one that was inserted last is found.
    pub fn get_by_text(&mut self, HashedText { text, hash }: HashedText<'_>) -> Option<Arc<Script>> {
        self.by_digest.get(self.digests.get(&hash)?).filter(|script| script.text() == text)
    }

    /// Returns the script with this digest, and marks it as recently used.
    pub fn get(&mut self, digest: &Digest) -> Option<Arc<Script>> {
        self.by_digest.get(digest)
    }

    /// Whether the script is cached, for `SCRIPT EXISTS`; does not count as a use.
    pub fn contains(&self, digest: &Digest) -> bool {
        self.by_digest.contains(digest)
    }

    /// Removes all scripts, for `SCRIPT FLUSH`.
    pub fn clear(&mut self) {
        self.by_digest.clear();
        self.digests.clear();
    }

    /// Returns the number of cached scripts.
    pub fn len(&self) -> usize {
        self.by_digest.len()
    }

    /// Returns whether the cache is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the total size of the cached scripts, in bytes.
    pub fn bytes(&self) -> usize {
        self.by_digest.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::{HashedText, OVERHEAD_BYTES, Scripts};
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
    fn a_script_is_found_only_by_its_own_text_and_until_it_is_evicted() {
        let mut scripts = Scripts::new(OVERHEAD_BYTES + 8);
        let text = HashedText::new(b"return 1");
        scripts.insert(script("return 1"));
        assert_eq!(scripts.get_by_text(text).unwrap().text(), "return 1");
        assert!(scripts.get_by_text(HashedText { text: b"return 2", ..text }).is_none());
        for other in ["return 2", "return 3", "return 4"] {
            scripts.insert(script(other));
        }
        assert!(scripts.get_by_text(text).is_none() && scripts.digests.len() <= 2);
    }

    #[test]
    fn a_script_over_the_limit_evicts_nothing() {
        let mut scripts = Scripts::new(OVERHEAD_BYTES + 8);
        scripts.insert(script("return 1"));
        scripts.insert(script("return 1000"));
        assert_eq!(scripts.len(), 1);
    }
}
