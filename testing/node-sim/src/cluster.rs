//! The machines of a run, and the processes on them.

use crate::dice::Dice;
use crate::expectations::Expectations;
use crate::node::{HTTP_PORT, Node, RESP_PORT, Role};
use crate::programs::Programs;
use crate::report::Report;
use crate::setup::Setup;
use fastrand::Rng;
use futures::future::{Either, OptionFuture, select};
use futures::{FutureExt, StreamExt};
use kvorum_sim_machines::{Exit, Machine, Notice, Process, World};
use std::cell::{Cell, RefCell};
use std::io;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

/// The time within which the cluster must recover once the faults allow it, and within which operations must end.
pub(crate) const BOUND: Duration = Duration::from_secs(120);

/// The number of nodes that can join.
pub(crate) const SPARE_NODES: usize = 2;
/// The number of backups that are restored.
pub(crate) const BACKUPS_MAX: usize = 2;
/// The numbers of the nodes of a second cluster.
pub(crate) const OTHER_REGION: RangeInclusive<usize> = 21..=29;

const SUPERVISION_INTERVAL: Duration = Duration::from_millis(50);

/// A complete backup, with the times at which its command began and ended.
#[derive(Clone)]
pub(crate) struct Backup {
    pub(crate) path: String,
    pub(crate) start: Duration,
    pub(crate) end: Duration,
}

pub(crate) struct Cluster {
    pub(crate) world: World,
    pub(crate) setup: Setup,
    pub(crate) report: Rc<Report>,
    pub(crate) expectations: Expectations,
    programs: Programs,
    /// All machines, whatever their roles.
    pub(crate) nodes: Vec<Node>,
    /// The machine on which subcommands run.
    operator: Rc<Machine>,
    pub(crate) backups: RefCell<Vec<Backup>>,
    /// Whether the cluster still runs at the version of the previous release.
    pub(crate) is_upgrading: Cell<bool>,
    pub(crate) running_faults: RefCell<Vec<&'static str>>,
    /// Whether a node is being added only so that one can be removed.
    pub(crate) is_preparing_removal: Cell<bool>,
    /// The number of groups that database 0 must reach, if that is known.
    pub(crate) wanted_groups: Cell<Option<usize>>,
    /// Whether workloads have run, which leave an unknown amount of data.
    pub(crate) has_workload_data: Cell<bool>,
}

impl Cluster {
    pub(crate) fn new(
        world: &World,
        setup: Setup,
        programs: Programs,
        report: Report,
    ) -> io::Result<Cluster> {
        let machines = 1..=setup.nodes + SPARE_NODES + BACKUPS_MAX;
        let operator = Machine::new(world, "operator", Ipv4Addr::new(10, 0, 0, 100))?;
        Cluster::on(world, setup, programs, report.into(), machines, operator.into())
    }

    /// Returns the machines of a second cluster, which has not been started.
    pub(crate) fn other_region(&self, nodes: usize) -> io::Result<Cluster> {
        let setup =
            Setup { nodes, grows: false, has_zones: false, is_upgrading: false, ..self.setup.clone() };
        let machines = *OTHER_REGION.start()..=OTHER_REGION.start() + nodes - 1;
        Cluster::on(
            &self.world,
            setup,
            self.programs.clone(),
            Rc::clone(&self.report),
            machines,
            Rc::clone(&self.operator),
        )
    }

    fn on(
        world: &World,
        setup: Setup,
        programs: Programs,
        report: Rc<Report>,
        machines: RangeInclusive<usize>,
        operator: Rc<Machine>,
    ) -> io::Result<Cluster> {
        let nodes: Vec<Node> = machines.map(|number| Node::new(world, number)).collect::<io::Result<_>>()?;
        for (index, node) in nodes.iter().enumerate() {
            for other in &nodes[..index] {
                node.machine.set_distance(&other.machine, setup.hardware.distance);
            }
        }

        Ok(Cluster {
            world: world.clone(),
            report,
            expectations: Expectations::new(world),
            programs,
            nodes,
            operator,
            backups: RefCell::default(),
            is_upgrading: Cell::new(setup.is_upgrading),
            running_faults: RefCell::default(),
            is_preparing_removal: Cell::default(),
            wanted_groups: Cell::default(),
            has_workload_data: Cell::default(),
            setup,
        })
    }

    pub(crate) fn members(&self) -> Vec<&Node> {
        self.nodes.iter().filter(|node| node.is_member()).collect()
    }

    /// Returns the members whose removal has not been requested.
    pub(crate) fn staying(&self) -> Vec<&Node> {
        self.nodes.iter().filter(|node| node.role.get() == Role::Member).collect()
    }

    pub(crate) fn node_at(&self, address: Ipv4Addr) -> Option<&Node> {
        self.nodes.iter().find(|node| node.machine.address() == address)
    }

    /// Chooses a node for a client. Impaired nodes are chosen less often, or all clients would soon wait for them.
    pub(crate) fn any_node(&self, rng: &mut Rng) -> &Node {
        let members = self.members();
        loop {
            let node = rng.pick(&members);
            if !self.expectations.is_impaired(node)
                || rng.chance(if node.is_paused.get() { 0.03 } else { 0.3 })
            {
                return node;
            }
        }
    }

    /// Gives an unused machine a role and an empty disk.
    pub(crate) fn take_spare(&self, role: Role) -> &Node {
        let node =
            self.nodes.iter().find(|node| node.role.get() == Role::Spare).expect("there are enough machines");
        node.erase();
        node.role.set(role);
        node
    }

    /// Returns the flags that name all nodes which stay.
    pub(crate) fn peers_flags(&self) -> Vec<String> {
        let peers = self.staying().into_iter().map(|node| format!("{}={}", node.name, node.peer_address()));
        vec!["--peers".to_owned(), Vec::from_iter(peers).join(",")]
    }

    /// Starts a node without waiting for it, unless its machine is no longer used.
    pub(crate) fn start(&self, node: &Node) {
        if node.role.get() == Role::Spare {
            return;
        }
        node.refuses_to_start.set(false);
        node.started_at.set(self.world.now());
        let setup = &self.setup;
        let mut line = format!(
            "serve --data {} --resp {} --http {} --protected-mode no --log-format json",
            node.data_flag(),
            node.address(RESP_PORT),
            node.address(HTTP_PORT)
        );
        if node.is_member() && setup.has_peer_port {
            line += &format!(" --name {} --peer {}", node.name, node.peer_address());
            line.extend(setup.has_zones.then(|| format!(" --zone z{}", node.zone())));
            if setup.is_upgrading {
                line += " --initial-version 6";
            }
        }
        let mut words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        if node.is_member() {
            words.extend(setup.flags.iter().map(|&flag| flag.to_owned()));
            words.extend(["--threshold-seed".to_owned(), setup.threshold_seed.to_string()]);
        }
        if node.is_member() && setup.has_peer_port {
            words.extend(node.bootstrap.borrow().iter().cloned());
        }
        let process = node.machine.start(&self.programs.kvorum, &words).expect("the program can be started");
        node.process.replace(Some(process));
    }

    /// Runs a subcommand against a node, and fails with its last line unless it succeeds.
    pub(crate) async fn operate(&self, through: &Node, line: &str) -> Result<(), String> {
        let node_process = through.process.borrow().clone();
        let line = format!("{line} --http {}", through.address(HTTP_PORT));
        // A machine without power does not close its connections, so the operator interrupts the command.
        let interruption = async {
            OptionFuture::from(node_process.as_ref().map(Process::exit)).await;
            self.world.sleep(Duration::from_secs(1)).await;
        };
        self.run(&self.operator, &line, interruption).await
    }

    /// Runs a subcommand unless it is interrupted, and fails with its last line unless it succeeds.
    pub(crate) async fn run(
        &self,
        machine: &Machine,
        line: &str,
        interruption: impl Future<Output = ()>,
    ) -> Result<(), String> {
        self.report.note(&format!("kvorum {line}"));
        let mut notices = self.world.notices();
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let process = machine.start(&self.programs.kvorum, &words).expect("the program can be started");
        let exit = self.world.timeout(BOUND, process.exit());
        let Either::Left((exit, _)) = select(pin!(exit), pin!(interruption)).await else {
            process.kill();
            return Err("the command was interrupted".to_owned());
        };
        let lines = std::iter::from_fn(|| notices.next().now_or_never()?).filter_map(|notice| match notice {
            (from, Notice::Line(line)) if from == machine.address() => Some(line),
            _ => None,
        });
        match exit {
            Some(Exit::Status(0)) => Ok(()),
            Some(Exit::Status(1)) => Err(lines.last().unwrap_or_default()),
            exit => self.report.fail("exit", format!("kvorum {line} has not ended normally: {exit:?}")).await,
        }
    }

    /// Handles the processes that end by themselves, as a service manager would.
    pub(crate) async fn supervise(&self) {
        loop {
            for node in self.nodes.iter().filter(|node| !node.is_reserved.get()) {
                let exit = node.process.borrow().as_ref().and_then(|process| process.exit().now_or_never());
                exit.inspect(|&exit| self.handle_exit(node, exit));
            }
            self.world.sleep(SUPERVISION_INTERVAL).await;
        }
    }

    fn handle_exit(&self, node: &Node, exit: Exit) {
        match exit {
            Exit::Restart => self.start(node),
            Exit::Status(1) if node.broken_disks.get() > 0 => self.start(node),
            Exit::Status(status)
                if node.role.get() == Role::Leaving && status == i32::from(node.refuses_to_start.get()) =>
            {
                self.report.note(&format!("{} has left", node.name));
                self.retire(node);
            }
            exit => self.report.violation("exit", format!("{} has ended: {exit:?}", node.name)),
        }
    }

    /// Frees the machine of a node, and removes its address from the settings of the others.
    pub(crate) fn retire(&self, node: &Node) {
        node.kill();
        node.role.set(Role::Spare);
        let address = node.peer_address().to_string();
        for other in self.members() {
            if other.bootstrap.borrow().iter().any(|flag| flag.contains(&address)) {
                other.bootstrap.replace(self.peers_flags());
            }
        }
    }
}
