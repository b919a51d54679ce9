//! Leads a scan through the primaries of a Redis Cluster.
//!
//! A slot is complete once one primary has been scanned that, by its own account, owned the slot before and after
//! the scan and was not migrating it. Other slots are read again wherever they are then. Redirects are never
//! followed, because the keys that have already left a node would not be listed there.

use super::client::{Client, Info};
use super::connection::{Endpoint, refusable};
use crate::clock;
use crate::error::{Context as _, Error, Result, fail, printable};
use kvorum_model::{SLOTS, slot};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long the remaining slots may be migrating or without a reachable primary.
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(200);

/// The number of scans in a row that may complete no slot.
const FRUITLESS_SCANS_MAX: u32 = 10;

type Slots = BTreeSet<u16>;

/// A primary as it describes itself.
#[derive(Clone, Serialize, Deserialize)]
struct Primary {
    address: String,
    /// Changes when the node restarts, which invalidates its cursors, or gets back a slot that it has given away.
    version: String,
    /// Slots that the node owns and is not migrating.
    slots: Slots,
}

impl Primary {
    fn read(seed: &Endpoint, address: &str) -> Result<Primary> {
        let mut client = Client::connect(&node_at(seed, address))?;
        let line = own_line(&mut client)?;
        let info = client.info("server")?;
        let (epoch, slots) = parse_line(&line);
        Ok(Primary { address: address.to_owned(), version: format!("{} {epoch}", info.get("run_id")), slots })
    }
}

/// Returns the endpoint of another node, with the login and the certificates of `seed`.
pub(crate) fn node_at(seed: &Endpoint, address: &str) -> Endpoint {
    Endpoint { address: address.to_owned(), was_reached: Default::default(), ..seed.clone() }
}

fn node_lines(client: &mut Client) -> Result<String> {
    Ok(client.ask(&[b"CLUSTER", b"NODES"]).context("cannot list the nodes of the cluster")?.text())
}

fn has_flag(line: &str, wanted: &str) -> bool {
    line.split(' ').nth(2).is_some_and(|flags| flags.split(',').any(|flag| flag == wanted))
}

/// Returns the addresses of the nodes that a failover could promote: the replicas, whether or not they are running, and
/// the failed primaries that have been replaced, which return as replicas.
pub(crate) fn possible_successors(client: &mut Client) -> Result<Vec<String>> {
    let lines = node_lines(client)?;
    // After a forced failover, only the eighth field may show yet that the former primary is gone.
    let is_down = |line: &str| has_flag(line, "fail") || line.split(' ').nth(7) == Some("disconnected");
    let is_replaced = |line: &str| is_down(line) && parse_line(line).1.is_empty();
    let successors = lines.lines().filter(|line| has_flag(line, "slave") || is_replaced(line));

    // The second field is `host:port@bus-port`.
    let addresses = successors.filter_map(|line| line.split(' ').nth(1)?.split('@').next());
    Ok(addresses.map(|address| printable(address.as_bytes())).collect())
}

/// Returns the line of `CLUSTER NODES` in which the node of `client` describes itself.
fn own_line(client: &mut Client) -> Result<String> {
    match node_lines(client)?.lines().find(|line| has_flag(line, "myself")) {
        Some(line) => Ok(line.to_owned()),
        None => fail!("{} does not list itself in CLUSTER NODES", client.endpoint.address),
    }
}

/// Returns the slots that the node of `client` owns and is not migrating.
pub(crate) fn stable_slots(client: &mut Client) -> Result<Slots> {
    Ok(parse_line(&own_line(client)?).1)
}

/// Returns the id of the node that `client` is connected to.
pub(super) fn node_id(client: &mut Client) -> Result<String> {
    Ok(own_line(client)?.split(' ').next().unwrap_or_default().to_owned())
}

/// Returns the configuration epoch in a line of `CLUSTER NODES`, and the slots that the node owns and is not migrating.
fn parse_line(line: &str) -> (&str, Slots) {
    let mut slots = Slots::new();
    let mut moving = Slots::new();
    // The epoch is the seventh field. From the ninth on, each is a slot, a range such as `0-99`, or a slot in
    // migration such as `[5->-NODE]`.
    for word in line.split(' ').skip(8) {
        if let Some(migration) = word.strip_prefix('[') {
            moving.extend(migration.split('-').next().and_then(|slot| slot.parse::<u16>().ok()));
            continue;
        }
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        if let (Ok(first), Ok(last)) = (first.parse::<u16>(), last.parse::<u16>()) {
            slots.extend(first..=last);
        }
    }

    (line.split(' ').nth(6).unwrap_or_default(), &slots - &moving)
}

/// Returns the addresses of the primaries, each with its slots as the node of `client` knows them.
pub(crate) fn owners(client: &mut Client) -> Result<BTreeMap<String, Slots>> {
    let ranges = client.ask(&[b"CLUSTER", b"SLOTS"])?;
    let mut owners = BTreeMap::<_, Slots>::new();
    let own_host = client.endpoint.address.rsplit_once(':').map_or("", |(host, _)| host);
    for range in ranges.items() {
        // A range consists of its first slot, its last slot, and the primary as `[host, port, …]`.
        let slot_at = |index| range.at(index).number().and_then(|slot| u16::try_from(slot).ok());
        let (Some(first), Some(last), Some(port)) = (slot_at(0), slot_at(1), range.at(2).at(1).number())
        else {
            fail!("invalid reply to CLUSTER SLOTS")
        };

        let address = match printable(range.at(2).at(0).bytes()).as_str() {
            // An empty host stands for the host that was asked.
            "" => format!("{own_host}:{port}"),
            host if host.contains(':') => format!("[{host}]:{port}"),
            host => format!("{host}:{port}"),
        };
        owners.entry(address).or_default().extend(first..=last);
    }
    Ok(owners)
}

/// Returns whether `client` is connected to one of several nodes that each serve only their own slots.
pub(crate) fn serves_only_some_slots(client: &mut Client) -> Result<bool> {
    Ok(refusable(owners(client))?.is_ok_and(|owners| owners.len() > 1))
}

/// Returns whether a server is a node of a cluster, also if its `INFO` does not say.
pub(crate) fn is_in_cluster(client: &mut Client, info: &Info) -> Result<bool> {
    match info.get("cluster_enabled") {
        "" => serves_only_some_slots(client),
        enabled => Ok(enabled == "1"),
    }
}

/// The progress of a scan through a cluster.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ClusterScan {
    /// The databases to read at each node.
    pub(super) namespaces: Vec<String>,
    /// Whether some slots are read more than once.
    pub(super) repeats_slots: bool,
    unread: Slots,
    /// The node that is being scanned, with the slots that are read there.
    current: Option<Primary>,
    fruitless_scans: u32,
    /// The addresses of the primaries in the latest listing, which are asked for the next one if the seed is down.
    #[serde(default)]
    primaries: Vec<String>,
}

impl ClusterScan {
    pub(super) fn new(namespaces: Vec<String>) -> ClusterScan {
        let unread = (0..SLOTS).collect();
        ClusterScan {
            namespaces,
            repeats_slots: false,
            unread,
            current: None,
            fruitless_scans: 0,
            primaries: Vec::new(),
        }
    }

    /// Returns whether a node is being scanned for any slots.
    pub(super) fn is_at_node(&self) -> bool {
        self.current.as_ref().is_some_and(|node| !node.slots.is_empty())
    }

    /// Returns whether a key is to be read at the current node.
    pub(super) fn wants(&self, key: &[u8]) -> bool {
        self.current.as_ref().is_some_and(|node| node.slots.contains(&slot(key)))
    }

    /// Returns the node of an interrupted scan, unless its cursor can no longer be used.
    pub(super) fn resume(&mut self, seed: &Endpoint) -> Option<Endpoint> {
        self.fruitless_scans = 0;
        let is_same =
            |node: &Primary| Primary::read(seed, &node.address).is_ok_and(|now| now.version == node.version);
        self.repeats_slots |= self.current.take_if(|node| !is_same(node)).is_some();
        self.current.as_ref().map(|node| node_at(seed, &node.address))
    }

    /// Chooses a primary that owns unread slots and is not migrating them, and makes it the current node. Waits up to
    /// `WAIT_MAX` for one. Returns `None` if all slots are complete.
    pub(super) fn begin_node(&mut self, seed: &Endpoint) -> Result<Option<Endpoint>> {
        let began = clock::now();
        while let Some(&example) = self.unread.first() {
            let mut why =
                "it is being migrated or has no primary; see `redis-cli --cluster check`".to_owned();
            let owners = match self.list_owners(seed) {
                Err(Error::Transient(error)) => {
                    why = error;
                    BTreeMap::new()
                }
                listed => listed?,
            };

            for (address, slots) in owners {
                if slots.is_disjoint(&self.unread) {
                    continue;
                }
                // The listing may be outdated, so only the node's own account of its slots is trusted.
                match Primary::read(seed, &address) {
                    Ok(node) if !node.slots.is_disjoint(&self.unread) => {
                        self.current = Some(Primary { slots: &node.slots & &self.unread, ..node });
                        return Ok(Some(node_at(seed, &address)));
                    }
                    Ok(_) => {}
                    Err(Error::Transient(error)) => why = error,
                    Err(error) => return Err(error),
                }
            }

            if began.elapsed() > WAIT_MAX {
                fail!(
                    "{} slots of the cluster cannot be read, such as slot {example}: {why}",
                    self.unread.len()
                );
            }
            clock::pause(POLL_EVERY);
        }
        Ok(None)
    }

    /// Returns the primaries with their slots, according to the seed or else to the first known primary that answers.
    fn list_owners(&mut self, seed: &Endpoint) -> Result<BTreeMap<String, Slots>> {
        let ask = |node: &Endpoint| owners(&mut Client::connect(node)?);
        // Connecting to `seed` itself would be retried for a minute, because it has been reached before. A fresh endpoint
        // for its address fails at once, so that another primary can be asked.
        let mut listed = ask(&node_at(seed, &seed.address));
        for address in &self.primaries {
            if matches!(listed, Err(Error::Transient(_))) {
                listed = ask(&node_at(seed, address));
            }
        }

        let owners = listed?;
        self.primaries = owners.keys().cloned().collect();
        Ok(owners)
    }

    /// Leaves the slot of a `MOVED` or `ASK` error, and all others that have left the node, for a later scan.
    pub(super) fn postpone(&mut self, seed: &Endpoint, redirect: &str) -> Result<()> {
        let slot = redirect.split(' ').nth(1).and_then(|slot| slot.parse::<u16>().ok());
        let was_current =
            self.current.as_mut().zip(slot).is_some_and(|(node, slot)| node.slots.remove(&slot));
        if !was_current {
            fail!("unexpected redirect: {redirect}");
        }

        self.repeats_slots = true;
        self.drop_moved_slots(seed)
    }

    /// Stops reading the slots that the current node has lost or is migrating, or all if its run id or epoch has changed.
    /// They remain unread, for a later scan.
    fn drop_moved_slots(&mut self, seed: &Endpoint) -> Result<()> {
        let Some(node) = &mut self.current else { return Ok(()) };
        let now = Primary::read(seed, &node.address)?;
        let slots_before = node.slots.len();
        node.slots.retain(|slot| now.version == node.version && now.slots.contains(slot));
        self.repeats_slots |= node.slots.len() < slots_before;
        Ok(())
    }

    /// Completes the slots that have stayed at the current node throughout its scan. Fails if too many scans in a row
    /// have completed none.
    pub(super) fn end_node(&mut self, seed: &Endpoint) -> Result<()> {
        self.drop_moved_slots(seed)?;
        let complete = self.current.take().map(|node| node.slots).unwrap_or_default();
        self.unread = &self.unread - &complete;

        self.fruitless_scans = if complete.is_empty() { self.fruitless_scans + 1 } else { 0 };
        if self.fruitless_scans == FRUITLESS_SCANS_MAX {
            fail!("the slots of the cluster keep moving: try again when it has settled");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_that_are_migrating_are_not_settled() {
        let line = "id 10.0.0.1:1@2,host myself,master - 0 0 7 connected 0-2 9 [1->-other] [5-<-other]";
        assert_eq!(parse_line(line), ("7", Slots::from([0, 2, 9])));
    }
}
