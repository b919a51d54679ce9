//! The namespaces in the first map of a new cluster.

use kvorum_catalog::namespace::{BUILT_IN, Mode, numbered};
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_control::NamespaceRow;
use kvorum_execute::namespaces::{Namespace, Table};
use std::collections::BTreeMap;

/// Returns the map rows for the namespaces of the founding node's store. If `database_shards` is set, the
/// numbered databases, which must still be empty, get that number of shards.
pub(crate) fn founding_rows(table: &Table, database_shards: Option<u16>) -> BTreeMap<u16, NamespaceRow> {
    let row = |namespace: &Namespace| NamespaceRow {
        name: namespace.name(),
        settings: namespace.settings(),
        active: namespace.id().number() == Some(0) || namespace.has_trees(),
        dropped: false,
    };
    let mut rows: BTreeMap<u16, NamespaceRow> =
        table.all().map(|namespace| (namespace.id().id(), row(namespace))).collect();

    if let Some(shards) = database_shards {
        // The ids below `BUILT_IN` are reserved.
        let first_free_id = rows.last_key_value().map_or(0, |(last, _)| *last).max(BUILT_IN - 1) + 1;
        let to_recreate = table.databases().all().filter(|database| database.shards() != shards);
        for (id, database) in (first_free_id..).zip(to_recreate) {
            // Move the database to a new id with the new shard count, keeping its other settings.
            let Some(row) = rows.remove(&database.id()) else { continue };
            let settings = NamespaceSettings { shards, ..row.settings };
            rows.insert(id, NamespaceRow { settings, ..row });
        }
    }

    // Nodes that join later have the databases under their original ids, so mark unused ids as dropped.
    for database in numbered() {
        let id = database.id();
        let name = id.to_string();
        let settings = NamespaceSettings::new(Mode::Strong);
        rows.entry(id).or_insert(NamespaceRow { name, settings, active: false, dropped: true });
    }
    rows
}
