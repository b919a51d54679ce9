//! Aborts a transaction at its first refused write, if its mode asks for that.
//!
//! In every mode, a failure of the store aborts it, and so does a change after a write that `max-size` has refused.
//! In Redis neither can strike in the middle of a
//! transaction, so programs rely on a sequence such as `COPY` and `DEL` not to lose the value.

use crate::base::limits::effects_bytes;
use crate::base::request::{Request, TransactionMode, is_composite};
use crate::namespaces::Table;
use kvorum_catalog::NamespaceId;
use kvorum_model::{Cause, Effects, ErrorReply, Flags, Reply};
use std::collections::BTreeMap;

/// Follows the commands of one evaluation of a transaction.
pub(super) struct AbortRule<'n> {
    is_on: bool,
    /// The error of a write that `max-size` has refused.
    refusal: Option<ErrorReply>,
    has_changed_since_refusal: bool,
    namespaces: &'n Table,
    /// The bytes that the writes so far were charged under `max-size`. They are given back on drop, or else a
    /// transaction that wrote nothing would make the next writes fail.
    charged: BTreeMap<NamespaceId, u64>,
}

impl<'n> AbortRule<'n> {
    pub(super) fn new(
        mode: TransactionMode,
        requests: &[Request<'_>],
        namespaces: &'n Table,
    ) -> AbortRule<'n> {
        let is_on = mode == TransactionMode::AllOrNothing || is_composite(requests);
        AbortRule {
            is_on,
            refusal: None,
            has_changed_since_refusal: false,
            namespaces,
            charged: BTreeMap::new(),
        }
    }

    /// Takes the reply of a command. Fails with its error if the transaction must write nothing.
    pub(super) fn check(&mut self, request: &Request<'_>, reply: &Reply) -> Result<(), ErrorReply> {
        let aborts = |error: &&ErrorReply| error.is_store_failure() || self.is_on && request.spec.is_write();
        if self.refusal.is_none() {
            self.refusal = reply.error().filter(|error| error.cause() == Cause::NamespaceFull).cloned();
        }
        let earlier = self.refusal.as_ref().filter(|_| self.has_changed_since_refusal);
        reply.error().filter(aborts).or(earlier).cloned().map_or(Ok(()), Err)
    }

    /// Takes the effects of a command, which has none if it has failed.
    pub(super) fn note(&mut self, request: &Request<'_>, effects: &Effects<'_>) {
        self.has_changed_since_refusal |= self.refusal.is_some() && !effects.is_empty();
        let is_limited =
            || self.namespaces.get(request.namespace.id()).is_some_and(|namespace| !namespace.is_unlimited());
        if request.spec.flags.has(Flags::DENYOOM) && !effects.is_empty() && is_limited() {
            *self.charged.entry(request.namespace).or_default() += effects_bytes(effects);
        }
    }

    /// Reports that the transaction's writes are kept.
    pub(super) fn commit(mut self) {
        self.charged.clear();
    }
}

impl Drop for AbortRule<'_> {
    fn drop(&mut self) {
        for (namespace, bytes) in &self.charged {
            let limited = self.namespaces.get(namespace.id()).filter(|namespace| !namespace.is_unlimited());
            limited.into_iter().for_each(|namespace| namespace.release_space(*bytes));
        }
    }
}
