//! Immediate delivery of elements to blocked clients.
//!
//! The connection that writes a key executes the commands of the clients blocked on it, in arrival order,
//! before its own next command. Each client therefore gets the element that it would have got by asking at
//! that moment, and its thread wakes only to send the reply.
//!
//! A blocked client parks its session here, so that a writer can run its command. If the writer cannot,
//! because a disk read is needed or the client's permissions have changed, the client is woken and retries by
//! itself.

use crate::put_back::put_back;
use crate::time;
use bytes::Bytes;
use kvorum_model::{Args, CommandSpec, Publication, Reply};
use kvorum_node::{Commit, NamespaceId, Node, Request, Session};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

/// A blocked command, with an owned copy of its arguments.
pub(crate) struct WaitingCommand {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) namespace: NamespaceId,
    pub(crate) words: Vec<Bytes>,
}

/// The server operations that blocked clients need.
pub(crate) trait Host: Send + Sync {
    fn node(&self) -> &Node;
    /// Publishes a message on behalf of no client, so that nothing waits for its delivery.
    fn publish(&self, message: Publication);
    /// Serves the clients that wait for a written key.
    fn serve(&self, key: &Bytes);
}

/// The session and command that a blocked client has parked for other connections to execute.
pub(crate) struct Lent {
    pub(crate) command: Arc<WaitingCommand>,
    pub(crate) session: Session,
    pub(crate) host: Arc<dyn Host>,
    /// The value of [`Shared::generation`](crate::shared::Shared::generation) when the client's permissions
    /// were checked.
    pub(crate) generation: u64,
}

/// The reply to a blocked command that another connection executed.
pub(crate) struct Handed {
    pub(crate) reply: Reply,
    pub(crate) commit: Option<Commit>,
    pub(crate) begun: Instant,
}

/// A blocked client, as seen by the connections that write its keys.
pub(crate) struct Waiter {
    pub(crate) keys: Vec<Bytes>,
    woken: Notify,
    turn: Mutex<Turn>,
}

/// Who may execute the client's command.
#[derive(Default)]
enum Turn {
    /// The client itself.
    #[default]
    Own,
    /// The next connection that writes one of the client's keys. `is_called` is set if the client has been
    /// woken and is about to retry by itself.
    Lent { lent: Box<Lent>, is_called: bool },
    /// Another connection is executing the command. `is_called` is set if a key was written in the meantime,
    /// and `is_wanted` if the client is waiting to get its session back.
    Claimed { is_called: bool, is_wanted: bool },
    /// Another connection has executed the command.
    Done(Box<(Lent, Handed)>),
    /// The client is no longer blocked.
    Over,
}

impl Waiter {
    pub(crate) fn new(keys: Vec<Bytes>) -> Waiter {
        Waiter { keys, woken: Notify::new(), turn: Mutex::default() }
    }

    /// Signals that the command must be retried, because a key was written or the client has reached the head
    /// of a queue.
    pub(crate) fn call(&self) {
        match &mut *self.turn.lock() {
            Turn::Claimed { is_called, .. } => *is_called = true,
            Turn::Lent { is_called, .. } => {
                *is_called = true;
                self.woken.notify_one();
            }
            _ => self.woken.notify_one(),
        }
    }

    /// Resolves when the client should check its state again.
    pub(crate) async fn woken(&self) {
        self.woken.notified().await;
    }

    /// Lets others execute the command, until [`take_back`](Waiter::take_back).
    pub(crate) fn lend(&self, lent: Lent) {
        *self.turn.lock() = Turn::Lent { lent: Box::new(lent), is_called: false };
    }

    /// Reclaims the parked session, with the reply if another connection has executed the command. Returns
    /// `None` if no session was parked.
    pub(crate) async fn take_back(&self) -> Option<(Session, Option<Handed>)> {
        loop {
            {
                let mut turn = self.turn.lock();
                if let Turn::Claimed { is_wanted, .. } = &mut *turn {
                    *is_wanted = true;
                } else {
                    return match std::mem::take(&mut *turn) {
                        Turn::Lent { lent, .. } => Some((lent.session, None)),
                        Turn::Done(done) => Some((done.0.session, Some(done.1))),
                        _ => None,
                    };
                }
            }
            self.woken.notified().await;
        }
    }

    /// Marks the client as no longer blocked. Elements that were popped for it but not collected are put
    /// back.
    pub(crate) fn end(&self) {
        let last = std::mem::replace(&mut *self.turn.lock(), Turn::Over);
        if let Turn::Done(done) = last {
            put_back(done.0, done.1.reply);
        }
    }

    /// Returns whether one of the client's keys was written since the current claim last tried its command.
    pub(crate) fn is_called(&self) -> bool {
        matches!(*self.turn.lock(), Turn::Claimed { is_called: true, .. })
    }

    /// Claims the right to execute the client's command. If the client has to retry by itself, wakes it and
    /// returns `None`.
    pub(crate) fn claim(self: &Arc<Self>, generation: Option<u64>) -> Option<Claim> {
        let mut turn = self.turn.lock();
        match std::mem::take(&mut *turn) {
            Turn::Lent { lent, is_called } if Some(lent.generation) == generation => {
                *turn = Turn::Claimed { is_called, is_wanted: false };
                Some(Claim { waiter: Arc::clone(self), lent: Some(lent) })
            }
            other => {
                *turn = other;
                drop(turn);
                self.call();
                None
            }
        }
    }
}

/// The right to execute a blocked client's command, held by a connection that wrote one of its keys.
pub(crate) struct Claim {
    waiter: Arc<Waiter>,
    lent: Option<Box<Lent>>,
}

/// The outcome of executing a blocked client's command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Served {
    /// The client received elements.
    Yes,
    /// The client received nothing.
    No,
    /// The client received nothing, but one of its keys was written in the meantime.
    Again,
}

impl Claim {
    /// Executes the client's command. If it yields elements, `served` is called before the client is
    /// notified.
    pub(crate) fn execute(mut self, served: impl FnOnce()) -> Served {
        let Some(mut lent) = self.lent.take() else { return Served::No };
        let command = Arc::clone(&lent.command);
        let words: Vec<&[u8]> = command.words.iter().map(Bytes::as_ref).collect();
        let request = Request { namespace: command.namespace, spec: command.spec, args: Args::new(&words) };
        let (begun, mut replies) = (time::now(), Vec::with_capacity(1));
        let progress = lent.host.node().execute(&mut lent.session, &[request], &mut replies);
        match replies.pop() {
            Some(Reply::Nil | Reply::NilArray) => self.rest(lent),
            Some(reply) if !reply.is_error() => {
                served();
                self.hand(lent, Handed { reply, commit: progress.commit, begun })
            }
            // Leave errors and disk reads to the client itself.
            _ => {
                self.lent = Some(lent);
                Served::No
            }
        }
    }

    /// Parks the session again, so that the client stays blocked.
    fn rest(self, lent: Box<Lent>) -> Served {
        let mut turn = self.waiter.turn.lock();
        let Turn::Claimed { is_called, is_wanted } = *turn else { return Served::No };
        *turn = Turn::Lent { lent, is_called: false };
        if is_wanted {
            self.waiter.woken.notify_one();
        }
        if is_called { Served::Again } else { Served::No }
    }

    fn hand(self, lent: Box<Lent>, handed: Handed) -> Served {
        let mut turn = self.waiter.turn.lock();
        if matches!(*turn, Turn::Over) {
            drop(turn);
            put_back(*lent, handed.reply);
            return Served::No;
        }
        *turn = Turn::Done(Box::new((*lent, handed)));
        self.waiter.woken.notify_one();
        Served::Yes
    }
}

impl Drop for Claim {
    /// Wakes the client to retry by itself if the claim still holds its session.
    fn drop(&mut self) {
        let Some(lent) = self.lent.take() else { return };
        let mut turn = self.waiter.turn.lock();
        if matches!(*turn, Turn::Claimed { .. }) {
            *turn = Turn::Lent { lent, is_called: true };
            self.waiter.woken.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::Endpoint;
    use crate::shared::Shared;
    use crate::wait_queues::{Kind, Place};
    use kvorum_model::{TAG_LIST, resolve};

    fn call(shared: &Shared, line: &str) -> Reply {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let args = Args::new(&words);
        let request = Request { namespace: NamespaceId::ZERO, spec: resolve(args).unwrap(), args };
        let (mut session, mut replies) = (Session::new(), Vec::new());
        while replies.is_empty() {
            if let Some(prefetch) = shared.node.execute(&mut session, &[request], &mut replies).blocked {
                session.resume(prefetch.run());
            }
        }
        replies.remove(0)
    }

    fn wait(shared: &Arc<Shared>, line: &str) -> Place {
        let address = (std::net::Ipv4Addr::LOCALHOST, 1).into();
        let client = shared.clients.open(shared.memory.account(address), 0, address, Endpoint::Resp);
        let kind = Kind { namespace: NamespaceId::ZERO, tag: TAG_LIST, group: None };
        let place = shared.wait_queues.join(&client, kind, vec![Bytes::from("k")]).unwrap();
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let spec = kvorum_model::lookup(&words[0]).unwrap();
        place.waiter.lend(Lent {
            command: Arc::new(WaitingCommand { spec, namespace: NamespaceId::ZERO, words }),
            session: Session::new(),
            host: Arc::clone(shared) as _,
            generation: shared.generation(),
        });
        place
    }

    async fn taken(place: &Place) -> Option<Reply> {
        place.waiter.take_back().await.unwrap().1.map(|handed| handed.reply)
    }

    fn popped(element: &'static str) -> Option<Reply> {
        Some(Reply::Array(vec![Reply::text("k"), Reply::text(element)]))
    }

    #[tokio::test]
    async fn nothing_is_lost_with_a_client_that_goes_before_it_knows_what_it_has_got() {
        let folder = tempfile::tempdir().unwrap();
        let shared = Arc::new(Shared::in_folder(folder.path()));
        let (first, second) = (wait(&shared, "BRPOP k 0"), wait(&shared, "BLPOP k 0"));
        call(&shared, "RPUSH k 1");
        shared.wake_waiting(&Publication::written(b"k", "0"));
        assert_eq!(call(&shared, "LLEN k"), Reply::Integer(0), "the first client has it");
        drop(first);
        assert_eq!(taken(&second).await, popped("1"));
    }

    #[tokio::test]
    async fn a_client_whose_rights_may_have_changed_looks_itself() {
        let folder = tempfile::tempdir().unwrap();
        let shared = Arc::new(Shared::in_folder(folder.path()));
        let (first, second) = (wait(&shared, "BLPOP k 0"), wait(&shared, "BLPOP k 0"));
        call(&shared, "RPUSH k 1 2 3");
        shared.renew_sessions();
        shared.wake_waiting(&Publication::written(b"k", "0"));
        first.waiter.woken().await;
        assert_eq!(taken(&first).await, None);
        drop((first, second));
        let (first, second) = (wait(&shared, "BLPOP k 0"), wait(&shared, "BLPOP k 0"));
        shared.wake_waiting(&Publication::written(b"k", "0"));
        assert_eq!([taken(&first).await, taken(&second).await], [popped("1"), popped("2")]);
        assert_eq!(call(&shared, "LLEN k"), Reply::Integer(1));
    }
}
