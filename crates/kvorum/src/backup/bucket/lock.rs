//! The lock of a prefix, which keeps one run from deleting files that another is about to refer to.
//!
//! The lock object contains a random token of its owner, so the owner recognizes its own write after a lost
//! response. Its age is measured by the storage's clock alone.
//!
//! While a run only adds files, losing the lock does no harm, so it expires soon. Before the run writes its manifest
//! or deletes anything, it makes the lock outlast any request.
//!
//! In a bucket that refuses to overwrite or delete the lock, a series of objects takes its place from then on.

use super::client::{Client, Object};
use super::series::Series;
use bytes::Bytes;
use object_store::{PutMode, UpdateVersion};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

const LOCK: &str = "lock";
const LOCKS: Series = Series("locks/");

/// The token in a lock object that has been released but cannot be deleted.
const FREE: &str = "free";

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
    /// The storage's time at which the lock was acquired, in Unix milliseconds.
    pub(super) acquired_ms: u64,
    /// The thread that renews the lock while it is brief.
    renewal: Option<(Sender<()>, JoinHandle<()>)>,
}

#[derive(Clone)]
struct Owner {
    client: Client,
    token: String,
}

/// The object that is the lock at present.
struct Found {
    object: Object,
    /// The number of the object in `locks/`, or `None` if it is the object `lock`.
    number: Option<u64>,
}

impl PrefixLock {
    /// Takes the lock of the backup prefix, unless another run holds one that has not expired. The lock is short-lived,
    /// and a thread renews it until it is confirmed or dropped.
    pub(super) fn acquire(client: &Client) -> Result<PrefixLock, String> {
        let found = Found::read(client)?;
        if let Some(found) = &found
            && !found.object.body.starts_with(FREE.as_bytes())
            && let left_ms @ 1.. = found.lifetime_ms().saturating_sub(found.age_ms()?)
        {
            return Err(format!(
                "another backup holds {}/{}; if it was killed, the lock expires in {} s",
                client.url,
                found.name(),
                left_ms / 1000
            ));
        }

        let owner = Owner { client: client.clone(), token: format!("{:032x}", rand::random::<u128>()) };
        // The guard exists before the write, so that dropping it releases a lock that was written despite an error.
        let mut lock = PrefixLock { owner: owner.clone(), acquired_ms: 0, renewal: None };
        lock.acquired_ms = owner.replace(found.as_ref(), BRIEF)?.now_ms()?;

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

    /// Fails unless the lock is still held. Ends the background renewal, and makes the lock last until the next request
    /// has ended. Returns the storage's time in Unix milliseconds.
    pub(super) fn confirm(&mut self) -> Result<u64, String> {
        self.stop_renewal();
        let mut found = self.owner.read_own()?;
        // An ending without the word `brief` makes the lock a lasting one. A recent lasting lock is kept.
        if found.lifetime_ms() == BRIEF_MS || found.age_ms()? >= BRIEF_MS {
            found = self.owner.replace(Some(&found), "\n")?;
        }
        found.now_ms()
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
        // A lock that cannot be released expires.
        _ = self.owner.limited_to(RENEW_AFTER).release();
    }
}

impl Owner {
    fn limited_to(&self, time: Duration) -> Owner {
        Owner { client: self.client.limited_to(time), token: self.token.clone() }
    }

    /// Releases this run's lock by deleting it, or by marking it as free where that is not possible. A lock past half of
    /// its lifetime is left to expire.
    fn release(&self) -> Result<(), String> {
        let found = self.read_own()?;
        // A lock that is about to expire may soon belong to another run.
        if found.age_ms()? >= found.lifetime_ms() / 2 {
            return Ok(());
        }

        // A number means that the bucket has refused to replace the single lock object, and uses a series of objects.
        if found.number.is_none() && self.client.delete(LOCK).is_ok() {
            return Ok(());
        }

        let released = Owner { client: self.client.clone(), token: FREE.to_owned() };
        released.replace(Some(&found), BRIEF)?;
        LOCKS.prune(&self.client)
    }

    /// Replaces the lock object `expected` with one of this owner, whose `ending` decides its lifetime, and returns the
    /// new one. Tries each kind of write that a storage may support, and fails if another run has written the lock
    /// meanwhile. A status says little, so only a read shows who has succeeded.
    #[expect(clippy::disallowed_methods, reason = "nothing signals that no other write is on its way")]
    fn replace(&self, expected: Option<&Found>, ending: &str) -> Result<Found, String> {
        // The second word changes the ETag, so that a takeover fails if the lock was renewed meanwhile.
        let body = Bytes::from(format!("{} {:016x}{ending}", self.token, rand::random::<u64>()));
        let expected_body = expected.map(|found| &found.object.body);

        let mut refusal = None;
        for (name, mode) in ways_to_replace(expected) {
            match self.client.put(&name, &mode, &body) {
                // Without a condition, a competing write may still arrive and win, so it gets time before the read.
                Ok(()) if mode == PutMode::Overwrite => std::thread::sleep(SETTLE_FOR),
                Err(error) if error.failure.is_final_refusal() => refusal = Some(error),
                written => written?,
            }
            match Found::read(&self.client)? {
                Some(found) if found.object.body == body => return Ok(found),
                // The lock is unchanged, so the storage does not support or allow this kind of write.
                found if found.as_ref().map(|found| &found.object.body) == expected_body => {}
                _ => return Err(self.taken()),
            }
        }
        Err(refusal.map_or_else(|| self.taken(), String::from))
    }

    fn read_own(&self) -> Result<Found, String> {
        let found = Found::read(&self.client)?;
        found.filter(|found| found.object.body.starts_with(self.token.as_bytes())).ok_or_else(|| self.taken())
    }

    fn taken(&self) -> String {
        format!("another backup has taken {}/{LOCK}", self.client.url)
    }
}

/// Returns the names and modes of the writes that can replace the lock `expected`, the safest first. Ceph wants an ETag
/// without quotes, and Backblaze no condition. The last resort, for a bucket that forbids overwriting, is the next object
/// of a numbered series. A lock that already has a number stays in that series.
fn ways_to_replace(expected: Option<&Found>) -> Vec<(String, PutMode)> {
    let create = |name: String| [(name.clone(), PutMode::Create), (name, PutMode::Overwrite)];
    let Some(Found { object, number }) = expected else { return create(LOCK.to_owned()).into() };

    let mut ways = Vec::new();
    if number.is_none() {
        for tag in object.meta.e_tag.iter().flat_map(|tag| [tag, tag.trim_matches('"')]) {
            let version = UpdateVersion { e_tag: Some(tag.to_owned()), version: object.meta.version.clone() };
            ways.push((LOCK.to_owned(), PutMode::Update(version)));
        }
        ways.push((LOCK.to_owned(), PutMode::Overwrite));
    }
    ways.extend(create(LOCKS.next_name(*number)));
    ways
}

impl Found {
    /// Reads the current lock object, if there is one: the newest in `locks/`, or else the object `lock`.
    fn read(client: &Client) -> Result<Option<Found>, String> {
        let single = client.find(LOCK)?;
        match LOCKS.newest(client)? {
            None => Ok(single.map(|object| Found { object, number: None })),
            Some(number) => {
                Ok(Some(Found { object: client.get(&LOCKS.name(number), None)?, number: Some(number) }))
            }
        }
    }

    fn name(&self) -> String {
        self.number.map_or_else(|| LOCK.to_owned(), |number| LOCKS.name(number))
    }

    fn lifetime_ms(&self) -> u64 {
        if self.object.body.ends_with(BRIEF.as_bytes()) { BRIEF_MS } else { LASTING_MS }
    }

    fn now_ms(&self) -> Result<u64, String> {
        let time_ms = self.object.read_at.and_then(|time| time.0.try_into().ok());
        Ok(time_ms.ok_or("the storage sends no header Date")?)
    }

    fn age_ms(&self) -> Result<u64, String> {
        let written_ms = u64::try_from(self.object.meta.last_modified.timestamp_millis()).ok();
        let written_ms =
            written_ms.filter(|time| *time > 0).ok_or("the storage sends no header Last-Modified")?;
        Ok(self.now_ms()?.saturating_sub(written_ms))
    }
}
