//! The commands that define and search indexes, and the flush of a namespace that has some.

use crate::acl::{KeyVisibility, Namespace};
use crate::execute::caller::{Execution, lost_invalidations};
use crate::session::Session;
use bytes::Bytes;
use kvorum_model::{Args, CommandSpec, ErrorReply, Keyspace, Reply, Run, SessionCommand, resolve};
use kvorum_node::{Error, IndexDefinition, NamespaceId, Request};
use kvorum_search::{Schema, Search};

/// The number of keys that `FT.DROPINDEX … DD` finds with one search, and deletes with one command.
const FOUND_KEYS: usize = 50_000;
const DELETED_KEYS: usize = 500;

/// The limit on the arguments of a command, which are parsed on the connection's thread and forwarded as a whole.
const ARGUMENT_BYTES_MAX: usize = 8 << 20;
const ARGUMENT_OVERHEAD_BYTES: usize = 16;

impl Session {
    /// Executes one of the `FT` commands.
    pub(crate) async fn search_command(
        &mut self,
        command: SessionCommand,
        args: Args<'_>,
    ) -> Result<Reply, ErrorReply> {
        let spec = resolve(args)?;
        if self.node.as_of.is_some() {
            return Err(ErrorReply::new("ERR a search needs the present: return to it with ASOF NOW"));
        }
        if args.words().iter().map(|word| word.len() + ARGUMENT_OVERHEAD_BYTES).sum::<usize>()
            > ARGUMENT_BYTES_MAX
        {
            return Err(ErrorReply::new(format!(
                "ERR the arguments have more than {ARGUMENT_BYTES_MAX} bytes"
            )));
        }

        match command {
            SessionCommand::IndexCreate => return self.create_index(spec, args).await,
            SessionCommand::IndexList => return self.list_indexes(spec).await,
            _ => {}
        }

        let node = &self.shared.node;
        let definition = node.namespaces().index(self.namespace, args.at(1)).await?;
        let schema = Schema::parse(definition.words())?;
        self.check_prefixes(spec, &schema)?;

        match command {
            SessionCommand::Search => {
                let search = Search::parse(&schema, args.from(2))?;
                Ok(search.reply(node.search(self.namespace, &definition, args.from(2), &search).await?))
            }
            SessionCommand::IndexInfo => {
                let (totals, indexed) = node.count_documents(self.namespace, &definition).await?;
                Ok(kvorum_search::describe(&text(args.at(1))?, &schema, totals, indexed))
            }
            _ => self.drop_index(args, &definition, &schema).await,
        }
    }

    /// Returns a prefix of the index under which the user may not read all keys. Counts and scores would reveal them.
    fn hidden_prefix<'s>(&self, spec: &'static CommandSpec, schema: &'s Schema) -> Option<&'s [u8]> {
        let rights = &self.login.rights;
        let name = || self.shared.name_of(self.namespace);
        let namespace = Namespace { id: self.namespace, name: &name };

        let is_hidden =
            |prefix: &&[u8]| rights.visibility_under(spec, namespace, prefix) != KeyVisibility::All;
        if rights.is_all() { None } else { schema.disjoint_prefixes().into_iter().find(is_hidden) }
    }

    fn check_prefixes(&self, spec: &'static CommandSpec, schema: &Schema) -> Result<(), ErrorReply> {
        let Some(prefix) = self.hidden_prefix(spec, schema) else { return Ok(()) };
        self.deny_keys(spec, [prefix, b"*"].concat().into());
        Err(ErrorReply::new("NOPERM the user needs read access to all keys with the prefixes of this index"))
    }

    async fn create_index(&self, spec: &'static CommandSpec, args: Args<'_>) -> Result<Reply, ErrorReply> {
        self.check_prefixes(spec, &Schema::parse(args.from(2))?)?;
        let words = args.from(2).iter().map(|word| text(word)).collect::<Result<_, _>>()?;

        let namespaces = self.shared.node.namespaces();
        namespaces.create_index(self.namespace, text(args.at(1))?, IndexDefinition::new(words)).await?;
        self.shared.audit.add(self.event("index_created").with("index", args.at(1)));
        Ok(Reply::Ok)
    }

    async fn list_indexes(&self, spec: &'static CommandSpec) -> Result<Reply, ErrorReply> {
        let namespaces = self.shared.node.namespaces();
        namespaces.refresh().await?;

        let mut names = Vec::new();
        for (name, definition) in namespaces.indexes(self.namespace).iter() {
            if self.hidden_prefix(spec, &Schema::parse(definition.words())?).is_none() {
                names.push(Reply::bulk(name));
            }
        }
        Ok(Reply::Set(names))
    }

    async fn drop_index(
        &self,
        args: Args<'_>,
        definition: &IndexDefinition,
        schema: &Schema,
    ) -> Result<Reply, ErrorReply> {
        match args.from(2) {
            [] => {}
            // The documents go first, so that a client can repeat the command after a failure.
            [option] if option.eq_ignore_ascii_case(b"DD") => {
                self.delete_documents(definition, schema).await?;
            }
            _ => return Err(ErrorReply::syntax()),
        }

        self.shared.node.namespaces().drop_index(self.namespace, text(args.at(1))?).await?;
        self.shared.audit.add(self.event("index_dropped").with("index", args.at(1)));
        Ok(Reply::Ok)
    }

    async fn delete_documents(
        &self,
        definition: &IndexDefinition,
        schema: &Schema,
    ) -> Result<(), ErrorReply> {
        let limit = FOUND_KEYS.to_string();
        let words: [&[u8]; 7] = [b"*", b"NOCONTENT", b"TIMEOUT", b"0", b"LIMIT", b"0", limit.as_bytes()];
        let search = Search::parse(schema, &words)?;

        // The first count bounds the work, because other clients may go on adding documents.
        let mut left = u64::MAX;
        while left > 0 {
            let (total, keys) =
                search.keys(self.shared.node.search(self.namespace, definition, &words, &search).await?);
            left = left.min(total).saturating_sub(keys.len() as u64);

            let commands: Vec<Vec<&[u8]>> = keys.chunks(DELETED_KEYS).map(unlink).collect();
            for words in &commands {
                let args = Args::new(words);
                self.check_rights(resolve(args)?, args, self.namespace, false)
                    .map_err(|error| ErrorReply::new(format!("NOPERM {error}")))?;
            }
            for words in &commands {
                self.write(words, kvorum_node::Session::new()).await?;
            }
        }
        Ok(())
    }

    /// Returns the namespaces with indexes among those that a command flushes.
    pub(in crate::session) fn flushed_with_indexes(&self, spec: &CommandSpec) -> Vec<NamespaceId> {
        let namespaces = self.shared.node.namespaces();
        let mut flushed = match spec.run {
            Run::Keyspace(Keyspace::FlushAll) => namespaces.databases(),
            _ => vec![self.namespace],
        };
        flushed.retain(|namespace| !namespaces.indexes(*namespace).is_empty());
        flushed
    }

    /// Executes `FLUSHDB` or `FLUSHALL`, and then drops the indexes, as Redis does.
    pub(crate) async fn flush_with_indexes(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let mut session = kvorum_node::Session::new();
        session.request_id = self.node.request_id.take();
        session.own_shards = self.node.own_shards;
        self.write(args.words(), session).await?;

        for namespace in self.flushed_with_indexes(resolve(args)?) {
            let dropped = self.shared.node.namespaces().drop_indexes(namespace).await;
            dropped.map_err(|error| {
                Error::Unknown(format!("the keys were deleted, but not the indexes: {error}"))
            })?;
        }
        Ok(Reply::Ok)
    }

    /// Executes a command, waits until it is durable, and publishes its events.
    async fn write(&self, words: &[&[u8]], mut session: kvorum_node::Session) -> Result<(), ErrorReply> {
        session.consistency = self.node.consistency;
        session.follows_copies = true;

        let requests = [Request::resolve(self.namespace, words)?];
        let mut execution = Execution::new(&self.shared, session, self.client.account());
        let outcome = self.shared.node.run(&mut execution, &requests).await;
        let (mut replies, commit) = outcome.map_err(|error| ErrorReply::new(format!("ERR {error}")))?;
        if let Some(commit) = commit {
            commit.durable().await?;
        }

        let mut messages = crate::session::invalidations(&self.shared, &requests, &replies, false);
        replies.iter_mut().for_each(|reply| reply.take_messages(&mut messages));
        messages.extend(lost_invalidations(&self.shared, &mut execution.session));
        messages.into_iter().for_each(|message| self.shared.publish(message, None));
        replies.iter().find_map(Reply::error).cloned().map_or(Ok(()), Err)
    }
}

fn unlink(keys: &[Bytes]) -> Vec<&[u8]> {
    std::iter::once(&b"UNLINK"[..]).chain(keys.iter().map(|key| &key[..])).collect()
}

fn text(word: &[u8]) -> Result<String, ErrorReply> {
    String::from_utf8(word.to_vec())
        .map_err(|_| ErrorReply::new("ERR the name and the definition of an index must be UTF-8"))
}
