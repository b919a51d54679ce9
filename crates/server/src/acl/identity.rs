//! Tells a user from an earlier one with the same name.
//!
//! A node may receive a deletion and a creation in one step, so the stored rules of a user end with the version of the
//! users that created it. The word has the form of a rule that removes an unknown password, which all releases skip when
//! they read stored rules.

use bytes::Bytes;
use kvorum_model::parse_u64;

const CREATED: &[u8] = b" !created=";

/// A user, from creation to deletion.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) name: Bytes,
    /// The version of the users that created this one. It is 0 for `default`, which is never deleted, and for a user
    /// whose rules were last stored by a release without identities.
    pub(super) created: u64,
}

impl Identity {
    /// Returns the identity of a user whose creation is not recorded.
    pub(crate) fn named(name: &[u8]) -> Identity {
        Identity { name: Bytes::copy_from_slice(name), created: 0 }
    }

    /// Returns the identity that is recorded in a user's stored rules.
    pub(super) fn stored(name: &Bytes, rules: &[u8]) -> Identity {
        let marker_start = memchr::memmem::rfind(rules, CREATED);
        let created = marker_start.and_then(|start| parse_u64(rules.get(start + CREATED.len()..)?));
        Identity { name: name.clone(), created: created.unwrap_or(0) }
    }

    /// Returns whether this user, who now has the name of `earlier`, is the same one. A user whose creation is not
    /// recorded is assumed to be.
    pub(super) fn continues(&self, earlier: &Identity) -> bool {
        self.created == earlier.created || self.created == 0
    }
}

/// Returns the stored form of the rules of a user that was created by the version `created`.
pub(super) fn stored_rules(rules: &[u8], created: u64) -> Vec<u8> {
    if created == 0 { rules.to_vec() } else { [rules, CREATED, created.to_string().as_bytes()].concat() }
}

#[cfg(test)]
mod tests {
    use super::super::user::User;
    use super::*;

    #[test]
    fn the_creation_is_recorded_without_changing_the_rules() {
        let (name, rules) =
            (Bytes::from("u"), b"on nopass ~a resetchannels -@all (~b resetchannels -@all +get)");
        let [unknown, first, second] = [0, 7, 9].map(|created| {
            let stored = stored_rules(rules, created);
            assert_eq!(User::stored(&stored).text(), rules);
            Identity::stored(&name, &stored)
        });
        assert!(first.continues(&first) && !second.continues(&first) && !first.continues(&unknown));
        assert!(unknown.continues(&first), "an earlier release has changed the user");
    }
}
