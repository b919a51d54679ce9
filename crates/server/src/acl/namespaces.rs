//! The effect of the rule `db=`, and of key patterns, on commands and messages that are not tied to the selected
//! namespace.

use super::key_access::READ;
use super::rights::{CompiledSelector, Rights};
use crate::base::key_event::KeyEvent;
use kvorum_model::{Args, CommandSpec, Run, SessionCommand, find, resolve};

/// Whether a command reveals, replaces or stops code that the clients of all namespaces share.
pub(super) fn affects_all_namespaces(spec: &CommandSpec, args: Args<'_>) -> bool {
    use SessionCommand as C;
    let Run::Session(command) = spec.run else { return false };
    match command {
        C::FunctionDelete
        | C::FunctionFlush
        | C::FunctionKill
        | C::FunctionStats
        | C::ScriptFlush
        | C::ScriptKill => true,
        // Loading counts only if it may replace a library. `REPLACE` is the only option of `FUNCTION LOAD`.
        C::FunctionLoad => args.len() > 3,
        C::FunctionRestore => args.get(3).is_some_and(|policy| !policy.eq_ignore_ascii_case(b"APPEND")),
        _ => false,
    }
}

impl Rights {
    /// Returns whether the output of `command`, such as `slowlog|get`, may include entries of a namespace.
    /// One selector must allow both.
    pub(crate) fn may_observe(&self, command: &str, namespace: &[u8]) -> bool {
        self.is_all() || self.selectors_with(command).any(|selector| selector.may_use_namespace(namespace))
    }

    /// Returns whether the user may run `command` without a restriction to some namespaces.
    pub(crate) fn may_observe_all(&self, command: &str) -> bool {
        self.selectors_with(command).any(|selector| selector.databases.is_none())
    }

    /// Returns the user's selectors (sets of rules) that allow `command` whatever its arguments are.
    fn selectors_with(&self, command: &str) -> impl Iterator<Item = &CompiledSelector> {
        let spec = find(command.as_bytes());
        self.selectors
            .iter()
            .filter(move |selector| spec.is_some_and(|spec| selector.commands.has(spec, Args::new(&[]))))
    }

    /// Returns whether the user may receive a keyspace notification that was published to `channel`. One selector must
    /// allow both the namespace and the channel. A user with key patterns must also be allowed to read the key.
    pub(crate) fn may_receive(&self, event: &KeyEvent<'_>, channel: &[u8]) -> bool {
        let is_pattern = false;
        let allows = |selector: &CompiledSelector| {
            selector.may_use_namespace(event.namespace) && selector.may_use_channel(channel, is_pattern)
        };
        self.is_all()
            || self.selectors.iter().any(allows)
                && (self.has_no_key_pattern() || self.may_be_notified(Some(event.namespace), event.key))
    }

    /// Returns whether the output of `command`, such as `monitor`, may show this user the command `args` that ran in a
    /// namespace. A user who may read only some keys sees it only if it names keys, all of them are readable, and it
    /// cannot reach further keys, as a script or `SORT … BY` can. A user without any key pattern is an observer, and
    /// sees all.
    pub(crate) fn may_watch(&self, command: &str, namespace: &[u8], args: Args<'_>) -> bool {
        let reads_all = |selector: &CompiledSelector| {
            selector.may_use_namespace(namespace) && selector.may_access_all_keys(READ)
        };
        let has_readable_keys = |spec: &CommandSpec| {
            let mut keys = spec.keys_of(args).peekable();
            keys.peek().is_some()
                && !spec.makes_keys(args)
                && keys.all(|key| self.may_be_notified(Some(namespace), key))
        };

        self.may_observe(command, namespace)
            && (self.has_no_key_pattern()
                || self.selectors.iter().any(reads_all)
                || resolve(args).is_ok_and(has_readable_keys))
    }

    /// Returns whether no rule mentions keys. Such a user exists only to observe, as a listener for expired keys or a
    /// metrics exporter does, and would see nothing if the output were restricted to readable keys.
    fn has_no_key_pattern(&self) -> bool {
        self.selectors.iter().all(|selector| selector.keys.as_ref().is_some_and(Vec::is_empty))
    }
}
