//! A client that spreads its requests over the nodes, and judges their errors.

use super::http::TIMEOUT;
use super::resp::{Command, Connection, Reply, is_refusal, is_unknown};
use super::words;
use crate::cluster::Cluster;
use crate::dice::{Dice, rng_for};
use crate::node::{Node, RESP_PORT};
use crate::report::brief;
use fastrand::Rng;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(150);

/// The number of consecutive `SET`s from which a leader takes its fast path.
pub(crate) const RUN_LENGTH: usize = 8;

/// Returns a pipeline for the fast paths of writes. It sets `key`, which has no hash tag, and others in its slot.
pub(crate) fn run_of_sets(key: &str, value: &str) -> Vec<Command> {
    let mut run = vec![words!["SET", key, value]];
    run.extend((1..RUN_LENGTH).map(|number| words!["SET", format!("{{{key}}}:{number}"), value]));
    run
}

/// Returns a transaction that runs each command in its database. It begins and ends in database 0.
pub(crate) fn transaction(commands: impl IntoIterator<Item = (&'static str, Command)>) -> Vec<Command> {
    let mut all = vec![words!["MULTI"]];
    let mut selected = "0";
    for (database, command) in commands.into_iter().chain([("0", words!["EXEC"])]) {
        if std::mem::replace(&mut selected, database) != database {
            all.push(words!["SELECT", database]);
        }
        all.push(command);
    }
    all
}

pub(crate) struct Client<'c> {
    pub(crate) cluster: &'c Cluster,
    /// Request ids are derived from the name, so it is unique within a run.
    pub(crate) name: String,
    /// The kind of the violations that it reports.
    pub(crate) workload: &'static str,
    pub(crate) rng: Rng,
    /// The number of retries depends on timing, so they do not draw from `rng`.
    routing: Rng,
    /// The namespace of the next request.
    pub(crate) namespace: String,
    /// Must be set before the first request.
    pub(crate) reads_at_followers: bool,
    /// If set, receives all requests.
    pub(crate) only_node: Option<&'c Node>,
    /// The node that has received the last request.
    pub(crate) node: &'c Node,
    /// The beginnings of errors that the workload judges by itself.
    pub(crate) tolerated: &'static [&'static str],
    pub(crate) timeout: Duration,
    /// The number of requests that had no error.
    pub(crate) successes: usize,
    /// The open connections by the numbers of their nodes, with the namespace that each has selected.
    connections: BTreeMap<usize, (Connection, String)>,
    /// The time at which the last request to each node began.
    last_uses: BTreeMap<usize, Duration>,
    serial: u64,
}

impl<'c> Client<'c> {
    pub(crate) fn new(cluster: &'c Cluster, name: &str, namespace: &str) -> Client<'c> {
        let mut rng = rng_for(cluster.setup.seed, name);
        Client {
            cluster,
            name: name.to_owned(),
            workload: "reply",
            routing: rng.fork(),
            rng,
            namespace: namespace.to_owned(),
            reads_at_followers: false,
            only_node: None,
            node: &cluster.nodes[0],
            tolerated: &[],
            timeout: TIMEOUT,
            successes: 0,
            connections: BTreeMap::new(),
            last_uses: BTreeMap::new(),
            serial: 0,
        }
    }

    /// Returns another client of the same workload and namespace, for concurrent requests.
    pub(crate) fn companion(&mut self) -> Client<'c> {
        let mut other = Client::new(self.cluster, &self.unique(), &self.namespace);
        other.workload = self.workload;
        other
    }

    /// Returns a word that no other call returns.
    pub(crate) fn unique(&mut self) -> String {
        self.serial += 1;
        format!("{}.{}", self.name, self.serial)
    }

    pub(crate) fn now(&self) -> Duration {
        self.cluster.world.now()
    }

    pub(crate) async fn sleep(&self, duration: Duration) {
        self.cluster.world.sleep(duration).await;
    }

    pub(crate) fn any_node(&mut self) -> &'c Node {
        self.only_node.unwrap_or_else(|| self.cluster.any_node(&mut self.routing))
    }

    /// Reports a violation unless `holds`.
    pub(crate) fn require(&self, holds: bool, describe: impl FnOnce() -> String) {
        if !holds {
            self.cluster
                .report
                .violation(self.workload, format!("{} at {}: {}", self.name, self.node.name, describe()));
        }
    }

    /// Sends one pipeline to a random node. Returns `None` if the connection fails, so that the outcome is unknown.
    pub(crate) async fn attempt(&mut self, commands: &[Command]) -> Option<Vec<Reply>> {
        let node = self.any_node();
        self.attempt_at(node, commands).await
    }

    pub(crate) async fn attempt_at(&mut self, node: &'c Node, commands: &[Command]) -> Option<Vec<Reply>> {
        let world = &self.cluster.world;
        let start = world.now();
        self.node = node;
        // A connection that was idle during a fault may be dead, which says nothing about the cluster now.
        let last_use =
            self.last_uses.insert(node.number, start).filter(|_| self.connections.contains_key(&node.number));
        let is_fresh = last_use.is_none_or(|time| self.cluster.expectations.is_calm_at(node, time));
        let outcome = world.timeout(self.timeout, self.exchange(commands)).await;
        let outcome = outcome.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        if self.cluster.report.has_requests {
            let (since, request, outcome) = (start.as_secs_f64(), brief(&commands), brief(&outcome));
            world.note(&self.name, format_args!("{} since {since:.6}: {request} -> {outcome}", node.name));
        }
        match outcome {
            Ok(replies) => {
                let errors: Vec<_> = replies.iter().flat_map(Reply::errors).collect();
                errors.iter().for_each(|error| self.judge(error, start, commands));
                if errors.is_empty() {
                    self.successes += 1;
                } else {
                    // The connection may still have a request id or watched keys.
                    self.connections.remove(&node.number);
                }
                Some(replies)
            }
            Err(error) if is_fresh || error.kind() == io::ErrorKind::TimedOut => {
                let text = error.get_ref().map_or_else(|| format!("TRYAGAIN {error}"), ToString::to_string);
                self.judge(&text, start, commands);
                None
            }
            Err(_) => None,
        }
    }

    /// Only a connection that has answered goes back into `connections`.
    async fn exchange(&mut self, commands: &[Command]) -> io::Result<Vec<Reply>> {
        let mut preamble = Vec::new();
        let (mut connection, selected) = match self.connections.remove(&self.node.number) {
            Some(open) => open,
            None => {
                preamble.extend(self.reads_at_followers.then(|| words!["CONSISTENCY", "READ", "FOLLOWER"]));
                (Connection::open(&self.cluster.world, self.node.address(RESP_PORT)).await?, "0".to_owned())
            }
        };
        // If `SELECT` were refused within the pipeline, the other commands would run in the wrong namespace.
        preamble.extend((selected != self.namespace).then(|| words!["SELECT", self.namespace]));
        if let Some(error) = connection.pipeline(&preamble).await?.iter().flat_map(Reply::errors).next() {
            return Err(io::Error::other(error.to_owned()));
        }
        let replies = connection.pipeline(commands).await?;
        self.connections.insert(self.node.number, (connection, self.namespace.clone()));
        Ok(replies)
    }

    /// Reports an error that the faults since `start` cannot have caused.
    fn judge(&self, error: &str, start: Duration, commands: &[Command]) {
        let expectations = &self.cluster.expectations;
        let is_decisive = expectations.is_decisive_since(start)
            && !expectations.impaired_since(start).contains(&self.node.number);
        let (kind, circumstance) = match error {
            _ if self.tolerated.iter().any(|start| error.starts_with(start)) => return,
            _ if error.starts_with("ERR storage: damaged") && expectations.may_reveal_damage(start) => return,
            _ if error.starts_with("OOM ") && start > expectations.full_database_until.get() => {
                ("reply", "needs a max-size")
            }
            _ if !is_refusal(error) && !is_unknown(error) => ("reply", "no fault can cause"),
            _ if expectations.is_calm_at(self.node, start) && self.node.is_member() => {
                ("calm", "a whole cluster must not return")
            }
            _ if is_unknown(error) && is_decisive => ("unknown", "one killed node cannot cause"),
            _ => return,
        };
        let (client, node, request) = (&self.name, &self.node.name, brief(&commands));
        self.cluster.report.violation(
            kind,
            format!("{client} got {error:?} from {node}, which {circumstance}, for {request}"),
        );
    }

    /// Like [`Client::attempt`], but also returns `None` if any reply is an error.
    pub(crate) async fn succeed(&mut self, commands: &[Command]) -> Option<Vec<Reply>> {
        self.attempt(commands).await.filter(|replies| replies.iter().all(|reply| reply.errors().is_empty()))
    }

    /// Repeats an idempotent pipeline until it succeeds, and returns its replies.
    pub(crate) async fn retry_all(&mut self, commands: &[Command]) -> Vec<Reply> {
        loop {
            match self.succeed(commands).await {
                Some(replies) => return replies,
                None => self.sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Like [`Client::retry_all`], but returns only the last reply.
    pub(crate) async fn retry(&mut self, commands: &[Command]) -> Reply {
        self.retry_all(commands).await.pop().expect("a pipeline has commands")
    }

    /// Executes a write or a transaction exactly once. It must change something, or its id is not remembered.
    pub(crate) async fn write_once(&mut self, commands: &[Command]) -> Reply {
        let request = [&[words!["CLIENT", "REQUESTID", self.unique()]], commands].concat();
        let start = self.now();
        let reply = self.retry(&request).await;
        // Faults lose few replies of committed requests, so the client sometimes acts as if it had lost one.
        if self.routing.chance(0.05) && start > self.cluster.expectations.resharding_until.get() {
            let again = self.retry(&request).await;
            self.require(again == reply, || {
                format!("{} returned {reply:?} and then {again:?}", brief(&request))
            });
        }
        reply
    }

    /// Runs each read in its database, all in one transaction. Returns their results, which must not be `OK`.
    pub(crate) async fn read_atomically(&mut self, reads: Vec<(&'static str, Command)>) -> Vec<Reply> {
        let results = self.retry(&transaction(reads)).await;
        results.items().iter().filter(|result| result.text() != Some("OK")).cloned().collect()
    }
}
