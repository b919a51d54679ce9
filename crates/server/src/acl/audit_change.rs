//! Audits changes to the cluster according to their outcome.

use super::audit::{Audit, Event};
use kvorum_model::ErrorReply;
use kvorum_node::Error;

/// An event that is logged with an unknown outcome if it is still present when this guard is dropped.
struct PendingEvent<'a> {
    audit: &'a Audit,
    event: Option<Event>,
}

impl Drop for PendingEvent<'_> {
    fn drop(&mut self) {
        if let Some(event) = self.event.take() {
            self.audit.add(event.with("outcome", "unknown"));
        }
    }
}

impl Audit {
    /// Runs a change, and logs `event` unless the change is refused. A change that times out, or whose client
    /// disconnects, may still take effect, so it is logged with an unknown outcome.
    pub(crate) async fn change<T>(
        &self,
        event: Event,
        change: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        // The guard logs the event if this future is dropped before the change has finished.
        let mut pending = PendingEvent { audit: self, event: Some(event) };
        let result = change.await;

        match &result {
            Ok(_) => {
                if let Some(event) = pending.event.take() {
                    self.add(event);
                }
            }
            // The event stays in the guard, which logs it with an unknown outcome.
            Err(Error::Unknown(_)) => {}
            // The change was refused.
            Err(_) => pending.event = None,
        }
        result
    }

    /// Logs `event` if a change has succeeded or its outcome is unknown. `error` is the error that the change returned.
    pub(crate) fn add_unless_refused(&self, event: Event, error: Option<&ErrorReply>) {
        match error {
            None => self.add(event),
            Some(error) if error.is_unknown() => self.add(event.with("outcome", "unknown")),
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::audit::{AuditReopen, AuditTarget};
    use serde_json::{Value, json};
    use std::future::{pending, ready};
    use std::time::Duration;

    #[tokio::test]
    async fn a_change_that_may_still_take_effect_is_logged_as_unknown() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("audit");
        let audit = Audit::start(&AuditTarget::File(file.clone()), "", AuditReopen::default()).unwrap();
        for (name, result) in [
            ("done", Ok(())),
            ("refused", Err(Error::NotNow(String::new()))),
            ("late", Err(Error::Unknown(String::new()))),
        ] {
            assert_eq!(audit.change(Event::new(name), ready(result)).await.is_ok(), name == "done");
        }
        let abandoned = audit.change::<()>(Event::new("abandoned"), pending());
        assert!(tokio::time::timeout(Duration::ZERO, abandoned).await.is_err());
        for (name, error) in [("denied", "ERR no"), ("unconfirmed", "UNKNOWN no reply")] {
            audit.add_unless_refused(Event::new(name), Some(&ErrorReply::new(error)));
        }
        drop(audit);
        let text = std::fs::read_to_string(file).unwrap();
        let events = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let outcomes: Value = events.map(|event| json!([event["event"], event["outcome"]])).collect();
        assert_eq!(
            outcomes,
            json!([
                ["done", null],
                ["late", "unknown"],
                ["abandoned", "unknown"],
                ["unconfirmed", "unknown"]
            ])
        );
    }
}
