//! The state of a world, and what each event does to it.

use crate::journal::Journal;
use crate::network::{Delivery, Network, NetworkSettings};
use crate::process_state::{Exit, ProcessState};
use crate::protocol::{Conditions, ConnectionId, Effect, Input, Next, Scheduling, Turn};
use crate::stream::{Packet, Stream};
use crate::timeline::{Event, Timeline};
use crate::trace::Trace;
use fastrand::Rng;
use futures::channel::mpsc::UnboundedSender;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::task::Waker;
use std::time::Duration;

/// The properties of a world.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Determines all timing.
    pub seed: u64,
    /// An empty directory, which becomes the working directory of all processes.
    pub directory: PathBuf,
    /// The shared library of `kvorum-sim-preload`.
    pub guest: PathBuf,
    /// The network between the machines.
    pub network: NetworkSettings,
    /// How the threads of each process are scheduled.
    pub scheduling: Scheduling,
    /// The conditions with which each machine begins.
    pub conditions: Conditions,
    /// The bugs that the programs are to switch on.
    pub mutations: Vec<String>,
}

/// Something that a process has done. Subscribers run before its next turn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// It has printed this line.
    Line(String),
    /// It has reached the point of its code that has this name.
    Reached(String),
    /// It has completed a sync.
    Synced,
}

pub(crate) struct Subscriber {
    pub(crate) sender: UnboundedSender<(Ipv4Addr, Notice)>,
    pub(crate) stops_at_points: bool,
}

pub(crate) struct MachineState {
    pub(crate) journal: Journal,
    pub(crate) free_bytes: u64,
    /// The end of the last turn on this machine. A new process must not see an earlier time.
    pub(crate) busy_until: Duration,
    pub(crate) conditions: Conditions,
    pub(crate) boot_id: u64,
    pub(crate) monotonic_origin_nanos: i64,
}

pub(crate) struct SocketState {
    pub(crate) stream: Stream,
    pub(crate) waker: Option<Waker>,
}

impl SocketState {
    fn receive(&mut self, packet: Packet) {
        self.stream.receive(packet);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

pub(crate) struct State {
    pub(crate) settings: Settings,
    pub(crate) rng: Rng,
    pub(crate) timeline: Timeline,
    pub(crate) network: Network,
    pub(crate) trace: Trace,
    pub(crate) machines: BTreeMap<Ipv4Addr, MachineState>,
    /// The processes that are running, by their numbers.
    pub(crate) processes: BTreeMap<u32, ProcessState>,
    pub(crate) sockets: BTreeMap<ConnectionId, SocketState>,
    /// The last number that was given to a process or to a connection of the world.
    pub(crate) serial: u32,
    pub(crate) subscribers: Vec<Subscriber>,
}

impl State {
    pub(crate) fn new(settings: Settings) -> State {
        let mut rng = Rng::with_seed(settings.seed);
        State {
            network: Network::new(settings.network, rng.fork()),
            settings,
            rng,
            timeline: Timeline::default(),
            trace: Trace::default(),
            machines: BTreeMap::new(),
            processes: BTreeMap::new(),
            sockets: BTreeMap::new(),
            serial: 0,
            subscribers: Vec::new(),
        }
    }

    pub(crate) fn machine(&mut self, address: Ipv4Addr) -> &mut MachineState {
        self.machines.get_mut(&address).expect("machines are never removed")
    }

    pub(crate) fn handle(&mut self, event: Event) {
        match event {
            Event::Wake(waker) => waker.wake(),
            Event::Turn(process) => self.run_turn(process),
            Event::Arrival(direction) => match self.network.arrive(direction, &mut self.timeline) {
                Some((0, connection, Delivery::Packet(packet))) => {
                    self.sockets.entry(connection).and_modify(|socket| socket.receive(packet));
                }
                Some((process, connection, Delivery::Packet(packet))) => {
                    self.give(process, Input::Packet(connection, packet));
                }
                Some((process, connection, Delivery::Incoming { port, from })) => {
                    self.give(process, Input::Incoming { connection, port, from });
                }
                None => {}
            },
        }
    }

    /// Queues an input for a process, unless that has ended.
    pub(crate) fn give(&mut self, number: u32, input: Input) {
        if let Some(process) = self.processes.get_mut(&number) {
            process.inputs.push(input);
            process.run_by(self.timeline.now(), &mut self.timeline);
        }
    }

    pub(crate) fn send(&mut self, process: u32, connection: ConnectionId, packet: Packet, at: Duration) {
        if let Packet::Data(bytes) = &packet {
            self.trace.data(bytes);
        }
        self.network.send(Network::direction(connection, process), packet, at, &mut self.timeline);
    }

    fn run_turn(&mut self, number: u32) {
        let process = self.processes.get_mut(&number).expect("the turn of a process ends with it");
        process.next_turn = None;
        let stops_at_points = self.subscribers.iter().any(|subscriber| subscriber.stops_at_points);
        let turn =
            Turn { now: self.timeline.now(), stops_at_points, inputs: std::mem::take(&mut process.inputs) };
        let report = match process.child.run(&turn) {
            Ok(report) => report,
            Err(error) => {
                let is_stuck = error.kind() == std::io::ErrorKind::WouldBlock;
                let exit = if is_stuck { Exit::Stuck } else { process.wait() };
                return self.end(number, exit);
            }
        };
        process.busy_until = report.now;
        let address = process.machine;
        let exit = match report.next {
            Next::Wait(until) => {
                until.inspect(|&until| process.run_by(until, &mut self.timeline));
                None
            }
            Next::Exit => Some(process.wait()),
            Next::Restart => Some(Exit::Restart),
        };
        self.trace.turn(number, report.now);
        let machine = self.machine(address);
        machine.free_bytes = report.free_bytes;
        machine.busy_until = machine.busy_until.max(report.now);
        for effect in report.effects {
            self.apply(number, address, effect, report.now);
        }
        if let Some(exit) = exit {
            self.end(number, exit);
        }
    }

    fn apply(&mut self, process: u32, address: Ipv4Addr, effect: Effect, at: Duration) {
        match effect {
            Effect::Listen(port) => {
                self.network.listeners.insert(SocketAddrV4::new(address, port), process);
            }
            Effect::StopListening(port) => {
                self.network.listeners.remove(&SocketAddrV4::new(address, port));
            }
            Effect::Connect(connection, to) => {
                self.network.add(connection, address, *to.ip());
                self.send(process, connection, Packet::Open(to.port()), at);
            }
            Effect::Packet(connection, packet) => self.send(process, connection, packet, at),
            Effect::Close(connection) => self.network.close(Network::direction(connection, process)),
            Effect::Output(bytes) => {
                let lines = self.processes.get_mut(&process).map(|process| process.complete_lines(&bytes));
                lines.into_iter().flatten().for_each(|line| self.notify(address, &Notice::Line(line)));
            }
            Effect::Reached(name) => self.notify(address, &Notice::Reached(name)),
            Effect::Name(at, change) => self.machine(address).journal.record_name(at, change),
            Effect::Data(at, change) => self.machine(address).journal.record_data(at, change),
            Effect::Synced(began, synced) => {
                self.machine(address).journal.record_sync(began, &synced);
                self.notify(address, &Notice::Synced);
            }
        }
    }

    fn notify(&mut self, address: Ipv4Addr, notice: &Notice) {
        self.subscribers
            .retain(|subscriber| subscriber.sender.unbounded_send((address, notice.clone())).is_ok());
    }

    /// Removes a process, unless it has already ended.
    pub(crate) fn end(&mut self, number: u32, exit: Exit) {
        if let Some(process) = self.processes.remove(&number) {
            self.network.close_all(number, process.busy_until.max(self.timeline.now()), &mut self.timeline);
            process.finish(exit, &mut self.timeline);
        }
    }
}
