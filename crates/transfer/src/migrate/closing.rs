//! Closes the source at the switch, so that a client that is still there has no write acknowledged.
//!
//! Each primary is closed with its replicas, because any of them may be promoted. The servers enforce this themselves,
//! so it outlasts the migration.

use super::check::version_of;
use super::locator::{Locator, replicas_of};
use super::migration::Migration;
use super::options::SwitchOptions;
use super::primary::{Attempt, decline};
use super::state::{ClosedServer, Closure};
use super::target::Target;
use crate::error::{Error, Result, fail};
use crate::remote::client::{Client, Info};
use crate::remote::connection::refusable;

const REPLICAS_MIN: &str = "min-replicas-to-write";
const LAG_MAX: &str = "min-replicas-max-lag";

/// More replicas than any server has.
const UNREACHABLE_REPLICAS: &str = "1000000";

/// Redis ignores `REPLICAS_MIN` while `LAG_MAX` is 0. This is its default.
const USUAL_LAG_SECONDS: &str = "10";

/// The scripts of earlier releases write regardless of `REPLICAS_MIN`.
const FIRST_REFUSING_VERSION: [u32; 3] = [6, 2, 7];

/// A hundred years.
const ENDLESS_PAUSE_MS: &str = "3155760000000";

/// The limit on the replicas of one primary, including indirect ones.
const REPLICAS_MAX: usize = 256;

const LEAVE_OPEN: &str = "pass --leave-open to switch although the source may accept writes afterwards";

/// Returns the servers that the switch will close, without changing them. The list is empty if the operator has taken
/// the responsibility for late writes. Declines if the source would otherwise stay open.
pub(super) fn plan(migration: &mut Migration<'_>, switch: SwitchOptions) -> Attempt<Vec<ClosedServer>> {
    if switch.leave_open {
        return Ok(Vec::new());
    }

    match find_servers(migration, switch) {
        Ok(servers) => Ok(servers),
        // With `--no-pause`, the operator has stopped the application's writes.
        Err(why) if migration.target.options.no_pause => {
            migration.target.observer.note(&format!("the source will stay open: {why}"));
            Ok(Vec::new())
        }
        Err(why) => decline(format!("{why}\n{LEAVE_OPEN}")),
    }
}

/// Finds all primaries and replicas, and for each a way to close it. Fails if one has none.
fn find_servers(migration: &Migration<'_>, switch: SwitchOptions) -> Result<Vec<ClosedServer>> {
    let options = migration.target.options;
    // Sentinels take a paused primary for dead, and would keep failing over.
    let may_pause = !options.no_pause && options.sentinels.is_empty();

    let mut servers = Vec::new();
    for primary in &migration.primaries {
        let (mut client, info) = primary.locator.find()?;
        if !info.get("kvorum_version").is_empty() {
            fail!("a migration cannot close a Kvorum; `kvorum standby` moves one without late writes");
        }
        if let Some(from) = options.from.as_ref().filter(|_| !switch.close_all) {
            require_no_other_database(&mut client, from)?;
        }

        servers.push(choose_closure(&mut client, &info, may_pause)?);
        for (mut replica, info) in all_replicas(&primary.locator, &info)? {
            servers.push(choose_closure(&mut replica, &info, may_pause)?);
        }
    }

    require_all_successors(migration, &servers)?;
    Ok(servers)
}

/// Fails if a failover could promote a server that is not among `servers`, because it is not replicating at present.
fn require_all_successors(migration: &Migration<'_>, servers: &[ClosedServer]) -> Result<()> {
    let mut successors = migration.primaries[0].locator.possible_successors()?;
    // A server can be known under several addresses, so only the numbers are compared.
    if migration.primaries.len() + successors.len() <= servers.len() {
        return Ok(());
    }

    successors.retain(|address| servers.iter().all(|server| server.address != *address));
    fail!(
        "cannot close {}, which is not replicating now but could be promoted later: start it, or remove it with SENTINEL RESET or CLUSTER FORGET",
        successors.join(", ")
    )
}

/// Fails if a database other than `from` has keys, because a server can only be closed as a whole.
fn require_no_other_database(client: &mut Client, from: &str) -> Result<()> {
    if let Some(other) = client.databases()?.keys().find(|database| *database != from) {
        fail!(
            "database {other} of the source has keys, and would refuse writes too; pass --close-all if it is not in use or is switched as well"
        );
    }
    Ok(())
}

/// Connects to the direct and indirect replicas of the primary with this `INFO`, and returns each with its own.
fn all_replicas(locator: &Locator, primary: &Info) -> Result<Vec<(Client, Info)>> {
    let mut addresses = Vec::from_iter(replicas_of(primary));
    let mut replicas = Vec::new();
    while let Some(address) = addresses.pop() {
        let unreachable =
            |why| Error::Failed(format!("cannot close the replica {address}, so stop it: {why}"));
        let mut client = locator.connect(&address).map_err(unreachable)?;
        let info = client.info("default").map_err(unreachable)?;

        // Behind a translation of addresses, the one that a replica announces can lead to an unrelated server.
        if info.get("role") == "master" || info.get("master_replid") != primary.get("master_replid") {
            fail!("the source lists the replica {address}, but the server there has no copy of it (yet)");
        }
        if replicas.len() == REPLICAS_MAX {
            fail!("the source has more than {REPLICAS_MAX} replicas");
        }

        addresses.extend(replicas_of(&info));
        replicas.push((client, info));
    }
    Ok(replicas)
}

/// Returns the best way to close a server. A refusal is better than a pause, because clients get an error at once.
fn choose_closure(client: &mut Client, info: &Info, may_pause: bool) -> Result<ClosedServer> {
    let address = client.endpoint.address.clone();
    let closure = match try_refusal(client, info)? {
        Ok(refusal) => refusal,
        Err(_) if may_pause && permits_pause(client)? => Closure::Pause,
        Err(why) => fail!("cannot make {address} refuse writes: {why}"),
    };
    Ok(ClosedServer { address, closure, is_persistent: false })
}

/// Returns the refusal with the server's present settings, or the reason why it cannot be made to refuse writes.
fn try_refusal(client: &mut Client, info: &Info) -> Result<Result<Closure, String>> {
    if version_of(info)[..] < FIRST_REFUSING_VERSION[..] {
        return Ok(Err("that needs Redis 6.2.7 or later".to_owned()));
    }

    let replicas_min = client.setting(REPLICAS_MIN)?;
    let ignores_replicas = client.setting(LAG_MAX)? == "0";
    if replicas_min.is_empty() {
        return Ok(Err(format!("it hides or lacks the setting {REPLICAS_MIN}")));
    }

    // A server that permits the change complains that the value is no integer.
    match refusable(set(client, REPLICAS_MIN, "x"))? {
        Err(why) if why.contains("integer") => Ok(Ok(Closure::Refusal { replicas_min, ignores_replicas })),
        Err(why) => Ok(Err(why)),
        Ok(()) => Ok(Err(format!("it ignores the setting {REPLICAS_MIN}"))),
    }
}

fn permits_pause(client: &mut Client) -> Result<bool> {
    // A server that permits the command complains about the invalid timeout.
    let reply = refusable(client.ask(&[b"CLIENT", b"PAUSE", b"x", b"WRITE"]))?;
    Ok(reply.is_err_and(|why| why.contains("timeout")))
}

fn set(client: &mut Client, name: &str, value: &str) -> Result<()> {
    client.ask(&[b"CONFIG", b"SET", name.as_bytes(), value.as_bytes()]).map(drop)
}

/// Closes the servers. They are saved first, so that a later run reopens them if this one is killed before the switch.
pub(super) fn close(migration: &mut Migration<'_>, servers: Vec<ClosedServer>) -> Attempt<()> {
    migration.target.state.closed = servers;
    migration.target.save()?;

    for server in &migration.target.state.closed {
        let client = migration.primaries[0].locator.connect(&server.address);
        if let Err(error) = client.and_then(|mut client| server.closure.apply(&mut client)) {
            return decline(format!("cannot close {}: {error}", server.address));
        }
    }
    Ok(())
}

/// Undoes [`close`] for a switch that has not happened. For a server that cannot be reopened, it tells the operator how.
pub(super) fn reopen(target: &mut Target<'_>, locator: &Locator) -> Result<()> {
    if target.state.closed.is_empty() {
        return Ok(());
    }

    for ClosedServer { address, closure, .. } in std::mem::take(&mut target.state.closed) {
        if let Err(error) = locator.connect(&address).and_then(|mut client| closure.undo(&mut client)) {
            let commands = closure.undoing_commands().join("; ");
            target
                .observer
                .note(&format!("warning: {address} may still refuse writes ({error}): run {commands}"));
        }
    }
    target.save()
}

/// Completes the closing after the switch: ends the pause of the servers that refuse writes, so that the waiting clients
/// get their errors, and makes the refusal survive a restart. Returns whether no server is paused any more.
pub(super) fn finish(target: &mut Target<'_>, locator: &Locator) -> Result<bool> {
    let mut is_unpaused = !target.state.closed.is_empty();
    for server in &mut target.state.closed {
        let is_refusing = matches!(server.closure, Closure::Refusal { .. });
        let client = is_refusing.then(|| locator.connect(&server.address));
        let Some(Ok(mut client)) = client else {
            is_unpaused = false;
            continue;
        };

        is_unpaused &= client.ask(&[b"CLIENT", b"UNPAUSE"]).is_ok();
        // This fails for a server without a writable configuration file, which the report then names.
        server.is_persistent = client.ask(&[b"CONFIG", b"REWRITE"]).is_ok();
    }

    target.save()?;
    Ok(is_unpaused)
}

/// Returns the lines that tell the operator what the closed servers do with writes, and how to undo that.
pub(super) fn describe(servers: &[ClosedServer]) -> String {
    let mut lines = Vec::new();
    for ClosedServer { address, closure, is_persistent } in servers {
        let verb = match closure {
            Closure::Refusal { .. } => "refuses",
            Closure::Pause => "blocks",
        };

        let mut commands = closure.undoing_commands();
        if *is_persistent {
            commands.push("CONFIG REWRITE".to_owned());
        }
        let limit = if *is_persistent { "" } else { " until it restarts" };
        lines.push(format!("{address} {verb} writes{limit}; to undo that: {}", commands.join("; ")));
    }
    lines.join("\n")
}

impl Closure {
    fn apply(&self, client: &mut Client) -> Result<()> {
        match self {
            Closure::Refusal { ignores_replicas, .. } => {
                set(client, REPLICAS_MIN, UNREACHABLE_REPLICAS)?;
                if *ignores_replicas {
                    set(client, LAG_MAX, USUAL_LAG_SECONDS)?;
                }
                Ok(())
            }
            Closure::Pause => {
                client.ask(&[b"CLIENT", b"PAUSE", ENDLESS_PAUSE_MS.as_bytes(), b"WRITE"]).map(drop)
            }
        }
    }

    fn undo(&self, client: &mut Client) -> Result<()> {
        // The migration of another database has closed this server before, and relies on that.
        if matches!(self, Closure::Refusal { replicas_min, .. } if replicas_min == UNREACHABLE_REPLICAS) {
            return Ok(());
        }

        for command in self.undoing_commands() {
            client.ask(&Vec::from_iter(command.split(' ').map(str::as_bytes)))?;
        }
        Ok(())
    }

    fn undoing_commands(&self) -> Vec<String> {
        let Closure::Refusal { replicas_min, ignores_replicas } = self else {
            return vec!["CLIENT UNPAUSE".to_owned()];
        };

        // Only the migration that first closed the server knows its earlier value, so the default stands in for it.
        let replicas_min = if replicas_min == UNREACHABLE_REPLICAS { "0" } else { replicas_min };
        let mut commands = vec![format!("CONFIG SET {REPLICAS_MIN} {replicas_min}")];
        if *ignores_replicas {
            commands.push(format!("CONFIG SET {LAG_MAX} 0"));
        }
        commands
    }
}
