//! Drives all clients from one thread, and records their latencies.

use crate::connection::{Awaited, Connection};
use crate::resp::{encode, reply_length};
use crate::slots::Slots;
use crate::workload::Workload;
use hdrhistogram::Histogram;
use mio::{Events, Interest, Poll, Token, Waker};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

const TIMER: Token = Token(usize::MAX);
/// At a fixed rate, commands become due at this interval. A timeout of the poll could not be shorter than a millisecond.
const TICK: Duration = Duration::from_micros(200);
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of steps of the initial data that a client sends at once.
const FILL_PIPELINE: usize = 32;

/// The time of the first printed command, in Unix milliseconds.
const PRINTED_FROM_MS: u64 = 1_800_000_000_000;

/// When clients send their commands.
#[derive(Clone, Copy)]
pub(crate) enum Pace {
    /// Each client sends this many commands whenever it has all replies.
    Pipeline(usize),
    /// All clients together send this many commands per second.
    Rate(f64),
}

/// The result of a run.
pub(crate) struct Tally {
    begun: Instant,
    latencies_us: Histogram<u64>,
    misses: usize,
}

impl Tally {
    pub(crate) fn json(&self) -> String {
        let Tally { begun, latencies_us, misses } = self;
        let (commands, seconds) = (latencies_us.len(), begun.elapsed().as_secs_f64());
        let [p50, p99, p999, max] =
            [0.5, 0.99, 0.999, 1.0].map(|quantile| latencies_us.value_at_quantile(quantile) as f64 / 1e3);
        format!(
            r#"{{"commands":{commands},"seconds":{seconds},"misses":{misses},"p50":{p50},"p99":{p99},"p999":{p999},"max":{max}}}"#
        )
    }
}

pub(crate) struct Run {
    poll: Poll,
    events: Events,
    connections: Vec<Connection>,
    /// The number of consecutive connections that belong to one client.
    width: usize,
    slots: Option<Rc<Slots>>,
    buffer: Vec<u8>,
    workload: Workload,
    tally: Tally,
}

impl Run {
    pub(crate) fn connect(
        addresses: &[SocketAddr],
        clients: usize,
        slots: Option<Slots>,
        mut workload: Workload,
    ) -> io::Result<Run> {
        let (poll, mut connections) = (Poll::new()?, Vec::new());
        let width = if slots.is_some() { addresses.len() } else { 1 };
        for (index, address) in addresses.iter().cycle().take(clients.max(1) * width).enumerate() {
            let mut socket = TcpStream::connect(address)?;
            if index < addresses.len() {
                workload.digest =
                    call(&mut socket, &[b"SCRIPT", b"LOAD", workload.script().as_bytes()])?.into();
            }
            let mut connection = Connection::new(socket)?;
            poll.registry().register(
                &mut connection.socket,
                Token(index),
                Interest::READABLE | Interest::WRITABLE,
            )?;
            connections.push(connection);
        }
        let latencies_us = Histogram::new(3).map_err(io::Error::other)?;
        let tally = Tally { begun: Instant::now(), latencies_us, misses: 0 };
        Ok(Run {
            poll,
            events: Events::with_capacity(1024),
            connections,
            width,
            slots: slots.map(Rc::new),
            buffer: vec![0; 256 << 10],
            workload,
            tally,
        })
    }

    /// Writes the initial data.
    pub(crate) fn fill(mut self) -> io::Result<Tally> {
        let mut steps = 0..self.workload.fill_steps();
        self.in_closed_loop(|workload, client, due| {
            let connection = &mut client[0];
            while connection.awaited.is_empty() && !steps.is_empty() {
                let next = steps.by_ref().take(FILL_PIPELINE);
                let commands = next.map(|step| workload.fill(step, &mut connection.output)).sum();
                connection.awaited.extend((0..commands).map(|_: usize| Awaited { due, cached_key: None }));
            }
        })?;
        Ok(self.tally)
    }

    /// Writes commands to the standard output, as if 100 of them were sent in each millisecond.
    pub(crate) fn print(mut self, count: u32) -> io::Result<()> {
        let mut output = io::BufWriter::new(io::stdout().lock());
        let mut command = Vec::new();
        for number in 0..count {
            command.clear();
            self.workload.next(PRINTED_FROM_MS + u64::from(number / 100), &mut command);
            output.write_all(&(command.len() as u32).to_be_bytes())?;
            output.write_all(&command)?;
        }
        output.flush()
    }

    pub(crate) fn measure(mut self, pace: Pace, duration: Duration) -> io::Result<Tally> {
        let (begun, mut misses) = (self.tally.begun, 0);
        let begun_ms = SystemTime::UNIX_EPOCH.elapsed().map_err(io::Error::other)?.as_millis() as u64;
        let slots = self.slots.clone();
        let mut command = Vec::new();
        let mut add_command = |workload: &mut Workload, client: &mut [Connection], due: Instant| {
            let missing = client.iter_mut().find_map(|connection| connection.missing_keys.pop());
            let output = if slots.is_some() { &mut command } else { &mut client[0].output };
            let cached_key = match missing {
                Some(key) => {
                    workload.set(key, output);
                    misses += 1;
                    None
                }
                None => workload.next(begun_ms + (due - begun).as_millis() as u64, output),
            };
            let connection = &mut client[slots.as_ref().map_or(0, |slots| slots.server_of(&command))];
            connection.output.append(&mut command);
            connection.awaited.push_back(Awaited { due, cached_key });
        };
        match pace {
            Pace::Pipeline(depth) => self.in_closed_loop(|workload, client, now| {
                let commands = if now < begun + duration { depth } else { 0 };
                (0..commands).for_each(|_| add_command(workload, client, now));
            })?,
            Pace::Rate(rate) => self.in_open_loop(rate, duration, add_command)?,
        }
        Ok(Tally { misses, ..self.tally })
    }

    /// Calls `refill` for each client that has all its replies, until that adds no more commands.
    fn in_closed_loop(
        &mut self,
        mut refill: impl FnMut(&mut Workload, &mut [Connection], Instant),
    ) -> io::Result<()> {
        let mut refill = |workload: &mut Workload, client: &mut [Connection], now| {
            if client.iter().all(|connection| connection.awaited.is_empty()) {
                refill(workload, client, now);
            }
        };
        for client in self.connections.chunks_mut(self.width) {
            refill(&mut self.workload, client, Instant::now());
            client.iter_mut().try_for_each(Connection::send)?;
        }
        while self.is_waiting() {
            self.handle_events(&mut refill)?;
        }
        Ok(())
    }

    fn in_open_loop(
        &mut self,
        rate: f64,
        duration: Duration,
        mut add_command: impl FnMut(&mut Workload, &mut [Connection], Instant),
    ) -> io::Result<()> {
        let (begun, timer) = (self.tally.begun, Waker::new(self.poll.registry(), TIMER)?);
        // The thread ends with the process.
        std::thread::spawn(move || {
            for tick in (1..).take_while(|_| timer.wake().is_ok()) {
                std::thread::sleep((begun + TICK * tick).saturating_duration_since(Instant::now()));
            }
        });
        let (mut tick, mut sent) = (0, 0);
        while TICK * tick < duration || self.is_waiting() {
            while TICK * tick < duration && TICK * tick <= begun.elapsed() {
                let total = ((TICK * tick).as_secs_f64() * rate) as usize;
                for index in std::mem::replace(&mut sent, total)..total {
                    let clients = self.connections.len() / self.width;
                    add_command(
                        &mut self.workload,
                        &mut self.connections[index % clients * self.width..][..self.width],
                        begun + TICK * tick,
                    );
                }
                tick += 1;
            }
            self.connections.iter_mut().try_for_each(Connection::send)?;
            self.handle_events(&mut |_, _, _| {})?;
            if begun.elapsed() > duration + REPLY_TIMEOUT {
                return Err(io::Error::other("the server does not keep up with the rate"));
            }
        }
        Ok(())
    }

    fn is_waiting(&self) -> bool {
        self.connections.iter().any(|connection| !connection.awaited.is_empty())
    }

    /// Waits for replies, and calls `after_replies` for each client that has received some.
    fn handle_events(
        &mut self,
        after_replies: &mut impl FnMut(&mut Workload, &mut [Connection], Instant),
    ) -> io::Result<()> {
        self.poll.poll(&mut self.events, Some(REPLY_TIMEOUT))?;
        if self.events.is_empty() {
            return Err(io::Error::other("the server does not reply"));
        }
        for event in &self.events {
            let Token(index) = event.token();
            let Some(client) = self.connections.chunks_mut(self.width).nth(index / self.width) else {
                continue;
            };
            if event.is_readable() {
                let now = Instant::now();
                let latencies_us = &mut self.tally.latencies_us;
                let on_reply = |awaited: &Awaited| *latencies_us += (now - awaited.due).as_micros() as u64;
                let on_moved = |slot, server| {
                    let moved = self.slots.as_ref().and_then(|slots| slots.move_slot(slot, server));
                    moved.ok_or_else(|| io::Error::other(format!("cannot follow slot {slot} to {server}")))
                };
                client[index % self.width].receive(&mut self.buffer, on_reply, on_moved)?;
                after_replies(&mut self.workload, client, now);
            }
            client.iter_mut().try_for_each(Connection::send)?;
        }
        Ok(())
    }
}

/// Asks the first server where the hash slots are.
pub(crate) fn fetch_slots(addresses: &[SocketAddr]) -> io::Result<Slots> {
    let nodes = call(&mut TcpStream::connect(addresses)?, &[b"CLUSTER", b"NODES"])?;
    Slots::parse(&nodes, addresses).ok_or_else(|| io::Error::other("the servers do not have all slots"))
}

/// Executes a command that returns a string.
fn call(socket: &mut TcpStream, words: &[&[u8]]) -> io::Result<String> {
    let (mut command, mut reply) = (Vec::new(), Vec::new());
    encode(&mut command, words);
    socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
    socket.write_all(&command)?;
    while reply_length(&reply).is_none() {
        let mut byte = [0];
        socket.read_exact(&mut byte)?;
        reply.extend(byte);
    }
    match String::from_utf8_lossy(&reply).split_once('\n') {
        Some((header, text)) if header.starts_with('$') => Ok(text.trim().to_owned()),
        _ => Err(io::Error::other(format!("{}: {}", words[0].escape_ascii(), reply.escape_ascii()))),
    }
}
