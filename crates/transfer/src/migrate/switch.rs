//! Compares all keys, pauses the source, copies the rest, closes the source, and releases the target for clients.

use super::check::{may_hide_new_filters, notifies_of_all_writes};
use super::closing;
use super::control::Request;
use super::indexes::copy_search_indexes;
use super::migration::Migration;
use super::pause;
use super::primary::{Attempt, Feed, decline};
use super::sentinels::Sentinels;
use crate::clock;
use crate::data::record::describe_key;
use crate::error::Result;
use crate::remote::scan::{libraries, merge_libraries};
use crate::state::open_at;
use std::io::Write as _;
use std::time::Duration;

/// Writes are paused once a round over the pending keys takes at most this long, or no longer shortens them.
const ROUND_MAX: Duration = Duration::from_millis(200);
const ROUNDS_MAX: usize = 20;

/// For each second of the pause, the size of the largest busy key that is compared in it.
const COMPARED_BYTES_PER_SECOND: u64 = 1 << 20;

/// Stands for the pause if the operator has stopped the writes.
const UNLIMITED: Duration = Duration::from_secs(30 * 86_400);

/// Switches to the target: compares all keys, reduces the pending ones while the source still takes writes, then pauses
/// it (except with `--no-pause`), copies the rest and closes it. Returns the report for the operator. If it declines,
/// the migration goes on following the source.
pub(super) fn switch(
    migration: &mut Migration<'_>,
    sentinels: Option<&Sentinels>,
    request: &Request,
) -> Attempt<String> {
    let (summary, paused) = if migration.target.options.no_pause {
        let compares_all = true;
        (conclude_or_reopen(migration, UNLIMITED, compares_all, request)?, None)
    } else {
        let (summary, paused) = switch_in_pause(migration, sentinels, request)?;
        (summary, Some(paused))
    };

    if closing::finish(&mut migration.target, &migration.primaries[0].locator)? {
        pause::note_early_end(&mut migration.target);
    }

    let closed = &migration.target.state.closed;
    let source = match paused {
        _ if !closed.is_empty() => closing::describe(closed),
        Some(paused) => {
            let seconds = request.options.pause().saturating_sub(paused).as_secs();
            format!("the source accepts writes again in {seconds} s; they will not be copied")
        }
        None => "the source still accepts writes; they will not be copied".to_owned(),
    };

    let pause =
        paused.map(|paused| format!(" after a pause of {} ms", paused.as_millis())).unwrap_or_default();
    let address = &migration.target.loader.client.endpoint.address;
    Ok(format!("{summary}switched{pause}: point the clients to {address} now\n{source}"))
}

fn require_wanted(request: &Request) -> Attempt<()> {
    if request.is_waiting() { Ok(()) } else { decline("the request was cancelled") }
}

/// Prepares the switch, and concludes it in a pause of the source. Returns the summary, and how long the pause has lasted.
fn switch_in_pause(
    migration: &mut Migration<'_>,
    sentinels: Option<&Sentinels>,
    request: &Request,
) -> Attempt<(String, Duration)> {
    let is_wanted = || require_wanted(request);
    let options = migration.target.options;
    let pause = request.options.pause();

    // Both decline before the long comparison if the source could not be paused or closed.
    pause::require_sentinels(migration)?;
    closing::plan(migration, request.options)?;

    let comparison_began = clock::now();
    migration.compare_all(&is_wanted)?;
    let fits_in_pause = comparison_began.elapsed() < pause / 4;
    require_keys(migration, request)?;

    // Shorten the list of pending keys, until a round is quick or no longer helps, so that the pause can be short.
    for _ in 0..ROUNDS_MAX {
        let began = clock::now();
        let pending_before = migration.pending_keys();
        migration.reconcile_pending(None, &|| is_wanted().map(|()| u64::MAX))?;
        migration.catch_up()?;
        if began.elapsed() <= ROUND_MAX || pending_before > 0 && migration.pending_keys() >= pending_before {
            break;
        }
    }

    // The target builds its indexes meanwhile, and one that it refuses ends the switch before the pause.
    copy_search_indexes(migration)?;
    // This is called only to decline if unsupported data would be left out. The summary repeats its text.
    describe_unsupported(migration)?;

    // Whether the source may have written keys without a notification.
    let mut is_blind = false;
    if options.scan {
        for primary in &mut migration.primaries {
            is_blind |= primary.ask(notifies_of_all_writes)? != Some(true);
        }
    }

    is_wanted()?;
    if let Some(sentinels) = sentinels {
        pause::hold_sentinels(&mut migration.target, sentinels, pause)?;
    }

    let paused = clock::now();
    let summary = pause::begin(migration, pause)
        .and_then(|()| {
            migration.final_deadline = Some(paused + pause / 2);
            migration.catch_up()?;
            if options.scan {
                for primary in &mut migration.primaries {
                    is_blind = is_blind || primary.ask(may_hide_new_filters)?;
                }
            }

            // A gap means that unlisted keys may differ. A source that keeps flushing a database always leaves one, so
            // all keys are compared again during the pause if that is quick enough.
            let compares_all = is_blind || fits_in_pause && migration.has_gap();
            conclude_or_reopen(migration, pause.saturating_sub(paused.elapsed()), compares_all, request)
        })
        .inspect_err(|_| {
            if !migration.target.state.is_switched() {
                pause::cancel(migration);
            }
        })?;
    Ok((summary, paused.elapsed()))
}

/// Declines if the comparison has found no key, which more often means a wrong source than an empty one.
fn require_keys(migration: &Migration<'_>, request: &Request) -> Attempt<()> {
    if migration.findings.keys == 0 && !request.options.allow_empty {
        return decline(
            "the source has no keys to copy: check its address and --from, or pass --allow-empty",
        );
    }
    Ok(())
}

/// Runs [`conclude`], and reopens the source unless that has switched. This precedes the end of the pause, so that the
/// waiting writes succeed.
fn conclude_or_reopen(
    migration: &mut Migration<'_>,
    pause: Duration,
    compares_all: bool,
    request: &Request,
) -> Attempt<String> {
    let summary = conclude(migration, pause, compares_all, request);
    if !migration.target.state.is_switched() {
        closing::reopen(&mut migration.target, &migration.primaries[0].locator)?;
    }
    summary
}

/// Completes the switch while the source takes no writes: copies the pending keys (after comparing all, if
/// `compares_all`), the libraries and the search indexes, closes the source, and releases the target for clients.
/// Returns the summary. Declines if the target may still differ, or after half of the pause, because with `--leave-open`
/// the other half is left for moving the clients.
fn conclude(
    migration: &mut Migration<'_>,
    pause: Duration,
    compares_all: bool,
    request: &Request,
) -> Attempt<String> {
    let began = clock::now();
    let is_in_time = || {
        if began.elapsed() < pause / 2 {
            require_wanted(request)
        } else {
            decline("the last keys took more than half of the pause: pass a longer --pause")
        }
    };

    migration.final_deadline = Some(began + pause / 2);
    migration.catch_up()?;
    migration.set_ignores_expirations(true);

    let writes = |migration: &Migration<'_>| {
        migration.primaries.iter().map(|primary| primary.pending.writes).sum::<u64>()
    };
    let writes_before = writes(migration);
    if compares_all {
        migration.compare_all(&is_in_time)?;
        require_keys(migration, request)?;
    }

    copy_libraries(migration)?;
    copy_search_indexes(migration)?;
    // After a quarter of the pause, only empty keys and those that may have missed a write are read.
    let bytes_max =
        || if began.elapsed() < pause / 4 { pause.as_secs().max(1) * COMPARED_BYTES_PER_SECOND } else { 0 };
    migration.catch_up()?;

    // Only the keys that are pending now must be settled. Without a pause, keys go on expiring and may be listed later,
    // but the target lets them expire too.
    let pending_before_rounds =
        Vec::from_iter(migration.primaries.iter().map(|primary| primary.pending.list(None)));
    // A key stays pending if a write to it arrives while it is read, so there are a few rounds.
    for _ in 0..3 {
        migration.reconcile_pending(None, &|| is_in_time().map(|()| bytes_max()))?;
    }

    // The source is closed first, so that the check of its writes covers the last one that it will ever accept.
    let servers = closing::plan(migration, request.options)?;
    closing::close(migration, servers)?;
    migration.catch_up()?;
    if writes(migration) != writes_before {
        return decline("the source has accepted writes during the switch");
    }
    // A gap means that keys may differ that are not listed as pending.
    if migration.has_gap() {
        return decline(
            "the source has failed over or changed whole databases during the comparison; try again, if necessary with a longer --pause",
        );
    }

    // A key that is still pending prevents the switch only if the target may have missed a write to it.
    let mut uncompared = Vec::new();
    for (primary, databases) in migration.primaries.iter().zip(pending_before_rounds) {
        for (database, key) in
            databases.iter().flat_map(|(database, keys)| keys.iter().map(move |key| (database, key)))
        {
            match primary.pending.get(database, key) {
                Some(_) if primary.pending.may_be_wrong(database, key) => {
                    return decline(format!(
                        "the {} could not be copied; try again",
                        describe_key(database, key)
                    ));
                }
                Some(_) => uncompared.push(describe_key(database, key)),
                None => {}
            }
        }
    }

    let summary = summarize(migration, &uncompared)?;
    migration.target.check_still_held()?;
    migration.target.confirm_and_save()?;
    is_in_time()?;
    release(migration, uncompared.len() as u64)?;
    Ok(summary)
}

/// Copies the source's function libraries once more, and records those that the target refuses. The target's may be out of
/// date: keyspace notifications do not report changes to them, and it may have refused a replayed `FUNCTION` command.
fn copy_libraries(migration: &mut Migration<'_>) -> Attempt<()> {
    let Migration { target, primaries, findings, .. } = migration;
    // Libraries belong to the whole server, so the migration of a single database (`--from`) leaves them out.
    if target.options.from.is_some() {
        return Ok(());
    }

    let mut lists = Vec::new();
    for primary in primaries {
        lists.push(primary.ask(libraries)?);
    }
    target.replace_libraries(&merge_libraries(&lists))?;

    for text in std::mem::take(&mut target.loader.outcome).rejected {
        findings.note_unsupported(text + " (if the target has an obsolete library, delete that one there)");
    }
    Ok(())
}

/// Returns the operator's summary of the comparison, with the keys that were skipped or not compared. Declines if
/// unsupported data would be left out without `--skip-unsupported`.
fn summarize(migration: &Migration<'_>, uncompared: &[String]) -> Attempt<String> {
    let keys = migration.findings.keys;
    let differences = migration.findings.differences;
    let noun = if keys == 1 { "key" } else { "keys" };
    let mut text =
        format!("compared {keys} {noun}, and corrected {differences}\n{}", describe_unsupported(migration)?);

    if !uncompared.is_empty() {
        text += &format!(
            "too large and busy to compare: {}\n",
            save_list(migration, "uncompared.txt", uncompared)?
        );
    }
    Ok(text)
}

/// Returns a line about the data that the target cannot store, which is empty if there is none. Declines if that data
/// would be left out without the operator's consent.
fn describe_unsupported(migration: &Migration<'_>) -> Attempt<String> {
    let all = Vec::from_iter(migration.findings.unsupported.iter().cloned());
    if all.is_empty() {
        return Ok(String::new());
    }

    let list = save_list(migration, "unsupported.txt", &all)?;
    if migration.target.options.skip_unsupported {
        return Ok(format!("skipped: {list}\n"));
    }
    decline(format!(
        "Kvorum cannot store {list}\ndelete them at the source, or start the migration again with --skip-unsupported"
    ))
}

/// Writes a list that is not empty to `file` in the work directory. Returns a phrase with its length, path and first
/// item.
fn save_list(migration: &Migration<'_>, file: &str, lines: &[String]) -> Result<String> {
    let path = migration.target.options.work_dir.join(file);
    writeln!(open_at(&path, 0)?, "{}", lines.join("\n"))?;
    Ok(format!("{} items, listed in {}, such as the {}", lines.len(), path.display(), lines[0]))
}

/// Durably records the switch, with the position of each replication stream and the number of keys that were not
/// compared, and then makes the target ready for clients.
fn release(migration: &mut Migration<'_>, uncompared: u64) -> Result<()> {
    let state = &mut migration.target.state;
    for (copy, primary) in state.copies.iter_mut().zip(&migration.primaries) {
        copy.switched = Some(match &primary.feed {
            Feed::Stream(follower) => (follower.position.offset, follower.position.namespace.to_string()),
            Feed::Notifications(_) => Default::default(),
        });
    }

    state.uncompared = uncompared;
    migration.target.save()?;
    migration.target.release()
}
