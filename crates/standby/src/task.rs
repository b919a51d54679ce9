//! The work of one namespace in one role. It ends when the namespace's link changes.

use crate::messages::Description;
use crate::peer::Peer;
use crate::site::{Result, Site, failure, text_of};
use crate::target::{Target, Write};
use kvorum_catalog::link::{Link, Point};
use kvorum_model::ErrorReply;
use kvorum_node::NamespaceInfo;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long a task must have failed before that is reported, so that an election on either side is not.
const REPORT_AFTER: Duration = Duration::from_secs(2);
/// The internal key from which the other nodes learn the task's error. Its value begins with [`error_prefix`].
pub(crate) const ERROR: &str = "error";

pub(crate) fn error_prefix(link: &Link) -> String {
    format!("{} ", link.revision)
}

pub(crate) struct Task<'t> {
    pub(crate) site: &'t Site,
    pub(crate) info: &'t NamespaceInfo,
    reported: Mutex<Reported>,
}

#[derive(Default)]
struct Reported {
    failing_since: Option<Instant>,
    /// The text that this task has stored, which is empty if there is no error.
    stored: Option<String>,
}

impl<'t> Task<'t> {
    pub(crate) fn new(site: &'t Site, info: &'t NamespaceInfo) -> Task<'t> {
        Task { site, info, reported: Mutex::default() }
    }

    pub(crate) fn link(&self) -> &'t Link {
        self.info.settings.link()
    }

    pub(crate) fn peer(&self, address: &str) -> Result<Peer<'t>> {
        Peer::new(self.site, self.info, address)
    }

    pub(crate) async fn claim(&self) -> Result<Target<'t>> {
        Target::claim(self.site, self.info.id, self.link().revision).await
    }

    /// Fails unless this namespace may take data from `source`. `seen` is the last known state of that source.
    pub(crate) fn check_source(&self, address: &str, source: &Description, seen: Point) -> Result<()> {
        // The lineage identifies a namespace, even after a copy has replaced it.
        let Point { lineage, recoveries, revision, .. } = source.history;
        // If the source has come back empty or older, the standby may be the only copy of what it had.
        if (lineage, recoveries) != (seen.lineage, seen.recoveries) || revision < seen.revision {
            return Err(failure(format!(
                "{address} has been recreated, restored or recovered, and may lack data that this standby has: \
                 promote the standby, or discard its data with kvorum standby follow --replace"
            )));
        }
        // This also keeps a restored backup of a standby at the state that it was restored to.
        if !source.link.has_standby(self.site.point(self.info, 0).lineage) {
            return Err(failure(format!(
                "{address} does not know this standby: add it there, or promote it"
            )));
        }
        Ok(())
    }

    /// Records a permanent failure without the usual delay.
    pub(crate) async fn report_at_once(&self, error: &ErrorReply) {
        self.reported.lock().await.failing_since = Instant::now().checked_sub(REPORT_AFTER);
        self.report(Some(error)).await;
    }

    /// Stores the task's error where other nodes can read it, once the task has been failing for `REPORT_AFTER`. `None`
    /// means progress, and clears the error.
    pub(crate) async fn report(&self, error: Option<&ErrorReply>) {
        let mut reported = self.reported.lock().await;
        reported.failing_since = error.map(|_| reported.failing_since.unwrap_or_else(Instant::now));
        let text = error.map(|error| error_prefix(self.link()) + text_of(error)).unwrap_or_default();

        let is_due = reported.failing_since.is_none_or(|since| since.elapsed() >= REPORT_AFTER);
        if is_due && reported.stored.as_ref() != Some(&text) {
            // If the namespace cannot be written, the cluster lists that problem by itself.
            let written =
                self.site.write_internal(self.info.id, &[Write::internal(ERROR, text.as_bytes())]).await;
            reported.stored = written.is_ok().then_some(text);
        }
    }
}
