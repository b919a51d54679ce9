//! Draws random calls of a command from the grammar in the command table.

use fastrand::Rng;
use kvorum_model::{Argument, ArgumentKind, CommandSpec, Group};

/// The script of `EVAL`, and a library whose function `probe` does the same.
pub(super) const SCRIPT: &str = "return{#ARGV,KEYS[1]and(redis.call('TYPE',KEYS[1]).ok)}";
pub(super) const LIBRARY: &str = "#!lua name=agreement
redis.register_function{function_name='probe', flags={'no-writes'},
  callback=function(keys, args) return {#args, keys[1] and redis.call('TYPE', keys[1]).ok} end}";

/// The beginning of the year 2100.
pub(super) const FUTURE_MS: &str = "4102444800000";

pub(super) type Words = Vec<Vec<u8>>;

pub(super) fn words(line: &str) -> Words {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// The arguments of `EVALSHA` and `RESTORE`, as `SCRIPT LOAD` and `DUMP` have returned them.
pub(super) struct Computed {
    pub(super) script_digest: Vec<u8>,
    pub(super) dumped_value: Vec<u8>,
}

/// Draws the calls of one command.
pub(super) struct Grammar<'g> {
    pub(super) spec: &'static CommandSpec,
    pub(super) computed: &'g Computed,
    pub(super) keys: &'g [String],
    pub(super) rng: &'g mut Rng,
}

impl Grammar<'_> {
    /// Returns a random call. It follows the grammar, but the command may still reject its values.
    pub(super) fn call(&mut self) -> Words {
        let mut call = words(&self.spec.name.replace('|', " "));
        // All lists of a call have one length, because many must match a count or each other.
        let length = self.rng.usize(1..=2);
        self.spec.arguments.iter().for_each(|argument| self.add(argument, length, &mut call));
        call
    }

    fn add(&mut self, argument: &Argument, length: usize, call: &mut Words) {
        // A list of keys must be as long as `numkeys` says.
        let is_key_list = argument.kind == ArgumentKind::Key && argument.multiple;
        if argument.optional && !is_key_list && self.rng.u8(..3) > 0 {
            return;
        }
        for index in 0..if argument.multiple { length } else { 1 } {
            call.extend(argument.token.filter(|_| index == 0 || argument.multiple_token).map(Vec::from));
            match argument.kind {
                ArgumentKind::PureToken => {}
                ArgumentKind::Block => {
                    argument.arguments.iter().for_each(|part| self.add(part, length, call));
                }
                ArgumentKind::OneOf => {
                    let chosen = self.rng.choice(argument.arguments).unwrap();
                    self.add(chosen, length, call);
                }
                ArgumentKind::Key => call.push(self.rng.choice(self.keys).unwrap().clone().into()),
                _ => call.push(self.value(argument, length)),
            }
        }
    }

    /// Returns a value that suits the [fixtures](super::fixtures). Nothing expires during a test, or waits long.
    fn value(&mut self, argument: &Argument, length: usize) -> Vec<u8> {
        let choices = match (self.spec.group, argument.name, argument.kind) {
            (_, "numkeys" | "numfields" | "numids", _) => return length.to_string().into(),
            (_, "sha1", _) => return self.computed.script_digest.clone(),
            (_, "serialized-value", _) => return self.computed.dumped_value.clone(),
            (_, "script", _) => SCRIPT,
            (_, "function", _) => "probe",
            (_, "timeout", _) => "0.001",
            (Group::Stream, "milliseconds", _) => "1",
            (_, "seconds", _) => "864000",
            (_, "milliseconds" | "ttl", _) => "864000000",
            (_, "unix-time-seconds", _) => "4102444801 4102444801 1",
            (_, "unix-time-milliseconds", _) => "4102444800001 4102444800001 1",
            (_, "cursor" | "version" | "min-idle-time", _) => "0",
            (_, "encoding", _) => "u8 i5",
            (_, "subcommand", _) => "ENCODING DECODE",
            (_, "group", _) => "readers readers others",
            (_, "radius" | "width" | "height", _) => "500 900000",
            (_, "by-pattern" | "get-pattern", _) => "# nosort weight:* weight:*",
            (_, "path", _) => "$ $.* $..* $..a $.o.x .n .s .b .a",
            (_, "json", _) => r#"1 [2] {"n":null,"a":[3]}"#,
            (_, "json-string", _) => r#""more""#,
            (_, "error_rate", _) => "0.01 0.0001",
            (_, "iterator", _) => "0 1 2",
            (_, _, ArgumentKind::Pattern) => "* *1*",
            (Group::Stream, "start", _) => "- 0 2-1",
            (Group::Stream, "end", _) => "+ 2-1",
            (Group::Stream, name, ArgumentKind::String) if name.to_lowercase().ends_with("id") => {
                "0 1-1 2-1 99-1 >"
            }
            (Group::SortedSet, "min", ArgumentKind::String) => "- [1",
            (Group::SortedSet, "max", ArgumentKind::String) => "+",
            (_, "stop" | "end", _) => "-1 2",
            (_, "max", _) => "2 100",
            (_, _, ArgumentKind::Integer) => "0 1 1 2 -1 10",
            (_, _, ArgumentKind::Double) => "1 2.5",
            _ => "1 2 3 77",
        };
        self.rng.choice(Vec::from_iter(choices.split(' '))).unwrap().into()
    }
}
