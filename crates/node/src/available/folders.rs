//! Lists the keys of an available namespace as folders, by merging the keys of all nodes. Each folder costs
//! one round of requests to the nodes.

use super::serve::copies;
use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::keys::end_of_prefix;
use kvorum_catalog::{NamespaceId, Result};
use kvorum_execute::consistency::Quorum;
use kvorum_execute::keyspace::{FolderEntry, FolderPage, FolderQuery, behind};
use kvorum_leaderless::{KEYS_MAX, KeyRange, LeaderlessService, MergedRange};
use std::sync::Arc;

/// The number of keys requested from each node when keys are grouped into folders by a delimiter. It is small
/// because all but the first key of a folder are skipped.
const KEYS_BEFORE_A_FOLDER: u16 = 8;

/// The maximum number of deleted and expired keys that one page skips.
const GONE_MAX: u64 = 10_000;

/// Returns one page of a listing that groups keys into folders by a delimiter.
pub(crate) async fn folders(
    node: &Node,
    service: &Arc<LeaderlessService>,
    namespace: NamespaceId,
    query: &FolderQuery,
) -> Result<FolderPage> {
    let copies = copies(node, service, namespace.id(), Quorum::default())?;
    let end = end_of_prefix(&query.prefix).map(Bytes::from);
    // With a delimiter, all but the first key of a folder are skipped, so only a few are requested at a time.
    let keys_per_request = if query.delimiter.is_empty() {
        u16::try_from(query.entries_max).unwrap_or(KEYS_MAX).min(KEYS_MAX)
    } else {
        KEYS_BEFORE_A_FOLDER
    };

    let mut page = FolderPage { next: Some(query.start()), ..FolderPage::default() };
    // Each round reads up to the first folder and sets `page.next` past it, which skips the folder's other keys. At the
    // end of the range, `page.next` stays `None`.
    while let Some(from) = page.next.take() {
        if end.as_ref().is_some_and(|end| from >= *end) {
            break;
        }

        let range = KeyRange {
            namespace: namespace.id(),
            from,
            is_first: true,
            end: end.clone(),
            keys: Some(keys_per_request),
        };
        let merged = MergedRange::begin(&node.inner.host, service, copies, range);
        let must_end_page = add_until_folder(merged, query, &mut page).await?;
        if must_end_page {
            break;
        }
    }
    Ok(page)
}

/// Adds entries up to and including the first folder, and sets the page to continue after it. Returns whether the page
/// must end: it is full, or has reached a deleted or expired key after examining `GONE_MAX` keys.
async fn add_until_folder(
    mut merged: MergedRange,
    query: &FolderQuery,
    page: &mut FolderPage,
) -> Result<bool> {
    loop {
        let piece = merged.next_keys().await?;
        if piece.is_empty() {
            return Ok(false);
        }

        for (key, value) in piece {
            page.looked_at += 1;
            let is_deleted_or_expired = value.is_none();
            if is_deleted_or_expired {
                if page.looked_at >= GONE_MAX {
                    page.next = Some(behind(&key));
                    return Ok(true);
                }
                continue;
            }

            let entry = query.entry(&key, None);
            let end = entry.end();
            let is_folder = matches!(entry, FolderEntry::Folder(_));
            page.entries.push(entry);

            let is_full = page.entries.len() >= query.entries_max as usize;
            if is_full || is_folder {
                page.next = end;
                return Ok(is_full);
            }
        }
    }
}
