//! ACL files: a line `user NAME RULE …` for each user, as Redis reads and writes them.

use super::table::UserTable;
use super::user::{User, is_name, merged, words};
use crate::settings::ServerSettings;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// The maximum file size in bytes. It allows for the maximum number of users, each with the longest rules in
/// the most verbose notation.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Reads the users of a file, as a map from name to rules in stored form. The error describes all invalid
/// lines.
pub(crate) fn read(file: &Path) -> Result<BTreeMap<Bytes, Vec<u8>>, String> {
    let mut text = Vec::new();
    let name = file.display();
    let read = File::open(file).and_then(|open| open.take(FILE_BYTES_MAX + 1).read_to_end(&mut text));
    read.map_err(|error| format!("Error loading ACLs, opening file '{name}': {error}"))?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("{name} has more than {FILE_BYTES_MAX} bytes"));
    }
    parse(&text, &name.to_string())
}

pub(super) fn parse(text: &[u8], file: &str) -> Result<BTreeMap<Bytes, Vec<u8>>, String> {
    let (mut users, mut errors) = (BTreeMap::new(), Vec::new());
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let mut words = words(line);
        match (words.next(), words.next()) {
            (None, _) => {}
            (Some(b"user"), Some(name)) if is_name(name) => match rules(words) {
                Ok(user) => {
                    if users.insert(Bytes::copy_from_slice(name), user.text()).is_some() {
                        let name = String::from_utf8_lossy(name);
                        errors.push(format!("WARNING: Duplicate user '{name}' found on line {number}."));
                    }
                }
                Err(what) => errors.push(format!("{file}:{number}: {what}.")),
            },
            _ => errors
                .push(format!("{file}:{number} should start with user keyword followed by the username.")),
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

fn rules<'w>(words: impl Iterator<Item = &'w [u8]>) -> Result<User, String> {
    let merged = merged(words).map_err(|_| "Unmatched parenthesis in selector definition".to_owned())?;
    let mut user = User::default();
    user.apply_all(&merged).map_err(|refused| format!("{} in '{}'", refused.why.text(), refused.rule))?;
    Ok(user)
}

/// Writes all users. The file is replaced atomically, and only its owner may read it.
pub(crate) fn write(file: &Path, users: &UserTable, settings: &ServerSettings) -> std::io::Result<()> {
    let aside = file.with_extension("new");
    let write = || {
        let mut to = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&aside)?;
        for line in users.lines(settings) {
            to.write_all(&line)?;
            to.write_all(b"\n")?;
        }
        to.sync_all()?;
        std::fs::rename(&aside, file)
    };
    write().inspect_err(|_| _ = std::fs::remove_file(&aside))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_taken_as_a_whole_or_not_at_all() {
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
