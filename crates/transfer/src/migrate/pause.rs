//! Pauses the writes of all primaries without causing a failover.

use super::migration::Migration;
use super::primary::{Attempt, decline};
use super::sentinels::Sentinels;
use super::target::Target;
use crate::error::{Context as _, Result};
use std::time::Duration;

/// The time that the sentinels get to hear from the primary again after the pause.
const MARGIN_MS: u64 = 3000;

/// Declines if the pause would make unknown sentinels promote a replica.
pub(super) fn require_sentinels(migration: &mut Migration<'_>) -> Attempt<()> {
    let options = migration.target.options;
    if !options.no_pause
        && options.sentinels.is_empty()
        && migration.primaries[0].ask(super::check::has_sentinels)?
    {
        return decline(super::check::NAME_SENTINELS);
    }
    Ok(())
}

/// Lengthens the timeout of each sentinel by the pause and a margin, so that the paused primary causes no failover. The
/// original timeouts are saved first, to be restored later.
pub(super) fn hold_sentinels(target: &mut Target<'_>, sentinels: &Sentinels, pause: Duration) -> Attempt<()> {
    let timeouts = sentinels.timeouts().or_else(decline)?;
    let extra_ms = pause.as_millis() as u64 + MARGIN_MS;

    // A timeout that an earlier attempt has lengthened is not the one to restore.
    for (address, ms) in &timeouts {
        target.state.sentinel_timeouts.entry(address.clone()).or_insert(*ms);
    }
    target.state.paused_until_ms = target.loader.client.time_ms()? + extra_ms;
    target.save()?;

    for (address, ms) in &timeouts {
        sentinels.set_timeout(address, ms.saturating_add(extra_ms)).or_else(decline)?;
    }
    Ok(())
}

/// Restores the timeouts of the sentinels, if the pause is over or the source has stopped.
pub(super) fn release_sentinels(
    target: &mut Target<'_>,
    sentinels: Option<&Sentinels>,
    has_stopped: bool,
) -> Result<()> {
    if target.state.sentinel_timeouts.is_empty()
        || !has_stopped && target.loader.client.time_ms()? < target.state.paused_until_ms
    {
        return Ok(());
    }

    for (address, ms) in std::mem::take(&mut target.state.sentinel_timeouts) {
        // A later run may have been started without `--sentinels`, and can then only warn.
        if sentinels.is_none_or(|sentinels| sentinels.set_timeout(&address, ms).is_err()) {
            target.observer.note(&format!("warning: if the sentinel {address} stays in use, set its down-after-milliseconds back to {ms}"));
        }
    }
    target.save()
}

/// Pauses the writes of all primaries for `pause`, and lifts the limit on the rate at which they are read.
pub(super) fn begin(migration: &mut Migration<'_>, pause: Duration) -> Attempt<()> {
    let ms = pause.as_millis().to_string();
    for primary in &mut migration.primaries {
        primary.set_rate(None);
        primary.ask(|client| {
            client.ask(&[b"CLIENT", b"PAUSE", ms.as_bytes(), b"WRITE"]).context("cannot pause the source")
        })?;
    }
    Ok(())
}

/// Ends the pause after a failed switch, and restores the limit on the rate of reads. With `--from`, or where
/// `CLIENT UNPAUSE` fails, the pause is left to end by itself.
pub(super) fn cancel(migration: &mut Migration<'_>) {
    // A server has only one pause, on which the migration of another database may be relying.
    let is_shared = migration.target.options.from.is_some();
    if is_shared {
        migration.target.observer.note("the source stays paused for the announced time; CLIENT UNPAUSE ends that, which is safe unless another of its databases is being switched");
    }

    let mut has_ended = true;
    for primary in &mut migration.primaries {
        primary.set_rate(migration.target.options.bytes_per_second);
        has_ended &= !is_shared && primary.ask(|client| client.ask(&[b"CLIENT", b"UNPAUSE"])).is_ok();
    }

    if has_ended {
        note_early_end(&mut migration.target);
    }
}

/// Records that the pause has ended, so that the sentinels get their timeouts back sooner.
pub(super) fn note_early_end(target: &mut Target<'_>) {
    if let Ok(now_ms) = target.loader.client.time_ms() {
        target.state.paused_until_ms = now_ms + MARGIN_MS;
    }
}
