//! Reads the libraries, indexes and keys of a running server, in pages between which a transfer can be resumed.

use super::client::{Client, Databases, Info};
use super::cluster::{ClusterScan, is_in_cluster, node_at, node_id, owners};
use super::connection::{Endpoint, refusable};
use super::fetch::Fetcher;
use super::history::{history_settings, resolve_all};
use super::indexes::read_indexes;
use super::own_keys::is_own_key;
use super::source::SourceReader;
use super::visibility::{hidden_keys, hidden_namespaces};
use super::write_count::count_writes;
use crate::data::recent::RecentKeys;
use crate::data::record::{Index, Item, Namespace, Sink};
use crate::data::value::STRING_BYTES_MAX;
use crate::error::{Context as _, Error, Result, fail};
use crate::moment::{Moment, When};
use crate::reply::Reply;
use kvorum_model::Content;
use kvorum_model::rdb::{open_payload, seal_payload};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

#[derive(Clone, Copy, Default)]
pub(crate) struct ScanOptions<'o> {
    /// The only namespace to read. Function libraries belong only to a scan of everything.
    pub(crate) only: Option<&'o str>,
    pub(crate) prefix: &'o [u8],
    pub(crate) bytes_per_second: Option<u64>,
    /// Whether to leave out the other nodes of a cluster.
    pub(crate) single_node: bool,
    /// Whether to report keys of a Kvorum that are deleted during the scan. Those of a Redis are always reported,
    /// because the scan itself may have caused their eviction.
    pub(crate) reports_deletions: bool,
}

/// The remaining work of a scan.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct ScanPosition {
    /// In a cluster, the namespaces that remain at the current node.
    pub(crate) namespaces: VecDeque<String>,
    /// The cursor in the first namespace.
    cursor: Option<String>,
    needs_libraries: bool,
    #[serde(default)]
    needs_indexes: bool,
    /// The moment of each namespace, if the past is read. A resumed scan keeps the moments of its first run.
    #[serde(default)]
    moments: BTreeMap<String, Moment>,
    #[serde(default)]
    cluster: Option<ClusterScan>,
    /// The number of keys that a Redis had evicted when its scan began.
    #[serde(default)]
    evicted_keys: Option<u64>,
    /// The number of writes that a Redis had executed when the scan began, if there must be no further one.
    #[serde(default)]
    writes: Option<u64>,
}

pub(crate) struct Scanner {
    /// The server that the user has named. In a cluster, `reader` moves on to other nodes.
    seed: Endpoint,
    reader: SourceReader,
    pattern: Vec<u8>,
    run_id: String,
    pub(crate) position: ScanPosition,
    /// The indexes of each namespace that has some, or why the server does not list them.
    indexes: BTreeMap<String, Result<Vec<Index>, String>>,
    /// `SCAN` can repeat a key, and Redis refuses a file that does.
    pub(crate) seen: RecentKeys,
    /// The identity of the server, which changes when its cursors become invalid.
    pub(crate) identity: String,
    /// An estimate of the number of keys.
    pub(crate) total: Option<u64>,
    /// Messages about the server for the user.
    pub(crate) notes: Vec<String>,
}

impl Scanner {
    /// Prepares a scan of one namespace or of all: finds out whether the server is a Redis or a Kvorum and whether it
    /// is in a cluster, lists the namespaces to read, and estimates their number of keys.
    pub(crate) fn open(endpoint: &Endpoint, options: &ScanOptions<'_>) -> Result<Scanner> {
        let mut fetcher = Fetcher::connect(endpoint)?;
        let mut notes = Vec::new();
        let client = &mut fetcher.client;
        let ScanOptions { only, prefix, .. } = *options;
        let info = client.info("default")?;
        let listed = refusable(client.ask(&[b"NAMESPACE", b"LIST"]))?;

        let is_redis = listed.as_ref().is_err_and(|why| why.contains("unknown command"));
        let is_cluster_node = is_in_cluster(client, &info)?;
        let is_cluster = is_cluster_node && !options.single_node;

        let sizes = if is_cluster {
            cluster_sizes(client, &mut notes)?
        } else if is_redis && only.is_none() {
            client.databases()?
        } else {
            info.listed_databases()
        };
        let mut names = match only {
            Some(name) => vec![name.to_owned()],
            None if is_redis => sizes.keys().cloned().collect(),
            None => {
                let listed = listed.context("cannot list the namespaces")?;
                listed.items().iter().map(|row| row.field("name").text()).collect()
            }
        };
        // Redis lists all keys, so that reading a forbidden one fails.
        if !is_redis {
            notes.extend(hidden_namespaces(&names).filter(|_| only.is_none()));
            if is_cluster_node && only.is_none() {
                keep_database_zero(&mut names, &sizes)?;
            }
            notes.extend(hidden_keys(client, &names, prefix)?);
        }

        let mut position =
            ScanPosition { needs_libraries: only.is_none() && prefix.is_empty(), ..ScanPosition::default() };
        position.cluster = is_cluster.then(|| ClusterScan::new(names.clone()));
        // A prefix selects only keys.
        position.needs_indexes = prefix.is_empty();
        let id = if is_cluster { node_id(client)? } else { server_id(&info, is_redis).to_owned() };
        let mut scanner = Scanner {
            seed: endpoint.clone(),
            reader: SourceReader::new(
                fetcher,
                is_redis,
                options.reports_deletions,
                options.bytes_per_second,
            )?,
            pattern: prefix_pattern(prefix),
            run_id: info.get("run_id").to_owned(),
            position,
            indexes: BTreeMap::new(),
            seen: RecentKeys::default(),
            identity: format!("{} {id}", endpoint.address),
            total: None,
            notes,
        };

        // Redis has indexes only in database 0, which need not have keys, but lists them in the others too.
        let is_redis_itself = is_redis && info.get("valkey_version").is_empty();
        if is_redis && only.is_none() && !names.iter().any(|name| name == "0") {
            scanner.find_indexes("0")?;
        }
        for name in &names {
            scanner.add_namespace(name, !is_redis_itself || name == "0")?;
        }
        if let Some(name) = only
            && scanner.position.namespaces.is_empty()
        {
            scanner.notes.push(format!("warning: database {name} has no keys"));
        }

        if prefix.is_empty() && (is_redis || !is_cluster) {
            // The total is unknown if the size of any namespace is.
            scanner.total = scanner.position.namespaces.iter().map(|name| *sizes.get(name)?).sum();
        }
        Ok(scanner)
    }

    /// Adds what a namespace holds to the work of a scan that has not begun.
    fn add_namespace(&mut self, name: &str, may_have_indexes: bool) -> Result<()> {
        for content in Content::ALL {
            match content {
                Content::Keys => {
                    // In a cluster, a namespace that is empty at this node may have keys at others.
                    if self.position.cluster.is_some() || self.reader.fetcher.client.has_data(name)? {
                        self.position.namespaces.push_back(name.to_owned());
                    }
                }
                Content::Indexes if may_have_indexes => self.find_indexes(name)?,
                Content::Indexes => {}
                // The destination of a scan is another namespace, which has its own.
                Content::Settings | Content::History | Content::RequestIds => {}
            }
        }
        Ok(())
    }

    fn find_indexes(&mut self, namespace: &str) -> Result<()> {
        self.indexes.remove(namespace);
        if self.position.needs_indexes {
            let found = refusable(read_indexes(&mut self.reader.fetcher.client, namespace))?;
            if !found.as_ref().is_ok_and(Vec::is_empty) {
                self.indexes.insert(namespace.to_owned(), found);
            }
        }
        Ok(())
    }

    /// Returns the namespaces with keys or indexes, for a scan that has not begun.
    pub(crate) fn namespaces(&self) -> BTreeSet<String> {
        let with_indexes = self.indexes.iter().filter(|(_, found)| found.is_ok()).map(|(name, _)| name);
        self.position.namespaces.iter().chain(with_indexes).cloned().collect()
    }

    /// Makes a scan that has not begun end with an invalid item if the server is written meanwhile. Returns `false` if
    /// that cannot be detected, because the server is not a single Redis or hides its statistics.
    pub(crate) fn detect_writes(&mut self) -> Result<bool> {
        if self.reader.is_redis && self.position.cluster.is_none() {
            self.position.writes = count_writes(&mut self.reader.fetcher.client)?;
        }
        Ok(self.position.writes.is_some())
    }

    /// Continues at the position of an interrupted scan.
    pub(crate) fn resume(&mut self, position: ScanPosition) -> Result<()> {
        // Writes since the first run count, unless this run accepts them.
        let writes = self.position.writes.map(|now| position.writes.unwrap_or(now));
        self.position = ScanPosition { writes, ..position };
        let node = self.position.cluster.as_mut().and_then(|cluster| cluster.resume(&self.seed));
        node.map_or(Ok(()), |node| self.reader.connect(&node))
    }

    /// Returns whether the scan may have passed on a key twice: a slot was read again after it had moved, and
    /// the set of seen keys no longer remembers all of them.
    pub(crate) fn may_repeat_keys(&self) -> bool {
        self.seen.has_forgotten && self.position.cluster.as_ref().is_some_and(|cluster| cluster.repeats_slots)
    }

    /// Makes a scan that has not begun read the namespaces as they were at `when`. `only` is that of the [`ScanOptions`].
    pub(crate) fn read_as_of(&mut self, only: Option<&str>, when: &When) -> Result<()> {
        let client = &mut self.reader.fetcher.client;
        let names = match only {
            Some(name) => vec![name.to_owned()],
            None if self.position.cluster.is_some() => self.position.namespaces.clone().into(),
            None => namespaces_with_history(client, &self.position.namespaces)?,
        };
        self.position.moments = names.iter().cloned().zip(resolve_all(client, &names, when)?).collect();

        // The namespaces that had keys then need not be those that have keys now, and their sizes are unknown.
        self.position.namespaces.clear();
        for name in names {
            self.reader.fetcher.client.read_as_of(&name, &self.position.moments[&name]);
            let may_have_indexes = true;
            self.add_namespace(&name, may_have_indexes)?;
        }
        self.total = None;
        Ok(())
    }

    /// Passes the next page to `sink`: first the function libraries and the indexes if they are wanted, and then the keys
    /// of one `SCAN` reply each. Moves on to the next namespace or cluster node as needed. Returns `false` if the scan was
    /// already complete.
    pub(crate) fn next_page(&mut self, sink: Sink<'_>) -> Result<bool> {
        if std::mem::take(&mut self.position.needs_libraries) {
            return self.read_libraries(sink).map(|()| true);
        }
        if std::mem::take(&mut self.position.needs_indexes) {
            return self.pass_indexes(sink).map(|()| true);
        }

        if let Some(cluster) = &mut self.position.cluster
            && !cluster.is_at_node()
        {
            let Some(node) = cluster.begin_node(&self.seed)? else { return Ok(false) };
            self.position.namespaces = cluster.namespaces.clone().into();
            self.position.cursor = None;
            self.position.evicted_keys = None;
            self.reader.connect(&node)?;
        }

        let Some(namespace) = self.position.namespaces.front().map(|name| Namespace::from(name.as_str()))
        else {
            return Ok(false);
        };

        let client = &mut self.reader.fetcher.client;
        if let Some(moment) = self.position.moments.get(&*namespace) {
            client.read_as_of(&namespace, moment);
        }
        // `end_server` compares with this count, to learn whether keys were evicted during the scan.
        if self.reader.is_redis && self.position.evicted_keys.is_none() {
            self.position.evicted_keys = Some(client.info("stats")?.number("evicted_keys"));
        }

        let cursor = self.position.cursor.as_deref().unwrap_or("0").as_bytes();
        let page = client.call(&namespace, &[b"SCAN", cursor, b"MATCH", &self.pattern, b"COUNT", b"500"])?;
        self.read_keys(&namespace, page.at(1).items(), sink)?;

        self.position.cursor = Some(page.at(0).text()).filter(|cursor| cursor != "0");
        if self.position.cursor.is_none() {
            self.position.namespaces.pop_front();
        }

        // All slots that were to be read at this node may have moved away.
        let has_no_slots = self.position.cluster.as_ref().is_some_and(|cluster| !cluster.is_at_node());
        if self.position.namespaces.is_empty() || has_no_slots {
            self.end_server(sink)?;
        }
        Ok(true)
    }

    /// Reads the keys that `SCAN` has listed and passes them to `sink`, except those already seen, the transfers' own,
    /// and in a cluster those of slots that are not read at this node. A redirect leaves its slot for a later scan.
    fn read_keys(&mut self, namespace: &Namespace, listed: &[Reply], sink: Sink<'_>) -> Result<()> {
        loop {
            let cluster = &mut self.position.cluster;
            let seen = &mut self.seen;
            let is_wanted = |key: &&[u8]| {
                !is_own_key(key)
                    && !seen.contains(namespace, key)
                    && cluster.as_ref().is_none_or(|cluster| cluster.wants(key))
            };
            let keys: Vec<&[u8]> = listed.iter().map(Reply::bytes).filter(is_wanted).collect();

            let result = self.reader.read(namespace, &keys, &mut |index, item| {
                if !seen.insert(namespace, keys[index]) {
                    return Ok(());
                }
                // The destination's errors must not be taken for those of the source, which are retried.
                sink(item).map_err(|error| match error {
                    Error::Transient(why) | Error::Moved(why) => Error::Failed(why),
                    other => other,
                })
            });

            match (result, cluster) {
                (Err(Error::Moved(redirect)), Some(cluster)) => cluster.postpone(&self.seed, &redirect)?,
                (result, _) => return result,
            }
        }
    }

    /// Ends the scan of one server, and checks that it has not missed keys without noticing: a restart of a single Redis
    /// is an error, and evictions and unwanted writes are passed to `sink` as invalid items. In a cluster, it completes
    /// the slots that have stayed at the node.
    fn end_server(&mut self, sink: Sink<'_>) -> Result<()> {
        if let Some(before) = self.position.evicted_keys {
            let client = &mut self.reader.fetcher.client;
            let info = client.info("default")?;
            let address = client.endpoint.address.clone();
            if self.position.cluster.is_none() && info.get("run_id") != self.run_id {
                fail!("{address} has restarted during the scan, so keys may be missing: pass --restart");
            }

            // `SCAN` does not list a key that is evicted before the scan reaches it.
            let evicted = info.number("evicted_keys").saturating_sub(before);
            if evicted > 0 && info.get("maxmemory_policy").starts_with("allkeys") {
                sink(Item::Invalid(format!(
                    "keys of unknown names: {address} evicted {evicted} keys during the scan, which may not have been read"
                )))?;
            }
        }

        let client = &mut self.reader.fetcher.client;
        if self.position.writes.is_some() && count_writes(client)? != self.position.writes {
            sink(Item::Invalid(format!(
                "keys of unknown names: {} was written during the scan, so they may be missing or from different \
                 moments; stop the writes, use `kvorum migrate`, or accept this with --scan",
                client.endpoint.address
            )))?;
        }

        self.position.cluster.as_mut().map_or(Ok(()), |cluster| cluster.end_node(&self.seed))
    }

    /// Passes the indexes to `sink`, and an invalid item for each namespace whose indexes are unknown.
    fn pass_indexes(&mut self, sink: Sink<'_>) -> Result<()> {
        for (namespace, found) in std::mem::take(&mut self.indexes) {
            match found {
                Ok(indexes) => indexes.into_iter().try_for_each(|index| sink(Item::Index(index)))?,
                Err(why) => sink(Item::Invalid(format!("search indexes of namespace {namespace}: {why}")))?,
            }
        }
        Ok(())
    }

    /// Passes the function libraries to `sink`. In a cluster, each primary can have its own, so all are asked.
    fn read_libraries(&mut self, sink: Sink<'_>) -> Result<()> {
        // Libraries have no history, and the scan's own client may read the past.
        let mut client = Client::connect(&self.seed)?;
        let mut lists = vec![libraries(&mut client)?];
        if self.position.cluster.is_some() {
            for address in owners(&mut client)?.keys() {
                lists.push(libraries(&mut Client::connect(&node_at(&self.seed, address))?)?);
            }
        }

        for code in merge_libraries(&lists) {
            sink(Item::Library(code))?;
        }
        Ok(())
    }
}

/// Returns the source code of a server's function libraries.
pub(crate) fn libraries(client: &mut Client) -> Result<Vec<Vec<u8>>> {
    let payload = match refusable(client.ask(&[b"FUNCTION", b"DUMP"]))? {
        Err(why) if why.contains("unknown command") => return Ok(Vec::new()),
        other => other.context("cannot read the function libraries (--from leaves them out)")?,
    };

    // Unlike `FUNCTION RESTORE`, a transfer accepts any version of the format, so the payload is sealed again with
    // Kvorum's own version before it is decoded.
    let undecodable = "cannot decode the function libraries";
    let (_, body) = open_payload(payload.bytes()).map_err(Error::from).context(undecodable)?;
    let libraries = kvorum_model::restored_libraries(&seal_payload(body.to_vec()), STRING_BYTES_MAX)
        .context(undecodable)?;
    Ok(libraries.into_iter().map(Vec::from).collect())
}

/// Combines the libraries of the primaries of a cluster, each of which can have its own. Of several with one name, the
/// first is kept.
pub(crate) fn merge_libraries(lists: &[Vec<Vec<u8>>]) -> Vec<Vec<u8>> {
    let mut names = BTreeSet::new();
    let mut codes = lists.concat();
    codes.retain(|code| library_name(code).is_none_or(|name| names.insert(name)));
    codes
}

/// Returns the name in the first line of a library's source code.
pub(crate) fn library_name(code: &[u8]) -> Option<String> {
    let header = std::str::from_utf8(code.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?).ok()?;
    header.split_whitespace().find_map(|word| word.strip_prefix("name=")).map(str::to_owned)
}

/// A scan of the names of the keys in one namespace of one server.
#[derive(Default)]
pub(crate) struct KeyCursor(Option<String>);

impl KeyCursor {
    /// Returns the next page of key names, without the transfers' own keys, or `None` after the last. A page may be
    /// empty.
    pub(crate) fn next(&mut self, client: &mut Client, namespace: &str) -> Result<Option<Vec<Vec<u8>>>> {
        let cursor = match self.0.as_deref() {
            Some("0") => return Ok(None),
            cursor => cursor.unwrap_or("0"),
        };

        let page = client.call(namespace, &[b"SCAN", cursor.as_bytes(), b"COUNT", b"500"])?;
        self.0 = Some(page.at(0).text());
        let keys = page.at(1).items().iter().map(Reply::bytes).filter(|key| !is_own_key(key));
        Ok(Some(keys.map(Vec::from).collect()))
    }
}

/// Returns an id that differs for another server at the same address, and for a Redis that has restarted.
pub(crate) fn server_id(info: &Info, is_redis: bool) -> &str {
    match info.get("cluster_id") {
        _ if is_redis => info.get("run_id"),
        "" => info.get("store_id"),
        id => id,
    }
}

/// Returns the number of keys in each database of a cluster, summed over its primaries, or `None` where one does not
/// tell. There is at least one database. Also adds a message about the cluster to `notes`.
fn cluster_sizes(client: &mut Client, notes: &mut Vec<String>) -> Result<Databases> {
    let advice =
        "cannot read all primaries of the cluster (`import --single-node` reads only the named node)";
    let owners = owners(client).context(advice)?;

    let mut sizes = Databases::new();
    for address in owners.keys() {
        let databases =
            Client::connect(&node_at(&client.endpoint, address)).and_then(|mut node| node.databases());
        for (database, keys) in databases.context(advice)? {
            let sum = sizes.entry(database).or_insert(Some(0));
            *sum = sum.zip(keys).map(|(sum, keys)| sum + keys);
        }
    }
    if sizes.is_empty() {
        sizes.insert("0".to_owned(), Some(0));
    }

    notes.push(format!("the source is a cluster with {} primaries", owners.len()));
    Ok(sizes)
}

/// Restricts a scan to database 0, which is all that Kvorum serves to Redis Cluster clients. Fails if another
/// namespace may have keys.
fn keep_database_zero(names: &mut Vec<String>, sizes: &Databases) -> Result<()> {
    // `sizes` lists only numbered databases with keys, so it says nothing about a named namespace.
    let may_have_keys = |name: &&String| name.parse::<u64>().is_err() || sizes.contains_key(*name);
    if let Some(name) = names.iter().filter(|name| *name != "0").find(may_have_keys) {
        fail!(
            "the address for Redis Cluster clients does not serve namespace {name}: name the node's `resp` address, or pass --from 0"
        );
    }
    *names = vec!["0".to_owned()];
    Ok(())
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
