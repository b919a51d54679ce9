//! The phases of a run.

use crate::cluster::{BOUND, Cluster};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Preparing,
    Running,
    /// The actors complete their last steps.
    Stopping,
    Stopped,
    Checking,
    Done,
}

/// Makes the workloads and the faults pass through the phases together.
pub(crate) struct Progress {
    phase: Cell<Phase>,
    /// The latest phase for which each workload is ready.
    ready_for: RefCell<BTreeMap<&'static str, Phase>>,
}

impl Progress {
    pub(crate) fn new(workloads: impl Iterator<Item = &'static str>) -> Progress {
        let ready_for = workloads.map(|name| (name, Phase::Preparing)).collect();
        Progress { phase: Cell::new(Phase::Preparing), ready_for: RefCell::new(ready_for) }
    }

    /// Begins a phase as soon as all workloads are ready for it.
    pub(crate) async fn enter(&self, cluster: &Cluster, phase: Phase) {
        let attempt = async || match self.ready_for.borrow().iter().find(|(_, ready_for)| **ready_for < phase)
        {
            Some((name, _)) => Err(format!("{name} still waits for a request to succeed")),
            None => Ok(()),
        };
        cluster.report.until(&format!("the workloads are {phase:?}"), BOUND, POLL_INTERVAL, attempt).await;
        self.phase.set(phase);
    }

    pub(crate) async fn await_phase(&self, cluster: &Cluster, phase: Phase) {
        while self.phase.get() < phase {
            cluster.world.sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase.get()
    }

    pub(crate) fn set_ready(&self, name: &'static str, phase: Phase) {
        self.ready_for.borrow_mut().insert(name, phase);
    }
}
