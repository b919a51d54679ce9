//! Drives the evictors of the node's namespaces, and executes their commands.

use super::own::run_internal;
use crate::shared::Shared;
use kvorum_node::{EvictionStep, NamespaceId, spawn_blocking};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// The maximum number of namespaces whose keys are read at the same time.
const SCANS_MAX: usize = 2;

/// The pause after an attempt that has evicted nothing.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The pause after the store could not be read, or while the namespace is not the primary.
const RETRY_AFTER_ERROR: Duration = Duration::from_secs(1);

/// Runs a task for each evicting namespace until the server stops, so that a namespace whose group is
/// unavailable does not delay the others.
pub(crate) async fn run(shared: Arc<Shared>) {
    let scans = Arc::new(Semaphore::new(SCANS_MAX));
    let mut tasks = JoinSet::new();
    let mut running = HashMap::new();

    loop {
        for namespace in shared.node.evicting_namespaces() {
            running.entry(namespace).or_insert_with(|| {
                tasks.spawn(evict(Arc::clone(&shared), namespace, Arc::clone(&scans))).id()
            });
        }

        tokio::select! {
            () = shared.node.eviction_enabled() => {}
            Some(ended) = tasks.join_next_with_id() => {
                let ended = ended.map_or_else(|error| error.id(), |(id, ())| id);
                // If the namespace is still evicting, the next iteration starts a new task for it.
                running.retain(|_, task| *task != ended);
            }
        }
    }
}

/// Evicts keys of one namespace for as long as its settings ask for that. The evictor chooses the victims step by step
/// on a blocking thread, and this task deletes them with an internal command. `scans` limits how many namespaces take
/// such a step at once.
async fn evict(shared: Arc<Shared>, namespace: NamespaceId, scans: Arc<Semaphore>) {
    let mut evictor = shared.node.evictor(namespace);
    loop {
        let permit = scans.acquire().await;
        // The node lists a watched step as a problem unless its guard is dropped in time.
        let search = shared.node.watch_step("the search for keys to evict");
        let stepped = spawn_blocking(move || (evictor.step(), evictor)).await;
        drop(search);
        drop(permit);

        // If the step has panicked, the evictor is lost. `run` starts a new task after the pause.
        let Ok((step, returned)) = stepped else { return tokio::time::sleep(RETRY_AFTER_ERROR).await };
        evictor = returned;
        match step {
            // A standby gets the evictions of its source. It still measures, so that it knows its size when it is promoted.
            Ok(EvictionStep::Evict(victims)) if !shared.node.namespaces().allows_writes(namespace) => {
                evictor.record(&victims, None);
                tokio::time::sleep(RETRY_AFTER_ERROR).await;
            }
            Ok(EvictionStep::Evict(victims)) => {
                let _step = shared.node.watch_step("the eviction of keys");
                let reply = run_internal(&shared, namespace, &victims.words()).await;
                evictor.record(&victims, reply.as_ref());
                if reply.is_none() {
                    tokio::time::sleep(RETRY_AFTER).await;
                }
            }
            Ok(EvictionStep::Continue) => {}
            Ok(EvictionStep::Pause) => tokio::time::sleep(RETRY_AFTER).await,
            Ok(EvictionStep::Idle) => evictor.wait().await,
            Ok(EvictionStep::End) => return,
            Err(error) => {
                tracing::warn!(
                    "cannot find keys to evict in namespace {}: {error}",
                    shared.name_of(namespace)
                );
                tokio::time::sleep(RETRY_AFTER_ERROR).await;
            }
        }
    }
}
