//! Checks the namespaces that have a standby or are one.

use super::finding::Finding;
use crate::admin::link_status::LinkStatus;
use kvorum_catalog::problem::Severity;
use std::time::Duration;

const LAG_SECONDS_MAX: f64 = 10.0;
/// A switch passes through most of these states within seconds.
const LOG_AFTER: Duration = Duration::from_secs(5);

/// Returns the problems of the namespaces that have a standby or are one. Problems with the same code are combined into
/// one finding.
pub(super) fn look(links: &[LinkStatus]) -> Vec<Finding> {
    let mut found: Vec<Finding> = Vec::new();
    for finding in links.iter().filter_map(describe) {
        match found.iter_mut().find(|earlier| earlier.code == finding.code) {
            Some(earlier) => earlier.text = format!("{}; {}", earlier.text, finding.text),
            None => found.push(finding.log_after(LOG_AFTER)),
        }
    }
    found
}

/// Returns the problem of one link between a primary and its standby, or `None` if the link is healthy.
fn describe(link: &LinkStatus) -> Option<Finding> {
    const CHECK: &str = "check the other cluster and the network to it, and the settings standby_user, standby_password_file and standby_tls_authority";
    // The commands concern the whole cluster if they name no namespace.
    let (subject, argument) = if link.covers_cluster {
        ("this cluster".to_owned(), String::new())
    } else {
        (format!("namespace {}", link.namespace), format!(" {}", link.namespace))
    };
    let source = link.source.as_deref().unwrap_or_default();
    let why = link.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();

    Some(match (link.role, link.lag_seconds) {
        ("superseded", _) => {
            let text =
                format!("{subject} refuses writes, because its standby {source} has been promoted{why}");
            let remedy = format!(
                "save its unreplicated changes with kvorum standby export{argument} PATH, then run kvorum standby rejoin{argument} --yes"
            );
            Finding::new("primary_superseded", Severity::Error, text, remedy)
        }
        // A new namespace of a linked cluster passes through this role without a switch.
        ("promoting", _) if link.error.is_none() && link.standbys.is_empty() => return None,
        ("handing-over" | "promoting", _) => {
            let text = format!("{subject} accepts no writes until its switch is complete{why}");
            let remedy = format!(
                "reconnect the two clusters, or give up the switch with kvorum standby promote{argument}"
            );
            Finding::new("switch_unfinished", Severity::Error, text, remedy)
        }
        ("copying" | "rewinding", lag) => {
            let meanwhile = if lag.is_some() {
                "cannot continue from its history, and serves its old state"
            } else {
                "serves nothing"
            };
            let text =
                format!("{subject}, the standby of {source}, {meanwhile} until it has a new copy{why}");
            Finding::new(
                "standby_copying",
                Severity::Warning,
                text,
                "wait; if the copy starts again and again, give the source's history more room",
            )
        }
        (_, Some(lag)) if lag > LAG_SECONDS_MAX => {
            let text = match &link.source {
                Some(source) => format!("{subject} is {lag:.0} s behind its source {source}{why}"),
                None => format!("the standby of {subject} is {lag:.0} s behind{why}"),
            };
            Finding::new("standby_behind", Severity::Warning, text, CHECK)
        }
        // In any other state, the link has a problem only if it reports an error.
        _ => Finding::new(
            "standby_link",
            Severity::Warning,
            format!("{subject}: {}", link.error.as_ref()?),
            CHECK,
        ),
    })
}
