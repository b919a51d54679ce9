//! `GET /v1/ns/{namespace}/keys` with `delimiter` or `details`: a sorted listing across all shards, in which
//! keys with a common prefix are grouped into folders.

use crate::acl::KeyVisibility;
use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::consistency::consistency;
use crate::http::execute::{Job, error_response, refusal, run};
use crate::http::other_nodes::number_within;
use crate::http::permit::Caller;
use crate::http::query::Query;
use crate::http::text::{text, value_of};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hyper::{Response, StatusCode};
use kvorum_model::Reply;
use kvorum_node::{FolderEntry, FolderPage, FolderQuery, KeyMetadata, Mode, NamespaceId, end_of_prefix};
use serde_json::{Map, Value, json};

/// The default and maximum number of entries (keys and common prefixes) in one page of a listing.
const LISTED: u64 = 100;
const LISTED_MAX: u64 = 1000;

/// The number of keys that are read at once under a prefix to find one that the user may see, when the permissions
/// alone do not decide it.
const TRIED_KEYS: u32 = 1000;

/// Returns whether a request asks for the sorted listing of keys, with `delimiter` or `details`.
pub(crate) fn is_wanted(query: &Query) -> bool {
    query.get("delimiter").is_some() || query.get("details").is_some()
}

/// Returns a page of the sorted listing of the keys that the user may see. With `delimiter`, keys with a common prefix
/// are grouped into `prefixes`; `details` adds the type, size, time to live and version of each key.
pub(crate) async fn list(
    caller: &Caller<'_>,
    namespace: NamespaceId,
    query: &Query,
) -> Result<Response<Body>, ShortResponse> {
    let bad = |text: &str| ShortResponse::text(StatusCode::BAD_REQUEST, text);
    if query.get("at").is_some() {
        return Err(bad("at cannot be combined with delimiter or details"));
    }

    let with_details = match query.get("details") {
        None | Some(b"false") => false,
        Some(b"true") => true,
        Some(_) => return Err(bad("details must be true or false")),
    };
    let from = URL_SAFE_NO_PAD.decode(query.get("cursor").unwrap_or_default());
    let owned = |name: &str| Bytes::copy_from_slice(query.get(name).unwrap_or_default());
    let wanted = FolderQuery {
        prefix: owned("prefix"),
        delimiter: owned("delimiter"),
        from: from.map_err(|_| bad("cursor must be the next field of an earlier page"))?.into(),
        entries_max: number_within(query, "limit", 1, LISTED_MAX, LISTED)? as u32,
    };

    let job = Job::in_order(namespace, consistency(query)?);
    let (entries, next) = visible_page(caller, namespace, wanted).await?;

    let mut prefixes = Vec::new();
    let mut keys = Vec::new();
    for entry in entries {
        match entry {
            FolderEntry::Folder(name) => prefixes.push(value_of(&name)),
            FolderEntry::Key(key, facts) => keys.push((key, facts)),
        }
    }
    let keys = if with_details {
        detailed(caller, job, &keys).await?
    } else {
        keys.iter().map(|(key, _)| json!({ "key": value_of(key) })).collect()
    };

    let next = next.map(|next| URL_SAFE_NO_PAD.encode(next));
    let response_body = json!({ "prefixes": prefixes, "keys": keys, "next": next });
    Ok(ShortResponse::json(StatusCode::OK, &response_body).into_response())
}

async fn read(
    caller: &Caller<'_>,
    namespace: NamespaceId,
    query: &FolderQuery,
) -> Result<FolderPage, ShortResponse> {
    caller.shared.node.folders(namespace, query).await.map_err(|error| error_response(&Reply::Error(error)))
}

/// Returns the entries of a page that the user may see, and the position at which the next page begins. That position
/// is the name of a key, and must not reveal a hidden one. For a user who may not see all keys, the page is therefore
/// filled up from further reads, and the position is the one directly after its last entry.
async fn visible_page(
    caller: &Caller<'_>,
    namespace: NamespaceId,
    wanted: FolderQuery,
) -> Result<(Vec<FolderEntry>, Option<Bytes>), ShortResponse> {
    let KeyVisibility::Some(starts) = caller.visibility_under(namespace, &wanted.prefix) else {
        let page = read(caller, namespace, &wanted).await?;
        return Ok((page.entries, page.next));
    };

    // The ranges are sorted prefixes that cover all visible keys. Each read skips ahead to the first one that the
    // position has not passed yet.
    let ranges = starts.ranges(&wanted.prefix);
    let mut entries = Vec::new();
    let mut query = FolderQuery { entries_max: wanted.entries_max.max(LISTED as u32), ..wanted.clone() };
    while let Some(range) = ranges.iter().find(|range| query.from <= **range || query.from.starts_with(range))
    {
        query.from = query.from.max(range.clone());
        let page = read(caller, namespace, &query).await?;

        for entry in page.entries {
            // The first possible key after a key is the same one with a zero byte appended.
            let (is_visible, after_entry) = match &entry {
                FolderEntry::Key(key, _) => (caller.sees(namespace, key), Some([key, &[0][..]].concat())),
                FolderEntry::Folder(name) => {
                    (has_visible_key(caller, namespace, name, &wanted.from).await?, end_of_prefix(name))
                }
            };
            if is_visible {
                entries.push(entry);
            }
            if entries.len() >= wanted.entries_max as usize {
                return Ok((entries, after_entry.map(Bytes::from)));
            }
        }

        let Some(next) = page.next else { break };
        query.from = next;
    }
    Ok((entries, None))
}

/// Returns whether the user may see a key of a folder that is not before `from`. A cursor within the folder must not
/// reveal whether hidden keys follow it.
async fn has_visible_key(
    caller: &Caller<'_>,
    namespace: NamespaceId,
    folder: &[u8],
    from: &Bytes,
) -> Result<bool, ShortResponse> {
    let KeyVisibility::Some(starts) = caller.visibility_under(namespace, folder) else { return Ok(true) };

    // Only keys with these prefixes can be visible, but not all of them need be, so they are read page by page.
    for prefix in starts.ranges(folder) {
        let mut next = Some(from.clone());
        while let Some(from) = next {
            let query = FolderQuery {
                prefix: prefix.clone(),
                from,
                entries_max: TRIED_KEYS,
                ..FolderQuery::default()
            };
            let page = read(caller, namespace, &query).await?;
            if page.entries.iter().any(|entry| caller.sees(namespace, entry.name())) {
                return Ok(true);
            }
            next = page.next;
        }
    }
    Ok(false)
}

/// The size of the values after which a listing with details stops reading, and frees them.
const DETAILS_STEP_BYTES: u64 = 1 << 20;

/// Returns the keys with their type, size, time to live and version. Details that the listing lacks are
/// fetched with commands. Fails if one of them does, because its key would otherwise appear to be deleted.
async fn detailed(
    caller: &Caller<'_>,
    job: Job<'_>,
    keys: &[(Bytes, Option<KeyMetadata>)],
) -> Result<Vec<Value>, ShortResponse> {
    // A strong namespace lists all details except the size. A leaderless one needs two commands for each key.
    let is_leaderless = job.namespace.mode() == Mode::Available;
    let words: Vec<Vec<&[u8]>> = keys
        .iter()
        .flat_map(|(key, _)| {
            if is_leaderless {
                vec![vec![&b"GETV"[..], key], vec![&b"PTTL"[..], key]]
            } else {
                vec![vec![&b"MEMORY"[..], b"USAGE", key]]
            }
        })
        .collect();
    let commands: Vec<&[&[u8]]> = words.iter().map(Vec::as_slice).collect();

    let now_ms = caller.shared.node.now_ms();
    let replies_per_key = if is_leaderless { 2 } else { 1 };
    let row = |((key, facts), replies): (&(Bytes, Option<KeyMetadata>), &[Reply])| {
        let mut row = Map::new();
        row.insert("key".into(), value_of(key));
        let details = match facts {
            Some(facts) if !is_leaderless => of_facts(facts, now_ms, replies),
            _ => of_replies(key, replies),
        };
        row.extend(details.as_object().cloned().unwrap_or_default());
        Value::Object(row)
    };

    // `GETV` returns the whole value, so each run stops at a size limit, and its replies become rows and are freed. If
    // it stops between the replies for one key, the first of them stays in `replies`.
    let job = Job { replies_bytes_max: Some(DETAILS_STEP_BYTES), ..job };
    let mut rows = Vec::with_capacity(keys.len());
    let mut replies = Vec::new();
    while rows.len() < keys.len() {
        let answered = rows.len() * replies_per_key + replies.len();
        let unanswered = commands.get(answered..).unwrap_or_default();
        let step = run(caller.shared, job, unanswered).await?;
        replies.extend(step.ok_or_else(|| error_response(&Reply::Nil))?);
        if let Some(error) = replies.iter().find_map(Reply::error) {
            return Err(refusal(error.clone()));
        }

        let complete = replies.len() / replies_per_key;
        rows.extend(keys.iter().skip(rows.len()).zip(replies.chunks_exact(replies_per_key)).map(row));
        replies.drain(..complete * replies_per_key);
    }
    Ok(rows)
}

/// Builds the listing entry of a key from its metadata and the reply to `MEMORY USAGE`.
fn of_facts(facts: &KeyMetadata, now_ms: u64, replies: &[Reply]) -> Value {
    let bytes = match replies {
        [Reply::Integer(bytes)] => Some(*bytes),
        // There is no size, because the key was deleted after it was listed.
        _ => None,
    };
    json!({
        "type": facts.value_type.name(),
        "bytes": bytes,
        "ttl_ms": facts.expires_at.map(|expires_at| expires_at.saturating_sub(now_ms)),
        "version": facts.version.to_string(),
    })
}

/// Builds the listing entry (type, size, time to live and version) of a key in a leaderless namespace, where
/// every value is a string. `replies` are those of `GETV` and `PTTL`. A key that no longer exists gets version 0.
fn of_replies(key: &[u8], replies: &[Reply]) -> Value {
    let (value, version) = match replies.first() {
        Some(Reply::Array(parts)) => match parts.as_slice() {
            [Reply::Bulk(value), Reply::Bulk(version), ..] => (Some(value), text(version)),
            _ => (None, "0".to_owned()),
        },
        _ => (None, "0".to_owned()),
    };
    let ttl_ms = match replies.get(1) {
        Some(Reply::Integer(ms)) if *ms >= 0 => Some(*ms),
        _ => None,
    };
    json!({ "type": "string", "bytes": value.map(|value| value.len() + key.len()), "ttl_ms": ttl_ms, "version": version })
}
