//! Parses a server's command documentation: `COMMAND DOCS`, available in Redis since version 7.

use kvorum_transfer::reply::Reply;

/// The documentation of a command or subcommand, from `COMMAND DOCS`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Doc {
    /// The name in upper case, including the container command: `CLIENT SETNAME`.
    pub(crate) name: String,
    pub(crate) summary: String,
    pub(crate) since: String,
    pub(crate) group: String,
    /// The syntax of each argument: `[EX seconds]`, `key [key ...]`.
    arguments: Vec<String>,
    /// For each argument, whether it takes one or more keys.
    keys: Vec<bool>,
}

/// The commands of a server, by name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Docs(pub(crate) Vec<Doc>);

impl Doc {
    pub(crate) fn syntax(&self) -> String {
        let words = self.arguments.iter().map(String::as_str);
        std::iter::once(self.name.as_str()).chain(words).collect::<Vec<_>>().join(" ")
    }

    pub(super) fn arguments(&self) -> impl Iterator<Item = &str> {
        self.arguments.iter().map(String::as_str)
    }

    /// Returns whether the word at index `place` after the command name is a key.
    pub(super) fn has_key_at(&self, place: usize) -> bool {
        let last = self.keys.len().saturating_sub(1);
        let is_repeated =
            |index: usize| self.arguments.get(index).is_some_and(|argument| argument.contains("..."));
        match self.keys.get(place) {
            Some(is_key) => *is_key,
            None => self.keys.get(last).is_some_and(|is_key| *is_key) && is_repeated(last),
        }
    }

    /// Returns the keywords in the command's arguments.
    pub(super) fn tokens(&self) -> impl Iterator<Item = &str> {
        self.arguments().flat_map(tokens)
    }
}

impl Docs {
    /// Parses the reply to `COMMAND DOCS`.
    pub(crate) fn of(reply: Reply) -> Docs {
        let mut all = Vec::new();
        add(reply, "", &mut all);
        all.sort_by(|a: &Doc, b| a.name.cmp(&b.name));
        Docs(all)
    }

    /// The command that a line begins with, and how many words its name has.
    pub(crate) fn find(&self, words: &[String]) -> Option<(&Doc, usize)> {
        let named = |count: usize| {
            let name = words.get(..count)?.join(" ").to_ascii_uppercase();
            self.0.iter().find(|doc| doc.name == name).map(|doc| (doc, count))
        };
        named(2).or_else(|| named(1))
    }

    /// Returns the commands whose names begin with `start`. Subcommands match only once their container is
    /// complete.
    pub(crate) fn starting_with<'d>(&'d self, start: &str) -> impl Iterator<Item = &'d Doc> + use<'d> {
        let start = start.to_ascii_uppercase();
        let words = start.matches(' ').count();
        self.0
            .iter()
            .filter(move |doc| doc.name.starts_with(&start) && doc.name.matches(' ').count() == words)
    }
}

/// Returns the keywords in the syntax of an argument, which are the words in upper case.
pub(super) fn tokens(argument: &str) -> impl Iterator<Item = &str> {
    let words = argument.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
    words.filter(|word| word.len() > 1 && word.bytes().all(|byte| !byte.is_ascii_lowercase()))
}

/// Returns the fields of a map reply, with their names.
fn fields(reply: Reply) -> Vec<(String, Reply)> {
    let mut items = reply.into_items().into_iter();
    std::iter::from_fn(|| Some((items.next()?.text(), items.next()?))).collect()
}

/// Appends the commands in a reply to `COMMAND DOCS` to `all`, with their subcommands. `container` is the name of the
/// parent command, and empty at the top level.
fn add(reply: Reply, container: &str, all: &mut Vec<Doc>) {
    for (name, about) in fields(reply) {
        // A subcommand is called `client|setname`.
        let last_word = name.rsplit('|').next().unwrap_or(&name).to_ascii_uppercase();
        let name = if container.is_empty() { last_word } else { format!("{container} {last_word}") };
        let mut doc = Doc { name: name.clone(), ..Doc::default() };

        for (field, value) in fields(about) {
            match field.as_str() {
                "summary" => doc.summary = value.text(),
                "since" => doc.since = value.text(),
                "group" => doc.group = value.text(),
                "arguments" => {
                    (doc.arguments, doc.keys) = value.into_items().into_iter().map(argument).unzip();
                }
                "subcommands" => add(value, &name, all),
                _ => {}
            }
        }
        all.push(doc);
    }
}

/// The syntax of an argument, and whether it is a key.
///
/// `reply` describes one argument in `COMMAND DOCS`. The syntax is as in Redis' manual: `[…]` is optional,
/// `<a | b>` is a choice, and `...` repeats.
fn argument(reply: Reply) -> (String, bool) {
    let mut name = String::new();
    let mut kind = String::new();
    let mut token = String::new();
    let mut flags = Vec::new();
    let mut parts = Vec::new();
    for (field, value) in fields(reply) {
        match field.as_str() {
            // Use the argument's name only if `COMMAND DOCS` gives no `display_text` for it.
            "name" if name.is_empty() => name = value.text(),
            "display_text" => name = value.text(),
            "type" => kind = value.text(),
            "token" => token = value.text(),
            "flags" => flags = value.into_items().iter().map(Reply::text).collect(),
            "arguments" => {
                parts = value
                    .into_items()
                    .into_iter()
                    .map(argument)
                    .map(|(syntax, _)| syntax)
                    .collect::<Vec<String>>();
            }
            _ => {}
        }
    }

    let has = |flag: &str| flags.iter().any(|known| known == flag);
    let value_syntax = match kind.as_str() {
        "pure-token" => String::new(),
        "oneof" if has("optional") => parts.join(" | "),
        "oneof" => format!("<{}>", parts.join(" | ")),
        "block" => parts.join(" "),
        _ => name,
    };

    let mut syntax = format!("{token} {value_syntax}").trim().to_owned();
    if has("multiple") {
        let repeated = if has("multiple_token") { syntax.clone() } else { value_syntax };
        syntax = format!("{syntax} [{repeated} ...]");
    }
    (if has("optional") { format!("[{syntax}]") } else { syntax }, kind == "key")
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    fn bulk(text: &str) -> Reply {
        Reply::Bulk(text.into())
    }

    fn map(pairs: Vec<(&str, Reply)>) -> Reply {
        Reply::Array(pairs.into_iter().flat_map(|(name, value)| [bulk(name), value]).collect())
    }

    pub(in super::super) fn example() -> Docs {
        let flags =
            |names: &[&str]| Reply::Array(names.iter().map(|name| Reply::Status((*name).into())).collect());
        let key = map(vec![("name", bulk("key")), ("type", bulk("key")), ("flags", flags(&["multiple"]))]);
        let ex = map(vec![("name", bulk("seconds")), ("type", bulk("integer")), ("token", bulk("EX"))]);
        let keep =
            map(vec![("name", bulk("keepttl")), ("type", bulk("pure-token")), ("token", bulk("KEEPTTL"))]);
        let either = map(vec![
            ("name", bulk("expiry")),
            ("type", bulk("oneof")),
            ("flags", flags(&["optional"])),
            ("arguments", Reply::Array(vec![ex, keep])),
        ]);
        let sub = map(vec![("client|id", map(vec![("summary", bulk("Tells the id."))]))]);
        Docs::of(map(vec![
            ("set", map(vec![("summary", bulk("Sets.")), ("arguments", Reply::Array(vec![key, either]))])),
            ("client", map(vec![("summary", bulk("About.")), ("subcommands", sub)])),
        ]))
    }

    #[test]
    fn the_syntax_is_built_from_the_argument_docs() {
        let docs = example();
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let (set, _) = docs.find(&words("set a")).unwrap();
        assert_eq!(set.syntax(), "SET key [key ...] [EX seconds | KEEPTTL]");
        assert_eq!(
            docs.find(&words("client id")).map(|(doc, words)| (doc.summary.as_str(), words)),
            Some(("Tells the id.", 2))
        );
        assert_eq!(docs.find(&words("none")), None);
        let names = |start: &str| docs.starting_with(start).map(|doc| doc.name.clone()).collect::<Vec<_>>();
        assert_eq!(
            (names(""), names("client ")),
            (vec!["CLIENT".to_owned(), "SET".into()], vec!["CLIENT ID".to_owned()])
        );
    }
}
