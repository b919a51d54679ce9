//! Records in the stored users what the settings have contributed to them.
//!
//! The words have the form of rules that remove an unknown password, which all releases skip when they read stored rules.
//! So they change atomically with the users, are part of every backup, and need no cluster version.

use super::user::words;

const FROM_FILE: &str = "!from-file";
const PASSWORD: &str = "!requirepass=";
const FILE: &str = "!users-file=";

/// The relation of a stored user to the settings. `ACL SETUSER` does not change it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    /// Whether the user has a line in the users file, and is deleted together with it. Never set for `default`.
    pub(super) is_from_file: bool,
    /// The hash of the `requirepass` that was applied last. Only `default` has it.
    pub(super) password: Option<String>,
    /// The hash of the users file that was applied, loaded or saved last. Only `default` has it.
    pub(super) file: Option<String>,
}

impl Origin {
    /// The origin of a user of the file.
    pub(super) const FILE_USER: Origin = Origin { is_from_file: true, password: None, file: None };

    /// Reads the origin from a user's stored rules.
    pub(super) fn stored(rules: &[u8]) -> Origin {
        let value = |prefix: &str| {
            let value = words(rules).find_map(|word| word.strip_prefix(prefix.as_bytes()))?;
            Some(String::from_utf8_lossy(value).into_owned())
        };
        Origin { is_from_file: value(FROM_FILE).is_some(), password: value(PASSWORD), file: value(FILE) }
    }

    /// Returns `rules`, followed by the words of this origin.
    pub(super) fn added_to(&self, rules: &[u8]) -> Vec<u8> {
        let from_file = self.is_from_file.then(|| FROM_FILE.to_owned());
        let password = self.password.as_ref().map(|hash| format!("{PASSWORD}{hash}"));
        let file = self.file.as_ref().map(|hash| format!("{FILE}{hash}"));

        let mut text = rules.to_vec();
        for word in [from_file, password, file].into_iter().flatten() {
            text.push(b' ');
            text.extend(word.into_bytes());
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::super::user::{User, hash};
    use super::*;

    #[test]
    fn the_origin_is_stored_without_changing_the_rules() {
        let rules = b"on nopass ~!from-file resetchannels -@all (~b resetchannels -@all +get)";
        let of_default = Origin { is_from_file: false, password: Some(hash(b"a")), file: Some(hash(b"b")) };

        for origin in [Origin::default(), Origin::FILE_USER, of_default] {
            let stored = origin.added_to(rules);
            assert_eq!(User::stored(&stored).text(), rules);
            assert_eq!(Origin::stored(&stored), origin);
        }
    }
}
