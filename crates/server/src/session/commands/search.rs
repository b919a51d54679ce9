//! The commands that define and search indexes.

use crate::acl::{KeyVisibility, Namespace};
use crate::memory::results::ResultMemory;
use crate::session::Session;
use kvorum_model::{Args, Cause, CommandSpec, ErrorReply, Reply, SessionCommand, resolve};
use kvorum_node::{Error, IndexDefinition};
use kvorum_search::{Part, Schema, Search, timed_out};
use std::time::Duration;

/// The memory for the results of a search in its first run, and the factor for each further one.
const FIRST_RESULT_BYTES: u64 = 1 << 20;
const RESULT_GROWTH: u64 = 8;

const ABANDON_AFTER: Duration = Duration::from_secs(1);

/// The limit on the arguments of a command, which are parsed on the connection's thread and forwarded as a whole.
const ARGUMENT_BYTES_MAX: usize = 8 << 20;
const ARGUMENT_OVERHEAD_BYTES: usize = 16;

impl Session {
    /// Executes `FT.SEARCH` or `FT.INFO`, and abandons it if it takes long and `gone` resolves because the client has
    /// disconnected.
    pub(crate) async fn search_until(
        &mut self,
        command: SessionCommand,
        args: Args<'_>,
        gone: impl Future<Output = ()>,
    ) -> Reply {
        // A client may close its half of the connection and still expect the reply.
        let abandoned = async {
            tokio::time::sleep(ABANDON_AFTER).await;
            gone.await;
        };
        let result = tokio::select! {
            biased;
            result = Box::pin(self.search_command(command, args)) => result,
            () = abandoned => Err(ErrorReply::new("ERR the search was abandoned, because its client has left")),
        };

        // Reload the permissions, so that the following commands of the same input get those from after the wait.
        self.settings();
        result.unwrap_or_else(Reply::Error)
    }

    /// Executes one of the `FT` commands, which create, list, search, describe or drop indexes. The user must be
    /// allowed to read all keys under the prefixes of the index, because counts and scores would reveal them.
    pub(crate) async fn search_command(
        &mut self,
        command: SessionCommand,
        args: Args<'_>,
    ) -> Result<Reply, ErrorReply> {
        let spec = resolve(args)?;
        if self.node.as_of.is_some() && command != SessionCommand::IndexList {
            return Err(ErrorReply::new("ERR a search needs the present: return to it with ASOF NOW"));
        }

        let argument_bytes: usize =
            args.words().iter().map(|word| word.len() + ARGUMENT_OVERHEAD_BYTES).sum();
        if argument_bytes > ARGUMENT_BYTES_MAX {
            return Err(ErrorReply::new(format!(
                "ERR the arguments have more than {ARGUMENT_BYTES_MAX} bytes"
            )));
        }

        match command {
            SessionCommand::IndexCreate => return self.create_index(spec, args).await,
            SessionCommand::IndexList => return self.list_indexes(spec, args).await,
            _ => {}
        }

        let node = &self.shared.node;
        let found = match command {
            // This lookup needs a majority, because the definition decides which keys are deleted.
            SessionCommand::IndexDrop => node.namespaces().index_to_drop(self.namespace, args.at(1)).await,
            _ => node.namespaces().index(self.namespace, args.at(1)).await,
        };
        let definition = match found {
            // Redis has another phrase for this command, and clients look for it.
            Err(Error::NoIndex) if command == SessionCommand::Search => {
                return Err(no_such_index(args.at(1)));
            }
            found => found?,
        };
        let schema = Schema::parse(definition.words())?;
        self.check_prefixes(spec, &schema)?;

        match command {
            SessionCommand::Search => {
                let search = Search::parse(&schema, args.from(2))?;
                let (parts, _memory) = self.find(&definition, args.from(2), &search).await?;
                Ok(search.reply(parts))
            }
            SessionCommand::IndexInfo => {
                let (totals, indexed) = node.count_documents(self.namespace, &definition).await?;
                Ok(kvorum_search::describe(&text(args.at(1))?, &schema, totals, indexed))
            }
            _ => self.drop_index(args, &definition, &schema).await,
        }
    }

    /// Runs a search within its time limit. The returned memory must be held until the results have become a reply.
    pub(super) async fn find(
        &self,
        definition: &IndexDefinition,
        words: &[&[u8]],
        search: &Search<'_>,
    ) -> Result<(Vec<Part>, Option<ResultMemory<'_>>), ErrorReply> {
        let timeout = Duration::from_millis(search.timeout_ms());
        let found = tokio::time::timeout(timeout, self.find_with_growing_memory(definition, words, search));
        found.await.map_err(|_| timed_out())?
    }

    /// Runs a search, and returns its results with the memory that is reserved for them.
    ///
    /// The size of the results is unknown beforehand, so the search is repeated with more memory if they do not fit. The
    /// first run reserves none: it has no results while it waits for its turn, and only a few searches run at once.
    async fn find_with_growing_memory(
        &self,
        definition: &IndexDefinition,
        words: &[&[u8]],
        search: &Search<'_>,
    ) -> Result<(Vec<Part>, Option<ResultMemory<'_>>), ErrorReply> {
        let node = &self.shared.node;
        let bytes_max = node.search_bytes_max();
        let mut bytes = FIRST_RESULT_BYTES.min(bytes_max);
        let mut memory = None;

        loop {
            match node.search(self.namespace, definition, words, search, bytes).await {
                Err(error) if error.cause() == Cause::TooLarge && bytes < bytes_max => {}
                result => return result.map(|parts| (parts, memory)),
            }

            // Searches that kept their smaller reservations could wait for each other.
            drop(memory);
            bytes = (bytes * RESULT_GROWTH).min(bytes_max);
            memory = Some(ResultMemory::reserve(&self.shared.memory, self.client.account(), bytes).await);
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
        self.check_prefixes(spec, &Schema::parse_new(args.from(2))?)?;
        let words = args.from(2).iter().map(|word| text(word)).collect::<Result<_, _>>()?;

        let namespaces = self.shared.node.namespaces();
        namespaces.create_index(self.namespace, text(args.at(1))?, IndexDefinition::new(words)).await?;
        self.shared.audit.add(self.event("index_created").with("index", args.at(1)));
        Ok(Reply::Ok)
    }

    /// Executes `FT._LIST`. It leaves out the indexes that cover keys which the user may not read.
    async fn list_indexes(&self, spec: &'static CommandSpec, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let with_definitions = match args.from(1) {
            [] => false,
            [option] if option.eq_ignore_ascii_case(b"WITHDEFINITIONS") => true,
            _ => return Err(ErrorReply::syntax()),
        };

        let namespaces = self.shared.node.namespaces();
        namespaces.refresh().await?;

        let mut listed = Vec::new();
        for (name, definition) in namespaces.indexes_at(self.namespace, self.node.as_of).iter() {
            if self.hidden_prefix(spec, &Schema::parse(definition.words())?).is_some() {
                continue;
            }

            let words = [name].into_iter().chain(definition.words()).map(Reply::bulk);
            listed.push(if with_definitions { Reply::Array(words.collect()) } else { Reply::bulk(name) });
        }
        Ok(if with_definitions { Reply::Array(listed) } else { Reply::Set(listed) })
    }

    /// Executes `FT.DROPINDEX name [DD]`. With `DD` the documents of the index are deleted too.
    async fn drop_index(
        &mut self,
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

        self.shared
            .node
            .namespaces()
            .drop_index(self.namespace, text(args.at(1))?, definition.clone())
            .await?;
        self.shared.audit.add(self.event("index_dropped").with("index", args.at(1)));
        Ok(Reply::Ok)
    }
}

fn no_such_index(name: &[u8]) -> ErrorReply {
    let name = name.get(..128).unwrap_or(name).escape_ascii();
    ErrorReply::new(format!("ERR no such index '{name}'"))
}

fn text(word: &[u8]) -> Result<String, ErrorReply> {
    String::from_utf8(word.to_vec())
        .map_err(|_| ErrorReply::new("ERR the name and the definition of an index must be UTF-8"))
}
