//! Deletes the documents of an index, and ends the indexes and the held expiry of a flushed namespace.

use crate::execute::caller::{Execution, lost_invalidations};
use crate::execute::imports::check_not_imported;
use crate::execute::permitted_scan::pattern_of_prefix;
use crate::session::Session;
use bytes::Bytes;
use kvorum_model::{Args, CommandSpec, ErrorReply, Keyspace, Reply, Run, resolve};
use kvorum_node::{Error, HistoryPoint, IndexDefinition, NamespaceId, Request};
use kvorum_search::{Schema, Search};

/// The number of keys that are examined and deleted at once.
const PAGE_KEYS: &[u8] = b"500";

impl Session {
    /// Deletes the keys that are documents of an index, for `FT.DROPINDEX … DD`. It scans each prefix of the index page
    /// by page, so the deletion is not atomic.
    pub(super) async fn delete_documents(
        &mut self,
        definition: &IndexDefinition,
        schema: &Schema,
    ) -> Result<(), ErrorReply> {
        if !self.is_import_source {
            check_not_imported(&self.shared.node, self.namespace)?;
        }

        for prefix in schema.disjoint_prefixes() {
            let pattern = pattern_of_prefix(prefix);
            let mut cursor = Bytes::from_static(b"0");
            loop {
                let scan: [&[u8]; 6] = [b"SCAN", &cursor, b"MATCH", &pattern, b"COUNT", PAGE_KEYS];
                let Reply::Array(page) = self.run_alone(&scan, kvorum_node::Session::new()).await? else {
                    break;
                };
                let [Reply::Bulk(next), Reply::Array(keys)] = &page[..] else { break };

                let keys = keys
                    .iter()
                    .filter_map(|key| if let Reply::Bulk(key) = key { Some(&key[..]) } else { None });
                self.delete_documents_among(&Vec::from_iter(keys), definition, schema).await?;
                if next == "0" {
                    break;
                }
                cursor = next.clone();
            }
        }
        Ok(())
    }

    /// Deletes those of `keys` that are documents of the index. A search decides that, because keys of other types and
    /// values that do not fit the schema must stay. The user needs the permission for `UNLINK` on them.
    async fn delete_documents_among(
        &mut self,
        keys: &[&[u8]],
        definition: &IndexDefinition,
        schema: &Schema,
    ) -> Result<(), ErrorReply> {
        if keys.is_empty() {
            return Ok(());
        }

        let count = keys.len().to_string();
        // Search for all documents among exactly these keys, without their contents.
        let options: [&[u8]; 7] =
            [b"*", b"NOCONTENT", b"LIMIT", b"0", count.as_bytes(), b"INKEYS", count.as_bytes()];
        let words = [&options, keys].concat();
        let search = Search::parse(schema, &words)?;
        let (parts, memory) = self.find(definition, &words, &search).await?;
        let documents = search.keys(parts);
        drop(memory);
        if documents.is_empty() {
            return Ok(());
        }

        let unlink: Vec<&[u8]> =
            std::iter::once(&b"UNLINK"[..]).chain(documents.iter().map(|key| &key[..])).collect();
        let args = Args::new(&unlink);
        let is_exec = false;
        let permitted = self.check_rights(resolve(args)?, args, self.namespace, is_exec);
        permitted.map_err(|error| ErrorReply::new(format!("NOPERM {error}")))?;
        self.run_alone(&unlink, kvorum_node::Session::new()).await.map(drop)
    }

    /// Returns the namespaces that a command flushes, and whose settings refer to their keys: by indexes or held expiry.
    pub(in crate::session) fn flushed_with_settings(&self, spec: &CommandSpec) -> Vec<NamespaceId> {
        let namespaces = self.shared.node.namespaces();
        let mut flushed = match spec.run {
            Run::Keyspace(Keyspace::FlushAll) => namespaces.databases(),
            _ => vec![self.namespace],
        };
        flushed.retain(|id| !namespaces.indexes(*id).is_empty() || namespaces.holds_expiry(*id));
        flushed
    }

    /// Executes `FLUSHDB` or `FLUSHALL`, and then drops the indexes, as Redis does. It also ends a hold on expiry, which
    /// would otherwise outlast the abandoned transfer whose keys it protected.
    pub(crate) async fn flush_with_indexes(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let mut session = kvorum_node::Session::new();
        session.request_id = self.node.request_id.take();
        // For a Redis Cluster client, the flush covers only the shards that this node leads.
        session.own_shards = self.node.own_shards;
        self.run_alone(args.words(), session).await?;

        for namespace in self.flushed_with_settings(resolve(args)?) {
            let node = &self.shared.node;
            let present = node.past_moment(namespace, HistoryPoint::Now).await.ok();
            let forgotten = node.namespaces().forget_keys(namespace, present).await;
            forgotten.map_err(|error| {
                Error::Unknown(format!("the keys were deleted, but indexes or held expiry remain: {error}"))
            })?;
        }
        Ok(Reply::Ok)
    }

    /// Executes a data command in `session`, a node session of its own, with the connection's consistency options.
    /// Waits until it is durable, and publishes its events and cache invalidations. Its writes count for the
    /// connection's `WAIT`. An error reply is returned as `Err`.
    async fn run_alone(
        &mut self,
        words: &[&[u8]],
        mut session: kvorum_node::Session,
    ) -> Result<Reply, ErrorReply> {
        session.consistency = self.node.consistency;
        // Clients know a namespace by its name, so the command continues in a copy that replaces it meanwhile.
        session.follows_copies = true;

        let requests = [Request::resolve(self.namespace, words)?];
        let mut execution = Execution::new(&self.shared, session, self.client.account());
        let outcome = self.shared.node.run(&mut execution, &requests).await;
        self.node.written.include(&execution.session.written);

        let (mut replies, commit) = outcome.map_err(|error| ErrorReply::new(format!("ERR {error}")))?;
        if let Some(commit) = commit {
            commit.durable().await?;
        }

        // Only a flush runs here under an idempotency key, and that invalidates all keys in any case.
        let has_request_id = false;
        let mut messages = crate::session::invalidations(&self.shared, &requests, &replies, has_request_id);
        for reply in &mut replies {
            reply.take_messages(&mut messages);
        }
        messages.extend(lost_invalidations(&self.shared, &mut execution.session));
        for message in messages {
            self.shared.publish(message, None);
        }

        match replies.pop() {
            Some(Reply::Error(error)) => Err(error),
            reply => Ok(reply.unwrap_or(Reply::Nil)),
        }
    }
}
