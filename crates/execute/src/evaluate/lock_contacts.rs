//! Finds out whether a command within one group must wait for a transaction across groups.

use crate::base::commit_records::{lock_of, user_lock};
use crate::base::request::Request;
use kvorum_commit::{Contact, Locks, Scope};
use kvorum_model::Run;
use std::cell::RefCell;

/// The locked keys that a command or transaction has used.
pub(crate) struct LockContacts<'l> {
    locks: &'l Locks,
    seen: RefCell<Seen>,
}

#[derive(Default)]
struct Seen {
    keys: Scope,
    strongest: Contact,
    is_write: bool,
    saw_expiry: bool,
}

impl<'l> LockContacts<'l> {
    pub(super) fn new(locks: &'l Locks) -> LockContacts<'l> {
        LockContacts { locks, seen: RefCell::default() }
    }

    /// Checks the declared keys of a request against the locks of transactions across groups, and records those that are
    /// locked. A keyspace command uses all keys (`None`). Unless the request continues a transaction, the earlier keys are
    /// forgotten.
    pub(super) fn begin(&self, request: &Request<'_>, is_in_transaction: bool) {
        if !is_in_transaction {
            self.seen.take();
        }
        self.seen.borrow_mut().is_write |= request.spec.is_write();

        match request.spec.run {
            Run::Keyspace(_) => self.use_key(None),
            _ => {
                for key in request.spec.keys_of(request.args) {
                    self.use_key(Some(key));
                }
            }
        }
    }

    /// Adds a user key, or all keys for `None`.
    pub(super) fn use_key(&self, key: Option<&[u8]>) {
        self.add(key.map(user_lock));
    }

    /// Adds the tree key of an idempotency record.
    pub(super) fn use_record(&self, tree_key: &[u8]) {
        self.add(Some(lock_of(tree_key)));
    }

    /// Makes a transaction wait like one that writes, whatever its commands are.
    pub(super) fn note_write(&self) {
        self.seen.borrow_mut().is_write = true;
    }

    pub(super) fn note_expiry(&self) {
        self.seen.borrow_mut().saw_expiry = true;
    }

    /// Returns the keys to wait for, if the evaluation must be discarded.
    pub(super) fn awaited(&self) -> Option<Scope> {
        let seen = self.seen.borrow();
        self.locks.must_wait(seen.strongest, seen.is_write, seen.saw_expiry).then(|| seen.keys.clone())
    }

    /// Records the use of the key with the hash `lock`, or of all keys for `None`. If a transaction across groups has
    /// locked it, it is among the keys that the command may have to wait for. The strongest lock decides whether it must.
    fn add(&self, lock: Option<u64>) {
        let contact = self.locks.contact(lock);
        let mut seen = self.seen.borrow_mut();
        seen.strongest = seen.strongest.max(contact);
        if contact == Contact::Free {
            return;
        }

        match lock {
            Some(lock) => seen.keys.insert(lock),
            None => seen.keys = Scope::All,
        }
    }
}
