//! The specification of a command in the table.

use crate::args::Args;
use crate::element::LongReplyFn;
use crate::error::ErrorReply;
use crate::event::{EventOrder, EventsFn, named_after_command};
use crate::reply::Reply;

pub(crate) mod argument;
pub(crate) mod blocking;
pub(crate) mod flags;
pub(crate) mod keys;
mod session_command;

pub use crate::context::DataFn;
use argument::Argument;
use blocking::{Blocking, ParseFn, UndoFn};
use flags::{Categories, Flags, Group};
use keys::{KeyPlace, KeySpec, Keys};
pub use session_command::SessionCommand;

/// A command whose reply depends only on its words. The arity has already been checked.
pub type AnswerFn = fn(Args<'_>) -> Result<Reply, ErrorReply>;

/// Returns the string that a command writes to its key (word 1), if the write depends only on the words and
/// the time and the reply is `OK`. Returns `None` if the command has to be evaluated, because of its options
/// or to produce an error.
pub type StringWriteFn = for<'r> fn(Args<'r>, u64) -> Option<StringWrite<'r>>;

/// Returns the access flags that apply to a command's only key with these arguments. The result may depend
/// only on the optional arguments, because the server caches it for calls that have none.
pub type KeyAccessFn = fn(Args<'_>) -> &'static [&'static str];

/// An unconditional write of a string, independent of the key's previous value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StringWrite<'r> {
    /// The value.
    pub value: &'r [u8],
    /// Expiry in absolute Unix milliseconds, after the time of the write.
    pub expires_at: Option<u64>,
}

/// How a command is executed.
#[derive(Debug, Clone, Copy)]
pub enum Run {
    /// The command is executed on the shards of its keys, by [`evaluate`](crate::evaluate).
    Data(DataFn),
    /// The node executes the command over all keys of the namespace, as for `SCAN` or `FLUSHDB`.
    Keyspace(Keyspace),
    /// The server executes the command itself, because it concerns the connection or the process.
    Session(SessionCommand),
    /// The command can be executed anywhere, because its reply depends only on its arguments (`PING`, `ECHO`,
    /// `COMMAND …`, `… HELP`).
    Answer(AnswerFn),
    /// The command only groups subcommands, as `CLIENT` does. [`resolve`](crate::resolve) never returns such
    /// a command.
    Container,
}

/// Commands over all keys of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "each is the Redis command of this name")]
pub enum Keyspace {
    Scan,
    Keys,
    DbSize,
    RandomKey,
    FlushDb,
    FlushAll,
}

/// Whether a command can be used in an available namespace, which is replicated without a leader.
#[derive(Debug, Clone, Copy)]
pub enum Available {
    /// The command is allowed in an available (leaderless) namespace: it neither reads before it writes nor
    /// promises atomicity over several keys.
    Yes,
    /// The command is refused in an available (leaderless) namespace.
    No,
    /// The command is allowed in an available (leaderless) namespace only with some options. The function
    /// returns what the write depends on with the given arguments.
    If(fn(Args<'_>) -> Dependence),
}

/// The part of a key's previous state that a write depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dependence {
    /// The write is blind.
    Nothing,
    /// The write has a condition on the version.
    Version,
    /// The write needs the value, the expiry or the existence of the key.
    Contents,
}

impl Dependence {
    /// Checks that an available (leaderless) namespace can honour such a write. Its replicas agree on no order, so two
    /// writes can pass the same condition. That loses nothing only if the namespace keeps the loser as a sibling.
    ///
    /// # Errors
    /// `ERR needs a strong namespace`.
    pub fn check_available(self, keeps_siblings: bool) -> Result<(), ErrorReply> {
        match self {
            Dependence::Nothing => Ok(()),
            Dependence::Version if keeps_siblings => Ok(()),
            Dependence::Version => {
                Err(ErrorReply::new("ERR needs a strong namespace, or one with the setting conflicts keep"))
            }
            Dependence::Contents => Err(ErrorReply::needs_strong()),
        }
    }
}

/// One command (or subcommand) of the table.
#[derive(Debug, Clone, Copy)]
pub struct CommandSpec {
    /// The name in lower case. A subcommand's name includes its container: `client|setname`.
    pub name: &'static str,
    /// The number of words, including the name and subcommand. A negative arity `-n` means at least `n`
    /// words.
    pub arity: i32,
    /// The command's flags, both those of Redis and internal ones.
    pub flags: Flags,
    /// Access categories, except those that follow from the flags: see [`all_categories`](CommandSpec::all_categories).
    pub categories: Categories,
    /// The index of the first key, or 0 if there are no keys at fixed indexes.
    pub first_key: i32,
    /// The index of the last key. Negative indexes count from the end (−1 is the last word). Differs from
    /// `first_key` whenever the command can have several keys.
    pub last_key: i32,
    /// Words from one key to the next.
    pub key_step: i32,
    /// How the command accesses its keys, as named in `COMMAND`'s key specifications: `RO access`, `RW
    /// update`, …
    pub key_flags: &'static [&'static str],
    /// Key specifications for commands that a single key range cannot describe, because their keys are
    /// accessed differently or are not at fixed indexes. Empty for most commands.
    pub key_specs: &'static [KeySpec],
    /// Hints for clients that spread commands over nodes.
    pub tips: &'static [&'static str],
    /// The command's group in `COMMAND DOCS`.
    pub group: Group,
    /// The Redis version that introduced the command, or Kvorum's version for a command that Redis does not
    /// have.
    pub since: &'static str,
    /// A one-sentence description.
    pub summary: &'static str,
    /// The time complexity.
    pub complexity: &'static str,
    /// The grammar of the command's arguments.
    pub arguments: &'static [Argument],
    /// The Redis version that deprecated the command, and its replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// How the command differs from the Redis command of the same name; empty if it does not.
    pub differs: &'static str,
    /// Whether the command can be used in an available namespace, which is replicated without a leader.
    pub available: Available,
    /// The command's subcommands, such as `CLIENT SETNAME` for `CLIENT`.
    pub subcommands: &'static [CommandSpec],
    /// Whether the reply is always the string under the command's only key (word 1), or nil. Such a command
    /// needs no evaluation.
    pub reads_string: bool,
    /// The function that prepares a paged reply, or `None` if the reply is always built in one piece. See
    /// [`LongReply`](crate::LongReply).
    pub long_reply: Option<LongReplyFn>,
    /// Set for commands that usually overwrite a whole string without reading the old value. Such writes need
    /// no evaluation.
    pub writes_string: Option<StringWriteFn>,
    /// The keyspace events for each key that the command changes.
    pub(crate) events: EventsFn,
    /// The order of the events, if the command changes several keys.
    pub(crate) event_order: EventOrder,
    /// Set for data commands with the flag `BLOCKING`: see [`BlockingCall`](crate::BlockingCall).
    pub(crate) blocking: Option<Blocking>,
    /// Set if the options decide which permissions the command needs for its key. Replaces `key_flags` in
    /// access checks.
    pub key_access: Option<KeyAccessFn>,
    /// Returns whether a command that the server executes, and that has no keys, reads or changes the selected
    /// namespace with these arguments. See [`uses_selected_namespace`](CommandSpec::uses_selected_namespace).
    pub(crate) uses_namespace: fn(Args<'_>) -> bool,
    /// Returns whether the command, with these arguments, may return or compare a key's version. A long-running
    /// script with such a command runs under the latches, because speculative writes have no versions yet.
    pub uses_version: fn(Args<'_>) -> bool,
    /// Whether the reply is the version of the first key, or an array with that version in second place.
    pub reports_version: bool,
    /// Whether the reply depends on the access counts or times of the key's leader.
    pub reads_access_count: bool,
    /// The command whose ACL permission also covers this one, which is an extended form of it.
    pub permitted_as: Option<&'static str>,
    /// How the command is executed.
    pub run: Run,
}

impl CommandSpec {
    /// A command with neither keys nor flags; the other methods add them.
    pub(crate) const fn new(name: &'static str, arity: i32, group: Group, run: Run) -> CommandSpec {
        CommandSpec {
            name,
            arity,
            flags: Flags::NONE,
            categories: Categories::NONE,
            first_key: 0,
            last_key: 0,
            key_step: 0,
            key_flags: &[],
            key_specs: &[],
            tips: &[],
            group,
            since: "1.0.0",
            summary: "",
            complexity: "O(1)",
            arguments: &[],
            deprecated: None,
            differs: "",
            available: Available::Yes,
            subcommands: &[],
            reads_string: false,
            long_reply: None,
            writes_string: None,
            events: named_after_command,
            event_order: EventOrder::AsChanged,
            blocking: None,
            key_access: None,
            uses_namespace: |_| false,
            uses_version: |_| false,
            reports_version: false,
            reads_access_count: false,
            permitted_as: None,
            run,
        }
    }

    /// A single key right after the name.
    pub(crate) const fn key(self, access: &'static [&'static str]) -> CommandSpec {
        self.keys(1, 1, access)
    }

    /// Keys from word 1 to word `last`, `step` words apart.
    pub(crate) const fn keys(mut self, last: i32, step: i32, access: &'static [&'static str]) -> CommandSpec {
        self.first_key = 1;
        self.last_key = last;
        self.key_step = step;
        self.key_flags = access;
        self
    }

    /// Sets key specifications, for keys that differ in access or are not all at fixed indexes. Those at
    /// fixed indexes must come first and be contiguous.
    pub(crate) const fn key_specs(mut self, specs: &'static [KeySpec]) -> CommandSpec {
        self.key_specs = specs;

        // Start with `last_key` different from `first_key`, which marks a command that may have several keys.
        // The specifications with fixed indexes override these values below.
        self.first_key = 0;
        self.last_key = -1;
        self.key_step = 0;

        let mut index = 0;
        while index < specs.len() {
            if let KeyPlace::Range { first, last } = specs[index].place {
                if self.first_key == 0 {
                    self.first_key = first;
                }
                self.last_key = last;
                self.key_step = 1;
            }
            index += 1;
        }

        self
    }

    pub(crate) const fn flags(mut self, flags: Flags) -> CommandSpec {
        self.flags = flags;
        self
    }

    pub(crate) const fn category(mut self, categories: Categories) -> CommandSpec {
        self.categories = categories;
        self
    }

    pub(crate) const fn available(mut self, available: Available) -> CommandSpec {
        self.available = available;
        self
    }

    pub(crate) const fn docs(mut self, since: &'static str, summary: &'static str) -> CommandSpec {
        self.since = since;
        self.summary = summary;
        self
    }

    pub(crate) const fn costs(mut self, complexity: &'static str) -> CommandSpec {
        self.complexity = complexity;
        self
    }

    pub(crate) const fn arguments(mut self, arguments: &'static [Argument]) -> CommandSpec {
        self.arguments = arguments;
        self
    }

    pub(crate) const fn tips(mut self, tips: &'static [&'static str]) -> CommandSpec {
        self.tips = tips;
        self
    }

    pub(crate) const fn deprecated(mut self, since: &'static str, instead: &'static str) -> CommandSpec {
        self.deprecated = Some((since, instead));
        self
    }

    pub(crate) const fn differs(mut self, how: &'static str) -> CommandSpec {
        self.differs = how;
        self
    }

    pub(crate) const fn subcommands(mut self, subcommands: &'static [CommandSpec]) -> CommandSpec {
        self.subcommands = subcommands;
        self
    }

    pub(crate) const fn reads_string(mut self) -> CommandSpec {
        self.reads_string = true;
        self
    }

    pub(crate) const fn long_reply(mut self, tell: LongReplyFn) -> CommandSpec {
        self.long_reply = Some(tell);
        self
    }

    pub(crate) const fn writes_string(mut self, write: StringWriteFn) -> CommandSpec {
        self.writes_string = Some(write);
        self
    }

    pub(crate) const fn events(mut self, events: EventsFn) -> CommandSpec {
        self.events = events;
        self
    }

    pub(crate) const fn event_order(mut self, order: EventOrder) -> CommandSpec {
        self.event_order = order;
        self
    }

    pub(crate) const fn blocking(mut self, parse: ParseFn, undo: Option<UndoFn>) -> CommandSpec {
        self.blocking = Some(Blocking { parse, undo });
        self
    }

    pub(crate) const fn key_access(mut self, access: KeyAccessFn) -> CommandSpec {
        self.key_access = Some(access);
        self
    }

    pub(crate) const fn uses_namespace(mut self, uses: fn(Args<'_>) -> bool) -> CommandSpec {
        self.uses_namespace = uses;
        self
    }

    pub(crate) const fn uses_version(mut self, uses: fn(Args<'_>) -> bool) -> CommandSpec {
        self.uses_version = uses;
        self
    }

    pub(crate) const fn reports_version(mut self) -> CommandSpec {
        self.reports_version = true;
        self.uses_version(|_| true)
    }

    pub(crate) const fn reads_access_count(mut self) -> CommandSpec {
        self.reads_access_count = true;
        self
    }

    pub(crate) const fn permitted_as(mut self, name: &'static str) -> CommandSpec {
        self.permitted_as = Some(name);
        self
    }

    /// Returns whether `words`, the number of words including the name, satisfies the command's arity.
    #[inline]
    pub fn takes(&self, words: usize) -> bool {
        let wanted = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { words >= wanted } else { words == wanted }
    }

    /// Returns whether the command may change keys. A script counts as a write unless the command is
    /// read-only, because its effects are unknown before it runs.
    pub fn is_write(&self) -> bool {
        self.flags.has(Flags::WRITE) || self.runs_scripts() && !self.flags.has(Flags::READONLY)
    }

    /// Returns whether a namespace that has reached its `max-size` refuses the command.
    #[inline]
    pub fn needs_space(&self) -> bool {
        self.flags.has(Flags::DENYOOM) && !self.flags.has(Flags::MOVES)
    }

    /// Returns whether the command, with these arguments, reads or changes the keys, the history or the settings of
    /// the selected namespace. The ACL rule `db=` must then allow that namespace.
    pub fn uses_selected_namespace(&self, args: Args<'_>) -> bool {
        match self.run {
            Run::Data(_) | Run::Keyspace(_) => true,
            // Commands such as `SSUBSCRIBE` declare their shard channels as keys, but use no namespace.
            Run::Session(_) => {
                self.takes_keys() && !self.flags.has(Flags::PUBSUB) || (self.uses_namespace)(args)
            }
            Run::Answer(_) | Run::Container => false,
        }
    }

    /// Returns whether the command is `PUBLISH` or `SPUBLISH`.
    pub fn is_publish(&self) -> bool {
        matches!(self.run, Run::Session(SessionCommand::Publish | SessionCommand::SPublish))
    }

    /// Returns whether the command runs a script. A script may read and write keys that
    /// [`keys_of`](CommandSpec::keys_of) does not return, and may declare no keys at all.
    #[inline]
    pub fn runs_scripts(&self) -> bool {
        matches!((self.group, self.run), (Group::Scripting, Run::Data(_)))
    }

    /// Returns whether the command counts as a use of its keys, for eviction and `OBJECT IDLETIME`. A script uses keys
    /// only through its commands.
    #[inline]
    pub fn counts_as_use(&self) -> bool {
        !self.flags.has(Flags::KEEPS_IDLE) && !self.runs_scripts()
    }

    /// Returns whether this is the internal command for a whole `MULTI` block.
    #[inline]
    pub fn is_block(&self) -> bool {
        matches!((self.group, self.run), (Group::Transactions, Run::Data(_)))
    }

    /// Returns all ACL categories of the command, including those that follow from its flags. As in Redis, a command
    /// that runs scripts is not in `@read` even if it is read-only.
    pub fn all_categories(&self) -> Categories {
        let mut all = self.categories;
        let mut add = |when: bool, category| {
            if when {
                all = all.with(category);
            }
        };

        add(self.flags.has(Flags::WRITE), Categories::WRITE);
        add(self.flags.has(Flags::READONLY) && !self.runs_scripts(), Categories::READ);
        add(self.flags.has(Flags::ADMIN), Categories::ADMIN.with(Categories::DANGEROUS));
        add(self.flags.has(Flags::FAST), Categories::FAST);
        add(!self.flags.has(Flags::FAST), Categories::SLOW);
        all
    }

    /// Whether the command can have keys.
    pub fn takes_keys(&self) -> bool {
        self.first_key != 0 || !self.key_specs.is_empty()
    }

    /// Returns the keys among `args`. Returns none if the command has no keys or its key count is invalid;
    /// the command itself reports that error.
    #[inline]
    pub fn keys_of<'r>(&self, args: Args<'r>) -> impl Iterator<Item = &'r [u8]> + use<'r> {
        Keys::new(args, self.first_key, self.last_key, self.key_step, self.key_specs)
    }

    /// Returns the same keys as [`keys_of`](CommandSpec::keys_of), each with its access flags as named in key
    /// specifications.
    pub fn keys_with_access<'r>(
        &'static self,
        args: Args<'r>,
    ) -> impl Iterator<Item = (&'static [&'static str], &'r [u8])> + use<'r> {
        let uniform = self.key_specs.is_empty().then(|| self.keys_of(args));
        let uniform = uniform.into_iter().flatten().map(move |key| (self.key_flags, key));
        let listed = move |spec: &'static KeySpec| spec.words(args).map(move |key| (spec.access, key));
        uniform.chain(self.key_specs.iter().flat_map(listed))
    }

    /// Returns whether the command reads keys that [`keys_of`](CommandSpec::keys_of) does not return, because
    /// they are derived from the contents of the first key. They are in that key's slot. To read them
    /// consistently, the command needs exclusive access to the shard.
    #[inline]
    pub fn makes_keys(&self, args: Args<'_>) -> bool {
        self.runs_scripts()
            || self.key_specs.iter().any(|spec| matches!(spec.place, KeyPlace::Made(has) if has(args)))
    }

    /// Returns `ERR needs a strong namespace` unless the command can run with these arguments in an available
    /// (leaderless) namespace. `keeps_siblings` says whether that has the setting `conflicts keep`.
    pub fn check_available(&self, args: Args<'_>, keeps_siblings: bool) -> Result<(), ErrorReply> {
        match self.available {
            Available::Yes => Ok(()),
            Available::No => Err(ErrorReply::needs_strong()),
            Available::If(dependence) => dependence(args).check_available(keeps_siblings),
        }
    }
}
