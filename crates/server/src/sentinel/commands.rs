//! `SENTINEL …`, and the replies to `ROLE` and `INFO` on the Sentinel listener.

use super::services::{Address, Service, is_usable};
use crate::status::info::REDIS_VERSION;
use kvorum_model::{Args, ErrorReply, Reply};
use kvorum_node::{Primaries, SentinelNode};
use std::fmt::Write as _;

/// The failure detector's timeout in milliseconds, as reported to Sentinel clients. They only display the
/// value.
const DOWN_AFTER_MS: &str = "1000";

const HELP: [&str; 8] = [
    "SENTINEL <subcommand> [<arg> ...]. Subcommands are:",
    "CKQUORUM <name>: check that a failover is possible.",
    "GET-MASTER-ADDR-BY-NAME <name>: return the host and port of the primary.",
    "MASTER <name>: describe the primary.",
    "MASTERS: describe the primaries of the listed services.",
    "MYID: return the id of this node.",
    "REPLICAS <name>: describe the nodes other than the primary.",
    "SENTINELS <name>: describe the other nodes that have a Sentinel listener.",
];

/// The data from which `SENTINEL` commands are answered: the state of the cluster, and the master names that
/// one client may see.
pub(super) struct Directory {
    pub(super) state: Primaries,
    pub(super) services: Vec<Service>,
    /// If set, lists contain only this service. The others can still be asked for by name.
    pub(super) only_listed: Option<String>,
}

impl Directory {
    /// Executes `SENTINEL subcommand …` from this view of the cluster. Subcommands that would change something are
    /// refused. All but `HELP` and `MYID` fail with `NOQUORUM` while the view may be out of date.
    pub(super) fn sentinel(&self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let subcommand = args.get(1).ok_or_else(|| ErrorReply::wrong_arity("sentinel"))?;
        let subcommand =
            String::from_utf8_lossy(subcommand.get(..64).unwrap_or(subcommand)).to_ascii_lowercase();

        let arity = match subcommand.as_str() {
            "help" | "myid" | "masters" => 2,
            "master" | "get-master-addr-by-name" | "sentinels" | "replicas" | "slaves" | "ckquorum" => 3,
            "failover" | "monitor" | "remove" | "reset" | "set" | "config" => {
                let text = "ERR the cluster chooses its primaries itself: to move one, run `kvorum cluster drain NODE`";
                return Err(ErrorReply::new(text));
            }
            _ => {
                let name = subcommand.escape_debug();
                return Err(ErrorReply::new(format!("ERR unknown subcommand '{name}'. Try SENTINEL HELP.")));
            }
        };
        if args.len() != arity {
            return Err(ErrorReply::wrong_arity(&format!("sentinel|{subcommand}")));
        }

        match subcommand.as_str() {
            "help" => Ok(Reply::Array(HELP.map(|line| Reply::Simple(line.into())).into())),
            "myid" => Ok(Reply::bulk(self.own_id())),
            _ if !self.state.is_current => {
                Err(ErrorReply::new("NOQUORUM this node cannot reach a majority of its cluster"))
            }
            "masters" => Ok(Reply::Array(self.listed().map(|service| self.master(service)).collect())),
            subcommand => self.about_service(subcommand, args.at(2)),
        }
    }

    /// Executes a subcommand whose argument is the name of a service.
    fn about_service(&self, subcommand: &str, name: &[u8]) -> Result<Reply, ErrorReply> {
        let service = self.services.iter().find(|service| service.name.as_bytes() == name);
        Ok(match (subcommand, service) {
            ("get-master-addr-by-name", None) => Reply::NilArray,
            (_, None) => return Err(ErrorReply::new("ERR No such master with that name")),
            ("get-master-addr-by-name", Some(Service { address, .. })) => {
                Reply::Array(vec![Reply::bulk(&address.host), Reply::bulk(&address.port)])
            }
            ("master", Some(service)) => self.master(service),
            ("sentinels", _) => Reply::Array(self.other_sentinels().map(sentinel).collect()),
            ("replicas" | "slaves", Some(service)) => {
                let replica = |(node, address)| replica(service, node, &address);
                Reply::Array(service.replicas(&self.state).map(replica).collect())
            }
            _ => {
                // The remaining subcommand is `CKQUORUM`. The caller has already refused it if there is no majority.
                let usable = self.state.nodes.iter().filter(|node| node.is_running).count();
                let text =
                    format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached");
                Reply::Simple(text.into())
            }
        })
    }

    /// Returns the reply to `ROLE`.
    pub(super) fn role(&self) -> Reply {
        let names = self.listed().map(|service| Reply::bulk(&service.name)).collect();
        Reply::Array(vec![Reply::text("sentinel"), Reply::Array(names)])
    }

    /// Returns the reply to `INFO`, whatever sections were asked for.
    pub(super) fn info(&self, port: u16) -> Reply {
        let version = env!("CARGO_PKG_VERSION");
        let id = self.own_id();
        let count = self.listed().count();
        let mut text = format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nkvorum_version:{version}\r\nredis_mode:sentinel\r\nrun_id:{id}\r\n\
             tcp_port:{port}\r\n\r\n# Sentinel\r\nsentinel_masters:{count}\r\nsentinel_tilt:0\r\n"
        );

        let status = if self.state.is_current { "ok" } else { "odown" };
        let sentinels = self.other_sentinels().count() + 1;
        for (number, service) in self.listed().enumerate() {
            let Service { name, address: Address { host, port }, .. } = service;
            let replicas = service.replicas(&self.state).count();
            // Writing to a `String` cannot fail.
            let _ = write!(
                text,
                "master{number}:name={name},status={status},address={host}:{port},slaves={replicas},sentinels={sentinels}\r\n"
            );
        }
        Reply::Verbatim(text)
    }

    fn listed(&self) -> impl Iterator<Item = &Service> {
        self.services
            .iter()
            .filter(|service| self.only_listed.as_ref().is_none_or(|name| *name == service.name))
    }

    fn own_id(&self) -> &str {
        self.state.nodes.first().map_or("", |node| &node.id)
    }

    fn other_sentinels(&self) -> impl Iterator<Item = (&SentinelNode, Address)> {
        self.state.nodes.iter().filter_map(|node| Some((node, Address::parse(node.sentinel.as_deref()?))))
    }

    /// Describes the primary of a service, as `SENTINEL MASTER` does. The constant fields only imitate Redis' reply.
    fn master(&self, service: &Service) -> Reply {
        let epoch = service.epoch.to_string();
        let others = self.other_sentinels().count().to_string();
        let replicas = service.replicas(&self.state).count().to_string();
        let quorum = (self.state.nodes.len() / 2 + 1).to_string();

        let details = [
            ("info-refresh", "0"),
            ("role-reported", "master"),
            ("role-reported-time", "0"),
            ("config-epoch", &epoch),
            ("num-slaves", &replicas),
            ("num-other-sentinels", &others),
            ("quorum", &quorum),
            ("failover-timeout", "5000"),
            ("parallel-syncs", "1"),
        ];
        instance(&service.name, &service.address, &service.primary.id, "master", &details)
    }
}

/// Describes a node as a replica of a service, as `SENTINEL REPLICAS` does. A node to which clients cannot be sent is
/// reported as down.
fn replica(service: &Service, node: &SentinelNode, address: &Address) -> Reply {
    let flags = if is_usable(node) { "slave" } else { "s_down,slave,disconnected" };
    let link = if is_usable(node) { "ok" } else { "err" };

    let details = [
        ("info-refresh", "0"),
        ("role-reported", "slave"),
        ("role-reported-time", "0"),
        ("master-link-down-time", "0"),
        ("master-link-status", link),
        ("master-host", &service.address.host),
        ("master-port", &service.address.port),
        ("slave-priority", "100"),
        ("slave-repl-offset", "0"),
        ("replica-announced", "1"),
    ];
    instance(&format!("{}:{}", address.host, address.port), address, &node.id, flags, &details)
}

fn sentinel((node, address): (&SentinelNode, Address)) -> Reply {
    let flags = if node.is_running { "sentinel" } else { "s_down,sentinel" };
    let details = [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
    instance(&node.id, &address, &node.id, flags, &details)
}

/// Describes a primary, a replica or a sentinel. The timers of Redis' own monitoring are always zero; some clients
/// require the fields.
fn instance(name: &str, address: &Address, id: &str, flags: &str, details: &[(&'static str, &str)]) -> Reply {
    let common = [
        ("name", name),
        ("ip", &address.host),
        ("port", &address.port),
        ("runid", id),
        ("flags", flags),
        ("link-pending-commands", "0"),
        ("link-refcount", "1"),
        ("last-ping-sent", "0"),
        ("last-ok-ping-reply", "0"),
        ("last-ping-reply", "0"),
        ("down-after-milliseconds", DOWN_AFTER_MS),
    ];

    let field = |(name, value): &(&'static str, &str)| (Reply::text(name), Reply::bulk(value));
    Reply::Map(common.iter().chain(details).map(field).collect())
}
