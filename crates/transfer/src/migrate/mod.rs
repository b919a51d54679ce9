//! Copies a running Redis or Valkey, follows it, and switches on request.
//!
//! The writes of each primary are replayed from its replication stream, or noticed through its notifications. Whatever
//! cannot be replayed, or turns out to differ, is copied again key by key.

mod check;
mod closing;
pub(crate) mod control;
mod follower;
mod indexes;
mod lag;
mod late_writes;
mod link;
mod locator;
mod migration;
mod notifications;
pub(crate) mod options;
mod pause;
mod pending;
mod primary;
mod reconcile;
mod sentinels;
mod snapshot;
mod spool;
mod state;
mod switch;
mod target;
mod worker;

use crate::clock;
use crate::error::{Context as _, Result, fail};
use crate::remote::cluster::{is_in_cluster, owners};
use crate::remote::connection::Endpoint;
use crate::report::Observer;
use control::Control;
use kvorum_model::SLOTS;
use late_writes::Witness;
use link::Link;
use locator::Locator;
use migration::Migration;
use options::MigrateOptions;
use primary::{Attempt, Failure, Feed, Primary};
use sentinels::Sentinels;
use state::{CopyState, directory_of};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use target::Target;

const POLL_EVERY: Duration = Duration::from_millis(5);

/// Runs or continues a migration, until the source stops after the switch. Returns the number of writes that the
/// source has accepted since the switch, plus that of the keys that were not compared.
///
/// # Errors
/// Fails if the source is unsuitable or has lost its history, or if the target stays unavailable.
pub fn migrate(
    source: &Endpoint,
    target: &Endpoint,
    options: &MigrateOptions,
    observer: &dyn Observer,
) -> Result<u64> {
    let directory = options.work_dir.as_path();
    DirBuilder::new().recursive(true).mode(0o700).create(directory).context(directory.display())?;

    let mut target = Target::open(source, target, options, observer)?;
    let control = Control::listen(directory)?;
    let sentinels = Sentinels::of(source, &options.sentinels);
    if !target.state.is_switched() {
        // An earlier run may have been killed after it had closed the source.
        closing::reopen(&mut target, &Locator::new(source, &options.sentinels, None))?;
        prepare(source, &mut target)?;
    }

    let locators = locators_of(source, options, &target.state.copies);
    // Follow the source until the switch, unless an earlier run has switched. A witness shows a primary's writes after
    // it.
    let witnesses = if target.state.is_switched() {
        resume_after_switch(&mut target, &locators)?
    } else {
        let primaries = locators
            .iter()
            .enumerate()
            .map(|(index, locator)| Primary::open(&mut target, index, Arc::clone(locator)))
            .collect::<Result<_>>()?;
        let mut migration = Migration::new(target, primaries);
        follow(&mut migration, &control, sentinels.as_ref())?;
        target = migration.target;

        let witness = |primary: Primary| match primary.feed {
            Feed::Stream(follower) => Witness::Stream(follower.link, follower.worker, follower.position),
            Feed::Notifications(subscription) => Witness::Notifications(subscription),
        };
        migration.primaries.into_iter().map(witness).collect()
    };

    for locator in &locators {
        locator.is_switched.store(true, SeqCst);
    }
    let late = late_writes::record(&mut target, witnesses, &|target| {
        if let Some(request) = control.poll() {
            request.reply(&target.state, &already_switched(target));
        }
        let has_source_stopped = false;
        pause::release_sentinels(target, sentinels.as_ref(), has_source_stopped)
    });

    // The sentinels get their timeouts back even if the recording has failed.
    let has_source_stopped = true;
    pause::release_sentinels(&mut target, sentinels.as_ref(), has_source_stopped)?;
    Ok(late? + target.state.uncompared)
}

/// Returns a locator for each primary. In a cluster, it finds its primary by one of its slots, and can ask the other
/// primaries.
fn locators_of(source: &Endpoint, options: &MigrateOptions, copies: &[CopyState]) -> Vec<Arc<Locator>> {
    let in_cluster = copies.iter().filter(|copy| copy.slots.is_some());
    let peers: Vec<String> = in_cluster.map(|copy| copy.address.clone()).collect();

    let locator_of = |copy: &CopyState| {
        let slot = copy.slots.as_ref().and_then(|slots| slots.first().copied());
        Arc::new(Locator::new(source, &options.sentinels, slot).with_peers(peers.clone()))
    };
    copies.iter().map(locator_of).collect()
}

/// If an earlier run has written to the target, only confirms that the target still has those writes. Otherwise, or with
/// `--recopy`, finds and checks the source's primaries, and saves a state without any progress for each.
fn prepare(source: &Endpoint, target: &mut Target<'_>) -> Result<()> {
    let options = target.options;
    if !target.state.claimed.is_empty() {
        target.check_still_held()?;
        if !options.recopy {
            return target.confirm_position();
        }
    }

    let locator = Locator::new(source, &options.sentinels, None);
    let (mut client, info) = locator.find()?;
    let mut copies = vec![CopyState { address: client.endpoint.address.clone(), ..CopyState::default() }];
    if is_in_cluster(&mut client, &info)? {
        let owners = owners(&mut client)?;
        if owners.values().map(|slots| slots.len()).sum::<usize>() != usize::from(SLOTS) {
            fail!("some slots of the cluster have no primary; see `redis-cli --cluster check`");
        }
        target.observer.note(&format!("the source is a cluster with {} primaries", owners.len()));
        copies = owners
            .into_iter()
            .map(|(address, slots)| CopyState { address, slots: Some(slots), ..CopyState::default() })
            .collect();
    }

    for copy in &copies {
        check::check(
            &mut locator.connect(&copy.address)?,
            &mut target.loader.client,
            options,
            target.observer,
        )?;
    }

    target.begin_again()?;
    target.state.copies = copies;
    target.save()
}

/// Continues a migration that has already switched: completes the release of the target, and reopens the replication
/// streams to record the writes that the source still accepts. Fails with `--scan`, whose notifications were lost between
/// the runs.
fn resume_after_switch(target: &mut Target<'_>, locators: &[Arc<Locator>]) -> Result<Vec<Witness>> {
    target.release()?;
    target.observer.note(&already_switched(target));
    if target.options.scan {
        fail!("{}", late_writes::UNKNOWN);
    }

    let resume = |(index, (copy, locator))| {
        Ok(Witness::resumed(
            Link::start(&directory_of(&target.options.work_dir, index), copy, locator, None)?,
            copy,
        ))
    };
    target.state.copies.iter().zip(locators).enumerate().map(resume).collect()
}

fn already_switched(target: &Target<'_>) -> String {
    format!("the migration has already switched\n{}", closing::describe(&target.state.closed))
        .trim_end()
        .to_owned()
}

/// Keeps the target up to date with the source, and attempts a switch for each request on the control socket. Returns
/// once a switch has succeeded.
fn follow(migration: &mut Migration<'_>, control: &Control, sentinels: Option<&Sentinels>) -> Result<()> {
    let observer = migration.target.observer;
    let mut last_trouble = String::new();
    observer.note("following the source; run `kvorum migrate --switch` when you are ready");

    while !migration.target.state.is_switched() {
        let is_busy = migration.advance()?;
        if !is_busy {
            clock::pause(POLL_EVERY);
        }

        match repair(migration, sentinels) {
            Err(Failure::Fatal(error)) => return Err(error),
            Err(Failure::Declined(why)) if why != last_trouble => {
                observer.note(&format!("cannot read the source at present: {why}"));
                last_trouble = why;
            }
            _ => {}
        }

        let Some(request) = control.poll() else { continue };
        let report = match switch::switch(migration, sentinels, &request) {
            Ok(report) => report,
            Err(Failure::Declined(why)) => format!("not switched: {why}"),
            Err(Failure::Fatal(error)) => return Err(error),
        };

        // Undo what the attempt has set for the pause, in case it was declined.
        migration.final_deadline = None;
        migration.set_ignores_expirations(false);
        observer.note(&report);
        request.reply(&migration.target.state, &report);
    }
    Ok(())
}

/// Restores the sentinels' timeouts after a pause. Once a second, it also copies the pending keys that are due, and
/// compares all keys if some may differ that are not listed as pending.
fn repair(migration: &mut Migration<'_>, sentinels: Option<&Sentinels>) -> Attempt<()> {
    let has_source_stopped = false;
    pause::release_sentinels(&mut migration.target, sentinels, has_source_stopped)?;
    if migration.reconcile_periodically()? && migration.has_gap() {
        migration.compare_all(&|| Ok(()))?;
        migration.target.observer.note(&format!("compared all {} keys", migration.findings.keys));
    }
    Ok(())
}
