//! Sends the items of an import to the target in order, and accounts for each.

use super::ledger::Ledger;
use super::options::ImportOptions;
use super::survey::within_limits;
use crate::data::record::{Index, Item, Namespace, Record, Words, describe_index, describe_unsupported};
use crate::data::translate::{assignment_name, delay_expiry, replace_other_namespace};
use crate::error::{Result, fail};
use crate::remote::bookmark::describe_loss;
use crate::remote::connection::refusable;
use crate::remote::hold::{hold, release, require_empty};
use crate::remote::indexes::{drop_index, put_index, read_indexes};
use crate::remote::loader::Loader;
use crate::remote::replay::{Position, Replayer};
use crate::report::Observer;
use std::collections::BTreeSet;

/// After this many assignments in a row, further ones are written without transactions, which is faster.
const STREAK_MIN: u64 = 2000;

pub(super) struct Writer<'o> {
    pub(super) ledger: Ledger,
    loader: Loader,
    options: &'o ImportOptions,
    into: Option<Namespace>,
    /// The namespaces of the target that are written. The first has the position key.
    namespaces: BTreeSet<String>,
    replayer: Option<Replayer>,
    /// Whether the loader has received writes since the last checkpoint.
    is_loading: bool,
    /// The name of the last command, if it was an assignment.
    streak_name: Option<&'static str>,
    /// The number of assignments with that name that directly preceded it.
    streak_length: u64,
}

impl<'o> Writer<'o> {
    pub(super) fn new(
        ledger: Ledger,
        loader: Loader,
        namespaces: BTreeSet<String>,
        options: &'o ImportOptions,
    ) -> Writer<'o> {
        let into = options.into.as_deref().map(Namespace::from);
        Writer {
            ledger,
            loader,
            options,
            into,
            namespaces,
            replayer: None,
            is_loading: false,
            streak_name: None,
            streak_length: 0,
        }
    }

    pub(super) fn loader(&self) -> &Loader {
        &self.loader
    }

    /// Checks that the namespaces are empty at the first run, before expiry is held in them.
    pub(super) fn claim_namespaces(&mut self) -> Result<()> {
        for namespace in self.namespaces.difference(&self.ledger.state.held) {
            require_empty(&mut self.loader.client, namespace)?;
        }
        self.ledger.state.held.clone_from(&self.namespaces);
        Ok(())
    }

    /// Places the bookmark, a key in each namespace whose loss shows that the namespace was emptied or
    /// replaced. This must precede the first write. Does nothing if an earlier run has written all records.
    pub(super) fn begin(&mut self, has_commands: bool, observer: &dyn Observer) -> Result<()> {
        let state = &mut self.ledger.state;
        if state.is_complete {
            return Ok(());
        }

        // An import of whole keys can simply begin again, so its bookmark may expire. Nothing is evicted while expiry
        // is held.
        state.bookmark.expires = !has_commands;
        state.bookmark.may_be_evicted = state.held.is_empty();
        // The bookmark's name is saved before the key is written, so that a later run can delete it after a crash.
        self.ledger.save()?;

        for namespace in &self.namespaces {
            let is_permitted = self.ledger.state.bookmark.place(&mut self.loader.client, namespace)?;
            if is_permitted {
                continue;
            }

            // Each batch of commands also writes its position in the file to such a key of the first namespace, so that a
            // retry does not repeat commands. The import cannot run without that.
            if has_commands && self.namespaces.first() == Some(namespace) {
                fail!(
                    "importing a file of commands needs access to the keys kvorum-import:* in namespace {namespace}"
                );
            }
            observer.note(&format!(
                "warning: this user may not use the keys kvorum-import:* in namespace {namespace}, so the import cannot be resumed, and does not notice if the namespace is emptied"
            ));
        }
        self.ledger.save()
    }

    /// Prepares the target for commands: holds expiry in the claimed namespaces, and opens the replayer at the position
    /// that the target stores.
    pub(super) fn begin_replay(&mut self, observer: &dyn Observer) -> Result<()> {
        let state = &self.ledger.state;
        for namespace in &state.held {
            self.loader.time_floor = hold(&mut self.loader.client, namespace, observer)?;
        }

        // The first namespace has the key with the position.
        let home = self.namespaces.first().map_or("0", String::as_str);
        let mut replayer =
            Replayer::open(&self.loader.client.endpoint, home, &state.position_key, state.committed)?;
        replayer.namespaces.clone_from(&self.namespaces);
        replayer.bookmark.clone_from(&state.bookmark);
        self.replayer = Some(replayer);
        Ok(())
    }

    /// Queues one item for the target, or counts it as skipped, expired or rejected. Rejections go to the ledger at once.
    pub(super) fn write(&mut self, item: Item) -> Result<()> {
        let is_selected = self.options.selects(&item);
        match within_limits(item, &self.loader) {
            _ if !is_selected => self.ledger.state.counts.skipped += 1,
            Item::Record(record) => {
                self.begin_loading()?;
                self.loader
                    .put(Record { namespace: self.into.clone().unwrap_or(record.namespace), ..record })?;
            }
            Item::Library(code) => {
                self.begin_loading()?;
                self.loader.load_library(&code)?;
            }
            Item::Index(index) => {
                self.write_index(&Index {
                    namespace: self.into.clone().unwrap_or(index.namespace),
                    ..index
                })?;
            }
            Item::DroppedIndex(namespace, name) => {
                let namespace = self.into.clone().unwrap_or(namespace);
                let dropped = refusable(drop_index(&mut self.loader.client, &namespace, &name))?;
                self.loader.outcome.add(dropped, || describe_index(&namespace, &name));
            }
            Item::Command(namespace, mut words) => {
                // `--into` requires an input with one database, so a command can name only that one.
                if let Some(into) = &self.into {
                    replace_other_namespace(&mut words, into);
                }
                let namespace = self.into.clone().unwrap_or(namespace);
                self.drop_flushed_indexes(&namespace, &words)?;
                self.write_command(namespace, words)?;
            }
            Item::Unsupported { .. } if self.options.skip_unsupported => {
                self.ledger.state.counts.skipped += 1;
            }
            Item::Unsupported { namespace, kind, key } => {
                self.loader.outcome.add(Err(format!("unsupported {kind}")), || {
                    describe_unsupported(&namespace, key.as_deref())
                });
            }
            Item::Invalid(description) => self.loader.outcome.rejected.push(description),
            Item::Missing => self.ledger.state.counts.expired += 1,
        }
        self.ledger.state.counts.read += 1;

        // A rejected command is saved with a checkpoint at once: a resumed run would skip it as committed, and never
        // learn of the rejection. Other records are written again, so their rejections need only be listed.
        if self.replayer.as_ref().is_some_and(|replayer| !replayer.outcome.rejected.is_empty()) {
            return self.checkpoint();
        }
        if self.loader.outcome.rejected.is_empty() { Ok(()) } else { self.move_outcomes_to_ledger() }
    }

    /// Creates an index at once. It covers the keys that exist too, so it need not wait for queued writes.
    fn write_index(&mut self, index: &Index) -> Result<()> {
        let created = refusable(put_index(&mut self.loader.client, index))?;
        if created.is_err() && self.options.skip_unsupported {
            self.ledger.state.counts.skipped += 1;
        } else {
            self.loader.outcome.add(created, || describe_index(&index.namespace, &index.name));
        }
        Ok(())
    }

    /// Drops the indexes of the namespaces that a command flushes. The command itself runs in a transaction, where a
    /// flush keeps them.
    fn drop_flushed_indexes(&mut self, namespace: &str, words: &Words) -> Result<()> {
        let flushed = match words[0].as_slice() {
            b"FLUSHDB" => vec![namespace],
            b"FLUSHALL" => self.namespaces.iter().map(String::as_str).collect(),
            _ => return Ok(()),
        };

        let client = &mut self.loader.client;
        for namespace in flushed {
            for index in read_indexes(client, namespace)? {
                drop_index(client, namespace, &index.name)?;
            }
        }
        Ok(())
    }

    /// Prepares for writes through the loader. Commands that the replayer has queued are executed first, to keep the
    /// order.
    fn begin_loading(&mut self) -> Result<()> {
        let was_loading = std::mem::replace(&mut self.is_loading, true);
        if !was_loading && let Some(replayer) = &mut self.replayer {
            replayer.flush()?;
        }
        Ok(())
    }

    /// Queues a command so that it takes effect exactly once, and skips one that an interrupted run has committed. A long
    /// run of assignments with the same name can safely be repeated, so it goes through the faster loader instead of
    /// transactions.
    fn write_command(&mut self, namespace: Namespace, mut words: Words) -> Result<()> {
        let offset = self.ledger.state.counts.read + 1;
        if self.replayer.as_ref().is_some_and(|replayer| offset <= replayer.committed.offset) {
            self.ledger.state.counts.written += 1;
            return Ok(());
        }

        let name = assignment_name(&words);
        let continues_streak = name.is_some() && name == self.streak_name;
        self.streak_name = name;
        self.streak_length = if continues_streak { self.streak_length + 1 } else { 0 };
        if self.streak_length > STREAK_MIN {
            self.begin_loading()?;
            return self.loader.assign(&namespace, &words);
        }

        // A resumed run repeats the loader's writes since the last checkpoint, which would undo this command's effect.
        if self.is_loading {
            self.checkpoint()?;
        }

        delay_expiry(&mut words, self.loader.time_floor);
        // The replayer is missing only if the first pass over the input has not seen this command.
        match &mut self.replayer {
            Some(replayer) => replayer.push(words, Position { offset, namespace }),
            None => fail!("the input has changed since it was checked"),
        }
    }

    /// Moves the counts and the rejections of the replayer and the loader to the ledger.
    fn move_outcomes_to_ledger(&mut self) -> Result<()> {
        for outcome in
            self.replayer.iter_mut().map(|replayer| &mut replayer.outcome).chain([&mut self.loader.outcome])
        {
            for description in outcome.drain_into(&mut self.ledger.state.counts) {
                self.ledger.list_rejected(&description)?;
            }
        }
        Ok(())
    }

    /// Completes all writes, and saves the position.
    ///
    /// Fails if a namespace has lost its bookmark key, and therefore earlier writes. Does nothing once the
    /// import is complete.
    pub(super) fn checkpoint(&mut self) -> Result<()> {
        if self.ledger.state.is_complete {
            return Ok(());
        }

        self.loader.flush()?;
        self.is_loading = false;
        if let Some(replayer) = &mut self.replayer {
            replayer.flush()?;
            self.ledger.state.committed = replayer.committed.offset;
        }

        self.move_outcomes_to_ledger()?;
        let bookmark = &mut self.ledger.state.bookmark;
        if let Some(namespace) = bookmark.advance(&mut self.loader.client)? {
            fail!("{}", describe_loss(&namespace));
        }
        if let Some(replayer) = &mut self.replayer {
            replayer.bookmark.clone_from(bookmark);
        }

        self.ledger.save()
    }

    /// Completes all writes and records that durably. Then deletes the import's own keys from the target, lets keys
    /// expire there again, and deletes the state file. This can be repeated after a crash.
    pub(super) fn finish(&mut self, has_commands: bool) -> Result<()> {
        self.checkpoint()?;
        self.ledger.state.is_complete = true;
        self.ledger.save()?;

        let client = &mut self.loader.client;
        let state = &self.ledger.state;
        state.bookmark.remove(client)?;
        if has_commands && let Some(home) = self.namespaces.first() {
            client.call(home, &[b"DEL", state.position_key.as_bytes()])?;
        }
        for namespace in &state.held {
            release(client, namespace)?;
        }
        self.ledger.file.remove()
    }
}
