//! Blocking requests for the objects under a prefix, which are repeated after transient failures.

use super::access::{self, Storage};
use super::http::{Failure, StorageTime};
use crate::settings::backup::{BackupSettings, BucketUrl};
use bytes::Bytes;
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{GetOptions, ObjectMeta, ObjectStoreExt as _, PutMode};
use std::io::Write as _;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The size of the parts of an upload and of the ranges of a download, and how many are in flight.
pub(super) const PART_BYTES: u64 = 8 << 20;
pub(super) const PARTS_AT_ONCE: usize = 4;

/// The limit of a listing, which bounds the memory for the names of files.
const OBJECTS_MAX: usize = 2_000_000;

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// How long requests are repeated if the storage has never responded, because its address is then probably wrong.
const FIRST_CONTACT_WITHIN: Duration = Duration::from_secs(3);

const PROBE_WITHIN: Duration = Duration::from_secs(5);

/// How long a request may fail before that is reported.
const QUIET_FOR: Duration = Duration::from_secs(10);

/// The caller that waits for the requests.
pub(crate) trait Supervisor: Send + Sync {
    fn is_cancelled(&self) -> bool;

    /// Reports a request that has been failing for a while, and is still being repeated.
    fn report(&self, trouble: &str);
}

/// The user of a subcommand.
#[derive(Default)]
pub(crate) struct Terminal {
    pub(crate) is_interrupted: AtomicBool,
}

impl Supervisor for Terminal {
    fn is_cancelled(&self) -> bool {
        self.is_interrupted.load(Relaxed)
    }

    fn report(&self, trouble: &str) {
        // The request goes on even if standard error is closed.
        _ = writeln!(std::io::stderr(), "{trouble}; still trying");
    }
}

/// Cancels the requests that clean up after a run, if they take more than a moment.
struct Deadline(Instant);

impl Supervisor for Deadline {
    fn is_cancelled(&self) -> bool {
        Instant::now() >= self.0
    }

    fn report(&self, _: &str) {}
}

#[derive(Debug, thiserror::Error)]
#[error("{request} {failure}")]
pub(super) struct RequestError {
    request: String,
    pub(super) failure: Failure,
}

impl From<RequestError> for String {
    fn from(error: RequestError) -> String {
        error.to_string()
    }
}

/// An object, or a range of it.
pub(super) struct Object {
    pub(super) body: Bytes,
    pub(super) meta: ObjectMeta,
    pub(super) read_at: Option<StorageTime>,
}

/// A client for one prefix of a bucket. Object names are relative to that prefix.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) url: BucketUrl,
    pub(super) storage: Arc<dyn Storage>,
    pub(super) supervisor: Arc<dyn Supervisor>,
    retry_for: Duration,
    has_responded: Arc<AtomicBool>,
}

impl Client {
    /// Creates a client without contacting the storage.
    pub(super) fn new(
        settings: &BackupSettings,
        url: &BucketUrl,
        supervisor: Arc<dyn Supervisor>,
    ) -> Result<Client, String> {
        let storage = access::open(settings, url)?;
        let retry_for = settings.retry_for;
        Ok(Client { url: url.clone(), storage, supervisor, retry_for, has_responded: Arc::default() })
    }

    /// Returns a client that works for `time`, even if this one is cancelled.
    pub(super) fn limited_to(&self, time: Duration) -> Client {
        Client { supervisor: Arc::new(Deadline(Instant::now() + time)), ..self.clone() }
    }

    pub(super) fn get(&self, name: &str, range: Option<&Range<u64>>) -> Result<Object, RequestError> {
        self.send("GET", name, async |path| {
            let options = GetOptions { range: range.cloned().map(Into::into), ..GetOptions::default() };
            let found = self.storage.get_opts(path, options).await?;
            let meta = found.meta.clone();
            let read_at = found.extensions.get().copied();
            Ok(Object { body: found.bytes().await?, meta, read_at })
        })
    }

    pub(super) fn find(&self, name: &str) -> Result<Option<Object>, RequestError> {
        match self.get(name, None) {
            Ok(object) => Ok(Some(object)),
            Err(error) if error.failure.is_missing() => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) fn put(&self, name: &str, mode: &PutMode, body: &Bytes) -> Result<(), RequestError> {
        self.send("PUT", name, async |path| {
            self.storage.put_opts(path, body.clone().into(), mode.clone().into()).await
        })
        .map(drop)
    }

    /// Writes an object that does not exist yet.
    pub(super) fn put_new(&self, name: &str, body: &Bytes) -> Result<(), RequestError> {
        let is_stored = || self.find(name).is_ok_and(|found| found.is_some_and(|object| object.body == body));
        match self.put(name, &PutMode::Overwrite, body) {
            // If the response to the first attempt was lost, a bucket that forbids overwriting refuses the second.
            Err(error) if error.failure.is_final_refusal() && is_stored() => Ok(()),
            written => written,
        }
    }

    pub(super) fn delete(&self, name: &str) -> Result<(), RequestError> {
        match self.send("DELETE", name, async |path| self.storage.delete(path).await) {
            Err(error) if error.failure.is_missing() => Ok(()),
            outcome => outcome,
        }
    }

    /// Calls `visit` with the rest of the name and the description of every object in the directory `start`. Fails if the
    /// listing goes on after `OBJECTS_MAX` objects and pages.
    pub(super) fn list(&self, start: &str, visit: &mut dyn FnMut(&str, &ObjectMeta)) -> Result<(), String> {
        let mut page_token = None;
        let mut count = 0;
        while count < OBJECTS_MAX {
            // Empty pages count too, so that the listing ends.
            count += 1;
            page_token = self.list_page(start, page_token.as_deref(), &mut |name, object| {
                count += 1;
                visit(name, object);
            })?;
            if page_token.is_none() {
                return Ok(());
            }
        }

        Err(format!("{}/{start} has more than {OBJECTS_MAX} objects: use a new prefix", self.url))
    }

    /// Like [`Client::list`], for one page of the listing. Returns the token of the next page, if there is one.
    pub(super) fn list_page(
        &self,
        start: &str,
        page_token: Option<&str>,
        visit: &mut dyn FnMut(&str, &ObjectMeta),
    ) -> Result<Option<String>, String> {
        let prefix = format!("{}{start}", self.url.prefix);
        let page = self.send("GET", start, async |_| {
            let page_token = page_token.map(str::to_owned);
            let options = PaginatedListOptions { page_token, ..PaginatedListOptions::default() };
            self.storage.list_paginated(Some(&prefix), options).await
        })?;

        for object in &page.result.objects {
            match object.location.as_ref().strip_prefix(&prefix) {
                Some(name) => visit(name, object),
                // This is a marker for the directory itself.
                None if object.location.as_ref() == prefix.trim_end_matches('/') => {}
                None => {
                    return Err(format!(
                        "the listing of {}/{start} has an object with another prefix",
                        self.url
                    ));
                }
            }
        }
        Ok(page.page_token.filter(|token| !token.is_empty()))
    }

    /// Returns whether the storage serves a listing. If so, a read that keeps failing indicates a damaged object: storages
    /// that have their own checksums report damage as an error.
    pub(super) fn is_available(&self) -> bool {
        !self.supervisor.is_cancelled()
            && self.limited_to(PROBE_WITHIN).list_page("backups/", None, &mut |_, _| {}).is_ok()
    }

    /// Returns the error for a request whose response is of no use.
    pub(super) fn broken(&self, method: &str, name: &str, reason: &str) -> RequestError {
        RequestError {
            request: format!("{method} {}/{name}", self.url),
            failure: Failure::Broken(reason.to_owned()),
        }
    }

    /// Runs `attempt` with the path of an object until it succeeds, fails for good, or is cancelled. Blocks, because the
    /// asynchronous library runs on a runtime that lives only for this request. `method` serves only to name the request
    /// in messages.
    pub(super) fn send<T>(
        &self,
        method: &str,
        name: &str,
        attempt: impl AsyncFn(&Path) -> object_store::Result<T>,
    ) -> Result<T, RequestError> {
        let request = format!("{method} {}/{name}", self.url);
        let run = || {
            let broken = |error: &dyn std::fmt::Display| Failure::Broken(error.to_string());
            let path = Path::parse(format!("{}{name}", self.url.prefix)).map_err(|error| broken(&error))?;

            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .build()
                .map_err(|error| broken(&error))?;

            let outcome = runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = self.cancelled() => Err(Failure::Cancelled),
                    outcome = self.repeat(&request, async move || attempt(&path).await) => outcome,
                }
            });
            // A cancelled request may still hang on a blocking thread, and dropping the runtime would wait for it.
            runtime.shutdown_background();
            outcome
        };

        run().map_err(|failure| RequestError { request, failure })
    }

    async fn cancelled(&self) {
        while !self.supervisor.is_cancelled() {
            sleep(FIRST_RETRY_DELAY).await;
        }
    }

    /// Runs `attempt` until it succeeds, fails for good, or has failed for too long. The delay between attempts grows.
    /// A request that has been failing for `QUIET_FOR` is reported to the supervisor before each further attempt.
    async fn repeat<T>(
        &self,
        request: &str,
        attempt: impl AsyncFn() -> object_store::Result<T>,
    ) -> Result<T, Failure> {
        let begun = Instant::now();
        let mut delay = FIRST_RETRY_DELAY;
        loop {
            let outcome = attempt().await.map_err(|error| Failure::of(&error));
            // A refusal is a response too. If the storage has never responded, its address is probably wrong, so the
            // attempts end much sooner.
            let is_response = !matches!(outcome, Err(Failure::Broken(_)));
            self.has_responded.fetch_or(is_response, Relaxed);
            let limit = if self.has_responded.load(Relaxed) { self.retry_for } else { FIRST_CONTACT_WITHIN };

            match outcome {
                Err(failure) if failure.is_transient() && begun.elapsed() < limit => {
                    if begun.elapsed() >= QUIET_FOR {
                        self.supervisor.report(&format!("{request} {failure}"));
                    }
                }
                outcome => return outcome,
            }

            sleep(delay.mul_f64(rand::random_range(1.0..1.5))).await;
            delay = (delay * 2).min(RETRY_DELAY_MAX);
        }
    }
}
