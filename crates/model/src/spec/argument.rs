//! The grammar of a command's arguments, as reported by `COMMAND DOCS`. Clients use it to complete and
//! validate input.

/// The type of an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is the Redis argument type of this name")]
pub enum ArgumentKind {
    Key,
    String,
    Integer,
    Double,
    Pattern,
    UnixTime,
    PureToken,
    OneOf,
    Block,
}

impl ArgumentKind {
    /// The name in `COMMAND DOCS`.
    pub fn name(self) -> &'static str {
        match self {
            ArgumentKind::Key => "key",
            ArgumentKind::String => "string",
            ArgumentKind::Integer => "integer",
            ArgumentKind::Double => "double",
            ArgumentKind::Pattern => "pattern",
            ArgumentKind::UnixTime => "unix-time",
            ArgumentKind::PureToken => "pure-token",
            ArgumentKind::OneOf => "oneof",
            ArgumentKind::Block => "block",
        }
    }
}

/// One argument of a command, possibly made of others.
#[derive(Debug, Clone, Copy)]
pub struct Argument {
    /// The argument's name.
    pub name: &'static str,
    /// The name shown in documentation, if `name` only serves to be unique among the arguments.
    pub display: Option<&'static str>,
    /// The argument's type.
    pub kind: ArgumentKind,
    /// The keyword that precedes the argument. For a pure token, the keyword itself.
    pub token: Option<&'static str>,
    /// The Redis version that introduced the argument, if it is newer than the command.
    pub since: Option<&'static str>,
    /// Whether the argument may be omitted.
    pub optional: bool,
    /// Whether the argument may be repeated.
    pub multiple: bool,
    /// Whether a repeated argument repeats its token, too.
    pub multiple_token: bool,
    /// For a key or key pattern, the index of the key specification that locates it.
    pub key_spec: usize,
    /// The alternatives of a `oneof`, the parts of a `block`.
    pub arguments: &'static [Argument],
}

/// The usual single key.
pub(crate) const KEY: Argument = Argument::new("key", ArgumentKind::Key);
/// One or more keys.
pub(crate) const KEYS: Argument = KEY.multiple();
/// A binary-safe value.
pub(crate) const VALUE: Argument = Argument::string("value");

impl Argument {
    pub(crate) const fn new(name: &'static str, kind: ArgumentKind) -> Argument {
        Argument {
            name,
            display: None,
            kind,
            token: None,
            since: None,
            optional: false,
            multiple: false,
            multiple_token: false,
            key_spec: 0,
            arguments: &[],
        }
    }

    /// Creates a key argument that is located by the key specification with index `key_spec`.
    pub(crate) const fn key(name: &'static str, key_spec: usize) -> Argument {
        let mut key = Argument::new(name, ArgumentKind::Key);
        key.key_spec = key_spec;
        key
    }

    pub(crate) const fn string(name: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::String)
    }

    pub(crate) const fn integer(name: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::Integer)
    }

    pub(crate) const fn unix_time(name: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::UnixTime)
    }

    /// A fixed word without a value.
    pub(crate) const fn word(name: &'static str, token: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::PureToken).token(token)
    }

    pub(crate) const fn one_of(name: &'static str, arguments: &'static [Argument]) -> Argument {
        let mut all = Argument::new(name, ArgumentKind::OneOf);
        all.arguments = arguments;
        all
    }

    pub(crate) const fn block(name: &'static str, arguments: &'static [Argument]) -> Argument {
        let mut all = Argument::new(name, ArgumentKind::Block);
        all.arguments = arguments;
        all
    }

    /// Sets the name shown in documentation.
    pub(crate) const fn shown_as(mut self, display: &'static str) -> Argument {
        self.display = Some(display);
        self
    }

    pub(crate) const fn token(mut self, token: &'static str) -> Argument {
        self.token = Some(token);
        self
    }

    pub(crate) const fn since(mut self, version: &'static str) -> Argument {
        self.since = Some(version);
        self
    }

    pub(crate) const fn optional(mut self) -> Argument {
        self.optional = true;
        self
    }

    pub(crate) const fn multiple(mut self) -> Argument {
        self.multiple = true;
        self
    }

    /// Makes the argument repeatable, with the token before each occurrence.
    pub(crate) const fn multiple_with_token(mut self) -> Argument {
        self.multiple_token = true;
        self.multiple()
    }

    /// Creates a pattern from which keys are generated, described by the key specification with index
    /// `key_spec`.
    pub(crate) const fn key_pattern(name: &'static str, key_spec: usize) -> Argument {
        let mut pattern = Argument::new(name, ArgumentKind::Pattern).shown_as("pattern");
        pattern.key_spec = key_spec;
        pattern
    }

    /// Returns the name shown in documentation.
    pub fn shown_name(&self) -> &'static str {
        self.display.unwrap_or(self.name)
    }

    /// Returns the human-readable syntax: `key`, `[EX seconds]`, `<NX | XX>`, `key [key ...]`.
    pub fn syntax(&self) -> String {
        let inner = match self.kind {
            ArgumentKind::PureToken => self.token.unwrap_or(self.name).to_owned(),
            ArgumentKind::OneOf => {
                let all: Vec<_> = self.arguments.iter().map(Argument::syntax).collect();
                // Add angle brackets unless the square brackets of an optional argument already delimit the
                // alternatives.
                let bare = self.optional && self.token.is_none();
                if bare { all.join(" | ") } else { format!("<{}>", all.join(" | ")) }
            }
            ArgumentKind::Block => self.arguments.iter().map(Argument::syntax).collect::<Vec<_>>().join(" "),
            _ => self.shown_name().to_owned(),
        };

        let several = |inner: String| if self.multiple { format!("{inner} [{inner} ...]") } else { inner };
        let inner = match self.token {
            Some(token) if self.multiple_token => several(format!("{token} {inner}")),
            Some(token) if self.kind != ArgumentKind::PureToken => format!("{token} {}", several(inner)),
            _ => several(inner),
        };
        if self.optional { format!("[{inner}]") } else { inner }
    }
}
