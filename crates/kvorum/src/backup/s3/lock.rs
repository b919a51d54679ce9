//! The lock of a prefix, which keeps one run from deleting files that another is about to refer to.
//!
//! The lock object contains a random token of its owner, so the owner recognizes its own write after a lost
//! response. Its age is measured by the storage's clock alone.

use super::client::{S3Client, S3Response};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

const LOCK: &str = "lock";
const STALE_AFTER_MS: u64 = 600_000;
const RENEW_AFTER_MS: u64 = 60_000;
const CHECK_EVERY: Duration = Duration::from_secs(30);

/// A held lock, which is renewed in the background and released when it is dropped.
pub(super) struct PrefixLock {
    owner: Owner,
    renewal: Option<(Sender<()>, JoinHandle<()>)>,
}

#[derive(Clone)]
struct Owner {
    client: S3Client,
    token: String,
}

impl PrefixLock {
    pub(super) fn acquire(client: &S3Client) -> Result<PrefixLock, String> {
        let owner = Owner { client: client.clone(), token: format!("{:032x}", rand::random::<u128>()) };
        let found = client.get(LOCK, &[])?;
        if found.is_missing() {
            owner.write(("if-none-match", "*"))?;
        } else {
            let found = found.success()?;
            if let left_ms @ 1.. = STALE_AFTER_MS.saturating_sub(age_ms(&found)?) {
                let (url, seconds) = (&client.url, left_ms / 1000);
                return Err(format!(
                    "another backup holds {url}/{LOCK}; if it was killed, the lock expires in {seconds} s"
                ));
            }
            owner.write(("if-match", found.header("etag")?))?;
        }
        let mut lock = PrefixLock { owner: owner.clone(), renewal: None };
        lock.confirm()?;
        let (stop, stopping) = mpsc::channel();
        let renew = move || {
            while stopping.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
                // A failure matters only if it lasts, and then the run's own confirmation reports it.
                let _ = owner.confirm();
            }
        };
        let spawned = std::thread::Builder::new().name("backup-lock".to_owned()).spawn(renew);
        lock.renewal = Some((stop, spawned.map_err(|error| format!("cannot start a thread: {error}"))?));
        Ok(lock)
    }

    /// Fails unless the lock is still held and far from stale. Returns the storage's time in Unix
    /// milliseconds.
    pub(super) fn confirm(&self) -> Result<u64, String> {
        self.owner.confirm()
    }
}

impl Drop for PrefixLock {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.renewal.take() {
            drop(stop);
            let _ = thread.join();
        }
        // A lock that cannot be deleted expires.
        let _ = self.confirm().and_then(|_| self.owner.client.delete(LOCK));
    }
}

impl Owner {
    /// Writes the lock if a condition holds. Only a read shows who owns it afterwards.
    fn write(&self, condition: (&str, &str)) -> Result<(), String> {
        // The second word changes the ETag, so that a takeover fails if the lock was renewed meanwhile.
        let body = format!("{} {:016x}\n", self.token, rand::random::<u64>());
        let response = self.client.put(LOCK, &[condition], body.as_bytes())?;
        if response.status == 412 { Ok(()) } else { response.success().map(drop) }
    }

    fn read_own(&self) -> Result<S3Response, String> {
        let found = self.client.get(LOCK, &[])?.success()?;
        if !found.text().starts_with(&self.token) {
            return Err(format!("another backup has taken {}/{LOCK}", self.client.url));
        }
        Ok(found)
    }

    fn confirm(&self) -> Result<u64, String> {
        let mut found = self.read_own()?;
        if age_ms(&found)? >= RENEW_AFTER_MS {
            self.write(("if-match", found.header("etag")?))?;
            found = self.read_own()?;
        }
        found.time_ms("date")
    }
}

fn age_ms(lock: &S3Response) -> Result<u64, String> {
    Ok(lock.time_ms("date")?.saturating_sub(lock.time_ms("last-modified")?))
}
