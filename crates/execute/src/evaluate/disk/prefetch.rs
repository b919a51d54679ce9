//! Work that needs the disk and runs on a thread that may block.

use crate::evaluate::disk::fetched::{Fetched, WantedKey};
use crate::evaluate::disk::pending_read::PendingRead;
use crate::evaluate::errors::refusal;
use crate::evaluate::kept_records;
use crate::evaluate::keyspace::KeyspaceCommand;
use crate::evaluate::long::holds::Waiter;
use crate::evaluate::long::job::{LongJob, RunInterest};
use crate::evaluate::{RankScan, Source, WantedElements, WindowScan};
use crate::local_store::LocalStore;
use crate::namespaces::{Namespace, SPACE_WAIT_MAX};
use kvorum_catalog::keys::tree_name;
use kvorum_catalog::{Error, Mode, NamespaceId, Result, ShardId};
use kvorum_commit::Scope;
use kvorum_engine::{Tree, TreeSettings};
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of keys whose disk reads a network thread starts for one request.
const STARTED_KEYS_MAX: usize = 128;

/// Each wait for eviction counts as at least this long, which bounds the number of a request's attempts.
const SPACE_WAIT_MIN: Duration = Duration::from_millis(1);

/// The work that a blocked request needs before it can continue, such as reading records from disk or waiting
/// for capacity in the write buffers.
#[must_use]
pub struct Prefetch {
    local: Arc<LocalStore>,
    job: Box<(Work, Fetched)>,
}

pub enum Work {
    /// Reads these keys from disk.
    Keys(Vec<WantedKey>),
    /// Reads elements of expanded collections, which store each element as a separate entry.
    Elements(Vec<(WantedElements, Source)>),
    /// Scans a large sorted set to fill its boundary cache (its first members and empty ranges) or its rank
    /// index (member counts per key range).
    Ranks(Box<RankScan>),
    /// Scans a random range of a large set, to collect members from which `SPOP` can choose.
    Window(Box<WindowScan>),
    /// No I/O: retries the request with the latches of its keys held.
    Latches,
    /// Raises the data directory's format version to one that allows collection elements to be stored as
    /// separate entries.
    Format,
    /// Creates the trees of a namespace.
    Trees(NamespaceId),
    /// No I/O: fails the request because its namespace was dropped.
    Dropped(NamespaceId),
    /// Raises the stored upper bound on hybrid timestamps, so that writes to available namespaces can get new
    /// ones.
    StampBound,
    /// Waits until the write buffers have capacity again.
    Capacity(Duration),
    /// Waits until eviction has made space in this namespace.
    Space(NamespaceId),
    /// Runs a unit on the slow path.
    Long(LongJob),
    /// Waits for a long unit that holds one of the keys.
    Turn(Waiter),
    /// Waits for the locks on these keys. The leader of their group does that instead of running a prefetch.
    Unlock(Scope),
    /// No I/O: yields to the thread's other connections.
    Yield,
    /// No I/O: retries the request with the latches of all shards of its namespace held.
    AllShards,
    /// Reads the idempotency record whose key is in the `PendingRead`, from the given tree or else the shard's.
    Record(ShardId, Option<Tree>, Option<PendingRead>),
    /// Brings the idempotency records of these namespaces into the block cache.
    AllRecords(Vec<NamespaceId>),
    /// Runs a keyspace command.
    Keyspace(Box<KeyspaceCommand>),
}

impl Prefetch {
    /// Creates a prefetch. `fetched` is data fetched earlier that the same request still needs. It also counts the
    /// request's next attempt, unless the work is only a wait, and queues a unit of the slow path again whose run was not
    /// adopted.
    pub fn new(local: &Arc<LocalStore>, work: Work, mut fetched: Fetched) -> Prefetch {
        match &work {
            Work::Keys(_) | Work::Elements(_) | Work::Ranks(_) | Work::Window(_) => {
                fetched.prefetches = fetched.prefetches.saturating_add(1);
                fetched.count_attempt(local);
            }
            Work::Long(job) => {
                fetched.drop_values();
                job.queue_again(local, &mut fetched.long);
            }
            Work::Capacity(_) | Work::Space(_) | Work::Turn(_) | Work::Yield => {}
            _ => fetched.count_attempt(local),
        }

        Prefetch { local: Arc::clone(local), job: Box::new((work, fetched)) }
    }

    /// Waits for eviction or the long commands of other requests, as far as the work depends on them. Call this
    /// before [`run`](Prefetch::run), so that waiting requests occupy no thread.
    pub async fn wait_for_turn(&mut self) {
        let (work, fetched) = &mut *self.job;
        match work {
            Work::Long(job) => Box::pin(job.wait_for_turn(&self.local, &mut fetched.long)).await,
            Work::Turn(waiter) => Box::pin(waiter.wait()).await,
            Work::Space(namespace) => {
                let begun = Instant::now();
                let left = SPACE_WAIT_MAX.saturating_sub(fetched.awaited_space);
                if let Some(namespace) = self.local.namespaces.get(namespace.id()) {
                    Box::pin(namespace.await_eviction(left)).await;
                }
                fetched.awaited_space += begun.elapsed();
            }
            _ => {}
        }
    }

    /// Tries to read the keys of a request without a blocking thread. If this returns `None`, call
    /// [`run`](Prefetch::run).
    ///
    /// On Linux, a read that misses the page cache and may not wait still starts the I/O. So the misses of all
    /// connections of a thread are in flight together, and are usually complete when each has had its turn.
    pub async fn try_without_blocking(&mut self) -> Option<Fetched> {
        let (Work::Keys(keys), fetched) = &mut *self.job else { return None };
        // `relies_on_caches` is set if this has succeeded for the previous attempt. The request is blocked again, so it
        // needs a separately stored value, or the caches are too small.
        if keys.len() > STARTED_KEYS_MAX || std::mem::take(&mut fetched.relies_on_caches) {
            return None;
        }

        let local = &*self.local;
        let begun = local.clock.monotonic();
        // The read of a single key was started by the evaluation that missed it.
        let missing: SmallVec<&WantedKey, 1> =
            keys.iter().filter(|key| keys.len() == 1 || !key.is_cached(local)).collect();
        tokio::task::yield_now().await;
        if !missing.iter().all(|key| key.is_cached(local)) {
            return None;
        }

        local.timings.disk_reads.note(local.clock.monotonic().saturating_sub(begun), 1);
        fetched.relies_on_caches = true;
        Some(std::mem::take(fetched))
    }

    /// Does the work. May block for a long time (`KEYS` reads all keys), so run it on a thread that nothing
    /// else waits for.
    pub fn run(self) -> Fetched {
        self.run_while(&mut |_| true)
    }

    /// Like [`run`](Prefetch::run), but calls `should_continue` after each value with the number of value bytes read
    /// so far, and stops with an error if it returns `false`. The callback may block until there is memory
    /// for more. The result has the data and the retry state for the request's next attempt, or the error for its reply.
    pub fn run_while(self, should_continue: &mut dyn FnMut(u64) -> bool) -> Fetched {
        let Prefetch { local, job } = self;
        let (work, mut fetched) = *job;

        let result = match work {
            Work::Keys(keys) => {
                let begun = local.clock.monotonic();
                let read = fetched.read_keys(&local, keys, should_continue);
                kvorum_catalog::reach!("read/keys-fetched");
                local.timings.disk_reads.note(local.clock.monotonic().saturating_sub(begun), 1);
                read
            }
            Work::Elements(wanted) => fetched.read_elements(&local, wanted, should_continue),
            Work::Ranks(scan) => {
                fetched.latched = true;
                fetched.rank_scans += 1;
                scan.run(&local)
            }
            Work::Window(scan) => {
                fetched.latched = true;
                fetched.window_scans += 1;
                scan.run(&local)
            }
            Work::Latches => {
                fetched.latched = true;
                Ok(())
            }
            Work::Trees(namespace) => make_trees(&local, namespace).map_err(|error| refusal(&local, error)),
            Work::Dropped(namespace) => Err(dropped(&local, namespace)),
            Work::Format => local.enable_elements().map_err(|error| refusal(&local, error)),
            Work::StampBound => local.raise_stamp_bound(),
            Work::Capacity(time) => {
                fetched.waited += time;
                local.store.held_back(fetched.waited);
                local.timings.stalls.note(local.clock.monotonic(), time);
                local.pause_for_capacity(time)
            }
            // `wait_for_turn` has done the waiting. Its minimum cost bounds the number of the request's attempts.
            Work::Space(_) => {
                fetched.awaited_space += SPACE_WAIT_MIN;
                Ok(())
            }
            Work::Long(job) => {
                fetched.latched = true;
                job.run(&local, &mut fetched.long);
                if fetched.long.has_run() {
                    fetched.count_attempt(&local);
                }
                Ok(())
            }
            Work::Turn(waiter) => {
                fetched.long.add_waiter(waiter);
                Ok(())
            }
            Work::Yield | Work::Unlock(_) => Ok(()),
            Work::AllShards => {
                fetched.all_shards = true;
                Ok(())
            }
            Work::Record(shard, tree, pending_read) => {
                fetched.read_record(&local, shard, tree.as_ref(), pending_read)
            }
            Work::AllRecords(namespaces) => {
                fetched.has_loaded_records = true;
                kept_records::load(&local, namespaces.into_iter().flat_map(ShardId::all_of));
                Ok(())
            }
            Work::Keyspace(command) => command.run_now(&local).map(|scanned| fetched.scanned = Some(scanned)),
        };

        fetched.error = result.and_then(|()| fetched.check_attempts()).err();
        fetched
    }

    /// Returns whether the request needs enough elements that a paged reply is preferable, if the command
    /// supports one.
    pub fn reads_many(&self) -> bool {
        let (work, _) = &*self.job;
        match work {
            Work::Elements(all) => all.iter().any(|(wanted, _)| wanted.are_many()),
            _ => self.is_long_command(),
        }
    }

    /// For a run on the slow path, returns a guard that stops the run when it is dropped.
    pub fn interest(&self) -> Option<RunInterest> {
        if let Work::Long(job) = &self.job.0 { Some(job.interest()) } else { None }
    }

    /// Returns whether the work is a run on the slow path.
    pub fn is_long_command(&self) -> bool {
        matches!(self.job.0, Work::Long(_))
    }
}

/// Returns the error for a request that refers to a dropped namespace. If a copy has replaced it, as in a change of its
/// shards, the error tells the client to try again.
pub fn dropped(local: &LocalStore, namespace: NamespaceId) -> Error {
    let successor =
        local.namespaces.get(local.namespaces.current(namespace).id()).filter(|known| !known.is_dropped());
    if let Some(copy) = successor.filter(|known| known.settings().link().first_id.is_some()) {
        return Error::TryAgain(format!(
            "namespace {} was replaced by its copy: nothing was executed",
            copy.name()
        ));
    }

    let name = local.namespaces.get(namespace.id()).map(Namespace::name);
    Error::NoNamespace(name.unwrap_or_default() + " any more: it was dropped")
}

/// Creates all trees of a namespace on its first write.
pub(crate) fn make_trees(local: &LocalStore, namespace: NamespaceId) -> Result<()> {
    // Once a strong namespace is replicated, its replicas create their own trees.
    let guard = local.standalone();
    if guard.is_none() && namespace.mode() == Mode::Strong {
        return Ok(());
    }

    let _changing = local.changing_namespaces.lock();
    let namespace_entry = local.namespaces.get(namespace.id()).filter(|namespace| !namespace.is_dropped());
    let namespace_entry = namespace_entry.ok_or_else(|| dropped(local, namespace))?;

    let names: Vec<String> = ShardId::all_of(namespace).map(tree_name).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let trees = local.store.trees(&names, tree_settings(namespace))?;
    for ((_, shard), tree) in namespace_entry.shards().zip(trees) {
        // Trees are created under the lock, so a tree that is already set is this same tree.
        let _ = shard.tree.set(tree);
    }
    Ok(())
}

/// Returns the tree settings of a namespace. Strong namespaces keep old versions until their GC watermark
/// passes them. Available namespaces keep only the newest version.
pub fn tree_settings(namespace: NamespaceId) -> TreeSettings {
    match namespace.mode() {
        Mode::Strong => TreeSettings::with_history(),
        Mode::Available => TreeSettings::newest_only(),
    }
}
