//! Streams the data of a node into a file in the format of Redis.

use kvorum_node::{DataSnapshot, NamespaceInfo};
use kvorum_transfer::RdbWriter;
use std::fs::File;
use std::ops::ControlFlow;

/// The number of keys between two calls of the caller's check.
const CHECK_EVERY_KEYS: u64 = 256;

/// Writes all of `data` to the empty `file`, or fails. An error of `check`, which is called now and then, ends the work.
pub(super) fn write(
    data: &DataSnapshot,
    file: &File,
    for_valkey: bool,
    check: &dyn Fn() -> Result<(), String>,
) -> Result<(), String> {
    let databases = databases(data)?;
    let failed = |error: kvorum_transfer::Error| error.to_string();
    let mut writer = RdbWriter::new(file, for_valkey).map_err(failed)?;

    for code in &data.libraries {
        writer.write_library(code).map_err(failed)?;
    }

    for (number, namespace) in &databases {
        for (name, definition) in namespace.settings.indexes.iter() {
            writer.write_index(*number, name, definition.words()).map_err(failed)?;
        }
    }

    let mut keys = 0u64;
    for (number, namespace) in databases {
        let values = data.values(namespace.id);
        let mut write_key = |key: &[u8]| {
            keys += 1;
            if keys.is_multiple_of(CHECK_EVERY_KEYS) {
                check()?;
            }
            writer
                .write_key(number, key, |each| values.read(key, each).map_err(|error| error.to_string()))
                .map_err(failed)
        };

        let failure =
            values.for_each_key(|key| write_key(key).map_or_else(ControlFlow::Break, ControlFlow::Continue));
        if let Some(why) = failure.map_err(|error| error.to_string())? {
            return Err(why);
        }
    }
    writer.finish().map_err(failed)
}

/// Returns the numbered databases. Fails if another namespace has keys or indexes, because the format has no place for them.
fn databases(data: &DataSnapshot) -> Result<Vec<(u16, &NamespaceInfo)>, String> {
    let mut databases = Vec::new();
    for namespace in &data.namespaces {
        if let Ok(number) = namespace.name.parse() {
            databases.push((number, namespace));
            continue;
        }

        let first_key = data.values(namespace.id).for_each_key(|_| ControlFlow::Break(()));
        if first_key.map_err(|error| error.to_string())?.is_some() || !namespace.settings.indexes.is_empty() {
            return Err(format!(
                "the format of Redis has only numbered databases, but namespace {} contains keys or indexes. Make backups with `kvorum \
                 backup`, and set `save \"\"` and `appendonly no`",
                namespace.name
            ));
        }
    }
    Ok(databases)
}
