//! Carries the packets of TCP connections between machines.
//!
//! TCP hides the loss of a packet by sending it again. So a cut link delays packets, and loses them only if the
//! sender's machine loses its power.

use crate::protocol::ConnectionId;
use crate::stream::Packet;
use crate::timeline::{Event, Slot, Timeline};
use fastrand::Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

/// The longest wait for a retransmission after a link has been repaired.
const RETRANSMISSION_MAX: Duration = Duration::from_secs(2);
/// Linux's shortest retransmission timeout.
const LOSS_DELAY: Duration = Duration::from_millis(200);
/// The most data that arrives at once over a narrow link. Real segments are smaller, but would slow the simulation down.
const SEGMENT_BYTES: usize = 16 << 10;

/// The properties of the network without faults.
#[derive(Debug, Clone, Copy)]
pub struct NetworkSettings {
    /// The typical time from one machine to another.
    pub latency: Duration,
    /// The probability that a packet must be sent again.
    pub loss: f64,
    /// The probability that data arrives in two pieces.
    pub fragmentation: f64,
    /// The bytes that a connection buffers in each direction.
    pub window_bytes: usize,
}

/// One direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Direction {
    connection: ConnectionId,
    /// The index of the receiving end: 0 for the one that has opened the connection.
    receiver: usize,
}

struct End {
    address: Ipv4Addr,
    /// The process that has this end open, where 0 is the world itself.
    owner: Option<u32>,
    /// The packets on their way to this end, with the times before which they cannot arrive.
    incoming: VecDeque<(Duration, Packet)>,
    /// Whether an arrival is on the timeline, or waits for a link.
    is_scheduled: bool,
    /// The place of that arrival on the timeline, unless its link was cut.
    slot: Option<Slot>,
}

/// What an arrival means for a process.
pub(crate) enum Delivery {
    Incoming { port: u16, from: Ipv4Addr },
    Packet(Packet),
}

pub(crate) struct Network {
    pub(crate) settings: NetworkSettings,
    rng: Rng,
    connections: BTreeMap<ConnectionId, [End; 2]>,
    pub(crate) listeners: BTreeMap<SocketAddrV4, u32>,
    /// The number of faults that cut the link from one machine to another.
    cuts: BTreeMap<(Ipv4Addr, Ipv4Addr), usize>,
    /// The additional latency of packets from and to a machine.
    pub(crate) delays: BTreeMap<Ipv4Addr, Duration>,
    /// The additional latency between two machines.
    pub(crate) distances: BTreeMap<[Ipv4Addr; 2], Duration>,
    /// The bytes that each connection from or to a machine carries in a second, if that is limited.
    pub(crate) bandwidths: BTreeMap<Ipv4Addr, u32>,
    switched_off: BTreeSet<Ipv4Addr>,
    /// The directions whose link is cut, with the time since which they wait.
    held: BTreeMap<Direction, Duration>,
}

impl Network {
    pub(crate) fn new(settings: NetworkSettings, rng: Rng) -> Network {
        Network {
            settings,
            rng,
            connections: BTreeMap::new(),
            listeners: BTreeMap::new(),
            cuts: BTreeMap::new(),
            delays: BTreeMap::new(),
            distances: BTreeMap::new(),
            bandwidths: BTreeMap::new(),
            switched_off: BTreeSet::new(),
            held: BTreeMap::new(),
        }
    }

    /// Adds a connection. Its opener must then send [`Packet::Open`].
    pub(crate) fn add(&mut self, connection: ConnectionId, from: Ipv4Addr, to: Ipv4Addr) {
        let end = |address, owner| End {
            address,
            owner,
            incoming: VecDeque::new(),
            is_scheduled: false,
            slot: None,
        };
        self.connections.insert(connection, [end(from, Some(connection.process)), end(to, None)]);
    }

    /// Returns the direction in which `process` sends.
    pub(crate) fn direction(connection: ConnectionId, process: u32) -> Direction {
        Direction { connection, receiver: usize::from(connection.process == process) }
    }

    /// Sends a packet. Over a narrow link, long data arrives in segments, so that the receiver sees it make progress.
    pub(crate) fn send(
        &mut self,
        direction: Direction,
        packet: Packet,
        at: Duration,
        timeline: &mut Timeline,
    ) {
        let mut ends = self.connections.get(&direction.connection).into_iter().flatten();
        let is_narrow = ends.any(|end| self.bandwidths.contains_key(&end.address));

        match packet {
            Packet::Data(data) if is_narrow && data.len() > SEGMENT_BYTES => {
                for segment in data.chunks(SEGMENT_BYTES) {
                    self.send_whole(direction, Packet::Data(segment.to_vec()), at, timeline);
                }
            }
            packet => self.send_whole(direction, packet, at, timeline),
        }
    }

    fn send_whole(&mut self, direction: Direction, packet: Packet, at: Duration, timeline: &mut Timeline) {
        let Some(ends) = self.connections.get_mut(&direction.connection) else { return };
        let delay: Duration = ends.iter().filter_map(|end| self.delays.get(&end.address)).sum();
        let delay =
            delay + self.distances.get(&ends.each_ref().map(|end| end.address)).copied().unwrap_or_default();
        let mut arrival = at + (self.settings.latency + delay).mul_f64(0.5 + self.rng.f64());
        if self.rng.f64() < self.settings.loss {
            arrival += LOSS_DELAY;
        }
        let bandwidth = ends.iter().filter_map(|end| self.bandwidths.get(&end.address)).min();
        let end = &mut ends[direction.receiver];
        if let Some(&bandwidth) = bandwidth {
            let bytes = if let Packet::Data(data) = &packet { data.len() as u64 } else { 0 };
            let previous = end.incoming.back().map_or(arrival, |(time, _)| *time);
            arrival = arrival.max(previous) + Duration::from_secs(bytes) / bandwidth;
        }
        if !std::mem::replace(&mut end.is_scheduled, true) {
            end.slot = Some(timeline.schedule(arrival, Event::Arrival(direction)));
        }
        match packet {
            Packet::Data(mut first) if first.len() > 1 && self.rng.f64() < self.settings.fragmentation => {
                let second = first.split_off(self.rng.usize(1..first.len()));
                end.incoming.push_back((arrival, Packet::Data(first)));
                end.incoming.push_back((arrival + self.settings.latency, Packet::Data(second)));
            }
            packet => end.incoming.push_back((arrival, packet)),
        }
    }

    /// Takes the first packet in a direction. Returns it with its connection and receiver, if there is one.
    pub(crate) fn arrive(
        &mut self,
        direction: Direction,
        timeline: &mut Timeline,
    ) -> Option<(u32, ConnectionId, Delivery)> {
        let Direction { connection, receiver } = direction;
        let now = timeline.now();
        self.connections.get_mut(&connection)?[receiver].slot = None;
        if self.is_cut(direction) {
            self.held.insert(direction, now);
            return None;
        }
        let ends = self.connections.get_mut(&connection)?;
        let from = ends[1 - receiver].address;
        let end = &mut ends[receiver];
        let packet = end.incoming.pop_front().map(|(_, packet)| packet);
        end.is_scheduled = !end.incoming.is_empty();
        if let Some(&(next, _)) = end.incoming.front() {
            end.slot = Some(timeline.schedule(next, Event::Arrival(direction)));
        }
        let (delivery, answer) = match packet {
            Some(Packet::Open(port)) => {
                end.owner = self.listeners.get(&SocketAddrV4::new(end.address, port)).copied();
                let answer = if end.owner.is_some() { Packet::Accepted } else { Packet::Reset };
                (Some(Delivery::Incoming { port, from }), Some(answer))
            }
            Some(Packet::Data(_)) if end.owner.is_none() => (None, Some(Packet::Reset)),
            packet => (packet.map(Delivery::Packet), None),
        };
        let owner = end.owner;
        if let Some(answer) = answer {
            self.send(Direction { connection, receiver: 1 - receiver }, answer, now, timeline);
        }
        self.forget_if_unused(connection);
        Some((owner?, connection, delivery?))
    }

    /// Ends the limit on a machine's bandwidth, also for the packets that are queued behind it.
    pub(crate) fn widen(&mut self, machine: Ipv4Addr, timeline: &mut Timeline) {
        self.bandwidths.remove(&machine);
        let latest = timeline.now() + self.settings.latency;
        for direction in self.directions_from(|end, to| end.address == machine || to == machine) {
            let Some(ends) = self.connections.get_mut(&direction.connection) else { continue };
            if ends.iter().any(|end| self.bandwidths.contains_key(&end.address)) {
                continue;
            }
            let end = &mut ends[direction.receiver];
            end.incoming.iter_mut().for_each(|(arrival, _)| *arrival = latest.min(*arrival));
            if let Some(slot) = end.slot.filter(|slot| slot.at > latest) {
                timeline.cancel(slot);
                end.slot = Some(timeline.schedule(latest, Event::Arrival(direction)));
            }
        }
    }

    fn is_cut(&self, direction: Direction) -> bool {
        self.connections.get(&direction.connection).is_some_and(|ends| {
            let to = ends[direction.receiver].address;
            let from = ends[1 - direction.receiver].address;
            self.switched_off.contains(&to) || self.cuts.contains_key(&(from, to))
        })
    }

    /// Records that the end which sends in `direction` is closed.
    pub(crate) fn close(&mut self, direction: Direction) {
        if let Some(ends) = self.connections.get_mut(&direction.connection) {
            ends[1 - direction.receiver].owner = None;
            self.forget_if_unused(direction.connection);
        }
    }

    fn forget_if_unused(&mut self, connection: ConnectionId) {
        let is_unused = |end: &End| end.owner.is_none() && end.incoming.is_empty();
        if self.connections.get(&connection).is_some_and(|ends| ends.iter().all(is_unused)) {
            self.connections.remove(&connection);
        }
    }

    /// Returns the directions whose sending end satisfies `sender`, given the address of the other end.
    fn directions_from(&self, sender: impl Fn(&End, Ipv4Addr) -> bool) -> Vec<Direction> {
        let all = self.connections.iter().flat_map(|(&connection, ends)| {
            [0, 1].map(|receiver| {
                sender(&ends[1 - receiver], ends[receiver].address)
                    .then_some(Direction { connection, receiver })
            })
        });
        all.flatten().collect()
    }

    /// Closes the sockets of a process that has ended, as its kernel would.
    pub(crate) fn close_all(&mut self, process: u32, at: Duration, timeline: &mut Timeline) {
        self.listeners.retain(|_, owner| *owner != process);
        for direction in self.directions_from(|end, _| end.owner == Some(process)) {
            let packet = if self.rng.bool() { Packet::Finish } else { Packet::Reset };
            self.send(direction, packet, at, timeline);
            self.close(direction);
        }
    }

    /// Discards what a machine was sending. Its processes must have been ended.
    pub(crate) fn switch_off(&mut self, machine: Ipv4Addr) {
        self.switched_off.insert(machine);
        for direction in self.directions_from(|end, _| end.address == machine) {
            if let Some(ends) = self.connections.get_mut(&direction.connection) {
                ends[direction.receiver].incoming.clear();
            }
        }
    }

    pub(crate) fn switch_on(&mut self, machine: Ipv4Addr, timeline: &mut Timeline) {
        self.switched_off.remove(&machine);
        self.retransmit(timeline);
    }

    pub(crate) fn cut(&mut self, from: Ipv4Addr, to: Ipv4Addr) {
        *self.cuts.entry((from, to)).or_default() += 1;
    }

    pub(crate) fn repair(&mut self, from: Ipv4Addr, to: Ipv4Addr, timeline: &mut Timeline) {
        self.cuts.entry((from, to)).and_modify(|count| *count -= 1);
        self.cuts.retain(|_, count| *count > 0);
        self.retransmit(timeline);
    }

    /// Resumes the held directions. TCP backs off exponentially, so each may wait as long again as it has waited.
    fn retransmit(&mut self, timeline: &mut Timeline) {
        for (direction, since) in std::mem::take(&mut self.held) {
            if self.is_cut(direction) {
                self.held.insert(direction, since);
                continue;
            }
            let wait = (timeline.now() - since).min(RETRANSMISSION_MAX).mul_f64(self.rng.f64());
            timeline.schedule(timeline.now() + wait, Event::Arrival(direction));
        }
    }

    /// Resets the connections between two machines, and discards the data in flight, as a firewall might.
    pub(crate) fn reset(&mut self, one: Ipv4Addr, other: Ipv4Addr, timeline: &mut Timeline) {
        let is_between =
            |end: &End, to| [end.address, to] == [one, other] || [end.address, to] == [other, one];
        for direction in self.directions_from(is_between) {
            if let Some(ends) = self.connections.get_mut(&direction.connection) {
                ends[direction.receiver].incoming.clear();
            }
            self.send(direction, Packet::Reset, timeline.now(), timeline);
        }
    }
}
