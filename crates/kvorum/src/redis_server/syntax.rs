//! Reads the command line of `redis-server` and its configuration files. No error quotes an argument, which may be a
//! password.

use kvorum_node::text_file;
use kvorum_transfer::words;
use std::path::{Path, PathBuf};

/// This also ends a cycle of `include` directives.
const FILES_MAX: usize = 256;
const INPUT_BYTES_MAX: u64 = 16 << 20;

/// One line of a configuration, or one option of the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Directive {
    /// The name in lower case.
    pub(super) name: String,
    pub(super) arguments: Vec<String>,
    /// The file and the line, for errors.
    place: String,
}

impl Directive {
    fn parse(line: &[u8], place: String) -> Result<Directive, String> {
        let words = words::split(line).ok_or_else(|| format!("{place}: unbalanced quotes"))?;
        let words: Result<Vec<_>, _> = words.into_iter().map(String::from_utf8).collect();
        let mut words = words.map_err(|_| format!("{place}: the line is not valid UTF-8"))?.into_iter();

        let name = words.next().unwrap_or_default().to_ascii_lowercase();
        Ok(Directive { name, arguments: words.collect(), place })
    }

    /// Returns an error message that names this directive.
    pub(super) fn error(&self, problem: impl std::fmt::Display) -> String {
        // In `requirepass=SECRET`, the password is a part of the name.
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_');
        let name = self.name.split(|letter| !is_plain(letter)).next().unwrap_or_default();
        let omitted = if name == self.name { "" } else { "…" };
        format!("{}: {name}{omitted}: {problem}", self.place)
    }

    /// Returns whether the directive is a line of the file with this name.
    pub(super) fn is_in(&self, file: &Path) -> bool {
        self.place.rsplit_once(':').is_some_and(|(name, _)| Path::new(name) == file)
    }

    /// Returns the only argument.
    pub(super) fn argument(&self) -> Result<&str, String> {
        match &self.arguments[..] {
            [only] => Ok(only),
            _ => Err(self.error("expected one argument")),
        }
    }

    /// Returns the arguments of a directive that takes several. They may also be given as one: `--save "60 1"`.
    pub(super) fn list(&self) -> Vec<&str> {
        let words = self.arguments.iter().flat_map(|argument| argument.split_whitespace());
        words.filter(|word| !matches!(*word, "\"\"" | "''")).collect()
    }
}

/// All directives in their order, with the included files in place of `include`.
#[derive(Default)]
pub(super) struct Configuration {
    pub(super) directives: Vec<Directive>,
    /// The result of the `dir` directives so far, to which later paths are relative.
    pub(super) directory: PathBuf,
    /// The file that the command line names.
    pub(super) file: Option<PathBuf>,
    files: usize,
}

impl Configuration {
    /// Reads `[FILE] [--NAME ARGUMENT…]… [-]`. The options override standard input, and that overrides the file.
    pub(super) fn read(mut arguments: &[String]) -> Result<Configuration, String> {
        let mut configuration = Configuration::default();
        if let [file, rest @ ..] = arguments
            && !file.starts_with('-')
        {
            configuration.add_file(Path::new(file))?;
            configuration.file = Some(file.into());
            arguments = rest;
        }

        let dash = ["-".to_owned()];
        if let Some(rest) = arguments.strip_prefix(&dash).or_else(|| arguments.strip_suffix(&dash)) {
            let text = text_file::read_at_most(std::io::stdin(), INPUT_BYTES_MAX);
            let text = text.map_err(|error| format!("cannot read standard input: {error}"))?;
            configuration.add_text(&text, "standard input")?;
            arguments = rest;
        }

        for option in options(arguments)? {
            configuration.add(option)?;
        }
        Ok(configuration)
    }

    /// Returns the last directive of this name.
    pub(super) fn last(&self, name: &str) -> Option<&Directive> {
        self.directives.iter().rfind(|directive| directive.name == name)
    }

    /// Returns the argument of a directive, unless it is missing or empty.
    pub(super) fn value(&self, name: &str) -> Result<Option<&str>, String> {
        Ok(self.last(name).map(Directive::argument).transpose()?.filter(|value| !value.is_empty()))
    }

    /// Returns the argument of a directive that takes one of some keywords. The first of them is the default.
    pub(super) fn keyword(&self, name: &str, keywords: &[&'static str]) -> Result<&'static str, String> {
        let Some(directive) = self.last(name) else { return Ok(keywords[0]) };
        let argument = directive.argument()?;
        let keyword = keywords.iter().copied().find(|keyword| keyword.eq_ignore_ascii_case(argument));
        keyword.ok_or_else(|| directive.error(format_args!("expected one of {}", keywords.join(", "))))
    }

    pub(super) fn is_enabled(&self, name: &str) -> Result<bool, String> {
        Ok(self.keyword(name, &["no", "yes"])? == "yes")
    }

    pub(super) fn number(&self, name: &str, default: u16) -> Result<u16, String> {
        let Some(directive) = self.last(name) else { return Ok(default) };
        directive.argument()?.parse().map_err(|_| directive.error("expected a number from 0 to 65535"))
    }

    fn add_file(&mut self, path: &Path) -> Result<(), String> {
        let name = path.display().to_string();
        self.files += 1;
        if self.files > FILES_MAX {
            return Err(format!("{name}: more than {FILES_MAX} files are included"));
        }

        let text = text_file::read(path).map_err(|error| format!("cannot read {name}: {error}"))?;
        self.add_text(&text, &name)
    }

    fn add_text(&mut self, text: &[u8], name: &str) -> Result<(), String> {
        for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii)) {
            if !line.is_empty() && !line.starts_with(b"#") {
                self.add(Directive::parse(line, format!("{name}:{number}"))?)?;
            }
        }
        Ok(())
    }

    /// Appends a directive, except that `dir` changes the directory for later paths, and `include` reads the files that
    /// it names.
    fn add(&mut self, directive: Directive) -> Result<(), String> {
        match directive.name.as_str() {
            "dir" => self.directory.push(directive.argument()?),
            "include" => {
                let files = matching_files(&self.directory.join(directive.argument()?));
                for file in files.map_err(|error| directive.error(error))? {
                    self.add_file(&file)?;
                }
            }
            _ => self.directives.push(directive),
        }
        Ok(())
    }
}

/// Converts the options `--NAME ARGUMENT…` of the command line of `redis-server` to directives.
fn options(arguments: &[String]) -> Result<Vec<Directive>, String> {
    let mut options: Vec<Directive> = Vec::new();
    for argument in arguments {
        // A value may begin with dashes too. Only `--save` can do without a value.
        let awaits_value =
            options.last().is_some_and(|last| last.arguments.is_empty() && last.name != "save");

        let option = if awaits_value { None } else { argument.strip_prefix("--") };
        match (option, options.last_mut()) {
            (Some(option), _) => {
                options.push(Directive::parse(option.as_bytes(), "command line".to_owned())?);
            }
            (None, Some(last)) => last.arguments.push(argument.clone()),
            (None, None) => return Err("expected an option such as --port 6379; see --help".to_owned()),
        }
    }

    // Several arguments of which the first begins with `--` mean that an option without its value has swallowed the
    // next option, which may be the password.
    let lacks_value =
        |option: &&Directive| matches!(&option.arguments[..], [first, _, ..] if first.starts_with("--"));
    match options.iter().find(lacks_value) {
        Some(option) => Err(option.error("the value is missing")),
        None => Ok(options),
    }
}

/// Returns the files that match `pattern`, sorted. Its file name may have one `*`, which does not match hidden files if it
/// comes first, as in a shell. A pattern without `*` is returned as it is.
fn matching_files(pattern: &Path) -> std::io::Result<Vec<PathBuf>> {
    let name = pattern.file_name().unwrap_or_default().to_string_lossy();
    let Some((start, end)) = name.split_once('*') else { return Ok(vec![pattern.to_owned()]) };
    if [start, end].concat().contains(['*', '?', '[']) {
        return Err(std::io::Error::other("the only supported wildcard is a single *"));
    }

    let mut files = Vec::new();
    for entry in std::fs::read_dir(pattern.with_file_name("."))? {
        let name = entry?.file_name();
        let text = name.to_string_lossy();
        let is_hidden = text.starts_with('.') && start.is_empty();
        if !is_hidden && text.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)) {
            files.push(pattern.with_file_name(name));
        }
    }
    files.sort();
    Ok(files)
}
