//! How a node obtains a cluster map: it founds a cluster by itself or with others, joins a running one, or
//! resumes from its stored state.
//!
//! ```text
//! already has a log ──► continues, regardless of its bootstrap settings
//! already admitted ───► like Join, through any node that it knows
//! Alone ──────────────► initializes the log with itself, unless it is empty and a cluster claims it
//! AwaitClaim ─────────► waits until a cluster claims it, and then is like Join
//! Peers ─ asks all ───► all new, with the same list ─ the first one ─► initializes the log with the founders
//!            ▲        │                             └ the others ────► wait for the log, and ask again
//!            └────────┴ some are members ── asks them in turn for admission
//! Join ── asks one ───► is admitted (gets a row in the map) ──────────► waits for the log
//! ```
//!
//! Initialization writes the members, with their `NodeInfo`, into the log of one node. From then on that node
//! replies that it is a member, so no second cluster is founded, and the leader of that log builds the first
//! map from the members. A crash after any step is therefore safe. The cluster id is a hash of the founders'
//! random store ids, so all founders compute the same one.
//!
//! Three rules ensure that the bootstrap terminates. First, a node accepts calls from every node that has
//! replied at an address on its list, because the log may be initialized, and need its vote, before it has
//! met all the others. Second, a node acts on the state on its disk, not on how it was started: one that
//! voted and then stopped asks its peers again. Third, the log is initialized by the lowest store id *among
//! the nodes that have not voted yet*, because openraft cannot initialize a log after a vote. A node that has
//! voted did so for a log that was initialized elsewhere, or whose disk is gone.

use super::Inner;
use crate::change::Change;
use crate::discovery::obstacle_to_founding_alone;
use crate::discovery::{DiscoveryStep, cluster_of, founders, judge};
use crate::log_tree::FOUNDING;
use crate::map::{ClusterId, Map, NodeInfo};
use crate::message::{BootstrapState, Claim, Introduction, JoinReply, Question, decode, encode};
use kvorum_engine::Batch;
use kvorum_sync::StoreId;
use openraft::async_runtime::WatchReceiver;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for one bootstrap request to one address.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between two rounds of bootstrap requests.
const PAUSE: Duration = Duration::from_millis(300);

/// The timeout for a join request, which needs a consensus round of the control plane.
const JOIN_TIMEOUT: Duration = Duration::from_secs(12);

/// How a node finds its cluster. Once the node belongs to one, this no longer decides its membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Bootstrap {
    /// Found a new cluster with only this node, which may have data. Others may join later.
    Alone,
    /// Join the cluster that calls this empty node, because it expects one of this name at this address. Never founds a
    /// cluster.
    AwaitClaim,
    /// Found a new cluster of these nodes (names and addresses), including this one. At most one of them has data.
    Peers(Vec<(String, String)>),
    /// Join the cluster of the node at this address. The joining node has no data.
    Join(String),
    /// Join the cluster at these addresses with a new store, which replaces this node's previous one. Never
    /// founds a cluster.
    Rejoin(Vec<String>),
}

impl Bootstrap {
    /// Returns the addresses at which other nodes may be found.
    pub(super) fn addresses(&self) -> Vec<String> {
        match self {
            Bootstrap::Alone | Bootstrap::AwaitClaim => Vec::new(),
            Bootstrap::Peers(peers) => peers.iter().map(|(_, address)| address.clone()).collect(),
            Bootstrap::Join(address) => vec![address.clone()],
            Bootstrap::Rejoin(addresses) => addresses.clone(),
        }
    }
}

/// The bootstrap state of a node that has no map yet.
#[derive(Debug, Default)]
pub(super) struct BootstrapProgress {
    /// Whether the Raft log has been initialized, by this node or another.
    pub(super) begun: bool,
    /// Whether the store has data from outside any cluster.
    pub(super) has_own_data: bool,
    /// The peer addresses that the node was started with, sorted.
    pub(super) peers: Vec<String>,
    /// The nodes whose calls are accepted, and their addresses.
    pub(super) known: BTreeMap<StoreId, String>,
    /// The cluster that has admitted this node.
    pub(super) joined: Option<JoinRecord>,
}

impl BootstrapProgress {
    pub(super) fn knows(&self, store: StoreId) -> bool {
        self.known.contains_key(&store)
    }

    /// Adds `nodes` to the nodes whose calls are accepted during bootstrap. A new store at a known address
    /// replaces the previous one.
    pub(super) fn meet(&mut self, nodes: &[(StoreId, String)]) {
        for (store, address) in nodes {
            self.known.retain(|_, known| known != address);
            self.known.insert(*store, address.clone());
        }
    }
}

/// The record persisted by a node that has been admitted but has no map yet.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct JoinRecord {
    pub(super) cluster: ClusterId,
    pub(super) nodes: Vec<(StoreId, String)>,
}

impl Inner {
    /// Runs the bootstrap without a timeout. Returns when the node has a map, or when it can never get one.
    pub(super) async fn run_bootstrap(self: Arc<Inner>, bootstrap: Bootstrap) {
        let (begun, joined) = {
            let arrival = self.arrival.lock();
            (arrival.begun, arrival.joined.clone())
        };
        let mut maps = self.maps.clone();

        // Obtains a Raft log. This future stays pending once it has succeeded, and ends only on a permanent
        // failure, so success is noticed by watching the map below.
        let obtain_log = async {
            if begun {
                return std::future::pending().await;
            }

            // A cluster admitted this node in an earlier run, so the node joins it whatever `bootstrap` says.
            if let Some(joined) = joined {
                self.adopt_cluster(&joined);
                let others = joined.nodes.into_iter().filter(|(store, _)| *store != self.me);
                let recorded = others.map(|(_, address)| address);
                let given = if let Bootstrap::Join(address) = bootstrap { Some(address) } else { None };
                let addresses: Vec<String> = given.into_iter().chain(recorded).collect();
                return self.join(&addresses).await;
            }

            match bootstrap {
                Bootstrap::Alone => {
                    // A node that has lost its disk must rejoin its cluster instead of founding a second one.
                    if let Some(claim) = self.claims.before_founding().await {
                        return self.follow_claim(&claim).await;
                    }
                    self.initialize_log([(self.me.0, self.info.clone())].into()).await;
                    std::future::pending::<()>().await;
                }
                Bootstrap::AwaitClaim => self.await_claim().await,
                Bootstrap::Peers(peers) => self.found_or_join(&peers).await,
                Bootstrap::Join(address) => self.join(&[address]).await,
                Bootstrap::Rejoin(addresses) => self.join(&addresses).await,
            }
        };

        tokio::select! {
            () = obtain_log => {}
            founded = maps.wait_for(|map| map.is_founded()) => drop(founded),
        }
        if self.map().is_founded() {
            self.trouble.send_replace(None);
        }
    }

    /// Waits until a cluster claims this empty node, and joins it.
    async fn await_claim(&self) {
        let NodeInfo { name, peer, .. } = &self.info;
        self.report_waiting(&format!(
            "the data directory is empty, so this node waits for a cluster that expects it: start the other nodes, or mount its volume. To found a new cluster, restart it with --name {name} --peers {name}={peer}"
        ));

        if let Some(claim) = self.claims.wait().await {
            self.follow_claim(&claim).await;
        }
    }

    /// Joins the cluster that has claimed this empty node, which means that it expects a node of this name at this
    /// address. If the node's former store had the only copy of some keys, it waits for ever instead, unless an
    /// operator has declared that store gone.
    async fn follow_claim(&self, claim: &Claim) {
        let Claim { caller, name, .. } = claim;
        let why = format!(
            "the data directory is empty, but {caller:?} expects `{name}` of its cluster at this address"
        );
        if !self.replaces
            && let Some(namespace) = &claim.only_copy_of
        {
            self.report_waiting(&format!(
                "{why}, with the only copy of some keys of {namespace:?}: restart this node with its original directory. If that is lost, add --replace"
            ));
            return std::future::pending().await;
        }

        tracing::warn!(
            event = "cluster_rejoined",
            "{why}: this node joins that cluster instead of founding one"
        );
        self.join(&claim.addresses).await;
    }

    /// Initializes the Raft log with these `members`, unless it is initialized already. A failure is reported to the
    /// operator, and leaves the log marked as not begun.
    async fn initialize_log(&self, members: BTreeMap<u64, NodeInfo>) {
        self.arrival.lock().begun = true;
        // An error does no harm if the log has members, because another node has then initialized it.
        if let Err(error) = self.raft.initialize(members).await
            && self.raft_nodes().is_empty()
        {
            self.arrival.lock().begun = false;
            self.report_waiting(&format!(
                "cannot initialize the control plane's log: {error}; if this persists, start with an empty data directory, and keep this one: it may have the only copy of its data"
            ));
        }
    }

    /// Polls all `peers` until this node belongs to a cluster: it joins theirs if they have one, and otherwise
    /// founds one with them. Returns only if that can never succeed, and stays pending once the Raft log has begun.
    async fn found_or_join(self: &Arc<Inner>, peers: &[(String, String)]) {
        let is_this_node =
            |(name, address): &&(String, String)| *name == self.info.name || *address == self.info.peer;
        if !peers.iter().any(|peer| is_this_node(&peer)) {
            let text = format!(
                "the list of peers does not name this node (`{}`, {})",
                self.info.name, self.info.peer
            );
            self.trouble.send_replace(Some(text));
            return;
        }

        let mut round = 0;
        while !self.has_begun() {
            let asked: Vec<_> = peers
                .iter()
                .map(|peer| {
                    let inner = self.clone();
                    let (_, peer_address) = peer;
                    let address = peer_address.clone();
                    let is_local = is_this_node(&peer);
                    let asking = async move {
                        if is_local { Some(inner.introduce()) } else { inner.hello(&address).await }
                    };
                    (peer_address.clone(), tokio::spawn(asking))
                })
                .collect();
            let mut answers = Vec::new();
            for (address, asking) in asked {
                answers.push((address, asking.await.ok().flatten()));
            }

            // A node with data cannot join others. It founds the cluster alone, and its empty peers then join it.
            if self.arrival.lock().has_own_data {
                self.found_with_data(&answers).await;
                continue;
            }

            // Accept calls from every configured peer that has replied, because one may initialize the Raft
            // log before this node has reached all the others.
            let found = answers
                .iter()
                .filter_map(|(address, answer)| Some((answer.as_ref()?.store, address.clone())));
            self.know(&found.collect::<Vec<_>>());

            let listed = self.arrival.lock().peers.clone();
            match judge(&listed, &answers) {
                DiscoveryStep::Wait(why) => self.report_waiting(&why),
                DiscoveryStep::Join(members) => {
                    // Send each join request to the next member in turn: a member that cannot admit nodes now
                    // may be partitioned from those that can.
                    let address = members.get(round % members.len().max(1));
                    if let Some(address) = address
                        && !self.ask_to_join(address).await
                    {
                        return;
                    }
                }
                DiscoveryStep::Ready { nodes, first } => {
                    if first == Some(self.me) {
                        self.initialize_log(founders(&nodes, self.me)).await;
                    }
                }
            }

            round += 1;
            tokio::time::sleep(PAUSE).await;
        }
        std::future::pending::<()>().await;
    }

    /// Founds a cluster of one if all other peers are empty, and otherwise pauses. It never takes part in theirs.
    async fn found_with_data(&self, answers: &[(String, Option<Introduction>)]) {
        match obstacle_to_founding_alone(self.me, answers) {
            Some(why) => self.report_waiting(&why),
            None => self.initialize_log([(self.me.0, self.info.clone())].into()).await,
        }
        tokio::time::sleep(PAUSE).await;
    }

    /// Sends join requests to the nodes of a running cluster in turn, until its Raft log reaches this node,
    /// and then stays pending. Returns only after a permanent refusal, or if there are no `addresses`.
    async fn join(&self, addresses: &[String]) {
        for address in addresses.iter().cycle() {
            if self.has_begun() {
                return std::future::pending().await;
            }
            if !self.ask_to_join(address).await {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Sends a join request to a node of a running cluster. If this node is admitted, it stores that fact and starts to
    /// accept the cluster's calls. Returns `false` if it is refused permanently, and `true` in all other cases.
    async fn ask_to_join(&self, address: &str) -> bool {
        let cluster = self.arrival.lock().joined.as_ref().map(|joined| joined.cluster);
        match self.may_ask_to_join(address).await {
            Ok(true) => {}
            Ok(false) => return false,
            Err(why) => {
                self.report_waiting(&why);
                return true;
            }
        }

        let question =
            Question::Join { store: self.me, info: self.info.clone(), cluster, replaces: self.replaces };

        match self.ask::<JoinReply>(address, &question, JOIN_TIMEOUT).await {
            Ok(JoinReply::In { cluster, nodes }) => {
                let joined = JoinRecord { cluster, nodes };
                match self.store_join_record(&joined).await {
                    Ok(()) => self.adopt_cluster(&joined),
                    Err(error) => self.report_waiting(&format!("the store rejects writes: {error}")),
                }
            }
            Ok(JoinReply::Refused(why)) => {
                self.trouble.send_replace(Some(format!("the cluster at {address} refuses this node: {why}")));
                return false;
            }
            Ok(JoinReply::Later(why)) => {
                self.report_waiting(&format!("the cluster at {address} is not ready: {why}"));
            }
            Err(why) => self.report_waiting(&format!("waiting for an answer from {address}: {why}")),
        }
        true
    }

    /// Durably records the cluster that has admitted this node, so that a restart continues to join it.
    async fn store_join_record(&self, joined: &JoinRecord) -> std::io::Result<()> {
        let mut batch = Batch::new();
        self.log_tree.put_json(&mut batch, FOUNDING, joined)?;
        self.log_tree.write_synced(&batch).await
    }

    /// Starts accepting calls from the nodes of the cluster that has admitted this one.
    fn adopt_cluster(&self, joined: &JoinRecord) {
        self.know(&joined.nodes);
        self.arrival.lock().joined = Some(joined.clone());
        self.links.set_cluster(joined.cluster, 0);
    }

    /// Accepts calls from these nodes. Until the map has the peers, also keeps sessions open with all known nodes.
    pub(super) fn know(&self, nodes: &[(StoreId, String)]) {
        let known = {
            let mut arrival = self.arrival.lock();
            arrival.meet(nodes);
            let lacks_this_node = nodes.iter().all(|(store, _)| *store != self.me);
            if lacks_this_node && let Some(joined) = arrival.joined.clone() {
                // These nodes come from a part of the log before this node's admission, and may have been replaced since.
                arrival.meet(&joined.nodes);
            }
            arrival.known.clone()
        };

        let others: Vec<_> = known.into_iter().filter(|(store, _)| *store != self.me).collect();
        if !self.has_own_map(&self.map()) && !others.is_empty() {
            self.links.set_peers(&others);
        }
    }

    /// Returns whether `map` is recent enough to name the peers. A joining node replays the log from its beginning, and
    /// the early maps may lack the node that sends the rest.
    pub(super) fn has_own_map(&self, map: &Map) -> bool {
        map.is_founded() && (map.nodes.contains_key(&self.me) || self.arrival.lock().joined.is_none())
    }

    /// Publishes why the bootstrap is waiting, and logs the reason if it has changed.
    fn report_waiting(&self, why: &str) {
        let has_changed = self.trouble.send_if_modified(|trouble| {
            let has_changed = trouble.as_deref() != Some(why);
            *trouble = Some(why.to_owned());
            has_changed
        });
        if has_changed {
            tracing::info!(event = "waiting", "{why}");
        }
    }

    /// Returns whether the Raft log has been initialized, locally or by a call from another node.
    fn has_begun(&self) -> bool {
        let mut arrival = self.arrival.lock();
        arrival.begun |= !self.raft_nodes().is_empty();
        arrival.begun
    }

    /// Returns whether this node has voted, in which case openraft refuses to initialize a log here.
    pub(super) fn has_voted(&self) -> bool {
        self.raft.metrics().borrow_watched().current_term > 0
    }

    async fn hello(&self, address: &str) -> Option<Introduction> {
        self.ask(address, &Question::Hello, QUESTION_TIMEOUT).await.ok()
    }

    /// Sends a question to whichever node listens at `address`, and decodes its reply. `deadline` is the timeout.
    pub(super) async fn ask<T: serde::de::DeserializeOwned>(
        &self,
        address: &str,
        question: &Question,
        deadline: Duration,
    ) -> Result<T, String> {
        let body = encode(question)?;
        match self.links.ask(address, body, deadline).await {
            Ok(answer) => decode(&answer),
            Err(error) => {
                tracing::debug!(address, %error, "no answer");
                Err(error.to_string())
            }
        }
    }

    /// Returns this node's reply to `Question::Hello`. The node calls itself a member as soon as its Raft log has begun
    /// or a cluster has admitted it, even without a map, so that its peers found no second cluster.
    pub(super) fn introduce(&self) -> Introduction {
        let map = self.map();
        let begun = self.has_begun();
        let arrival = self.arrival.lock();

        let state = if map.is_founded() {
            BootstrapState::Member { cluster: map.cluster }
        } else if begun {
            BootstrapState::Member { cluster: cluster_of(self.raft_nodes().into_iter()) }
        } else if let Some(joined) = &arrival.joined {
            BootstrapState::Member { cluster: joined.cluster }
        } else if arrival.has_own_data {
            BootstrapState::WithData
        } else {
            BootstrapState::New { peers: arrival.peers.clone(), voted: self.has_voted() }
        };
        Introduction { store: self.me, info: self.info.clone(), state }
    }

    /// Returns the first changes of a cluster. They are applied atomically, so that no node ever sees the map
    /// without its users.
    pub(super) fn first_changes(&self) -> Vec<Change> {
        let mut changes: Vec<Change> = self.first_change().into_iter().collect();
        if !changes.is_empty() && !self.users.is_untouched() {
            changes.push(Change::Users(self.users.founding()));
        }
        changes
    }

    /// Builds the founding change of a cluster from the initial members of its log.
    fn first_change(&self) -> Option<Change> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let nodes: BTreeMap<StoreId, NodeInfo> =
            metrics.membership_config.nodes().map(|(id, info)| (StoreId(*id), info.clone())).collect();
        (!nodes.is_empty()).then(|| Change::Found {
            cluster: cluster_of(nodes.keys().copied()),
            nodes,
            namespaces: self.namespaces.clone(),
        })
    }
}
