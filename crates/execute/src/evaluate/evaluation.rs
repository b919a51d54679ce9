//! Evaluates requests, individually or as a transaction. The logic is the same on every execution path: a
//! [`Site`] provides what they read, and a [`CommitSite`] stores their changes.

use super::admission::Admission;
use super::call::Call;
use super::command::CommandEnv;
use super::disk::cache_miss::{Needs, Obstacle};
use super::errors::not_a_data_command;
use super::idempotency::with_record_namespace;
use super::idempotency_record::IdempotencyRecord;
use super::lock_contacts::LockContacts;
use super::overlay::Change;
use super::site::{Isolation, Site};
use super::view::BufferView;
use crate::base::paths::ExecutionPath;
use crate::session::Request;
use kvorum_catalog::{Error, Mode, NamespaceId, ShardId};
use kvorum_model::{Args, DataFn, Effects, Reply, Run, Stop};

/// An execution context that also stores changes: a standalone node writes a batch, and the leader of a shard
/// proposes log entries.
pub(crate) trait CommitSite<'r>: Site + Sized {
    /// Starts a request and returns the time against which its keys' expiry is checked.
    fn begin(&mut self, request: &Request<'r>, index: usize) -> u64;

    /// Takes the effects of a request outside a transaction. If an error replaces its reply, the effects are
    /// cleared.
    fn finish(
        evaluation: &mut Evaluation<'_, 'r, Self>,
        ended: &Ended<'_, 'r>,
        reply: Reply,
    ) -> Result<Reply, Needs>;

    /// Deletes all keys of a namespace, for a request outside a transaction.
    fn clear(evaluation: &mut Evaluation<'_, 'r, Self>, namespace: NamespaceId) -> Result<(), Stop>;

    /// Stores the idempotency record of the last request together with that request's effects.
    fn add_idempotency_record(&mut self, shard: ShardId, record: IdempotencyRecord);

    /// Atomically stores a transaction's changes, which are in the overlay, together with its idempotency
    /// record.
    fn store(
        evaluation: &mut Evaluation<'_, 'r, Self>,
        record: Option<(ShardId, IdempotencyRecord)>,
    ) -> Result<(), Error>;
}

/// A request that was evaluated outside a transaction.
pub(crate) struct Ended<'e, 'r> {
    pub(super) request: &'e Request<'r>,
    /// The request's index among those being evaluated.
    pub(super) index: usize,
    /// Whether no later request reads this request's changes.
    pub(super) is_last: bool,
    pub(super) has_idempotency_key: bool,
}

/// Requests under evaluation.
pub(crate) struct Evaluation<'f, 'r, S> {
    pub(crate) view: BufferView<'f, 'r, S>,
    /// The effects of the last request.
    pub(super) effects: Effects<'r>,
    /// The index of the request that has an idempotency key (0 in a transaction), and the tree key of its
    /// record.
    pub(super) idempotency_key: Option<(usize, &'f [u8])>,
}

impl<'r, S: CommitSite<'r>> Evaluation<'_, 'r, S> {
    /// Evaluates the request at `index` and returns its reply, or what it needs first. `is_last` means that
    /// no later request reads its changes. A request that is too long for the latches needs a run on the slow path.
    pub(crate) fn step(
        &mut self,
        request: &Request<'r>,
        index: usize,
        is_last: bool,
    ) -> Result<Reply, Needs> {
        self.step_with(request, None, index, is_last)
            .map_err(|obstacle| self.view.needs_for(obstacle, std::slice::from_ref(request), None))
    }

    /// Evaluates the request at `index`, and returns its reply or what prevents one for now. In a transaction its
    /// effects go to the overlay, the unstored writes that later commands see. Otherwise the site (a standalone node or
    /// a group's leader) takes them, with an idempotency record if the request has such a key. `is_last` means that no
    /// later request reads its changes. In a transaction, `args` can replace those of a data command that has the same
    /// keys.
    #[inline]
    pub(super) fn step_with(
        &mut self,
        request: &Request<'r>,
        args: Option<Args<'_>>,
        index: usize,
        is_last: bool,
    ) -> Result<Reply, Obstacle> {
        let view = &mut self.view;
        view.namespace = request.namespace;
        view.index = index;
        view.is_write = request.spec.is_write();
        view.ignores_expiry = request.spec.ignores_expiry();
        view.has_next_command = !is_last;
        view.now_ms = view.site.begin(request, index);

        let is_in_transaction = view.isolation == Isolation::All;
        let has_idempotency_key =
            !is_in_transaction && self.idempotency_key.is_some_and(|(owner, _)| owner == index);
        if let Some(contacts) = self.view.site.lock_contacts() {
            contacts.begin(request, is_in_transaction);
        }
        self.check_locks()?;

        let evaluated = match (request.spec.run, args) {
            (Run::Data(run), None) => self.evaluate_data(run, request, has_idempotency_key),
            (Run::Data(run), Some(args)) => {
                let mut effects = Effects::new();
                let reply = evaluate(&self.view, run, &Request { args, ..*request }, &mut effects);
                self.effects = effects.into_owned();
                reply
            }
            (run, _) => {
                self.effects.clear();
                self.evaluate_without_keys(run, request, has_idempotency_key)
            }
        };
        // The command may have used keys that it has not declared.
        self.check_locks()?;

        let reply = match evaluated {
            Ok(reply) => reply,
            Err(stop) => match self.view.take_obstacle(stop, Some(request)) {
                Ok(obstacle) => return Err(obstacle),
                Err(error) => {
                    self.effects.clear();
                    Reply::Error(error)
                }
            },
        };

        if is_in_transaction {
            self.add_to_overlay();
            return Ok(reply);
        }

        let reply = S::finish(self, &Ended { request, index, is_last, has_idempotency_key }, reply)?;
        // `mutation` is on only in a test, which leaves out the record on purpose.
        if has_idempotency_key
            && !self.view.local.mutation.is(self.execution_path())
            && !self.effects.is_empty()
            && let Some((shard, record)) =
                self.new_idempotency_record(std::slice::from_ref(request), &[], &reply)
        {
            self.view.site.add_idempotency_record(shard, record);
        }
        Ok(reply)
    }

    #[inline]
    fn execution_path(&self) -> ExecutionPath {
        if self.view.site.led_group().is_some() { ExecutionPath::Leader } else { ExecutionPath::Standalone }
    }

    /// Fails if the keys that have been used so far are locked by a transaction across groups.
    #[inline]
    pub(super) fn check_locks(&self) -> Result<(), Needs> {
        match self.view.site.lock_contacts().and_then(LockContacts::awaited) {
            Some(keys) => Err(Needs::Unlock(keys)),
            None => Ok(()),
        }
    }

    /// Evaluates a data command, unless its idempotency record has the reply already or it has run on the slow path,
    /// whose result is then adopted. The caller stores its effects.
    fn evaluate_data(
        &mut self,
        run: DataFn,
        request: &Request<'r>,
        has_idempotency_key: bool,
    ) -> Result<Reply, Stop> {
        if has_idempotency_key && let Some(reply) = self.recall_reply(std::slice::from_ref(request), &[])? {
            self.effects.clear();
            return Ok(reply);
        }

        if self.view.is_long() {
            return self.adopt_command(request);
        }
        evaluate(&self.view, run, request, &mut self.effects)
    }

    /// Takes the reply and the effects of a command that has taken the slow path, where it has run on a snapshot without
    /// latches. Stops the evaluation if that run is outdated.
    #[inline(never)]
    fn adopt_command(&mut self, request: &Request<'r>) -> Result<Reply, Stop> {
        let (mut replies, mut writes) = self.view.adopt(std::slice::from_ref(request))?;
        self.effects = writes.remove(&request.namespace).unwrap_or_default();
        self.view.settle_incarnations(&mut self.effects)?;
        Ok(replies.pop().expect("each command has a reply"))
    }

    /// Takes the replies of a transaction that has taken the slow path, where it has run on a snapshot without latches.
    /// Its new large collections get their final ids (incarnations), and its writes go to the overlay, from which the
    /// caller stores them. Stops the evaluation if that run is outdated.
    pub(super) fn adopt_transaction(&mut self, requests: &[Request<'r>]) -> Result<Vec<Reply>, Stop> {
        let (replies, writes) = self.view.adopt(requests)?;
        for (namespace, effects) in writes {
            self.view.namespace = namespace;
            self.effects = effects;
            self.view.settle_incarnations(&mut self.effects)?;
            self.add_to_overlay();
        }
        Ok(replies)
    }

    /// Evaluates a request that is not a data command, such as `SCAN` or `FLUSHDB`. A flush with an idempotency key
    /// returns the recorded reply if it was executed before. Otherwise its record is stored here, because a flush has no
    /// effects with which the caller would store it.
    fn evaluate_without_keys(
        &mut self,
        run: Run,
        request: &Request<'r>,
        has_idempotency_key: bool,
    ) -> Result<Reply, Stop> {
        match run {
            Run::Keyspace(kind) if has_idempotency_key && request.spec.is_write() => {
                let identity = [with_record_namespace(self.view.local.namespaces.databases(), request)];
                if let Some(reply) = self.recall_reply(&identity, &[])? {
                    return Ok(reply);
                }

                let reply = self.keyspace(kind, request)?;
                if let Some((shard, record)) = self.new_idempotency_record(&identity, &[], &reply) {
                    self.view.site.add_idempotency_record(shard, record);
                }
                Ok(reply)
            }
            Run::Keyspace(kind) => self.keyspace(kind, request),
            Run::Answer(answer) => Ok(answer(request.args)?),
            _ => Err(not_a_data_command(request)),
        }
    }

    /// Keeps the last request's effects for the end of the transaction. Until they are stored, its later commands see
    /// them in the overlay, each at the version that it will get.
    fn add_to_overlay(&mut self) {
        let BufferView { overlay, site, namespace, .. } = &mut self.view;
        if self.effects.clears_all() {
            overlay.clear(*namespace);
        }

        for effect in self.effects.as_slice() {
            let version = site.next_version(*namespace, effect.key(), None);
            overlay.set(Change { namespace: *namespace, version, effect: effect.clone(), waits_for: None });
        }

        overlay.extend_elements(*namespace, self.effects.elements());
        overlay.space_use = overlay.space_use.max(self.effects.space_use());
    }
}

/// Evaluates a data command into `effects`. Stops the evaluation if it must wait for eviction, or for a long request
/// that holds a key which it writes. On success, new large collections get their final ids (incarnations), and the
/// command counts towards the hot keys.
#[inline]
fn evaluate<'a, S: Site>(
    view: &BufferView<'_, '_, S>,
    run: DataFn,
    request: &Request<'a>,
    effects: &mut Effects<'a>,
) -> Result<Reply, Stop> {
    if request.namespace.mode() == Mode::Available {
        request.spec.check_available(request.args, view.local.keeps_siblings(request.namespace))?;
    }
    if request.spec.is_write() {
        view.check_hold_on_all(request.namespace)?;
    }
    view.check_space(request.spec)?;

    let env =
        CommandEnv { local: view.local, namespace: view.namespace, now_ms: view.now_ms, pacing: Some(view) };
    let call = Call {
        run,
        spec: request.spec,
        args: request.args,
        view,
        script_effects: None,
        admission: Admission::Individual,
    };

    let reply = view.local.work_timer.measure(request, || env.evaluate(&call, effects))?;
    view.check_holds(effects)?;
    view.settle_incarnations(effects)?;

    let command = (request.namespace, request.spec, request.args);
    view.local.accesses.note(view.now_ms, command, || reply.value_bytes());
    Ok(reply)
}
