//! The context in which a data command is evaluated.

use crate::args::Args;
use crate::containment::contain;
use crate::effects::{Effect, Effects, Value};
use crate::element::{ElementChanges, Expanded, Incarnation, pages_of};
use crate::error::{Cause, ErrorReply, Stop};
use crate::pace::{Pace, Staged};
use crate::packed::{Packed, Unreadable};
use crate::reply::Reply;
use crate::room::ReplyBudget;
use crate::value_type::ValueType;
use crate::view::{Label, Meta, Record, ScriptCall, View, expired_since};
use bytes::Bytes;
use smallvec::SmallVec;
use std::cell::{Cell, RefCell};

/// The implementation of a command that reads and writes keys. The arity has already been checked. Call it
/// through [`evaluate`].
pub type DataFn = for<'r> fn(&mut Context<'_, 'r>, Args<'r>) -> Result<Reply, Stop>;

/// The maximum number of bytes of a key that an error message quotes.
const QUOTED_BYTES_MAX: usize = 128;

/// The number of arguments that a command may have besides its elements, without counting as work.
const OTHER_ARGUMENTS: usize = 16;

/// Everything that a data command depends on: a view of the keys, the time, and a buffer for its effects.
pub struct Context<'a, 'r> {
    view: &'a dyn View,
    now_ms: u64,
    expiry_ms: u64,
    effects: &'a mut Effects<'r>,
    /// Whether the effects remain if the command ends with an error.
    keeps_effects: bool,
    /// The collections that the command has read and that are stored with one entry per element.
    seen: RefCell<SmallVec<ReadCollection, 1>>,
    pub(crate) pace: Pace<'a>,
    /// The number of elements that the command has read, with large ones counted several times.
    pub(crate) work: Cell<usize>,
    pub(crate) staged: Option<Box<Staged<'r>>>,
}

/// A collection that the command has read and that is stored with one entry per element. Those entries become
/// garbage once its key is overwritten or deleted.
struct ReadCollection {
    key: SmallVec<u8, 32>,
    value_type: ValueType,
    all: Expanded,
    /// The subset of the elements that the command works on, if it has not read the whole collection.
    part: Option<Packed>,
}

/// Evaluates a data command whose arity [`resolve`](crate::resolve) has checked. `now_ms` is the
/// shard's time in Unix milliseconds.
///
/// `effects` is cleared first and contains the command's effects afterwards. After an error there
/// are none, except that a script keeps those from before its error. Evaluation is deterministic:
/// the same view and time give the same reply and the same effects. A panic becomes an error.
pub fn evaluate<'r>(
    run: DataFn,
    args: Args<'r>,
    view: &dyn View,
    now_ms: u64,
    effects: &mut Effects<'r>,
) -> Result<Reply, Stop> {
    evaluate_at(Pace::Unlimited, run, args, view, now_ms, effects)
}

/// Like [`evaluate`], with a budget or as a long command.
pub fn evaluate_at<'r>(
    pace: Pace<'_>,
    run: DataFn,
    args: Args<'r>,
    view: &dyn View,
    now_ms: u64,
    effects: &mut Effects<'r>,
) -> Result<Reply, Stop> {
    match contain(|| run_command(pace, run, args, view, now_ms, effects)) {
        Ok(outcome) => outcome,
        Err(panicked) => {
            effects.clear();
            Err(panicked.error_reply().into())
        }
    }
}

/// Runs a data command in a new context, and stores the last of the elements that it has staged. Discards its effects
/// if it fails or replies with an error, except that a script keeps them after an error reply. Only a long command (one
/// on the slow path) stages elements: it stores them in pieces before any key refers to them.
#[inline]
fn run_command<'r>(
    pace: Pace<'_>,
    run: DataFn,
    args: Args<'r>,
    view: &dyn View,
    now_ms: u64,
    effects: &mut Effects<'r>,
) -> Result<Reply, Stop> {
    effects.clear();
    let mut context = Context::reading(view, now_ms, effects);
    context.pace = pace;

    // An element takes at most two arguments, and even parsing very many of them takes too long.
    context.expect_work(args.len().saturating_sub(OTHER_ARGUMENTS) / 2)?;

    let mut outcome = run(&mut context, args);
    if context.staged.is_some() {
        context.store_piece();
        outcome = context.check_staging().and(outcome);
    }

    let is_kept = matches!(&outcome, Ok(reply) if context.keeps_effects || !reply.is_error());
    if !is_kept {
        effects.clear();
    }
    outcome
}

impl<'a, 'r> Context<'a, 'r> {
    /// Creates a context without a budget on its work. A command is evaluated in one, and it also serves for reads
    /// outside a command.
    pub(crate) fn reading(view: &'a dyn View, now_ms: u64, effects: &'a mut Effects<'r>) -> Context<'a, 'r> {
        let seen = RefCell::default();
        let work = Cell::default();
        Context {
            view,
            now_ms,
            expiry_ms: view.expiry_time(now_ms),
            effects,
            keeps_effects: false,
            seen,
            pace: Pace::Unlimited,
            work,
            staged: None,
        }
    }
}

impl<'r> Context<'_, 'r> {
    /// The view that the command reads from.
    pub(crate) fn view(&self) -> &dyn View {
        self.view
    }

    pub(crate) fn effects_mut(&mut self) -> &mut Effects<'r> {
        self.effects
    }

    /// Returns this command's own changes of elements, which [`element`](Context::element) does not reflect.
    pub(crate) fn changed_elements(&self) -> &ElementChanges<'r> {
        self.effects.elements()
    }

    /// Records a keyspace event for `key`, to be published with the command's effects.
    pub(crate) fn record_event(&mut self, key: &'r [u8], event: &'static str) {
        self.effects.record_event(key, event);
    }

    /// The shard's time, Unix milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The time against which expiry is checked; see [`View::expiry_time`].
    pub(crate) fn expiry_ms(&self) -> u64 {
        self.expiry_ms
    }

    /// Whether the expiry time `time` has been reached.
    pub(crate) fn is_past(&self, time: Option<u64>) -> bool {
        time.is_some_and(|at| at <= self.expiry_ms)
    }

    /// Returns the key's record of any type; an expired one counts as absent. An expanded collection is remembered, so
    /// that its elements are purged if this command overwrites or deletes the key.
    pub(crate) fn record(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        let found = self.view.get(key)?;
        let found = found.filter(|record| expired_since(record.expires_at, self.expiry_ms).is_none());

        if let Some(record) = &found
            && record.value_type != ValueType::String
            && let Some(all) = Expanded::read(&record.value, record.expires_at)
        {
            let mut seen = self.seen.borrow_mut();
            if !seen.iter().any(|seen| *seen.key == *key) {
                seen.push(ReadCollection {
                    key: SmallVec::from(key),
                    value_type: record.value_type,
                    all,
                    part: None,
                });
            }
        }

        Ok(found)
    }

    /// Discards the separately stored elements of the collection that was read under `key`, unless the key's
    /// new `value` still refers to the same collection id (incarnation).
    fn purge_replaced_elements(&mut self, key: &'r [u8], value: &[u8]) {
        let seen = self.seen.get_mut();
        let Some(index) = seen.iter().position(|seen| *seen.key == *key) else { return };

        let incarnation = seen.get(index).map(|seen| seen.all.incarnation);
        if incarnation != Expanded::incarnation(value) {
            let ReadCollection { all, value_type, .. } = seen.swap_remove(index);
            // The count of a paged string is its length in bytes, not the number of its entries.
            let entries = if value_type == ValueType::PagedString { pages_of(all.count) } else { all.count };
            self.purge(key, all.incarnation, entries);
        }
    }

    /// Records that the command has read only the elements in `part` of the large collection under `key`, so
    /// that a later write stores only the changes to them.
    pub(crate) fn note_part(&self, key: &[u8], part: &Packed) {
        if let Some(seen) = self.seen.borrow_mut().iter_mut().find(|seen| *seen.key == *key) {
            seen.part = Some(part.clone());
        }
    }

    /// Records that the command's write replaces the whole collection, not only a part that it has read.
    pub(crate) fn forget_part(&self, key: &[u8]) {
        for seen in self.seen.borrow_mut().iter_mut() {
            if *seen.key == *key {
                seen.part = None;
            }
        }
    }

    /// Returns the subset of a large collection's elements that the command has read and works on, with the
    /// collection's id (incarnation) and total element count.
    pub(crate) fn part_of(&self, key: &[u8]) -> Option<(Packed, Incarnation, u64)> {
        let seen = self.seen.borrow();
        let seen = seen.iter().find(|seen| *seen.key == *key)?;
        Some((seen.part.clone()?, seen.all.incarnation, seen.all.count))
    }

    /// Returns the id (incarnation) and element count of the collection under `key`, if the command has read
    /// it and it is stored with one entry per element.
    pub(crate) fn seen(&self, key: &[u8]) -> Option<(Incarnation, u64)> {
        let seen = self.seen.borrow();
        seen.iter().find(|seen| *seen.key == *key).map(|seen| (seen.all.incarnation, seen.all.count))
    }

    /// Returns the metadata of the hash under `key`, if the command has read it and it has fields with their
    /// own expiry.
    pub(crate) fn hash_with_times(&self, key: &[u8]) -> Option<Expanded> {
        let seen = self.seen.borrow();
        let seen = seen.iter().find(|seen| *seen.key == *key && seen.value_type == ValueType::Hash)?;
        (!seen.all.state.is_empty()).then(|| seen.all.clone())
    }

    /// Prevents the elements of the collection under `key` from being purged with the key, because another
    /// key has taken them over.
    pub(crate) fn keep_elements(&mut self, key: &[u8]) {
        self.seen.get_mut().retain(|seen| *seen.key != *key);
    }

    /// Like [`record`](Context::record), without the value.
    pub(crate) fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        let found = self.view.meta(key)?;
        Ok(found.filter(|meta| expired_since(meta.expires_at, self.expiry_ms).is_none()))
    }

    /// The key's record, which must be a string.
    pub(crate) fn string(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        match self.whole_record(key)? {
            Some(record) if record.value_type != ValueType::String => Err(ErrorReply::wrong_type().into()),
            found => Ok(found),
        }
    }

    /// The key's collection, which must have this type; an absent one is empty.
    pub(crate) fn collection(&self, key: &[u8], value_type: ValueType) -> Result<Packed, Stop> {
        let found = self.record(key)?;
        self.collection_of(key, found, value_type)
    }

    /// Returns the collection stored in the record `found`, which must have the type `value_type`. An absent one is
    /// empty.
    pub(crate) fn collection_of(
        &self,
        key: &[u8],
        found: Option<Record>,
        value_type: ValueType,
    ) -> Result<Packed, Stop> {
        match found {
            None => Ok(Packed::default()),
            Some(record) if record.value_type != value_type => Err(ErrorReply::wrong_type().into()),
            Some(record) => self.elements_of(key, record),
        }
    }

    /// A random number generator with the same seed for each evaluation of this command. Call this
    /// once per command.
    pub(crate) fn random(&self) -> fastrand::Rng {
        fastrand::Rng::with_seed(self.view.seed())
    }

    /// The version this command's write of `key` gets.
    pub(crate) fn next_version(&self, key: &[u8]) -> u64 {
        self.view.next_version(key)
    }

    /// Runs a script as this command. If the script fails, its earlier changes are kept, as in Redis.
    pub(crate) fn run_script(&mut self, script: &ScriptCall<'_>) -> Result<Reply, Stop> {
        self.keeps_effects = true;
        self.view.run_script(script, self.now_ms, self.effects)
    }

    /// Limit for the values in one reply, in bytes.
    pub(crate) fn reply_bytes_max(&self) -> u64 {
        self.view.settings().reply_bytes_max
    }

    /// Whether keys of any slot may be read.
    pub(crate) fn has_all_slots(&self) -> Result<bool, Stop> {
        self.view.has_all_slots()
    }

    /// A budget for the values in this command's reply.
    pub(crate) fn room(&self) -> ReplyBudget {
        ReplyBudget::new(self.reply_bytes_max())
    }

    /// Whether a write of the key is in flight.
    pub(crate) fn label(&self, key: &[u8]) -> Label {
        self.view.label(key)
    }

    /// Returns how often the key was accessed recently.
    pub(crate) fn accesses(&self, key: &[u8]) -> Result<u64, Stop> {
        self.view.accesses(key)
    }

    /// Whether this command has already changed `key`.
    pub(crate) fn has_changed(&self, key: &[u8]) -> bool {
        self.effects.contains(key)
    }

    /// Sets `key` to a string from the request. An expiry in the past deletes the key, as in Redis.
    pub(crate) fn put(&mut self, key: &'r [u8], value: &'r [u8], expires_at: Option<u64>) {
        if self.is_past(expires_at) {
            return self.delete(key);
        }
        self.put_value(key, Value::Borrowed(value), expires_at, ValueType::String);
    }

    /// Sets `key` to a string that the command has built.
    pub(crate) fn put_owned(&mut self, key: &'r [u8], value: Bytes, expires_at: Option<u64>) {
        self.put_value(key, Value::Owned(value), expires_at, ValueType::String);
    }

    /// Sets `key` to a value of any type. An expiry in the past deletes the key instead. If the command has read an
    /// expanded collection under `key` to which `value` no longer refers, its elements are purged.
    pub(crate) fn put_value(
        &mut self,
        key: &'r [u8],
        value: Value<'r>,
        expires_at: Option<u64>,
        value_type: ValueType,
    ) {
        if expired_since(expires_at, self.expiry_ms).is_some() {
            return self.delete(key);
        }

        self.purge_replaced_elements(key, value.as_slice());
        self.effects.push(Effect::Put { key: Value::Borrowed(key), value, expires_at, value_type });
    }

    /// Changes the expiry of an existing key; its value is written again, with the new version.
    pub(crate) fn set_expiry(&mut self, key: &'r [u8], expires_at: Option<u64>) -> Result<(), Stop> {
        let Some(record) = self.record(key)? else { return Ok(()) };
        // A hash whose fields have their own expiry times keeps the key's expiry in its metadata.
        if let Some(all) = self.hash_with_times(key) {
            return self.set_hash_expiry(key, &all, expires_at);
        }

        self.put_value(key, Value::Owned(record.value), expires_at, record.value_type);
        Ok(())
    }

    /// Deletes the key if it exists; returns whether it did.
    pub(crate) fn delete_present(&mut self, key: &'r [u8]) -> Result<bool, Stop> {
        let Some(meta) = self.meta(key)? else { return Ok(false) };

        // Only a key that is not a plain string needs a second lookup, to purge its separately stored
        // elements.
        if meta.value_type != ValueType::String {
            self.prepare_overwrite(key)?;
        }

        self.delete(key);
        Ok(true)
    }

    /// Deletes the key. If the command has read a collection under it whose elements are stored as separate entries,
    /// those are purged too.
    pub(crate) fn delete(&mut self, key: &'r [u8]) {
        self.purge_replaced_elements(key, &[]);
        self.effects.push(Effect::Delete { key: Value::Borrowed(key) });
    }
}

/// Decodes the elements of a collection that is stored entirely in the value of `record` (the packed
/// encoding).
pub(crate) fn read_packed(key: &[u8], record: Record) -> Result<Packed, Stop> {
    let in_pairs = matches!(record.value_type, ValueType::Hash | ValueType::SortedSet);
    let problem = match Packed::read(record.value, record.expires_at) {
        Ok(packed) if !in_pairs || packed.len().is_multiple_of(2) => return Ok(packed),
        Ok(_) | Err(Unreadable::Damaged) => "is damaged".to_owned(),
        Err(Unreadable::Encoding(other)) => {
            format!("has the encoding {other}, which this release cannot read")
        }
    };

    Err(damaged(key, &problem))
}

/// Returns the error for a value that cannot be read. `wrong` completes the sentence, for example "is
/// damaged".
pub(crate) fn damaged(key: &[u8], wrong: &str) -> Stop {
    let key = key.get(..QUOTED_BYTES_MAX).unwrap_or(key).escape_ascii();
    let text = format!("ERR the value of the key '{key}' {wrong}");
    ErrorReply::new(text).because_of(Cause::Storage).into()
}
