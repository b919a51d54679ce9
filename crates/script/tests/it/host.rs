//! A host that keeps strings in memory, and helpers to run scripts with it.

use kvorum_model::{
    Args, CommandSpec, Effect, Effects, ErrorReply, Record, Reply, Run, Stop, StringView, ValueType, evaluate,
};
use kvorum_script::{Call, Ended, Host, Interpreter, Limits, LogLevel, Script};
use std::cell::Cell;
use std::collections::HashMap;

pub(crate) const NOW_MS: u64 = 1_700_000_000_000;

#[derive(Default)]
pub(crate) struct Store {
    keys: HashMap<Vec<u8>, Vec<u8>>,
    /// The number of commands that succeed before the host reports that data must be read from the disk.
    pub(crate) reads_before_miss: Option<usize>,
    /// The number of calls of `Host::interrupted` after which the script is interrupted.
    pub(crate) checks_max: Option<usize>,
    pub(crate) asked: Cell<usize>,
    pub(crate) calls: usize,
    pub(crate) lines: Vec<(LogLevel, String)>,
}

impl Store {
    fn execute(&mut self, command: &'static CommandSpec, words: Args<'_>) -> Result<Reply, Stop> {
        self.calls += 1;
        if let Some(left) = &mut self.reads_before_miss {
            let Some(fewer) = left.checked_sub(1) else { return Err(Stop::WouldRead) };
            *left = fewer;
        }
        let run = match command.run {
            Run::Data(run) => run,
            Run::Answer(answer) => return answer(words).map_err(Stop::Error),
            _ => return Err(ErrorReply::new("ERR not in this test").into()),
        };
        let mut effects = Effects::new();
        let record = |value: &Vec<u8>| Record {
            version: 1,
            value: value.clone().into(),
            expires_at: None,
            value_type: ValueType::String,
        };
        let view = StringView {
            get: &|key| Ok(self.keys.get(key).map(record)),
            next_version: &|| 1,
            ..StringView::UNREADABLE
        };
        let reply = evaluate(run, words, &view, NOW_MS, &mut effects)?;
        for effect in effects.as_slice() {
            match effect {
                Effect::Put { key, value, .. } => {
                    self.keys.insert(key.as_slice().to_vec(), value.as_slice().to_vec());
                }
                Effect::Delete { key } => {
                    self.keys.remove(key.as_slice());
                }
            }
        }
        Ok(reply)
    }
}

impl Host for Store {
    fn call(&mut self, command: &'static CommandSpec, words: Args<'_>) -> Result<Reply, Ended> {
        match self.execute(command, words) {
            Ok(reply) => Ok(reply),
            Err(Stop::Error(error)) => Ok(Reply::Error(error)),
            Err(Stop::WouldRead | Stop::TooLong) => Err(Ended::WouldRead),
        }
    }

    fn interrupted(&self) -> Option<Ended> {
        self.asked.set(self.asked.get() + 1);
        let is_over = self.checks_max.is_some_and(|checks_max| self.asked.get() > checks_max);
        is_over.then(|| Ended::Interrupted(ErrorReply::new("ERR Error running script: time is up")))
    }

    fn allows(&self, command: &'static CommandSpec, _words: Args<'_>) -> bool {
        command.name != "del"
    }

    fn log(&mut self, level: LogLevel, line: &str) {
        self.lines.push((level, line.to_owned()));
    }
}

/// A test fixture: a Lua interpreter, and the in-memory keys that its scripts access.
pub(crate) struct Bench {
    pub(crate) interpreter: Interpreter,
    pub(crate) store: Store,
    pub(crate) instructions_max: u64,
}

impl Bench {
    pub(crate) fn new() -> Bench {
        Bench::with(Limits::default())
    }

    pub(crate) fn with(limits: Limits) -> Bench {
        Bench {
            interpreter: Interpreter::new(limits),
            store: Store::default(),
            instructions_max: 1_000_000_000,
        }
    }

    pub(crate) fn try_run(&mut self, text: &str, keys: &[&[u8]], args: &[&[u8]]) -> Result<Reply, Ended> {
        let script = match Script::new(text.to_owned().into()) {
            Ok(script) => script,
            Err(error) => return Ok(Reply::Error(error)),
        };
        let call = Call { keys, args, read_only: false, seed: 0, instructions_max: self.instructions_max };
        self.interpreter.run(&script, &call, &mut self.store)
    }

    pub(crate) fn run(&mut self, text: &str) -> Reply {
        self.try_run(text, &[], &[]).expect("a reply")
    }

    /// Runs a script against a fresh store, and returns the reply as text.
    pub(crate) fn new_run(text: &str) -> String {
        Bench::new().show(text)
    }

    /// Runs a script and returns the reply as text.
    pub(crate) fn show(&mut self, text: &str) -> String {
        show(&self.run(text))
    }
}

/// Formats a reply for display, with the structure that it has in RESP2.
pub(crate) fn show(reply: &Reply) -> String {
    let list = |items: Vec<String>| format!("[{}]", items.join(", "));
    match reply {
        Reply::Ok => "+OK".to_owned(),
        Reply::Simple(text) => format!("+{text}"),
        Reply::Error(error) => format!("-{}", error.text()),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Reply::Nil | Reply::NilArray => "nil".to_owned(),
        Reply::Array(items) | Reply::Set(items) => list(items.iter().map(show).collect()),
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            list(pairs.iter().flat_map(|(key, value)| [show(key), show(value)]).collect())
        }
        Reply::Strings(strings) => show(&strings.unpack()),
        Reply::ByKey(pairs) => {
            list(pairs.iter().map(|(key, value)| list(vec![show(key), show(value)])).collect())
        }
        Reply::Double(number) | Reply::Decimal(number) => format!("\"{number}\""),
        Reply::Boolean(truth) => u8::from(*truth).to_string(),
        Reply::Verbatim(text) => format!("\"{}\"", text.escape_default()),
        Reply::ByProtocol(both) => show(&both[0]),
        Reply::Publishing(publishing) => show(&publishing.reply),
    }
}
