//! `kvorum cli`: a prompt for Kvorum, Redis and Valkey.

mod complete;
mod connection;
mod docs;
mod editor;
mod options;
mod reply;
mod safety;
mod session;
mod show;
mod words;

pub(crate) use options::{Options, command};

use crate::output::{tell, tell_line, write_bytes};
use docs::{Doc, Docs};
use editor::{Editor, Typed};
use reply::Reply;
use session::Session;
use show::{Form, show};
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
    /// The user asked to exit.
    Quit,
}

struct Prompt {
    session: Session,
    form: Form,
    /// Whether a user at a terminal is asked to confirm destructive commands.
    is_watched: bool,
    docs: Rc<Docs>,
    /// The line editor, in interactive mode.
    editor: Option<Editor>,
}

/// Executes one command, the commands on standard input, or an interactive session. The exit status is 1 if a
/// non-interactive command failed.
pub(crate) fn run(options: Options) -> ExitCode {
    let Options { target, form, asks, words } = options;
    let is_typing = stdin().is_terminal() && words.is_empty();
    let mut prompt = Prompt {
        session: Session::new(target),
        form,
        is_watched: asks && stdin().is_terminal(),
        docs: Rc::default(),
        editor: None,
    };
    if is_typing {
        return prompt.interact();
    }
    let is_fine = match words.as_slice() {
        [] => prompt.read_lines(),
        [only] if only == b"-" => prompt.read_lines(),
        _ => prompt.execute(&words) != Outcome::Failed,
    };
    if is_fine { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[expect(clippy::disallowed_methods, reason = "how long a person has waited, which decides nothing else")]
fn now() -> Instant {
    Instant::now()
}

fn complain(problem: &str) -> Outcome {
    // Standard error may be closed.
    let _ = writeln!(stderr(), "{problem}");
    Outcome::Failed
}

impl Prompt {
    /// Executes the lines of standard input. Returns whether all succeeded.
    fn read_lines(&mut self) -> bool {
        let mut is_fine = true;
        loop {
            let mut line = Vec::new();
            // Release the lock here, because a confirmation may need to read the next line.
            let read = stdin().lock().read_until(b'\n', &mut line);
            match read {
                Ok(0) => return is_fine,
                Ok(_) => {}
                Err(error) => {
                    complain(&format!("kvorum: can't read standard input: {error}"));
                    return false;
                }
            }
            match self.input(&line) {
                Outcome::Done => {}
                Outcome::Failed => is_fine = false,
                Outcome::Quit => return is_fine,
            }
        }
    }

    /// Runs an interactive session until the end of the input.
    fn interact(&mut self) -> ExitCode {
        match self.session.connect() {
            Ok(()) => self.docs = self.ask_docs(),
            Err(problem) => _ = complain(&problem),
        }
        loop {
            match self.type_line() {
                Ok(Typed::Line(line)) => {
                    if self.input(line.as_bytes()) == Outcome::Quit {
                        return ExitCode::SUCCESS;
                    }
                }
                Ok(Typed::Nothing) => {}
                Ok(Typed::End) => return ExitCode::SUCCESS,
                Err(error) => {
                    complain(&format!("kvorum: can't read from the terminal: {error}"));
                    return ExitCode::FAILURE;
                }
            }
        }
    }

    fn type_line(&mut self) -> Result<Typed, String> {
        let prompt = self.text();
        let editor = match &mut self.editor {
            Some(editor) => editor,
            None => self.editor.insert(Editor::new()?),
        };
        editor.read(&prompt, &self.docs, &self.session.target)
    }

    /// Returns the prompt text, such as `127.0.0.1:6379[users] tx 2> `.
    fn text(&self) -> String {
        let Session { target, queued, .. } = &self.session;
        let namespace = target.namespace.as_ref().map(|name| format!("[{name}]")).unwrap_or_default();
        let transaction = queued.map(|queued| format!(" tx {queued}")).unwrap_or_default();
        format!("{}{namespace}{transaction}> ", target.address)
    }

    /// Fetches the command documentation, which is empty for servers before Redis 7.
    fn ask_docs(&mut self) -> Rc<Docs> {
        let reply = self.session.call(&[b"COMMAND".to_vec(), b"DOCS".to_vec()]);
        reply.map(|reply| Rc::new(Docs::of(reply))).unwrap_or_default()
    }

    /// Executes each line of the input as a command of its own: pasted text arrives in one piece. A failure ends
    /// it, because the lines after a failed `SELECT` or `MULTI` would do something else than was meant.
    fn input(&mut self, input: &[u8]) -> Outcome {
        let mut lines = words::commands(input).into_iter();
        while let Some(line) = lines.next() {
            if let Some(editor) = &mut self.editor {
                editor.remember(&String::from_utf8_lossy(line));
            }
            match self.line(line) {
                Outcome::Done => {}
                Outcome::Failed if lines.len() > 0 => {
                    return complain(&format!("The remaining lines ({}) were not executed.", lines.len()));
                }
                ended => return ended,
            }
        }
        Outcome::Done
    }

    /// Executes a line; a number in front repeats the command.
    fn line(&mut self, line: &[u8]) -> Outcome {
        let Some(mut words) = words::split(line) else {
            tell_line!("Invalid argument(s)");
            return Outcome::Failed;
        };
        let first =
            words.first().map(|word| String::from_utf8_lossy(word).to_ascii_lowercase()).unwrap_or_default();
        match first.as_str() {
            "" => return Outcome::Done,
            "quit" | "exit" if words.len() == 1 => return Outcome::Quit,
            "help" | "?" => return self.help(words.get(1..).unwrap_or_default()),
            _ if words.len() > 1 && words.last().is_some_and(|word| word == b"?") && self.is_watched => {
                return self.help(words.get(..words.len() - 1).unwrap_or_default());
            }
            _ => {}
        }
        let mut times = 1;
        if let Some(number) = first.parse::<i64>().ok().filter(|_| words.len() > 1) {
            let Some(number) = u64::try_from(number).ok().filter(|number| *number > 0) else {
                tell_line!("A command can't be repeated {number} times.");
                return Outcome::Failed;
            };
            times = number;
            words.remove(0);
        }
        (0..times)
            .map(|_| self.execute(&words))
            .find(|outcome| *outcome != Outcome::Done)
            .unwrap_or(Outcome::Done)
    }

    fn execute(&mut self, words: &[Vec<u8>]) -> Outcome {
        if self.is_watched && !self.confirm(words) {
            tell_line!("Not sent.");
            return Outcome::Failed;
        }
        let begun = now();
        let reply = match self.session.call(words) {
            Ok(reply) => reply,
            Err(problem) => return complain(&problem),
        };
        self.print(&reply, words);
        if begun.elapsed() >= SLOW && self.form == Form::Typed {
            tell_line!("({:.2}s)", begun.elapsed().as_secs_f64());
        }
        if matches!(reply, Reply::Error(_)) {
            return Outcome::Failed;
        }
        let name = words.first().map(|word| word.to_ascii_lowercase()).unwrap_or_default();
        if matches!(name.as_slice(), b"subscribe" | b"psubscribe" | b"ssubscribe" | b"monitor")
            && self.session.queued.is_none()
        {
            return self.listen(words);
        }
        Outcome::Done
    }

    /// Prints incoming messages until the connection or the program ends.
    fn listen(&mut self, words: &[Vec<u8>]) -> Outcome {
        loop {
            match self.session.next() {
                Ok(message) => self.print(&message, words),
                Err(problem) => return complain(&problem),
            }
        }
    }

    fn print(&self, reply: &Reply, words: &[Vec<u8>]) {
        write_bytes(&show(reply, words, self.form));
    }

    /// Asks the user to confirm a destructive command by typing a name. Returns whether the command may be
    /// sent.
    fn confirm(&mut self, words: &[Vec<u8>]) -> bool {
        let Some((wanted, what)) = safety::question(words, self.session.target.namespace.as_deref()) else {
            return true;
        };
        let question = format!("This {what}. Type {wanted} to go on: ");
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

    /// `help`, `help SET`, `SET ?`.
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
            tell_line!("The server tells of no command {}.", words.join(" "));
            return Outcome::Failed;
        };
        let Doc { name, summary, since, group, .. } = doc;
        tell!("\n  {}\n  {summary}\n  Group: {group}. Since: {since}.\n", doc.syntax());
        if name_words == 1 {
            let subcommands = self.docs.starting_with(&format!("{name} "));
            subcommands.for_each(|sub| tell!("  {}: {}\n", sub.syntax(), sub.summary));
        }
        tell!("\n");
        Outcome::Done
    }
}
