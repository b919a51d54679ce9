//! Imports a file or a running server.

pub(crate) mod input;
mod ledger;
pub(crate) mod options;
mod resume;
pub(crate) mod survey;
mod writer;

use crate::clock::Interval;
use crate::data::record::{Item, Record, Sink};
use crate::error::{Context as _, Result, fail};
use crate::format::Format;
use crate::namespaces::available_namespaces;
use crate::remote::client::Client;
use crate::remote::compare::Comparer;
use crate::remote::connection::Endpoint;
use crate::remote::fetch::Fetcher;
use crate::remote::loader::Loader;
use crate::remote::scan::{ScanOptions, Scanner};
use crate::report::{Counts, Observer, Progress, Silent};
use crate::state::SAVE_EVERY_SECONDS;
use input::Input;
use ledger::Ledger;
use options::{ImportOptions, Source};
use std::collections::BTreeSet;
use survey::Survey;
use writer::Writer;

/// Imports `source` into `target`, or continues an interrupted import.
///
/// # Errors
/// Fails before any write if a file is damaged or has unsupported data. A later error states how much was imported.
pub fn import(
    source: &Source,
    target: &Endpoint,
    options: &ImportOptions,
    observer: &dyn Observer,
) -> Result<Counts> {
    let import = Import { source, target, options, observer };
    let loader = Loader::connect(target)?;

    match source {
        Source::Path(path) => {
            import.read_files(&Input::open(Some(path), options, &loader, observer)?, loader)
        }
        Source::Stdin => import.read_files(&Input::open(None, options, &loader, observer)?, loader),
        Source::Server(server) => import.read_server(server, loader),
    }
}

fn is_cut_off_replica(server: &Endpoint) -> Result<bool> {
    Ok(Client::connect(server)?.info("replication")?.get("master_link_status") == "down")
}

struct Import<'i> {
    source: &'i Source,
    target: &'i Endpoint,
    options: &'i ImportOptions,
    observer: &'i dyn Observer,
}

impl<'i> Import<'i> {
    /// Imports files: checks all of the input first, then writes it to the target, and with `--verify` reads it back.
    fn read_files(&self, input: &Input, loader: Loader) -> Result<Counts> {
        if self.options.bytes_per_second.is_some() || self.options.single_node || self.options.accepts_writes
        {
            fail!("--scan, --max-rate and --single-node apply only to a server");
        }

        let fingerprint = input.fingerprint()?;
        let survey = self.check(input, &loader).context("nothing was imported")?;
        // The history of a server gives the same results only in empty namespaces in which nothing expires meanwhile.
        let is_history = survey.has_commands && input.format == Format::Aof;
        let loader = if is_history { Loader::connect(&self.target.for_import())? } else { loader };
        let mut writer = self.writer(&fingerprint, survey.namespaces.clone(), survey.has_commands, loader)?;
        if is_history {
            writer.claim_namespaces().context("cannot replay an append-only file")?;
        }

        let result = self.write_files(input, &survey, &mut writer).and_then(|()| {
            if input.fingerprint()? != fingerprint {
                fail!("the input has changed since it was checked");
            }
            writer.finish(survey.has_commands)
        });
        let counts = self.conclude(&writer, result)?;

        if self.options.verify {
            let has_exact_times = true;
            self.verify(counts, writer.loader(), has_exact_times, &mut |sink| input.read(&Silent, sink))?;
        }
        Ok(counts)
    }

    /// Reads the whole input without writing anything, and returns what it contains. Fails if it is damaged, does not
    /// suit the options, or has unsupported data that may not be skipped.
    fn check(&self, input: &Input, loader: &Loader) -> Result<Survey> {
        let survey = Survey::of(input, self.options, loader, self.observer)?;
        if survey.items == 0 {
            self.observer.note("warning: the input has no records");
        }

        match survey.unsupported() {
            Some((_, list)) if self.options.skip_unsupported => self.observer.note(&list),
            Some((_, list)) if self.options.is_automatic => fail!("{list}"),
            Some((count, list)) => {
                fail!("{list}\n--skip-unsupported imports the other {} records", survey.items - count)
            }
            None => {}
        }

        if survey.has_commands && (self.options.verify || self.options.from.is_some()) {
            fail!("--verify and --from do not apply to files of commands");
        }
        if survey.has_commands && self.options.into.is_some() && survey.namespaces.len() > 1 {
            fail!("--into does not apply to a file of commands that uses several databases");
        }
        if survey.has_commands {
            let is_written = |name: &String| match &self.options.into {
                Some(into) => into == name,
                None => survey.namespaces.contains(name),
            };
            // Commands are replayed in transactions, which a namespace in the mode `available` does not offer.
            if let Some(name) = available_namespaces(self.target)?.into_iter().find(is_written) {
                fail!("a file of commands needs a strong namespace, but {name} is an available one");
            }
        }
        if let Some(from) = &self.options.from
            && survey.namespaces.is_empty()
        {
            fail!("the input has no keys in database {from}");
        }
        Ok(survey)
    }

    /// Writes the items of the input, except those that an interrupted run has completed, and saves the position
    /// regularly.
    fn write_files(&self, input: &Input, survey: &Survey, writer: &mut Writer<'_>) -> Result<()> {
        let already_imported = writer.ledger.state.counts.read;
        writer.begin(survey.has_commands, self.observer)?;
        if survey.has_commands && already_imported < survey.items {
            writer.begin_replay(self.observer)?;
        }

        let mut progress = Progress::new("importing", Some(survey.items));
        let mut interval = Interval::of_seconds(SAVE_EVERY_SECONDS);
        input.read(&Silent, &mut |item| {
            // `advance` returns true only now and then, which avoids reading the clock for every item.
            let is_due = progress.advance(item.bytes(), self.observer) && interval.is_due();
            if progress.records > already_imported {
                writer.write(item)?;
            }
            if is_due { writer.checkpoint() } else { Ok(()) }
        })?;

        if progress.records != survey.items {
            fail!("the input has changed since it was checked");
        }
        Ok(())
    }

    /// Imports the keys of a running server by scanning it. With `--verify`, a second scan compares them with the target.
    fn read_server(&self, server: &Endpoint, loader: Loader) -> Result<Counts> {
        if self.options.format.is_some() || self.options.table.key.is_some() {
            fail!("--format and --key apply only to files");
        }
        if server.address == self.target.address
            && (self.options.into.is_none() || self.options.into == self.options.from)
        {
            fail!("the source is also the target: name the target with --resp");
        }

        let options = ScanOptions {
            only: self.options.from.as_deref(),
            bytes_per_second: self.options.bytes_per_second,
            single_node: self.options.single_node,
            reports_deletions: true,
            ..ScanOptions::default()
        };
        let open = || Scanner::open(server, &options);
        let mut scanner = open()?;
        if !self.options.accepts_writes && !scanner.detect_writes()? {
            fail!(
                "a scan misses keys that are renamed or written meanwhile, and this source does not show whether \
                 that happens: pass --scan to accept it, or use `kvorum migrate` for Redis and `kvorum export` for Kvorum"
            );
        }
        if !self.options.accepts_writes && is_cut_off_replica(server)? {
            fail!(
                "the source is a replica without a link to its primary, so its keys may be old or missing: import from the \
                 primary, or pass --scan to accept that"
            );
        }
        for note in &scanner.notes {
            self.observer.note(note);
        }

        let namespaces = scanner.namespaces();
        let has_commands = false;
        let mut writer = self.writer(&scanner.identity, namespaces, has_commands, loader)?;
        let result = self.write_scan(&mut scanner, &mut writer);
        let counts = self.conclude(&writer, result)?;

        if self.options.verify {
            self.verify(counts, writer.loader(), Fetcher::connect(server)?.has_exact_times, &mut |sink| {
                let mut scanner = open()?;
                while scanner.next_page(sink)? {}
                Ok(())
            })?;
        }
        Ok(counts)
    }

    /// Writes the keys of a scan, from the saved position if there is one, and finishes the import. The position is saved
    /// regularly between pages.
    fn write_scan(&self, scanner: &mut Scanner, writer: &mut Writer<'_>) -> Result<()> {
        let has_commands = false;
        writer.begin(has_commands, self.observer)?;
        // An earlier run has written all keys, and was interrupted while it cleaned up.
        if writer.ledger.state.is_complete {
            return writer.finish(has_commands);
        }

        if let Some(position) = &writer.ledger.state.scan {
            scanner.resume(position.clone())?;
        }

        let mut progress = Progress {
            records: writer.ledger.state.counts.read,
            ..Progress::new("importing", scanner.total)
        };
        let mut interval = Interval::of_seconds(SAVE_EVERY_SECONDS);

        while scanner.next_page(&mut |item| {
            progress.advance(item.bytes(), self.observer);
            writer.write(item)
        })? {
            if interval.is_due() {
                writer.ledger.state.scan = Some(scanner.position.clone());
                writer.checkpoint()?;
            }
        }

        writer.ledger.state.scan = Some(scanner.position.clone());
        writer.finish(has_commands)
    }

    /// Returns a writer that starts at the position of an interrupted run, if the target confirms one. First checks
    /// that the target has the source's `namespaces`, or the one that `--into` names. `identity` identifies the
    /// source's content.
    fn writer(
        &self,
        identity: &str,
        mut namespaces: BTreeSet<String>,
        has_commands: bool,
        mut loader: Loader,
    ) -> Result<Writer<'i>> {
        if let Some(into) = &self.options.into {
            if namespaces.len() > 1 {
                fail!(
                    "--into would merge the databases {}: choose one with --from",
                    Vec::from_iter(namespaces).join(", ")
                );
            }
            namespaces = [into.clone()].into();
        }

        let advice =
            if self.options.is_automatic { "" } else { " (see `kvorum namespace create` and --into)" };
        // The call selects the namespace first, which fails if the target does not have it.
        for namespace in &namespaces {
            loader
                .client
                .call(namespace, &[b"PING"])
                .context(format_args!("nothing was imported{advice}"))?;
        }

        let mut ledger =
            Ledger::open(self.source, &format!("{identity} {}", self.target.address), self.options)?;
        resume::confirm_position(&mut ledger, &mut loader.client, &namespaces, has_commands, self.observer)?;
        Ok(Writer::new(ledger, loader, namespaces, self.options))
    }

    /// Returns the final counts and tells the user about rejected records. If `result` is an error, returns it instead,
    /// with how much was written and how to resume.
    fn conclude(&self, writer: &Writer<'_>, result: Result<()>) -> Result<Counts> {
        let state = &writer.ledger.state;
        if let Err(error) = result {
            let held = if state.held.is_empty() { "" } else { ", and expiry may still be held" };
            fail!(
                "{error}\nthe import is incomplete: at least {} records were written{held}; the same command resumes it",
                state.counts.written
            );
        }

        if let Some(first) = &state.first_rejected {
            self.observer.note(&format!(
                "rejected {first}\nall rejected records are listed in {}",
                writer.ledger.rejected_path.display()
            ));
        }
        Ok(state.counts)
    }

    /// Reads the source again through `read`, and fails if a selected key differs or is missing at the target. Without
    /// `has_exact_times`, only the presence of a key's expiry time is compared.
    fn verify(
        &self,
        counts: Counts,
        loader: &Loader,
        has_exact_times: bool,
        read: &mut dyn FnMut(Sink<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut comparer = Comparer::connect(self.target, has_exact_times)?;
        let mut progress = Progress::new("verifying", Some(counts.read));

        let result = read(&mut |item| {
            progress.advance(item.bytes(), self.observer);
            if !self.options.selects(&item) {
                return Ok(());
            }
            // The import has skipped the records that exceed a limit of the target.
            let Item::Record(record) = survey::within_limits(item, loader) else { return Ok(()) };
            comparer.push(Record {
                namespace: self.options.into.as_deref().map_or(record.namespace, Into::into),
                ..record
            })
        });

        let compared = result
            .and_then(|()| comparer.finish())
            .context(format_args!("{counts}, but the verification failed"))?;
        self.observer.note(&format!("verified {compared} keys"));
        Ok(())
    }
}
