//! An in-memory namespace that runs commands as a shard does.

use crate::elements::Elements;
use kvorum_model::{
    Args, DataFn, Effect, Effects, ElementChanges, ElementKey, ElementRange, Hints, Incarnation, Label,
    LongReply, LongReplyFn, Meta, Pace, PackedLimits, Record, Reply, Run, ScriptCall, StagedView, Staging,
    Stop, StringWrite, Value, ValueType, View, ViewSettings, Visit, WRITE_OVERHEAD_BYTES, WriteLimits,
    evaluate_at, no_scripts, resolve, slot,
};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

/// The page size for long replies. It holds only a few elements, so that most replies have several pages.
const PAGE_BYTES: u64 = 300;

/// Keys and their records. The test sets `now_ms`, and each command with effects increments the version.
#[derive(Default)]
pub(crate) struct Store {
    keys: BTreeMap<Vec<u8>, Record>,
    last_version: u64,
    pub(crate) now_ms: u64,
    /// The number of commands run so far, used as the random seed of each command.
    commands: Cell<u64>,
    /// Keys whose next read is a cache miss.
    cold: RefCell<BTreeSet<Vec<u8>>>,
    /// The keys that were read.
    read: RefCell<BTreeSet<Vec<u8>>>,
    /// The elements of the collections that store each element as a separate entry.
    elements: Elements,
    /// The number of reply pages that were checked.
    pub(crate) pages: Cell<u64>,
    /// The size limits up to which a collection is packed, that is, stored with all its elements as the value
    /// of its key.
    pub(crate) limits: Option<PackedLimits>,
    /// The limits that commands see. The store itself accepts effects of any size.
    pub(crate) write_limits: Option<WriteLimits>,
    /// Whether commands are evaluated as long commands. The collections that they create must be packed.
    pub(crate) is_long: bool,
    /// The number of evaluations that have stopped at a cache miss.
    pub(crate) prefetches: Cell<usize>,
}

impl View for Store {
    fn settings(&self) -> ViewSettings {
        ViewSettings {
            reply_bytes_max: 1 << 26,
            write_limits: self.write_limits.unwrap_or(WriteLimits::NONE),
            packed_limits: self.limits,
            ..ViewSettings::UNLIMITED
        }
    }

    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        self.read.borrow_mut().insert(key.to_vec());
        if self.cold.borrow_mut().remove(key) {
            return Err(Stop::WouldRead);
        }
        Ok(self.keys.get(key).cloned())
    }

    fn element(&self, key: &ElementKey<'_>) -> Result<Option<bytes::Bytes>, Stop> {
        self.elements.get(key)
    }

    fn elements(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        self.elements.visit(range, each)
    }

    /// Treats each hash slot as a separate shard, although the test store keeps the data of all slots
    /// together.
    fn shard(&self, key: &[u8]) -> u16 {
        slot(key)
    }

    fn next_version(&self, _key: &[u8]) -> u64 {
        self.last_version + 1
    }

    fn seed(&self) -> u64 {
        self.commands.get()
    }

    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        Ok(self.get(key)?.as_ref().map(Record::meta))
    }

    fn expose_versions(&self) {}

    fn has_all_slots(&self) -> Result<bool, Stop> {
        Ok(false)
    }

    fn expired(&self, _key: &[u8]) -> Result<Option<Record>, Stop> {
        Ok(None)
    }

    fn note_expired(&self, _last_ms: u64) {}

    fn expiry_time(&self, now_ms: u64) -> u64 {
        now_ms
    }

    fn label(&self, _key: &[u8]) -> Label {
        Label::Stable
    }

    fn idle_ms(&self, _key: &[u8]) -> Result<u64, Stop> {
        Ok(0)
    }

    fn accesses(&self, _key: &[u8]) -> Result<u64, Stop> {
        Ok(0)
    }

    fn run_script(&self, _: &ScriptCall<'_>, _: u64, _: &mut Effects<'_>) -> Result<Reply, Stop> {
        Err(no_scripts())
    }
}

impl Hints for Store {}

impl Staging for Store {
    fn short_elements_max(&self) -> usize {
        0
    }

    fn begin(&self, _owner: &[u8]) -> Result<Incarnation, Stop> {
        panic!("the test store cannot stage elements")
    }

    fn write(&self, _owner: &[u8], _piece: &ElementChanges<'_>) -> Result<(), Stop> {
        panic!("the test store cannot stage elements")
    }
}

/// The reply of a command, and its effects as text.
#[derive(Debug, PartialEq)]
pub(crate) struct Outcome {
    pub(crate) reply: Reply,
    pub(crate) effects: Vec<String>,
    /// The number of changed storage entries inside collections: elements, records of the owning key, and
    /// range deletions.
    pub(crate) elements: usize,
}

impl Store {
    /// A store whose next version follows `version`.
    pub(crate) fn after(version: u64) -> Store {
        Store { last_version: version, ..Store::default() }
    }

    /// Creates an empty store that keeps a collection in a single value as long as it is within `limits`.
    pub(crate) fn packing(limits: Option<PackedLimits>) -> Store {
        Store { limits, now_ms: 1_000_000, ..Store::default() }
    }

    /// Returns the number of element entries read since the last call.
    pub(crate) fn take_looked_at(&self) -> usize {
        self.elements.looked_at.take()
    }

    /// Returns the number of tombstones within the ranges read since the last call.
    pub(crate) fn take_tombstones(&self) -> usize {
        self.elements.tombstones.take()
    }

    /// Runs a command whose words are separated by spaces, and returns its reply.
    pub(crate) fn call(&mut self, line: &str) -> Reply {
        let words: Vec<&[u8]> = line.split_whitespace().map(str::as_bytes).collect();
        self.run(&words).reply
    }

    /// Inserts a record of any type directly.
    pub(crate) fn plant(&mut self, key: &[u8], record: Record) {
        self.keys.insert(key.to_vec(), record);
    }

    /// Whether a key expires within `margin_ms` of `time_ms`, before or after.
    pub(crate) fn expires_near(&self, time_ms: u64, margin_ms: u64) -> bool {
        self.keys
            .values()
            .filter_map(|record| record.expires_at)
            .any(|end| end.abs_diff(time_ms) <= margin_ms)
    }

    /// Runs one command and checks the invariants of every command: the same view gives the same outcome, an
    /// error has no effects, and waiting for the disk does not change the outcome.
    pub(crate) fn run(&mut self, words: &[&[u8]]) -> Outcome {
        let (reply, mut effects) = self.checked(words, self);
        effects.settle_incarnations(0, |key| self.next_version(key));
        let shown = effects.as_slice().iter().map(show_effect).collect();
        self.store(&effects);
        Outcome { reply, effects: shown, elements: effects.elements().len() }
    }

    /// Runs commands as one transaction: each sees the ones before it, and only a key's last effect is stored.
    pub(crate) fn transaction(&mut self, commands: &[Vec<&[u8]>]) -> (Vec<Reply>, Vec<String>) {
        let (mut replies, mut all, mut incarnations) = (Vec::new(), Effects::new(), 0);
        for words in commands {
            // `checked` advances the store's seed before it runs the command.
            let seed = self.seed() + 1;
            let overlay =
                StagedView { below: self, effects: &all, seed, scripts: Some(&|_, _, _| Err(no_scripts())) };
            let (reply, mut effects) = self.checked(words, &overlay);
            let before = incarnations;
            incarnations += effects.requested_incarnations();
            effects.settle_incarnations(before, |key| self.next_version(key));
            all.extend(effects);
            replies.push(reply);
        }
        let shown = all.as_slice().iter().map(show_effect).collect();
        self.store(&all);
        (replies, shown)
    }

    /// Returns the contents of all keys with their versions set to 0, so that stores can be compared.
    pub(crate) fn contents(&self) -> BTreeMap<&[u8], Record> {
        let content = |record: &Record| Record { version: 0, ..record.clone() };
        self.keys.iter().map(|(key, record)| (key.as_slice(), content(record))).collect()
    }

    fn checked<'r>(&self, words: &'r [&'r [u8]], view: &dyn View) -> (Reply, Effects<'r>) {
        self.commands.set(self.commands.get() + 1);
        let args = Args::new(words);
        let spec = match resolve(args) {
            Ok(spec) => spec,
            Err(error) => return (Reply::Error(error), Effects::new()),
        };
        let run = match spec.run {
            Run::Data(run) => run,
            Run::Answer(run) => return (run(args).unwrap_or_else(Reply::Error), Effects::new()),
            other => panic!("{} is run elsewhere: {other:?}", spec.name),
        };
        let keys: BTreeSet<_> = spec.keys_of(args).map(<[u8]>::to_vec).collect();
        let warm = self.settle(run, args, view);
        self.cold.borrow_mut().clone_from(&keys);
        self.cold.borrow_mut().extend(self.read.borrow().iter().cloned());
        self.elements.cool();
        let again = self.settle(run, args, view);
        self.cold.borrow_mut().clear();
        self.elements.warm();
        assert_eq!(warm.0, again.0, "a second evaluation answers differently: {words:?}");
        assert_eq!(warm.1.as_slice(), again.1.as_slice(), "a second evaluation does otherwise: {words:?}");
        assert_eq!(warm.1.elements(), again.1.elements(), "a second evaluation does otherwise: {words:?}");
        for (_, change) in warm.1.elements().iter() {
            // A command that changes an element must also write the collection's own key, which carries the
            // version of the whole collection.
            assert!(warm.1.contains(change.owner.as_slice()), "elements without their collection: {words:?}");
        }
        assert!(spec.is_write() || warm.1.is_empty(), "a reading command has effects: {words:?}");
        for effect in warm.1.as_slice() {
            assert!(keys.contains(effect.key()), "an effect on a key that routing does not know: {words:?}");
        }
        if let Some(tell) = spec.long_reply {
            self.check_pages(tell, args, view, &warm.0);
        }
        let made_in = spec.keys_of(args).next().filter(|_| spec.makes_keys(args)).map(slot);
        assert!(
            self.read.borrow().iter().all(|key| keys.contains(key) || made_in == Some(slot(key))),
            "reads a key that routing does not know: {words:?}"
        );
        self.read.borrow_mut().clear();
        if let Some(write) = spec.writes_string.and_then(|write| write(args, self.now_ms)) {
            let StringWrite { value, expires_at } = write;
            let (key, value) = (Value::Borrowed(args.at(1)), Value::Borrowed(value));
            let put = Effect::Put { key, value, expires_at, value_type: ValueType::String };
            assert_eq!(warm.0, Reply::Ok, "written plainly, but answered otherwise: {words:?}");
            assert_eq!(warm.1.as_slice(), [put], "written plainly, but evaluated otherwise: {words:?}");
            assert!(warm.1.elements().is_empty(), "written plainly in spite of elements: {words:?}");
        }
        warm
    }

    /// Asserts that the paged reply equals the reply built in one piece.
    fn check_pages(&self, tell: LongReplyFn, args: Args<'_>, view: &dyn View, whole: &Reply) {
        let Ok(Some(mut long)) = LongReply::begin(tell, args, view, self.now_ms) else { return };
        let mut all = long.next(view, self.now_ms, PAGE_BYTES).unwrap();
        while long.left() > 0 {
            self.pages.set(self.pages.get() + 1);
            match (&mut all, long.next(view, self.now_ms, PAGE_BYTES).unwrap()) {
                (Reply::Array(all), Reply::Array(page)) | (Reply::Set(all), Reply::Set(page)) => {
                    all.extend(page);
                }
                (Reply::Map(all), Reply::Map(page)) | (Reply::Pairs(all), Reply::Pairs(page)) => {
                    all.extend(page);
                }
                (all, page) => panic!("{args:?}: {page:?} follows {all:?}"),
            }
        }
        assert_eq!(all, *whole, "page by page {args:?} answers differently");
    }

    /// Evaluates a command repeatedly until none of its reads misses the cache.
    fn settle<'r>(&self, run: DataFn, args: Args<'r>, view: &dyn View) -> (Reply, Effects<'r>) {
        let mut effects = Effects::new();
        loop {
            let pace = if self.is_long { Pace::Long(self) } else { Pace::Unlimited };
            let outcome = evaluate_at(pace, run, args, view, self.now_ms, &mut effects);
            match outcome {
                Ok(Reply::Strings(strings)) => return (strings.unpack(), effects),
                Ok(reply) => {
                    assert!(!reply.is_error() || effects.is_empty(), "an error with effects: {args:?}");
                    return (reply, effects);
                }
                Err(stop) => {
                    assert!(effects.is_empty(), "{stop:?} with effects: {args:?}");
                    if let Stop::Error(error) = stop {
                        return (Reply::Error(error), effects);
                    }
                    self.prefetches.update(|count| count + 1);
                }
            }
        }
    }

    fn store(&mut self, effects: &Effects<'_>) {
        if effects.is_empty() {
            return;
        }
        let sizes = effects.elements().iter().map(|(key, change)| {
            (key.len() + change.value.as_ref().map_or(0, |value| value.as_slice().len())) as u64
                + WRITE_OVERHEAD_BYTES
        });
        assert_eq!(effects.elements().batch_bytes(), sizes.sum::<u64>(), "the running total is wrong");
        self.last_version += 1;
        for effect in effects.as_slice() {
            match effect {
                Effect::Put { key, value, expires_at, value_type } => {
                    let (value, version) = (value.to_bytes(), self.last_version);
                    let record = Record { version, value, expires_at: *expires_at, value_type: *value_type };
                    self.keys.insert(key.as_slice().to_vec(), record);
                }
                Effect::Delete { key } => {
                    self.keys.remove(key.as_slice());
                }
            }
        }
        self.elements.apply(effects.elements());
        self.elements.check(self.keys.values());
    }

    /// Returns the number of stored entries that belong to a collection to which no key refers any more.
    pub(crate) fn orphans(&self) -> usize {
        self.elements.orphans(self.keys.values())
    }
}

/// Formats bytes as a quoted, escaped string.
pub(crate) fn quote(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}

fn show_effect(effect: &Effect<'_>) -> String {
    match effect {
        Effect::Delete { key } => format!("delete {}", quote(key.as_slice())),
        Effect::Put { key, value, expires_at, value_type } => {
            let until = expires_at.map_or(String::new(), |at| format!(" until {at}"));
            let kind = if *value_type == ValueType::String {
                String::new()
            } else {
                format!(" tag {}", value_type.tag())
            };
            format!("put {} {}{until}{kind}", quote(key.as_slice()), quote(value.as_slice()))
        }
    }
}

/// A reply on one line.
pub(crate) fn show(reply: &Reply) -> String {
    let list = |all: &[Reply]| all.iter().map(show).collect::<Vec<_>>().join(", ");
    match reply {
        Reply::Ok => "OK".into(),
        Reply::Simple(text) => text.to_string(),
        Reply::Error(error) => format!("! {error}"),
        Reply::Integer(number) => format!("{number}"),
        Reply::Bulk(bytes) => quote(bytes),
        Reply::Nil => "nil".into(),
        Reply::NilArray => "nil array".into(),
        Reply::Array(all) => format!("[{}]", list(all)),
        Reply::Strings(strings) => show(&strings.unpack()),
        Reply::Set(all) => format!("~[{}]", list(all)),
        Reply::Map(pairs) | Reply::ByKey(pairs) => {
            let pairs: Vec<_> =
                pairs.iter().map(|(key, value)| format!("{}: {}", show(key), show(value))).collect();
            format!("{{{}}}", pairs.join(", "))
        }
        Reply::Pairs(pairs) => {
            let pairs: Vec<_> =
                pairs.iter().map(|(first, second)| format!("({} {})", show(first), show(second))).collect();
            format!("[{}]", pairs.join(", "))
        }
        Reply::Double(number) => format!("{number:?}"),
        Reply::Decimal(number) => kvorum_model::decimal_text(*number),
        Reply::Boolean(truth) => format!("{truth}"),
        Reply::Verbatim(text) => quote(text.as_bytes()),
        Reply::ByProtocol(both) => format!("{} or in RESP3 {}", show(&both[0]), show(&both[1])),
        Reply::Publishing(publishing) => show(&publishing.reply),
    }
}
