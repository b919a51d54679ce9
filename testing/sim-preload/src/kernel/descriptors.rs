//! The simulated file descriptors, the objects that they refer to, and `epoll`.

use super::sockets::{Connection, Listener};
use super::wait::{ObjectId, Wait};
use super::{Kernel, error};
use kvorum_sim_machines::protocol::ConnectionId;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

/// Descriptors from this number on are simulated. Real ones never get that high.
pub(crate) const FIRST: RawFd = 1 << 24;

pub(crate) struct Object {
    pub(crate) kind: Kind,
    pub(crate) is_nonblocking: bool,
    pub(crate) receive_timeout: Option<Duration>,
    pub(crate) send_timeout: Option<Duration>,
}

pub(crate) enum Kind {
    /// A TCP socket that neither listens nor is connected, with the port that it is bound to.
    Socket(u16),
    Listener(Listener),
    Connection(Connection),
    /// An `eventfd`.
    Counter(u64),
    /// An `epoll` instance, whose state is in [`Descriptors::pollers`].
    Poller,
}

#[derive(Default)]
struct Poller {
    interests: BTreeMap<(ObjectId, RawFd), libc::epoll_event>,
    /// The registrations whose objects have changed since they were last reported.
    changed: BTreeSet<(ObjectId, RawFd)>,
}

#[derive(Default)]
pub(crate) struct Descriptors {
    open: BTreeMap<RawFd, ObjectId>,
    pub(super) objects: BTreeMap<ObjectId, Object>,
    pollers: BTreeMap<ObjectId, Poller>,
    pub(super) connections: BTreeMap<ConnectionId, ObjectId>,
    last_id: ObjectId,
    last_descriptor: RawFd,
}

impl Descriptors {
    /// Adds an object that has no descriptor yet.
    pub(crate) fn add(&mut self, kind: Kind, is_nonblocking: bool) -> ObjectId {
        self.last_id += 1;
        if matches!(kind, Kind::Poller) {
            self.pollers.insert(self.last_id, Poller::default());
        }
        self.objects
            .insert(self.last_id, Object { kind, is_nonblocking, receive_timeout: None, send_timeout: None });
        self.last_id
    }

    /// Returns a new descriptor for an object.
    pub(crate) fn open(&mut self, id: ObjectId) -> RawFd {
        self.last_descriptor += 1;
        self.open.insert(FIRST + self.last_descriptor, id);
        FIRST + self.last_descriptor
    }

    pub(crate) fn create(&mut self, kind: Kind, is_nonblocking: bool) -> RawFd {
        let id = self.add(kind, is_nonblocking);
        self.open(id)
    }

    pub(crate) fn id(&self, descriptor: RawFd) -> io::Result<ObjectId> {
        self.open.get(&descriptor).map_or_else(|| error(libc::EBADF), |&id| Ok(id))
    }

    pub(crate) fn object(&mut self, descriptor: RawFd) -> io::Result<&mut Object> {
        let id = self.id(descriptor)?;
        self.objects.get_mut(&id).map_or_else(|| error(libc::EBADF), Ok)
    }

    /// Returns the events that are true of an object now. `poll` and `epoll` use the same bits.
    pub(crate) fn events(&self, id: ObjectId) -> i32 {
        match self.objects.get(&id).map(|object| &object.kind) {
            Some(Kind::Connection(connection)) => connection.stream.events(),
            Some(Kind::Listener(listener)) if !listener.backlog.is_empty() => libc::EPOLLIN,
            Some(Kind::Counter(count)) => libc::EPOLLOUT | if *count > 0 { libc::EPOLLIN } else { 0 },
            _ => 0,
        }
    }

    /// Takes up to `count` events of a poller.
    pub(crate) fn take_events(&mut self, poller: RawFd, count: usize) -> io::Result<Vec<libc::epoll_event>> {
        let id = self.id(poller)?;
        let mut found = Vec::new();
        while found.len() < count
            && let Some(poller) = self.pollers.get_mut(&id)
            && let Some(key) = poller.changed.pop_first()
        {
            let Some(interest) = poller.interests.get(&key).copied() else { continue };
            let events =
                self.events(key.0) as u32 & (interest.events | (libc::EPOLLERR | libc::EPOLLHUP) as u32);
            if events != 0 {
                found.push(libc::epoll_event { events, u64: interest.u64 });
            }
        }
        if found.is_empty() { error(libc::EAGAIN) } else { Ok(found) }
    }
}

impl Kernel {
    /// Adds, changes or removes a registration. Only edge-triggered ones are supported, which is what mio uses.
    pub(crate) fn register(
        &mut self,
        poller: RawFd,
        watched: RawFd,
        interest: Option<libc::epoll_event>,
    ) -> io::Result<()> {
        let id = self.descriptors.id(poller)?;
        let key = (self.descriptors.id(watched)?, watched);
        let Some(poller) = self.descriptors.pollers.get_mut(&id) else { return error(libc::EINVAL) };
        match interest {
            None => drop(poller.interests.remove(&key)),
            Some(interest) if interest.events & libc::EPOLLET as u32 == 0 => return error(libc::ENOSYS),
            Some(interest) => {
                poller.interests.insert(key, interest);
                poller.changed.insert(key);
                self.threads.wake_all(Wait::Object(id));
            }
        }
        Ok(())
    }

    /// Wakes the threads that wait for an object, directly or through a poller.
    pub(super) fn changed(&mut self, id: ObjectId) {
        self.threads.wake_all(Wait::Object(id));
        self.threads.wake_all(Wait::AnyObject);
        for (&poller_id, poller) in &mut self.descriptors.pollers {
            for (&key, _) in poller.interests.range((id, 0)..(id + 1, 0)) {
                poller.changed.insert(key);
                self.threads.wake_all(Wait::Object(poller_id));
            }
        }
    }

    pub(crate) fn close(&mut self, descriptor: RawFd) -> io::Result<()> {
        let id = self.descriptors.id(descriptor)?;
        self.descriptors.open.remove(&descriptor);
        if !self.descriptors.open.values().any(|&other| other == id) {
            self.destroy(id);
        }
        Ok(())
    }

    pub(super) fn destroy(&mut self, id: ObjectId) {
        self.descriptors.pollers.remove(&id);
        for poller in self.descriptors.pollers.values_mut() {
            poller.interests.retain(|key, _| key.0 != id);
        }
        match self.descriptors.objects.remove(&id).map(|object| object.kind) {
            Some(Kind::Listener(listener)) => self.close_listener(listener),
            Some(Kind::Connection(connection)) => self.close_connection(connection),
            _ => {}
        }
    }

    pub(crate) fn read(&mut self, descriptor: RawFd, buffer: &mut [u8]) -> io::Result<usize> {
        let Kind::Counter(count) = &mut self.descriptors.object(descriptor)?.kind else {
            return self.with_stream(descriptor, |stream| stream.read(buffer));
        };
        match buffer.first_chunk_mut() {
            None => error(libc::EINVAL),
            Some(_) if *count == 0 => error(libc::EAGAIN),
            Some(bytes) => {
                *bytes = std::mem::take(count).to_ne_bytes();
                Ok(bytes.len())
            }
        }
    }

    pub(crate) fn write(&mut self, descriptor: RawFd, bytes: &[u8]) -> io::Result<usize> {
        let Kind::Counter(count) = &mut self.descriptors.object(descriptor)?.kind else {
            return self.with_stream(descriptor, |stream| stream.write(bytes));
        };
        let Some(&increment) = bytes.first_chunk() else { return error(libc::EINVAL) };
        *count = count.saturating_add(u64::from_ne_bytes(increment));
        self.changed(self.descriptors.id(descriptor)?);
        Ok(increment.len())
    }
}
