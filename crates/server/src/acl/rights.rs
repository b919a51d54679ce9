//! The compiled permissions of a user. They are immutable, shared by the user's connections, and checked
//! before each command.

use super::commands::CommandSet;
use super::identity::Identity;
use super::key_access::{READ, WRITE, access};
use super::limits::Limits;
use super::namespaces::affects_all_namespaces;
use super::patterns::Pattern;
use super::selector::Selector;
use super::user::User;
use crate::acl::audit;
use crate::base::key_event::KeyEvent;
use bytes::Bytes;
use kvorum_model::{
    Args, CommandSpec, ErrorReply, Flags, Keyspace, Run, SessionCommand, cross_database_spec, find,
};
use kvorum_node::{NamespaceId, Node, STRONG_NAMESPACES};
use kvorum_standby::is_remote;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// The reason why a command is denied. With several selectors, the reason comes from the one that passed the
/// most checks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Denied {
    Command,
    /// The namespace that the command operates on or names is not allowed.
    Database,
    /// Access to a key is denied. The fields are the key's index among the command's keys, and its name.
    /// `Channel` holds the same for a channel.
    Key(usize, Bytes),
    Channel(usize, Bytes),
}

impl Denied {
    /// Returns the reason as it appears in `ACL LOG` and the audit log.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Denied::Command => "command",
            Denied::Database => "database",
            Denied::Key(..) => "key",
            Denied::Channel(..) => "channel",
        }
    }

    /// Returns the audit event. The caller adds the namespace and the client.
    pub(crate) fn event(&self, spec: &CommandSpec, user: &Bytes) -> audit::Event {
        let event = audit::Event::new("denied").with("user", user).with("command", spec.name);
        let event = event.with("reason", self.reason());
        match self {
            Denied::Command | Denied::Database => event,
            Denied::Key(_, name) | Denied::Channel(_, name) => event.with("object", name),
        }
    }

    /// Returns the name of the denied command, key or channel.
    pub(crate) fn object(&self, spec: &CommandSpec) -> Bytes {
        match self {
            Denied::Command | Denied::Database => Bytes::from_static(spec.name.as_bytes()),
            Denied::Key(_, name) | Denied::Channel(_, name) => name.clone(),
        }
    }
}

/// The namespaces that a selector allows.
#[derive(Debug, Default)]
pub(super) struct Databases {
    /// A bit for each built-in database, set if it is allowed.
    numbers: u64,
    names: Vec<Bytes>,
    /// Caches the id, plus one, of the namespace that was most recently found to be allowed by name. This is
    /// safe because a namespace id always refers to the same name.
    known: AtomicU32,
}

const _: () = assert!(STRONG_NAMESPACES <= 64);

impl Databases {
    /// Compiles the names in `db=` rules. Those that are numbers of built-in databases also get a bit in `numbers`.
    fn of(names: &[Bytes]) -> Databases {
        let number = |name: &Bytes| std::str::from_utf8(name).ok()?.parse::<u16>().ok();
        let numbers = names.iter().filter_map(number).filter(|number| *number < STRONG_NAMESPACES);
        let numbers = numbers.fold(0, |all, number| all | 1_u64 << number);
        Databases { numbers, names: names.to_vec(), known: AtomicU32::new(0) }
    }

    /// Returns whether a namespace is allowed. Built-in databases are checked by number, and others by name; the id of
    /// the last one that was allowed by name is cached.
    pub(super) fn has(&self, namespace: &Namespace<'_>) -> bool {
        if let Some(number) = namespace.id.number().filter(|number| *number < STRONG_NAMESPACES) {
            return self.numbers >> number & 1 == 1;
        }

        // Add one, because 0 means that nothing is cached.
        let id = u32::from(namespace.id.id()) + 1;
        if self.known.load(Relaxed) == id {
            return true;
        }

        let is_named = self.names.iter().any(|name| *name == (namespace.name)());
        if is_named {
            self.known.store(id, Relaxed);
        }
        is_named
    }
}

/// The namespace of a command, with a function that looks up its name.
#[derive(Clone, Copy)]
pub(crate) struct Namespace<'n> {
    pub(crate) id: NamespaceId,
    pub(crate) name: &'n dyn Fn() -> String,
}

/// An ACL selector (a set of rules that are evaluated together), compiled for fast checks.
#[derive(Debug)]
pub(super) struct CompiledSelector {
    pub(super) commands: CommandSet,
    /// The allowed key patterns with their access masks, or `None` for all keys.
    pub(super) keys: Option<Vec<(u8, Pattern)>>,
    /// The allowed channel patterns, or `None` for all channels.
    channels: Option<Vec<(Bytes, Pattern)>>,
    /// The allowed namespaces, or `None` for all namespaces.
    pub(super) databases: Option<Databases>,
}

/// The permissions of a user. The default value allows nothing.
#[derive(Debug, Default)]
pub(crate) struct Rights {
    /// Whether the user may run every command on all keys, channels and namespaces.
    is_all: bool,
    user: Identity,
    pub(crate) limits: Limits,
    pub(super) selectors: Vec<CompiledSelector>,
    /// The user's name and rules, without passwords, as they are sent to the nodes that run the user's
    /// scripts.
    script_rules: Option<Bytes>,
}

/// Returns the access (read or write) that a command needs to all keys of its namespace, if it affects them
/// without naming any, as `FLUSHDB` and `RANDOMKEY` do.
fn access_to_all_keys(spec: &CommandSpec) -> Option<u8> {
    match spec.run {
        Run::Keyspace(Keyspace::FlushDb | Keyspace::FlushAll) => Some(WRITE),
        Run::Keyspace(Keyspace::RandomKey) => Some(READ),
        Run::Session(SessionCommand::ClusterGetKeysInSlot | SessionCommand::ClusterCountKeysInSlot) => {
            Some(READ)
        }
        _ => None,
    }
}

/// Returns the name or URL of the namespace with which `STANDBY ADD` or `STANDBY FOLLOW` links the selected one.
fn linked_address<'r>(spec: &CommandSpec, args: Args<'r>) -> Option<&'r str> {
    let is_link = matches!(spec.run, Run::Session(SessionCommand::Standby))
        && (args.at(1).eq_ignore_ascii_case(b"ADD") || args.at(1).eq_ignore_ascii_case(b"FOLLOW"));
    if is_link { std::str::from_utf8(args.get(2)?).ok() } else { None }
}

/// Returns the namespace that a command names in its arguments, which the user must be allowed to use.
fn namespace_in_arguments<'r>(spec: &CommandSpec, args: Args<'r>) -> Option<&'r [u8]> {
    match spec.run {
        Run::Session(SessionCommand::Select) => args.get(1),
        // The channel of a keyspace notification contains the name of a namespace.
        Run::Session(SessionCommand::Publish) => Some(KeyEvent::parse(args.get(1)?, b"")?.namespace),
        Run::Session(SessionCommand::Standby) => linked_address(spec, args).map(str::as_bytes),
        Run::Session(SessionCommand::Move) => args.get(2),
        Run::Session(
            SessionCommand::NamespaceCreate | SessionCommand::NamespaceSet | SessionCommand::NamespaceDrop,
        ) => args.get(2),
        // This is `COPY` with the option `DB`.
        _ if cross_database_spec(spec, args).is_some() => destination_of_copy(args),
        _ => None,
    }
}

/// Returns the namespace in the last option `DB` of `COPY`. The options are read from the front, as the command reads
/// them, because a namespace may itself be named `db`.
fn destination_of_copy<'r>(args: Args<'r>) -> Option<&'r [u8]> {
    let mut destination = None;
    let mut options = args.from(3).iter();
    while let Some(word) = options.next() {
        if word.eq_ignore_ascii_case(b"DB") {
            destination = options.next().copied().or(destination);
        }
    }
    destination
}

/// Returns whether the command is a `CONFIG SET` of `requirepass`.
fn sets_default_password(spec: &CommandSpec, args: Args<'_>) -> bool {
    matches!(spec.run, Run::Session(SessionCommand::ConfigSet))
        && args.from(2).iter().step_by(2).any(|name| name.eq_ignore_ascii_case(b"requirepass"))
}

impl CompiledSelector {
    /// Compiles a selector. Returns `None` if it grants nothing because of a rule of a later release.
    fn of(selector: &Selector) -> Option<CompiledSelector> {
        let keys = selector.keys.iter().map(|(access, pattern)| (*access, Pattern::new(pattern)));
        let mut keys: Vec<_> = keys.collect();
        // Try glob patterns last, because they are the slowest to match.
        keys.sort_by_key(|(_, pattern)| matches!(pattern, Pattern::Glob(_)));

        let channels = selector.channels.iter().map(|pattern| (pattern.clone(), Pattern::new(pattern)));
        let commands = selector.commands.compile()?;
        if selector.is_unknown {
            return None;
        }

        Some(CompiledSelector {
            commands,
            keys: (!selector.all_keys).then_some(keys),
            channels: (!selector.all_channels).then(|| channels.collect()),
            databases: selector.databases.as_deref().map(Databases::of),
        })
    }

    /// Returns whether one key pattern matches `key` and grants all of `access`. Any pattern grants the mask 0.
    pub(super) fn may_access_key(&self, key: &[u8], access: u8) -> bool {
        let matches = |(allowed, pattern): &(u8, Pattern)| allowed & access == access && pattern.matches(key);
        self.keys.as_ref().is_none_or(|keys| keys.iter().any(matches))
    }

    pub(super) fn may_access_all_keys(&self, access: u8) -> bool {
        let matches =
            |(allowed, pattern): &(u8, Pattern)| allowed & access == access && *pattern == Pattern::All;
        self.keys.as_ref().is_none_or(|keys| keys.iter().any(matches))
    }

    pub(super) fn may_use_namespace(&self, database: &[u8]) -> bool {
        self.databases.as_ref().is_none_or(|databases| databases.names.iter().any(|name| name == database))
    }

    /// Returns whether the selector allows a channel. A subscriber's pattern must literally equal an allowed one.
    pub(super) fn may_use_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        let matches = |(text, pattern): &(Bytes, Pattern)| {
            if is_pattern { text == channel } else { pattern.matches(channel) }
        };
        self.channels.as_ref().is_none_or(|channels| channels.iter().any(matches))
    }

    /// Whether the selector is confined to a part of the data. One without any key pattern is meant for an operator's tool.
    fn is_tenant(&self) -> bool {
        let has_patterns = self.keys.as_ref().is_some_and(|patterns| !patterns.is_empty());
        self.databases.is_some() || has_patterns && !self.may_access_all_keys(READ | WRITE)
    }

    /// Whether the selector covers all data and may manage users, so that no credential would give it more.
    fn is_administrator(&self) -> bool {
        self.databases.is_none()
            && self.may_access_all_keys(READ | WRITE)
            && find(b"acl|setuser").is_some_and(|spec| self.commands.has(spec, Args::new(&[])))
    }

    /// Checks whether this selector alone allows a command: the command itself, then its namespaces, keys and channels.
    /// The error is the first check that fails. Commands through which a user could gain more access need further
    /// rights.
    ///
    /// A selector is one set of a user's rules; its `databases`, `keys` or `channels` are `None` if it allows all.
    fn check(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        namespace: Namespace<'_>,
    ) -> Result<(), Denied> {
        if !spec.flags.has(Flags::NO_AUTH) && !self.commands.has(spec, args) {
            return Err(Denied::Command);
        }

        // For a standby link to another cluster, the node logs in at the given address with its own credentials.
        if linked_address(spec, args).is_some_and(is_remote) && !self.is_administrator() {
            return Err(Denied::Command);
        }

        // A standby link of the whole cluster replaces the cluster's users.
        if matches!(spec.run, Run::Session(SessionCommand::Standby))
            && args.at(1).eq_ignore_ascii_case(b"CLUSTER")
            && !self.is_administrator()
        {
            return Err(Denied::Command);
        }

        // A user who is confined to a part of the data could set `requirepass`, and then log in as `default`.
        if sets_default_password(spec, args) && self.is_tenant() {
            return Err(Denied::Command);
        }

        if let Some(databases) = &self.databases {
            let is_flush_all = matches!(spec.run, Run::Keyspace(Keyspace::FlushAll));
            // `FLUSHALL` needs every built-in database, each of which has one bit.
            let all_numbered = u64::MAX >> (64 - u32::from(STRONG_NAMESPACES));
            let is_allowed = if is_flush_all {
                databases.numbers == all_numbered
            } else {
                !spec.uses_selected_namespace(args) || databases.has(&namespace)
            };
            let names_other =
                namespace_in_arguments(spec, args).is_some_and(|name| !self.may_use_namespace(name));
            if !is_allowed || names_other || affects_all_namespaces(spec, args) {
                return Err(Denied::Database);
            }
        }

        if self.keys.is_some() {
            self.check_keys(spec, args)?;
        }
        if self.channels.is_some() {
            self.check_channels(spec, args)?;
        }
        Ok(())
    }

    /// Checks that the selector grants the access that a command needs to each of its keys. A command such as
    /// `FLUSHDB`, which affects keys without naming them, needs that access to all keys.
    fn check_keys(&self, spec: &'static CommandSpec, args: Args<'_>) -> Result<(), Denied> {
        if access_to_all_keys(spec).is_some_and(|access| !self.may_access_all_keys(access)) {
            return Err(Denied::Key(0, Bytes::from_static(b"*")));
        }

        for (index, (flags, key)) in spec.keys_with_access(args).enumerate() {
            let is_key = !flags.contains(&"not_key");
            if is_key && !self.may_access_key(key, access(spec, args, flags)) {
                return Err(Denied::Key(index, Bytes::copy_from_slice(key)));
            }
        }
        Ok(())
    }

    /// Checks that the selector allows the channels to which a command publishes or subscribes. A pattern of
    /// `PSUBSCRIBE` must literally equal an allowed one. Other commands pass.
    fn check_channels(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), Denied> {
        use SessionCommand::{PSubscribe, Publish, SPublish, SSubscribe, Subscribe};
        let Run::Session(command) = spec.run else { return Ok(()) };
        let (names, is_pattern) = match command {
            Publish | SPublish => (args.from(1).get(..1).unwrap_or_default(), false),
            Subscribe | SSubscribe => (args.from(1), false),
            PSubscribe => (args.from(1), true),
            _ => return Ok(()),
        };

        match names.iter().enumerate().find(|(_, name)| !self.may_use_channel(name, is_pattern)) {
            Some((index, name)) => Err(Denied::Channel(index, Bytes::copy_from_slice(name))),
            None => Ok(()),
        }
    }
}

impl Rights {
    /// Compiles the rights of a user whose creation is not recorded.
    pub(crate) fn new(name: &[u8], user: &User) -> Rights {
        Rights::of(Identity::named(name), user)
    }

    /// Compiles the rules of a user. Unless the user may do everything, it also keeps the name and the rules as text,
    /// for the nodes that run the user's scripts.
    pub(super) fn of(identity: Identity, user: &User) -> Rights {
        let selectors = || std::iter::once(&user.root).chain(&user.others);
        let is_all = selectors().any(Selector::is_all);
        let script_rules =
            (!is_all).then(|| [&identity.name[..], b" ", &user.rules_text()[..]].concat().into());
        let selectors = selectors().filter_map(CompiledSelector::of).collect();
        Rights { is_all, user: identity, selectors, script_rules, limits: user.limits }
    }

    /// Compiles the rights of a script's caller in `namespace`, from those selectors (sets of rules) that allow it.
    /// `rules` is the result of [`Rights::script_rules`]: the user's name, a space, and the rules.
    pub(super) fn of_script(rules: &[u8], namespace: &str) -> Rights {
        let name_end = rules.iter().position(|byte| *byte == b' ').unwrap_or(rules.len());
        let (name, rules) = rules.split_at(name_end);
        let user = User::stored(rules);

        let allows = |selector: &&Selector| {
            let names = selector.databases.as_ref();
            names.is_none_or(|names| names.iter().any(|name| name == namespace.as_bytes()))
        };
        let selectors = std::iter::once(&user.root).chain(&user.others).filter(allows);

        let compiled = |selector: &Selector| {
            // The script's namespace, whose id is not known here, is checked as database 0. Namespaces in
            // arguments are still checked by name.
            let mut compiled = CompiledSelector::of(selector)?;
            if let Some(databases) = &mut compiled.databases {
                // Only the bit of database 0 is set.
                databases.numbers = 1;
            }
            Some(compiled)
        };
        let selectors = selectors.filter_map(compiled).collect();

        Rights {
            is_all: false,
            user: Identity::named(name),
            selectors,
            script_rules: None,
            limits: user.limits,
        }
    }

    /// Whether the user may do everything.
    pub(crate) fn is_all(&self) -> bool {
        self.is_all
    }

    /// Whether the user may change users.
    pub(crate) fn may_change_users(&self) -> bool {
        let allows = |spec| self.selectors.iter().any(|selector| selector.commands.has(spec, Args::new(&[])));
        self.is_all || find(b"acl|setuser").is_some_and(allows)
    }

    /// The name of the user.
    pub(crate) fn user(&self) -> &Bytes {
        &self.user.name
    }

    /// The user, as opposed to earlier and later ones with the same name.
    pub(crate) fn identity(&self) -> &Identity {
        &self.user
    }

    /// Returns whether both grant the same.
    pub(crate) fn has_same_rules(&self, other: &Rights) -> bool {
        self.script_rules == other.script_rules
    }

    /// Returns the rules that the user's scripts must obey, or `None` if they are unrestricted.
    pub(crate) fn script_rules(&self) -> Option<&Bytes> {
        self.script_rules.as_ref()
    }

    /// Checks whether one of the user's selectors allows a command. The error is the reason of the selector that passed
    /// the most checks.
    pub(crate) fn check(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        namespace: Namespace<'_>,
    ) -> Result<(), Denied> {
        if self.is_all {
            return Ok(());
        }

        let mut furthest = Denied::Command;
        for selector in &self.selectors {
            match selector.check(spec, args, namespace) {
                Ok(()) => return Ok(()),
                Err(denied) => furthest = furthest.max(denied),
            }
        }
        Err(furthest)
    }

    /// Like [`Rights::check`], for a command that is about to run on `node`. `FLUSHALL` then also needs the databases
    /// that have been added to the built-in ones.
    pub(crate) fn check_on(
        &self,
        node: &Node,
        spec: &'static CommandSpec,
        args: Args<'_>,
        namespace: Namespace<'_>,
    ) -> Result<(), Denied> {
        self.check(spec, args, namespace)?;

        let is_denied = |database: &NamespaceId| {
            let may_flush = |selector: &CompiledSelector, name: &str| {
                selector.commands.has(spec, args) && selector.may_use_namespace(name.as_bytes())
            };
            // `FLUSHALL` empties only numbered databases, whose name in a rule is their number.
            database.number().is_some_and(|number| {
                !self.selectors.iter().any(|selector| may_flush(selector, &number.to_string()))
            })
        };
        let is_flush_all = !self.is_all && matches!(spec.run, Run::Keyspace(Keyspace::FlushAll));
        if is_flush_all && node.namespaces().databases().iter().any(is_denied) {
            Err(Denied::Database)
        } else {
            Ok(())
        }
    }

    /// Denies the `BY` and `GET` options of `SORT`, which compute key names, unless the user may read all
    /// keys.
    pub(crate) fn check_computed_keys(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        namespace: Namespace<'_>,
    ) -> Result<(), ErrorReply> {
        // A script computes keys too, but each of its commands is checked when it runs.
        if self.is_all || spec.runs_scripts() || !spec.makes_keys(args) {
            return Ok(());
        }

        let reads_all = |selector: &CompiledSelector| {
            selector.may_access_all_keys(READ) && selector.check(spec, args, namespace).is_ok()
        };
        if self.selectors.iter().any(reads_all) {
            return Ok(());
        }

        // The command is denied. What remains is to find the option that the error names.
        let mut pairs = args.from(2).iter().zip(args.from(3));
        let has_by_pattern =
            pairs.any(|(word, pattern)| word.eq_ignore_ascii_case(b"BY") && pattern.contains(&b'*'));
        let option = if has_by_pattern { "BY" } else { "GET" };
        Err(ErrorReply::new(format!(
            "ERR {option} option of SORT denied due to insufficient ACL permissions."
        )))
    }

    /// Returns whether the user may run this command and read all keys of all namespaces.
    pub(crate) fn may_read_everything(&self, spec: &'static CommandSpec) -> bool {
        let allows = |selector: &CompiledSelector| {
            selector.databases.is_none()
                && selector.may_access_all_keys(READ)
                && selector.commands.has(spec, Args::new(&[]))
        };
        self.is_all || self.selectors.iter().any(allows)
    }

    /// Returns whether the user may read all keys of a namespace with this command.
    pub(crate) fn may_read_all(&self, spec: &'static CommandSpec, namespace: Namespace<'_>) -> bool {
        let allows = |selector: &CompiledSelector| {
            selector.databases.as_ref().is_none_or(|databases| databases.has(&namespace))
                && selector.may_access_all_keys(READ)
                && selector.commands.has(spec, Args::new(&[]))
        };
        self.is_all || self.selectors.iter().any(allows)
    }

    /// Returns whether the user may see the namespace with this name.
    pub(crate) fn may_use_namespace(&self, database: &[u8]) -> bool {
        self.is_all || self.selectors.iter().any(|selector| selector.may_use_namespace(database))
    }

    /// Whether the user may have a subscription.
    pub(crate) fn may_use_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.is_all || self.selectors.iter().any(|selector| selector.may_use_channel(name, is_pattern))
    }

    /// Returns whether the user may run this command and read `key` in the namespace.
    pub(crate) fn may_read(&self, spec: &'static CommandSpec, namespace: Namespace<'_>, key: &[u8]) -> bool {
        let allows = |selector: &CompiledSelector| {
            selector.may_access_key(key, READ)
                && selector.commands.has(spec, Args::new(&[]))
                && selector.databases.as_ref().is_none_or(|databases| databases.has(&namespace))
        };
        self.is_all || self.selectors.iter().any(allows)
    }

    /// Whether the user may learn that a key was written. `database`: the namespace, if it is known.
    pub(crate) fn may_be_notified(&self, database: Option<&[u8]>, key: &[u8]) -> bool {
        let allows = |selector: &CompiledSelector| {
            let allows_namespace = || database.is_some_and(|database| selector.may_use_namespace(database));
            selector.may_access_key(key, READ) && (selector.databases.is_none() || allows_namespace())
        };
        self.is_all || self.selectors.iter().any(allows)
    }

    /// The error for a command, in the words of Redis 7.2.
    pub(crate) fn error(&self, spec: &CommandSpec, denied: &Denied) -> String {
        match denied {
            Denied::Command => {
                let user = String::from_utf8_lossy(self.user());
                format!("User {user} has no permissions to run the '{}' command", spec.name)
            }
            Denied::Database => "No permissions to access a database".to_owned(),
            Denied::Key(..) => "No permissions to access a key".to_owned(),
            Denied::Channel(..) => "No permissions to access a channel".to_owned(),
        }
    }

    /// The reply to `ACL DRYRUN`, which names what is refused.
    pub(crate) fn explanation(&self, spec: &CommandSpec, denied: &Denied) -> Vec<u8> {
        let (name, kind) = match denied {
            Denied::Key(_, name) => (name, &b"key"[..]),
            Denied::Channel(_, name) => (name, &b"channel"[..]),
            _ => return self.error(spec, denied).into_bytes(),
        };
        [&b"User "[..], self.user(), b" has no permissions to access the '", name, b"' ", kind].concat()
    }
}
