//! What the world knows about a running process.

use crate::child::Child;
use crate::protocol::Input;
use crate::timeline::{Event, Slot, Timeline};
use futures::channel::oneshot;
use std::net::Ipv4Addr;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

/// The way in which a process has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// It has exited with this status.
    Status(i32),
    /// This signal has ended it.
    Signal(i32),
    /// It has tried to execute itself again.
    Restart,
    /// It has run for minutes of real time without a system call that the simulation knows.
    Stuck,
    /// The simulation has killed it.
    Killed,
}

pub(crate) struct ProcessState {
    number: u32,
    pub(crate) machine: Ipv4Addr,
    pub(crate) child: Child,
    pub(crate) inputs: Vec<Input>,
    pub(crate) next_turn: Option<Slot>,
    /// The end of the last turn, which may lie ahead of the world's time.
    pub(crate) busy_until: Duration,
    pub(crate) is_paused: bool,
    /// The output after the last line break.
    partial_line: Vec<u8>,
    exit: oneshot::Sender<Exit>,
}

impl ProcessState {
    pub(crate) fn new(
        number: u32,
        machine: Ipv4Addr,
        child: Child,
        exit: oneshot::Sender<Exit>,
    ) -> ProcessState {
        ProcessState {
            number,
            machine,
            child,
            inputs: Vec::new(),
            next_turn: None,
            busy_until: Duration::ZERO,
            is_paused: false,
            partial_line: Vec::new(),
            exit,
        }
    }

    /// Makes sure that the process gets a turn at `time`, or as soon as it can afterwards.
    pub(crate) fn run_by(&mut self, time: Duration, timeline: &mut Timeline) {
        let time = time.max(self.busy_until);
        if !self.is_paused && self.next_turn.is_none_or(|turn| turn.at > time) {
            self.cancel_turn(timeline);
            self.next_turn = Some(timeline.schedule(time, Event::Turn(self.number)));
        }
    }

    pub(crate) fn cancel_turn(&mut self, timeline: &mut Timeline) {
        if let Some(turn) = self.next_turn.take() {
            timeline.cancel(turn);
        }
    }

    /// Adds output, and returns the lines that it completes.
    pub(crate) fn complete_lines(&mut self, output: &[u8]) -> Vec<String> {
        self.partial_line.extend(output);
        let end = self.partial_line.iter().rposition(|&byte| byte == b'\n').map_or(0, |last| last + 1);
        String::from_utf8_lossy(self.partial_line.drain(..end).as_slice())
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// Waits for the real process, which is ending.
    pub(crate) fn wait(&mut self) -> Exit {
        let status = self.child.wait().expect("the process is a child of this one");
        status.code().map_or_else(|| Exit::Signal(status.signal().unwrap_or(0)), Exit::Status)
    }

    pub(crate) fn finish(mut self, exit: Exit, timeline: &mut Timeline) {
        self.cancel_turn(timeline);
        // The handle may have been dropped.
        let _ = self.exit.send(exit);
    }
}
