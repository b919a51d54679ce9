//! Key and channel patterns. Nearly all are an exact name or a prefix, and are matched without glob matching.

use bytes::Bytes;
use kvorum_model::{Case, glob_match, literal_prefix};

/// A key or channel pattern in Redis' glob syntax, classified so that simple patterns are matched quickly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Pattern {
    All,
    Exact(Bytes),
    /// A literal prefix followed by `*`, such as `app:*`.
    Prefix(Bytes),
    Glob(Bytes),
}

impl Pattern {
    /// Classifies a glob pattern, so that `*`, a literal name and a literal prefix need no glob matching.
    pub(super) fn new(pattern: &Bytes) -> Pattern {
        let is_literal = |text: &[u8]| !text.iter().any(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\'));
        match pattern.split_last() {
            Some((b'*', [])) => Pattern::All,
            Some((b'*', prefix)) if is_literal(prefix) => Pattern::Prefix(pattern.slice(..prefix.len())),
            _ if is_literal(pattern) => Pattern::Exact(pattern.clone()),
            _ => Pattern::Glob(pattern.clone()),
        }
    }

    /// Returns the literal prefix that all matches share.
    pub(super) fn start(&self) -> Bytes {
        match self {
            Pattern::All => Bytes::new(),
            Pattern::Exact(start) | Pattern::Prefix(start) => start.clone(),
            Pattern::Glob(glob) => literal_prefix(glob).into(),
        }
    }

    pub(super) fn matches(&self, text: &[u8]) -> bool {
        match self {
            Pattern::All => true,
            Pattern::Exact(exact) => exact == text,
            // Comparing the first byte rejects most keys without a function call.
            Pattern::Prefix(prefix) => text.first() == prefix.first() && text.starts_with(prefix),
            Pattern::Glob(glob) => glob_match(glob, text, Case::Exact),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn patterns_match_like_redis_globs(pattern in "[ab*?\\[\\]\\\\]{0,5}", text in "[ab*]{1,6}") {
            let fits = glob_match(pattern.as_bytes(), text.as_bytes(), Case::Exact);
            prop_assert_eq!(Pattern::new(&Bytes::from(pattern)).matches(text.as_bytes()), fits);
        }
    }
}
