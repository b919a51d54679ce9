//! A connection that is reopened after a failure, with the queries that several transfers need.

use super::connection::{Connection, Endpoint, refusable};
use super::own_keys::is_own_key;
use super::pace::limit_in;
use crate::clock;
use crate::data::value::STRING_BYTES_MAX;
use crate::error::{Context as _, Error, Result, fail, printable};
use crate::moment::Moment;
use crate::reply::Reply;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long a server may be unavailable before the transfer stops.
const RETRY_FOR: Duration = Duration::from_secs(60);

/// How often an attempt may exceed the user's rate of requests. Each time slows the next one down, so time is no measure.
const LIMITED_ATTEMPTS_MAX: u32 = 20;

/// The number of databases that are tried at a server that does not list them.
const PROBED_DATABASES_MAX: u32 = 1024;

/// The heading of a section of `INFO`, which [`Info`] keeps as a field without a value.
const KEYSPACE: &str = "# Keyspace";

/// The databases that have keys, each with their number if it is known.
pub(crate) type Databases = BTreeMap<String, Option<u64>>;

pub(crate) struct Client {
    pub(crate) endpoint: Endpoint,
    connection: Option<Connection>,
    /// The namespace and moment that every connection must read, also after it was reopened.
    past: Option<(String, Moment)>,
    retries: bool,
}

/// The reply to `INFO`.
pub(crate) struct Info(pub(crate) BTreeMap<String, String>);

impl Info {
    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns a numeric field, or 0 if it is absent.
    pub(crate) fn number(&self, name: &str) -> u64 {
        self.get(name).parse().unwrap_or(0)
    }

    fn parse(reply: &Reply) -> Info {
        let text = reply.text();
        let pairs =
            text.lines().filter_map(|line| line.split_once(':').or((line == KEYSPACE).then_some((line, ""))));
        Info(pairs.map(|(name, value)| (printable(name.as_bytes()), printable(value.as_bytes()))).collect())
    }

    pub(crate) fn listed_databases(&self) -> Databases {
        let parse = |(name, value): (&String, &String)| {
            let keys = value.strip_prefix("keys=")?.split(',').next()?.parse().ok();
            Some((name.strip_prefix("db")?.to_owned(), keys))
        };
        self.0.iter().filter_map(parse).collect()
    }
}

/// The size of a namespace that has a `max-size`, as the server last measured it.
pub(crate) struct Usage {
    pub(crate) bytes: u64,
    pub(crate) bytes_max: u64,
    pub(crate) evicts: bool,
}

impl Client {
    /// Connects to a server. The first connection to an endpoint is not retried, so that a wrong address is reported at
    /// once. A later one is retried by the client's first command.
    pub(crate) fn connect(endpoint: &Endpoint) -> Result<Client> {
        let connection = match Connection::open(endpoint) {
            Err(Error::Transient(_)) if endpoint.was_reached.load(Relaxed) => None,
            opened => Some(opened?),
        };

        endpoint.was_reached.store(true, Relaxed);
        Ok(Client { endpoint: endpoint.clone(), connection, past: None, retries: true })
    }

    /// Connects for a caller that turns to another server if this one fails or is silent for `timeout`.
    pub(crate) fn without_retries(endpoint: &Endpoint, timeout: Duration) -> Result<Client> {
        let connection = Some(Connection::with_timeout(endpoint, timeout)?);
        Ok(Client { endpoint: endpoint.clone(), connection, past: None, retries: false })
    }

    /// Makes all later commands read a namespace as of `moment`. Other namespaces can then not be used.
    pub(crate) fn read_as_of(&mut self, namespace: &str, moment: &Moment) {
        self.past = Some((namespace.to_owned(), moment.clone()));
    }

    /// Runs `work` in a namespace, and repeats it on a new connection after transient errors, for up to `RETRY_FOR`. A
    /// failed attempt may have taken effect.
    pub(crate) fn retry<T>(
        &mut self,
        namespace: &str,
        mut work: impl FnMut(&mut Connection) -> Result<T>,
    ) -> Result<T> {
        if let Some((other, _)) = self.past.as_ref().filter(|(past, _)| past != namespace) {
            fail!("cannot use namespace {namespace} while reading the past of namespace {other}");
        }

        let mut first_failure = None;
        let mut limited_attempts = 0;
        let mut pause = Duration::from_millis(100);
        loop {
            // An error drops the connection, because it may have unread replies.
            let connection = self.connection.take().map_or_else(|| Connection::open(&self.endpoint), Ok);
            let result = connection.and_then(|mut connection| {
                connection.select(namespace)?;
                connection.read_as_of(self.past.as_ref().map(|(_, moment)| moment))?;
                work(&mut connection).inspect(|_| self.connection = Some(connection))
            });

            let Err(Error::Transient(why)) = result else { return result };
            if !self.retries {
                return Err(Error::Transient(why));
            }

            // A refusal because of the rate of requests has already slowed the connection down, and shows that the
            // server is up. So it needs no pause, and does not count towards the time limit.
            if limit_in(&why).is_some() && limited_attempts < LIMITED_ATTEMPTS_MAX {
                limited_attempts += 1;
                first_failure = None;
                continue;
            }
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
        Ok(Info::parse(&self.ask(&[b"INFO", section.as_bytes()])?))
    }

    /// Returns the databases of a Redis. If `INFO` lists none, the server may be hiding them, so each is tried.
    pub(crate) fn databases(&mut self) -> Result<Databases> {
        let info = refusable(self.info("keyspace"))?.or_else(|_| self.info("default"))?;
        let listed = info.listed_databases();
        if !listed.is_empty() {
            return Ok(listed);
        }

        self.retry("0", |connection| {
            let mut found = Databases::new();
            for database in (0..PROBED_DATABASES_MAX).map(|number| number.to_string()) {
                match connection.try_select(&database)? {
                    // Without the keyspace section, an empty list proves nothing, so keys could be missed.
                    Err(why) if why.starts_with("NOPERM") && !info.0.contains_key(KEYSPACE) => {
                        fail!("the source hides its databases in INFO, and refuses SELECT {database} ({why}): allow that, or pass --from")
                    }
                    // Any other refusal is taken for the end of the databases.
                    Err(_) => break,
                    Ok(()) => {}
                }
                if scan_finds(&mut |words| connection.call(words), |_| true)? {
                    found.insert(database, None);
                }
            }
            Ok(found)
        })
    }

    /// Returns the size and the limit of a Kvorum namespace, or `None` if it has no limit or does not reveal it.
    pub(crate) fn usage(&mut self, namespace: &str) -> Result<Option<Usage>> {
        let Ok(reply) = refusable(self.call(namespace, &[b"INFO", b"memory"]))? else { return Ok(None) };
        let info = Info::parse(&reply);

        let bytes = info.number("maxmemory_used");
        let bytes_max = info.number("maxmemory");
        let evicts = info.get("maxmemory_policy") != "noeviction";
        Ok((bytes_max > 0).then_some(Usage { bytes, bytes_max, evicts }))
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
        self.has_key(namespace, |_| true).map(|has_key| !has_key)
    }

    /// Returns whether a namespace has keys other than those that transfers use for themselves.
    pub(crate) fn has_data(&mut self, namespace: &str) -> Result<bool> {
        self.has_key(namespace, |key| !is_own_key(key))
    }

    fn has_key(&mut self, namespace: &str, matches: fn(&[u8]) -> bool) -> Result<bool> {
        scan_finds(&mut |words| self.call(namespace, words), matches)
    }
}

/// Sends `SCAN` through `call` until it lists a key that matches, or ends. Returns whether it has found one.
fn scan_finds(call: &mut dyn FnMut(&[&[u8]]) -> Result<Reply>, matches: fn(&[u8]) -> bool) -> Result<bool> {
    let mut cursor = "0".to_owned();
    loop {
        let page = call(&[b"SCAN", cursor.as_bytes()])?;
        let has_key = page.at(1).items().iter().any(|key| matches(key.bytes()));
        cursor = page.at(0).text();
        if cursor == "0" || has_key {
            return Ok(has_key);
        }
    }
}
