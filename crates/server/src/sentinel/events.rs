//! Watches the primaries, and notifies Sentinel clients when they should reconnect.

use super::services::{self, Address, Service};
use crate::base::endpoint::Endpoint;
use crate::base::time;
use crate::shared::Shared;
use kvorum_node::{Mode, Primaries};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;

const CHECK_EVERY: Duration = Duration::from_millis(50);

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

/// The primaries as they were last announced, by the name of their service.
#[derive(Default)]
struct Announced {
    primaries: BTreeMap<String, Service>,
    /// The previous primary of each service, while it is reported as down.
    down: BTreeMap<String, Service>,
}

impl Announced {
    /// Records the current primary of each Sentinel master name, and returns the events, such as
    /// `+switch-master`, that announce the changes.
    fn update(&mut self, services: Vec<Service>, state: &Primaries) -> Vec<Event> {
        let (mut events, before) = (Vec::new(), std::mem::take(&mut self.primaries));
        for service in services {
            if let Some(old) = before.get(&service.name).filter(|old| old.address != service.address) {
                let Address { host, port } = &service.address;
                let text = format!("{} {} {} {host} {port}", old.name, old.address.host, old.address.port);
                // Some clients react only to `+sdown`, so it is sent even if the old primary still runs.
                events.push(about("+sdown", old));
                events.push(Event { channel: "+switch-master", namespace: old.namespace.clone(), text });
                self.down.insert(old.name.clone(), old.clone());
            }
            self.primaries.insert(service.name.clone(), service);
        }
        self.down.retain(|name, old| {
            let node = state.nodes.iter().find(|node| node.id == old.primary.id);
            let is_back = node.is_some_and(|node| node.is_running && node.is_connected);
            events.extend(is_back.then(|| about("-sdown", old)));
            node.is_some() && !is_back && self.primaries.contains_key(name)
        });
        events
    }
}

fn about(channel: &'static str, service: &Service) -> Event {
    let text = format!("master {} {} {}", service.name, service.address.host, service.address.port);
    Event { channel, namespace: service.namespace.clone(), text }
}

/// Runs until the server ends. Returns at once if there is no Sentinel listener or no cluster.
pub(crate) async fn watch(shared: Arc<Shared>) {
    if shared.settings().sentinel.is_none() || !shared.node.is_clustered() {
        return;
    }
    let (mut announced, mut current_at) = (Announced::default(), None);
    loop {
        let state = shared.node.primaries();
        shared.sentinel_failover.observe(&state);
        if state.is_current {
            current_at = Some(time::now());
            let services = services::list(&state, &shared.settings(), Ipv4Addr::LOCALHOST.into());
            let events = announced.update(services, &state);
            if !events.is_empty() {
                // Sending fails only if no client is connected.
                let _ = shared.sentinel_events.0.send(events.into());
            }
        } else if current_at.take_if(|at| at.elapsed() >= ISOLATED_MAX).is_some() {
            disconnect_clients(&shared);
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

/// Closes the connections that this node can no longer serve. Most clients ask a sentinel again only when
/// their connection breaks.
fn disconnect_clients(shared: &Shared) {
    let mut clients = shared.clients.list();
    clients.retain(|client| {
        client.endpoint == Endpoint::Resp && client.facts.lock().namespace.mode() == Mode::Strong
    });
    clients.iter().for_each(|client| client.kill());
    tracing::warn!(
        event = "client_closed",
        "closed {} connections so that their clients ask a sentinel again: this node cannot reach a majority",
        clients.len()
    );
}
