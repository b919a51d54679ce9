//! Problems with `requirepass` and the users file, which the server finds and reports to its node.

use super::Finding;
use kvorum_catalog::problem::Severity;

/// What is wrong with the credentials in the node's settings.
#[derive(Default)]
pub(crate) struct CredentialsStatus {
    /// The reason why they could not be applied.
    pub(super) failure: Option<String>,
    /// The settings for which the cluster has applied other values since.
    pub(super) differences: Vec<String>,
}

/// Reports that the credentials in this node's settings could not be applied, or have been replaced in the cluster.
pub(super) fn look(status: &CredentialsStatus) -> Vec<Finding> {
    let mut found = Vec::new();
    if let Some(failure) = &status.failure {
        let text = format!("the credentials in the settings could not be applied: {failure}");
        let remedy = "remove the cause; the node tries again by itself";
        found.push(Finding::new("credentials_not_applied", Severity::Warning, text, remedy));
    }

    if !status.differences.is_empty() {
        let text = format!(
            "the cluster has applied other credentials than this node has read: {}",
            status.differences.join(", ")
        );
        let remedy =
            "give all nodes the same requirepass and users file, and send them SIGHUP or restart them";
        found.push(Finding::new("credentials_differ", Severity::Warning, text, remedy));
    }
    found
}
