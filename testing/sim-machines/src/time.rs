//! Timers in simulated time.

use crate::timeline::{Event, Slot};
use crate::world::World;
use futures::future::{Either, select};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

struct Timer<'a> {
    world: &'a World,
    until: Duration,
    slot: Option<Slot>,
}

impl Future for Timer<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let timeline = &mut self.world.state().timeline;
        if timeline.now() >= self.until {
            return Poll::Ready(());
        }
        self.slot.inspect(|&slot| timeline.cancel(slot));
        self.slot = Some(timeline.schedule(self.until, Event::Wake(context.waker().clone())));
        Poll::Pending
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.slot.inspect(|&slot| self.world.state().timeline.cancel(slot));
    }
}

impl World {
    /// Returns the time since the start of the simulation.
    pub fn now(&self) -> Duration {
        self.state().timeline.now()
    }

    /// Waits for a duration.
    pub fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        Timer { world: self, until: self.now() + duration, slot: None }
    }

    /// Runs a future for at most `limit`, and then drops it.
    pub async fn timeout<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Option<T> {
        match select(Box::pin(future), pin!(self.sleep(limit))).await {
            Either::Left((outcome, _)) => Some(outcome),
            Either::Right(_) => None,
        }
    }
}
