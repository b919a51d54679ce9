//! Remembers which scripts have recently used undeclared keys, so that their next calls skip the attempts that would fail.

use crate::runtime::now;
use kvorum_execute::Request;
use kvorum_sync::Moment;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// How long a need is remembered, and the maximum number of remembered needs.
const REMEMBERED_MICROS: u64 = 1_000_000;
const REMEMBERED_MAX: usize = 1_024;

/// What a script has needed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// Keys outside the group of its declared ones.
    OtherGroups,
    /// Locks on all keys.
    AllKeys,
}

/// When each script last had each need.
#[derive(Default)]
pub(crate) struct UndeclaredKeys(Mutex<BTreeMap<(u64, Need), Moment>>);

impl UndeclaredKeys {
    /// Remembers for `REMEMBERED_MICROS` that the script of `request` has had this need. If the table is full, an
    /// arbitrary entry is forgotten.
    pub(crate) fn note(&self, request: &Request<'_>, need: Need) {
        let mut needs = self.0.lock();
        let now = now();

        needs.retain(|_, noted_at| now.micros_since(*noted_at) < REMEMBERED_MICROS);
        if needs.len() >= REMEMBERED_MAX {
            needs.pop_first();
        }

        needs.insert((script_hash(request), need), now);
    }

    /// Returns whether the script of a request has recently had this need, or a greater one.
    pub(crate) fn expects(&self, request: &Request<'_>, need: Need) -> bool {
        if !may_use_undeclared(request) || self.0.lock().is_empty() {
            return false;
        }

        let hash = script_hash(request);
        let is_recent = |(_, noted_at): (_, &Moment)| now().micros_since(*noted_at) < REMEMBERED_MICROS;
        self.0.lock().range((hash, need)..=(hash, Need::AllKeys)).any(is_recent)
    }
}

/// Returns whether a request is a script, or a `SORT` with patterns.
pub(super) fn may_use_undeclared(request: &Request<'_>) -> bool {
    request.spec.runs_scripts() || request.spec.makes_keys(request.args)
}

/// Identifies a script by the arguments before its number of keys. Works alike for `SORT` with patterns.
fn script_hash(Request { namespace, args, .. }: &Request<'_>) -> u64 {
    let name = args.from(1).iter().take_while(|word| kvorum_model::parse_u64(word).is_none());
    name.fold(namespace.id().into(), |seed, word| xxh3_64_with_seed(word, seed))
}
