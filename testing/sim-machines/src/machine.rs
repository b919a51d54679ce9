//! A simulated machine, with its address, its clocks and its disk.

use crate::child::Child;
use crate::journal::{Journal, Survival};
use crate::process::Process;
use crate::process_state::{Exit, ProcessState};
use crate::protocol::{Conditions, Input, Launch};
use crate::state::{MachineState, State};
use crate::world::World;
use futures::FutureExt;
use futures::channel::oneshot;
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The free space of a new disk.
const DISK_BYTES: u64 = 100 << 30;
/// The time for which the machines have been running when the simulation starts.
const UPTIME: Duration = Duration::from_hours(5);
/// The time that a machine has counted when it starts its first process after a power loss.
const BOOT_TIME: Duration = Duration::from_secs(3);

/// A handle to a machine.
#[derive(Clone)]
pub struct Machine {
    world: World,
    address: Ipv4Addr,
    /// The directory of its disk, relative to that of the world.
    disk: PathBuf,
}

impl Machine {
    /// Adds a machine whose disk is a new subdirectory of the world's directory.
    pub fn new(world: &World, disk: &str, address: Ipv4Addr) -> io::Result<Machine> {
        let state = &mut *world.state();
        std::fs::create_dir(state.settings.directory.join(disk))?;
        let machine = MachineState {
            journal: Journal::new(&state.settings.directory),
            free_bytes: DISK_BYTES,
            busy_until: Duration::ZERO,
            conditions: state.settings.conditions.clone(),
            boot_id: state.rng.u64(..),
            monotonic_origin_nanos: UPTIME.mul_f64(1.0 + state.rng.f64()).as_nanos() as i64,
        };
        state.machines.insert(address, machine);
        Ok(Machine { world: world.clone(), address, disk: disk.into() })
    }

    /// Returns its address.
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// Starts a program, whose paths must be relative to the world's directory.
    pub fn start(&self, program: &Path, arguments: &[String]) -> io::Result<Process> {
        let state = &mut *self.world.state();
        state.serial += 1;
        let number = state.serial;
        let machine = &state.machines[&self.address];
        let launch = Launch {
            seed: state.rng.u64(..),
            process: number,
            address: self.address,
            boot_id: machine.boot_id,
            monotonic_origin_nanos: machine.monotonic_origin_nanos,
            scheduling: state.settings.scheduling,
            window_bytes: state.settings.network.window_bytes,
            mutations: state.settings.mutations.clone(),
        };
        let mut command = Command::new(program);
        command.args(arguments);
        let child = Child::start(command, &state.settings.guest, &state.settings.directory, &launch)?;
        let (sender, exit) = oneshot::channel();
        let mut process = ProcessState::new(number, self.address, child, sender);
        process.busy_until = machine.busy_until;
        process.inputs =
            vec![Input::Conditions(machine.conditions.clone()), Input::FreeBytes(machine.free_bytes)];
        process.run_by(state.timeline.now(), &mut state.timeline);
        state.processes.insert(number, process);
        Ok(Process { world: self.world.clone(), number, exit: exit.shared() })
    }

    fn processes(&self, state: &State) -> Vec<u32> {
        let own = state.processes.iter().filter(|(_, process)| process.machine == self.address);
        own.map(|(&number, _)| number).collect()
    }

    /// Changes its wall clock or the behaviour of its disk.
    pub fn change(&self, change: impl FnOnce(&mut Conditions)) {
        let state = &mut *self.world.state();
        change(&mut state.machine(self.address).conditions);
        for process in self.processes(state) {
            let conditions = state.machine(self.address).conditions.clone();
            state.give(process, Input::Conditions(conditions));
        }
    }

    /// Sets the free space of the disk, or makes it plentiful again.
    pub fn set_free_bytes(&self, bytes: Option<u64>) {
        let state = &mut *self.world.state();
        let bytes = bytes.unwrap_or(DISK_BYTES);
        state.machine(self.address).free_bytes = bytes;
        for process in self.processes(state) {
            state.give(process, Input::FreeBytes(bytes));
        }
    }

    /// Writes back the page cache, and returns the real directory of the disk, which may then be changed.
    pub fn synced_disk(&self) -> PathBuf {
        let state = &mut *self.world.state();
        state.machine(self.address).journal.write_back();
        state.settings.directory.join(&self.disk)
    }

    /// Cuts the power. Returns the number of names and files that were not durable.
    pub fn switch_off(&self, survival: Survival) -> io::Result<usize> {
        let state = &mut *self.world.state();
        for process in self.processes(state) {
            state.end(process, Exit::Killed);
        }
        state.network.switch_off(self.address);
        let mut rng = state.rng.fork();
        state.machine(self.address).journal.lose_power(&self.disk, survival, &mut rng)
    }

    /// Boots the machine after [`Machine::switch_off`].
    pub fn switch_on(&self) {
        let state = &mut *self.world.state();
        state.network.switch_on(self.address, &mut state.timeline);
        let now = state.timeline.now();
        let boot_id = state.rng.u64(..);
        let machine = state.machine(self.address);
        machine.boot_id = boot_id;
        machine.monotonic_origin_nanos = BOOT_TIME.as_nanos() as i64 - now.as_nanos() as i64;
    }

    /// Holds back the packets from this machine to another, until as many calls of [`Machine::repair`].
    pub fn cut(&self, to: &Machine) {
        self.world.state().network.cut(self.address, to.address);
    }

    /// Undoes one call of [`Machine::cut`].
    pub fn repair(&self, to: &Machine) {
        let state = &mut *self.world.state();
        state.network.repair(self.address, to.address, &mut state.timeline);
    }

    /// Resets all connections between this machine and another.
    pub fn reset_connections(&self, other: &Machine) {
        let state = &mut *self.world.state();
        state.network.reset(self.address, other.address, &mut state.timeline);
    }

    /// Delays the packets between this machine and another, in both directions.
    pub fn set_distance(&self, other: &Machine, delay: Duration) {
        let pairs = [[self.address, other.address], [other.address, self.address]];
        self.world.state().network.distances.extend(pairs.map(|pair| (pair, delay)));
    }

    /// Sets the additional latency of the packets from and to this machine.
    pub fn set_delay(&self, delay: Duration) {
        self.world.state().network.delays.insert(self.address, delay);
    }

    /// Limits the bytes that each connection from or to this machine carries in a second, or ends the limit.
    pub fn set_bandwidth(&self, bytes: Option<u32>) {
        let state = &mut *self.world.state();
        match bytes {
            Some(bytes) => _ = state.network.bandwidths.insert(self.address, bytes),
            None => state.network.widen(self.address, &mut state.timeline),
        }
    }
}
