//! The master names ("services") that Sentinel clients can ask for: one for each namespace, and an alias for
//! the namespace `0`.

use crate::settings::ServerSettings;
use kvorum_node::{Primaries, SentinelNode};
use kvorum_standby::{PrimaryPlace, Site};
use std::net::{IpAddr, SocketAddr};
use xxhash_rust::xxh3::xxh3_128;

/// A host and a port, which Sentinel's replies list separately.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: String,
}

impl Address {
    /// Splits `host:port`. An IPv6 address loses its brackets, because clients add their own.
    pub(super) fn parse(address: &str) -> Address {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
        Address { host: host.trim_matches(['[', ']']).to_owned(), port: port.to_owned() }
    }
}

/// A name that clients can ask for, and the node that they should connect to.
#[derive(Debug, Clone)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) primary: SentinelNode,
    pub(super) address: Address,
    pub(super) epoch: u64,
}

impl Service {
    /// Returns the nodes other than the primary, with the addresses for clients that want a replica.
    pub(super) fn replicas<'s>(
        &'s self,
        state: &'s Primaries,
    ) -> impl Iterator<Item = (&'s SentinelNode, Address)> {
        let others = state.nodes.iter().filter(|node| node.id != self.primary.id);
        others.filter_map(|node| {
            Some((node, Address::parse(node.resp_replica.as_ref().or(node.resp.as_ref())?)))
        })
    }
}

/// Returns whether clients can be sent to a node.
pub(super) fn is_usable(node: &SentinelNode) -> bool {
    node.is_running && node.is_connected
}

/// Lists the master names that Sentinel clients can ask for, each with its primary. `reached_at` is the
/// address to which the client has connected. It stands in for the host of a standalone node that listens on
/// all addresses. A standby's name is left out while its primary is unknown, so that clients ask another sentinel.
pub(super) fn list(
    site: &Site,
    state: &Primaries,
    settings: &ServerSettings,
    reached_at: IpAddr,
) -> Vec<Service> {
    let own_address = || {
        let ip =
            if settings.resp.ip().is_unspecified() { reached_at.to_canonical() } else { settings.resp.ip() };
        let (host, port) = settings.advertised(SocketAddr::new(ip, settings.resp.port()));
        Address::parse(&format!("{host}:{port}"))
    };

    let by_namespace = state.primaries.iter().filter_map(|primary| {
        let node = state.nodes.get(primary.node)?;
        let mut service = Service {
            name: primary.namespace.clone(),
            namespace: primary.namespace.clone(),
            address: node.resp.as_deref().map_or_else(own_address, Address::parse),
            primary: node.clone(),
            epoch: primary.epoch,
        };

        match site.primary_place(site.node.namespace(primary.namespace.as_bytes())?) {
            PrimaryPlace::Here => {}
            PrimaryPlace::Unknown => return None,
            PrimaryPlace::Elsewhere { address, term } => {
                // The id differs from those of this cluster's nodes, which are therefore all listed as replicas.
                service.primary.id = format!("{:040x}", xxh3_128(address.as_bytes()));
                service.address = Address::parse(&address);
                service.epoch = term;
            }
        }
        Some(service)
    });

    let mut services: Vec<Service> = by_namespace.collect();
    // Add the configured Sentinel master name as an alias of the namespace `0`, unless a namespace has that
    // name itself.
    if state.primaries.iter().all(|primary| primary.namespace != settings.sentinel_name)
        && let Some(zero) = services.iter().find(|service| service.namespace == "0")
    {
        services.insert(0, Service { name: settings.sentinel_name.clone(), ..zero.clone() });
    }
    services
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_split_at_its_last_colon() {
        for (text, host) in
            [("10.0.0.1:6379", "10.0.0.1"), ("[::1]:6379", "::1"), ("db.example:6379", "db.example")]
        {
            assert_eq!(Address::parse(text), Address { host: host.to_owned(), port: "6379".to_owned() });
        }
    }
}
