//! A program that runs on a simulated machine.

use crate::process_state::Exit;
use crate::protocol::Input;
use crate::world::World;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;

/// A handle to a process. All its methods do nothing once the process has ended.
#[derive(Clone)]
pub struct Process {
    pub(crate) world: World,
    pub(crate) number: u32,
    pub(crate) exit: Shared<oneshot::Receiver<Exit>>,
}

impl Process {
    /// Waits until the process has ended.
    pub async fn exit(&self) -> Exit {
        self.exit.clone().map(|exit| exit.unwrap_or(Exit::Killed)).await
    }

    /// Returns whether the process has not ended.
    pub fn is_running(&self) -> bool {
        self.world.state().processes.contains_key(&self.number)
    }

    /// Ends the process as `SIGKILL` does. What it has written stays in the page cache.
    pub fn kill(&self) {
        self.world.state().end(self.number, Exit::Killed);
    }

    /// Sends `SIGTERM`.
    pub fn terminate(&self) {
        self.world.state().give(self.number, Input::Signal(libc::SIGTERM));
    }

    /// Suspends or resumes the process. Its machine goes on accepting connections and data for it.
    pub fn set_paused(&self, is_paused: bool) {
        let state = &mut *self.world.state();
        if let Some(process) = state.processes.get_mut(&self.number) {
            process.is_paused = is_paused;
            process.cancel_turn(&mut state.timeline);
            process.run_by(state.timeline.now(), &mut state.timeline);
        }
    }
}
