//! The Redis Cluster protocol: the distribution of slots, and `MOVED` errors.

use crate::base::endpoint::Endpoint;
use crate::session::Session;
use kvorum_model::{Args, CommandSpec, ErrorReply, Reply, SLOTS, SessionCommand, parse_i64, slot};
use kvorum_node::{ReadMode, SlotRange, Topology, TopologyNode};
use std::net::SocketAddr;

/// Keys that `CLUSTER GETKEYSINSLOT` returns at most.
const KEYS_MAX: usize = 100_000;

impl Session {
    /// Refuses a command unless its keys are in a single slot that this node leads.
    pub(crate) fn check_slot(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), ErrorReply> {
        let mut slots = spec.keys_of(args).map(slot);
        let Some(first_slot) = slots.next() else { return Ok(()) };
        if slots.any(|other| other != first_slot) {
            return Err(ErrorReply::new("CROSSSLOT Keys in request don't hash to the same slot"));
        }

        // After `READONLY` this node serves reads for all slots.
        if self.node.consistency.read == Some(ReadMode::Follower) && !spec.is_write() {
            return Ok(());
        }

        match self.shared.node.moved_to(first_slot) {
            Some(address) => {
                let (host, port) = split(&address).unwrap_or_default();
                Err(ErrorReply::new(format!("MOVED {first_slot} {host}:{port}")))
            }
            None => Ok(()),
        }
    }

    /// Executes the `CLUSTER` subcommands that never wait, and `ASKING`, `READONLY` and `READWRITE`. Only the listener
    /// for Redis Cluster clients allows them. `READONLY` lets followers serve the connection's reads, and `READWRITE`
    /// returns to the namespace's setting.
    pub(crate) fn cluster(&mut self, command: SessionCommand, args: Args<'_>) -> Result<Reply, ErrorReply> {
        use SessionCommand as C;
        if self.client.endpoint != Endpoint::RespCluster {
            return Err(disabled());
        }

        let topology = || self.shared.node.topology(&self.own_address());
        Ok(match command {
            C::Asking => Reply::Ok,
            C::ReadOnly => {
                self.node.consistency.read = Some(ReadMode::Follower);
                Reply::Ok
            }
            C::ReadWrite => {
                self.node.consistency.read = None;
                Reply::Ok
            }
            C::ClusterKeySlot => Reply::Integer(slot(args.at(2)).into()),
            C::ClusterMyId => {
                // The first node is this one.
                let nodes = topology().nodes;
                Reply::bulk(nodes.first().map(|node| node.id.as_str()).unwrap_or_default())
            }
            C::ClusterInfo => Reply::Verbatim(info(&topology())),
            C::ClusterNodes => Reply::Verbatim(nodes(&topology())),
            C::ClusterSlots => slot_ranges(&topology()),
            // The remaining command is `CLUSTER SHARDS`.
            _ => shards(&topology()),
        })
    }
}

impl Session {
    /// Returns the address of this node's listener for Redis Cluster clients. If the listener is bound to all
    /// addresses, the host is the one that this client connected to.
    fn own_address(&self) -> String {
        let advertised = self.shared.cluster_address();
        match advertised.parse::<SocketAddr>() {
            Ok(address) if address.ip().is_unspecified() => {
                SocketAddr::new(self.client.local_address.ip().to_canonical(), address.port()).to_string()
            }
            _ => advertised,
        }
    }
}

fn disabled() -> ErrorReply {
    ErrorReply::new("ERR This instance has cluster support disabled")
}

/// `CLUSTER COUNTKEYSINSLOT slot` and `CLUSTER GETKEYSINSLOT slot count`.
pub(crate) async fn keys_in_slot(session: &Session, args: Args<'_>) -> Reply {
    match find_keys(session, args).await {
        Ok(reply) => reply,
        Err(error) => Reply::Error(error),
    }
}

/// Counts the keys of a slot or, if `args` has a count, lists up to that many. Only the listener for Redis Cluster
/// clients allows this.
async fn find_keys(session: &Session, args: Args<'_>) -> Result<Reply, ErrorReply> {
    if session.client.endpoint != Endpoint::RespCluster {
        return Err(disabled());
    }

    let number = |index: usize| args.get(index).and_then(parse_i64);
    let wanted_slot = number(2).and_then(|slot| u16::try_from(slot).ok()).filter(|slot| *slot < SLOTS);
    let wanted_slot = wanted_slot.ok_or_else(|| ErrorReply::new("ERR Invalid slot"))?;

    let only_counts = args.get(3).is_none();
    let wanted =
        if only_counts { Some(usize::MAX) } else { number(3).and_then(|count| usize::try_from(count).ok()) };
    let wanted = wanted.ok_or_else(|| ErrorReply::new("ERR Invalid number of keys"))?;

    let max = if only_counts { wanted } else { wanted.min(KEYS_MAX) };
    let keys = session.shared.node.keys_in_slot(wanted_slot, max).await?;
    Ok(if only_counts {
        Reply::count(keys.len())
    } else {
        Reply::Array(keys.into_iter().map(Reply::Bulk).collect())
    })
}

/// Returns the host and port at which a node serves Redis Cluster clients.
fn host_and_port(node: &TopologyNode) -> Option<(&str, i64)> {
    split(node.address.as_deref()?)
}

/// Host and port of an address. Clients expect IPv6 without brackets.
fn split(address: &str) -> Option<(&str, i64)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

/// Returns each slot range that has a leader, together with that leader.
fn ranges_with_leaders(topology: &Topology) -> impl Iterator<Item = (&SlotRange, &TopologyNode)> {
    topology.slots.iter().filter_map(|range| Some((range, topology.nodes.get(range.leader?)?)))
}

/// The slot ranges that the node with this index leads.
fn led_by(topology: &Topology, index: usize) -> impl Iterator<Item = &SlotRange> {
    topology.slots.iter().filter(move |range| range.leader == Some(index))
}

/// Returns the reply to `CLUSTER SLOTS`: each slot range that has a leader, with that leader's address.
fn slot_ranges(topology: &Topology) -> Reply {
    let row = |(range, node): (&SlotRange, &TopologyNode)| {
        let (host, port) = host_and_port(node)?;
        let metadata = Reply::Array(Vec::new());
        let leader = vec![Reply::bulk(host), Reply::Integer(port), Reply::bulk(&node.id), metadata];
        let first = Reply::Integer(range.first.into());
        let last = Reply::Integer(range.last.into());
        Some(Reply::Array(vec![first, last, Reply::Array(leader)]))
    };

    Reply::Array(ranges_with_leaders(topology).filter_map(row).collect())
}

/// Returns the reply to `CLUSTER SHARDS`. Each node that serves Redis Cluster clients appears as one shard, with the
/// slots that it leads.
fn shards(topology: &Topology) -> Reply {
    let row = |(index, node): (usize, &TopologyNode)| {
        let (host, port) = host_and_port(node)?;
        let ends = led_by(topology, index).flat_map(|range| [range.first, range.last]);
        let slots = ends.map(|slot| Reply::Integer(slot.into())).collect();

        let member = Reply::Map(vec![
            (Reply::text("id"), Reply::bulk(&node.id)),
            (Reply::text("port"), Reply::Integer(port)),
            (Reply::text("ip"), Reply::bulk(host)),
            (Reply::text("endpoint"), Reply::bulk(host)),
            (Reply::text("role"), Reply::text("master")),
            (Reply::text("replication-offset"), Reply::Integer(0)),
            (Reply::text("health"), Reply::text(if node.is_up { "online" } else { "fail" })),
        ]);
        Some(Reply::Map(vec![
            (Reply::text("slots"), Reply::Array(slots)),
            (Reply::text("nodes"), Reply::Array(vec![member])),
        ]))
    };

    Reply::Array(topology.nodes.iter().enumerate().filter_map(row).collect())
}

/// Returns the text of `CLUSTER NODES`: a line for each node that serves Redis Cluster clients, with the slots that it
/// leads. The first node of `topology` is this one.
fn nodes(topology: &Topology) -> String {
    let line = |(index, node): (usize, &TopologyNode)| {
        let (host, port) = host_and_port(node)?;
        let flags = match (index, node.is_up) {
            (0, _) => "myself,master",
            (_, true) => "master",
            _ => "master,fail",
        };
        let link = if node.is_up { "connected" } else { "disconnected" };
        let slots: String =
            led_by(topology, index).map(|range| format!(" {}-{}", range.first, range.last)).collect();

        let id = &node.id;
        let version = topology.version;
        Some(format!("{id} {host}:{port}@0 {flags} - 0 0 {version} {link}{slots}\n"))
    };

    topology.nodes.iter().enumerate().filter_map(line).collect()
}

/// Returns the text of `CLUSTER INFO`. The state is `ok` only if all slots are served.
fn info(topology: &Topology) -> String {
    let served = topology.slots.iter().filter(|range| range.is_served);
    let served: u32 = served.map(|range| u32::from(range.last - range.first) + 1).sum();
    let all = u32::from(SLOTS);
    let lost = all - served;
    let state = if served == all { "ok" } else { "fail" };

    let known = topology.nodes.len();
    let size = (0..known).filter(|index| led_by(topology, *index).next().is_some()).count();
    let version = topology.version;

    format!(
        "cluster_enabled:1\r\ncluster_state:{state}\r\ncluster_slots_assigned:{all}\r\ncluster_slots_ok:{served}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:{lost}\r\ncluster_known_nodes:{known}\r\ncluster_size:{size}\r\n\
         cluster_current_epoch:{version}\r\ncluster_my_epoch:{version}\r\n"
    )
}
