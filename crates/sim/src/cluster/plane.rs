//! The simulated control plane, which nominates the shard's leaders. It is either a script that nominates
//! quickly and without precautions, or the real planner with lossy heartbeats.

use std::ops::Range;

use kvorum_control::sim_harness::{NodeSide, SHARD, SimHarness, SimHeartbeat};
use kvorum_replica::{ControlReport, ReplicaInput, ReplicaRole};
use kvorum_sync::{Epoch, Members, StoreId};

use super::{CONTROL_MICROS, Event, World};
use crate::control::{Control, Report};
use crate::plan::Plan;

const BEAT_MICROS: u64 = 150_000;
/// The interval at which a node checks whether it must repeat a report to the control plane.
const LOOK_MICROS: u64 = 200_000;

/// The control plane of a run.
pub(super) enum ControlPlane {
    Script(Control),
    Planner(Box<Planned>),
}

pub(super) struct Planned {
    harness: SimHarness,
    /// The stores that should be the shard's members.
    stores: Vec<StoreId>,
    /// The epoch of the last leader nomination that was delivered, and the start count of the process that
    /// received it.
    nominated: Option<(Epoch, u64)>,
    /// The last list of learners that was delivered to the nominated leader, with the epoch and the start
    /// count of that leader's process.
    learners: Option<(Epoch, u64, Members)>,
}

impl ControlPlane {
    /// Returns whether the plan uses the real planner, which is the case for every third seed.
    pub(super) fn is_planner(plan: &Plan) -> bool {
        plan.seed % 3 == 2
    }

    pub(super) fn of(plan: &Plan, stores: &[StoreId]) -> ControlPlane {
        if ControlPlane::is_planner(plan) {
            let harness = SimHarness::new(stores);
            let stores = stores.to_vec();
            ControlPlane::Planner(Box::new(Planned { harness, stores, nominated: None, learners: None }))
        } else {
            ControlPlane::Script(Control::new(stores))
        }
    }

    /// Returns whether a membership change is still outstanding.
    pub(super) fn is_changing(&self) -> bool {
        match self {
            ControlPlane::Script(script) => script.next_step().is_some(),
            ControlPlane::Planner(planned) => !planned.harness.is_settled(&planned.stores),
        }
    }

    fn stores(&self) -> &[StoreId] {
        match self {
            ControlPlane::Script(script) => &script.target,
            ControlPlane::Planner(planned) => &planned.stores,
        }
    }

    /// Returns whether `store` may be lost permanently now.
    pub(super) fn may_lose(&self, store: StoreId) -> bool {
        !self.is_changing() && self.stores().contains(&store)
    }

    /// Replaces the store `old` with `fresh` in the target member list.
    pub(super) fn lose(&mut self, old: StoreId, fresh: StoreId) {
        let stores = match self {
            ControlPlane::Script(script) => &mut script.target,
            ControlPlane::Planner(planned) => &mut planned.stores,
        };
        stores.iter_mut().filter(|store| **store == old).for_each(|store| *store = fresh);
    }

    /// Disturbs the control plane: the scripted one nominates a new leader for the shard, and the real
    /// planner changes its own leader.
    pub(super) fn disturb(&mut self) {
        match self {
            ControlPlane::Script(script) => script.wanted = script.wanted.or(Some(script.register.epoch())),
            ControlPlane::Planner(planned) => planned.harness.change_raft_leader(),
        }
    }
}

impl World {
    /// Registers a starting node with the control plane, and returns the node's control-plane state.
    pub(super) fn enter(&mut self, node: usize) -> NodeSide {
        let store = self.nodes[node].store_id;
        if let ControlPlane::Planner(planned) = &mut self.plane {
            planned.harness.replaces(node, store);
            let boot = self.nodes[node].boot;
            self.after(1_000, Event::Beat { node, boot });
        }
        NodeSide::new(self.dice.any())
    }

    /// Passes a replica's report to the control plane, and checks that each epoch has only one leader.
    pub(super) fn noticed(&mut self, node: usize, report: ControlReport) {
        let (store, boot, now) = (self.nodes[node].store_id, self.nodes[node].boot, self.now);
        if let ControlReport::Led { epoch } = report
            && let Some(other) = self.led.insert(epoch, (store, boot))
            && other != (store, boot)
        {
            self.fail(|| format!("one leader per epoch: {epoch} was led by {other:?} and {store}"));
        }
        match self.plane {
            ControlPlane::Script(_) => self.report(match report {
                ControlReport::Led { epoch } => Report::Leads { epoch: epoch.get(), store: store.0, boot },
                ControlReport::Wants { above, .. } => Report::Wants { above: above.get() },
                ControlReport::LeaderMissing { epoch, .. } => Report::Wants { above: epoch.get() },
                ControlReport::Sealed { .. } => return,
            }),
            ControlPlane::Planner(_) => {
                if let Some(up) = &mut self.nodes[node].up {
                    let shard = SHARD;
                    let report = match report {
                        ControlReport::Led { epoch } => kvorum_control::Report::Led { shard, epoch },
                        ControlReport::Sealed { epoch } => kvorum_control::Report::Sealed { shard, epoch },
                        ControlReport::Wants { above, why } => {
                            kvorum_control::Report::Wants { shard, above, why }
                        }
                        ControlReport::LeaderMissing { epoch, at } => {
                            kvorum_control::Report::LeaderMissing { shard, epoch, at }
                        }
                    };
                    up.side.noticed(&report, now);
                }
            }
        }
    }

    /// Repeats a leader's report that it leads, until the scripted control plane has received it.
    pub(super) fn repeat_lead(&mut self, node: usize) {
        let (ControlPlane::Script(script), Some(epoch)) = (&self.plane, self.leads(node)) else { return };
        let known = script.leader.is_some_and(|(led, _)| led >= epoch);
        if !known && (self.now / super::TICK_MICROS).is_multiple_of(32) {
            let (store, boot) = (self.nodes[node].store_id.0, self.nodes[node].boot);
            self.report(Report::Leads { epoch: epoch.get(), store, boot });
        }
    }

    /// A node sends its heartbeat to all others and to the planner.
    pub(super) fn beat(&mut self, node: usize, boot: u64) {
        if self.nodes[node].boot != boot {
            return;
        }
        self.repeat_reports(node);
        let now = self.now;
        let (ControlPlane::Planner(planned), Some(up)) = (&self.plane, &mut self.nodes[node].up) else {
            return;
        };
        let beat = up.side.heartbeat(&planned.harness, now);
        self.after(BEAT_MICROS, Event::Beat { node, boot });
        let from = self.nodes[node].store_id;
        for to in (0..self.nodes.len()).map(Some).chain([None]) {
            let cut = match to {
                Some(to) => self.cuts.has((node, to)),
                None => self.nodes[node].unheard_until > now,
            };
            let lost = now < self.plan.heal_at && self.dice.chance(0.05 + self.plan.loss);
            if !cut && !lost {
                let delay = self.dice.range(100, 15_000);
                self.after(delay, Event::SimHeartbeat { from, to, beat: Box::new(beat.clone()) });
            }
        }
    }

    pub(super) fn heartbeat(&mut self, from: StoreId, to: Option<usize>, beat: SimHeartbeat) {
        let now = self.now;
        match (to, &mut self.plane) {
            (Some(to), _) => {
                if let Some(up) = &mut self.nodes[to].up {
                    up.side.hears(from, &beat, now);
                }
            }
            (None, ControlPlane::Planner(planned)) => planned.harness.hears(from, beat, now),
            (None, ControlPlane::Script(_)) => {}
        }
    }

    /// Repeats a node's reports to the control plane, such as an unreachable leader, while their conditions
    /// still hold.
    fn repeat_reports(&mut self, node: usize) {
        let now = self.now;
        let ControlPlane::Planner(planned) = &self.plane else { return };
        let learners = planned.harness.learners();
        let Some(up) = self.nodes[node].up.as_mut().filter(|up| now >= up.looked + LOOK_MICROS) else {
            return;
        };
        up.looked = now;
        match up.member.role() {
            ReplicaRole::Alone { .. } => {
                up.side.leader_is_silent(up.member.promised(), up.member.applied().op, now);
            }
            ReplicaRole::Leading { epoch } => {
                let learners = learners.iter().flat_map(Members::as_slice);
                let ready = learners.filter(|store| up.member.is_caught_up(**store));
                ready.for_each(|store| up.side.learner_is_ready(epoch, *store, now));
            }
            _ => {}
        }
    }

    /// Runs one round of the control plane's decisions for the shard.
    pub(super) fn control_turn(&mut self) {
        self.after(CONTROL_MICROS, Event::Control);
        match &mut self.plane {
            ControlPlane::Script(_) => self.script_turn(),
            ControlPlane::Planner(planned) => {
                planned.harness.decide(self.now);
                self.deliver_cluster_map();
            }
        }
    }

    /// Delivers the latest nomination and the list of learners to the replica nominated to lead, once for
    /// each run of its process.
    fn deliver_cluster_map(&mut self) {
        let ControlPlane::Planner(planned) = &self.plane else { return };
        let Some((epoch, manager, membership)) = planned.harness.nomination() else { return };
        let learners = planned.harness.learners();
        let Some(node) = self.index_of(manager).filter(|node| self.nodes[*node].up.is_some()) else { return };
        let boot = self.nodes[node].boot;
        let delay = self.dice.range(500, 20_000);
        let ControlPlane::Planner(planned) = &mut self.plane else { return };
        let mut inputs = Vec::new();
        if planned.nominated != Some((epoch, boot)) {
            planned.nominated = Some((epoch, boot));
            inputs.push(ReplicaInput::Nominate { epoch, membership });
        }
        let news = learners.map(|learners| (epoch, boot, learners));
        if let Some((_, _, learners)) = &news
            && planned.learners != news
        {
            inputs.push(ReplicaInput::Learners(learners.clone()));
            planned.learners = news;
        }
        for input in inputs {
            self.trace.line(self.now, || format!("the cluster map notifies {manager}: {input:?}"));
            self.after(delay, Event::Input { node, boot, input });
        }
    }

    fn script_turn(&mut self) {
        let up = self.nodes.iter().filter(|node| node.up.is_some() && node.paused_until <= self.now);
        let runs: Vec<(StoreId, u64)> = up.map(|node| (node.store_id, node.boot)).collect();
        let alive: Vec<StoreId> = runs.iter().map(|(store, _)| *store).collect();
        let ControlPlane::Script(script) = &mut self.plane else { return };
        let members = script.register.current().as_slice().to_vec();
        if script.is_due(self.now, &runs) {
            self.nominate(&members, &alive);
            return;
        }
        let Some((epoch, leader)) = script.leader else { return };
        if epoch < script.register.epoch() || !alive.contains(&leader) {
            return;
        }
        let Some(next) = script.next_step() else { return };
        let added = next.iter().copied().find(|store| !members.contains(store));
        let learner = script.learner;
        let Some(node) = self.index_of(leader) else { return };
        let is_ready = |store| self.nodes[node].up.as_ref().is_some_and(|up| up.member.is_caught_up(store));
        match added {
            None => self.nominate(&next, &alive),
            Some(added) if learner != Some(added) => self.begin_learning(node, added),
            Some(added) if is_ready(added) => self.nominate(&next, &alive),
            Some(_) => {}
        }
    }

    fn begin_learning(&mut self, leader: usize, learner: StoreId) {
        if let ControlPlane::Script(script) = &mut self.plane {
            script.learner = Some(learner);
        }
        let boot = self.nodes[leader].boot;
        let input = ReplicaInput::Learners(Members::of(&[learner]));
        self.after(2_000, Event::Input { node: leader, boot, input });
    }

    fn nominate(&mut self, members: &[StoreId], alive: &[StoreId]) {
        self.nominate_after(members, alive, 500..20_000);
    }

    /// Makes the scripted control plane nominate one of `nodes`. Does nothing if the run uses the real
    /// planner.
    pub(super) fn nominate_one_of(&mut self, nodes: &[usize], micros: Range<u64>) {
        let ControlPlane::Script(script) = &self.plane else { return };
        let members = script.register.current().as_slice().to_vec();
        let stores: Vec<StoreId> = nodes.iter().map(|node| self.nodes[*node].store_id).collect();
        self.nominate_after(&members, &stores, micros);
    }

    fn nominate_after(&mut self, members: &[StoreId], alive: &[StoreId], micros: Range<u64>) {
        let ControlPlane::Script(script) = &mut self.plane else { return };
        let named = script.nominate(self.now, members, alive, &mut self.dice);
        let Some((manager, epoch, membership)) = named else { return };
        self.trace.line(self.now, || {
            format!("the control plane nominates {manager} as manager of {epoch} with {:?}", membership.new)
        });
        let Some(node) = self.index_of(manager) else { return };
        // A node that is down learns that it was nominated as leader after its restart.
        let boot = self.nodes[node].boot + u64::from(self.nodes[node].up.is_none());
        let delay = self.dice.range(micros.start, micros.end);
        self.after(delay, Event::Input { node, boot, input: ReplicaInput::Nominate { epoch, membership } });
    }
}
