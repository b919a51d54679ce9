//! The simulated state of a process.

pub(crate) mod descriptors;
pub(crate) mod files;
pub(crate) mod sockets;
pub(crate) mod threads;
pub(crate) mod wait;

use descriptors::Descriptors;
use fastrand::Rng;
use files::Files;
use kvorum_sim_machines::protocol::{self, Conditions, EPOCH, Effect, Input, Launch, Next, Report, Turn};
use std::io::{self, BufReader};
use std::os::unix::net::UnixStream;
use std::time::Duration;
use threads::Threads;
use wait::Wait;

/// The time that a system call takes.
const CALL_TIME: Duration = Duration::from_micros(3);

/// A reading of the clock stands for the computation since the previous one. That is short at first, and grows
/// while a thread does not wait, so that a loop which watches the clock ends after few iterations.
const READING_TIME_MIN: Duration = Duration::from_nanos(200);
const READING_TIME_MAX: Duration = Duration::from_micros(200);
const READINGS_PER_INCREASE: u32 = 16;

/// After this time a turn ends although threads could run, so that the process receives its inputs.
const TURN_TIME_MAX: Duration = Duration::from_millis(1);

pub(crate) fn error<T>(code: i32) -> io::Result<T> {
    Err(io::Error::from_raw_os_error(code))
}

pub(crate) struct Kernel {
    pub(crate) launch: Launch,
    pub(crate) conditions: Conditions,
    channel: BufReader<UnixStream>,
    pub(crate) now: Duration,
    turn_began: Duration,
    pub(crate) stops_at_points: bool,
    /// Decides about scheduling and delays.
    pub(crate) rng: Rng,
    /// The program's random bytes. They have their own generator so that they do not disturb the schedule.
    pub(crate) entropy: Rng,
    pub(crate) threads: Threads,
    pub(crate) descriptors: Descriptors,
    pub(crate) files: Files,
    pub(crate) effects: Vec<Effect>,
    /// The signals that have arrived and were not raised yet.
    pub(crate) signals: Vec<i32>,
    /// No other thread may run during a signal handler.
    pub(crate) is_in_handler: bool,
}

impl Kernel {
    /// Waits for the first turn.
    pub(crate) fn attach(channel: UnixStream) -> io::Result<Kernel> {
        let mut channel = BufReader::new(channel);
        let launch: Launch = protocol::receive(&mut channel)?;
        let mut rng = Rng::with_seed(launch.seed);
        let mut kernel = Kernel {
            launch,
            conditions: Conditions::default(),
            channel,
            now: Duration::ZERO,
            turn_began: Duration::ZERO,
            stops_at_points: false,
            entropy: rng.fork(),
            rng,
            threads: Threads::new(),
            descriptors: Descriptors::default(),
            files: Files::default(),
            effects: Vec::new(),
            signals: Vec::new(),
            is_in_handler: false,
        };
        kernel.begin_turn()?;
        Ok(kernel)
    }

    pub(crate) fn report(&mut self, next: Next) -> io::Result<()> {
        let effects = std::mem::take(&mut self.effects);
        let report = Report { now: self.now, effects, free_bytes: self.files.free_bytes, next };
        protocol::send(self.channel.get_ref(), &report)
    }

    /// Ends the turn, and waits for the next one.
    pub(crate) fn next_turn(&mut self) -> io::Result<()> {
        self.report(Next::Wait(self.threads.next_deadline(self.now)))?;
        self.begin_turn()
    }

    fn begin_turn(&mut self) -> io::Result<()> {
        let turn: Turn = protocol::receive(&mut self.channel)?;
        self.now = self.now.max(turn.now);
        self.turn_began = self.now;
        self.stops_at_points = turn.stops_at_points;
        for input in turn.inputs {
            match input {
                Input::Incoming { connection, port, from } => self.incoming(connection, port, from),
                Input::Packet(connection, packet) => self.receive_packet(connection, packet),
                Input::Signal(signal) => self.signals.push(signal),
                Input::FreeBytes(bytes) => self.files.free_bytes = bytes,
                Input::Conditions(conditions) => {
                    self.conditions = conditions;
                    self.threads.wake_all(Wait::Conditions);
                }
            }
        }
        Ok(())
    }

    pub(crate) fn is_turn_over(&self) -> bool {
        self.now - self.turn_began >= TURN_TIME_MAX
    }

    fn spend(&mut self, time: Duration) {
        self.now += time;
        self.threads.running().cpu_time += time;
    }

    pub(crate) fn charge_call(&mut self) {
        self.spend(CALL_TIME);
    }

    pub(crate) fn charge_reading(&mut self) {
        let thread = self.threads.running();
        thread.readings = thread.readings.saturating_add(1);
        let time = READING_TIME_MIN * (1 + thread.readings / READINGS_PER_INCREASE);
        self.spend(time.min(READING_TIME_MAX));
    }

    pub(crate) fn read_clock(&mut self, clock: libc::clockid_t) -> Duration {
        let nanos = match clock {
            libc::CLOCK_THREAD_CPUTIME_ID | libc::CLOCK_PROCESS_CPUTIME_ID => {
                return self.threads.running().cpu_time;
            }
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => {
                EPOCH.as_nanos() as i64 + self.conditions.clock_offset_millis * 1_000_000
            }
            _ => self.launch.monotonic_origin_nanos,
        };
        Duration::from_nanos((self.now.as_nanos() as u64).saturating_add_signed(nanos))
    }
}
