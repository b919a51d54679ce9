//! Saves the present state of the keys that a rewind to a cursor would change.

use super::BATCH_KEYS;
use super::feed::Feed;
use super::past::record_of;
use crate::data::recent::RecentKeys;
use crate::error::{Context, Result, fail};
use crate::export_marks;
use crate::format::jsonl_export;
use crate::moment::When;
use crate::remote::client::Client;
use crate::remote::connection::Endpoint;
use crate::remote::fetch::Fetcher;
use crate::remote::history::resolve;
use crate::state::{open_at, rename_durably, with_suffix};
use std::io::{BufWriter, Write};
use std::path::Path;

/// Writes the present state of the keys that have changed after `cursor` to a new JSON Lines file. Returns the number of
/// those that exist, and that of the deletions and flushes.
pub fn export_changes(server: &Endpoint, namespace: &str, cursor: &str, path: &Path) -> Result<(u64, u64)> {
    if path.symlink_metadata().is_ok() {
        fail!("{} exists", path.display());
    }

    let mut client = Client::connect(server)?;
    let mut fetcher = Fetcher::connect(server)?;
    // This only checks that the cursor is still in the history.
    resolve(&mut client, namespace, &When::Cursor(cursor.to_owned()))
        .context("the changes are unknown; save all keys with kvorum export")?;
    let now = resolve(&mut client, namespace, &When::Now)?;
    fetcher.client.read_as_of(namespace, &now);

    let partial = with_suffix(path, ".partial");
    let mut feed = Feed::new(client, namespace, b"", &now);
    let mut to = BufWriter::new(open_at(&partial, 0)?);
    to.write_all(export_marks::FIRST_LINE)?;

    let mut next = Some(cursor.to_owned());
    let mut seen = RecentKeys::default();
    let mut written = 0;
    let mut deleted = 0;
    while let Some(cursor) = &next {
        let changed = feed.changed_keys(cursor)?;
        if changed.has_flush {
            deleted += 1;
            jsonl_export::write_deletion(namespace, None, &mut to)?;
        }

        let keys: Vec<_> =
            changed.keys.iter().map(Vec::as_slice).filter(|key| seen.insert(namespace, key)).collect();
        for keys in keys.chunks(BATCH_KEYS) {
            fetcher.fetch(&namespace.into(), keys, &mut |index, item| match record_of(item)? {
                Some(record) => {
                    jsonl_export::write_record(&record, &mut to)?;
                    written += 1;
                    Ok(())
                }
                None => {
                    jsonl_export::write_deletion(namespace, Some(keys[index]), &mut to)?;
                    deleted += 1;
                    Ok(())
                }
            })?;
        }
        next = changed.next;
    }

    to.write_all(export_marks::LAST_LINE)?;
    to.flush().and_then(|()| to.get_ref().sync_all())?;
    rename_durably(&partial, path).map(|()| (written, deleted))
}
