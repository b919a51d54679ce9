//! The first pass over the input, which finds damage and unsupported data before anything is written.

use super::input::Input;
use super::options::ImportOptions;
use crate::data::recent::RecentKeys;
use crate::data::record::{Item, describe_unsupported};
use crate::data::translate::{longest_stored_key, other_namespace, shown_key};
use crate::error::{Result, fail};
use crate::format::Format;
use crate::remote::loader::{KEY_BYTES_MAX, Loader};
use crate::report::{Observer, Progress};
use std::collections::{BTreeMap, BTreeSet};

const NAMESPACES_MAX: usize = 4096;
const KINDS_MAX: usize = 20;

#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) items: u64,
    pub(crate) namespaces: BTreeSet<String>,
    pub(crate) has_commands: bool,
    /// The number of items of each unsupported kind, with an example.
    unsupported: BTreeMap<String, (u64, String)>,
}

/// Marks an item that exceeds a limit of the target as unsupported.
pub(crate) fn within_limits(item: Item, loader: &Loader) -> Item {
    let exceeded = match &item {
        Item::Record(record) => loader.exceeded_limit(record.key.len(), record.value.longest_word()),
        Item::Command(_, words) => {
            let word_bytes = words.iter().map(Vec::len).max().unwrap_or(0);
            // Finding the keys takes time, and is needless for almost all commands.
            let key_bytes = if word_bytes > KEY_BYTES_MAX { longest_stored_key(words) } else { 0 };
            loader.exceeded_limit(key_bytes, word_bytes)
        }
        _ => None,
    };

    match (item, exceeded) {
        (Item::Record(record), Some(kind)) => {
            Item::Unsupported { namespace: record.namespace, kind, key: Some(record.key) }
        }
        (Item::Command(namespace, words), Some(kind)) => {
            Item::Unsupported { namespace, kind, key: shown_key(&words) }
        }
        (item, _) => item,
    }
}

impl Survey {
    /// Reads the whole input without writing anything, and collects its namespaces and unsupported items. Warns if a
    /// table or JSON Lines repeat a key.
    pub(crate) fn of(
        input: &Input,
        options: &ImportOptions,
        loader: &Loader,
        observer: &dyn Observer,
    ) -> Result<Survey> {
        let mut survey = Survey::default();
        let mut progress = Progress::new("checking", None);
        let mut seen = RecentKeys::default();
        let mut duplicates = 0u64;

        input.read(observer, &mut |item| {
            progress.advance(item.bytes(), observer);
            if let (Item::Record(record), Format::Csv | Format::JsonLines) = (&item, input.format) {
                duplicates += u64::from(!seen.insert(&record.namespace, &record.key));
            }
            if options.selects(&item) { survey.add(within_limits(item, loader)) } else { Ok(()) }
        })?;

        if duplicates > 0 {
            observer.note(&format!("{duplicates} records repeat an earlier key; the last one wins"));
        }
        Ok(Survey { items: progress.records, ..survey })
    }

    /// Records the namespaces that an item writes to, or counts it under its kind if it is unsupported.
    fn add(&mut self, item: Item) -> Result<()> {
        match item {
            Item::Record(record) => self.add_namespace(&record.namespace),
            Item::Index(index) => self.add_namespace(&index.namespace),
            Item::DroppedIndex(namespace, _) => self.add_namespace(&namespace),
            Item::Command(namespace, words) => {
                self.has_commands = true;
                self.add_namespace(&namespace)?;
                other_namespace(&words).map_or(Ok(()), |other| self.add_namespace(&other))
            }
            Item::Unsupported { namespace, kind, key } => {
                // The number of kinds is limited, to bound the memory and the length of the report.
                let fits = self.unsupported.len() < KINDS_MAX || self.unsupported.contains_key(&kind);
                let kind = if fits { kind } else { "other kinds".to_owned() };
                let (count, _) = self
                    .unsupported
                    .entry(kind)
                    .or_insert_with(|| (0, describe_unsupported(&namespace, key.as_deref())));
                *count += 1;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn add_namespace(&mut self, name: &str) -> Result<()> {
        if !self.namespaces.contains(name)
            && self.namespaces.insert(name.to_owned())
            && self.namespaces.len() > NAMESPACES_MAX
        {
            fail!("the input has more than {NAMESPACES_MAX} databases");
        }
        Ok(())
    }

    /// Returns the number of unsupported items with a list of their kinds, if there are any.
    pub(crate) fn unsupported(&self) -> Option<(u64, String)> {
        let lines = self
            .unsupported
            .iter()
            .map(|(kind, (count, example))| format!("\n  {count} × {kind}, such as the {example}"));
        let count = self.unsupported.values().map(|(count, _)| count).sum();
        (count > 0).then(|| (count, format!("Kvorum cannot import:{}", lines.collect::<String>())))
    }
}
