//! `maxmemory` and `maxmemory-policy`: Redis' names for the `max-size` and the `eviction` of the selected
//! namespace.

use super::configuration::set_bytes;
use crate::shared::Shared;
use kvorum_node::{
    Error, Eviction, MAX_SIZE_MIN_BYTES, NamespaceChange, NamespaceId, NamespaceSettings, database_number,
};

pub(super) const LIMIT: &str = "maxmemory";
pub(super) const POLICY: &str = "maxmemory-policy";

/// The names of the settings.
pub(crate) const NAMES: [&str; 2] = [LIMIT, POLICY];

/// Returns the setting with this name, ignoring case.
pub(crate) fn find(name: &[u8]) -> Option<&'static str> {
    NAMES.into_iter().find(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// Fails if the numbered database `name` is a cache, and `changes` give it another limit or protect it from eviction. The
/// next start would give it the settings of the configuration again, and evict its keys.
pub(crate) fn check_lasting(shared: &Shared, name: &str, changes: &[NamespaceChange]) -> Result<(), Error> {
    if !shared.settings().limits_all_databases || database_number(name).is_none() {
        return Ok(());
    }

    let (bytes_max, policy) = of(shared, shared.node.namespace(name.as_bytes()).unwrap_or(NamespaceId::ZERO));
    let would_be_undone = |change: &NamespaceChange| match *change {
        NamespaceChange::BytesMax(bytes) => bytes.unwrap_or(0) != bytes_max,
        NamespaceChange::Eviction(new) => new != policy && new != Eviction::AllKeysLru,
        _ => false,
    };
    let is_cache = bytes_max > 0 && !policy.is_off();
    if is_cache && changes.iter().any(would_be_undone) {
        return Err(Error::Invalid(format!(
            "each start gives database {name} the configured {LIMIT} and its policy: use CONFIG SET, or a named namespace"
        )));
    }
    Ok(())
}

/// Returns the limit of a namespace in bytes, or 0 if it has none, and its policy.
pub(crate) fn of(shared: &Shared, namespace: NamespaceId) -> (u64, Eviction) {
    let settings = settings(shared, namespace);
    settings.map_or((0, Eviction::Off), |settings| (settings.bytes_max.unwrap_or(0), settings.eviction))
}

/// Returns the names and values for `CONFIG GET`.
pub(crate) fn pairs(shared: &Shared, namespace: NamespaceId) -> [(&'static str, String); 2] {
    let (limit, policy) = of(shared, namespace);
    [(LIMIT, limit.to_string()), (POLICY, policy.name().to_owned())]
}

/// Returns the change that `CONFIG SET name value` asks for, or why it is invalid. A value that all `namespaces`
/// have is no change, so that tools can write back what they have read.
pub(crate) fn change(
    shared: &Shared,
    namespaces: &[NamespaceId],
    name: &str,
    value: &[u8],
) -> Result<Option<NamespaceChange>, String> {
    let text = std::str::from_utf8(value).map_err(|_| "argument is not valid UTF-8")?;
    let change = if name == LIMIT {
        NamespaceChange::BytesMax(parse_limit(text)?)
    } else {
        NamespaceChange::Eviction(parse_policy(text)?)
    };

    let mut has_effect = false;
    for namespace in namespaces {
        let current = settings(shared, *namespace).ok_or("the selected namespace was dropped")?;
        let changed = current.with(std::slice::from_ref(&change)).map_err(|error| error.to_string())?;
        has_effect |= changed != current;
    }
    Ok(has_effect.then_some(change))
}

fn settings(shared: &Shared, namespace: NamespaceId) -> Option<NamespaceSettings> {
    shared.node.namespaces().by_id(shared.node.current(namespace)).map(|info| info.settings)
}

/// Parses a value of `maxmemory`. Returns `None` for 0, which means no limit.
pub(super) fn parse_limit(text: &str) -> Result<Option<u64>, String> {
    let mut bytes = 0;
    set_bytes(&mut bytes, text, 0)?;
    match bytes {
        0 => Ok(None),
        MAX_SIZE_MIN_BYTES.. => Ok(Some(bytes)),
        _ => Err(format!("argument must be 0 or at least {MAX_SIZE_MIN_BYTES}")),
    }
}

pub(super) fn parse_policy(text: &str) -> Result<Eviction, String> {
    Eviction::from_name(text).ok_or_else(|| format!("argument must be {}", Eviction::NAMES))
}
