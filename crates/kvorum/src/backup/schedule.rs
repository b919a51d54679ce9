//! Scheduled backups. The bucket is their only state, so any node can continue the schedule.

use super::bucket::{Repository, Supervisor, Terminal, Upload};
use super::stream::{self, ChunkReader};
use super::summary::{about, show_size};
use crate::settings::Settings;
use crate::settings::backup::{BackupSettings, BucketUrl, show_time};
use kvorum_node::Node;
use kvorum_node::backup::Held;
use kvorum_node::operations::{Operation, OperationKind};
use std::io::BufReader;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

/// The interval at which a node checks whether it is responsible for backups, and the first retry delay.
const TICK: Duration = Duration::from_secs(1);

const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);

/// How much longer than two intervals the other nodes wait for a backup before they report that it is missing.
const OVERDUE_MARGIN: Duration = Duration::from_secs(20);

/// The longest time between their looks at the bucket.
const WATCH_EVERY_MAX: Duration = Duration::from_secs(600);

/// How long a shutdown waits for a running backup to release its lock.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A validated schedule.
pub(crate) struct Schedule {
    settings: BackupSettings,
    url: BucketUrl,
    cancelled: Arc<AtomicBool>,
}

/// The thread of a schedule, which stops when this is dropped.
pub(crate) struct RunningSchedule {
    cancelled: Arc<AtomicBool>,
    stop: Sender<()>,
    stopped: Receiver<()>,
}

impl Drop for RunningSchedule {
    fn drop(&mut self) {
        self.cancelled.store(true, Relaxed);
        if self.stop.send(()).is_ok() {
            // A backup may be cut off at any point, so a slow storage need not delay the shutdown.
            let _ = self.stopped.recv_timeout(STOP_TIMEOUT);
        }
    }
}

/// One attempt at a scheduled backup.
struct Run {
    node: Node,
    operation: Arc<Operation>,
    is_stopping: Arc<AtomicBool>,
}

impl Supervisor for Run {
    fn is_cancelled(&self) -> bool {
        self.is_stopping.load(Relaxed) || self.operation.is_cancelled()
    }

    fn report(&self, trouble: &str) {
        self.node.set_backup_problem(Some(format!("the scheduled backup is delayed: {trouble}")));
    }
}

/// Supervises a look at the bucket, which is not repeated after an error because the next one follows anyway.
#[derive(Default)]
struct Glance {
    has_failed: AtomicBool,
}

impl Supervisor for Glance {
    fn is_cancelled(&self) -> bool {
        self.has_failed.load(Relaxed)
    }

    fn report(&self, _: &str) {
        self.has_failed.store(true, Relaxed);
    }
}

impl Schedule {
    /// Returns the schedule of backups, or `None` if `backup_to` is unset. The settings are validated without contacting
    /// the storage, because a node must start while that is down.
    pub(crate) fn of(all: &Settings) -> Result<Option<Schedule>, String> {
        let settings = &all.backup;
        let Some(url) = settings.to.clone() else {
            if settings.every != Settings::defaults().backup.every {
                tracing::warn!("backup_every has no effect without backup_to: no backups are scheduled");
            }
            if settings.keep.is_some() {
                return Err("backup_keep needs backup_to".to_owned());
            }
            return Ok(None);
        };

        // The repository is opened only to validate the address and the keys.
        Repository::open(settings, &url, Arc::new(Terminal::default()))
            .map_err(|error| format!("backup_to: {error}"))?;
        Ok(Some(Schedule { settings: settings.clone(), url, cancelled: Arc::default() }))
    }

    /// Starts the thread that takes the backups. Dropping the result stops it, and waits briefly for it to end.
    pub(crate) fn start(self, node: &Node) -> Result<RunningSchedule, String> {
        let (stop, stopping) = mpsc::channel();
        let (running, stopped) = mpsc::channel();
        let node = node.clone();
        let cancelled = Arc::clone(&self.cancelled);
        node.note_backup_schedule();

        let work = move || {
            self.run(&node, &stopping);
            // Closing the channel signals that the thread has ended.
            drop(running);
        };
        let spawned = std::thread::Builder::new().name("backup".to_owned()).spawn(work);
        spawned.map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(RunningSchedule { cancelled, stop, stopped })
    }

    /// Takes each backup when it is due, until `stopping` ends the loop, but only while this node runs the cluster's
    /// tasks. A failure is reported as a problem of the node and retried with a growing delay; a cancelled backup waits a
    /// whole interval.
    fn run(&self, node: &Node, stopping: &Receiver<()>) {
        let mut wait = Duration::ZERO;
        let mut retry_delay = TICK;
        let mut watched = Duration::ZERO;
        while stopping.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
            let Some(id) = node.backup_id().filter(|_| node.runs_cluster_tasks()) else {
                // This node is not responsible. It checks the bucket at once if it takes over.
                self.watch_leader(node, &mut watched);
                node.set_backup_verification(None);
                wait = Duration::ZERO;
                retry_delay = TICK;
                continue;
            };

            watched = Duration::ZERO;
            wait = wait.saturating_sub(TICK);
            if !wait.is_zero() {
                continue;
            }

            let operation = node.operations().begin(OperationKind::Backup, &format!("to {}", self.url));
            let run =
                Arc::new(Run { node: node.clone(), operation, is_stopping: Arc::clone(&self.cancelled) });
            match self.back_up_if_due(&run, &id) {
                Ok(newest_ms) => {
                    wait = self.until_due(node, newest_ms);
                    retry_delay = TICK;
                }
                Err(_) if self.cancelled.load(Relaxed) => return,
                Err(_) if run.operation.is_cancelled() => {
                    node.set_backup_problem(Some(format!("the backup to {} was cancelled", self.url)));
                    wait = self.settings.every;
                }
                Err(error) => {
                    node.set_backup_problem(Some(format!("the backup to {} failed: {error}", self.url)));
                    wait = retry_delay;
                    retry_delay = (retry_delay * 2).min(RETRY_DELAY_MAX).min(self.settings.every);
                }
            }
        }
    }

    /// Reports if the responsible node lacks the settings of this one, which it cannot know. `watched` is for how long
    /// another node has been responsible, in whole ticks.
    fn watch_leader(&self, node: &Node, watched: &mut Duration) {
        *watched += TICK;
        let age_max = self.settings.every.saturating_mul(2).saturating_add(OVERDUE_MARGIN);
        if *watched < age_max {
            return node.set_backup_problem(None);
        }
        if !watched.as_secs().is_multiple_of(self.settings.every.min(WATCH_EVERY_MAX).as_secs().max(1)) {
            return;
        }

        // If the bucket cannot be read, the responsible node says so.
        let Ok(shortfall) = self.shortfall(node, age_max) else { return };
        node.set_backup_problem(shortfall.map(|(what, setting)| {
            format!("{} {what}: check that the leader of the control plane has this `{setting}`", self.url)
        }));
    }

    /// Returns what the bucket lacks of the backups that this node would take, and the setting that asks for it.
    fn shortfall(&self, node: &Node, age_max: Duration) -> Result<Option<(&str, &str)>, String> {
        let repository = Repository::open(&self.settings, &self.url, Arc::new(Glance::default()))?;
        let times = repository.backups()?.times;
        let is_recent =
            |taken_ms: &u64| Duration::from_millis(node.now_ms().saturating_sub(*taken_ms)) < age_max;
        if !times.iter().any(is_recent) {
            return Ok(Some(("has no recent backup", "backup_to")));
        }

        let lacks_encryption = !self.settings.recipients.is_empty()
            && repository.previous(&times)?.is_some_and(|newest| !newest.is_encrypted);
        Ok(lacks_encryption.then_some(("gets unencrypted backups", "backup_recipients")))
    }

    fn until_due(&self, node: &Node, newest_ms: u64) -> Duration {
        self.settings.every.saturating_sub(Duration::from_millis(node.now_ms().saturating_sub(newest_ms)))
    }

    /// Returns the time of the newest backup, after taking one if the last is older than the interval. The node also
    /// learns the time and the verification results that the bucket has, because another node may have taken that backup.
    /// `id` identifies this store or cluster, which must own the earlier backups.
    fn back_up_if_due(&self, run: &Arc<Run>, id: &str) -> Result<u64, String> {
        let node = &run.node;
        let repository = Repository::open(&self.settings, &self.url, Arc::clone(run) as _)?;
        let mut times = repository.backups()?.times;
        // A backup that a wrong clock dated in the future must not suspend the schedule.
        times.retain(|taken_ms| {
            u128::from(taken_ms.saturating_sub(node.now_ms())) < self.settings.every.as_millis()
        });

        let previous = repository.previous(&times)?;
        if let Some(newest) = previous.and_then(|previous| previous.index) {
            repository.require_owner(&newest.store_id, id)?;
            node.record_backup(newest.taken_ms);
            node.set_backup_verification(repository.verification(self.settings.verify_every.is_some())?);
            if !self.until_due(node, newest.taken_ms).is_zero() {
                node.set_backup_problem(None);
                return Ok(newest.taken_ms);
            }
        }
        self.back_up(run, &repository)
    }

    /// Takes one scheduled backup: verifies a share of the stored objects, uploads the files that the bucket lacks, and
    /// deletes expired backups. Returns the time of the new backup in Unix milliseconds.
    fn back_up(&self, run: &Run, repository: &Repository) -> Result<u64, String> {
        let node = &run.node;
        let mut upload = Upload::begin(repository, &self.settings)?;
        let read_back = upload.verify(node.operations().rates().backup);
        for object in &read_back.damaged {
            tracing::warn!(event = "backup_object_damaged", "{object} is damaged");
        }
        if let Some(failure) = &read_back.failure {
            tracing::warn!("not all objects that were due could be verified: {failure}");
        }

        // The node's stream omits the files that the bucket already holds.
        let backup = Held::parse(&upload.held())
            .and_then(|held| node.scheduled_backup(&held, Arc::clone(&run.operation)));
        let mut backup = backup.map_err(|error| error.to_string())?.ok_or("another backup is running")?;
        let chunks =
            std::iter::from_fn(move || backup.next_piece().map_err(|error| error.to_string()).transpose());
        let mut input = BufReader::new(ChunkReader::new(chunks));

        let page = stream::read_page(&mut input)?;
        let uploaded = show_size(upload.store(&page, &mut input, &|_, _| {})?);
        // Release the checkpoints before retention, which may take long.
        drop(input);

        node.record_backup(page.taken_ms);
        let url = &self.url;
        let time = show_time(page.taken_ms);
        let summary = about(&page);
        tracing::info!(event = "backup_stored", "backup in {url} at {time}: {summary}; uploaded {uploaded}");

        let finished = upload.finish(page.taken_ms, self.settings.keep);
        node.set_backup_verification(Some(finished.verification));
        node.set_backup_problem(finished.failure);
        Ok(page.taken_ms)
    }
}
