//! Watches the primaries, and notifies Sentinel clients when they should reconnect.

use super::services::{self, Address, Service, is_usable};
use crate::base::endpoint::Endpoint;
use crate::base::time;
use crate::shared::Shared;
use kvorum_node::{Mode, Primaries, SentinelNode};
use kvorum_standby::Server as _;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;

const CHECK_EVERY: Duration = Duration::from_millis(50);

/// The delay between the replies that name a new primary and the events that announce it. ioredis 5 never
/// reconnects if it gets `+switch-master` while it is still connecting.
const AFTER_REPLIES: Duration = Duration::from_millis(250);

/// How long a node may be cut off from the majority before it closes the connections of its clients.
const ISOLATED_MAX: Duration = Duration::from_secs(2);

/// The number of batches of Sentinel events by which a subscriber may lag behind before it is disconnected.
const BACKLOG_MAX: usize = 64;

/// A message in one of Sentinel's channels.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) channel: &'static str,
    /// The namespace that the message is about.
    pub(super) namespace: String,
    pub(super) text: String,
}

/// Broadcasts batches of Sentinel events, such as a change of primary, to all connections of the Sentinel
/// listener.
pub(crate) struct Events(pub(super) broadcast::Sender<Arc<[Event]>>);

impl Default for Events {
    fn default() -> Events {
        Events(broadcast::Sender::new(BACKLOG_MAX))
    }
}

/// The primaries and replicas as they were last announced.
#[derive(Default)]
struct Announced {
    /// The primary of each service, by the name of the service.
    primaries: BTreeMap<String, Service>,
    /// The previous primaries that are reported as down, by the name of the service and the id of the node.
    down: BTreeMap<(String, String), Service>,
    /// The ids of the nodes that were usable.
    usable: BTreeSet<String>,
}

impl Announced {
    /// Records the current primary of each Sentinel master name, and returns the events, such as
    /// `+switch-master`, that announce the changes. `stood_in_for` are the namespaces for which this node may have
    /// named itself since the last announcement.
    fn update(
        &mut self,
        services: Vec<Service>,
        state: &Primaries,
        stood_in_for: &BTreeSet<String>,
    ) -> Vec<Event> {
        let mut events = Vec::new();
        let before = std::mem::take(&mut self.primaries);
        for service in services {
            // Clients may know either the announced primary, or this node if it has named itself in place of a lost
            // one.
            let announced = before.get(&service.name).cloned();
            let stand_in =
                if stood_in_for.contains(&service.namespace) { with_own_node(&service, state) } else { None };
            let old_primaries = announced.into_iter().chain(stand_in);
            for old in old_primaries.filter(|old| old.address != service.address) {
                let Address { host, port } = &service.address;
                let text = format!("{} {} {} {host} {port}", old.name, old.address.host, old.address.port);
                // Some clients react only to `+sdown`, so it is sent even if the old primary still runs.
                events.push(about_primary("+sdown", &old));
                events.push(Event { channel: "+switch-master", namespace: old.namespace.clone(), text });
                self.down.insert((old.name.clone(), old.primary.id.clone()), old);
            }

            // Announce the replicas that have gone down or come back.
            let has_changed = |node: &SentinelNode| is_usable(node) != self.usable.contains(&node.id);
            let changed = service.replicas(state).filter(|(node, _)| has_changed(node));
            events.extend(changed.map(|(node, address)| about_replica(&service, node, &address)));
            self.primaries.insert(service.name.clone(), service);
        }

        // A standby's primary is unknown for a moment during a switch, and its change must still be announced.
        let namespaces: BTreeSet<&String> =
            state.primaries.iter().map(|primary| &primary.namespace).collect();
        for (name, service) in
            before.into_iter().filter(|(_, service)| namespaces.contains(&service.namespace))
        {
            self.primaries.entry(name).or_insert(service);
        }

        self.usable = state.nodes.iter().filter(|node| is_usable(node)).map(|node| node.id.clone()).collect();
        // An old primary stays down until it is usable again, or until its node or its service no longer exists.
        self.down.retain(|(name, id), old| {
            let is_back = self.usable.contains(id);
            if is_back {
                events.push(about_primary("-sdown", old));
            }
            !is_back && state.nodes.iter().any(|node| node.id == *id) && self.primaries.contains_key(name)
        });
        events
    }
}

/// Returns `service` with this node as its primary.
fn with_own_node(service: &Service, state: &Primaries) -> Option<Service> {
    let own_node = state.nodes.first()?;
    Some(Service {
        primary: own_node.clone(),
        address: Address::parse(own_node.resp.as_ref()?),
        ..service.clone()
    })
}

/// Returns an event about the primary of `service`.
fn about_primary(channel: &'static str, service: &Service) -> Event {
    let text = format!("master {} {} {}", service.name, service.address.host, service.address.port);
    Event { channel, namespace: service.namespace.clone(), text }
}

fn about_replica(service: &Service, node: &SentinelNode, Address { host, port }: &Address) -> Event {
    let name = &service.name;
    let primary = &service.address;
    Event {
        channel: if is_usable(node) { "-sdown" } else { "+sdown" },
        namespace: service.namespace.clone(),
        text: format!("slave {host}:{port} {host} {port} @ {name} {} {}", primary.host, primary.port),
    }
}

/// Periodically compares the primaries with those that were last announced, and sends Sentinel events about the
/// changes. If the node has had no majority for `ISOLATED_MAX`, it disconnects its clients. Runs until the server ends.
/// Returns at once if there is no Sentinel listener, or if the node does not know the address that its events would
/// have to name.
pub(crate) async fn watch(shared: Arc<Shared>) {
    let has_address = shared.node.is_clustered() || shared.advertised_address().is_some();
    if shared.settings().sentinel.is_none() || !has_address {
        return;
    }

    let site = shared.site();
    let mut announced = Announced::default();
    let mut had_majority_at = None;
    loop {
        let state = shared.node.primaries();
        let was_lost = shared.sentinel_failover.has_lost_primary();
        shared.sentinel_failover.observe(&state);

        if state.is_current {
            had_majority_at = Some(time::now());
            let services = services::list(&site, &state, &shared.settings(), Ipv4Addr::LOCALHOST.into());
            let events =
                announced.update(services, &state, &shared.sentinel_failover.end_standing_in(&state));

            if !events.is_empty() {
                // After a loss, clients have just been told the new primary. Give them time to connect, because ioredis
                // 5 never reconnects if it gets `+switch-master` while it is still connecting.
                if was_lost {
                    tokio::time::sleep(AFTER_REPLIES).await;
                }
                // Sending fails only if no client is connected.
                let _ = shared.sentinel_events.0.send(events.into());
            }
        } else if had_majority_at.take_if(|at| at.elapsed() >= ISOLATED_MAX).is_some() {
            disconnect_clients(&shared);
        }

        tokio::time::sleep(CHECK_EVERY).await;
    }
}

/// Closes the connections that this node can no longer serve. Most clients ask a sentinel again only when
/// their connection breaks. Those in a leaderless namespace stay, because it needs no majority.
fn disconnect_clients(shared: &Shared) {
    let mut clients = shared.clients.list();
    clients.retain(|client| {
        let is_strong = || client.facts.lock().namespace.mode() == Mode::Strong;
        // A subscriber of this sentinel would miss the changes that the other nodes make.
        client.endpoint == Endpoint::Sentinel || client.endpoint.is_plain_resp() && is_strong()
    });

    for client in &clients {
        client.kill();
    }
    tracing::warn!(
        event = "client_closed",
        "closed {} connections so that their clients ask a sentinel again: this node cannot reach a majority",
        clients.len()
    );
}
