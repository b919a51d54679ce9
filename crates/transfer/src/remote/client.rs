//! A connection that is reopened after a failure, with the queries that several transfers need.

use super::connection::{Connection, Endpoint, refusable};
use crate::clock;
use crate::data::value::STRING_BYTES_MAX;
use crate::error::{Context as _, Error, Result, fail, printable};
use crate::moment::Moment;
use crate::reply::Reply;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a server may be unavailable before the transfer stops.
const RETRY_FOR: Duration = Duration::from_secs(60);

pub(crate) struct Client {
    pub(crate) endpoint: Endpoint,
    connection: Option<Connection>,
    /// The namespace and moment that every connection must read, also after it was reopened.
    past: Option<(String, Moment)>,
}

/// The reply to `INFO`.
pub(crate) struct Info(pub(crate) BTreeMap<String, String>);

impl Info {
    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns the number of keys of each database that has any.
    pub(crate) fn databases(&self) -> BTreeMap<String, u64> {
        let parse = |(name, value): (&String, &String)| {
            let keys = value.strip_prefix("keys=")?.split(',').next()?.parse().ok()?;
            Some((name.strip_prefix("db")?.to_owned(), keys))
        };
        self.0.iter().filter_map(parse).collect()
    }
}

impl Client {
    /// Connects without retrying, so that a wrong address is reported at once.
    pub(crate) fn connect(endpoint: &Endpoint) -> Result<Client> {
        Ok(Client { endpoint: endpoint.clone(), connection: Some(Connection::open(endpoint)?), past: None })
    }

    /// Makes all later commands read a namespace as of `moment`. Other namespaces can then not be used.
    pub(crate) fn read_as_of(&mut self, namespace: &str, moment: &Moment) {
        self.past = Some((namespace.to_owned(), moment.clone()));
    }

    /// Runs `work` in a namespace, and repeats it after transient errors. A failed attempt may have taken effect.
    pub(crate) fn retry<T>(
        &mut self,
        namespace: &str,
        mut work: impl FnMut(&mut Connection) -> Result<T>,
    ) -> Result<T> {
        if let Some((other, _)) = self.past.as_ref().filter(|(past, _)| past != namespace) {
            fail!("cannot use namespace {namespace} while reading the past of namespace {other}");
        }
        let (mut first_failure, mut pause) = (None, Duration::from_millis(100));
        loop {
            // An error drops the connection, because it may have unread replies.
            let connection = self.connection.take().map_or_else(|| Connection::open(&self.endpoint), Ok);
            let result = connection.and_then(|mut connection| {
                connection.select(namespace)?;
                connection.read_as_of(self.past.as_ref().map(|(_, moment)| moment))?;
                work(&mut connection).inspect(|_| self.connection = Some(connection))
            });
            let Err(Error::Transient(why)) = result else { return result };
            if first_failure.get_or_insert_with(clock::now).elapsed() > RETRY_FOR {
                fail!("{why} (retried for {} s)", RETRY_FOR.as_secs());
            }
            clock::pause(pause);
            pause = (pause * 2).min(Duration::from_secs(2));
        }
    }

    /// Runs a command that can safely be repeated.
    pub(crate) fn call(&mut self, namespace: &str, words: &[&[u8]]) -> Result<Reply> {
        self.retry(namespace, |connection| refusable(connection.call(words)))?.map_err(Error::Refused)
    }

    /// Like [`Client::call`], for a command that does not depend on the namespace.
    pub(crate) fn ask(&mut self, words: &[&[u8]]) -> Result<Reply> {
        let selected = self.connection.as_ref().map_or("0", Connection::namespace);
        let namespace = self.past.as_ref().map_or(selected, |(namespace, _)| namespace).to_owned();
        self.call(&namespace, words)
    }

    /// Returns the server's time in Unix milliseconds.
    pub(crate) fn time_ms(&mut self) -> Result<u64> {
        let time = self.ask(&[b"TIME"])?;
        let part = |index| time.at(index).text().parse::<u64>().context("invalid reply to TIME");
        Ok(part(0)?.saturating_mul(1000).saturating_add(part(1)? / 1000))
    }

    pub(crate) fn info(&mut self, section: &str) -> Result<Info> {
        let text = self.ask(&[b"INFO", section.as_bytes()])?.text();
        let pairs = text.lines().filter_map(|line| line.split_once(':'));
        Ok(Info(
            pairs.map(|(name, value)| (printable(name.as_bytes()), printable(value.as_bytes()))).collect(),
        ))
    }

    /// Returns a setting, or an empty string if the server does not reveal it.
    pub(crate) fn setting(&mut self, name: &str) -> Result<String> {
        Ok(refusable(self.ask(&[b"CONFIG", b"GET", name.as_bytes()]))?
            .map(|reply| reply.at(1).text())
            .unwrap_or_default())
    }

    /// Returns the size of the largest argument that the server accepts.
    pub(crate) fn value_bytes_max(&mut self) -> Result<usize> {
        Ok(self.setting("proto-max-bulk-len")?.parse().unwrap_or(STRING_BYTES_MAX))
    }

    pub(crate) fn is_empty(&mut self, namespace: &str) -> Result<bool> {
        let mut cursor = "0".to_owned();
        loop {
            let page = self.call(namespace, &[b"SCAN", cursor.as_bytes()])?;
            cursor = page.at(0).text();
            if cursor == "0" || !page.at(1).items().is_empty() {
                return Ok(page.at(1).items().is_empty());
            }
        }
    }
}
