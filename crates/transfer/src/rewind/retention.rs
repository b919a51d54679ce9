//! Keeps the moment that a rewind reads from leaving the history while the rewind runs.

use crate::error::Result;
use crate::remote::client::Client;
use crate::remote::connection::refusable;
use crate::remote::history::{HistorySetting, history_settings};
use crate::report::Observer;

const MINUTE_MS: u64 = 60_000;

/// The history is lengthened when the moment has less than this time left in it.
const MARGIN_MS: u64 = 10 * MINUTE_MS;

/// The time that the moment has left after the history was lengthened.
const EXTENSION_MS: u64 = 60 * MINUTE_MS;

/// The `history` setting of one namespace during a rewind.
pub(super) struct Retention {
    original: HistorySetting,
    moment_ms: u64,
    /// The duration that this run has set.
    raised_ms: Option<u64>,
    has_warned: bool,
}

impl Retention {
    pub(super) fn new(original: HistorySetting, moment_ms: u64) -> Retention {
        Retention { original, moment_ms, raised_ms: None, has_warned: false }
    }

    /// Raises the namespace's `history` setting if the moment that the rewind returns to is about to leave the history.
    /// In a dry run, or if the server refuses, warns once instead.
    pub(super) fn extend(
        &mut self,
        client: &mut Client,
        is_dry_run: bool,
        observer: &dyn Observer,
    ) -> Result<()> {
        let age_ms = client.time_ms()?.saturating_sub(self.moment_ms);
        let left_ms = self.raised_ms.unwrap_or(self.original.duration_ms).saturating_sub(age_ms);
        if left_ms >= MARGIN_MS || self.has_warned {
            return Ok(());
        }

        let HistorySetting { namespace, text, .. } = &self.original;
        let minutes = (age_ms + EXTENSION_MS).div_ceil(MINUTE_MS);
        let result = match is_dry_run {
            true => Err("a dry run does not lengthen it".to_owned()),
            false => refusable(self.set(client, &format!("{minutes}m")))?,
        };

        match result {
            Ok(()) => {
                self.raised_ms = Some(minutes * MINUTE_MS);
                observer.note(&format!(
                    "the history of namespace {namespace} is {minutes}m until this rewind is complete. If it is \
                     interrupted, repeat it and then run: NAMESPACE SET {namespace} history {text}"
                ));
            }
            Err(why) => {
                self.has_warned = true;
                let seconds = left_ms / 1000;
                observer.note(&format!(
                    "warning: the moment leaves the history of namespace {namespace} in {seconds} s ({why})"
                ));
            }
        }
        Ok(())
    }

    /// Restores the original setting, unless another client has changed it meanwhile.
    pub(super) fn restore(&self, client: &mut Client, observer: &dyn Observer) {
        let Some(raised_ms) = self.raised_ms else { return };
        let HistorySetting { namespace, text, .. } = &self.original;
        let is_ours =
            |setting: &HistorySetting| setting.namespace == *namespace && setting.duration_ms == raised_ms;
        let restored = history_settings(client)
            .and_then(|settings| if settings.iter().any(is_ours) { self.set(client, text) } else { Ok(()) });
        if let Err(why) = restored {
            observer.note(&format!(
                "warning: the history may still be lengthened ({why}). Run: NAMESPACE SET {namespace} history {text}"
            ));
        }
    }

    fn set(&self, client: &mut Client, duration: &str) -> Result<()> {
        let namespace = self.original.namespace.as_bytes();
        client.ask(&[b"NAMESPACE", b"SET", namespace, b"history", duration.as_bytes()]).map(drop)
    }
}
