//! Commands over all keys of an available namespace. They merge the keys of all nodes, using the connection's
//! `ack` and `from`.

use super::serve::copies;
use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::keys::end_of_prefix;
use kvorum_execute::Request;
use kvorum_execute::consistency::{Consistency, Quorum};
use kvorum_execute::keyspace::{
    KEY_OVERHEAD_BYTES, SCAN_BYTES_MAX, SCAN_COUNT_MAX, VisibleKeys, too_many_keys,
};
use kvorum_leaderless::{
    KEYS_MAX, KeyRange, LeaderlessService, MergedRange, ReplicaRequest, ReplicaResponse, RequestContext,
};
use kvorum_model::{ErrorReply, Keyspace, Reply, ScanOptions, ValueType, literal_prefix, pattern_matches};
use std::sync::Arc;

/// The minimum number of keys requested from each node at a time.
const PAGE_KEYS_MIN: u16 = 64;

/// The maximum number of deleted or expired keys that one `SCAN` call skips.
const GONE_MAX: usize = 10_000;

type Done = Result<Reply, ErrorReply>;

/// The context of one command over the keys of a namespace.
struct Keys<'n> {
    node: &'n Node,
    service: &'n Arc<LeaderlessService>,
    namespace: u16,
    /// The effective quorum: how many replicas must respond (`ack`), and how many store an entry (`from`).
    copies: (u8, u8),
}

/// Executes a read-only command over all keys.
pub(crate) async fn keyspace(
    node: &Node,
    service: &Arc<LeaderlessService>,
    consistency: &Consistency,
    kind: Keyspace,
    request: &Request<'_>,
) -> Reply {
    let namespace = request.namespace.id();
    let quorum = Quorum { ack: consistency.ack, from: consistency.from };
    let keys = match copies(node, service, namespace, quorum) {
        Ok(copies) => Keys { node, service, namespace, copies },
        Err(error) => return error.reply(),
    };

    let done = match kind {
        Keyspace::Scan => keys.scan(request).await,
        Keyspace::Keys => keys.all(request.args.at(1)).await,
        Keyspace::DbSize => keys.count().await,
        Keyspace::RandomKey => keys.random().await,
        Keyspace::FlushDb | Keyspace::FlushAll => {
            Err(ErrorReply::new("ERR an available namespace cannot be flushed: drop and create it"))
        }
    };
    done.unwrap_or_else(Reply::Error)
}

impl Keys<'_> {
    /// Starts a merged read of the keys with `prefix`, beginning at `from` if `is_first` and otherwise after
    /// it. About `page_keys` keys are requested from each node at a time.
    fn read(&self, from: Bytes, is_first: bool, prefix: &[u8], page_keys: u16) -> MergedRange {
        let (from, is_first) =
            if prefix > &from[..] { (Bytes::copy_from_slice(prefix), true) } else { (from, is_first) };

        let end = end_of_prefix(prefix).map(Bytes::from);
        let range = KeyRange { namespace: self.namespace, from, is_first, end, keys: Some(page_keys) };
        MergedRange::begin(&self.node.inner.host, self.service, self.copies, range)
    }

    /// Executes `SCAN` over the merged keys of all nodes. A page ends, with a cursor after its last key, once it has
    /// examined the requested number of live keys, `GONE_MAX` deleted or expired ones, or `SCAN_BYTES_MAX` bytes.
    async fn scan(&self, request: &Request<'_>) -> Done {
        let options = ScanOptions::parse(request.args)?;
        let (from, is_first) = match options.cursor {
            0 => (Bytes::new(), true),
            cursor => (self.service.key_of_cursor(self.namespace, cursor).await?, false),
        };
        // Do not continue from a key that the client's access rules hide.
        if !is_first && !VisibleKeys::of(&self.node.inner.scripts.guards, request)?.contains(&from) {
            return Err(ErrorReply::new("ERR invalid cursor"));
        }

        let count = options.count.min(SCAN_COUNT_MAX) as usize;
        let prefix = options.pattern.map(literal_prefix).unwrap_or_default();
        let page_keys = count.clamp(PAGE_KEYS_MIN.into(), KEYS_MAX.into()) as u16;
        let mut merged = self.read(from, is_first, &prefix, page_keys);

        let mut keys = Vec::new();
        let mut live = 0;
        let mut gone = 0;
        let mut bytes = 0;
        let mut cursor = 0;
        'page: loop {
            let piece = merged.next_keys().await.map_err(|error| error.error_reply())?;
            if piece.is_empty() {
                break;
            }

            for (key, value) in piece {
                bytes += key.len();
                if value.is_some() {
                    live += 1;
                } else {
                    gone += 1;
                }

                let is_full = live >= count || gone >= GONE_MAX || bytes >= SCAN_BYTES_MAX;
                if is_full {
                    cursor = self.service.cursor(self.namespace, &key);
                }
                if value.is_some() && options.wants(&key, ValueType::String) {
                    keys.push(Reply::Bulk(key));
                }
                if is_full {
                    break 'page;
                }
            }
        }

        Ok(Reply::Array(vec![Reply::bulk(cursor.to_string()), Reply::Array(keys)]))
    }

    /// Calls `visit` with every live key of the range until it returns `false`.
    async fn visit_keys(
        &self,
        mut merged: MergedRange,
        mut visit: impl FnMut(Bytes) -> bool,
    ) -> Result<(), ErrorReply> {
        loop {
            let piece = merged.next_keys().await.map_err(|error| error.error_reply())?;
            if piece.is_empty() {
                return Ok(());
            }
            for (key, value) in piece {
                if value.is_some() && !visit(key) {
                    return Ok(());
                }
            }
        }
    }

    /// Executes `KEYS`: returns all live keys that match `pattern`, or an error if they exceed the limit on a reply.
    async fn all(&self, pattern: &[u8]) -> Done {
        let bytes_max = self.node.inner.limits.reply_bytes_max;
        let mut keys = Vec::new();
        let mut bytes = 0;

        let merged = self.read(Bytes::new(), true, &literal_prefix(pattern), KEYS_MAX);
        let take = |key: Bytes| {
            if pattern_matches(pattern, &key) {
                bytes += (key.len() + KEY_OVERHEAD_BYTES) as u64;
                keys.push(Reply::Bulk(key));
            }
            bytes <= bytes_max
        };
        self.visit_keys(merged, take).await?;

        if bytes > bytes_max {
            return Err(too_many_keys(bytes_max).error_reply());
        }
        Ok(Reply::Array(keys))
    }

    /// Executes `DBSIZE`, by reading the keys of all nodes and counting the live ones.
    async fn count(&self) -> Done {
        let mut count = 0;
        let merged = self.read(Bytes::new(), true, b"", KEYS_MAX);
        self.visit_keys(merged, |_| {
            count += 1;
            true
        })
        .await?;
        Ok(Reply::Integer(count))
    }

    /// Picks a random key on a random node, and returns the first live key at or after it, wrapping around.
    async fn random(&self) -> Done {
        let mut rng = fastrand::Rng::with_seed(self.node.inner.cursors.lock().draw());
        let placement = self.service.placement();
        let context = RequestContext::internal(self.namespace, &placement);
        let mut stores: Vec<_> = placement.stores().collect();
        rng.shuffle(&mut stores);

        let mut drawn = Bytes::new();
        for store in stores {
            let answer =
                self.service.ask(&context, store, ReplicaRequest::RandomKey { seed: rng.u64(..) }).await;
            if let Some(ReplicaResponse::Key(Some(key))) = answer {
                drawn = key;
                break;
            }
        }

        // If there is no live key from the drawn one on, the second pass wraps around to the smallest key.
        for from in [drawn, Bytes::new()] {
            let mut found = None;
            let merged = self.read(from, true, b"", PAGE_KEYS_MIN);
            self.visit_keys(merged, |key| {
                found = Some(key);
                false
            })
            .await?;
            if let Some(found) = found {
                return Ok(Reply::Bulk(found));
            }
        }
        Ok(Reply::Nil)
    }
}
