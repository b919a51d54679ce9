//! An immutable snapshot of all users with their compiled rights.

use super::identity::{Identity, stored_rules};
use super::origin::Origin;
use super::rights::Rights;
use super::user::{DEFAULT, User, constant_time_eq};
use crate::settings::ServerSettings;
use bytes::Bytes;
use kvorum_node::Users;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

/// The permissions of the user `default` until `ACL` changes that user.
static ALL: LazyLock<Arc<Rights>> =
    LazyLock::new(|| Arc::new(Rights::new(DEFAULT, &User::with_all_rights(None))));

/// A user with its compiled rights.
struct CompiledUser {
    user: User,
    rights: Arc<Rights>,
    origin: Origin,
}

/// All users. Until `default` is stored, it has all permissions and the password in the settings. In a cluster, a node
/// with such a password stores that user.
#[derive(Default)]
pub(crate) struct UserTable {
    pub(crate) version: u64,
    users: BTreeMap<Bytes, CompiledUser>,
}

impl UserTable {
    /// Compiles the rules of all users.
    pub(crate) fn of(users: &Users) -> UserTable {
        let known = users.rows.iter().map(|(name, rules)| {
            let user = User::stored(&rules.0);
            let rights = Arc::new(Rights::of(Identity::stored(&name.0, &rules.0), &user));
            (name.0.clone(), CompiledUser { user, rights, origin: Origin::stored(&rules.0) })
        });
        UserTable { version: users.version, users: known.collect() }
    }

    /// Whether new connections may work without a password.
    pub(crate) fn is_open(&self, settings: &ServerSettings) -> bool {
        self.is_open_for(settings, DEFAULT)
    }

    /// Whether a user needs no password.
    pub(crate) fn is_open_for(&self, settings: &ServerSettings, name: &[u8]) -> bool {
        match self.users.get(name) {
            Some(known) => known.user.is_open(),
            None => name == DEFAULT && settings.requirepass.is_none(),
        }
    }

    /// Whether the password of `default` is that of the settings.
    pub(crate) fn default_follows_settings(&self) -> bool {
        !self.users.contains_key(DEFAULT)
    }

    /// The rights of a user, if there is one of this name.
    pub(crate) fn rights(&self, name: &[u8]) -> Option<Arc<Rights>> {
        match self.users.get(name) {
            Some(known) => Some(Arc::clone(&known.rights)),
            None => (name == DEFAULT).then(|| Arc::clone(&ALL)),
        }
    }

    /// Returns the current rights of a user who has logged in earlier, or `None` if that user has been deleted, even if
    /// another has the name now.
    pub(crate) fn current_rights(&self, user: &Identity) -> Option<Arc<Rights>> {
        self.rights(&user.name).filter(|rights| rights.identity().continues(user))
    }

    /// Returns the form in which the next version of the users stores these rules of a user. It ends with the version
    /// that created the user, which for a new user is that next one. The user keeps its origin unless `rules` have one.
    pub(crate) fn stored_rules(&self, name: &[u8], rules: &[u8]) -> Vec<u8> {
        let mut stored_form = super::limits::stored_form(rules);
        if Origin::stored(rules) == Origin::default() {
            stored_form = self.origin(name).added_to(&stored_form);
        }

        let created = self.rights(name).map_or(self.version + 1, |rights| rights.identity().created);
        stored_rules(&stored_form, created)
    }

    /// The rights of new connections.
    pub(crate) fn rights_of_default(&self) -> Arc<Rights> {
        self.rights(DEFAULT).unwrap_or_else(|| Arc::clone(&ALL))
    }

    /// Returns a stored user, which `default` is not while it follows the settings.
    pub(crate) fn stored(&self, name: &[u8]) -> Option<&User> {
        self.users.get(name).map(|known| &known.user)
    }

    /// Returns what the settings have contributed to a user.
    pub(super) fn origin(&self, name: &[u8]) -> Origin {
        self.users.get(name).map(|known| known.origin.clone()).unwrap_or_default()
    }

    /// The user with this name.
    pub(crate) fn user(&self, settings: &ServerSettings, name: &[u8]) -> Option<User> {
        match self.users.get(name) {
            Some(known) => Some(known.user.clone()),
            None => (name == DEFAULT).then(|| User::with_all_rights(settings.requirepass.as_deref())),
        }
    }

    /// Returns a text that changes with a user's passwords and identity, or `None` if the user cannot log in. A session
    /// token is valid only while this text stays the same.
    pub(crate) fn passwords(&self, settings: &ServerSettings, name: &[u8]) -> Option<String> {
        let created = self.rights(name)?.identity().created;
        let passwords = self.user(settings, name)?.passwords()?;

        // `requirepass` can change and change back before the tokens are examined.
        let changes = if name == DEFAULT { settings.password_changes } else { 0 };
        Some(format!("{created} {changes} {passwords}"))
    }

    /// The names of all users.
    pub(crate) fn names(&self) -> Vec<Bytes> {
        let default = self.default_follows_settings().then(|| Bytes::from_static(DEFAULT));
        let mut names: Vec<_> = self.users.keys().cloned().chain(default).collect();
        names.sort_unstable();
        names
    }

    /// A line for each user, as in an ACL file.
    pub(crate) fn lines(&self, settings: &ServerSettings) -> Vec<Bytes> {
        let line = |name: Bytes| Some(super::user::line(&name, &self.user(settings, &name)?.text()));
        self.names().into_iter().filter_map(line).collect()
    }

    /// Returns the permissions of the first enabled user among the `names` in a certificate.
    pub(crate) fn rights_by_certificate(&self, names: &[String]) -> Option<Arc<Rights>> {
        let user = |name: &String| match self.users.get(name.as_bytes()) {
            Some(known) => known.user.on.then(|| Arc::clone(&known.rights)),
            // Only `default` has rights without being stored.
            None => self.rights(name.as_bytes()),
        };
        names.iter().find_map(user)
    }

    /// Checks a password and returns the user's permissions, or `None` if there is no such user or the
    /// password is not accepted.
    pub(crate) fn log_in(
        &self,
        settings: &ServerSettings,
        name: &[u8],
        password: &[u8],
    ) -> Option<Arc<Rights>> {
        let is_accepted = match self.users.get(name) {
            Some(known) => known.user.accepts(password),
            None => {
                // Until `default` is stored, its password is `requirepass`. Without that setting it accepts any.
                let matches = |secret: &str| constant_time_eq(secret.as_bytes(), password);
                name == DEFAULT && settings.requirepass.as_deref().is_none_or(matches)
            }
        };

        if is_accepted { self.rights(name) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_node::{Text, UsersChange};

    fn table(rows: &[(&str, &str)]) -> UserTable {
        let text = |text: &str| Text::of(text.as_bytes());
        let rows = rows.iter().map(|(name, rules)| (text(name), Some(text(rules))));
        let mut users = Users::default();
        users.apply(&UsersChange { rows: rows.collect(), ..UsersChange::default() }).unwrap();
        UserTable::of(&users)
    }

    #[test]
    fn the_configured_password_applies_until_the_default_user_is_changed() {
        let open = ServerSettings::default();
        let guarded = ServerSettings { requirepass: Some("secret".into()), ..ServerSettings::default() };
        let none = UserTable::default();
        assert!(none.is_open(&open) && !none.is_open(&guarded));
        assert!(none.log_in(&guarded, b"default", b"secret").unwrap().is_all());
        assert!(none.log_in(&open, b"default", b"anything").is_some());
        for (user, password) in [("default", ""), ("default", "secrets"), ("root", "secret")] {
            assert!(none.log_in(&guarded, user.as_bytes(), password.as_bytes()).is_none(), "{user}");
        }
        let hash = super::super::user::hash(b"other");
        let changed = table(&[("default", &format!("on #{hash} ~a -@all +get")), ("b", "off nopass")]);
        assert!(!changed.is_open(&open));
        assert!(changed.log_in(&guarded, b"default", b"secret").is_none());
        assert!(!changed.log_in(&guarded, b"default", b"other").unwrap().is_all());
        assert!(changed.log_in(&open, b"b", b"").is_none());
        assert_eq!(changed.names(), [Bytes::from("b"), Bytes::from("default")]);
    }

    #[test]
    fn a_certificate_authenticates_only_an_enabled_user() {
        let users = table(&[("ann", "on"), ("bob", "off nopass")]);
        let user = |names: &[&str]| {
            let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
            users.rights_by_certificate(&names).map(|rights| rights.user().clone())
        };
        assert_eq!(user(&["bob", "ann"]), Some(Bytes::from("ann")));
        assert_eq!(user(&["default"]), Some(Bytes::from("default")));
        for none in [&[][..], &["bob"], &["Ann"], &["ann "], &[""]] {
            assert_eq!(user(none), None, "{none:?}");
        }
    }
}
