//! Generates pipelines, transactions and scripts from the grammar of the command table.

use super::super::cases::commands_on_keys;
use super::super::grammar::{Computed, Grammar, SCRIPT, Words, words};
use super::super::values::{Values, is_error, pipeline, receive};
use super::data::{COUNTER, all_keys, keys_for};
use super::replies::{is_repeatable, spec_of};
use crate::client::{Client, encode};
use fastrand::Rng;
use kvorum_model::{CommandSpec, Flags, Group, Run};
use std::fmt;

/// Runs calls, each preceded by its length and by whether later calls may use its reply.
const INTERPRETER: &str = "local time = redis.call('TIME')
    local known = {NOW = string.format('%d', time[1] * 1000 + time[2] / 1000), LAST = '77'}
    local at, replies = 1, {}
    while at <= #ARGV do
        local call = {}
        for index = 1, ARGV[at] do call[index] = known[ARGV[at + 1 + index]] or ARGV[at + 1 + index] end
        local reply = redis.pcall(unpack(call))
        local first = type(reply) == 'table' and reply[1] or reply
        if ARGV[at + 1] == 'true' and (type(first) == 'string' or type(first) == 'number' and first < 1e6) then
            known.LAST = first
        end
        replies[#replies + 1] = reply
        at = at + 2 + ARGV[at]
    end
    return replies";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Plain,
    Transaction,
    Script,
    ScriptWithoutKeys,
    /// A transaction of the first call and of a script with the others.
    ScriptInTransaction,
}

pub(super) struct Program {
    pub(super) form: Form,
    pub(super) calls: Vec<Words>,
}

pub(super) struct Generator {
    computed: Computed,
    commands: Vec<&'static CommandSpec>,
}

impl Generator {
    pub(super) fn new(young: &mut Client, aged: &mut Client) -> Generator {
        let load = encode(&[b"SCRIPT", b"LOAD", SCRIPT.as_bytes()]);
        aged.send(&load);
        aged.bytes();
        young.send(&[load, encode(&[b"DUMP", COUNTER.as_bytes()])].concat());
        let computed = Computed { script_digest: young.bytes(), dumped_value: young.bytes() };

        // After a random pop the stores would differ, and their versions always do.
        let commands = commands_on_keys().filter(|spec| spec.name != "spop" && !spec.reports_version);
        Generator { computed, commands: commands.collect() }
    }

    pub(super) fn draw(&self, rng: &mut Rng) -> Program {
        use Form::{Plain, Script, ScriptInTransaction, ScriptWithoutKeys, Transaction};
        let form = rng.choice([Plain, Transaction, Script, ScriptWithoutKeys, ScriptInTransaction]).unwrap();
        let is_script = !matches!(form, Plain | Transaction);

        // Most commands of a program concern one type, so that they see each other's writes.
        let main_group = rng.choice(&self.commands).unwrap().group;
        let length = rng.usize(1..8);
        let mut calls = Vec::new();
        while calls.len() < length {
            let spec = *rng.choice(&self.commands).unwrap();
            let is_wanted =
                spec.group == main_group || matches!(spec.run, Run::Keyspace(_)) || rng.u8(..12) == 0;
            if is_wanted && !(is_script && spec.flags.has(Flags::NOSCRIPT)) {
                calls.extend(self.call(spec, rng));
            }
        }

        if rng.u8(..3) == 0 {
            calls.push(words(&format!("INCR {COUNTER}")));
        }
        Program { form, calls }
    }

    fn call(&self, spec: &'static CommandSpec, rng: &mut Rng) -> Option<Words> {
        let keys = if rng.u8(..20) == 0 { all_keys() } else { keys_for(spec.group) };
        let call = Grammar { spec, computed: &self.computed, keys: &keys, rng }.call();

        // These options leave the namespace, depend on versions or on the millisecond, or leave the result open.
        let excluded: &[&str] = match spec.group {
            Group::Generic => &["DB", "BY"],
            Group::Stream => &["*", "~", "IDLE", "TIME", "CLAIM"],
            _ => &["ANY", "IFVERSION"],
        };
        let has = |word: &&str| call.iter().any(|own| own == word.as_bytes());
        let extends_by_milliseconds = has(&"GT") && ["864000", "864000000"].iter().any(has);
        let is_excluded = excluded.iter().any(has) || extends_by_milliseconds;
        (!is_excluded && spec_of(&call).is_some()).then_some(call)
    }
}

impl Program {
    pub(super) fn of(form: Form, calls: Vec<Words>) -> Program {
        Program { form, calls }
    }

    /// Returns the reply to each call, or only the error of the whole program.
    pub(super) fn run(&self, client: &mut Client) -> Vec<Values> {
        match self.form {
            Form::Plain => self.calls.chunks(32).flat_map(|calls| pipeline(client, calls)).collect(),
            Form::Transaction => {
                queue(client, &self.calls);
                receive_each(client)
            }
            Form::Script | Form::ScriptWithoutKeys => {
                let script = self.script(&self.calls);
                client.send(&encode(&Vec::from_iter(script.iter().map(Vec::as_slice))));
                receive_each(client)
            }
            Form::ScriptInTransaction => {
                queue(client, &[self.calls[0].clone(), self.script(&self.calls[1..])]);
                assert_eq!(client.line(), "*2", "{self}");
                [vec![receive(client)], receive_each(client)].concat()
            }
        }
    }

    fn script(&self, calls: &[Words]) -> Words {
        let mut keys = Vec::from_iter(all_keys().into_iter().map(String::into_bytes));
        keys.retain(|key| {
            self.form != Form::ScriptWithoutKeys && calls.iter().any(|call| call.contains(key))
        });

        let mut script = vec!["EVAL".into(), INTERPRETER.into(), keys.len().to_string().into()];
        script.extend(keys);
        for call in calls {
            script.extend([call.len().to_string().into(), is_repeatable(call).to_string().into()]);
            script.extend(with_variables(call));
        }
        script
    }
}

/// Replaces upper bounds with the script's time, and one of the values with its last reply.
fn with_variables(call: &Words) -> Words {
    let is_stream = spec_of(call).unwrap().group == Group::Stream;
    let replace = |pair: &[Vec<u8>]| match [&pair[0][..], &pair[1][..]] {
        [_, b"100"] | [b"MINID", b"3" | b"77"] => "NOW".into(),
        [_, b"+"] if is_stream => "NOW".into(),
        [_, b"77"] => "LAST".into(),
        [_, word] => word.to_vec(),
    };
    std::iter::once(call[0].clone()).chain(call.windows(2).map(replace)).collect()
}

/// Sends a transaction, without reading the reply to `EXEC`.
fn queue(client: &mut Client, calls: &[Words]) {
    let replies = pipeline(client, &[&[words("MULTI")], calls].concat());
    assert!(!replies.iter().any(is_error), "{replies:?}");
    client.send(&encode(&[b"EXEC"]));
}

fn receive_each(client: &mut Client) -> Vec<Values> {
    match client.line().split_at(1) {
        ("*", count) => (0..count.parse().unwrap()).map(|_: usize| receive(client)).collect(),
        (_, error) => vec![vec![format!("error: {error}")]],
    }
}

impl fmt::Display for Program {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}", self.form)?;
        for call in self.calls.iter().take(10) {
            write!(formatter, " `{:.100}`", call.join(&b' ').escape_ascii().to_string())?;
        }
        Ok(())
    }
}
