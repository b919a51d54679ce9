//! The line editor: editing, history and completion with `rustyline`.

use super::complete::Completions;
use super::connection::Target;
use super::docs::Docs;
use kvorum_transfer::words;
use rustyline::completion::{Completer, Pair};
use rustyline::config::{Behavior, BellStyle, Config};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hint, Hinter};
use rustyline::history::{FileHistory, History as _};
use rustyline::validate::Validator;
use rustyline::{CompletionType, Context, Helper};
use std::borrow::Cow;
use std::fs;
use std::io::{IsTerminal as _, stdout};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The maximum number of lines in the history.
const LINES_MAX: usize = 10_000;

/// The result of reading a line.
pub(super) enum Typed {
    Line(String),
    /// Ctrl-C: the line is discarded.
    Nothing,
    /// The user ended the input with Ctrl-D.
    End,
}

pub(super) struct Editor {
    editor: rustyline::Editor<Help, FileHistory>,
    /// The history file; `None` if the history cannot be stored.
    file: Option<PathBuf>,
}

impl Editor {
    /// Creates an editor and loads the history of earlier sessions.
    pub(super) fn new() -> Result<Editor, String> {
        // Edit on the terminal even if replies are redirected to a file.
        let behavior = if stdout().is_terminal() { Behavior::Stdio } else { Behavior::PreferTerm };
        let config = Config::builder()
            .max_history_size(LINES_MAX)
            .and_then(|config| config.history_ignore_dups(true))
            .map_err(|error| error.to_string())?
            .history_ignore_space(true)
            .completion_type(CompletionType::List)
            .bell_style(BellStyle::None)
            .behavior(behavior)
            .build();
        let mut editor = rustyline::Editor::with_config(config).map_err(|error| error.to_string())?;

        let file = history_file();
        if let Some(file) = &file {
            // The file does not exist before the first session.
            let _ = editor.load_history(file);
        }
        Ok(Editor { editor, file })
    }

    /// Reads a line, with completion and hints for the given server.
    pub(super) fn read(&mut self, prompt: &str, docs: &Rc<Docs>, target: &Target) -> Result<Typed, String> {
        let former = self.editor.helper_mut().and_then(|help| help.0.take());
        let complete = former.filter(|former| former.is_for(docs, target));
        let complete = complete.unwrap_or_else(|| Completions::new(Rc::clone(docs), target.clone()));
        self.editor.set_helper(Some(Help(Some(complete))));
        self.line(prompt)
    }

    /// Reads the answer to a question.
    pub(super) fn ask(&mut self, question: &str) -> Option<String> {
        self.editor.set_helper(None);
        match self.line(question) {
            Ok(Typed::Line(line)) => Some(line),
            _ => None,
        }
    }

    fn line(&mut self, prompt: &str) -> Result<Typed, String> {
        match self.editor.readline(prompt) {
            Ok(line) => Ok(Typed::Line(line)),
            Err(ReadlineError::Interrupted) => Ok(Typed::Nothing),
            Err(ReadlineError::Eof) => Ok(Typed::End),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Adds a line to the history, unless it begins with a space or may have a password in it.
    pub(super) fn remember(&mut self, line: &str) {
        if line.starts_with(char::is_whitespace) || has_password(line) {
            return;
        }

        let is_new = self.editor.add_history_entry(line).unwrap_or(false);
        if is_new && let Some(file) = &self.file {
            // Save immediately, because the program may be killed. Without a file the history lasts only for
            // this session.
            let history = self.editor.history_mut();
            let stored = if file.exists() { history.append(file) } else { history.save(file) };
            if stored.is_err() {
                self.file = None;
            }
        }
    }
}

/// Returns the path of the history file, in the user's state directory, which other users cannot read.
fn history_file() -> Option<PathBuf> {
    let folder = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")))?;
    let directory = state.join("kvorum");
    make_folder(&directory).ok()?;
    Some(directory.join("cli_history"))
}

fn make_folder(path: &Path) -> std::io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// The settings of Redis and Valkey whose values are passwords.
const PASSWORD_SETTINGS: [&str; 5] =
    ["requirepass", "masterauth", "primaryauth", "tls-key-file-pass", "tls-client-key-file-pass"];

/// Returns whether a line may contain a password, so that it must be kept out of the history.
fn has_password(line: &str) -> bool {
    let words = words::split(line.as_bytes());
    // A line with an unclosed quote cannot be parsed, and may be the start of any command.
    let Some(words) = words else { return true };

    let is = |index: usize, names: &[&str]| {
        let word = words.get(index).map(Vec::as_slice).unwrap_or_default();
        names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
    };
    // A number in front repeats the command, whose name is then the second word. Invalid numbers are skipped too, because
    // the history also gets lines that are refused.
    let is_numeric = |byte: &u8| matches!(byte, b'0'..=b'9' | b'+' | b'-');
    let first = usize::from(words.first().is_some_and(|word| word.iter().all(is_numeric)));
    let later = |names: &[&str]| (first + 1..words.len()).any(|index| is(index, names));

    is(first, &["AUTH"])
        || is(first, &["HELLO", "MIGRATE"]) && later(&["AUTH", "AUTH2"])
        || is(first, &["ACL"]) && later(&["SETUSER"])
        || is(first, &["CONFIG"]) && later(&PASSWORD_SETTINGS)
        || is(first, &["SENTINEL"]) && later(&["auth-pass", "sentinel-pass"])
}

/// The source of completions and hints; `None` disables them.
struct Help(Option<Completions>);

/// A hint with the syntax of the remaining arguments. It is displayed, never inserted.
struct Syntax(String);

impl Hint for Syntax {
    fn display(&self) -> &str {
        &self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Hinter for Help {
    type Hint = Syntax;

    fn hint(&self, line: &str, position: usize, _: &Context<'_>) -> Option<Syntax> {
        if position != line.len() {
            return None;
        }
        self.0.as_ref()?.syntax(line).map(Syntax)
    }
}

impl Completer for Help {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        let before = line.get(..position).unwrap_or(line);
        let (start, found) = match &self.0 {
            Some(complete) => complete.words(before),
            None => (position, Vec::new()),
        };
        let pair = |word: String| Pair { display: word.trim_end().to_owned(), replacement: word };
        Ok((start, found.into_iter().map(pair).collect()))
    }
}

impl Highlighter for Help {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        Cow::Owned(format!("\x1b[90m{hint}\x1b[0m"))
    }
}

impl Validator for Help {}

impl Helper for Help {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_with_passwords_are_not_kept() {
        for secret in [
            "auth secret",
            "AUTH ada secret",
            "3 auth secret",
            "HELLO 3 AUTH ada secret",
            "acl setuser ada on >secret",
            "CONFIG SET timeout 5 requirepass secret",
            "CONFIG SET primaryauth secret",
            "CONFIG SET tls-client-key-file-pass secret",
            "\"AUTH\" secret",
            "AUTH \"secret",
        ] {
            assert!(has_password(secret), "{secret}");
        }
        for plain in ["GET auth", "HELLO 3", "ACL LIST", "CONFIG GET timeout", "SET a \"b c\"", ""] {
            assert!(!has_password(plain), "{plain}");
        }
    }

    /// Regression test: a repeat count with a sign was taken for the name of the command.
    #[test]
    fn passwords_after_any_repeat_count_are_not_kept() {
        for count in ["+1", "-1", "0", "99999999999999999999"] {
            assert!(has_password(&format!("{count} AUTH ada secret")), "{count}");
            assert!(!has_password(&format!("{count} GET auth")), "{count}");
        }
    }

    /// Regression test: the commands that set the passwords of Redis Sentinel were not recognized.
    #[test]
    fn sentinel_passwords_are_not_kept() {
        assert!(has_password("SENTINEL SET m auth-pass secret"));
        assert!(has_password("sentinel set m quorum 2 AUTH-PASS secret"));
        assert!(has_password("SENTINEL CONFIG SET sentinel-pass secret"));
        assert!(!has_password("SENTINEL SET m quorum 2"));
    }
}
