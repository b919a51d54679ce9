//! A selector: a set of rules about commands, keys, channels and namespaces that are evaluated together. Each
//! user has a root selector and may have more in parentheses.

use super::commands::{BadCommand, CommandRules};
use super::key_access::{READ, WRITE};
use super::spaces::has_spaces;
use bytes::Bytes;

const BOTH: u8 = READ | WRITE;

/// Why a rule is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BadRule {
    Syntax,
    UnknownCommand,
    AfterAllKeys,
    AfterAllChannels,
    NoSuchPassword,
    BadHash,
    FirstArgumentOfSubcommand,
}

impl BadRule {
    /// Returns Redis' error message.
    pub(crate) fn text(self) -> &'static str {
        match self {
            BadRule::Syntax => "Syntax error",
            BadRule::UnknownCommand => "Unknown command or category name in ACL",
            BadRule::AfterAllKeys => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try 'resetkeys' to \
                 start with an empty list of patterns"
            }
            BadRule::AfterAllChannels => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try \
                 'resetchannels' to start with an empty list of channels"
            }
            BadRule::NoSuchPassword => "The password you are trying to remove from the user does not exist",
            BadRule::BadHash => {
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            }
            BadRule::FirstArgumentOfSubcommand => "Allowing first-arg of a subcommand is not supported",
        }
    }
}

impl From<BadCommand> for BadRule {
    fn from(bad: BadCommand) -> BadRule {
        match bad {
            BadCommand::Unknown => BadRule::UnknownCommand,
            BadCommand::Syntax => BadRule::Syntax,
            BadCommand::FirstArgumentOfSubcommand => BadRule::FirstArgumentOfSubcommand,
        }
    }
}

/// The rules of a selector, as they were given. A new selector allows no commands, keys or channels, and does
/// not restrict namespaces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Selector {
    pub(super) all_keys: bool,
    /// Key patterns, each with its access mask.
    pub(super) keys: Vec<(u8, Bytes)>,
    pub(super) all_channels: bool,
    pub(super) channels: Vec<Bytes>,
    /// Names of namespaces; `None`: all.
    pub(super) databases: Option<Vec<Bytes>>,
    pub(super) commands: CommandRules,
    /// Whether this ACL selector contains a rule that only a later Kvorum release understands, in which case
    /// it grants nothing.
    pub(super) is_unknown: bool,
    /// The ACL rules that only a later Kvorum release understands, kept so that they are not lost.
    unknown: Vec<Bytes>,
}

impl Selector {
    /// Whether the selector allows all commands, keys, channels and namespaces.
    pub(super) fn is_all(&self) -> bool {
        let covers_all_data = self.all_keys && self.all_channels && self.databases.is_none();
        covers_all_data && self.commands.is_all() && !self.is_unknown
    }

    /// Applies one ACL rule, such as `allkeys` or `+get`, to this selector.
    pub(super) fn apply(&mut self, rule: &[u8]) -> Result<(), BadRule> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        match rule {
            _ if is("allkeys") || is("~*") => {
                self.all_keys = true;
                self.keys = Vec::new();
            }
            _ if is("resetkeys") => {
                self.all_keys = false;
                self.keys = Vec::new();
            }
            _ if is("allchannels") || is("&*") => {
                self.all_channels = true;
                self.channels = Vec::new();
            }
            _ if is("resetchannels") => {
                self.all_channels = false;
                self.channels = Vec::new();
            }
            _ if is("allcommands") || is("+@all") => self.commands.set_all(true),
            _ if is("nocommands") || is("-@all") => self.commands.set_all(false),
            _ if is("alldbs") => self.databases = None,
            _ if is("resetdbs") => self.databases = Some(Vec::new()),
            [b'd' | b'D', b'b' | b'B', b'=', names @ ..] => self.set_databases(names)?,
            [b'~', pattern @ ..] => self.add_keys(BOTH, pattern)?,
            // A key pattern with an explicit access: `%R~pattern`, `%W~pattern` or `%RW~pattern`.
            [b'%', rest @ ..] => {
                let end = rest.iter().position(|byte| *byte == b'~').ok_or(BadRule::Syntax)?;
                let (letters, pattern) = rest.split_at(end);
                self.add_keys(parse_access(letters)?, pattern.get(1..).unwrap_or_default())?;
            }
            [b'&', pattern @ ..] => self.add_channel(pattern)?,
            [sign @ (b'+' | b'-'), name @ ..] => {
                let name = std::str::from_utf8(name).map_err(|_| BadRule::UnknownCommand)?;
                self.commands.add(*sign == b'+', name)?;
            }
            _ => return Err(BadRule::Syntax),
        }
        Ok(())
    }

    /// Applies a stored rule, which was validated when it was created. A rule that only later releases
    /// understand is kept but grants nothing. Unless it is about a command, it may be a restriction, so the whole
    /// selector then grants nothing.
    pub(super) fn apply_stored(&mut self, rule: &[u8]) {
        match (self.apply(rule), rule) {
            (Ok(()), _) => {}
            // The pattern is redundant, because the selector already allows all keys or all channels.
            (Err(BadRule::AfterAllKeys | BadRule::AfterAllChannels), _) => {}
            (Err(_), [sign @ (b'+' | b'-'), name @ ..]) => {
                self.commands.add_unvalidated(*sign == b'+', &String::from_utf8_lossy(name));
            }
            (Err(_), _) => {
                self.is_unknown = true;
                self.unknown.push(Bytes::copy_from_slice(rule));
            }
        }
    }

    /// Allows `access`, a mask of `READ` and `WRITE`, to the keys that match `pattern`, in addition to what that
    /// pattern already allows. Fails if the selector allows all keys anyway.
    fn add_keys(&mut self, access: u8, pattern: &[u8]) -> Result<(), BadRule> {
        if self.all_keys {
            return Err(BadRule::AfterAllKeys);
        }
        if has_spaces(pattern) {
            return Err(BadRule::Syntax);
        }

        match self.keys.iter_mut().find(|(_, known)| known == pattern) {
            Some((known, _)) => *known |= access,
            None => self.keys.push((access, Bytes::copy_from_slice(pattern))),
        }
        Ok(())
    }

    /// Allows the channels that match `pattern`. Fails if the selector allows all channels anyway.
    fn add_channel(&mut self, pattern: &[u8]) -> Result<(), BadRule> {
        if self.all_channels {
            return Err(BadRule::AfterAllChannels);
        }
        if has_spaces(pattern) {
            return Err(BadRule::Syntax);
        }

        if !self.channels.iter().any(|known| known == pattern) {
            self.channels.push(Bytes::copy_from_slice(pattern));
        }
        Ok(())
    }

    /// Restricts the selector to the comma-separated namespaces of a rule such as `db=0,users`. As in Valkey, they replace
    /// those of earlier rules. On an error nothing changes.
    fn set_databases(&mut self, names: &[u8]) -> Result<(), BadRule> {
        let mut all: Vec<Bytes> = Vec::new();
        for name in names.split(|byte| *byte == b',') {
            if name.is_empty() || has_spaces(name) {
                return Err(BadRule::Syntax);
            }
            if !all.iter().any(|known| known == name) {
                all.push(Bytes::copy_from_slice(name));
            }
        }

        self.databases = Some(all);
        Ok(())
    }

    /// Returns the key patterns, as `ACL GETUSER` shows them.
    pub(super) fn keys_text(&self) -> Vec<u8> {
        if self.all_keys {
            return b"~*".to_vec();
        }

        let pattern = |(access, pattern): &(u8, Bytes)| {
            let sign: &[u8] = match *access {
                READ => b"%R~",
                WRITE => b"%W~",
                // `~*` would be parsed as `allkeys`, which replaces all patterns.
                _ if &pattern[..] == b"*" => b"%RW~",
                _ => b"~",
            };
            [sign, &pattern[..]].concat()
        };
        self.keys.iter().map(pattern).collect::<Vec<_>>().join(&b' ')
    }

    /// The patterns of channels, as `ACL GETUSER` shows them.
    pub(super) fn channels_text(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".to_vec();
        }
        self.channels.iter().map(|pattern| [&b"&"[..], pattern].concat()).collect::<Vec<_>>().join(&b' ')
    }

    /// The rule about namespaces; `None`: they are not restricted.
    pub(super) fn databases_text(&self) -> Option<Vec<u8>> {
        match self.databases.as_deref()? {
            [] => Some(b"resetdbs".to_vec()),
            names => Some([&b"db="[..], &names.join(&b',')].concat()),
        }
    }

    /// Returns the rules as `ACL LIST` shows them. Applying them to a new selector reproduces this one.
    pub(super) fn text(&self) -> Vec<u8> {
        let mut parts = vec![self.keys_text()];
        if !self.all_channels {
            parts.push(b"resetchannels".to_vec());
        }
        parts.push(self.channels_text());
        parts.extend(self.databases_text());
        parts.extend(self.unknown.iter().map(|rule| rule.to_vec()));
        parts.push(self.commands.to_string().into_bytes());

        parts.retain(|part| !part.is_empty());
        parts.join(&b' ')
    }
}

/// Parses the letters of a rule such as `%RW~pattern` into an access mask.
fn parse_access(letters: &[u8]) -> Result<u8, BadRule> {
    let mut access = 0;
    for letter in letters {
        let bit = match letter.to_ascii_uppercase() {
            b'R' => READ,
            b'W' => WRITE,
            _ => return Err(BadRule::Syntax),
        };
        if access & bit > 0 {
            return Err(BadRule::Syntax);
        }
        access |= bit;
    }

    if access == 0 { Err(BadRule::Syntax) } else { Ok(access) }
}
