//! The `ACL` users of a store or cluster, and the changes that apply to them. Rules are stored as text; the
//! server validates and compiles them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The maximum number of users.
pub const USERS_MAX: usize = 1_000;

/// The maximum size of one user's name and rules, in bytes.
pub const USER_BYTES_MAX: usize = 16 << 10;

/// The maximum total size of all users' names and rules, in bytes.
pub const USERS_BYTES_MAX: usize = 1 << 20;

/// Arbitrary bytes, serialized as a JSON string with one character per byte so that ASCII stays readable.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Text(pub Bytes);

impl Text {
    /// Creates a `Text` by copying `bytes`.
    pub fn of(bytes: &[u8]) -> Text {
        Text(Bytes::copy_from_slice(bytes))
    }
}

impl From<Text> for String {
    fn from(text: Text) -> String {
        text.0.iter().map(|byte| char::from(*byte)).collect()
    }
}

impl TryFrom<String> for Text {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Text, &'static str> {
        let bytes: Result<Vec<u8>, _> = text.chars().map(|letter| u8::try_from(u32::from(letter))).collect();
        bytes.map(|bytes| Text(bytes.into())).map_err(|_| "a character above U+00FF does not encode a byte")
    }
}

/// All configured users. The user `default` has a row only if it has been changed.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Users {
    /// Increases with every change. Of two states of the same cluster, the one with the higher version is
    /// newer.
    pub version: u64,
    /// The rules of each user, as `ACL LIST` shows them after the name.
    pub rows: BTreeMap<Text, Text>,
}

/// An atomic change to the users.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsersChange {
    /// The version of the set of ACL users that the change is based on. The change is ignored at any other
    /// version, so that two administrators cannot overwrite each other's changes.
    pub seen: u64,
    /// The new rules of each changed user. `None` deletes the user.
    pub rows: BTreeMap<Text, Option<Text>>,
    /// The version of the set of users after this change; `None` means the previous version plus one. Set
    /// when a standalone store founds a cluster, so that its users keep their version, and by an empty change that only
    /// confirms the current version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
}

/// Rules contain hashes of passwords, which must not get into a log.
impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} users of version {}", self.rows.len(), self.version)
    }
}

/// Omits the rules, as for [`Users`].
impl fmt::Debug for UsersChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} users changed in version {}", self.rows.len(), self.seen)
    }
}

impl Users {
    /// Applies a change. Returns false, and changes nothing, if it is based on another version.
    ///
    /// # Errors
    /// Fails if there would be too many users or the rules would be too long.
    pub fn apply(&mut self, change: &UsersChange) -> Result<bool, String> {
        if change.seen != self.version {
            return Ok(false);
        }

        // Work on a copy, so that a failure changes nothing.
        let mut rows = self.rows.clone();
        for (name, rules) in &change.rows {
            match rules {
                Some(rules) => _ = rows.insert(name.clone(), rules.clone()),
                None => _ = rows.remove(name),
            }
        }

        let bytes = |(name, rules): (&Text, &Text)| name.0.len() + rules.0.len();
        if rows.len() > USERS_MAX {
            return Err(format!("there can be at most {USERS_MAX} users"));
        }
        if rows.iter().any(|row| bytes(row) > USER_BYTES_MAX) {
            return Err(format!("a user's rules are limited to {USER_BYTES_MAX} bytes"));
        }
        if rows.iter().map(bytes).sum::<usize>() > USERS_BYTES_MAX {
            return Err(format!("the rules of all users are limited to {USERS_BYTES_MAX} bytes in total"));
        }

        self.rows = rows;
        // `next` retains a version: that of the store which founds a cluster, or the current one for an empty change.
        self.version = change.next.unwrap_or(self.version + 1);
        Ok(true)
    }

    /// Returns whether no user has ever been changed.
    pub fn is_untouched(&self) -> bool {
        self.version == 0
    }

    /// Returns the change that installs these users in a cluster that has never had any.
    pub fn founding(&self) -> UsersChange {
        let rows = self.rows.iter().map(|(name, rules)| (name.clone(), Some(rules.clone())));
        UsersChange { seen: 0, rows: rows.collect(), next: Some(self.version) }
    }

    /// Encodes the users in the format used in the store and in backups.
    pub fn encode(&self) -> Vec<u8> {
        // Serializing strings and numbers to JSON cannot fail.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Decodes the output of `encode`. The error describes what is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Users, String> {
        serde_json::from_slice(bytes).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(seen: u64, rows: &[(&str, Option<&str>)]) -> UsersChange {
        let text = |text: &str| Text::of(text.as_bytes());
        let rows = rows.iter().map(|(name, rules)| (text(name), rules.map(text)));
        UsersChange { seen, rows: rows.collect(), next: None }
    }

    #[test]
    fn a_change_based_on_another_version_is_ignored() {
        let mut users = Users::default();
        assert_eq!(users.apply(&change(0, &[("a", Some("on")), ("b", Some("off"))])), Ok(true));
        let before = users.clone();
        assert_eq!(users.apply(&change(0, &[("a", Some("off"))])), Ok(false));
        assert_eq!(users, before);
        assert_eq!(users.apply(&change(1, &[("a", None), ("c", Some("on"))])), Ok(true));
        let names: Vec<_> = users.rows.keys().map(|name| name.0.clone()).collect();
        assert_eq!((names, users.version), (vec![Bytes::from("b"), Bytes::from("c")], 2));
    }

    #[test]
    fn the_number_and_size_of_users_are_limited() {
        let mut users = Users::default();
        let long = "x".repeat(USER_BYTES_MAX);
        assert!(users.apply(&change(0, &[("a", Some(&long))])).unwrap_err().contains("16384"));
        let names: Vec<String> = (0..=USERS_MAX).map(|number| number.to_string()).collect();
        let many: Vec<_> = names.iter().map(|name| (name.as_str(), Some("on"))).collect();
        assert!(users.apply(&change(0, &many)).unwrap_err().contains("1000 users"));
        let rules = "x".repeat(USER_BYTES_MAX / 2);
        let large: Vec<_> = names.iter().take(200).map(|name| (name.as_str(), Some(&*rules))).collect();
        assert!(users.apply(&change(0, &large)).unwrap_err().contains("1048576"));
        assert!(users.is_untouched());
    }

    #[test]
    fn users_with_arbitrary_bytes_round_trip() {
        let mut users = Users::default();
        let all = Text((0..=255).collect::<Vec<u8>>().into());
        let rows = [(all.clone(), Some(all))].into();
        users.apply(&UsersChange { seen: 0, rows, next: Some(9) }).unwrap();
        assert_eq!(Users::decode(&users.encode()).unwrap(), users);
        let mut other = Users::default();
        assert_eq!(other.apply(&users.founding()), Ok(true));
        assert_eq!(other, users);
        assert!(Users::decode("{\"version\":1,\"rows\":{\"ā\":\"\"}}".as_bytes()).is_err());
    }
}
