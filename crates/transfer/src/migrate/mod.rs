//! Copies a running Redis or Valkey as its replica, follows it, and switches on request.

mod check;
pub(crate) mod control;
mod follower;
mod late_writes;
mod link;
mod spool;
mod switch;
mod target;

use crate::clock;
use crate::error::{Context as _, Error, Result};
use crate::remote::client::Client;
use crate::remote::connection::{Connection, Endpoint};
use crate::report::Observer;
use crate::state::{open_at, remove_if_present};
use control::Control;
use follower::Follower;
use link::{FullSync, Link};
use spool::Spool;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use switch::Failure;
use target::{CopyState, Target};

const SNAPSHOT: &str = "snapshot.rdb";

/// The attempts to download one snapshot are limited, because each makes the source fork.
const DOWNLOADS_MAX: u32 = 10;

/// The options of [`migrate`].
#[derive(Debug, Clone)]
pub struct MigrateOptions {
    /// The directory for the snapshot, the replication stream and the state.
    pub work_dir: PathBuf,
    /// Whether to start although the source's statistics list commands that Kvorum lacks.
    pub ignore_commands: bool,
    /// Whether to replace a copy that can no longer follow the source.
    pub recopy: bool,
}

/// Runs or continues a migration, until the source stops after the switch. Returns the number of writes that the
/// source has accepted since the switch.
///
/// # Errors
/// Fails if the source is unsuitable or uses unsupported data, or if the target stays unavailable.
pub fn migrate(
    source: &Endpoint,
    target: &Endpoint,
    options: &MigrateOptions,
    observer: &dyn Observer,
) -> Result<u64> {
    let directory = options.work_dir.as_path();
    DirBuilder::new().recursive(true).mode(0o700).create(directory).context(directory.display())?;
    let mut target = Target::open(directory, source, target)?;
    let control = Control::listen(directory)?;
    if target.state.switched.is_some() {
        target.release()?;
        observer.note("the migration has already switched");
    } else if target.state.claimed.is_empty() {
        check::check(
            &mut Client::connect(source)?,
            &mut target.loader.client,
            options.ignore_commands,
            observer,
        )?;
    } else {
        target.check_still_held()?;
        target.confirm_position()?;
        // A supervisor repeats the command, and the source may have lost its data since the failure.
        if let Some(why) = target.state.copy.failure.clone().filter(|_| !options.recopy) {
            target.diverge(why)?;
        }
    }
    Migration { source, target, directory, control, observer }.run()
}

struct Migration<'m> {
    source: &'m Endpoint,
    target: Target,
    directory: &'m Path,
    control: Control,
    observer: &'m dyn Observer,
}

impl Migration<'_> {
    fn run(&mut self) -> Result<u64> {
        let copy = &self.target.state.copy;
        let mut connection = (copy.replication_id.is_empty() || copy.failure.is_some())
            .then(|| self.download(None))
            .transpose()?;
        loop {
            let ((spool, segment), id) =
                (Spool::open(self.directory)?, self.target.state.copy.replication_id.clone());
            let link = Link {
                source: self.source,
                spool,
                observer: self.observer,
                has_ended: false.into(),
                is_optional: false.into(),
            };
            let (late_writes, offered) = std::thread::scope(|scope| {
                let receiver = scope.spawn(|| {
                    let offered = link.run(id, connection.take(), segment);
                    link.has_ended.store(true, SeqCst);
                    offered
                });
                let late_writes = self.consume(&link);
                link.has_ended.store(true, SeqCst);
                (late_writes, receiver.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            });
            match (late_writes?, offered?) {
                (Some(count), None) => return Ok(count),
                (Some(_), Some(_)) => {
                    return Err(Error::Failed(
                        "the switch is complete, but the source no longer has all writes since then"
                            .to_owned(),
                    ));
                }
                // The target may now have the only copy of the data, so it is not emptied without being asked.
                (None, Some(sync)) if sync.id != self.target.state.copy.replication_id => {
                    self.target.diverge("the source has a new replication id: if it has restarted, check that it still has its data")?;
                }
                (None, offered) => {
                    self.observer.note("the source cannot continue the stream (see its repl-backlog-size), so it is copied again");
                    connection = Some(self.download(offered)?);
                }
            }
        }
    }

    fn download(&mut self, mut offered: Option<FullSync>) -> Result<Connection> {
        self.target.state.copy = CopyState::default();
        self.target.save()?;
        self.observer.note(&format!("waiting for a snapshot of {}", self.source.address));
        let mut attempts = 1;
        loop {
            match offered
                .take()
                .map_or_else(|| FullSync::request(self.source), Ok)
                .and_then(|sync| self.save_snapshot(sync))
            {
                Err(Error::Transient(why)) if attempts < DOWNLOADS_MAX => {
                    self.observer.note(&format!("{why}; requesting another snapshot"));
                }
                result => return result,
            }
            clock::pause(Duration::from_millis(200) * attempts * attempts);
            attempts += 1;
        }
    }

    fn save_snapshot(&mut self, sync: FullSync) -> Result<Connection> {
        let copy = CopyState {
            replication_id: sync.id.clone(),
            snapshot_offset: sync.offset,
            ..CopyState::default()
        };
        Spool::reset(self.directory, sync.offset)?;
        let connection = sync.download(&open_at(&self.directory.join(SNAPSHOT), 0)?, self.observer)?;
        self.target.state.copy = copy;
        self.target.save().map(|()| connection)
    }

    /// Processes the snapshot and the stream until the link ends. Returns the number of late writes after a switch.
    fn consume(&mut self, link: &Link<'_>) -> Result<Option<u64>> {
        if !self.target.state.copy.is_loaded {
            self.target.load_snapshot(&self.directory.join(SNAPSHOT), self.observer)?;
        }
        remove_if_present(&self.directory.join(SNAPSHOT))?;
        if self.target.state.switched.is_none() {
            self.follow(link)?;
        }
        let Some((offset, namespace)) = &self.target.state.switched else { return Ok(None) };
        link.is_optional.store(true, SeqCst);
        late_writes::record(
            link,
            &self.control,
            &self.directory.join("late-writes.resp"),
            *offset,
            namespace.as_str().into(),
        )
        .map(Some)
    }

    fn follow(&mut self, link: &Link<'_>) -> Result<()> {
        let mut follower = Follower::open(&mut self.target, link)?;
        self.observer.note("following the source; run `kvorum migrate --switch` when you are ready");
        while !link.has_ended.load(SeqCst) {
            follower.advance(u64::MAX)?;
            let Some(request) = self.control.poll() else { continue };
            let (is_switched, report) =
                match switch::switch(&mut follower, request.pause, &|| request.is_waiting()) {
                    Ok(report) => (true, report),
                    Err(Failure::Declined(why)) => (false, format!("not switched: {why}")),
                    Err(Failure::Fatal(error)) => return Err(error),
                };
            self.observer.note(&report);
            request.reply(is_switched, &report);
            if is_switched {
                break;
            }
        }
        Ok(())
    }
}
