//! The rules for commands that take effect together: a transaction, a block, an HTTP batch or a script.
//!
//! As in Redis, a command that fails by its own fault does not affect the others. But Redis never refuses a command in
//! the middle of a unit, so programs rely on a sequence such as `COPY` and `DEL` not to lose the value. A unit in which
//! the server has refused a command therefore changes nothing.

use super::admission::Admission;
use crate::base::request::{Request, TransactionMode, is_composite};
use crate::local_store::LocalStore;
use crate::namespaces::PendingCharge;
use kvorum_catalog::NamespaceId;
use kvorum_model::{Cause, CommandSpec, Effects, ErrorReply, Flags, Publication, Reply, Run, SessionCommand};
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Transaction,
    /// A transaction that is also aborted if a write fails by its own fault.
    AllOrNothing,
    Script,
}

/// Follows one evaluation of a unit. If a method returns an error, the caller must discard all writes of the unit, and
/// reply with that error.
pub(super) struct AtomicUnit<'n> {
    local: &'n LocalStore,
    kind: Kind,
    admission: Admission,
    /// Whether the unit has written or published anything, or has been kept from it.
    has_changes: bool,
    /// The first refusal that has not aborted the unit at once. It does so at the end, if there are changes.
    refusal: Option<ErrorReply>,
    /// The last refusal that a script [may catch](may_catch). It aborts only a script that fails with it.
    catchable: Option<ErrorReply>,
    reply_bytes: u64,
    message_bytes: u64,
    /// The bytes that the unit's writes have been charged against the `max-size` of each namespace.
    charged: BTreeMap<NamespaceId, PendingCharge<'n>>,
}

impl<'n> AtomicUnit<'n> {
    fn new(local: &'n LocalStore, kind: Kind, admission: Admission) -> AtomicUnit<'n> {
        AtomicUnit {
            local,
            kind,
            admission,
            has_changes: false,
            refusal: None,
            catchable: None,
            reply_bytes: 0,
            message_bytes: 0,
            charged: BTreeMap::new(),
        }
    }

    pub(super) fn transaction(
        local: &'n LocalStore,
        mode: TransactionMode,
        requests: &[Request<'_>],
    ) -> AtomicUnit<'n> {
        let is_all_or_nothing = mode == TransactionMode::AllOrNothing || is_composite(requests);
        let kind = if is_all_or_nothing { Kind::AllOrNothing } else { Kind::Transaction };
        AtomicUnit::new(local, kind, Admission::Individual)
    }

    pub(super) fn script(local: &'n LocalStore) -> AtomicUnit<'n> {
        AtomicUnit::new(local, Kind::Script, Admission::ScriptPending)
    }

    /// Returns how `max-size` applies to the unit's next command.
    pub(super) fn admission(&self) -> Admission {
        self.admission
    }

    /// Exempts the rest of a script from `max-size`.
    pub(super) fn admit_script(&mut self) {
        self.admission = Admission::ScriptAdmitted;
        self.catchable.take_if(|refusal| refusal.cause() == Cause::NamespaceFull);
    }

    /// Records that a command of the transaction or script has these effects: what it was charged under `max-size` is
    /// released if the writes are not kept, and a script's first write exempts the rest of the script from that limit.
    pub(super) fn add_effects(&mut self, namespace: NamespaceId, spec: &CommandSpec, effects: &Effects<'_>) {
        self.has_changes |= !effects.is_empty();

        match self.admission {
            // The namespace has been charged already. This only remembers the amount.
            Admission::Individual if effects.growth_bytes() > 0 => {
                if let Some(limited) = self.local.namespaces.limited(namespace) {
                    let charge = self.charged.entry(namespace).or_insert_with(|| PendingCharge::new(limited));
                    charge.add(effects.growth_bytes());
                }
            }
            // A command that needs space was checked only if it has effects.
            Admission::ScriptPending if spec.is_write() && !(spec.needs_space() && effects.is_empty()) => {
                self.admit_script();
            }
            Admission::Individual | Admission::ScriptPending | Admission::ScriptAdmitted => {}
        }
    }

    /// Accounts for the reply to a command of the transaction or script. Fails if the reply is an error that aborts the
    /// whole unit, or if a transaction's replies exceed their size limit.
    pub(super) fn add_reply(&mut self, spec: &CommandSpec, reply: &Reply) -> Result<(), ErrorReply> {
        if let Some(error) = reply.error() {
            self.add_error(spec, error)?;
        } else if spec.flags.has(Flags::FLUSHES) {
            // A flush reports no effects.
            self.has_changes = true;
        }

        // The replies to a script's commands count towards its Lua memory instead.
        if self.kind != Kind::Script {
            self.reply_bytes += reply.value_bytes();
        }

        let limit = self.local.limits.reply_bytes_max;
        if self.reply_bytes > limit { Err(ErrorReply::long_reply(limit)) } else { Ok(()) }
    }

    /// Fails if the error of a command aborts its whole transaction or script at once. Any other refusal by the server is
    /// recorded, because it may still abort the unit at its end. A refusal is an error for which the server is to
    /// blame, such as a full disk, and not the command.
    fn add_error(&mut self, spec: &CommandSpec, error: &ErrorReply) -> Result<(), ErrorReply> {
        let aborts = match self.kind {
            Kind::Transaction => spec.is_write() && error.is_from_server(),
            Kind::AllOrNothing => spec.is_write(),
            Kind::Script => false,
        };
        if aborts || error.is_store_failure() {
            return Err(error.clone());
        }

        if !error.is_from_server() {
            return Ok(());
        }

        if self.kind == Kind::Script && may_catch(spec, error) {
            self.catchable = Some(error.clone());
        } else {
            self.add_refusal(error.clone());
            // A refused write counts as a change, so that it aborts the unit at its end, because a transaction around
            // the script may rely on it. At a standby (`Cause::Role`), that transaction cannot write either.
            self.has_changes |= spec.is_write() && error.cause() != Cause::Role;
        }
        Ok(())
    }

    /// Takes a refusal after which the unit has gone on.
    pub(super) fn add_refusal(&mut self, refusal: ErrorReply) {
        self.refusal.get_or_insert(refusal);
    }

    /// Accounts for a message that a script publishes, or an event of one of its commands. Fails if the messages together
    /// exceed the size limit of a batch.
    pub(super) fn add_message(&mut self, message: &Publication) -> Result<(), ErrorReply> {
        self.has_changes = true;
        self.message_bytes += message.bytes();

        let limit = self.local.limits.batch_bytes_max;
        if self.message_bytes > limit {
            return Err(over_batch_limit("script aborted without changes: it publishes more than", limit));
        }
        Ok(())
    }

    /// Fails if `bytes`, the total size of the unit's writes so far, exceeds the size limit of a batch.
    pub(super) fn check_written(&self, bytes: u64) -> Result<(), ErrorReply> {
        let limit = self.local.limits.batch_bytes_max;
        if bytes <= limit {
            return Ok(());
        }

        let complaint = match self.kind {
            Kind::Transaction | Kind::AllOrNothing => "the transaction is over the limit of",
            Kind::Script => "script aborted without changes: it writes more than",
        };
        Err(over_batch_limit(complaint, limit))
    }

    /// Returns the total size of a transaction's replies so far.
    pub(super) fn reply_bytes(&self) -> u64 {
        self.reply_bytes
    }

    /// Checks, after the last command, that the unit may keep its writes.
    pub(super) fn finish(&self) -> Result<(), ErrorReply> {
        match &self.refusal {
            Some(refusal) if self.has_changes => Err(refusal.clone()),
            _ => Ok(()),
        }
    }

    /// Like [`AtomicUnit::finish`], for a script that has ended with `reply`. If the script has failed because the server
    /// refused one of its commands, it returns that refusal with the script's wording.
    pub(super) fn finish_script(&self, reply: &Reply) -> Result<(), ErrorReply> {
        let Reply::Error(error) = reply else { return self.finish() };
        if error.is_from_server() {
            // The script has exceeded its Lua memory.
            return Err(error.clone());
        }

        // In Lua, a refusal has lost its type, and may have got the script's position.
        let is_cause = |refusal: &&ErrorReply| {
            refusal.first_word() == error.first_word() && error.text().contains(refusal.message())
        };
        let mut refusals = self.refusal.iter().chain(&self.catchable);
        match refusals.find(is_cause) {
            Some(refusal) => Err(refusal.reworded(error.text().to_owned())),
            None => self.finish(),
        }
    }

    /// Ends a unit whose writes are kept, so that their size stays charged to the namespace's `max-size`. Dropping the
    /// unit would give it back. This writes nothing: the caller stores the writes.
    pub(super) fn keep_space_charges(self) {
        for charge in self.charged.into_values() {
            charge.keep();
        }
    }
}

/// Returns whether scripts expect this refusal, because Redis has it too: that of their first write at the memory limit,
/// or of a question about the server, such as `CLUSTER INFO`.
fn may_catch(spec: &CommandSpec, error: &ErrorReply) -> bool {
    match spec.run {
        Run::Session(SessionCommand::Select) => false,
        Run::Session(_) | Run::Container => !spec.is_write() && !spec.is_publish(),
        Run::Data(_) | Run::Keyspace(_) | Run::Answer(_) => error.cause() == Cause::NamespaceFull,
    }
}

fn over_batch_limit(complaint: &str, limit: u64) -> ErrorReply {
    ErrorReply::new(format!("ERR {complaint} {limit} bytes (an eighth of memory)"))
        .because_of(Cause::TooLarge)
}
