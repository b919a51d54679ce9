//! Evaluates transactions and records the state of watched keys.

use super::cache_miss::{Capacity, Needs};
use super::evaluation::{CommitSite, Evaluation};
use super::idempotency::IdempotencyRecord;
use crate::session::Request;
use crate::watched::{Presence, Watch};
use kvorum_catalog::namespace::NamespaceId;
use kvorum_catalog::{Error, ShardId};
use kvorum_model::{ErrorReply, Reply, Stop};

/// The outcome of a transaction.
#[derive(Debug)]
pub(crate) enum Transacted {
    /// Executed: a reply for each request.
    Done(Vec<Reply>),
    /// Not executed: a watched key has changed.
    Changed,
    /// Certainly not executed.
    Refused(Error),
    /// Not executed yet: the request at this index needs something first.
    Blocked(usize, Needs),
}

/// A key with its state at the time of `WATCH`.
pub(crate) type WatchedKey<'w> = (NamespaceId, &'w [u8], Watch);

impl<'r, S: CommitSite<'r>> Evaluation<'_, 'r, S> {
    /// Executes requests atomically, unless a watched key has changed.
    pub(crate) fn transaction(&mut self, requests: &[Request<'r>], watched: &[WatchedKey<'_>]) -> Transacted {
        match self.remembered(requests) {
            Ok(None) => {}
            Ok(Some(Reply::Array(replies))) => return self.store(None, Transacted::Done(replies)),
            Ok(Some(_)) => {
                let text = "the request id was used for another command";
                return Transacted::Refused(Error::Invalid(text.into()));
            }
            Err(Stop::Error(error)) => return Transacted::Refused(Error::Invalid(without_code(&error))),
            Err(Stop::WouldRead) => return Transacted::Blocked(requests.len(), self.view.take_needs(None)),
        }
        for (namespace, key, watch) in watched {
            match self.presence(*namespace, key) {
                Ok(now) if watch.holds(now) => {}
                // The outcome may depend on an expiry, whose time must be stored.
                Ok(_) => return self.store(None, Transacted::Changed),
                Err(Stop::Error(error)) => return Transacted::Refused(Error::Storage(without_code(&error))),
                Err(Stop::WouldRead) => {
                    let keys = watched.iter().map(|(namespace, key, _)| (*namespace, key.to_vec())).collect();
                    return Transacted::Blocked(requests.len(), self.needs_versions(keys));
                }
            }
        }
        let mut replies = Vec::with_capacity(requests.len());
        let (mut bytes, bytes_max) = (0, self.view.tools.limits.reply_bytes_max);
        for (at, request) in requests.iter().enumerate() {
            match self.step(request, at, false) {
                Ok(reply) => replies.push(reply),
                Err(needs) => return Transacted::Blocked(at, needs),
            }
            bytes += replies.last().map_or(0, Reply::value_bytes);
            if bytes > bytes_max {
                let error = ErrorReply::long_reply(bytes_max);
                return Transacted::Refused(Error::TooLarge(without_code(&error)));
            }
        }
        let is_remembered = self.idempotency_key.is_some() && !self.view.overlay.is_empty();
        let reply = is_remembered.then(|| Reply::Array(replies.clone()));
        let record = reply.and_then(|reply| self.record(requests, &reply));
        self.store(record, Transacted::Done(replies))
    }

    /// Stores the changes and returns `outcome`, or the reason why they could not be stored.
    fn store(&mut self, record: Option<(ShardId, IdempotencyRecord)>, outcome: Transacted) -> Transacted {
        let Err(error) = S::store(self, record) else { return outcome };
        match self.view.may_wait(&error) {
            Some(retry_after) => Transacted::Blocked(0, Needs::Capacity(Capacity { from: 0, retry_after })),
            None => Transacted::Refused(error),
        }
    }

    /// Watches keys, or returns what must be read first if they are not in memory.
    pub(crate) fn watch(
        &mut self,
        namespace: NamespaceId,
        keys: &[&[u8]],
    ) -> Result<Result<Vec<Watch>, Needs>, Error> {
        let mut watches = Vec::with_capacity(keys.len());
        for key in keys {
            match self.presence(namespace, key) {
                // The watch of an absent key starts at the next op id of its shard.
                Ok(now) => watches.push(Watch::begin(now, self.view.site.next_version(namespace, key, None))),
                Err(Stop::Error(error)) => return Err(Error::Storage(without_code(&error))),
                Err(Stop::WouldRead) => {
                    return Ok(Err(
                        self.needs_versions(keys.iter().map(|key| (namespace, key.to_vec())).collect())
                    ));
                }
            }
        }
        Ok(Ok(watches))
    }

    /// Returns whether a key exists and, if not, since when. The overlay must have no changes.
    fn presence(&mut self, namespace: NamespaceId, key: &[u8]) -> Result<Presence, Stop> {
        self.view.namespace = namespace;
        self.view.presence(key)
    }

    fn needs_versions(&mut self, keys: Vec<(NamespaceId, Vec<u8>)>) -> Needs {
        // Discard the recorded need, which is one of `keys`.
        self.view.take_needs(None);
        Needs::Keys { keys, with_values: false }
    }
}

/// Returns an error's message without its code.
fn without_code(error: &ErrorReply) -> String {
    let text = error.text().strip_prefix("ERR ").unwrap_or(error.text());
    text.strip_prefix("storage: ").unwrap_or(text).to_owned()
}
