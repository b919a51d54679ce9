//! Session tokens for HTTP logins, so that the web console does not have to store a password. Only hashes of
//! the tokens are kept, and only in memory.

use bytes::Bytes;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;
use tokio::time::Instant;

/// The prefix of every token. It distinguishes tokens from passwords, which arrive in the same header.
pub(crate) const PREFIX: &[u8] = b"kvorum-session-";

/// The lifetime of a token.
const TOKEN_LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// The maximum number of live tokens. Beyond it, a new token evicts another.
const TOKENS_MAX: usize = 1000;

/// The number of random bytes in a token.
const RANDOM_BYTES: usize = 32;

/// The login that a token represents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) user: Bytes,
    /// Whether the token is restricted to read-only requests.
    pub(crate) reads_only: bool,
    /// The expiry time in Unix milliseconds.
    pub(crate) ends_ms: u64,
}

struct TokenEntry {
    login: Login,
    /// The user's credentials at the time the token was issued.
    passwords: String,
    ends: Instant,
}

/// The tokens of a server, by their hashes.
#[derive(Default)]
pub(crate) struct Tokens(Mutex<BTreeMap<[u8; 32], TokenEntry>>);

fn hash(token: &[u8]) -> [u8; 32] {
    Sha256::digest(token).into()
}

/// Returns the oldest token of the user who has the most, so that one user's logins cannot end those of the others.
fn next_to_evict(all: &BTreeMap<[u8; 32], TokenEntry>) -> Option<[u8; 32]> {
    let mut counts = BTreeMap::<&Bytes, usize>::new();
    for known in all.values() {
        *counts.entry(&known.login.user).or_default() += 1;
    }

    let (hash, _) =
        all.iter().min_by_key(|(_, known)| (Reverse(counts.get(&known.login.user)), known.ends))?;
    Some(*hash)
}

impl Tokens {
    /// Issues a token for `user`, whose current credentials are `passwords`. `now` and `unix_time` are the current time
    /// on the monotonic clock and on the wall clock. Expired tokens are removed, and at `TOKENS_MAX` a live one is
    /// evicted.
    pub(crate) fn begin(
        &self,
        user: Bytes,
        reads_only: bool,
        passwords: String,
        (now, unix_time): (Instant, Duration),
    ) -> Result<(String, Login), getrandom::Error> {
        let mut random = [0; RANDOM_BYTES];
        getrandom::fill(&mut random)?;
        let mut token = String::from_utf8_lossy(PREFIX).into_owned();
        for byte in random {
            // Writing to a `String` cannot fail.
            let _ = write!(token, "{byte:02x}");
        }

        let ends = now + TOKEN_LIFETIME;
        let ends_ms = u64::try_from((unix_time + TOKEN_LIFETIME).as_millis()).unwrap_or(u64::MAX);
        let login = Login { user, reads_only, ends_ms };

        let mut all = self.0.lock();
        all.retain(|_, known| known.ends > now);
        if all.len() >= TOKENS_MAX
            && let Some(oldest) = next_to_evict(&all)
        {
            all.remove(&oldest);
        }
        all.insert(hash(token.as_bytes()), TokenEntry { login: login.clone(), passwords, ends });
        Ok((token, login))
    }

    /// Returns the login for a token that is still valid. `passwords` returns a user's current credentials;
    /// any change to them revokes the token. An expired or revoked token is removed.
    pub(crate) fn find(
        &self,
        token: &[u8],
        now: Instant,
        passwords: impl FnOnce(&[u8]) -> Option<String>,
    ) -> Option<Login> {
        let hash = hash(token);
        let mut all = self.0.lock();
        let known = all.get(&hash)?;
        if known.ends > now && passwords(&known.login.user).as_ref() == Some(&known.passwords) {
            return Some(known.login.clone());
        }

        all.remove(&hash);
        None
    }

    /// Revokes the tokens of users whose credentials have changed, so that changing them back does not revive a token.
    pub(crate) fn end_outdated(&self, passwords: impl Fn(&[u8]) -> Option<String>) {
        self.0.lock().retain(|_, known| passwords(&known.login.user).as_ref() == Some(&known.passwords));
    }

    /// Revokes a token.
    pub(crate) fn end(&self, token: &[u8]) {
        self.0.lock().remove(&hash(token));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_ends_by_expiry_password_change_eviction_or_revocation() {
        let (tokens, begun) = (Tokens::default(), crate::base::time::now());
        let begin = |after: u64, user: &'static str| {
            let now = (begun + Duration::from_secs(after), Duration::from_secs(after));
            tokens.begin(user.into(), true, "a".into(), now).unwrap()
        };
        let find = |token: &str, after: u64, passwords: &str| {
            let now = begun + Duration::from_secs(after);
            tokens.find(token.as_bytes(), now, |_| Some(passwords.to_owned()))
        };
        let (token, login) = begin(0, "ada");
        assert!(token.as_bytes().starts_with(PREFIX) && token.len() == PREFIX.len() + 64);
        assert_eq!((login.ends_ms, find(&token, 43_199, "a")), (43_200_000, Some(login)));
        assert_eq!(find(&token[..70], 0, "a"), None);
        assert_eq!([find(&token, 1, "b"), find(&token, 1, "a")], [None, None], "the password was changed");
        let (token, _) = begin(0, "ada");
        assert_eq!(find(&token, 43_200, "a"), None);
        let (first, _) = begin(1, "ada");
        let others: Vec<String> = (0..TOKENS_MAX).map(|_| begin(2, "ada").0).collect();
        assert!(find(&first, 3, "a").is_none() && others.iter().all(|token| find(token, 3, "a").is_some()));
        tokens.end(others[0].as_bytes());
        assert_eq!(find(&others[0], 3, "a"), None);
    }
}
