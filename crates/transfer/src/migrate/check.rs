//! Checks a source before anything is copied.

use super::options::MigrateOptions;
use crate::error::{Error, Result, fail};
use crate::remote::client::{Client, Info};
use crate::remote::connection::refusable;
use crate::remote::hold::require_empty;
use crate::report::Observer;

const CLOCK_DIFFERENCE_MS_MAX: u64 = 1000;
const OUTPUT_BUFFER_BYTES_MIN: u64 = 64 << 20;

pub(super) const NAME_SENTINELS: &str = "sentinels watch the source, and would fail over during the pause: start the migration again as redis://SERVICE --sentinels HOST:PORT,…, which keeps the copy";

const RULES: &str = "~* &* +@read +@connection +info +time +psync +replconf +psubscribe +pubsub|numsub +watch +multi +exec +config|get +function|dump +cluster|slots +cluster|nodes";

/// Checks that a primary of the source can be migrated to the target. Fails for an obstacle such as an old version,
/// missing permissions or a namespace that has keys, and warns about lesser risks.
pub(super) fn check(
    source: &mut Client,
    target: &mut Client,
    options: &MigrateOptions,
    observer: &dyn Observer,
) -> Result<()> {
    let info = source.info("default")?;
    if version_of(&info) < vec![6, 2] && !options.no_pause {
        fail!(
            "the source must be Redis 6.2 or later, which can pause writes: pass --no-pause, or use `kvorum import`"
        );
    }

    check_permissions(source, options)?;
    if options.from.is_none() && !info.get("kvorum_version").is_empty() {
        require_only_databases(source)?;
    }
    if options.scan {
        check_notifications(source, observer)?;
    }
    if !options.no_pause && options.sentinels.is_empty() && has_sentinels(source)? {
        observer.note(&format!("warning: {NAME_SENTINELS}"));
    }

    if let Err(error) = target.ask(&[b"NAMESPACE", b"LIST"]) {
        fail!(
            "the target {} (see --resp) must be a Kvorum node whose namespaces you may manage: {error}",
            target.endpoint.address
        );
    }

    let databases = if options.from.is_some() { info.listed_databases() } else { source.databases()? };
    let (selected, others): (Vec<_>, Vec<_>) =
        databases.into_keys().partition(|database| options.selects(database));
    // With `--recopy`, the namespaces may still have the earlier copy.
    if !options.recopy {
        for database in &selected {
            require_empty(target, options.namespace_of(database))?;
        }
    }
    if let Some(database) = &options.from {
        if selected.is_empty() {
            observer
                .note(&format!("warning: {} lists no keys in database {database}", source.endpoint.address));
        }
        observer.note(&format!(
            "--from leaves out the function libraries and {} other databases with keys",
            others.len()
        ));
    }

    let difference = source.time_ms()?.abs_diff(target.time_ms()?);
    if difference > CLOCK_DIFFERENCE_MS_MAX {
        observer.note(&format!("warning: the clocks of source and target differ by {difference} ms, which shifts all expiry times"));
    }

    // The setting lists each class of clients with its limits, of which the first is the hard one. Zero means no limit.
    let limits = source.setting("client-output-buffer-limit")?;
    let limit = limits
        .split(' ')
        .skip_while(|word| !matches!(*word, "slave" | "replica"))
        .nth(1)
        .and_then(|word| word.parse().ok());
    if let Some(bytes @ 1..OUTPUT_BUFFER_BYTES_MIN) = limit {
        observer.note(&format!("warning: the source buffers only {bytes} bytes for a replica; raise client-output-buffer-limit if the copy restarts"));
    }

    let missing = refusable(missing_commands(source))?.unwrap_or_else(|why| {
        observer.note(&format!(
            "warning: it is not known whether the source's clients use commands that Kvorum lacks: {why}"
        ));
        Vec::new()
    });

    let missing = missing.join(", ");
    match (missing.is_empty(), options.ignore_commands || options.recopy) {
        (true, _) => {}
        (_, true) => observer.note(&format!("warning: Kvorum lacks {missing}")),
        _ => fail!(
            "the source's clients have used commands that Kvorum lacks: {missing}; pass --ignore-commands if they no longer do"
        ),
    }
    Ok(())
}

/// Returns the numbers in the version of Redis that a server is or imitates.
pub(super) fn version_of(info: &Info) -> Vec<u32> {
    info.get("redis_version").split('.').filter_map(|part| part.parse().ok()).collect()
}

/// Fails if a source that is a Kvorum has keys in a named namespace, because only numbered databases are migrated.
fn require_only_databases(source: &mut Client) -> Result<()> {
    for row in source.ask(&[b"NAMESPACE", b"LIST"])?.items() {
        let name = row.field("name").text();
        if name.parse::<u16>().is_err() && source.has_data(&name)? {
            fail!(
                "the namespace {name} of the source has keys, but a migration copies only numbered databases: choose one with --from, or use `kvorum standby`"
            );
        }
    }
    Ok(())
}

/// Fails if the source does not send keyspace notifications for all writes, and warns if it hides that setting.
fn check_notifications(source: &mut Client, observer: &dyn Observer) -> Result<()> {
    let address = source.endpoint.address.clone();
    match notifies_of_all_writes(source)? {
        Some(true) => {}
        Some(false) => fail!("--scan needs the setting notify-keyspace-events EA at {address} and its replicas"),
        None => observer.note(
            "warning: the source hides notify-keyspace-events, which must be EA; the switch therefore compares all keys during its pause",
        ),
    }
    Ok(())
}

/// Tries the commands of the switch with arguments that have no effect. Fails if the source forbids one, or lacks one
/// that is required.
fn check_permissions(source: &mut Client, options: &MigrateOptions) -> Result<()> {
    // The `x` is an invalid argument, so a permitted command fails without any effect. Such an error is ignored below.
    let reads = ["TIME", "SCAN x", "DUMP kvorum-migrate", "EXISTS kvorum-migrate", "TYPE kvorum-migrate"];
    let pauses = ["CLIENT PAUSE x WRITE", "PUBSUB NUMSUB"].into_iter().filter(|_| !options.no_pause);
    // Old servers lack these commands, which is no obstacle. Function libraries are copied only without `--from`.
    let optional =
        ["PEXPIRETIME kvorum-migrate"].into_iter().chain(options.from.is_none().then_some("FUNCTION DUMP"));

    let required = reads.into_iter().chain(pauses).map(|probe| (probe, false));
    for (probe, may_be_unknown) in required.chain(optional.map(|probe| (probe, true))) {
        let why = match source.ask(&Vec::from_iter(probe.split(' ').map(str::as_bytes))) {
            Ok(_) | Err(Error::Moved(_)) => continue,
            Err(Error::Refused(why)) => why,
            Err(error) => return Err(error),
        };

        if why.starts_with("NOPERM") || !may_be_unknown && why.to_lowercase().contains("unknown") {
            let user = source.endpoint.user.as_deref().unwrap_or("default");
            fail!(
                "the source refuses a command that the switch needs: {why}\nrun ACL SETUSER {user} {RULES}\nif the source cannot be paused at all, pass --no-pause"
            );
        }
    }
    Ok(())
}

pub(super) fn has_sentinels(source: &mut Client) -> Result<bool> {
    Ok(source.ask(&[b"PUBSUB", b"NUMSUB", b"__sentinel__:hello"])?.at(1).number() > Some(0))
}

/// Returns whether the source notifies of these classes of events, or `None` if it hides its settings.
fn notifies_of(source: &mut Client, classes: &[u8]) -> Result<Option<bool>> {
    let reply = refusable(source.ask(&[b"CONFIG", b"GET", b"notify-keyspace-events"]))?.ok();
    Ok(reply
        .filter(|reply| !reply.items().is_empty())
        .map(|reply| classes.iter().all(|class| reply.at(1).bytes().contains(class))))
}

/// Returns whether the source sends keyspace notifications for all writes, or `None` if it hides its settings.
pub(super) fn notifies_of_all_writes(source: &mut Client) -> Result<Option<bool>> {
    notifies_of(source, b"EA")
}

/// Returns whether the source may have created a Bloom filter without a notification. The only event of their commands is
/// that of a new key, which the class `A` does not include.
pub(super) fn may_hide_new_filters(source: &mut Client) -> Result<bool> {
    if notifies_of(source, b"n")? == Some(true) {
        return Ok(false);
    }

    let Ok(statistics) = refusable(source.info("commandstats"))? else { return Ok(true) };
    Ok(statistics.0.keys().any(|name| name.starts_with("cmdstat_bf.")))
}

/// Returns the commands that the source's clients have used to read or write data, and that Kvorum lacks.
fn missing_commands(source: &mut Client) -> Result<Vec<String>> {
    let statistics = source.info("commandstats")?;
    if !statistics.0.keys().any(|name| name.starts_with("cmdstat_")) {
        return Err(Error::Refused("its INFO has no statistics of commands".to_owned()));
    }

    let mut missing = Vec::new();
    for name in statistics.0.keys().filter_map(|name| name.strip_prefix("cmdstat_")) {
        // `LOLWUT` has the flag `readonly`, although it only draws a picture.
        if kvorum_model::find(name.as_bytes()).is_none() && name != "lolwut" {
            let spec = source.ask(&[b"COMMAND", b"INFO", name.as_bytes()])?;
            // The third item of a command's description lists its flags.
            let has = |flag: &[u8]| spec.at(0).at(2).items().iter().any(|found| found.bytes() == flag);
            if (has(b"write") || has(b"readonly")) && !has(b"admin") {
                missing.push(name.to_uppercase());
            }
        }
    }
    Ok(missing)
}
