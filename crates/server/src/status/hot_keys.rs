//! `HOTKEYS GET`, and the filtering of the most frequently used keys by a user's permissions.

use crate::acl::{Namespace, Rights};
use kvorum_model::{Reply, find};
use kvorum_node::{HotKeyRow, Node};

/// The default number of keys to report.
pub(crate) const KEYS_DEFAULT: usize = 16;

/// The maximum number of keys to report.
pub(crate) const KEYS_MAX: usize = 128;

/// Returns how many keys to request from the node in order to report `wanted` keys to a user. A restricted
/// user needs more, because the hottest keys may be hidden from them.
pub(crate) fn asked_for(rights: &Rights, wanted: usize) -> usize {
    if rights.is_all() { wanted } else { KEYS_MAX }
}

/// Returns the first `wanted` of `keys` that the user may read, in namespaces that the user may access.
pub(crate) fn seen_by(
    rights: &Rights,
    node: &Node,
    mut keys: Vec<HotKeyRow>,
    wanted: usize,
) -> Vec<HotKeyRow> {
    if !rights.is_all() {
        keys.retain(|row| {
            let spec = find(b"hotkeys|get");
            let id = node.namespace(row.namespace.as_bytes());
            let name = || row.namespace.clone();
            spec.zip(id)
                .is_some_and(|(spec, id)| rights.may_read(spec, Namespace { id, name: &name }, &row.key))
        });
    }
    keys.truncate(wanted);
    keys
}

/// `HOTKEYS GET`: Valkey's fields, then those of Kvorum.
pub(crate) fn get(node: &Node, rights: &Rights) -> Reply {
    let integer = |number: u64| Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX));
    let entry = |row: HotKeyRow| {
        let database = match row.namespace.parse::<i64>() {
            Ok(number) => Reply::Integer(number),
            Err(_) => Reply::bulk(row.namespace),
        };
        Reply::Map(vec![
            (Reply::text("key"), Reply::bulk(row.key)),
            (Reply::text("db"), database),
            (Reply::text("qps"), integer(row.per_second)),
            (Reply::text("reads"), integer(row.reads)),
            (Reply::text("writes"), integer(row.writes)),
            (Reply::text("bytes"), integer(row.bytes)),
            (Reply::text("error"), integer(row.error)),
        ])
    };

    let keys = node.hot_keys(asked_for(rights, KEYS_DEFAULT));
    Reply::Array(seen_by(rights, node, keys, KEYS_DEFAULT).into_iter().map(entry).collect())
}
