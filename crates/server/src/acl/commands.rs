//! The commands that a user may run, both as the original rules and compiled to one bit per command.

use super::absent_commands::is_known_to_redis;
use super::key_access::OnlyKey;
use super::spaces::has_spaces;
use kvorum_model::{Args, Categories, CommandSpec, find, table};
use std::collections::HashMap;
use std::fmt;
use std::sync::LazyLock;

/// The numbering of commands: first the entries of the command table in order, then all subcommands.
struct CommandNumbers {
    /// For each entry of the command table: its bit index in a user's set of allowed commands (or that of the
    /// command whose permission it shares), and the permissions it needs on its key if it has exactly one.
    table: Vec<(usize, Option<OnlyKey>)>,
    subcommands: HashMap<&'static str, usize>,
    count: usize,
}

static NUMBERS: LazyLock<CommandNumbers> = LazyLock::new(|| {
    let all = table();
    let names = all.iter().flat_map(|spec| spec.subcommands).map(|sub| sub.name);
    let subcommands: HashMap<_, _> = names.zip(all.len()..).collect();

    let entry = |(index, spec): (usize, &CommandSpec)| {
        let number =
            spec.permitted_as.and_then(|other| kvorum_model::place(other.as_bytes())).unwrap_or(index);
        (number, OnlyKey::of(spec))
    };
    let table = all.iter().enumerate().map(entry).collect();
    CommandNumbers { table, count: all.len() + subcommands.len(), subcommands }
});

/// Returns the precomputed ACL data of a top-level command, or `None` for a subcommand. The index is computed
/// from the address of `spec` within the command table.
fn entry_of(spec: &'static CommandSpec) -> Option<&'static (usize, Option<OnlyKey>)> {
    let offset = std::ptr::from_ref(spec).addr().wrapping_sub(table().as_ptr().addr());
    // A subcommand is stored outside the table, so its index is out of range.
    NUMBERS.table.get(offset / size_of::<CommandSpec>())
}

/// Returns a command's bit index in a user's set of allowed commands, or `None` for a command that clients
/// cannot name.
fn number_of(spec: &'static CommandSpec) -> Option<usize> {
    match entry_of(spec) {
        Some((number, _)) => Some(*number),
        None => NUMBERS.subcommands.get(spec.name).copied(),
    }
}

/// Returns a command's bit index in a user's set of allowed commands, and the permissions it needs on its
/// key. Returns `None` unless the command has exactly one key with these arguments.
pub(super) fn with_only_key(spec: &'static CommandSpec, args: Args<'_>) -> Option<(usize, u8)> {
    let (number, key) = entry_of(spec)?;
    Some((*number, key.as_ref()?.access(args)?))
}

/// A set of commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CommandSet {
    bits: Box<[u64]>,
    /// First arguments that allow a command that is otherwise not in the set, as in `+select|0`.
    first_arguments: Vec<(usize, String)>,
}

impl CommandSet {
    fn new(all: bool) -> CommandSet {
        let words = NUMBERS.count.div_ceil(64);
        CommandSet { bits: vec![if all { u64::MAX } else { 0 }; words].into(), first_arguments: Vec::new() }
    }

    /// Includes or excludes a command, and drops the rules about its first argument.
    fn put(&mut self, spec: &'static CommandSpec, allowed: bool) {
        let Some(number) = number_of(spec) else { return };
        if let Some(word) = self.bits.get_mut(number / 64) {
            let bit = 1 << (number % 64);
            *word = if allowed { *word | bit } else { *word & !bit };
        }
        self.first_arguments.retain(|(command, _)| *command != number);
    }

    /// Includes or excludes a command with its subcommands.
    fn put_with_subcommands(&mut self, spec: &'static CommandSpec, allowed: bool) {
        self.put(spec, allowed);
        for subcommand in spec.subcommands {
            self.put(subcommand, allowed);
        }
    }

    /// Whether a command may be run with these arguments.
    pub(super) fn has(&self, spec: &'static CommandSpec, args: Args<'_>) -> bool {
        let Some(number) = number_of(spec) else { return false };
        self.has_number(number) || !self.first_arguments.is_empty() && self.has_first_argument(number, args)
    }

    /// Returns whether the command with bit index `number` may be run whatever its arguments are.
    pub(super) fn has_number(&self, number: usize) -> bool {
        self.bits.get(number / 64).is_some_and(|word| word >> (number % 64) & 1 == 1)
    }

    fn has_first_argument(&self, number: usize, args: Args<'_>) -> bool {
        let matches = |(command, word): &(usize, String)| {
            *command == number && args.get(1).is_some_and(|first| first.eq_ignore_ascii_case(word.as_bytes()))
        };
        self.first_arguments.iter().any(matches)
    }
}

/// The target of a command rule.
enum RuleTarget {
    Command(&'static CommandSpec),
    /// A command, only with this first argument.
    FirstArgument(&'static CommandSpec, String),
    Category(Categories),
    /// A command or category of Redis that Kvorum does not have.
    Absent,
}

/// The reason why a command rule is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BadCommand {
    Unknown,
    Syntax,
    /// The rule restricts the first argument of a subcommand, as in `+config|get|x`.
    FirstArgumentOfSubcommand,
}

/// Finds the target of a command rule. `allowed` is the rule's sign: `true` for `+`.
fn parse(allowed: bool, name: &str) -> Result<RuleTarget, BadCommand> {
    match find_target(allowed, name) {
        Err(BadCommand::Unknown) if is_known_to_redis(allowed, name) => Ok(RuleTarget::Absent),
        found => found,
    }
}

/// Resolves the name in an ACL rule to a category (`@read`), a command or a subcommand (`config|get`). `allowed` is the
/// rule's sign: `true` for `+`. In such a rule, `select|0` means a command without subcommands, restricted to that
/// first argument.
fn find_target(allowed: bool, name: &str) -> Result<RuleTarget, BadCommand> {
    if let Some(category) = name.strip_prefix('@') {
        return Categories::named(category.as_bytes()).map(RuleTarget::Category).ok_or(BadCommand::Unknown);
    }

    let known = find(name.as_bytes());
    let parts = if allowed { name.rsplit_once('|') } else { None };
    let Some((command, first)) = parts else {
        return known.map(RuleTarget::Command).ok_or(BadCommand::Unknown);
    };

    let parent = find(command.as_bytes()).ok_or(BadCommand::Unknown)?;
    if command.contains('|') {
        return Err(BadCommand::FirstArgumentOfSubcommand);
    }
    // The stored rules are split at white space, so the rest would become further rules.
    if first.is_empty() || has_spaces(first.as_bytes()) {
        return Err(BadCommand::Syntax);
    }

    if parent.subcommands.is_empty() {
        Ok(RuleTarget::FirstArgument(parent, first.to_owned()))
    } else {
        known.map(RuleTarget::Command).ok_or(BadCommand::Unknown)
    }
}

/// Command rules, in the order in which they apply.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CommandRules {
    /// Whether the ACL rules start from `+@all`, which includes commands that later releases add.
    from_all: bool,
    /// Each rule's sign (`true` allows) and its name in lower case.
    rules: Vec<(bool, String)>,
}

impl CommandRules {
    /// Resets the rules to allow all commands or none.
    pub(super) fn set_all(&mut self, all: bool) {
        *self = CommandRules { from_all: all, rules: Vec::new() };
    }

    pub(super) fn is_all(&self) -> bool {
        self.from_all && self.rules.is_empty()
    }

    /// Adds a rule and removes earlier rules that it supersedes.
    pub(super) fn add(&mut self, allowed: bool, name: &str) -> Result<(), BadCommand> {
        parse(allowed, name)?;
        self.add_unvalidated(allowed, name);
        Ok(())
    }

    /// Adds a rule without validating it, so that rules of later releases are preserved. See
    /// [`CommandRules::compile`] for their effect. Earlier rules about the same name or its subcommands are removed.
    pub(super) fn add_unvalidated(&mut self, allowed: bool, name: &str) {
        let name = name.to_ascii_lowercase();
        let is_superseded = |(_, other): &(bool, String)| {
            other.strip_prefix(&*name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.rules.retain(|rule| !is_superseded(rule));
        self.rules.push((allowed, name));
    }

    /// Returns the set of commands that the rules allow. Rules of later releases grant nothing. Returns
    /// `None` if such a rule removes a category, because the remaining commands are then unknown.
    pub(super) fn compile(&self) -> Option<CommandSet> {
        let mut set = CommandSet::new(self.from_all);
        for (allowed, name) in &self.rules {
            match parse(*allowed, name) {
                Ok(RuleTarget::Command(spec)) => set.put_with_subcommands(spec, *allowed),
                Ok(RuleTarget::FirstArgument(spec, first)) => {
                    if let Some(number) = number_of(spec) {
                        set.first_arguments.push((number, first));
                    }
                }
                Ok(RuleTarget::Category(category)) => {
                    // An alias follows the categories of its base command, which may differ from its own:
                    // `DELEX` is `@fast` but `DEL` is not.
                    for spec in table().iter().filter(|spec| spec.permitted_as.is_none()) {
                        if spec.all_categories().has(category) {
                            set.put_with_subcommands(spec, *allowed);
                        }
                        for subcommand in spec.subcommands {
                            if subcommand.all_categories().has(category) {
                                set.put(subcommand, *allowed);
                            }
                        }
                    }
                }
                // The rule denies a category that this release does not know, which may include any command.
                Err(_) if !allowed && name.starts_with('@') => return None,
                Ok(RuleTarget::Absent) | Err(_) => {}
            }
        }
        Some(set)
    }
}

impl fmt::Display for CommandRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.from_all { "+@all" } else { "-@all" })?;
        for (allowed, name) in &self.rules {
            let sign = if *allowed { '+' } else { '-' };
            write!(f, " {sign}{name}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_model::{lookup, resolve};

    fn rules(text: &str) -> CommandRules {
        let mut rules = CommandRules::default();
        for word in text.split(' ') {
            match word {
                "+@all" | "-@all" => rules.set_all(word.starts_with('+')),
                _ => rules.add(word.starts_with('+'), &word[1..]).unwrap(),
            }
        }
        rules
    }

    fn may(set: &CommandSet, line: &str) -> bool {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        set.has(resolve(Args::new(&words)).unwrap(), Args::new(&words))
    }

    #[test]
    fn later_rules_win_and_superseded_ones_are_removed() {
        let shown = |text| rules(text).to_string();
        assert_eq!(shown("+get +set -get"), "-@all +set -get");
        assert_eq!(shown("+config|get +config|set +CONFIG"), "-@all +config");
        assert_eq!(shown("+@all -config +config|get"), "+@all -config +config|get");
        assert_eq!(shown("+get +@all -@dangerous"), "+@all -@dangerous");
        let set = rules("+@all -config +config|get").compile().unwrap();
        assert!(may(&set, "CONFIG GET x") && may(&set, "GET a") && !may(&set, "CONFIG SET x y"));
        let set = rules("+@read -get +select|0").compile().unwrap();
        assert!(may(&set, "GETRANGE a 0 1") && may(&set, "SELECT 0"));
        assert!(
            !may(&set, "SELECT 1") && !may(&set, "GET a") && !may(&set, "GETV a") && !may(&set, "SET a b")
        );
        let set = rules("+set +del +select|0 -select").compile().unwrap();
        assert!(may(&set, "SETV a b") && may(&set, "DELEX a") && !may(&set, "SELECT 0"));
        let set = rules("+@write -@fast").compile().unwrap();
        assert!(may(&set, "DEL a") && may(&set, "DELEX a") && !may(&set, "UNLINK a"));
        assert!(!may(&rules("+@fast").compile().unwrap(), "DEL a"));
    }

    #[test]
    fn each_command_has_a_unique_number() {
        let all = table().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        let mut numbers: Vec<_> = all.map(|spec| number_of(spec).unwrap()).collect();
        numbers.sort_unstable();
        numbers.dedup();
        let aliases = [("getv", "get"), ("setv", "set"), ("delex", "del")];
        assert_eq!(numbers.len() + aliases.len(), NUMBERS.count);
        assert!(aliases.iter().all(|(own, other)| {
            let number = |name: &str| number_of(lookup(name.as_bytes()).unwrap());
            number(own) == number(other)
        }));
    }

    #[test]
    fn denying_an_unknown_category_denies_all_commands() {
        let mut rules = CommandRules { from_all: true, rules: Vec::new() };
        rules.add_unvalidated(false, "@novel");
        assert!(rules.compile().is_none());
        rules.set_all(false);
        rules.add_unvalidated(true, "@novel");
        rules.add_unvalidated(true, "get");
        let set = rules.compile().unwrap();
        assert!(may(&set, "GET a") && !may(&set, "SET a b"));
    }
}
