//! Keyspace commands in pipelines and transactions. The keys are read without latches on a thread that may
//! block. A transaction that reads all keys takes the slow path.

use crate::evaluate::disk::cache_miss::Needs;
use crate::evaluate::errors::single_shard_error;
use crate::evaluate::evaluation::{CommitSite, Evaluation};
use crate::evaluate::kept_records::has_any_records;
use crate::evaluate::keyspace::KeyspaceCommand;
use crate::evaluate::site::{Isolation, Read};
use crate::session::Request;
use kvorum_catalog::NamespaceId;
use kvorum_model::{Keyspace, Reply, Stop, check_flush};

impl<'r, S: CommitSite<'r>> Evaluation<'_, 'r, S> {
    /// Returns the reply to a keyspace command, or records in the view what must be read first. `FLUSHDB` and
    /// `FLUSHALL` are executed here. A read within a transaction fails with `Stop::TooLong`, which repeats the
    /// transaction on a thread that may block.
    pub(crate) fn keyspace(&mut self, kind: Keyspace, request: &Request<'r>) -> Result<Reply, Stop> {
        kvorum_catalog::reach!("path/keyspace");
        let is_leader = self.view.site.led_group().is_some();
        let is_in_transaction = self.view.isolation == Isolation::All;

        match kind {
            // A leader has only the shards of its group, so it runs these only in a transaction, and never `FLUSHALL`.
            _ if is_leader && (!is_in_transaction || matches!(kind, Keyspace::FlushAll)) => {
                return Err(single_shard_error(request.spec.name));
            }
            Keyspace::FlushAll => {
                let databases: Vec<_> = self.view.local.namespaces.databases().all().collect();
                // A database may have been created or replaced since the latches were chosen.
                if !databases.iter().all(|database| self.view.site.is_held(*database, None)) {
                    return Err(self.view.stop_for(Needs::NewRound));
                }
                return self.flush(request, &databases);
            }
            Keyspace::FlushDb => return self.flush(request, &[request.namespace]),
            _ => {}
        }

        let view = &self.view;
        let command = KeyspaceCommand::parse(view.local, kind, request, view.now_ms)?;
        if is_in_transaction {
            return Err(Stop::TooLong);
        }

        // The scan runs after the writes of all earlier commands are in the trees. Execution then resumes with this
        // request, so its index is 0.
        let scanned = match &view.fetched.scanned {
            Some(scanned) if view.index == 0 => scanned,
            _ => return Err(view.stop_for(Needs::Keyspace(Box::new(command)))),
        };
        view.site.depend_on(Read::Snapshot(scanned.depends_on));
        Ok(scanned.answer.clone().into_reply())
    }

    /// Empties namespaces, in constant time. Stops the evaluation first if a long request holds all keys of one, or if
    /// the idempotency records, which survive a flush, have yet to be loaded.
    fn flush(&mut self, request: &Request<'r>, namespaces: &[NamespaceId]) -> Result<Reply, Stop> {
        check_flush(request.args)?;
        for namespace in namespaces {
            self.view.local.namespaces.check_access(*namespace, request.spec)?;
        }
        for namespace in namespaces {
            self.view.check_hold_on_all(*namespace)?;
        }

        let has_records = |namespace: &NamespaceId| {
            self.view.local.namespaces.get(namespace.id()).is_some_and(has_any_records)
        };
        if !self.view.fetched.has_loaded_records && namespaces.iter().any(has_records) {
            return Err(self.view.stop_for(Needs::AllRecords(namespaces.to_vec())));
        }

        for namespace in namespaces {
            // In a transaction, only the overlay is cleared now, and the trees when the transaction is stored.
            if self.view.isolation == Isolation::Each {
                S::clear(self, *namespace)?;
            }
            self.view.overlay.clear(*namespace);
        }
        Ok(Reply::Ok)
    }
}
