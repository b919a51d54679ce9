//! Copies the definitions of the source's search indexes, which are not replayed.

use super::migration::Migration;
use super::options::MigrateOptions;
use super::primary::Attempt;
use crate::error::Result;
use crate::remote::client::Client;
use crate::remote::connection::refusable;
use crate::remote::indexes::copy_indexes;

/// The number of databases that are searched for indexes.
const DATABASES_MAX: u32 = 1024;

/// Copies the definitions of the search indexes to the migration's namespaces. Those that the target refuses are recorded
/// as unsupported, and so is a source that does not list them.
pub(super) fn copy_search_indexes(migration: &mut Migration<'_>) -> Attempt<()> {
    let Migration { target, primaries, findings, .. } = migration;
    let options = target.options;

    for database in primaries[0].ask(|source| databases_with_indexes(source, options))? {
        // A database without keys has not been claimed yet.
        let namespace = options.namespace_of(&database);
        target.claim(namespace)?;

        let client = &mut target.loader.client;
        let refused = primaries[0].ask(|source| copy_indexes(source, &database, client, namespace))?;
        let unlisted = |why| {
            vec![format!(
                "search indexes of database {database}, for which the source must allow FT._LIST: {why}"
            )]
        };
        for text in refused.unwrap_or_else(unlisted) {
            findings.note_unsupported(text);
        }
    }
    Ok(())
}

/// Returns the selected databases that have search indexes, or that refuse to list them.
fn databases_with_indexes(source: &mut Client, options: &MigrateOptions) -> Result<Vec<String>> {
    // Redis has indexes only in database 0, but lists them in the others too.
    let server = source.info("server")?;
    let is_redis = server.get("kvorum_version").is_empty() && server.get("valkey_version").is_empty();
    let candidates = match &options.from {
        Some(from) => vec![from.clone()],
        None => (0..DATABASES_MAX).map(|number| number.to_string()).collect(),
    };

    source.retry("0", |connection| {
        let mut found = Vec::new();
        for database in candidates.iter().filter(|database| !is_redis || *database == "0") {
            // A refusal is taken for the end of the databases.
            if connection.try_select(database)?.is_err() {
                break;
            }
            match refusable(connection.call(&[b"FT._LIST"]))? {
                Err(why) if why.to_lowercase().contains("unknown") => break,
                Ok(names) if names.items().is_empty() => {}
                _ => found.push(database.clone()),
            }
        }
        Ok(found)
    })
}
