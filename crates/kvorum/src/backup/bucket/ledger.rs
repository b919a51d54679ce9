//! The record of when each object was last read back, and with what result. It is stored in the bucket, so that any
//! node can continue the verification. If it is lost, the objects count as unread since their upload.

use super::client::Client;
use super::files::FileId;
use super::series::Series;
use kvorum_node::backup::{Hasher, Verification};
use std::collections::BTreeMap;

const LEDGERS: Series = Series("checks/");
const HEADER: &str = "kvorum checks 1";

/// Keeps the ledger within the limit of a response.
const CHECKS_MAX: usize = 1_000_000;

/// All times are in Unix milliseconds, by the storage's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    /// When a share of the objects was last read.
    pub(super) verified_ms: u64,
    /// When all manifests were last compared with the objects.
    pub(super) surveyed_ms: u64,
    /// One line about the backups that were incomplete then.
    pub(super) damage: Option<String>,
    /// The hashes of the encrypted manifests, by the times of their backups.
    pub(super) manifests: BTreeMap<u64, u128>,
    pub(super) checks: BTreeMap<FileId, Check>,
}

/// What is known about one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Check {
    /// The hash of the stored bytes, by which an encrypted object is verified without a private key.
    pub(super) digest: Option<u128>,
    /// When the object was last read, or else uploaded.
    pub(super) since_ms: u64,
    pub(super) state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// No damage has been found in the object.
    Intact,
    /// The object is encrypted, and its digest was taken at its first read, not at its upload. It may have been damaged by then, so
    /// new backups do not rely on it.
    Unproven,
    Damaged,
}

const STATES: [(State, &str); 3] =
    [(State::Intact, "intact"), (State::Unproven, "unproven"), (State::Damaged, "damaged")];

impl Ledger {
    /// Returns the newest ledger, unless there is none, or it is damaged or unreadable.
    pub(super) fn load(client: &Client) -> Result<Option<Ledger>, String> {
        let Some(number) = LEDGERS.newest(client)? else { return Ok(None) };
        let found = match client.find(&LEDGERS.name(number)) {
            // If the storage works otherwise, the failure means that this object is damaged.
            Err(_) if client.is_available() => None,
            found => found?,
        };
        Ok(found.and_then(|object| Ledger::parse(str::from_utf8(&object.body).ok()?)))
    }

    pub(super) fn save(&self, client: &Client) -> Result<(), String> {
        let name = LEDGERS.next_name(LEDGERS.newest(client)?);
        client.put_new(&name, &self.text().into())?;

        // Earlier versions only cost space.
        _ = LEDGERS.prune(client);
        Ok(())
    }

    pub(super) fn summary(&self, is_verifying: bool) -> Verification {
        let oldest_ms = self.checks.values().map(|check| check.since_ms).min();
        Verification {
            oldest_ms: is_verifying.then(|| oldest_ms.unwrap_or(self.verified_ms)),
            damage: self.damage.clone(),
        }
    }

    pub(super) fn state_of(&self, id: FileId) -> State {
        self.checks.get(&id).map_or(State::Intact, |check| check.state)
    }

    /// Formats the ledger for storage: a line for each time, manifest and object, up to a limit, and a last line with a
    /// checksum.
    fn text(&self) -> String {
        let mut text = format!("{HEADER}\nverified {}\nsurveyed {}\n", self.verified_ms, self.surveyed_ms);
        if let Some(damage) = &self.damage {
            text += &format!("damage {damage}\n");
        }

        for (taken_ms, digest) in self.manifests.iter().rev().take(CHECKS_MAX / 10) {
            text += &format!("manifest {taken_ms} {digest:032x}\n");
        }
        for (id, check) in self.checks.iter().take(CHECKS_MAX) {
            let state = STATES.iter().find(|(state, _)| *state == check.state).map_or("", |(_, word)| word);
            let digest = check.digest.map_or("-".to_owned(), |digest| format!("{digest:032x}"));
            text += &format!("{state} {id} {digest} {}\n", check.since_ms);
        }

        let end = last_line(&text);
        text + &end
    }

    /// Parses a stored ledger. Returns `None` if its checksum, its header or any line is invalid.
    fn parse(text: &str) -> Option<Ledger> {
        let (contents, end) = text.split_at(text.rfind("end ")?);
        let mut lines = contents.lines();
        if end != last_line(contents) || lines.next()? != HEADER {
            return None;
        }

        let mut ledger = Ledger::default();
        for line in lines {
            match line.split_once(' ')? {
                ("verified", time) => ledger.verified_ms = time.parse().ok()?,
                ("surveyed", time) => ledger.surveyed_ms = time.parse().ok()?,
                ("damage", text) => ledger.damage = Some(text.replace(char::is_control, " ")),
                ("manifest", fields) => {
                    let (time, digest) = fields.split_once(' ')?;
                    ledger.manifests.insert(time.parse().ok()?, u128::from_str_radix(digest, 16).ok()?);
                }
                (word, fields) => {
                    let (state, _) = STATES.into_iter().find(|(_, known)| *known == word)?;
                    let mut fields = fields.split(' ');
                    let id = FileId::parse(fields.next()?)?;
                    let digest = u128::from_str_radix(fields.next()?, 16).ok();
                    let since_ms = fields.next()?.parse().ok()?;
                    ledger.checks.insert(id, Check { digest, since_ms, state });
                }
            }
        }
        Some(ledger)
    }
}

fn last_line(contents: &str) -> String {
    format!("end {:032x}\n", digest_of(contents.as_bytes()))
}

pub(super) fn digest_of(bytes: &[u8]) -> u128 {
    let mut hasher = Hasher::new();
    hasher.update(bytes);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ledger_is_read_back_whole_or_not_at_all() {
        let checks = BTreeMap::from([
            (FileId::first(1), Check { digest: Some(2), since_ms: 3, state: State::Intact }),
            (FileId::first(4), Check { digest: None, since_ms: 5, state: State::Damaged }),
        ]);
        let ledger = Ledger {
            verified_ms: 6,
            surveyed_ms: 7,
            damage: Some("at the end of 2".into()),
            manifests: [(8, 9)].into(),
            checks,
        };
        let text = ledger.text();
        assert_eq!(Ledger::parse(&text), Some(ledger));

        for position in 0..text.len() {
            let mut flipped = text.clone().into_bytes();
            flipped[position] ^= 1;
            assert_eq!(Ledger::parse(str::from_utf8(&flipped).unwrap()), None);
            assert_eq!(Ledger::parse(&text[..position]), None);
        }
    }
}
