//! Immediate delivery of elements to blocked clients.
//!
//! The connection that writes a key executes the commands of the clients blocked on it, in arrival order,
//! before its own next command. Each client therefore gets the element that it would have got by asking at
//! that moment, and its thread wakes only to send the reply.
//!
//! A blocked client parks its session here, so that a writer can run its command. If the writer cannot,
//! because a disk read is needed or the client's permissions have changed, the client is woken and retries by
//! itself.

use crate::base::time;
use crate::blocking::put_back::put_back;
use bytes::Bytes;
use kvorum_model::{Args, CommandSpec, Publication, Reply};
use kvorum_node::{Commit, NamespaceId, Node, Progress, Request, Session};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

/// A blocked command, with an owned copy of its arguments.
pub(crate) struct BlockedCommand {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) namespace: NamespaceId,
    pub(crate) words: Vec<Bytes>,
}

impl BlockedCommand {
    /// Returns the same command for the namespace that has replaced its own, if there is one.
    pub(crate) fn in_replacement(&self, node: &Node) -> Option<BlockedCommand> {
        let namespace = node.current(self.namespace);
        (namespace != self.namespace).then(|| BlockedCommand {
            spec: self.spec,
            namespace,
            words: self.words.clone(),
        })
    }
}

/// The server operations that blocked clients need.
pub(crate) trait Host: Send + Sync {
    fn node(&self) -> &Node;
    /// Publishes a message on behalf of no client, so that nothing waits for its delivery.
    fn publish(&self, message: Publication);
    /// Executes the blocked commands of the clients that wait for `key`, which has just been written.
    fn serve(&self, key: &Bytes);
}

/// The session and command that a blocked client has parked for other connections to execute.
pub(crate) struct ParkedSession {
    pub(crate) command: Arc<BlockedCommand>,
    pub(crate) session: Session,
    pub(crate) host: Arc<dyn Host>,
    /// The change counter of the settings and ACL users
    /// ([`Shared::generation`](crate::shared::Shared::generation)) at the time when the blocked client's
    /// permissions were checked.
    pub(crate) generation: u64,
}

impl ParkedSession {
    /// Makes one attempt at a command in the parked session, without waiting for the disk or for other nodes. There is
    /// no reply if it would have to wait.
    pub(crate) fn execute(
        &mut self,
        spec: &'static CommandSpec,
        words: &[Bytes],
    ) -> (Option<Reply>, Progress) {
        let words: Vec<&[u8]> = words.iter().map(Bytes::as_ref).collect();
        let request = Request { namespace: self.command.namespace, spec, args: Args::new(&words) };
        let mut replies = Vec::with_capacity(1);
        let progress = self.host.node().execute(&mut self.session, &[request], &mut replies);
        (replies.pop(), progress)
    }
}

/// The reply to a blocked command that another connection executed.
pub(crate) struct DeliveredReply {
    pub(crate) reply: Reply,
    pub(crate) commit: Option<Commit>,
    pub(crate) begun: Instant,
}

/// The session and the reply of a blocked command that another connection has executed.
struct ExecutedCommand {
    parked: ParkedSession,
    delivered: DeliveredReply,
}

/// A blocked client, as seen by the connections that write its keys.
pub(crate) struct Waiter {
    pub(crate) keys: Vec<Bytes>,
    woken: Notify,
    state: Mutex<WaiterState>,
}

/// Who may execute the client's command.
#[derive(Default)]
enum WaiterState {
    /// Only the blocked client itself may execute its command.
    #[default]
    Own,
    /// The next connection that writes one of the client's keys may execute the blocked command.
    /// `is_signalled` is set if the client has been woken and is about to retry by itself.
    ParkedSession { parked: Box<ParkedSession>, is_signalled: bool },
    /// Another connection is executing the blocked command on the client's behalf. `is_signalled` is set if
    /// one of its keys was written in the meantime, and `is_wanted` if the client is waiting to get its
    /// session back.
    Claimed { is_signalled: bool, is_wanted: bool },
    /// Another connection has executed the command.
    Done(Box<ExecutedCommand>),
    /// The client is no longer blocked.
    Over,
}

impl Waiter {
    pub(crate) fn new(keys: Vec<Bytes>) -> Waiter {
        Waiter { keys, woken: Notify::new(), state: Mutex::default() }
    }

    /// Signals that the command must be retried, because a key was written or the client has reached the head
    /// of a queue. Wakes the client, unless another connection is executing its command: that one sees the flag instead.
    pub(crate) fn signal(&self) {
        match &mut *self.state.lock() {
            WaiterState::Claimed { is_signalled, .. } => *is_signalled = true,
            WaiterState::ParkedSession { is_signalled, .. } => {
                *is_signalled = true;
                self.woken.notify_one();
            }
            _ => self.woken.notify_one(),
        }
    }

    /// Resolves when the client should check its state again.
    pub(crate) async fn woken(&self) {
        self.woken.notified().await;
    }

    /// Lets other connections execute the blocked command, until [`unpark`](Waiter::unpark) is called.
    pub(crate) fn park(&self, parked: ParkedSession) {
        *self.state.lock() = WaiterState::ParkedSession { parked: Box::new(parked), is_signalled: false };
    }

    /// Reclaims the parked session, with the reply if another connection has executed the command. Returns
    /// `None` if no session was parked. If another connection is executing the command right now, waits until it has
    /// finished.
    pub(crate) async fn unpark(&self) -> Option<(Session, Option<DeliveredReply>)> {
        loop {
            {
                let mut state = self.state.lock();
                if let WaiterState::Claimed { is_wanted, .. } = &mut *state {
                    // This makes the other connection wake the client even if the command yields nothing.
                    *is_wanted = true;
                } else {
                    return match std::mem::take(&mut *state) {
                        WaiterState::ParkedSession { parked, .. } => Some((parked.session, None)),
                        WaiterState::Done(done) => Some((done.parked.session, Some(done.delivered))),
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
        let previous = std::mem::replace(&mut *self.state.lock(), WaiterState::Over);
        if let WaiterState::Done(done) = previous {
            put_back(done.parked, done.delivered.reply);
        }
    }

    /// Returns whether one of the blocked client's keys was written since the connection that is executing
    /// its command last tried it.
    pub(crate) fn is_signalled(&self) -> bool {
        matches!(*self.state.lock(), WaiterState::Claimed { is_signalled: true, .. })
    }

    /// Claims the right to execute a blocked client's command on its behalf. This needs a parked session whose
    /// permissions were checked at `generation`, the current change counter of the settings and users. Otherwise it
    /// wakes the client to retry by itself, and returns `None`.
    pub(crate) fn claim(self: &Arc<Self>, generation: Option<u64>) -> Option<Claim> {
        let mut state = self.state.lock();
        match std::mem::take(&mut *state) {
            WaiterState::ParkedSession { parked, is_signalled } if Some(parked.generation) == generation => {
                *state = WaiterState::Claimed { is_signalled, is_wanted: false };
                Some(Claim { waiter: Arc::clone(self), parked: Some(parked) })
            }
            other => {
                *state = other;
                drop(state);
                self.signal();
                None
            }
        }
    }
}

/// The right to execute a blocked client's command, held by a connection that wrote one of its keys.
pub(crate) struct Claim {
    waiter: Arc<Waiter>,
    parked: Option<Box<ParkedSession>>,
}

/// The outcome of executing a blocked client's command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimOutcome {
    /// The client received elements.
    Yes,
    /// The client received nothing, because its keys are empty.
    Empty,
    /// The client received nothing for another reason. It retries by itself, unless it has left.
    No,
    /// The client received nothing, but one of its keys was written in the meantime.
    Again,
}

impl Claim {
    /// Executes the client's command. If it yields elements, `served` is called before the client is notified. The
    /// outcome is `Again` if it found nothing but a key was written meanwhile. After an error, or if a disk read is
    /// needed, dropping the claim wakes the client to retry by itself.
    pub(crate) fn execute(mut self, served: impl FnOnce()) -> ClaimOutcome {
        let Some(mut parked) = self.parked.take() else { return ClaimOutcome::No };
        let command = Arc::clone(&parked.command);
        let begun = time::now();

        let (reply, progress) = parked.execute(command.spec, &command.words);
        match reply {
            Some(Reply::Nil | Reply::NilArray) => self.park_again(parked),
            Some(reply) if !reply.is_error() => {
                served();
                self.deliver_reply(parked, DeliveredReply { reply, commit: progress.commit, begun })
            }
            // The command failed or needs a disk read, so the blocked client must retry it by itself.
            _ => {
                self.parked = Some(parked);
                ClaimOutcome::No
            }
        }
    }

    /// Parks the session again, so that the client stays blocked. Wakes the client if it is waiting to get its session
    /// back. Returns `Again` if one of its keys was written during the attempt.
    fn park_again(self, parked: Box<ParkedSession>) -> ClaimOutcome {
        let mut state = self.waiter.state.lock();
        let WaiterState::Claimed { is_signalled, is_wanted } = *state else { return ClaimOutcome::No };

        *state = WaiterState::ParkedSession { parked, is_signalled: false };
        if is_wanted {
            self.waiter.woken.notify_one();
        }
        if is_signalled { ClaimOutcome::Again } else { ClaimOutcome::Empty }
    }

    /// Leaves the reply for the client and wakes it, or puts the elements back if it is no longer blocked.
    fn deliver_reply(self, parked: Box<ParkedSession>, delivered: DeliveredReply) -> ClaimOutcome {
        let mut state = self.waiter.state.lock();
        if matches!(*state, WaiterState::Over) {
            drop(state);
            put_back(*parked, delivered.reply);
            return ClaimOutcome::No;
        }

        *state = WaiterState::Done(Box::new(ExecutedCommand { parked: *parked, delivered }));
        self.waiter.woken.notify_one();
        ClaimOutcome::Yes
    }
}

impl Drop for Claim {
    /// Returns the blocked client's session and wakes the client to retry by itself, if the connection that
    /// claimed its command still holds that session.
    fn drop(&mut self) {
        let Some(parked) = self.parked.take() else { return };
        let mut state = self.waiter.state.lock();
        if matches!(*state, WaiterState::Claimed { .. }) {
            *state = WaiterState::ParkedSession { parked, is_signalled: true };
            self.waiter.woken.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::endpoint::Endpoint;
    use crate::blocking::wait_queues::{QueueMembership, WaitKind};
    use crate::shared::Shared;
    use kvorum_model::ValueType;

    fn call(shared: &Shared, line: &str) -> Reply {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let request = Request::resolve(NamespaceId::ZERO, &words).unwrap();
        let (mut session, mut replies) = (Session::new(), Vec::new());
        while replies.is_empty() {
            if let Some(prefetch) = shared.node.execute(&mut session, &[request], &mut replies).blocked {
                session.resume(prefetch.run());
            }
        }
        replies.remove(0)
    }

    fn wait(shared: &Arc<Shared>, line: &str) -> QueueMembership {
        let address = (std::net::Ipv4Addr::LOCALHOST, 1).into();
        let client = shared.clients.open(shared.memory.account(address), 0, address, Endpoint::Resp);
        let kind = WaitKind {
            namespace: NamespaceId::ZERO,
            value_type: ValueType::List,
            group: None,
            claim_idle: None,
        };
        let place = shared.wait_queues.join(&client, kind, vec![Bytes::from("k")]).unwrap();
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let spec = kvorum_model::lookup(&words[0]).unwrap();
        place.waiter.park(ParkedSession {
            command: Arc::new(BlockedCommand { spec, namespace: NamespaceId::ZERO, words }),
            session: Session::new(),
            host: Arc::clone(shared) as _,
            generation: shared.generation(),
        });
        place
    }

    async fn taken(place: &QueueMembership) -> Option<Reply> {
        place.waiter.unpark().await.unwrap().1.map(|delivered| delivered.reply)
    }

    fn popped(element: &'static str) -> Option<Reply> {
        Some(Reply::Array(vec![Reply::text("k"), Reply::text(element)]))
    }

    #[tokio::test]
    async fn an_element_popped_for_a_disconnected_client_goes_to_the_next_one() {
        let folder = tempfile::tempdir().unwrap();
        let shared = Arc::new(Shared::in_directory(folder.path()));
        let (first, second) = (wait(&shared, "BRPOP k 0"), wait(&shared, "BLPOP k 0"));
        call(&shared, "RPUSH k 1");
        shared.wake_waiting(&Publication::written(b"k", "0"));
        assert_eq!(call(&shared, "LLEN k"), Reply::Integer(0), "the first client has it");
        drop(first);
        assert_eq!(taken(&second).await, popped("1"));
    }

    /// Regression test: the queue counted as advancing, which delays timeouts, until the next client's periodic retry.
    #[tokio::test]
    async fn a_queue_stops_advancing_when_the_pushing_connection_has_emptied_its_key() {
        let folder = tempfile::tempdir().unwrap();
        let shared = Arc::new(Shared::in_directory(folder.path()));
        let first = wait(&shared, "BLPOP k 0");
        let second = wait(&shared, "BLPOP k 0");
        first.note_served();

        call(&shared, "RPUSH k 1");
        shared.wake_waiting(&Publication::written(b"k", "0"));
        assert_eq!(taken(&first).await, popped("1"));
        assert!(!second.is_advancing_since(Instant::now()));
    }

    /// Regression test: each new reader of a stream with old entries delayed the timeouts of those before it.
    #[tokio::test(start_paused = true)]
    async fn a_client_may_time_out_once_its_key_has_been_found_empty() {
        let folder = tempfile::tempdir().unwrap();
        let shared = Arc::new(Shared::in_directory(folder.path()));
        let mut first = wait(&shared, "BLPOP k 0");
        let second = wait(&shared, "BLPOP k 0");
        first.note_served();

        let due_at = Instant::now();
        tokio::time::advance(std::time::Duration::from_millis(1)).await;
        first.note_served();
        assert!(second.is_advancing_since(due_at));

        first.block(&[true], std::iter::empty());
        first.note_served();
        assert!(!second.is_advancing_since(due_at));
    }

    #[tokio::test]
    async fn a_client_whose_permissions_may_have_changed_retries_by_itself() {
        let folder = tempfile::tempdir().unwrap();
        let shared = Arc::new(Shared::in_directory(folder.path()));
        let (first, second) = (wait(&shared, "BLPOP k 0"), wait(&shared, "BLPOP k 0"));
        call(&shared, "RPUSH k 1 2 3");
        shared.invalidate_sessions();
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
