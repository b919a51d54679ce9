//! The lock of a prefix, which keeps one run from deleting files that another is about to refer to.
//!
//! The lock object contains a random token of its owner, so the owner recognizes its own write after a lost
//! response. Its age is measured by the storage's clock alone.
//!
//! While a run only adds files, losing the lock does no harm, so it expires soon. Before the run writes its manifest
//! or deletes anything, it makes the lock outlast any request.

use super::client::{Client, Object};
use super::http::Failure;
use object_store::{PutMode, UpdateVersion};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

const LOCK: &str = "lock";

/// The end of a lock that expires soon. Release 0.3.0 takes every lock for a lasting one.
const BRIEF: &str = " brief\n";
const BRIEF_MS: u64 = 30_000;
const LASTING_MS: u64 = 600_000;
const RENEW_AFTER: Duration = Duration::from_secs(8);

/// Without conditional writes, the time within which the write of a competing run is expected to arrive.
const SETTLE_FOR: Duration = Duration::from_secs(2);

/// A held lock, which is released when it is dropped.
pub(super) struct PrefixLock {
    owner: Owner,
    /// The thread that renews the lock while it is brief.
    renewal: Option<(Sender<()>, JoinHandle<()>)>,
}

#[derive(Clone)]
struct Owner {
    client: Client,
    token: String,
}

impl PrefixLock {
    pub(super) fn acquire(client: &Client) -> Result<PrefixLock, String> {
        let found = client.find(LOCK)?;
        if let Some(found) = &found {
            let lifetime_ms = if is_brief(found) { BRIEF_MS } else { LASTING_MS };
            if let left_ms @ 1.. = lifetime_ms.saturating_sub(age_ms(found)?) {
                let (url, seconds) = (&client.url, left_ms / 1000);
                return Err(format!(
                    "another backup holds {url}/{LOCK}; if it was killed, the lock expires in {seconds} s"
                ));
            }
        }
        let owner = Owner { client: client.clone(), token: format!("{:032x}", rand::random::<u128>()) };
        let mut lock = PrefixLock { owner: owner.clone(), renewal: None };
        owner.replace(found.as_ref(), BRIEF)?;
        let (stop, stopping) = mpsc::channel();
        let renew = move || {
            while stopping.recv_timeout(RENEW_AFTER) == Err(RecvTimeoutError::Timeout) {
                // A failure matters only if another run takes the lock, and the run's own confirmation reports that.
                let owner = owner.limited_to(RENEW_AFTER);
                _ = owner.read_own().and_then(|found| owner.replace(Some(&found), BRIEF));
            }
        };
        let spawned = std::thread::Builder::new().name("backup-lock".to_owned()).spawn(renew);
        lock.renewal = Some((stop, spawned.map_err(|error| format!("cannot start a thread: {error}"))?));
        Ok(lock)
    }

    /// Fails unless the lock is still held, and will be until the next request has ended. Returns the storage's time
    /// in Unix milliseconds.
    pub(super) fn confirm(&mut self) -> Result<u64, String> {
        self.stop_renewal();
        let mut found = self.owner.read_own()?;
        if is_brief(&found) || age_ms(&found)? >= BRIEF_MS {
            found = self.owner.replace(Some(&found), "\n")?;
        }
        now_ms(&found)
    }

    fn stop_renewal(&mut self) {
        if let Some((stop, thread)) = self.renewal.take() {
            drop(stop);
            _ = thread.join();
        }
    }
}

impl Drop for PrefixLock {
    fn drop(&mut self) {
        self.stop_renewal();
        // A lock that cannot be deleted expires. One that is about to may soon belong to another run.
        let owner = self.owner.limited_to(RENEW_AFTER);
        let is_safe = |found: Object| {
            age_ms(&found).is_ok_and(|age| age < if is_brief(&found) { BRIEF_MS } else { LASTING_MS } / 2)
        };
        if owner.read_own().is_ok_and(is_safe) {
            _ = owner.client.delete(LOCK);
        }
    }
}

impl Owner {
    fn limited_to(&self, time: Duration) -> Owner {
        Owner { client: self.client.limited_to(time), token: self.token.clone() }
    }

    /// Writes the lock unless it differs from `expected`. A status says little, so only a read shows who has succeeded.
    #[expect(clippy::disallowed_methods, reason = "nothing signals that no other write is on its way")]
    fn replace(&self, expected: Option<&Object>, ending: &str) -> Result<Object, String> {
        // The second word changes the ETag, so that a takeover fails if the lock was renewed meanwhile.
        let body = format!("{} {:016x}{ending}", self.token, rand::random::<u64>()).into();
        for mode in modes(expected) {
            match self.client.put(LOCK, &mode, &body) {
                Ok(()) if mode == PutMode::Overwrite => std::thread::sleep(SETTLE_FOR),
                Err(error)
                    if mode != PutMode::Overwrite
                        && matches!(
                            error.failure,
                            Failure::Refused { status: 304 | 400 | 404 | 409 | 412 | 501, .. }
                        ) => {}
                written => written?,
            }
            match self.client.find(LOCK)? {
                Some(found) if found.body == body => return Ok(found),
                // The condition held, so the storage does not understand it.
                found if found.as_ref().map(|lock| &lock.body) == expected.map(|lock| &lock.body) => {}
                _ => break,
            }
        }
        Err(self.taken())
    }

    fn read_own(&self) -> Result<Object, String> {
        self.client
            .find(LOCK)?
            .filter(|found| found.body.starts_with(self.token.as_bytes()))
            .ok_or_else(|| self.taken())
    }

    fn taken(&self) -> String {
        format!("another backup has taken {}/{LOCK}", self.client.url)
    }
}

/// Returns the ways to replace a lock, the safest first. Ceph wants an ETag without quotes, and Backblaze no condition.
fn modes(expected: Option<&Object>) -> Vec<PutMode> {
    let Some(Object { meta, .. }) = expected else { return vec![PutMode::Create, PutMode::Overwrite] };
    let tags = meta.e_tag.iter().flat_map(|tag| [tag, tag.trim_matches('"')]);
    let update = |tag: &str| {
        PutMode::Update(UpdateVersion { e_tag: Some(tag.to_owned()), version: meta.version.clone() })
    };
    tags.map(update).chain([PutMode::Overwrite]).collect()
}

fn is_brief(lock: &Object) -> bool {
    lock.body.ends_with(BRIEF.as_bytes())
}

fn now_ms(lock: &Object) -> Result<u64, String> {
    Ok(lock.read_at.and_then(|time| time.0.try_into().ok()).ok_or("the storage sends no header Date")?)
}

fn age_ms(lock: &Object) -> Result<u64, String> {
    let written_ms = u64::try_from(lock.meta.last_modified.timestamp_millis()).ok().filter(|time| *time > 0);
    Ok(now_ms(lock)?.saturating_sub(written_ms.ok_or("the storage sends no header Last-Modified")?))
}
