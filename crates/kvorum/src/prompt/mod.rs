//! `kvorum cli`: a prompt for Kvorum, Redis and Valkey.

mod command;
mod complete;
mod connection;
mod context;
mod docs;
mod editor;
mod flags;
mod input;
mod interrupt;
mod options;
mod pipe;
mod safety;
mod session;
mod show;
mod snapshot;
mod state;
mod tls;
mod transaction;
mod url;

pub(crate) use flags::{command, redis_cli_command};
pub(crate) use options::Options;
pub(crate) use tls::Tls;
pub(crate) use url::Url;

use crate::output::{print_line, tell, write_bytes};
use context::{Changes, changes_context};
use docs::{Doc, Docs};
use editor::{Editor, Typed};
use kvorum_transfer::reply::Reply;
use kvorum_transfer::words;
use options::Mode;
use session::Session;
use show::{OutputFormat, show};
use std::io::{BufRead as _, IsTerminal as _, Write as _, stderr, stdin};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// A command that takes longer has its time shown.
const SLOW: Duration = Duration::from_millis(500);

/// The result of executing a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Done,
    Failed,
    /// A command has failed on which the following lines rely.
    WrongContext,
    /// The user asked to exit.
    Quit,
}

struct Prompt {
    session: Session,
    changes: Changes,
    form: OutputFormat,
    /// Whether a user at a terminal is asked to confirm destructive commands.
    asks_confirmation: bool,
    fails_on_errors: bool,
    diverts_errors: bool,
    /// The pause between repetitions of a command, and between the steps of a scan.
    interval: Duration,
    docs: Rc<Docs>,
    /// The line editor, in interactive mode.
    editor: Option<Editor>,
}

/// Executes one command, the commands on standard input, or an interactive session. The exit status is 1 if a
/// non-interactive command failed.
pub(crate) fn run(options: Options) -> ExitCode {
    let Options { target, form, asks, interval, fails_on_errors, diverts_errors, mode } = options;
    let mut prompt = Prompt {
        session: Session::new(target),
        changes: Changes::default(),
        form,
        asks_confirmation: asks && stdin().is_terminal(),
        fails_on_errors,
        diverts_errors,
        interval,
        docs: Rc::default(),
        editor: None,
    };

    let outcome = match mode {
        Mode::Interactive => return prompt.interact(),
        Mode::Lines => prompt.execute_standard_input().map_err(|error| input::unreadable(&error)),
        Mode::Pipe => pipe::run(prompt.session.target()),
        Mode::Command { words, times } => Ok(prompt.repeat(&words, times) == Outcome::Done),
        Mode::Snapshot(file) => snapshot::save(prompt.session.target(), &file).map(|()| true),
        Mode::Scan { pattern, count } => prompt.scan(&pattern, count).map(|()| true),
    };

    let succeeded = outcome.unwrap_or_else(|problem| {
        complain(&format!("kvorum: {problem}"));
        false
    });
    if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[expect(clippy::disallowed_methods, reason = "measures only how long the user has waited")]
fn now() -> Instant {
    Instant::now()
}

fn complain(problem: &str) -> Outcome {
    // Standard error may be closed.
    let _ = writeln!(stderr(), "{problem}");
    Outcome::Failed
}

impl Prompt {
    /// Executes the lines of standard input, and returns whether all succeeded. It goes on after a failure, unless later
    /// lines rely on the failed command, as on `SELECT` or `MULTI`.
    fn execute_standard_input(&mut self) -> std::io::Result<bool> {
        let mut commands = input::commands()?;
        let mut succeeded = true;
        while let Some(line) = input::line(&mut commands)? {
            match self.execute_input(&line) {
                Outcome::Done => {}
                Outcome::Failed => succeeded = false,
                Outcome::WrongContext => {
                    complain("kvorum: stopped, because the remaining lines would run in the wrong context");
                    return Ok(false);
                }
                Outcome::Quit => break,
            }
        }
        Ok(succeeded)
    }

    /// Prints all keys that match a pattern, one per line.
    fn scan(&mut self, pattern: &[u8], count: u32) -> Result<(), String> {
        let mut cursor = b"0".to_vec();
        let count = count.to_string();
        loop {
            let words: [&[u8]; 6] = [b"SCAN", &cursor, b"MATCH", pattern, b"COUNT", count.as_bytes()];
            let reply = self.session.call(&words.map(<[u8]>::to_vec))?;
            // The text is taken before the reply is consumed, in case it turns out to be an error.
            let error = reply.text();
            let Ok([Reply::Bulk(next), Reply::Array(keys)]) = <[Reply; 2]>::try_from(reply.into_items())
            else {
                return Err(format!("SCAN failed: {error:?}"));
            };

            let lines: Vec<_> = keys.iter().flat_map(|key| show(key, &[], self.form)).collect();
            write_bytes(&lines);
            if next == b"0" {
                return Ok(());
            }

            cursor = next;
            self.pause();
        }
    }

    /// Executes a command several times, up to its first failure.
    fn repeat(&mut self, words: &[Vec<u8>], times: u64) -> Outcome {
        for done in 0..times {
            if done > 0 {
                self.pause();
            }
            let outcome = if interrupt::is_pending() { complain("interrupted") } else { self.execute(words) };
            if outcome != Outcome::Done {
                return outcome;
            }
        }
        Outcome::Done
    }

    #[expect(clippy::disallowed_methods, reason = "the user asked for this pause")]
    fn pause(&self) {
        std::thread::sleep(self.interval);
    }

    /// Runs an interactive session until the end of the input.
    fn interact(&mut self) -> ExitCode {
        interrupt::catch_next();
        match self.session.connect() {
            Ok(()) => self.docs = self.ask_docs(),
            Err(problem) => _ = complain(&problem),
        }

        loop {
            match self.type_line() {
                Ok(Typed::Line(line)) => {
                    // This forgets an earlier Ctrl-C, so that the next one interrupts only this line.
                    interrupt::catch_next();
                    if self.execute_input(line.as_bytes()) == Outcome::Quit {
                        return ExitCode::SUCCESS;
                    }
                }
                Ok(Typed::Nothing) => {}
                Ok(Typed::End) => return ExitCode::SUCCESS,
                Err(error) => {
                    complain(&format!("kvorum: cannot read from the terminal: {error}"));
                    return ExitCode::FAILURE;
                }
            }
        }
    }

    fn type_line(&mut self) -> Result<Typed, String> {
        let prompt = self.session.prompt();
        let editor = match &mut self.editor {
            Some(editor) => editor,
            None => self.editor.insert(Editor::new()?),
        };
        editor.read(&prompt, &self.docs, self.session.target())
    }

    /// Fetches the command documentation, which is empty for servers before Redis 7.
    fn ask_docs(&mut self) -> Rc<Docs> {
        let reply = self.session.call(&[b"COMMAND".to_vec(), b"DOCS".to_vec()]);
        reply.map(|reply| Rc::new(Docs::of(reply))).unwrap_or_default()
    }

    /// Executes each line of the input as a command of its own, because pasted text arrives in one piece.
    /// Stops at the first failure, because the lines after a failed `SELECT` or `MULTI` would not do what was
    /// meant. The outcome is `WrongContext` if later input would rely on one of the skipped lines. In an interactive
    /// session, each line that is reached is added to the history.
    fn execute_input(&mut self, input: &[u8]) -> Outcome {
        let mut lines = words::commands(input).into_iter();
        while let Some(line) = lines.next() {
            if let Some(editor) = &mut self.editor {
                editor.remember(&String::from_utf8_lossy(line));
            }
            match self.execute_line(line) {
                Outcome::Done => {}
                failure @ (Outcome::Failed | Outcome::WrongContext) if lines.len() > 0 => {
                    complain(&format!("The remaining lines ({}) were not executed.", lines.len()));
                    return if lines.any(|line| self.is_relied_on(line)) {
                        Outcome::WrongContext
                    } else {
                        failure
                    };
                }
                ended => return ended,
            }
        }
        Outcome::Done
    }

    /// Returns whether later lines would have another effect without this one, whose quotes may be unbalanced.
    fn is_relied_on(&self, line: &[u8]) -> bool {
        let words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        let first_words: Vec<_> = words.take(2).map(<[u8]>::to_vec).collect();
        self.session.is_queueing() || changes_context(&first_words)
    }

    /// Executes a line as a command of the server, or as `help`, `quit` or `exit`. A number in front repeats the command.
    fn execute_line(&mut self, line: &[u8]) -> Outcome {
        let Some(mut words) = words::split(line) else {
            print_line!("Invalid argument(s)");
            return if self.is_relied_on(line) { Outcome::WrongContext } else { Outcome::Failed };
        };

        let first =
            words.first().map(|word| String::from_utf8_lossy(word).to_ascii_lowercase()).unwrap_or_default();
        match first.as_str() {
            "" => return Outcome::Done,
            "quit" | "exit" if words.len() == 1 => return Outcome::Quit,
            "help" | "?" => return self.help(words.get(1..).unwrap_or_default()),
            // A final `?` asks for help only when a user is prompted at a terminal. Otherwise it is an ordinary argument.
            _ if words.len() > 1
                && words.last().is_some_and(|word| word == b"?")
                && self.asks_confirmation =>
            {
                return self.help(words.get(..words.len() - 1).unwrap_or_default());
            }
            _ => {}
        }

        let mut times = 1;
        if words.len() > 1
            && let Ok(number) = first.parse::<i64>()
        {
            let Some(number) = u64::try_from(number).ok().filter(|number| *number > 0) else {
                print_line!("A command cannot be repeated {number} times.");
                return Outcome::Failed;
            };
            times = number;
            words.remove(0);
        }
        self.repeat(&words, times)
    }

    /// Sends one command, after asking for confirmation if necessary, and prints its reply. After a subscription or
    /// `MONITOR`, it goes on printing messages. Returns `WrongContext` if the command has failed and later ones rely on
    /// it, as on `SELECT`.
    fn execute(&mut self, words: &[Vec<u8>]) -> Outcome {
        if self.asks_confirmation && !self.confirm(words) {
            print_line!("Not sent.");
            return Outcome::Failed;
        }

        let begun = now();
        let change = self.changes.note(words);
        let reply = self.session.call(words);
        // `changes` assumes that `MULTI` succeeds. At a terminal the input goes on even if it has failed, so the session
        // decides whether a transaction is open.
        if !self.session.is_queueing() {
            self.changes = Changes::default();
        }

        let reply = match reply {
            Ok(reply) => reply,
            Err(outcome) if outcome == session::SHUTTING_DOWN => {
                // A successful `SHUTDOWN` has no reply. The notice is left out when imitating redis-cli, which prints none.
                if self.fails_on_errors {
                    complain(&outcome);
                }
                return Outcome::Done;
            }
            Err(problem) => {
                complain(&problem);
                return if change.is_some() { Outcome::WrongContext } else { Outcome::Failed };
            }
        };

        // Push messages are shown only in the format for people, because a program expects one reply for each command.
        let messages = self.session.take_messages();
        if self.form == OutputFormat::Typed {
            for message in &messages {
                self.print(message, &[]);
            }
        }

        self.print(&reply, words);
        if begun.elapsed() >= SLOW && self.form == OutputFormat::Typed {
            print_line!("({:.2}s)", begun.elapsed().as_secs_f64());
        }

        if change.is_some_and(|change| change.has_failed(&reply)) {
            return Outcome::WrongContext;
        }
        if matches!(reply, Reply::Error(_)) {
            return if self.fails_on_errors { Outcome::Failed } else { Outcome::Done };
        }

        let name = words.first().map(|word| word.to_ascii_lowercase()).unwrap_or_default();
        let starts_stream =
            matches!(name.as_slice(), b"subscribe" | b"psubscribe" | b"ssubscribe" | b"monitor");
        if starts_stream && !self.session.is_queueing() {
            return self.listen(words);
        }
        Outcome::Done
    }

    /// Prints incoming messages until the connection ends or Ctrl-C is pressed.
    fn listen(&mut self, words: &[Vec<u8>]) -> Outcome {
        loop {
            match self.session.next() {
                Ok(message) => self.print(&message, words),
                Err(problem) => return complain(&problem),
            }
        }
    }

    fn print(&self, reply: &Reply, words: &[Vec<u8>]) {
        match reply {
            Reply::Error(text) if self.diverts_errors => _ = complain(&String::from_utf8_lossy(text)),
            _ => write_bytes(&show(reply, words, self.form)),
        }
    }

    /// Asks the user to confirm a destructive command by typing a name. Returns whether the command may be
    /// sent.
    fn confirm(&mut self, words: &[Vec<u8>]) -> bool {
        let namespace = self.session.next_namespace();
        let ask = |words: &[&str]| safety::ask_server(self.session.target(), &namespace, words);
        let Some((wanted, what)) = safety::question(words, &namespace, ask) else {
            return true;
        };

        let question = format!("This {what}. Type {wanted} to continue: ");
        let typed = match &mut self.editor {
            Some(editor) => editor.ask(&question).unwrap_or_default(),
            None => {
                tell!("{question}");
                let mut typed = String::new();
                let read = stdin().lock().read_line(&mut typed);
                if read.is_ok() { typed } else { String::new() }
            }
        };
        typed.trim().eq_ignore_ascii_case(&wanted)
    }

    /// Prints help on the prompt or on a command, for input such as `help`, `help SET` or `SET ?`.
    fn help(&mut self, words: &[Vec<u8>]) -> Outcome {
        if self.docs.0.is_empty() {
            self.docs = self.ask_docs();
        }

        let words: Vec<String> =
            words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
        if words.is_empty() {
            tell!("help COMMAND or COMMAND ? explains a command. exit ends the prompt.\n");
            return Outcome::Done;
        }

        let Some((doc, name_words)) = self.docs.find(&words) else {
            print_line!("The server has no documentation for {}.", words.join(" "));
            return Outcome::Failed;
        };

        let Doc { name, summary, since, group, .. } = doc;
        tell!("\n  {}\n  {summary}\n  Group: {group}. Since: {since}.\n", doc.syntax());
        if name_words == 1 {
            for subcommand in self.docs.starting_with(&format!("{name} ")) {
                tell!("  {}: {}\n", subcommand.syntax(), subcommand.summary);
            }
        }
        tell!("\n");
        Outcome::Done
    }
}
