//! The server's part in a link: it copies users for a standby, and sends its clients away when the primary has moved.

use super::renewal;
use crate::acl::audit::Event;
use crate::acl::{DEFAULT, Rights};
use crate::base::endpoint::Endpoint;
use crate::base::time;
use crate::shared::Shared;
use kvorum_model::{CommandSpec, ErrorReply, Publication, find};
use kvorum_node::{Text, durability_name};
use kvorum_standby::{Server, Site, UserRules};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// For how long the clients that return to a former primary are sent away again. The sentinel of a node that has not yet
/// learned of the change can have directed them here.
const RETURNED_WITHIN: Duration = Duration::from_secs(30);
/// How often the connections are examined during that time. Younger ones are left alone, because many carry one command.
const EXAMINE_EVERY: Duration = Duration::from_millis(500);

/// The subcommands of `STANDBY` that applications send on their ordinary connections.
const APPLICATION_COMMANDS: [&str; 2] = ["standby|status", "standby|wait"];

impl Server for Shared {
    fn notify(&self, message: Publication) {
        self.publish(message, None);
    }

    fn is_open(&self) -> bool {
        let table = self.acl.table();
        let may_read = |rights: Arc<Rights>| find(b"get").is_some_and(|get| rights.may_read_everything(get));
        table.user(&self.settings(), DEFAULT).is_some_and(|user| user.is_open())
            && table.rights(DEFAULT).is_some_and(may_read)
    }

    /// Returns the rules of all users, for a standby to copy, each with whether that user may change users.
    fn users(&self) -> BTreeMap<Text, UserRules> {
        renewal::reload_users(self);
        let table = self.acl.table();
        let settings = self.settings();

        let describe = |name: bytes::Bytes| {
            let rules = Text::of(&table.user(&settings, &name)?.text());
            let is_administrator = table.rights(&name)?.may_change_users();
            Some((Text(name), UserRules { rules, is_administrator }))
        };
        table.names().into_iter().filter_map(describe).collect()
    }

    /// Stores the rules that a standby has copied from its primary, or deletes a user for `None`, and audits each user.
    fn change_users(
        &self,
        rows: BTreeMap<Text, Option<Text>>,
    ) -> Pin<Box<dyn Future<Output = Result<(), ErrorReply>> + Send + '_>> {
        Box::pin(async move {
            renewal::change(self, |_| Ok((rows.clone(), ()))).await?;
            for name in rows.keys() {
                self.audit.add(Event::new("user_copied").with("object", &name.0));
            }
            Ok(())
        })
    }

    /// Returns `host:port` at which clients reach the Redis protocol, or `None` if it listens on all addresses and no
    /// host is advertised.
    fn advertised_address(&self) -> Option<String> {
        let settings = self.settings();
        if settings.advertise.is_none() && settings.resp.ip().is_unspecified() {
            return None;
        }
        let (host, port) = settings.advertised(settings.resp);
        Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
    }

    /// Returns, as text by name, the settings whose difference an application would notice after a switch to a standby.
    fn settings_for_clients(&self) -> BTreeMap<String, String> {
        let settings = self.settings();
        let is_open = |listener: Option<_>| if listener.is_some() { "open" } else { "closed" }.to_owned();
        let pairs = [
            ("durability", durability_name(self.node.durability()).to_owned()),
            ("memory", format!("{} MiB", self.node.settings().memory_bytes >> 20)),
            ("max_clients", settings.max_clients.to_string()),
            ("http", is_open(settings.http)),
            ("resp_cluster", is_open(settings.resp_cluster)),
            ("sentinel", is_open(settings.sentinel)),
            ("sentinel_name", settings.sentinel_name.clone()),
        ];
        pairs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// Returns the names of the namespaces whose primary is in another cluster.
fn with_remote_primary(site: &Site) -> BTreeSet<String> {
    let all = site.node.namespaces().list().into_iter();
    all.filter(|info| site.has_remote_primary(info.id)).map(|info| info.name).collect()
}

/// Returns whether any link of this cluster has a standby.
fn has_standbys(site: &Site) -> bool {
    site.node.namespaces().list().iter().any(|info| !info.settings.link().standbys.is_empty())
}

/// Records when this cluster stopped being the primary of a namespace.
struct Move {
    at: Instant,
    /// Whether sentinels can have named this cluster as the primary of the link. They have not if it has just been linked.
    was_linked: bool,
}

/// Closes the connections to each namespace whose primary moves to another cluster, until the server ends. Most clients ask
/// a sentinel or a load balancer again only when their connection breaks, and a subscriber would never notice the move.
pub(crate) async fn disconnect_at_new_role(shared: Arc<Shared>) {
    let site = shared.site();
    let mut changes = shared.node.namespaces().changes();
    let mut before = with_remote_primary(&site);
    let mut was_linked = has_standbys(&site);
    let mut moves = BTreeMap::<String, Move>::new();

    loop {
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(EXAMINE_EVERY), if !moves.is_empty() => {}
        }

        let current = with_remote_primary(&site);
        let now = time::now();
        // Recent moves are kept and examined repeatedly, because an outdated sentinel may send clients back here.
        moves.retain(|name, moved| current.contains(name) && now < moved.at + RETURNED_WITHIN);
        moves.extend(current.difference(&before).map(|name| (name.clone(), Move { at: now, was_linked })));
        before = current;
        was_linked = has_standbys(&site);

        if !moves.is_empty() {
            disconnect(&shared, &moves, now);
        }
    }
}

fn is_write(command: &str) -> bool {
    command == "exec" || find(command.as_bytes()).is_some_and(CommandSpec::is_write)
}

/// Closes connections to the namespaces in `moves`, whose primary has moved to another cluster: those that were opened
/// before the move and, if the namespace was already linked, later ones that write or subscribe. Very young connections
/// and those that manage the link stay open.
fn disconnect(shared: &Shared, moves: &BTreeMap<String, Move>, now: Instant) {
    let mut clients = shared.clients.list();
    clients.retain(|client| {
        let facts = client.facts.lock().clone();
        let Some(moved) = moves.get(&shared.name_of(facts.namespace)) else { return false };

        // These are the operator who has caused the change, and the other cluster.
        let manages_link =
            facts.last_command.starts_with("standby|") && !APPLICATION_COMMANDS.contains(&facts.last_command);
        let age = client.age(now);
        if matches!(client.endpoint, Endpoint::Sentinel | Endpoint::Http)
            || manages_link
            || age < EXAMINE_EVERY
        {
            return false;
        }

        // A write that is still running first gets its refusal.
        let has_written = is_write(facts.last_command) && !client.busy.load(Relaxed);
        let was_open_before_move = age >= now - moved.at;
        was_open_before_move || (moved.was_linked && (client.is_subscriber() || has_written))
    });
    if clients.is_empty() {
        return;
    }

    for client in &clients {
        client.kill();
    }
    tracing::info!(
        event = "client_closed",
        "closed {} connections so that their clients reconnect: the primary is now in another cluster",
        clients.len()
    );
}
