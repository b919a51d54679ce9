//! Keyspace commands in pipelines and transactions. The keys are read without latches on a thread that may
//! block. In a transaction the result is valid only if nothing has been written since.

use super::cache_miss::Needs;
use super::evaluation::{CommitSite, Evaluation};
use super::site::{Isolation, Read};
use crate::keyspace::Reading;
use crate::session::Request;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::{Effect, ErrorReply, Keyspace, Reply, Stop, check_flush, gone_since};
use std::collections::BTreeSet;

/// The maximum number of times that a keyspace command is rescanned because of concurrent writes.
pub(crate) const SCANS_MAX: usize = 8;

/// The error of a keyspace command that has used up its rescans.
pub(crate) const KEEPS_CHANGING: &str =
    "BUSY the keys change faster than they can be read inside MULTI: ask outside of it";

impl<'r, S: CommitSite<'r>> Evaluation<'_, 'r, S> {
    /// Returns the reply to a keyspace command, or records in the view what must be read first.
    pub(super) fn keyspace(&mut self, kind: Keyspace, request: &Request<'r>) -> Result<Reply, Stop> {
        let next = self.view.site.one_shard().map(|(_, next)| next);
        let is_apart = self.view.isolation == Isolation::Each;
        match kind {
            _ if next.is_some() && (is_apart || matches!(kind, Keyspace::Scan | Keyspace::FlushAll)) => {
                return Err(not_of_one_shard(request.spec.name));
            }
            Keyspace::FlushAll => {
                let databases: Vec<_> = self.view.tools.namespaces.databases().all().collect();
                return self.flush(request, &databases);
            }
            Keyspace::FlushDb => return self.flush(request, &[request.namespace]),
            _ => {}
        }
        let view = &self.view;
        let mut reading = Reading::parse(view.tools.cursors, kind, request, view.now_ms)?;
        reading.next = next;
        // Outside of a transaction the request is the first when it is executed again.
        let at = if is_apart { 0 } else { view.index };
        let read = |reading| Err(view.lacks(Needs::Keyspace(at, Box::new(reading))));
        let scanned =
            view.fetched.scanned.iter().find(|(of, _)| *of == view.index).map(|(_, scanned)| scanned);
        if is_apart {
            // The scan ran after all earlier commands were written, so the trees had all their changes.
            let Some(scanned) = scanned else { return read(reading) };
            view.site.rest_on(Read::AllKeys(&scanned.seen));
            return Ok(scanned.answer.clone().into_reply());
        }
        let mut answer = reading.empty();
        if !view.overlay.is_cleared(request.namespace) {
            reading.hidden = self.hidden(request.namespace, reading.is_page());
            let Some(scanned) = scanned else { return read(reading) };
            if scanned.hidden != reading.hidden || !view.site.is_current(request.namespace, &scanned.seen) {
                // A leader refuses the whole transaction instead.
                let is_enough = next.is_none() && view.fetched.scans >= SCANS_MAX;
                return if is_enough { Err(ErrorReply::new(KEEPS_CHANGING).into()) } else { read(reading) };
            }
            answer = scanned.answer.clone();
            view.site.rest_on(Read::AllKeys(&scanned.seen));
        }
        for change in view.overlay.changes().iter().filter(|change| change.namespace == request.namespace) {
            if let Effect::Put { key, tag, expires_at, .. } = &change.effect
                && gone_since(*expires_at, view.now_ms).is_none()
            {
                reading.add(&mut answer, key.as_slice(), *tag);
            }
        }
        Ok(answer.into_reply())
    }

    /// Empties namespaces, in constant time.
    fn flush(&mut self, request: &Request<'r>, namespaces: &[NamespaceId]) -> Result<Reply, Stop> {
        check_flush(request.args)?;
        for namespace in namespaces {
            if self.view.isolation == Isolation::Each {
                S::clear(self, *namespace)?;
            }
            self.view.overlay.clear(*namespace);
        }
        Ok(Reply::Ok)
    }

    /// The keys that a transaction has changed, or (for a page of a scan) deleted.
    fn hidden(&self, namespace: NamespaceId, deleted_only: bool) -> BTreeSet<Vec<u8>> {
        let changes = self.view.overlay.changes().iter().filter(|change| change.namespace == namespace);
        let changes =
            changes.filter(|change| !deleted_only || matches!(change.effect, Effect::Delete { .. }));
        changes.map(|change| change.effect.key().to_vec()).collect()
    }
}

/// Returns the error for a command that the leader of a single shard cannot execute.
pub(super) fn not_of_one_shard(name: &str) -> Stop {
    Stop::Error(ErrorReply::new(format!("ERR {name} is not for the keys of one shard")))
}
