//! The keys that a user may see in listings and in the change feed.

use super::key_access::READ;
use super::patterns::Pattern;
use super::rights::{CompiledSelector, Namespace, Rights};
use bytes::Bytes;
use kvorum_model::{Args, CommandSpec, Keyspace, Reply, Run, ScanOptions, literal_prefix};

/// The keys under a prefix that a user may see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyVisibility {
    All,
    /// Hidden keys may have the prefix. A page of them must not be cut before they have been removed, because its
    /// cursor would reveal them.
    Some(PatternStarts),
}

/// The literal prefixes of those of a user's key patterns that can match a key under some prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PatternStarts(Vec<Bytes>);

impl PatternStarts {
    /// Returns the prefix that all of the patterns share. The user cannot extend it to test for a hidden key.
    pub(crate) fn common(&self) -> Bytes {
        let shorten = |common: Bytes, start: Bytes| {
            let length = common.iter().zip(&start).take_while(|(left, right)| left == right).count();
            common.slice(..length)
        };
        self.0.iter().cloned().reduce(shorten).unwrap_or_default()
    }

    /// Returns sorted prefixes that cover the visible keys under `prefix`, and do not overlap.
    pub(crate) fn ranges(&self, prefix: &[u8]) -> Vec<Bytes> {
        let longer = |start: &Bytes| {
            if start.len() < prefix.len() { Bytes::copy_from_slice(prefix) } else { start.clone() }
        };
        let mut ranges: Vec<Bytes> = self.0.iter().map(longer).collect();

        ranges.sort_unstable();
        ranges.dedup_by(|later, earlier| later.starts_with(earlier));
        ranges
    }
}

/// Returns the prefix of the keys that `SCAN` examines, or `None` for another command and for invalid arguments.
fn scanned_prefix(spec: &CommandSpec, args: Args<'_>) -> Option<Vec<u8>> {
    let Run::Keyspace(Keyspace::Scan) = spec.run else { return None };
    Some(ScanOptions::parse(args).ok()?.pattern.map(literal_prefix).unwrap_or_default())
}

impl Rights {
    /// Returns the selectors that allow a command in a namespace, or in any namespace if it is `None`.
    fn selectors_for<'r>(
        &'r self,
        spec: &'static CommandSpec,
        namespace: Option<Namespace<'r>>,
    ) -> impl Iterator<Item = &'r CompiledSelector> {
        self.selectors.iter().filter(move |selector| {
            let allows_namespace = || match (&selector.databases, &namespace) {
                (Some(databases), Some(namespace)) => databases.has(namespace),
                _ => true,
            };
            selector.commands.has(spec, Args::new(&[])) && allows_namespace()
        })
    }

    /// Returns whether the user may see a key in the reply to `SCAN` or `KEYS`. Any access to the key is enough, which
    /// the empty mask stands for.
    pub(crate) fn may_see(
        &self,
        spec: &'static CommandSpec,
        namespace: Option<Namespace<'_>>,
        key: &[u8],
    ) -> bool {
        self.is_all() || self.selectors_for(spec, namespace).any(|selector| selector.may_access_key(key, 0))
    }

    /// Returns which of the keys that start with `prefix` the user may see in the reply to this command. A listing of
    /// names needs any access to a key, and the feed needs read access. Unless one pattern covers the whole prefix, the
    /// result lists the literal beginnings of the patterns that can match under it.
    pub(crate) fn visibility_under(
        &self,
        spec: &'static CommandSpec,
        namespace: Namespace<'_>,
        prefix: &[u8],
    ) -> KeyVisibility {
        // The empty mask is satisfied by a pattern with any access.
        let access = if matches!(spec.run, Run::Keyspace(_)) { 0 } else { READ };

        let mut starts = Vec::new();
        for selector in self.selectors_for(spec, Some(namespace)) {
            let Some(keys) = &selector.keys else { return KeyVisibility::All };
            for (_, pattern) in keys.iter().filter(|(allowed, _)| allowed & access == access) {
                let start = pattern.start();
                match pattern {
                    Pattern::All | Pattern::Prefix(_) if prefix.starts_with(&start) => {
                        return KeyVisibility::All;
                    }
                    Pattern::Glob(_) if prefix.starts_with(&start) => starts.push(start),
                    _ if start.starts_with(prefix) => starts.push(start),
                    _ => {}
                }
            }
        }

        KeyVisibility::Some(PatternStarts(starts))
    }

    /// Returns whether the command is a `SCAN` that may examine hidden keys.
    pub(crate) fn scans_hidden_keys(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        namespace: Namespace<'_>,
    ) -> bool {
        scanned_prefix(spec, args)
            .is_some_and(|prefix| self.visibility_under(spec, namespace, &prefix) != KeyVisibility::All)
    }

    /// Removes keys that the user may not access from a reply to `SCAN` or `KEYS`, which list all keys.
    pub(crate) fn filter(
        &self,
        spec: &'static CommandSpec,
        namespace: Option<Namespace<'_>>,
        reply: &mut Reply,
    ) {
        let Run::Keyspace(kind @ (Keyspace::Scan | Keyspace::Keys)) = spec.run else { return };
        let Reply::Array(items) = reply else { return };
        if self.is_all() {
            return;
        }

        let keys = match (kind, items.as_mut_slice()) {
            // The reply to `SCAN` is a cursor followed by the keys.
            (Keyspace::Scan, [_, Reply::Array(keys)]) => keys,
            (Keyspace::Scan, _) => return,
            _ => items,
        };
        keys.retain(|key| matches!(key, Reply::Bulk(key) if self.may_see(spec, namespace, key)));
    }
}
