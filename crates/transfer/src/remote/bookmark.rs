//! A key in each namespace of the target, which shows that the namespace still has what a transfer has written.
//!
//! Its value is a generation, which rises after the data of a checkpoint is written and before the checkpoint is
//! saved. A namespace that was flushed, recreated or replaced lacks the key, and an older backup has a lower value.

use super::client::Client;
use super::connection::refusable;
use super::own_keys::BOOKMARK_PREFIX;
use crate::data::batch::Batch;
use crate::error::{Error, Result, printable};
use crate::reply::Reply;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The time to live of a bookmark that expires: one week.
const LIFETIME_SECONDS: &str = "604800";

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Bookmark {
    id: u64,
    generation: u64,
    /// The namespaces that have the key.
    pub(crate) namespaces: BTreeSet<String>,
    /// Whether the key expires when the transfer is abandoned. This suits a transfer that can simply begin again.
    pub(crate) expires: bool,
    /// Whether a namespace may lose the key to eviction, which it cannot while expiry is held.
    pub(crate) may_be_evicted: bool,
}

impl Default for Bookmark {
    fn default() -> Bookmark {
        Bookmark::with_id(fastrand::u64(..))
    }
}

/// Describes a namespace that has lost its bookmark.
pub(crate) fn describe_loss(namespace: &str) -> String {
    format!(
        "namespace {} of the target has lost keys that were written to it: it was emptied, replaced or restored",
        printable(namespace.as_bytes())
    )
}

impl Bookmark {
    pub(crate) fn with_id(id: u64) -> Bookmark {
        Bookmark { id, generation: 0, namespaces: BTreeSet::new(), expires: false, may_be_evicted: false }
    }

    pub(crate) fn key(&self) -> String {
        format!("{BOOKMARK_PREFIX}{:016x}", self.id)
    }

    fn set_command(&self, generation: u64, condition: Option<&str>) -> Vec<String> {
        let lifetime = ["EX", LIFETIME_SECONDS].into_iter().filter(|_| self.expires);
        let options = lifetime.chain(condition).map(str::to_owned);
        ["SET".to_owned(), self.key(), generation.to_string()].into_iter().chain(options).collect()
    }

    fn set(
        &self,
        client: &mut Client,
        namespace: &str,
        generation: u64,
        condition: Option<&str>,
    ) -> Result<Reply> {
        let words = self.set_command(generation, condition);
        client.call(namespace, &words.iter().map(String::as_bytes).collect::<Vec<_>>())
    }

    /// Appends the command that writes the key again, for a transaction that may have deleted it.
    pub(crate) fn push_set(&self, batch: &mut Batch) {
        batch.push_words(&self.set_command(self.generation, None));
    }

    /// Writes the key to a namespace that does not have it yet. Returns `false` if the user may not use the key.
    pub(crate) fn place(&mut self, client: &mut Client, namespace: &str) -> Result<bool> {
        if self.namespaces.contains(namespace) {
            return Ok(true);
        }

        // The key must later be read and deleted, so these permissions are tested before it is written.
        let key = self.key();
        for name in [b"GET", b"DEL"] {
            if refusable(client.call(namespace, &[name, key.as_bytes()]))?.is_err() {
                return Ok(false);
            }
        }

        let is_placed = refusable(self.set(client, namespace, self.generation, None))?.is_ok();
        Ok(is_placed && self.namespaces.insert(namespace.to_owned()))
    }

    fn is_intact(&self, client: &mut Client, namespace: &str) -> Result<bool> {
        let stored = client.call(namespace, &[b"GET", self.key().as_bytes()])?.text();
        Ok(stored.parse::<u64>().is_ok_and(|generation| generation >= self.generation))
    }

    /// Returns a namespace that has lost writes from before the last call of [`Bookmark::advance`].
    pub(crate) fn find_loss(&self, client: &mut Client) -> Result<Option<String>> {
        for namespace in &self.namespaces {
            if !self.is_intact(client, namespace)? {
                return Ok(Some(namespace.clone()));
            }
        }
        Ok(None)
    }

    /// Records that all writes so far are complete, by raising the generation in the bookmark key of each namespace.
    /// Returns a namespace that has lost its key, and thus some of the writes, or `None` if there is none.
    pub(crate) fn advance(&mut self, client: &mut Client) -> Result<Option<String>> {
        let mut next = self.generation + 1;
        for namespace in self.namespaces.clone() {
            let is_renewed = match self.renew(client, &namespace, next) {
                // The data has fitted, so the transfer must not fail because of its bookmark. The generation stays as
                // it is.
                Err(Error::Full(_)) => {
                    next = self.generation;
                    true
                }
                other => other?,
            };
            if is_renewed {
                continue;
            }

            let usage = if self.may_be_evicted { client.usage(&namespace)? } else { None };
            let is_full_cache = usage.is_some_and(|usage| usage.evicts && usage.bytes >= usage.bytes_max / 2);
            if !is_full_cache {
                return Ok(Some(namespace));
            }
            // A full cache drops keys by design, and can no longer confirm a position.
            self.namespaces.remove(&namespace);
        }

        self.generation = next;
        Ok(None)
    }

    /// Writes `generation` to the bookmark key. Returns `false` if the key is missing or outdated, which means that the
    /// namespace has lost writes.
    fn renew(&self, client: &mut Client, namespace: &str, generation: u64) -> Result<bool> {
        if !self.is_intact(client, namespace)? {
            return Ok(false);
        }

        // The condition detects a flush since the read. An available namespace has no conditional writes.
        match refusable(self.set(client, namespace, generation, Some("XX")))? {
            Ok(reply) => Ok(reply != Reply::Nil),
            Err(_) => self.set(client, namespace, generation, None).map(|_| true),
        }
    }

    /// Deletes the key. This can be repeated.
    pub(crate) fn remove(&self, client: &mut Client) -> Result<()> {
        let key = self.key();
        for namespace in &self.namespaces {
            client.call(namespace, &[b"DEL", key.as_bytes()])?;
        }
        Ok(())
    }
}
