//! Compares all keys, pauses the source, copies the rest, and releases the target for clients.

use super::check::{may_hide_new_filters, notifies_of_all_writes};
use super::control::Request;
use super::migration::{Check, Migration};
use super::pause;
use super::primary::{Attempt, Feed, decline};
use super::sentinels::Sentinels;
use crate::clock;
use crate::data::record::describe_key;
use crate::error::Result;
use crate::remote::indexes::copy_indexes;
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
/// it (except with `--no-pause`) and copies the rest. Returns the report for the operator. If it declines, the migration
/// goes on following the source.
pub(super) fn switch(
    migration: &mut Migration<'_>,
    sentinels: Option<&Sentinels>,
    request: &Request,
) -> Attempt<String> {
    let is_wanted = || if request.is_waiting() { Ok(()) } else { decline("the request was cancelled") };
    let options = migration.target.options;
    let address = migration.target.loader.client.endpoint.address.clone();
    if options.no_pause {
        let compares_all = true;
        let summary = conclude(migration, UNLIMITED, compares_all, &is_wanted)?;
        return Ok(format!("{summary}switched: point the clients to {address} now"));
    }

    pause::require_sentinels(migration)?;
    let comparison_began = clock::now();
    migration.compare_all(&is_wanted)?;
    let fits_in_pause = comparison_began.elapsed() < request.pause / 4;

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
        pause::hold_sentinels(&mut migration.target, sentinels, request.pause)?;
    }

    let paused = clock::now();
    let summary = pause::begin(migration, request.pause)
        .and_then(|()| {
            migration.final_deadline = Some(paused + request.pause / 2);
            migration.catch_up()?;
            if options.scan {
                for primary in &mut migration.primaries {
                    is_blind = is_blind || primary.ask(may_hide_new_filters)?;
                }
            }

            // A gap means that unlisted keys may differ. A source that keeps flushing a database always leaves one, so
            // all keys are compared again during the pause if that is quick enough.
            let compares_all = is_blind || fits_in_pause && migration.has_gap();
            conclude(migration, request.pause.saturating_sub(paused.elapsed()), compares_all, &is_wanted)
        })
        .inspect_err(|_| {
            if !migration.target.state.is_switched() {
                pause::cancel(migration);
            }
        })?;

    Ok(format!(
        "{summary}switched after a pause of {} ms: point the clients to {address} now\nthe source accepts writes again in {} s; they will not be copied",
        paused.elapsed().as_millis(),
        request.pause.saturating_sub(paused.elapsed()).as_secs()
    ))
}

/// Completes the switch while the source takes no writes: copies the pending keys (after comparing all, if
/// `compares_all`), the libraries and the search indexes, and releases the target for clients. Returns the summary.
/// Declines if the target may still differ, or after half of the pause, because the other half is left for moving the
/// clients.
fn conclude(
    migration: &mut Migration<'_>,
    pause: Duration,
    compares_all: bool,
    is_wanted: Check<'_>,
) -> Attempt<String> {
    let began = clock::now();
    let is_in_time = || {
        if began.elapsed() < pause / 2 {
            is_wanted()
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

/// Copies the definitions of the source's search indexes to the migration's namespaces, and records those that the target
/// refuses as unsupported.
fn copy_search_indexes(migration: &mut Migration<'_>) -> Attempt<()> {
    let Migration { target, primaries, findings, .. } = migration;
    // Redis has indexes only in database 0, but lists them in the others too.
    let server = primaries[0].ask(|source| source.info("server"))?;
    let is_redis = server.get("kvorum_version").is_empty() && server.get("valkey_version").is_empty();

    for namespace in target.state.claimed.clone() {
        let database = target.options.database_of(&namespace);
        if is_redis && &*database != "0" {
            continue;
        }

        let client = &mut target.loader.client;
        match primaries[0].ask(|source| copy_indexes(source, &database, client, &namespace))? {
            Ok(refused) => {
                for text in refused {
                    findings.note_unsupported(text);
                }
            }
            Err(why) => {
                target.observer.note(&format!("warning: the source does not list its search indexes: {why}"));
            }
        }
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

    if keys == 0 {
        text += "warning: no keys were copied; check the source's address and --from before you move the clients\n";
    }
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
