//! Reads all keys of a running server, in pages between which a transfer can be resumed.

use super::connection::{Endpoint, refusable};
use super::fetch::Fetcher;
use crate::data::recent::RecentKeys;
use crate::data::record::{Item, Namespace, Sink};
use crate::data::value::STRING_BYTES_MAX;
use crate::error::{Context as _, Result};
use crate::reply::Reply;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The remaining work of a scan.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct ScanPosition {
    pub(crate) namespaces: VecDeque<String>,
    /// The cursor in the first namespace.
    cursor: Option<String>,
    needs_libraries: bool,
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
        let escape = |byte: &u8| b"\\*?[]".contains(byte).then_some(b'\\').into_iter().chain([*byte]);
        let pattern = prefix.iter().flat_map(escape).chain(*b"*").collect();
        Ok(Scanner { fetcher, pattern, position, seen: RecentKeys::default(), identity, total })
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
        let payload = match refusable(self.fetcher.client.ask(&[b"FUNCTION", b"DUMP"]))? {
            Err(why) if why.contains("unknown command") => return Ok(()),
            other => other.context("cannot read the function libraries (--from leaves them out)")?,
        };
        let libraries = kvorum_model::restored_libraries(payload.bytes(), STRING_BYTES_MAX)
            .context("cannot decode the function libraries")?;
        libraries.into_iter().try_for_each(|code| sink(Item::Library(code.into())))
    }
}
