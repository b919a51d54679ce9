//! Finds the server that is a primary of the source at present.

use super::sentinels::{Sentinels, join_address};
use crate::error::{Error, Result};
use crate::remote::client::{Client, Info};
use crate::remote::cluster::{node_at, owners, possible_successors};
use crate::remote::connection::Endpoint;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
const SERVERS_MAX: usize = 64;

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) struct Locator {
    seed: Endpoint,
    sentinels: Option<Sentinels>,
    /// In a cluster, one of the primary's slots.
    slot: Option<u16>,
    /// The servers that have been this primary or its replicas.
    servers: Mutex<BTreeSet<String>>,
    /// Other nodes of the cluster, which know the primary if the named node has failed.
    peers: Vec<String>,
    /// After the switch, any of them may take late writes, however it was promoted.
    pub(super) is_switched: AtomicBool,
}

impl Locator {
    pub(super) fn new(seed: &Endpoint, sentinels: &[Endpoint], slot: Option<u16>) -> Locator {
        let sentinels = Sentinels::of(seed, sentinels);
        Locator {
            seed: seed.clone(),
            sentinels,
            slot,
            servers: Mutex::default(),
            peers: Vec::new(),
            is_switched: false.into(),
        }
    }

    pub(super) fn with_peers(self, peers: Vec<String>) -> Locator {
        Locator { peers, ..self }
    }

    pub(super) fn connect(&self, address: &str) -> Result<Client> {
        Client::without_retries(&node_at(&self.seed, address), TIMEOUT)
    }

    /// Returns a client of the primary, and its `INFO`. In a cluster or after the switch, it also asks the other known
    /// servers if the first attempt fails.
    pub(super) fn find(&self) -> Result<(Client, Info)> {
        let mut found = match &self.sentinels {
            Some(sentinels) => sentinels.primary().and_then(|address| self.primary_at(&address)),
            None => self.primary_known_to(&self.seed.address),
        };

        if self.slot.is_some() || self.is_switched.load(SeqCst) {
            let servers = locked(&self.servers).clone();
            // The first success is kept, or else the first error.
            for address in servers.iter().chain(&self.peers) {
                found = found.or_else(|error| self.primary_known_to(address).map_err(|_| error));
            }
        }
        found
    }

    /// Asks the server at `address` for the primary, and returns a client of that with its `INFO`. In a cluster, this is
    /// the owner of the locator's slot; otherwise it is the server itself or the one that it replicates.
    fn primary_known_to(&self, address: &str) -> Result<(Client, Info)> {
        let mut client = self.connect(address)?;
        if let Some(slot) = self.slot {
            let owner = owners(&mut client)?.into_iter().find(|(_, slots)| slots.contains(&slot));
            let (owner, _) = owner.ok_or_else(|| Error::Transient(format!("slot {slot} has no primary")))?;
            return self.primary_at(&owner);
        }

        let info = client.info("replication")?;
        match info.get("master_host") {
            "" => self.primary_at(address),
            host => self.primary_at(&join_address(host, info.get("master_port"))),
        }
    }

    fn primary_at(&self, address: &str) -> Result<(Client, Info)> {
        let mut client = self.connect(address)?;
        self.inspect(&mut client, "default").map(|info| (client, info))
    }

    /// Returns a section of `INFO` that includes the replication. Fails unless the server is a primary. Also remembers
    /// its address and those of its replicas, to find the primary after a failover.
    pub(super) fn inspect(&self, client: &mut Client, section: &str) -> Result<Info> {
        let info = client.info(section)?;
        let address = client.endpoint.address.clone();
        if info.get("role") != "master" {
            return Err(Error::Transient(format!("{address} is not a primary")));
        }

        let mut servers = locked(&self.servers);
        if servers.len() > SERVERS_MAX {
            servers.clear();
        }
        servers.extend(replicas_of(&info).take(SERVERS_MAX).chain([address]));
        Ok(info)
    }

    /// Returns the servers that the sentinels or the cluster could promote, in the place of any primary of the source.
    pub(super) fn possible_successors(&self) -> Result<Vec<String>> {
        match (&self.sentinels, self.slot) {
            (Some(sentinels), _) => sentinels.replicas(),
            (None, Some(_)) => possible_successors(&mut self.find()?.0),
            (None, None) => Ok(Vec::new()),
        }
    }

    /// Returns whether the switch is over, and neither the primary nor a replica is running any more.
    pub(super) fn has_retired(&self) -> bool {
        let servers = locked(&self.servers).clone();
        self.is_switched.load(SeqCst) && servers.iter().all(|address| self.connect(address).is_err())
    }
}

/// Returns the addresses of the direct replicas of the server with this `INFO`.
pub(super) fn replicas_of(info: &Info) -> impl Iterator<Item = String> {
    // Each replica is listed as `ip=HOST,port=PORT,…`. A migration appears as one with the port 0, and is left out.
    info.0.values().filter_map(|row| {
        let (host, rest) = row.strip_prefix("ip=")?.split_once(",port=")?;
        rest.split(',').next().filter(|port| *port != "0").map(|port| join_address(host, port))
    })
}

/// Returns whether a server has, or has taken over, the history with this replication id.
pub(super) fn continues(info: &Info, id: &str) -> bool {
    !id.is_empty() && [info.get("master_replid"), info.get("master_replid2")].contains(&id)
}

/// Returns whether a server has this history, or has taken it over as a replica. One that has restarted from a file
/// continues it too, but possibly from long ago. Redis 6.2 lacks the counter that tells them apart, but there a restart ends
/// the history.
pub(super) fn has_kept(info: &Info, id: &str) -> bool {
    continues(info, id) && (info.get("master_replid") == id || info.get("total_net_repl_input_bytes") != "0")
}

/// The target may now have the only copy of the data, so nothing is deleted there without being asked.
pub(super) fn other_history(address: &str) -> Error {
    Error::Failed(format!(
        "{address} has a new replication id: check that it is the right server, and that it still has its data if it has restarted\n{}",
        super::target::RECOPY
    ))
}
