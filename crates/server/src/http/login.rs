//! Identifies the user of a request: from its `Authorization` header, otherwise from the client's
//! certificate, otherwise `default`. A connection caches its last login, so that later requests need not hash
//! the password.

use crate::acl::{DEFAULT, Rights, UserTable, constant_time_eq};
use crate::settings::ServerSettings;
use parking_lot::Mutex;
use std::sync::Arc;

/// A user that a request belongs to.
#[derive(Clone)]
pub(super) struct Login {
    pub(super) rights: Arc<Rights>,
    /// Whether the user needs no password.
    pub(super) is_open: bool,
    /// Whether this is a new login rather than the one cached by the connection.
    pub(super) is_new: bool,
}

/// The most recent login of a connection, with its `Authorization` header. No header means a login by
/// certificate.
struct Accepted {
    header: Option<Vec<u8>>,
    generation: u64,
    login: Login,
}

/// The identity of a connection's client.
#[derive(Default)]
pub(super) struct ClientIdentity {
    /// The user names in the client's certificate, or `None` if the client presented no certificate or
    /// certificate authentication is disabled.
    user_names: Option<Vec<String>>,
    accepted: Mutex<Option<Accepted>>,
}

impl ClientIdentity {
    pub(super) fn new(user_names: Option<Vec<String>>) -> ClientIdentity {
        ClientIdentity { user_names, accepted: Mutex::default() }
    }

    /// Returns whether the client presented a certificate that is used for authentication.
    pub(super) fn has_certificate(&self) -> bool {
        self.user_names.is_some()
    }

    /// Returns the connection's cached login if it was made with the same `Authorization` header, and neither
    /// the users nor the settings have changed since.
    fn find(&self, generation: u64, header: Option<&[u8]>) -> Option<Login> {
        let accepted = self.accepted.lock();
        let known = accepted.as_ref().filter(|known| known.generation == generation)?;

        let is_same = match (&known.header, header) {
            // Several users may share a connection through a proxy. Compare in constant time, so that none
            // can guess another's header.
            (Some(known), Some(given)) => constant_time_eq(known, given),
            (known, given) => known.is_none() && given.is_none(),
        };
        is_same.then(|| known.login.clone())
    }

    /// Caches a successful login with its header.
    pub(super) fn keep(&self, generation: u64, header: Option<&[u8]>, login: &Login) {
        let header = header.map(<[u8]>::to_vec);
        let login = Login { is_new: false, ..login.clone() };
        *self.accepted.lock() = Some(Accepted { header, generation, login });
    }
}

/// Authenticates a request by its `Authorization` header. Without one, the user is the one that the client's
/// certificate names or, without a certificate, `default`. `visitor` is the connection, whose cached login is used
/// while `generation`, the change counter of the settings and users, is the same. Returns `None` if the credentials
/// match no user.
pub(super) fn log_in(
    settings: &ServerSettings,
    users: &UserTable,
    visitor: &ClientIdentity,
    generation: u64,
    header: Option<&[u8]>,
) -> Option<Login> {
    if let Some(login) = visitor.find(generation, header) {
        return Some(login);
    }

    if let (None, Some(names)) = (header, &visitor.user_names) {
        return Some(Login { rights: users.rights_by_certificate(names)?, is_open: false, is_new: true });
    }

    // Without usable credentials, try `default` with an empty password. That does not count as a new login, so it is
    // neither cached nor audited.
    let given = header.and_then(credentials);
    let is_given = given.is_some();
    let (user, password) = given.unwrap_or_else(|| (DEFAULT.to_vec(), Vec::new()));
    let rights = users.log_in(settings, &user, &password)?;
    Some(Login { rights, is_open: users.is_open_for(settings, &user), is_new: is_given })
}

/// User and password of an `Authorization` header: `Basic`, or `Bearer` with the password of `default`.
fn credentials(header: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    use base64::Engine as _;

    let (scheme, rest) = header.split_at_checked(6)?;
    if scheme.eq_ignore_ascii_case(b"bearer") {
        return Some((DEFAULT.to_vec(), rest.trim_ascii().to_vec()));
    }
    if !scheme.eq_ignore_ascii_case(b"basic ") {
        return None;
    }

    // The decoded text is `user:password`. Splitting it at the colon leaves only the name in `user`.
    let mut user = base64::engine::general_purpose::STANDARD.decode(rest.trim_ascii()).ok()?;
    let colon = memchr::memchr(b':', &user)?;
    let password = user.split_off(colon).get(1..)?.to_vec();
    let user = if user.is_empty() { DEFAULT.to_vec() } else { user };
    Some((user, password))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_cached_until_users_or_settings_change() {
        let secret = |text: &str| ServerSettings { requirepass: Some(text.into()), ..Default::default() };
        let (visitor, users) = (ClientIdentity::default(), UserTable::default());
        let ask = |settings: &ServerSettings, generation, header: &str| {
            let found = log_in(settings, &users, &visitor, generation, Some(header.as_bytes()));
            found.inspect(|login| visitor.keep(generation, Some(header.as_bytes()), login))
        };
        let (first, second) = (secret("first"), secret("second"));
        assert!(ask(&first, 1, "Bearer first").unwrap().is_new);
        // The cached login is not checked again, so the new password takes effect only when the settings'
        // change counter, the second argument, increases.
        assert!(!ask(&second, 1, "Bearer first").unwrap().is_new);
        assert!(ask(&second, 2, "Bearer first").is_none());
        assert!(ask(&first, 1, "Bearer firsu").is_none() && ask(&first, 1, "Bearer").is_none());
        assert!(log_in(&first, &users, &visitor, 1, None).is_none(), "without a header nothing is known");
    }

    #[test]
    fn a_certificate_that_names_no_user_does_not_fall_back_to_default() {
        let users = UserTable::default();
        let ask = |name: &str, header: Option<&[u8]>| {
            let visitor = ClientIdentity::new(Some(vec![name.to_owned()]));
            log_in(&ServerSettings::default(), &users, &visitor, 0, header).is_some()
        };
        assert!(ask("default", None) && !ask("ann", None));
        assert!(ask("ann", Some(b"Basic ZGVmYXVsdDo=")), "a password counts before the certificate");
    }
}
