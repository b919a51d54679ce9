//! A user: state, passwords and selectors, in the rule language of Redis 7.2.

use super::limits::Limits;
use super::selector::{BadRule, Selector};
use super::spaces::has_spaces;
use bytes::Bytes;
use kvorum_model::Reply;
use sha2::{Digest as _, Sha256};
use std::fmt::Write as _;

/// The user of new connections.
pub(crate) const DEFAULT: &[u8] = b"default";

/// The recommended minimum length of a password. Shorter passwords can be guessed from a stolen hash.
const PASSWORD_BYTES_ADVISED: usize = 16;

/// The SHA-256 of a password in hexadecimal digits.
pub(crate) fn hash(password: &[u8]) -> String {
    let mut hex = String::with_capacity(64);
    for byte in Sha256::digest(password) {
        // Writing to a `String` cannot fail.
        let _ = write!(hex, "{byte:02x}");
    }
    hex
}

/// Compares in constant time, so that the duration does not reveal where the first difference is.
pub(crate) fn constant_time_eq(secret: &[u8], given: &[u8]) -> bool {
    let differences = secret.iter().zip(given).fold(0, |sum, (a, b)| sum | (a ^ b));
    std::hint::black_box(differences) == 0 && secret.len() == given.len()
}

/// An invalid rule as it was given, with any password redacted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RejectedRule {
    pub(crate) rule: String,
    pub(crate) why: BadRule,
}

/// A user. A new one is off, has no password, and may do nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct User {
    pub(super) on: bool,
    pub(super) nopass: bool,
    /// The hashes of the passwords.
    passwords: Vec<String>,
    /// The user's root selector: the ACL rules that are not enclosed in parentheses.
    pub(super) root: Selector,
    pub(super) others: Vec<Selector>,
    pub(crate) limits: Limits,
}

impl User {
    /// Creates the user `default` as it is until `ACL` changes it: with all permissions and the password from
    /// the settings.
    pub(crate) fn with_all_rights(password: Option<&str>) -> User {
        let mut user = User { on: true, nopass: password.is_none(), ..User::default() };
        if let Some(password) = password {
            user.passwords.push(hash(password.as_bytes()));
        }

        for rule in [&b"allkeys"[..], b"allchannels", b"allcommands"] {
            // Applying these constant rules cannot fail.
            let _ = user.root.apply(rule);
        }
        user
    }

    /// Applies one rule of `ACL SETUSER`. `>` and `<` add and remove a password, `#` and `!` do the same by its hash,
    /// and `(…)` adds a selector, which is a separate set of permissions. A rule that is none of these and no keyword
    /// such as `on` sets a limit or changes the root selector.
    pub(crate) fn apply(&mut self, rule: &[u8]) -> Result<(), BadRule> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        match rule {
            [] => {}
            _ if is("on") => self.on = true,
            _ if is("off") => self.on = false,
            // These Redis rules are accepted and ignored, because payloads of `RESTORE` are always checked.
            _ if is("sanitize-payload") || is("skip-sanitize-payload") => {}
            _ if is("nopass") => {
                self.nopass = true;
                self.passwords = Vec::new();
            }
            _ if is("resetpass") => {
                self.nopass = false;
                self.passwords = Vec::new();
            }
            _ if is("clearselectors") => self.others.clear(),
            _ if is("reset") => *self = User::default(),
            [b'>', password @ ..] => self.add_password(hash(password)),
            [b'#', hash @ ..] => self.add_password(parse_hash(hash)?),
            [b'<', password @ ..] => self.remove_password(&hash(password))?,
            [b'!', hash @ ..] => self.remove_password(&parse_hash(hash)?)?,
            [b'(', rules @ .., b')'] => {
                // In the stored text, an inner rule that ends with `)` would close the selector early.
                if words(rules).any(ends_selector) {
                    return Err(BadRule::Syntax);
                }

                let mut selector = Selector::default();
                for rule in words(rules) {
                    selector.apply(rule)?;
                }
                self.others.push(selector);
            }
            _ => match self.limits.with(rule) {
                Some(limits) => self.limits = limits,
                None => self.root.apply(rule)?,
            },
        }
        Ok(())
    }

    /// Applies all rules or none.
    pub(crate) fn apply_all(&mut self, rules: &[Vec<u8>]) -> Result<(), RejectedRule> {
        let mut changed = self.clone();
        for rule in rules {
            changed.apply(rule).map_err(|why| RejectedRule { rule: shown(rule), why })?;
        }
        *self = changed;
        Ok(())
    }

    fn add_password(&mut self, hash: String) {
        self.nopass = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    /// Makes the password with this hash the only one.
    pub(super) fn set_password_hash(&mut self, hash: &str) {
        self.passwords.clear();
        self.add_password(hash.to_owned());
    }

    /// Returns whether this user can log in without a password.
    pub(crate) fn is_open(&self) -> bool {
        self.on && self.nopass
    }

    pub(crate) fn has_password_hash(&self, hash: &str) -> bool {
        self.passwords.iter().any(|known| known == hash)
    }

    fn remove_password(&mut self, hash: &str) -> Result<(), BadRule> {
        let index = self.passwords.iter().position(|known| known == hash).ok_or(BadRule::NoSuchPassword)?;
        self.passwords.remove(index);
        Ok(())
    }

    /// Returns a string that changes whenever the user's credentials do, or `None` if the user is disabled.
    pub(super) fn passwords(&self) -> Option<String> {
        self.on.then(|| if self.nopass { "nopass".to_owned() } else { self.passwords.join(" ") })
    }

    /// Returns whether the user may log in with this password.
    pub(super) fn accepts(&self, password: &[u8]) -> bool {
        if !self.on {
            return false;
        }
        if self.nopass {
            return true;
        }

        // `|` does not short-circuit, so the duration does not reveal which password matched.
        let given = hash(password);
        self.passwords
            .iter()
            .fold(false, |matched, known| matched | constant_time_eq(known.as_bytes(), given.as_bytes()))
    }

    /// Rebuilds a user from its stored ACL rules. Rules that only a later Kvorum release understands grant
    /// nothing.
    pub(crate) fn stored(rules: &[u8]) -> User {
        let mut user = User::default();
        for rule in merge_selectors(words(rules)).unwrap_or_default() {
            if let [b'(', inner @ .., b')'] = &rule[..] {
                let mut selector = Selector::default();
                // Leave a malformed ACL selector empty, so that it grants nothing.
                if !words(inner).any(ends_selector) {
                    for rule in words(inner) {
                        selector.apply_stored(rule);
                    }
                }
                user.others.push(selector);
            } else if let Some(limits) = rule.strip_prefix(b"!").and_then(|rule| user.limits.with(rule)) {
                // A limit is stored after a `!`, so that earlier releases skip it as a failed removal of a password.
                user.limits = limits;
            } else if user.apply(&rule).is_err() && !matches!(rule.first(), Some(b'<' | b'!')) {
                // Keep a rule that this release cannot apply, because a later release may have written it. A
                // failed removal of a password (`<` or `!`) is skipped instead, because that password is not
                // present.
                user.root.apply_stored(&rule);
            }
        }
        user
    }

    /// The rules as `ACL LIST` shows them and as they are stored: applied to a new user, they give this one.
    /// Nodes record a hash of this text, so another spelling would make every users file count as changed.
    pub(crate) fn text(&self) -> Vec<u8> {
        let mut parts = vec![if self.on { b"on".to_vec() } else { b"off".to_vec() }];
        if self.nopass {
            parts.push(b"nopass".to_vec());
        }
        parts.extend(self.passwords.iter().map(|hash| format!("#{hash}").into_bytes()));
        parts.extend(self.limits.named().map(|(name, limit)| format!("{name}={limit}").into_bytes()));
        parts.push(self.rules_text());
        parts.join(&b' ')
    }

    /// Returns the user's permission rules as text, without its on/off state and its passwords.
    pub(super) fn rules_text(&self) -> Vec<u8> {
        let others = self.others.iter().map(|selector| [&b"("[..], &selector.text(), b")"].concat());
        std::iter::once(self.root.text()).chain(others).collect::<Vec<_>>().join(&b' ')
    }

    /// The reply to `ACL GETUSER`.
    pub(crate) fn reply(&self) -> Reply {
        let flags = [(self.on, "on"), (!self.on, "off"), (self.nopass, "nopass")];
        let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| Reply::text(name));
        let mut fields = vec![
            (Reply::text("flags"), Reply::Set(flags.collect())),
            (Reply::text("passwords"), Reply::Array(self.passwords.iter().map(Reply::bulk).collect())),
        ];

        fields.extend(selector_fields(&self.root));

        let others = self.others.iter().map(|selector| Reply::Map(selector_fields(selector)));
        fields.push((Reply::text("selectors"), Reply::Array(others.collect())));
        fields.extend(
            self.limits.named().map(|(name, limit)| (Reply::text(name), Reply::Integer(limit.get().into()))),
        );
        Reply::Map(fields)
    }
}

/// Returns the fields of a selector in the reply to `ACL GETUSER`.
fn selector_fields(selector: &Selector) -> Vec<(Reply, Reply)> {
    let mut fields = vec![
        (Reply::text("commands"), Reply::bulk(selector.commands.to_string())),
        (Reply::text("keys"), Reply::bulk(selector.keys_text())),
        (Reply::text("channels"), Reply::bulk(selector.channels_text())),
    ];
    if let Some(text) = selector.databases_text() {
        fields.push((Reply::text("databases"), Reply::bulk(text)));
    }
    fields
}

/// Checks that a password hash consists of 64 lower-case hexadecimal digits.
fn parse_hash(hash: &[u8]) -> Result<String, BadRule> {
    let is_hex = |byte: &u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(byte);
    if hash.len() != 64 || !hash.iter().all(is_hex) {
        return Err(BadRule::BadHash);
    }
    std::str::from_utf8(hash).map(str::to_owned).map_err(|_| BadRule::BadHash)
}

/// Formats a rule for an error message. Passwords are redacted, because errors end up in client logs.
pub(super) fn shown(rule: &[u8]) -> String {
    match rule {
        [sign @ (b'>' | b'<' | b'#' | b'!'), ..] => format!("{}(redacted)", char::from(*sign)),
        _ => String::from_utf8_lossy(rule.get(..128).unwrap_or(rule)).into_owned(),
    }
}

/// Whether a password among these rules is so short that it can be guessed from its hash.
pub(crate) fn has_short_password(rules: &[Vec<u8>]) -> bool {
    // The length of a rule includes its `>`.
    rules.iter().any(|rule| rule.first() == Some(&b'>') && rule.len() <= PASSWORD_BYTES_ADVISED)
}

/// Returns whether `name` is a valid user name.
pub(crate) fn is_valid_user_name(name: &[u8]) -> bool {
    !name.is_empty() && !has_spaces(name)
}

/// Splits a line of ACL rules at whitespace.
pub(super) fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| has_spaces(&[*byte])).filter(|word| !word.is_empty())
}

/// Returns whether an ACL rule ends in `)` and is therefore invalid inside a parenthesized selector. When
/// parsed again it would close the selector, and the rules after it would apply to the root selector.
fn ends_selector(rule: &[u8]) -> bool {
    rule.ends_with(b")")
}

/// Turns words into ACL rules by joining those of each parenthesized selector, such as `(+get` and `~a*)`, into one
/// rule. The error is the word that opens an unclosed selector.
pub(crate) fn merge_selectors<'w>(words: impl Iterator<Item = &'w [u8]>) -> Result<Vec<Vec<u8>>, &'w [u8]> {
    let mut all = Vec::new();
    // The word that opened a selector, and the selector so far.
    let mut open: Option<(&[u8], Vec<u8>)> = None;

    for word in words {
        match &mut open {
            Some((_, selector)) => {
                selector.push(b' ');
                selector.extend_from_slice(word);
                if word.ends_with(b")") {
                    all.extend(open.take().map(|(_, selector)| selector));
                }
            }
            None if word.starts_with(b"(") && !word.ends_with(b")") => open = Some((word, word.to_vec())),
            None => all.push(word.to_vec()),
        }
    }

    match open {
        Some((word, _)) => Err(word),
        None => Ok(all),
    }
}

/// Formats a line of an ACL file from a name and rules.
pub(super) fn line(name: &[u8], rules: &[u8]) -> Bytes {
    [&b"user "[..], name, b" ", rules].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_model::{Categories, table};
    use proptest::prelude::*;

    fn user(rules: &str) -> User {
        let mut user = User::default();
        user.apply_all(&merge_selectors(words(rules.as_bytes())).unwrap()).unwrap();
        user
    }

    /// Regression test: the stored text was split at the white space, so the rest became rules of their own.
    #[test]
    fn the_first_argument_in_a_rule_must_not_contain_white_space() {
        assert!(User::default().apply_all(&[b"+select|0".to_vec()]).is_ok());
        assert!(User::default().apply_all(&[b"+select|0\t+@all".to_vec()]).is_err());
    }

    fn text(user: &User) -> String {
        String::from_utf8(user.text()).unwrap()
    }

    // The expected listings of rules were compared with those of Redis 7.0.15. Later versions of Redis keep
    // the order of the command rules.
    #[test]
    fn rules_are_shown_as_redis_does() {
        let hash = "#2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
        for (rules, shown) in [
            ("", "off resetchannels -@all"),
            ("on >secret ~a:* %R~b &c +get", &format!("on {hash} ~a:* %R~b resetchannels &c -@all +get")),
            ("%RW~a %R~b %W~b allcommands nopass", "off nopass ~a ~b resetchannels +@all"),
            (
                "(+get ~p:*) (%W~w +set)",
                "off resetchannels -@all (~p:* resetchannels -@all +get) (%W~w resetchannels -@all +set)",
            ),
            ("~? %RW~*", "off ~? %RW~* resetchannels -@all"),
            ("db=0,users,0", "off resetchannels db=0,users -@all"),
            // As in Valkey 9.1, the last rule replaces the others.
            ("db=0,users db=1", "off resetchannels db=1 -@all"),
            ("resetdbs", "off resetchannels resetdbs -@all"),
            ("db=0 alldbs on reset", "off resetchannels -@all"),
        ] {
            assert_eq!(text(&user(rules)), shown, "{rules}");
        }
        assert_eq!(text(&User::with_all_rights(None)), "on nopass ~* &* +@all");
    }

    #[test]
    fn passwords() {
        let mut user = user("on >a >b");
        assert!(user.accepts(b"a") && user.accepts(b"b") && !user.accepts(b"") && !user.accepts(b"c"));
        assert_eq!(user.apply(b"<c"), Err(BadRule::NoSuchPassword));
        user.apply(b"<a").unwrap();
        assert!(!user.accepts(b"a"));
        user.apply(b"nopass").unwrap();
        assert!(user.accepts(b"anything"));
        user.apply(b"off").unwrap();
        assert!(!user.accepts(b"anything"));
        let refused = user.apply_all(&[b"on".to_vec(), b"<marked".to_vec()]).unwrap_err();
        assert_eq!((refused.rule.as_str(), user.on), ("<(redacted)", false));
        assert!(has_short_password(&[b">short".to_vec()]) && !has_short_password(&[vec![b'>'; 17]]));
    }

    #[test]
    fn a_selector_may_span_several_arguments() {
        let merge = |line: &str| {
            let merge_selectors = merge_selectors(words(line.as_bytes()));
            merge_selectors.map(|all| all.len()).map_err(<[u8]>::to_vec)
        };
        assert_eq!(merge("on (+get ~a) (+set) off"), Ok(4));
        assert_eq!(merge("on ( +get )"), Ok(2));
        assert_eq!(merge("on (+get ~a"), Err(b"(+get".to_vec()));
    }

    /// Regression: the pattern `a)` closed the selector when the user was loaded from the store, so that
    /// `+set` applied to the keys of the root selector.
    #[test]
    fn a_rule_inside_a_selector_cannot_close_it() {
        let mut user = User::default();
        assert_eq!(user.apply(b"(~a) +set +get)"), Err(BadRule::Syntax));
        assert_eq!(user.apply(b"(+set ~a))"), Err(BadRule::Syntax));
        assert_eq!(user, User::default());
        assert_eq!(text(&User::stored(b"off (+set ~a))")), "off resetchannels -@all (resetchannels -@all)");
    }

    #[test]
    fn rules_of_a_later_release_are_kept_and_grant_nothing() {
        let line = "on ~a resetchannels color=red +@all -novel (~b resetchannels -@all +novel +get)";
        let user = User::stored(line.as_bytes());
        assert!(user.root.is_unknown && !user.others[0].is_unknown);
        assert_eq!(text(&user), line);
    }

    fn rule() -> impl Strategy<Value = String> {
        let names: Vec<&str> = table()
            .iter()
            .flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
            .map(|spec| spec.name)
            .collect();
        let categories: Vec<&str> = Categories::all().chain(["all"]).collect();
        let plain = [
            "on",
            "off",
            "nopass",
            "resetpass",
            "resetkeys",
            "resetchannels",
            "allkeys",
            "alldbs",
            "resetdbs",
            "reset",
            "clearselectors",
        ];
        prop_oneof![
            proptest::sample::select(plain.to_vec()).prop_map(str::to_owned),
            ("[-+]", proptest::sample::select(names)).prop_map(|(sign, name)| sign + name),
            ("[-+]@", proptest::sample::select(categories)).prop_map(|(sign, name)| sign + name),
            "(~|%R~|%W~|%RW~|&|>)[a-c:*?]{1,4}",
            "db=[0-3](,[a-c]{1,2})?",
        ]
    }

    proptest! {
        #[test]
        fn listed_rules_parse_to_the_same_user(
            rules in proptest::collection::vec(rule(), 0..12),
            selector in proptest::collection::vec(rule(), 0..5),
        ) {
            let mut user = User::default();
            for rule in rules {
                // Ignore the result: a key pattern that follows `allkeys` is rejected and changes nothing.
                let _ = user.apply(rule.as_bytes());
            }
            let _ = user.apply(format!("({})", selector.join(" ")).as_bytes());
            let again = User::stored(&user.text());
            prop_assert_eq!(again.text(), user.text());
            let sets = |user: &User| {
                std::iter::once(&user.root).chain(&user.others).map(|one| one.commands.compile()).collect::<Vec<_>>()
            };
            prop_assert!(sets(&again) == sets(&user));
        }

        #[test]
        fn any_rules_are_read_without_panic(line in proptest::collection::vec(any::<u8>(), 0..80)) {
            let user = User::stored(&line);
            let _ = User::default().apply(&line);
            prop_assert_eq!(User::stored(&user.text()).text(), user.text());
        }
    }
}
