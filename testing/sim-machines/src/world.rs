//! The loop that runs a future and the processes in the order of simulated time.

use crate::protocol::DELETED_FILES;
use crate::state::{Notice, Settings, State, Subscriber};
use crate::trace::Trace;
use futures::channel::mpsc::{UnboundedReceiver, unbounded};
use std::cell::{RefCell, RefMut};
use std::fmt::Arguments;
use std::io;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Flag>) {
        self.0.store(true, Relaxed);
    }
}

/// A handle to a running simulation.
#[derive(Clone)]
pub struct World {
    state: Rc<RefCell<State>>,
}

impl World {
    /// Runs a simulation until the future that `main` returns has completed, and then kills its processes.
    pub fn run<T>(settings: Settings, main: impl AsyncFnOnce(World) -> T) -> io::Result<(T, Trace)> {
        std::fs::create_dir(settings.directory.join(DELETED_FILES))?;
        let world = World { state: Rc::new(RefCell::new(State::new(settings))) };
        let is_woken = Arc::new(Flag(AtomicBool::new(true)));
        let waker = Waker::from(Arc::clone(&is_woken));
        let mut main = Box::pin(main(world.clone()));
        let outcome = loop {
            if !is_woken.0.swap(false, Relaxed) {
                let mut state = world.state();
                match state.timeline.advance() {
                    Some(event) => state.handle(event),
                    None => break Err(io::Error::other("the simulation waits, but no event lies ahead")),
                }
            } else if let Poll::Ready(outcome) = main.as_mut().poll(&mut Context::from_waker(&waker)) {
                break Ok(outcome);
            }
        };
        drop(main);
        let mut state = world.state();
        state.processes.clear();
        Ok((outcome?, std::mem::take(&mut state.trace)))
    }

    pub(crate) fn state(&self) -> RefMut<'_, State> {
        self.state.borrow_mut()
    }

    /// Returns the notices of all processes from now on, each with the address of its machine.
    pub fn notices(&self) -> UnboundedReceiver<(Ipv4Addr, Notice)> {
        self.subscribe(false)
    }

    /// Like [`World::notices`], but each process also stops at the points that it reaches, so that it can be ended
    /// exactly there. That takes more turns.
    pub fn exact_notices(&self) -> UnboundedReceiver<(Ipv4Addr, Notice)> {
        self.subscribe(true)
    }

    fn subscribe(&self, stops_at_points: bool) -> UnboundedReceiver<(Ipv4Addr, Notice)> {
        let (sender, receiver) = unbounded();
        self.state().subscribers.push(Subscriber { sender, stops_at_points });
        receiver
    }

    /// Adds a line to the trace.
    pub fn note(&self, source: &str, message: Arguments<'_>) {
        let state = &mut *self.state();
        state.trace.line(state.timeline.now(), source, message);
    }
}
