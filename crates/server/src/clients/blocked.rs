//! The blocked state of a client, which `CLIENT UNBLOCK` can end.

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Whether a client waits for elements, for `CLIENT UNBLOCK`.
#[derive(Default)]
pub(crate) struct Blocked {
    state: Mutex<BlockedState>,
    changed: Notify,
}

#[derive(Default, Clone, Copy)]
enum BlockedState {
    #[default]
    No,
    Yes,
    /// `CLIENT PAUSE` delays the client's command. `CLIENT UNBLOCK` cannot end this state.
    Paused,
    Unblocked(Unblock),
}

/// The reply that a client gets when another client unblocks it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unblock {
    /// The reply that a timeout would produce.
    Timeout,
    /// An `UNBLOCKED` error, as requested by `CLIENT UNBLOCK id ERROR`.
    Error,
}

impl Blocked {
    pub(crate) fn begin(&self) {
        *self.state.lock() = BlockedState::Yes;
    }

    pub(crate) fn end(&self) {
        *self.state.lock() = BlockedState::No;
    }

    pub(crate) fn set_paused(&self, is_paused: bool) {
        *self.state.lock() = if is_paused { BlockedState::Paused } else { BlockedState::No };
    }

    pub(crate) fn is_paused(&self) -> bool {
        matches!(*self.state.lock(), BlockedState::Paused)
    }

    /// Returns whether the client is waiting in a blocking command or for the end of a pause.
    pub(crate) fn is_on(&self) -> bool {
        !matches!(*self.state.lock(), BlockedState::No)
    }

    /// Unblocks the client and returns whether it was blocked. A client that is receiving an element at this
    /// moment still gets that element as its reply.
    pub(crate) fn unblock(&self, how: Unblock) -> bool {
        let mut state = self.state.lock();
        let is_waiting = matches!(*state, BlockedState::Yes);
        if is_waiting {
            *state = BlockedState::Unblocked(how);
            self.changed.notify_one();
        }
        is_waiting
    }

    /// Resolves when another client has ended the wait.
    pub(crate) async fn unblocked(&self) -> Unblock {
        loop {
            if let BlockedState::Unblocked(how) = *self.state.lock() {
                return how;
            }
            self.changed.notified().await;
        }
    }
}
