//! Keyspace commands in pipelines and transactions. The keys are read without latches on a thread that may
//! block. In a transaction the result is valid only if nothing has been written since. Otherwise the keys
//! are read again while all writers wait.

use crate::evaluate::disk::cache_miss::Needs;
use crate::evaluate::evaluation::{CommitSite, Evaluation};
use crate::evaluate::kept_records::has_any_records;
use crate::evaluate::keyspace::KeyspaceCommand;
use crate::evaluate::site::{Isolation, Read};
use crate::session::Request;
use kvorum_catalog::NamespaceId;
use kvorum_model::{Effect, ErrorReply, Keyspace, Reply, Stop, check_flush, expired_since};
use std::collections::BTreeSet;

/// The maximum number of rescans for one transaction, in addition to one for each of its keyspace commands. Writers
/// wait from the first one on, so only a transaction that writes other keys in each evaluation reaches it.
const RESCANS_MAX: usize = 16;

impl<'r, S: CommitSite<'r>> Evaluation<'_, 'r, S> {
    /// Returns the reply to a keyspace command, or records in the view what must be read first.
    pub(crate) fn keyspace(&mut self, kind: Keyspace, request: &Request<'r>) -> Result<Reply, Stop> {
        kvorum_catalog::reach!("path/keyspace");
        let next = self.view.site.led_group().map(|(_, next)| next);
        let is_apart = self.view.isolation == Isolation::Each;
        match kind {
            _ if next.is_some() && (is_apart || matches!(kind, Keyspace::Scan | Keyspace::FlushAll)) => {
                return Err(single_shard_error(request.spec.name));
            }
            Keyspace::FlushAll => {
                let databases: Vec<_> = self.view.local.namespaces.databases().all().collect();
                // A database may have been created or replaced since the latches were chosen.
                if !databases.iter().all(|database| self.view.site.is_held(*database, None)) {
                    return Err(self.view.lacks(Needs::NewRound));
                }
                return self.flush(request, &databases);
            }
            Keyspace::FlushDb => return self.flush(request, &[request.namespace]),
            _ => {}
        }
        let view = &self.view;
        let mut reading = KeyspaceCommand::parse(view.local, kind, request, view.now_ms)?;
        reading.next = next;
        reading.write_count = view.site.write_count(request.namespace);
        // Outside a transaction, execution resumes with the blocked request, so its index is then 0.
        let at = if is_apart { 0 } else { view.index };
        let read = |reading| Err(view.lacks(Needs::Keyspace(at, Box::new(reading))));
        let scanned =
            view.fetched.scanned.iter().find(|(of, _)| *of == view.index).map(|(_, scanned)| scanned);
        if is_apart {
            // Outside a transaction, the scan's result needs no correction: it runs only after the writes of
            // all earlier commands are in the trees.
            let Some(scanned) = scanned else { return read(reading) };
            view.site.depend_on(Read::AllKeys(&scanned.seen));
            return Ok(scanned.answer.clone().into_reply());
        }
        let mut answer = reading.empty();
        if !view.overlay.is_cleared(request.namespace) {
            reading.hidden = self.hidden(request.namespace, reading.is_page());
            let Some(scanned) = scanned else { return read(reading) };
            if scanned.hidden != reading.hidden || !view.is_unchanged_since(&scanned.seen)? {
                if view.fetched.scans >= 2 * view.fetched.scanned.len() + RESCANS_MAX {
                    let text = "ERR the transaction writes other keys each time it is evaluated: run the command outside MULTI";
                    return Err(ErrorReply::unsupported(text).into());
                }
                view.hold(view.all_keys())?;
                return read(reading);
            }
            answer = scanned.answer.clone();
        }
        let expiry_ms = view.local.namespaces.expiry_time(request.namespace.id(), view.now_ms);
        for change in view.overlay.changes().iter().filter(|change| change.namespace == request.namespace) {
            if let Effect::Put { key, tag, expires_at, .. } = &change.effect
                && expired_since(*expires_at, expiry_ms).is_none()
            {
                reading.add(&mut answer, key.as_slice(), *tag);
            }
        }
        Ok(answer.into_reply())
    }

    /// Empties namespaces, in constant time.
    fn flush(&mut self, request: &Request<'r>, namespaces: &[NamespaceId]) -> Result<Reply, Stop> {
        check_flush(request.args)?;
        namespaces
            .iter()
            .try_for_each(|namespace| self.view.local.namespaces.check_access(*namespace, request.spec))?;
        let has_any = |namespace: &NamespaceId| {
            self.view.local.namespaces.get(namespace.id()).is_some_and(has_any_records)
        };
        if !self.view.fetched.has_loaded_records && namespaces.iter().any(has_any) {
            return Err(self.view.lacks(Needs::AllRecords(namespaces.to_vec())));
        }
        for namespace in namespaces {
            if self.view.isolation == Isolation::Each {
                S::clear(self, *namespace)?;
            }
            self.view.overlay.clear(*namespace);
        }
        Ok(Reply::Ok)
    }

    /// Returns the keys that the transaction has changed, or only those that it has deleted if `deleted_only`
    /// is set. A scan of the stored keys must skip them.
    fn hidden(&self, namespace: NamespaceId, deleted_only: bool) -> BTreeSet<Vec<u8>> {
        let changes = self.view.overlay.changes().iter().filter(|change| change.namespace == namespace);
        let changes =
            changes.filter(|change| !deleted_only || matches!(change.effect, Effect::Delete { .. }));
        changes.map(|change| change.effect.key().to_vec()).collect()
    }
}

/// Returns the error for a command that the leader of a single shard cannot execute.
pub(crate) fn single_shard_error(name: &str) -> Stop {
    Stop::Error(ErrorReply::unsupported(format!("ERR {name} cannot run on a single shard")))
}
