//! Checks a source before anything is copied.

use crate::error::{Result, fail};
use crate::remote::client::Client;
use crate::remote::hold::require_empty;
use crate::report::Observer;

const CLOCK_DIFFERENCE_MS_MAX: u64 = 1000;
const OUTPUT_BUFFER_BYTES_MIN: u64 = 64 << 20;

pub(super) fn check(
    source: &mut Client,
    target: &mut Client,
    ignore_commands: bool,
    observer: &dyn Observer,
) -> Result<()> {
    let info = source.info("default")?;
    let version: Vec<u32> =
        info.get("redis_version").split('.').filter_map(|part| part.parse().ok()).collect();
    if version < vec![6, 2] {
        fail!("the source must be Redis 6.2 or later, which can pause writes: use `kvorum import`");
    }
    if info.get("cluster_enabled") == "1" {
        fail!("Redis Cluster cannot be followed: stop its writes, and run `kvorum import`");
    }
    if info.get("role") != "master" {
        fail!("the source is a replica: name its primary, because the switch pauses writes there");
    }
    if let Err(error) = target.ask(&[b"NAMESPACE", b"LIST"]) {
        fail!(
            "the target {} (see --resp) must be a Kvorum node whose namespaces you may manage: {error}",
            target.endpoint.address
        );
    }
    info.databases().keys().try_for_each(|database| require_empty(target, database))?;
    let difference = source.time_ms()?.abs_diff(target.time_ms()?);
    if difference > CLOCK_DIFFERENCE_MS_MAX {
        observer.note(&format!("warning: the clocks of source and target differ by {difference} ms, which shifts all expiry times"));
    }
    let limits = source.setting("client-output-buffer-limit")?;
    let limit = limits
        .split(' ')
        .skip_while(|word| !matches!(*word, "slave" | "replica"))
        .nth(1)
        .and_then(|word| word.parse().ok());
    if let Some(bytes @ 1..OUTPUT_BUFFER_BYTES_MIN) = limit {
        observer.note(&format!("warning: the source buffers only {bytes} bytes for a replica; raise client-output-buffer-limit if the copy restarts"));
    }
    let missing = missing_commands(source)?.join(", ");
    match (missing.is_empty(), ignore_commands) {
        (true, _) => {}
        (_, true) => observer.note(&format!("warning: Kvorum lacks {missing}")),
        _ => fail!(
            "the source's clients have used commands that Kvorum lacks: {missing}; pass --ignore-commands if they no longer do"
        ),
    }
    Ok(())
}

/// Returns the data commands in the source's statistics that the command table does not have.
fn missing_commands(source: &mut Client) -> Result<Vec<String>> {
    let (statistics, mut missing) = (source.info("commandstats")?, Vec::new());
    for name in statistics.0.keys().filter_map(|name| name.strip_prefix("cmdstat_")) {
        if kvorum_model::find(name.as_bytes()).is_none() {
            let spec = source.ask(&[b"COMMAND", b"INFO", name.as_bytes()])?;
            let has = |flag: &[u8]| spec.at(0).at(2).items().iter().any(|found| found.bytes() == flag);
            if (has(b"write") || has(b"readonly")) && !has(b"admin") {
                missing.push(name.to_uppercase());
            }
        }
    }
    Ok(missing)
}
