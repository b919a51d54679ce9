//! Returns keys to the states that they had at a moment of the history.
//!
//! The keys come from the change feed, and after a flush also from a scan of the past. A rewind keeps no state:
//! repeating it with the same period skips the keys that already have their past state.

mod elements;
mod export;
mod feed;
mod indexes;
mod past;
mod restorer;
mod retention;
mod room;

pub use export::export_changes;
pub use restorer::KeyOutcome;

use crate::clock::Interval;
use crate::data::recent::RecentKeys;
use crate::data::record::Namespace;
use crate::error::{Context as _, Result, fail};
use crate::moment::{Moment, When};
use crate::remote::client::Client;
use crate::remote::cluster::serves_only_some_slots;
use crate::remote::connection::{Endpoint, refusable};
use crate::remote::fetch::Fetcher;
use crate::remote::history::{history_settings, resolve_all};
use crate::remote::scan::prefix_pattern;
use crate::remote::visibility::{hidden_keys, hidden_namespaces};
use crate::reply::Reply;
use crate::report::{Observer, Progress};
use elements::{ElementRestorer, ElementWriter};
use feed::Feed;
use kvorum_model::Content;
use past::{PastKey, read_groups};
use restorer::Restorer;
use retention::Retention;

/// The number of keys that are read together.
const BATCH_KEYS: usize = 500;

const RETENTION_CHECK_SECONDS: u64 = 10;

/// The keys that a rewind considers.
#[derive(Debug, Clone)]
pub enum KeySelection {
    /// The keys with this prefix that were changed in the period. An empty prefix selects all.
    Prefix(Vec<u8>),
    /// Exactly these keys.
    Keys(Vec<Vec<u8>>),
}

/// The options of a [`Rewind`].
#[derive(Debug, Clone)]
pub struct RewindOptions {
    /// The namespace, or `None` for all numbered databases that have history.
    pub namespace: Option<String>,
    /// The keys to rewind.
    pub keys: KeySelection,
    /// The moment to return to, at which the period begins.
    pub to: When,
    /// The end of the period.
    pub until: When,
    /// Whether keys that were written after the period are rewound too.
    pub overwrite: bool,
    /// Whether to report the outcomes without changing anything.
    pub dry_run: bool,
    /// With this, only the changed elements of collections are undone. If it has names, nothing but those elements is.
    pub elements: Option<Vec<Vec<u8>>>,
    /// Whether the keys and fields are deleted whose past time to live has ended. Otherwise they keep their present one.
    pub expire: bool,
}

/// A rewind whose period is fixed. Its moments have one entry for each namespace.
pub struct Rewind {
    /// The namespaces, of which there is at least one.
    pub namespaces: Vec<String>,
    /// The beginning of the period.
    pub to: Vec<Moment>,
    /// The end of the period.
    pub until: Vec<Moment>,
    /// The moment before the first write of this rewind.
    pub start: Vec<Moment>,
    /// Warnings about what the rewind leaves out.
    pub omissions: Vec<String>,
    options: RewindOptions,
    client: Client,
    retentions: Vec<Retention>,
}

impl Rewind {
    /// Resolves the period in all namespaces, without changing anything.
    ///
    /// # Errors
    /// Fails if the server is unavailable, or the period is invalid or outside the history of a namespace.
    pub fn prepare(server: &Endpoint, options: RewindOptions) -> Result<Rewind> {
        let mut client = Client::connect(server)?;
        if serves_only_some_slots(&mut client)? {
            fail!(
                "the address for Redis Cluster clients serves only some of the keys: name the node's `resp` address"
            );
        }

        // A user who may not list the namespaces can still rewind one, but without lengthening its history.
        let settings = refusable(history_settings(&mut client))?;
        let namespaces: Vec<String> = match &options.namespace {
            Some(name) => vec![name.clone()],
            None => {
                let settings = settings.as_ref().context("cannot list the namespaces")?;
                let names = settings.iter().map(|setting| setting.namespace.clone());
                names.filter(|name| name.parse::<u64>().is_ok()).collect()
            }
        };
        if namespaces.is_empty() {
            fail!("no numbered database has history");
        }

        let to = resolve_all(&mut client, &namespaces, &options.to)?;
        let until = resolve_all(&mut client, &namespaces, &options.until)?;
        // `start` is the moment before this rewind's first write.
        let start = match options.until {
            When::Now => until.clone(),
            _ => resolve_all(&mut client, &namespaces, &When::Now)?,
        };
        if options.until != When::Now && until[0].time_ms < to[0].time_ms {
            fail!("--until is earlier than --to");
        }

        let omissions = omissions(&mut client, &namespaces, &options)?;
        let retentions = settings.unwrap_or_default().into_iter().filter_map(|setting| {
            let index = namespaces.iter().position(|name| *name == setting.namespace)?;
            Some(Retention::new(setting, to[index].time_ms))
        });
        Ok(Rewind {
            retentions: retentions.collect(),
            namespaces,
            to,
            until,
            start,
            omissions,
            options,
            client,
        })
    }

    /// Rewinds the keys, and passes the namespace, name and outcome of each to `report`. Returns the moment
    /// after the last write.
    ///
    /// # Errors
    /// Fails if the server stays unavailable or refuses a request. Keys that were not reported may then have
    /// been written, and a history that was lengthened stays so, because a repetition needs it.
    pub fn run(
        &mut self,
        observer: &dyn Observer,
        report: &mut dyn FnMut(&str, &[u8], KeyOutcome),
    ) -> Result<Vec<Moment>> {
        let mut progress = Progress::new(if self.options.dry_run { "comparing" } else { "rewinding" }, None);
        for index in 0..self.namespaces.len() {
            let mut run = self.connect(index)?;
            for content in Content::ALL {
                match content {
                    Content::Keys => self.rewind_keys(index, &mut run, &mut progress, observer, report)?,
                    // The keys come first, and show whether the period has a flush.
                    Content::Indexes
                        if run.has_flush && self.options.elements.as_ref().is_none_or(Vec::is_empty) =>
                    {
                        let target = (!self.options.dry_run).then_some(&mut self.client);
                        indexes::recreate(&mut run.past.client, &run.namespace, target, observer)?;
                    }
                    Content::Indexes => {}
                    // A rewind adds writes to the namespace, which keeps these as they are.
                    Content::Settings | Content::History | Content::RequestIds => {}
                }
            }
        }

        let end = resolve_all(&mut self.client, &self.namespaces, &When::Now)?;
        for retention in &self.retentions {
            retention.restore(&mut self.client, observer);
        }
        Ok(end)
    }

    /// Rewinds the keys of the namespace with this index.
    fn rewind_keys(
        &mut self,
        index: usize,
        run: &mut NamespaceRun,
        progress: &mut Progress,
        observer: &dyn Observer,
        report: &mut dyn FnMut(&str, &[u8], KeyOutcome),
    ) -> Result<()> {
        let name = self.namespaces[index].clone();
        let keys = self.options.keys.clone();
        let mut elements = self.connect_for_elements(index)?;
        let mut interval = Interval::of_seconds(RETENTION_CHECK_SECONDS);
        self.extend_history(observer)?;

        run.for_each_key(&keys, &mut |restorer, mut group| {
            for past in &group {
                progress.advance(past.bytes(), observer);
            }
            if interval.is_due() {
                self.extend_history(observer)?;
            }

            // Single elements are undone first, which leaves the keys that must be rewound as a whole.
            if let Some(elements) = &mut elements {
                group = elements.rewind(group, &mut |key, outcome| report(&name, key, outcome))?;
            }
            let writer = (!self.options.dry_run).then_some(&mut self.client);
            restorer.rewind(group, writer, observer, &mut |key, outcome| report(&name, key, outcome))
        })
    }

    /// Lengthens the histories as needed, so that the moment to return to stays in them. They are reset at the end.
    fn extend_history(&mut self, observer: &dyn Observer) -> Result<()> {
        for retention in &mut self.retentions {
            retention.extend(&mut self.client, self.options.dry_run, observer)?;
        }
        Ok(())
    }

    /// Opens the connections that undo single elements in the namespace with this index. Returns `None` if the rewind
    /// restores only whole keys.
    fn connect_for_elements(&self, index: usize) -> Result<Option<ElementRestorer>> {
        let RewindOptions {
            elements: Some(names),
            overwrite: overwrites,
            expire: expires,
            dry_run: is_dry_run,
            ..
        } = self.options.clone()
        else {
            return Ok(None);
        };

        let endpoint = &self.client.endpoint;
        let namespace = Namespace::from(self.namespaces[index].as_str());
        let mut until = Fetcher::connect(endpoint)?;
        until.client.read_as_of(&namespace, &self.until[index]);

        let writer = ElementWriter {
            client: Client::connect(endpoint)?,
            namespace,
            names,
            overwrites,
            expires,
            is_dry_run,
        };
        Ok(Some(ElementRestorer { until, writer }))
    }

    /// Opens the connections that rewind the namespace with this index: for its change feed, its past, and its present.
    ///
    /// The past is the state at the moment to which the rewind returns.
    fn connect(&self, index: usize) -> Result<NamespaceRun> {
        let endpoint = &self.client.endpoint;
        let name = self.namespaces[index].as_str();
        let prefix =
            if let KeySelection::Prefix(prefix) = &self.options.keys { prefix.as_slice() } else { &[] };
        let feed = Feed::new(Client::connect(endpoint)?, name, prefix, &self.until[index]);

        let mut past = Fetcher::connect(endpoint)?;
        past.client.read_as_of(name, &self.to[index]);
        Ok(NamespaceRun {
            namespace: name.into(),
            to: self.to[index].clone(),
            past,
            seen: RecentKeys::default(),
            has_flush: false,
            restorer: Restorer::connect(endpoint, name, feed, self.options.overwrite, self.options.expire)?,
        })
    }
}

/// Returns a warning for each kind of keys that `options` select, and that a rewind of `namespaces` does not find.
fn omissions(client: &mut Client, namespaces: &[String], options: &RewindOptions) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    if let KeySelection::Prefix(prefix) = &options.keys {
        warnings.extend(hidden_keys(client, namespaces, prefix)?);
    }
    if options.namespace.is_some() {
        return Ok(warnings);
    }

    let listed = client.ask(&[b"NAMESPACE", b"LIST"])?;
    let mut others: Vec<_> = listed.items().iter().map(|row| row.field("name").text()).collect();
    warnings.extend(hidden_namespaces(&others));
    others.retain(|name| name.parse::<u64>().is_ok() && !namespaces.contains(name));
    if !others.is_empty() {
        warnings.push(format!(
            "warning: these databases have no history, and are left out: {}",
            others.join(" ")
        ));
    }
    Ok(warnings)
}

/// A callback that receives each group of keys.
type EachGroup<'e> = &'e mut dyn FnMut(&mut Restorer, Vec<PastKey>) -> Result<()>;

/// The connections for one namespace.
struct NamespaceRun {
    namespace: Namespace,
    to: Moment,
    past: Fetcher,
    seen: RecentKeys,
    /// Whether the search for changed keys has met a flush.
    has_flush: bool,
    restorer: Restorer,
}

impl NamespaceRun {
    /// Finds the selected keys, and passes them to `each` with their past states. Keys that the restorer has put
    /// off are passed again at the end.
    fn for_each_key(&mut self, selection: &KeySelection, each: EachGroup<'_>) -> Result<()> {
        self.select(selection, each)?;
        let Some(postponed) = self.restorer.postponed.take() else { return Ok(()) };
        postponed.for_each(&mut |keys| self.read_all(keys, each))
    }

    /// Passes the selected keys to `each` in groups, with their past states. A prefix selects the keys that were changed
    /// in the rewind's period, and if that had a flush, also all that existed at its beginning.
    fn select(&mut self, selection: &KeySelection, each: EachGroup<'_>) -> Result<()> {
        let prefix = match selection {
            KeySelection::Keys(keys) => return self.read_unseen(keys.iter().map(Vec::as_slice), each),
            KeySelection::Prefix(prefix) => prefix,
        };

        let mut next = Some(self.to.cursor.clone());
        while let Some(cursor) = &next {
            let changed = self.restorer.feed.changed_keys(cursor)?;
            self.read_unseen(changed.keys.iter().map(Vec::as_slice), each)?;
            next = changed.next;
            self.has_flush |= changed.has_flush;
        }

        // A flush does not name the keys that it has removed.
        let mut next = self.has_flush.then(|| "0".to_owned());
        let pattern = prefix_pattern(prefix);
        while let Some(cursor) = &next {
            let count = BATCH_KEYS.to_string();
            let words = [b"SCAN", cursor.as_bytes(), b"MATCH", &pattern, b"COUNT", count.as_bytes()];
            let page = self.past.client.call(&self.namespace, &words)?;
            self.read_unseen(page.at(1).items().iter().map(Reply::bytes), each)?;
            next = Some(page.at(0).text()).filter(|cursor| cursor != "0");
        }
        Ok(())
    }

    /// Passes the keys that have not been seen yet to `each` in groups, with their past states.
    fn read_unseen<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>, each: EachGroup<'_>) -> Result<()> {
        let keys: Vec<_> = keys.filter(|key| self.seen.insert(&self.namespace, key)).collect();
        self.read_all(&keys, each)
    }

    fn read_all(&mut self, keys: &[&[u8]], each: EachGroup<'_>) -> Result<()> {
        keys.chunks(BATCH_KEYS).try_for_each(|keys| {
            read_groups(&mut self.past, &self.namespace, keys, &mut |group| each(&mut self.restorer, group))
        })
    }
}
