//! Commands over all shards of a namespace: `SCAN`, `KEYS`, `DBSIZE`, `FLUSHDB`, `FLUSHALL`.

use super::forward_codec::{CommandOutcome, ForwardReply, Work};
use super::retry::Kind;
use super::router::{Asked, Router};
use crate::cursor::{Cursor, Place};
use crate::keyspace::SCAN_COUNT_MAX;
use crate::session::{Request, Written};
use crate::walk::{KEY_OVERHEAD_BYTES, too_many_keys};
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_catalog::keys::keys_estimate;
use kvorum_catalog::namespace::{Mode, NamespaceId};
use kvorum_catalog::random_key::weighted_start;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_model::{Args, ErrorReply, Keyspace, Reply, ScanOptions, check_flush};

/// The maximum number of shards that one `SCAN` call reads.
const SCAN_SHARDS_MAX: usize = 16;

type Outcome = Result<Reply, ErrorReply>;

impl Router<'_> {
    pub(super) async fn keyspace(
        &self,
        kind: Keyspace,
        request: &Request<'_>,
        written: &mut Written,
    ) -> Reply {
        let (namespace, args) = (request.namespace, request.args);
        let done = match kind {
            Keyspace::Scan => self.scan(namespace, args).await,
            Keyspace::Keys => self.keys(namespace, args.at(1)).await,
            Keyspace::DbSize => self.count(namespace).await,
            Keyspace::RandomKey => self.random_key(namespace).await,
            Keyspace::FlushDb => match check_flush(args) {
                Ok(()) => self.clear(&[namespace], written).await,
                Err(error) => Err(error),
            },
            Keyspace::FlushAll => match check_flush(args) {
                Ok(()) => {
                    let databases: Vec<_> = self.node.inner.namespaces.databases().all().collect();
                    self.clear(&databases, written).await
                }
                Err(error) => Err(error),
            },
        };
        done.unwrap_or_else(Reply::Error)
    }

    /// Sends a request to all shards of the namespaces, and returns the results in shard order.
    pub(super) async fn ask_all(
        &self,
        namespaces: &[NamespaceId],
        kind: Kind,
        work: &Work<Bytes>,
    ) -> Vec<(ShardId, Asked)> {
        let all = namespaces
            .iter()
            .flat_map(|namespace| ShardId::all_of(*namespace).map(|shard| (*namespace, shard)));
        let (namespaces, shards): (Vec<NamespaceId>, Vec<ShardId>) =
            all.filter(|(_, shard)| self.is_wanted(*shard)).unzip();
        let asks = namespaces.iter().zip(&shards).map(|(namespace, shard)| {
            Box::pin(self.ask(*shard, *namespace, kind, work, None)) as Boxed<'_, Asked>
        });
        let answers = join(asks.collect()).await;
        shards.into_iter().zip(answers).collect()
    }

    /// Whether a command over all keys looks at this shard.
    fn is_wanted(&self, shard: ShardId) -> bool {
        let map = self.cluster.control.map();
        let leader = map.shards.get(&shard).and_then(|row| row.manager());
        !self.own_shards || leader.is_some_and(|(_, leader)| leader == self.cluster.me)
    }

    async fn count(&self, namespace: NamespaceId) -> Outcome {
        let mut sum = 0;
        for (shard, asked) in self.ask_all(&[namespace], Kind::Read, &Work::Count).await {
            match self.read(shard, asked)? {
                ForwardReply::Count(count) => sum += count,
                answer => return Err(strange(&answer)),
            }
        }
        Ok(Reply::Integer(i64::try_from(sum).unwrap_or(i64::MAX)))
    }

    async fn keys(&self, namespace: NamespaceId, pattern: &[u8]) -> Outcome {
        let work = Work::Keys(Bytes::copy_from_slice(pattern));
        let (mut all, mut bytes, bytes_max) = (Vec::new(), 0, self.node.inner.limits.reply_bytes_max);
        // Query the shards sequentially, so that an oversized list fails before all of it has arrived.
        for shard in ShardId::all_of(namespace).filter(|shard| self.is_wanted(*shard)) {
            let asked = self.ask(shard, namespace, Kind::Read, &work, None).await;
            let keys = match self.read(shard, asked)? {
                ForwardReply::Page { keys, .. } => keys,
                answer => return Err(strange(&answer)),
            };
            bytes += keys.iter().map(|key| (key.len() + KEY_OVERHEAD_BYTES) as u64).sum::<u64>();
            if bytes > bytes_max {
                return Err(too_many_keys(bytes_max).error_reply());
            }
            all.extend(keys.into_iter().map(Reply::Bulk));
        }
        Ok(Reply::Array(all))
    }

    /// Picks a random shard, weighted by estimated size, and tries it and the following ones until one has a
    /// key.
    async fn random_key(&self, namespace: NamespaceId) -> Outcome {
        let shards: Vec<ShardId> =
            ShardId::all_of(namespace).filter(|shard| self.is_wanted(*shard)).collect();
        let inner = &*self.node.inner;
        let known: Vec<Option<u64>> =
            shards.iter().map(|shard| inner.tree(*shard).map(keys_estimate)).collect();
        // Slots are spread evenly, so assume the mean size for shards that are stored elsewhere.
        let (sum, count) =
            known.iter().flatten().fold((0, 0), |(sum, count), known| (sum + known, count + 1));
        let weights: Vec<u64> = known.iter().map(|known| known.unwrap_or(1 + sum / count.max(1))).collect();
        let start = weighted_start(&weights, &mut fastrand::Rng::with_seed(inner.cursors.lock().draw()));
        let (before, from) = shards.split_at(start);
        for shard in from.iter().chain(before) {
            let asked = self.ask(*shard, namespace, Kind::Read, &Work::RandomKey, None).await;
            match self.read(*shard, asked)? {
                ForwardReply::Page { keys, .. } => {
                    if let Some(key) = keys.into_iter().next() {
                        return Ok(Reply::Bulk(key));
                    }
                }
                answer => return Err(strange(&answer)),
            }
        }
        Ok(Reply::Nil)
    }

    pub(super) fn read(&self, shard: ShardId, asked: Asked) -> Result<ForwardReply, ErrorReply> {
        match asked {
            Asked::ForwardReply(answer) => Ok(answer),
            Asked::Refused(error) => Err(error),
            Asked::Unknown => Err(self.refusal(shard)),
        }
    }

    /// Clears namespaces with one item per shard. Unused namespaces have nothing to clear.
    async fn clear(&self, namespaces: &[NamespaceId], written: &mut Written) -> Outcome {
        let map = self.cluster.control.map();
        if let Some(available) = namespaces.iter().find(|namespace| namespace.mode() == Mode::Available) {
            let name = map.namespaces.get(&available.id()).map_or_else(String::new, |row| row.name.clone());
            let remedy = if available.is_built_in() { "" } else { ": drop and create it" };
            let text = format!("ERR {name} is an available namespace, which can't be flushed{remedy}");
            return Err(ErrorReply::new(text));
        }
        let is_used = |namespace: &&NamespaceId| {
            namespaces.len() == 1 || map.namespaces.get(&namespace.id()).is_some_and(|row| row.active)
        };
        let used: Vec<NamespaceId> = namespaces.iter().filter(is_used).copied().collect();
        let (mut cleared, mut unknown, mut refused) = (0, Vec::new(), None);
        for (shard, asked) in self.ask_all(&used, Kind::Write, &Work::Clear).await {
            match asked {
                Asked::ForwardReply(ForwardReply::CommandOutcome { all, last })
                    if matches!(all.as_slice(), [CommandOutcome::Reply(Reply::Ok)]) =>
                {
                    written.note(shard, last);
                    cleared += 1;
                }
                Asked::Refused(error) => {
                    refused = Some(error);
                    unknown.push(shard);
                }
                Asked::ForwardReply(_) | Asked::Unknown => {
                    cleared += 1;
                    unknown.push(shard);
                }
            }
        }
        match refused {
            _ if unknown.is_empty() => Ok(Reply::Ok),
            Some(error) if cleared == 0 => Err(error),
            _ => {
                let names: Vec<String> =
                    unknown.iter().map(|shard| format!("{}/{}", shard.namespace, shard.index)).collect();
                let text = format!(
                    "UNKNOWN whether all is cleared: it is not known of the shards {} (namespace/place)",
                    names.join(" ")
                );
                Err(ErrorReply::new(text))
            }
        }
    }

    /// `SCAN`: page by page through the shards.
    async fn scan(&self, namespace: NamespaceId, args: Args<'_>) -> Outcome {
        let options = ScanOptions::parse(args)?;
        let mut index = self.index(namespace, Cursor::of(options.cursor)?).await?;
        let count = options.count.min(SCAN_COUNT_MAX);
        let mut keys: Vec<Reply> = Vec::new();
        for _ in 0..SCAN_SHARDS_MAX {
            if index.shard >= namespace.shards() || keys.len() as u64 >= count {
                break;
            }
            let shard = ShardId { namespace: namespace.id(), index: index.shard };
            if !self.is_wanted(shard) {
                (index.shard, index.after) = (index.shard + 1, None);
                continue;
            }
            let owned = |bytes: Option<&[u8]>| bytes.map(Bytes::copy_from_slice);
            let work = Work::Page {
                after: index.after.take(),
                looked_at_max: count as u32,
                pattern: owned(options.pattern),
                type_name: owned(options.type_name),
            };
            let asked = self.ask(shard, namespace, Kind::Read, &work, None).await;
            match self.read(shard, asked)? {
                ForwardReply::Page { next, keys: page } => {
                    keys.extend(page.into_iter().map(Reply::Bulk));
                    index.after = next;
                    index.shard += u16::from(index.after.is_none());
                }
                answer => return Err(strange(&answer)),
            }
            if index.after.is_some() {
                break;
            }
        }
        let is_over = index.shard >= namespace.shards();
        let cursor = if is_over { 0 } else { self.node.inner.cursors.lock().give(namespace.id(), &index) };
        Ok(Reply::Array(vec![Reply::bulk(cursor.to_string()), Reply::Array(keys)]))
    }

    /// Resolves a cursor to a scan position. If another node issued the cursor, the shard's leader remembers
    /// it or searches for it.
    async fn index(&self, namespace: NamespaceId, cursor: Cursor) -> Result<Place, ErrorReply> {
        let shard = ShardId { namespace: namespace.id(), index: cursor.shard };
        let known = self.node.inner.cursors.lock().key(shard, cursor);
        if known.is_some() || cursor.is_at_start() || cursor.shard >= namespace.shards() {
            return Ok(Place { shard: cursor.shard, after: known });
        }
        let asked = self.ask(shard, namespace, Kind::Read, &Work::Behind(cursor.number()), None).await;
        match self.read(shard, asked)? {
            ForwardReply::Page { next, .. } => Ok(Place { shard: cursor.shard, after: next }),
            answer => Err(strange(&answer)),
        }
    }
}

pub(super) fn strange(answer: &ForwardReply) -> ErrorReply {
    tracing::warn!(?answer, "an answer to another question");
    ErrorReply::new("ERR the nodes of this cluster do not agree on what was asked")
}
