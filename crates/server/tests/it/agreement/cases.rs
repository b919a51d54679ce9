//! Chooses calls of every command in the table. Each has keys of its own, so any subset of them can be run.

use super::fixtures::Fixture;
use super::grammar::{Computed, Grammar, SCRIPT, Words, words};
use super::values::{Values, is_error, pipeline};
use crate::client::{Client, encode};
use fastrand::Rng;
use kvorum_model::{Args, CommandSpec, Flags, Keyspace, Run, resolve, table};
use std::fmt;

/// The number of calls that are drawn for a command, at most.
const ATTEMPTS_MAX: usize = 100;
/// A leader takes its fast path only for eight writes in a row.
const FAST_PATH_CALLS: usize = 8;

/// A call of a command, and the data of its keys.
pub(super) struct Case {
    pub(super) spec: &'static CommandSpec,
    pub(super) call: Words,
    pub(super) fixtures: Vec<Fixture>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FastPath {
    Read,
    Write,
}

impl Case {
    pub(super) fn with_args<T>(&self, read: impl FnOnce(Args<'_>) -> T) -> T {
        read(Args::new(&Vec::from_iter(self.call.iter().map(Vec::as_slice))))
    }

    pub(super) fn fast_path(&self) -> Option<FastPath> {
        let is_blind = self
            .spec
            .writes_string
            .is_some_and(|write| self.with_args(|args| write(args, 1 << 40).is_some()));
        is_blind.then_some(FastPath::Write).or(self.spec.reads_string.then_some(FastPath::Read))
    }

    /// Returns `None` if the words are no call of `spec`, as with a wrong arity.
    fn draw(spec: &'static CommandSpec, computed: &Computed, rng: &mut Rng) -> Option<Case> {
        let name = String::from_iter((0..8).map(|_| rng.lowercase()));
        // Keys with a hash tag are in one replica group, and others usually in two.
        let name = if rng.bool() { format!("{{{name}}}") } else { name };
        let keys = [1, 2].map(|number| format!("{name}:{number}"));
        let call = match spec.run {
            // One page must hold all keys, because paths may end their pages at different keys.
            Run::Keyspace(Keyspace::Scan) => words("scan 0 COUNT 10000"),
            _ => Grammar { spec, computed, keys: &keys, rng }.call(),
        };
        let used = keys.into_iter().filter(|key| call.iter().any(|word| word == key.as_bytes()));
        let fixtures = used.map(|key| Fixture::draw(key, spec.group, rng)).collect();
        let case = Case { spec, call, fixtures };
        // `COPY … DB` would write outside the namespace of the test.
        let is_call = case.with_args(resolve).is_ok() && !case.call.contains(&b"DB".to_vec());
        is_call.then_some(case)
    }

    fn try_on(&self, client: &mut Client) -> Values {
        let commands = self.fixtures.iter().flat_map(Fixture::commands).chain([self.call.clone()]);
        pipeline(client, &Vec::from_iter(commands)).pop().unwrap()
    }
}

impl fmt::Display for Case {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "`{}` on {:?}", self.call.join(&b' ').escape_ascii(), self.fixtures)
    }
}

/// Returns whether a call with many keys may be executed in parts.
pub(super) fn is_divisible(spec: &CommandSpec) -> bool {
    spec.tips.contains(&"request_policy:multi_shard")
}

pub(super) fn has_fast_path(spec: &CommandSpec) -> bool {
    spec.reads_string || spec.writes_string.is_some()
}

/// Returns the commands that read or write keys of the selected namespace. A flush would delete those of other cases.
pub(super) fn commands_on_keys() -> impl Iterator<Item = &'static CommandSpec> {
    let all = table().iter().flat_map(|spec| spec.subcommands.iter().chain([spec]));
    // `DEBUG` is switched off by default, and describes how one node stores a key.
    let all = all.filter(|spec| !spec.name.starts_with("debug|"));
    all.filter(|spec| matches!(spec.run, Run::Data(_) | Run::Keyspace(_)) && !spec.flags.has(Flags::FLUSHES))
}

/// Returns a successful call of each of `commands`, and the first call that has failed before it. `client` tries them.
pub(super) fn draw_cases(
    commands: impl Iterator<Item = &'static CommandSpec>,
    client: &mut Client,
    rng: &mut Rng,
) -> Vec<Case> {
    client.script(&[("SET dumped 5", "+OK|")]);
    client.send(&[encode(&[b"SCRIPT", b"LOAD", SCRIPT.as_bytes()]), encode(&[b"DUMP", b"dumped"])].concat());
    let computed = Computed { script_digest: client.bytes(), dumped_value: client.bytes() };
    let mut cases = Vec::new();
    for spec in commands {
        let mut wanted = if has_fast_path(spec) { FAST_PATH_CALLS } else { 1 };
        let mut first_error = None;
        let mut drawn = (0..ATTEMPTS_MAX).filter_map(|_| Case::draw(spec, &computed, rng));
        while wanted > 0 {
            let case = drawn.next().unwrap_or_else(|| {
                panic!("no call of {} succeeds ({first_error:?}): add its arguments to grammar.rs", spec.name)
            });
            let reply = case.try_on(client);
            if !is_error(&reply) {
                wanted -= 1;
                cases.push(case);
            } else if first_error.is_none() {
                first_error = Some(reply);
                cases.push(case);
            }
        }
    }
    client.script(&[("FLUSHDB", "+OK|")]);
    cases.sort_by_key(Case::fast_path);
    cases
}
