//! The simulated time, and the events that lie ahead.

use crate::network::Direction;
use std::collections::BTreeMap;
use std::task::Waker;
use std::time::Duration;

pub(crate) enum Event {
    /// A future's timer expires.
    Wake(Waker),
    /// The first packet in this direction of a connection arrives.
    Arrival(Direction),
    /// The process with this number gets a turn.
    Turn(u32),
}

/// The place of an event. Events at the same time happen in the order in which they were scheduled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Slot {
    pub(crate) at: Duration,
    serial: u64,
}

#[derive(Default)]
pub(crate) struct Timeline {
    now: Duration,
    events: BTreeMap<Slot, Event>,
    scheduled: u64,
}

impl Timeline {
    pub(crate) fn now(&self) -> Duration {
        self.now
    }

    pub(crate) fn schedule(&mut self, at: Duration, event: Event) -> Slot {
        self.scheduled += 1;
        let slot = Slot { at: at.max(self.now), serial: self.scheduled };
        self.events.insert(slot, event);
        slot
    }

    pub(crate) fn cancel(&mut self, slot: Slot) {
        self.events.remove(&slot);
    }

    /// Advances the time to the next event, and returns it.
    pub(crate) fn advance(&mut self) -> Option<Event> {
        let (slot, event) = self.events.pop_first()?;
        self.now = slot.at;
        Some(event)
    }
}
