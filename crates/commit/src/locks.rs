//! The lock table of one leader.
//!
//! Batches get their locks in the order of arrival. A command within the group takes no lock, but while it waits
//! for one it *reserves* its keys, so that it runs before the next batch gets them.

use crate::rules::{Rule, Rules};
use crate::scope::Scope;
use kvorum_sync::{Epoch, Moment, OpId};

/// How long a lock that is not prepared lasts without renewal.
pub const LEASE_MICROS: u64 = 1_500_000;
/// The highest serial that a log item may have. The upper half of each epoch is reserved for [`GrantId`]s.
pub const SERIAL_MAX: u64 = (1 << 39) - 1;
/// The maximum number of locks, granted or queued, and also that of reservations.
const ENTRIES_MAX: usize = 1_024;

/// Identifies a lock or a reservation. It is an op id of the leader's epoch that no log item ever gets, so a batch
/// can also use it to name the collections that it creates.
pub type GrantId = OpId;

/// The strongest kind of lock on the keys that a command has used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Contact {
    /// No key is locked.
    #[default]
    Free,
    /// A key is locked, and its stored value is current.
    Locked,
    /// A key has a prepared write, which may already have been acknowledged.
    Written,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum State {
    Queued,
    Granted,
    /// The lock is backed by a log item. Holds the keys whose new values are not stored yet.
    Logged(Scope),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Lock {
    id: GrantId,
    scope: Scope,
    state: State,
    renewed: Moment,
}

/// The locks and reservations of one group in one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Locks {
    rules: Rules,
    last_id: GrantId,
    locks: Vec<Lock>,
    reservations: Vec<(GrantId, Scope)>,
}

impl Locks {
    pub(crate) fn new(epoch: Epoch, rules: Rules) -> Locks {
        Locks { rules, last_id: OpId::new(epoch, SERIAL_MAX), locks: Vec::new(), reservations: Vec::new() }
    }

    /// Returns the epoch of the leader.
    pub fn epoch(&self) -> Epoch {
        self.last_id.epoch()
    }

    /// Returns the number of locks, granted or queued.
    pub fn len(&self) -> usize {
        self.locks.len()
    }

    /// Returns whether no lock is granted or queued.
    pub fn is_empty(&self) -> bool {
        self.locks.is_empty()
    }

    /// Queues a request for a lock, and grants it at once if possible. Returns `None` if the table is full.
    pub fn request(&mut self, scope: Scope, now: Moment) -> Option<GrantId> {
        if !self.has_room(self.locks.len()) {
            return None;
        }

        let id = self.next_id();
        self.locks.push(Lock { id, scope, state: State::Queued, renewed: now });
        self.grant_queued();
        Some(id)
    }

    /// Returns whether a lock is granted, and no item has been proposed under it.
    pub fn is_granted(&self, id: GrantId) -> bool {
        self.locks.iter().any(|lock| lock.id == id && lock.state == State::Granted)
    }

    /// Extends the lease of a lock. Returns `false` if the lock does not exist.
    pub fn renew(&mut self, id: GrantId, now: Moment) -> bool {
        let Some(lock) = self.locks.iter_mut().find(|lock| lock.id == id) else { return false };
        lock.renewed = now;
        true
    }

    /// Reserves keys for a waiting command until [`Locks::release`]. Returns `None` if the table is full.
    pub fn reserve(&mut self, scope: Scope) -> Option<GrantId> {
        if !self.has_room(self.reservations.len()) {
            return None;
        }

        let id = self.next_id();
        self.reservations.push((id, scope));
        Some(id)
    }

    /// Removes a reservation, or a lock under which no item has been proposed.
    pub fn release(&mut self, id: GrantId) {
        self.reservations.retain(|(other, _)| *other != id);
        self.locks.retain(|lock| lock.id != id || matches!(lock.state, State::Logged(_)));
        self.grant_queued();
    }

    /// Returns the ids of all locks, granted or not.
    pub fn ids(&self) -> impl Iterator<Item = GrantId> {
        self.locks.iter().map(|lock| lock.id)
    }

    /// Returns the strongest kind of lock on the key with the hash `key`, or on any key for `None`. Queued locks do not
    /// count.
    pub fn contact(&self, key: Option<u64>) -> Contact {
        let covers = |scope: &Scope| key.map_or(!scope.is_empty(), |key| scope.contains(key));
        let contact = |lock: &Lock| match &lock.state {
            State::Queued => Contact::Free,
            State::Logged(written) if covers(written) => Contact::Written,
            State::Granted | State::Logged(_) => Contact::Locked,
        };
        self.locks.iter().filter(|lock| covers(&lock.scope)).map(contact).max().unwrap_or_default()
    }

    /// Returns whether a command within the group must wait, given the strongest lock on its keys. A write waits for
    /// any lock, and a read for a prepared write. A read that found something expired (`saw_expiry`) waits for any lock
    /// too, because the batch may extend the key's life. All `rules` hold, except in tests that switch one off.
    pub fn must_wait(&self, contact: Contact, is_write: bool, saw_expiry: bool) -> bool {
        match contact {
            Contact::Free => false,
            _ if is_write => self.rules.holds(Rule::WritesWait),
            Contact::Written => self.rules.holds(Rule::ReadsWait),
            Contact::Locked => saw_expiry && self.rules.holds(Rule::ExpiryWaits),
        }
    }

    /// Returns the locks that cover a key of `scope`, without the queued ones.
    pub fn holders<'l>(&'l self, scope: &'l Scope) -> impl Iterator<Item = GrantId> + 'l {
        let held = self.locks.iter().filter(|lock| lock.state != State::Queued);
        held.filter(|lock| lock.scope.overlaps(scope)).map(|lock| lock.id)
    }

    /// Replaces a lock with one that a log item backs, and that covers only the keys which the batch has used.
    pub(crate) fn set_logged(&mut self, id: GrantId, scope: Scope, written: Scope, now: Moment) {
        self.locks.retain(|lock| lock.id != id);
        self.locks.push(Lock { id, scope, state: State::Logged(written), renewed: now });
        self.grant_queued();
    }

    pub(crate) fn remove(&mut self, id: GrantId) {
        self.locks.retain(|lock| lock.id != id);
        self.grant_queued();
    }

    /// Removes the locks whose lease has ended, and grants those that waited for them. A lock that a log item backs has
    /// no lease.
    pub fn expire(&mut self, now: Moment) {
        let is_kept =
            |lock: &Lock| matches!(lock.state, State::Logged(_)) && self.rules.holds(Rule::PreparedStays);
        self.locks.retain(|lock| is_kept(lock) || now.micros_since(lock.renewed) < LEASE_MICROS);
        self.grant_queued();
    }

    pub(crate) fn next_id(&mut self) -> GrantId {
        self.last_id = OpId::new(self.epoch(), self.last_id.serial() + 1);
        self.last_id
    }

    /// Returns whether a list with this many entries may grow, and the epoch still has ids for it.
    fn has_room(&self, entries: usize) -> bool {
        entries < ENTRIES_MAX && self.last_id.serial() < 2 * SERIAL_MAX
    }

    /// Grants each queued lock that overlaps no held lock, earlier request or reservation.
    fn grant_queued(&mut self) {
        for index in 0..self.locks.len() {
            let lock = &self.locks[index];
            let precedes = |other: &&Lock| other.state != State::Queued || other.id < lock.id;
            let earlier = self.locks.iter().filter(precedes).map(|other| &other.scope);
            let mut obstacles = earlier.chain(self.reservations.iter().map(|(_, scope)| scope));

            if lock.state == State::Queued && !obstacles.any(|scope| scope.overlaps(&lock.scope)) {
                self.locks[index].state = State::Granted;
            }
        }
    }
}
