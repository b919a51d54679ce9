//! ACL files: a line `user NAME RULE …` for each user, as Redis reads and writes them. A comment is a line
//! that starts with `#`, or the rest of a line after the word `#`.

use super::selector::BadRule;
use super::table::UserTable;
use super::user::{DEFAULT, User, is_valid_user_name, merge_selectors, shown, words};
use crate::settings::ServerSettings;
use bytes::Bytes;
use kvorum_node::{replace_settings_file, text_file};
use std::collections::BTreeMap;
use std::path::Path;

/// Checks that an ACL file can be read and is valid. The error describes all invalid lines.
pub fn check_users_file(file: &Path) -> Result<(), String> {
    read(file).map(drop)
}

/// Checks the users with which `kvorum redis-server` starts. As in Redis, their rules for `default` take precedence over
/// `requirepass`, so rules that would switch that password off are refused.
pub fn check_users_of_redis(file: &Path, has_requirepass: bool) -> Result<(), String> {
    let default = read(file)?.get(DEFAULT).map(|rules| User::stored(rules));
    if has_requirepass && default.is_some_and(|default| default.is_open()) {
        return Err("the user `default` has the rule `nopass`, which switches `requirepass` off: remove one of the two"
            .to_owned());
    }
    Ok(())
}

/// Reads the users of a file, as a map from name to rules in stored form. The error describes all invalid
/// lines.
pub(crate) fn read(file: &Path) -> Result<BTreeMap<Bytes, Vec<u8>>, String> {
    let name = file.display();
    let text = text_file::read(file)
        .map_err(|error| format!("Error loading ACLs, opening file '{name}': {error}"))?;
    parse(&text, &name.to_string())
}

/// Parses the text of an ACL file into the rules of each user, in stored form. The error describes all invalid lines
/// and duplicate users; `file` is the name that it shows.
pub(super) fn parse(text: &[u8], file: &str) -> Result<BTreeMap<Bytes, Vec<u8>>, String> {
    let mut users = BTreeMap::new();
    let mut errors = Vec::new();
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let mut words = words(line);
        match (words.next(), words.next()) {
            // An empty line or a comment.
            (None | Some([b'#', ..]), _) => {}
            (Some(b"user"), Some(name)) if is_valid_user_name(name) => match parse_user(words) {
                Ok(user) => {
                    if users.insert(Bytes::copy_from_slice(name), user.text()).is_some() {
                        let name = String::from_utf8_lossy(name);
                        errors.push(format!("WARNING: Duplicate user '{name}' found on line {number}."));
                    }
                }
                Err(what) => errors.push(format!("{file}:{number}: {what}.{}", hint(line))),
            },
            _ => errors.push(format!(
                "{file}:{number} should start with user keyword followed by the username.{}",
                hint(line)
            )),
        }
    }

    if errors.is_empty() {
        return Ok(users);
    }
    errors.push(
        "WARNING: ACL errors detected, no change to the previously active ACL rules was performed".into(),
    );
    Err(errors.join(" "))
}

/// Returns advice for an invalid line whose mistake is hard to see.
fn hint(line: &[u8]) -> &'static str {
    // A `#` that is followed by hexadecimal digits is a password hash instead.
    let is_comment =
        |word: &[u8]| matches!(word, [b'#', rest @ ..] if !rest.iter().all(u8::is_ascii_hexdigit));
    if String::from_utf8_lossy(line).contains('\u{a0}') {
        " The line contains a non-breaking space: separate words with ordinary spaces."
    } else if words(line).any(is_comment) {
        " A comment at the end of a line needs a space after its '#'."
    } else {
        ""
    }
}

/// Builds a user from the words of a line that follow its name.
fn parse_user<'w>(words: impl Iterator<Item = &'w [u8]>) -> Result<User, String> {
    // A lone `#` begins a comment. A longer word that starts with `#` is a password hash.
    let words = words.take_while(|word| *word != b"#");
    let rules =
        merge_selectors(words).map_err(|_| "Unmatched parenthesis in selector definition".to_owned())?;

    // Release 0.5.0 added such rules up, and Valkey lets the last one count. A file does not say which is meant.
    let outside_selectors = rules.iter().filter(|rule| !rule.starts_with(b"(")).map(|rule| &rule[..]);
    let mut selectors = rules.iter().filter_map(|rule| rule.strip_prefix(b"("));
    if repeats_databases(outside_selectors)
        || selectors.any(|rules| repeats_databases(super::user::words(rules)))
    {
        return Err("The rule db= comes twice: list all namespaces in one, as in db=0,1".to_owned());
    }

    let mut user = User::default();
    for (number, rule) in (1..).zip(&rules) {
        user.apply(rule).map_err(|why| match why {
            // The rule is not shown, because it may be a password without its `>`, or a part of one.
            BadRule::Syntax => format!("{} in rule {number} after the user name", why.text()),
            _ => format!("{} in '{}'", why.text(), shown(rule)),
        })?;
    }
    Ok(user)
}

fn repeats_databases<'r>(rules: impl Iterator<Item = &'r [u8]>) -> bool {
    rules.filter(|rule| rule.get(..3).is_some_and(|start| start.eq_ignore_ascii_case(b"db="))).count() > 1
}

/// Writes all users. The file is replaced atomically and durably, and only its owner may read it.
pub(crate) fn write(file: &Path, users: &UserTable, settings: &ServerSettings) -> std::io::Result<()> {
    let mut text = Vec::new();
    for line in users.lines(settings) {
        text.extend_from_slice(&line);
        text.push(b'\n');
    }
    replace_settings_file(file, &text, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_non_breaking_spaces_and_comments_that_look_like_hashes() {
        let error = |line: &str| parse(line.as_bytes(), "f").unwrap_err();
        assert!(
            error("user\u{a0}a on").contains("non-breaking")
                && error("user a on\u{a0}+get").contains("non-breaking")
        );
        assert!(
            error("user a on #app").contains("needs a space")
                && !error("user a on #abc").contains("needs a space")
        );
    }

    #[test]
    fn a_file_is_rejected_if_any_line_is_invalid() {
        let text = b"user a on >x ~a:* +get (+set ~b)\n\n  user b off\r\n";
        let users = parse(text, "f").unwrap();
        assert_eq!(users.len(), 2);
        assert_eq!(users[&b"b"[..]], b"off resetchannels -@all");
        let error =
            parse(b"user a +nope\nuser a on\nuser a\nusers b\nuser\nuser c (+get\n", "f").unwrap_err();
        for part in [
            "f:1: Unknown command or category name in ACL in '+nope'.",
            "'a' found on line 3",
            "f:4 should",
            "f:5 should",
            "f:6: Unmatched",
        ] {
            assert!(error.contains(part), "{part}: {error}");
        }
    }
}
