//! Reads all keys of a running server, in pages between which a transfer can be resumed.

use super::client::Client;
use super::connection::{Endpoint, refusable};
use super::fetch::Fetcher;
use super::history::{history_settings, resolve_all};
use crate::data::recent::RecentKeys;
use crate::data::record::{Item, Namespace, Sink};
use crate::data::value::STRING_BYTES_MAX;
use crate::error::{Context as _, Result, fail};
use crate::moment::{Moment, When};
use crate::reply::Reply;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// The remaining work of a scan.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct ScanPosition {
    pub(crate) namespaces: VecDeque<String>,
    /// The cursor in the first namespace.
    cursor: Option<String>,
    needs_libraries: bool,
    /// The moment of each namespace, if the past is read. A resumed scan keeps the moments of its first run.
    #[serde(default)]
    moments: BTreeMap<String, Moment>,
}

pub(crate) struct Scanner {
    fetcher: Fetcher,
    pattern: Vec<u8>,
    pub(crate) position: ScanPosition,
    /// `SCAN` can repeat a key, and Redis refuses a file that does.
    pub(crate) seen: RecentKeys,
    /// The identity of the server, which changes when its cursors become invalid.
    pub(crate) identity: String,
    /// An estimate of the number of keys.
    pub(crate) total: Option<u64>,
}

impl Scanner {
    /// Prepares a scan of one namespace or of all. Function libraries belong only to a scan of everything.
    pub(crate) fn open(endpoint: &Endpoint, only: Option<&str>, prefix: &[u8]) -> Result<Scanner> {
        let mut fetcher = Fetcher::connect(endpoint)?;
        let client = &mut fetcher.client;
        let (info, listed) = (client.info("default")?, refusable(client.ask(&[b"NAMESPACE", b"LIST"]))?);
        let is_kvorum = !listed.as_ref().is_err_and(|why| why.contains("unknown command"));
        let sizes = info.databases();
        let names = match only {
            Some(name) => vec![name.to_owned()],
            None if is_kvorum => listed
                .context("cannot list the namespaces")?
                .items()
                .iter()
                .map(|row| row.field("name").text())
                .collect(),
            None => sizes.keys().cloned().collect(),
        };
        let mut position =
            ScanPosition { needs_libraries: only.is_none() && prefix.is_empty(), ..ScanPosition::default() };
        for name in names {
            if !client.is_empty(&name)? {
                position.namespaces.push_back(name);
            }
        }
        let total = position
            .namespaces
            .iter()
            .map(|name| sizes.get(name))
            .sum::<Option<u64>>()
            .filter(|_| prefix.is_empty());
        let identity = format!("{} {}", endpoint.address, if is_kvorum { "" } else { info.get("run_id") });
        let pattern = prefix_pattern(prefix);
        Ok(Scanner { fetcher, pattern, position, seen: RecentKeys::default(), identity, total })
    }

    /// Makes a scan that has not begun read the past. `only` is the argument of [`Scanner::open`].
    pub(crate) fn read_as_of(&mut self, only: Option<&str>, when: &When) -> Result<()> {
        let client = &mut self.fetcher.client;
        let names = match only {
            Some(name) => vec![name.to_owned()],
            None => namespaces_with_history(client, &self.position.namespaces)?,
        };
        self.position.moments = names.iter().cloned().zip(resolve_all(client, &names, when)?).collect();
        self.position.namespaces.clear();
        for name in names {
            client.read_as_of(&name, &self.position.moments[&name]);
            if !client.is_empty(&name)? {
                self.position.namespaces.push_back(name);
            }
        }
        self.total = None;
        Ok(())
    }

    /// Passes the next page to `sink`. Returns `false` if the scan was already complete.
    pub(crate) fn next_page(&mut self, sink: Sink<'_>) -> Result<bool> {
        if std::mem::take(&mut self.position.needs_libraries) {
            return self.read_libraries(sink).map(|()| true);
        }
        let Some(namespace) = self.position.namespaces.front().map(|name| Namespace::from(name.as_str()))
        else {
            return Ok(false);
        };
        if let Some(moment) = self.position.moments.get(&*namespace) {
            self.fetcher.client.read_as_of(&namespace, moment);
        }
        let cursor = self.position.cursor.as_deref().unwrap_or("0").as_bytes();
        let page = self
            .fetcher
            .client
            .call(&namespace, &[b"SCAN", cursor, b"MATCH", &self.pattern, b"COUNT", b"500"])?;
        let keys: Vec<&[u8]> = page
            .at(1)
            .items()
            .iter()
            .map(Reply::bytes)
            .filter(|key| self.seen.insert(&namespace, key))
            .collect();
        self.fetcher.fetch(&namespace, &keys, &mut |_, item| sink(item))?;
        self.position.cursor = Some(page.at(0).text()).filter(|cursor| cursor != "0");
        if self.position.cursor.is_none() {
            self.position.namespaces.pop_front();
        }
        Ok(true)
    }

    fn read_libraries(&mut self, sink: Sink<'_>) -> Result<()> {
        // Libraries have no history, and the scan's own client may read the past.
        let mut client = Client::connect(&self.fetcher.client.endpoint)?;
        let payload = match refusable(client.ask(&[b"FUNCTION", b"DUMP"]))? {
            Err(why) if why.contains("unknown command") => return Ok(()),
            other => other.context("cannot read the function libraries (--from leaves them out)")?,
        };
        let libraries = kvorum_model::restored_libraries(payload.bytes(), STRING_BYTES_MAX)
            .context("cannot decode the function libraries")?;
        libraries.into_iter().try_for_each(|code| sink(Item::Library(code.into())))
    }
}

/// Returns the pattern that matches the keys with a prefix.
pub(crate) fn prefix_pattern(prefix: &[u8]) -> Vec<u8> {
    let escape = |byte: &u8| b"\\*?[]".contains(byte).then_some(b'\\').into_iter().chain([*byte]);
    prefix.iter().flat_map(escape).chain(*b"*").collect()
}

/// Returns the namespaces that have history. Fails if one of `in_use` has none, because its keys would be missing.
fn namespaces_with_history(client: &mut Client, in_use: &VecDeque<String>) -> Result<Vec<String>> {
    let settings = history_settings(client).context("cannot list the namespaces")?;
    let names: Vec<_> = settings.into_iter().map(|setting| setting.namespace).collect();
    if let Some(name) = in_use.iter().find(|name| !names.contains(name)) {
        fail!("namespace {name} contains keys but has no history: export each of the others with --from");
    }
    if names.is_empty() {
        fail!("no namespace has history");
    }
    Ok(names)
}
