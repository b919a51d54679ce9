//! Checks for problems with certificates.

use super::Finding;
use crate::node::Inner;
use kvorum_catalog::problem::Problem;
use kvorum_catalog::problem::Severity;
use kvorum_transport::CertificateStatus;

/// The numbers of days before expiry at which a warning is logged, once each.
const WARN_DAYS: [i64; 3] = [30, 7, 1];

const DAY_SECONDS: i64 = 86_400;

/// Those to whom a node presents a certificate, and the codes of its problems.
struct Audience {
    name: &'static str,
    expires_code: &'static str,
    refused_code: &'static str,
}

const PEERS: Audience = Audience {
    name: "other nodes",
    expires_code: "certificate_expires",
    refused_code: "certificate_refused",
};
const CLIENTS: Audience = Audience {
    name: "clients",
    expires_code: "client_certificate_expires",
    refused_code: "client_certificate_refused",
};

/// Returns whether a problem would keep a node from starting again, or from connecting to the others. `is_own` says
/// that the problem is one of that node.
pub(super) fn prevents_restart(problem: &Problem, is_own: bool) -> bool {
    problem.code == PEERS.expires_code && problem.severity == Severity::Error
        || is_own && [PEERS.refused_code, CLIENTS.refused_code].contains(&&*problem.code)
}

/// Checks the certificates that this node presents to other nodes and to clients. Reports those that have expired or
/// soon will, and changed files that could not be loaded.
pub(super) fn look(node: &Inner) -> Vec<Finding> {
    let status = node.cluster.get().and_then(|cluster| cluster.transport.certificates());
    let now = i64::try_from(node.clock.unix_ms() / 1000).unwrap_or(i64::MAX);
    let all = [(&PEERS, status), (&CLIENTS, node.client_certificates.lock().clone())];
    all.into_iter()
        .filter_map(|(audience, status)| Some(findings_for(audience, &status?, now)))
        .flatten()
        .collect()
}

fn findings_for(audience: &Audience, status: &CertificateStatus, now: i64) -> Vec<Finding> {
    let refused = status.refused.as_ref().map(|why| {
        let text =
            format!("the changed certificates cannot be used, so the previous ones remain in use: {why}");
        Finding::new(audience.refused_code, Severity::Warning, text, "install files that match each other")
    });
    refused.into_iter().chain(expiry_finding(audience, status.ends_unix_seconds - now)).collect()
}

/// Returns the finding for a certificate that expires in `left_seconds`, or `None` if none of the `WARN_DAYS` has been
/// reached. Each of them, and the expiry itself, is a new stage, which is logged again.
fn expiry_finding(audience: &Audience, left_seconds: i64) -> Option<Finding> {
    let name = audience.name;
    let stage = WARN_DAYS.iter().filter(|days| left_seconds <= **days * DAY_SECONDS).count();
    let (severity, text) = match left_seconds {
        _ if stage == 0 => return None,
        ..=0 => (Severity::Error, format!("a certificate for {name} has expired: new connections fail")),
        _ => (
            Severity::Warning,
            format!("a certificate for {name} expires in {} h", (left_seconds / 3600).max(1)),
        ),
    };

    let remedy = "renew it in its file, which is reloaded automatically";
    let stage = stage + usize::from(left_seconds <= 0);
    Some(Finding::new(audience.expires_code, severity, text, remedy).at_stage(stage))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_expiry_of_a_certificate_is_reported_thirty_seven_and_one_days_before() {
        let stage = |days: i64| expiry_finding(&PEERS, days * DAY_SECONDS).map(|finding| finding.stage);
        let stages = [31, 30, 8, 7, 2, 1, 0].map(stage);
        assert_eq!(stages, [None, Some(1), Some(1), Some(2), Some(2), Some(3), Some(4)]);
        assert_eq!(expiry_finding(&PEERS, -5).unwrap().severity, Severity::Error);
    }

    #[test]
    fn refused_files_are_reported() {
        let status = |refused| CertificateStatus { ends_unix_seconds: i64::MAX, refused };
        assert_eq!(findings_for(&PEERS, &status(None), 0), []);
        assert!(findings_for(&PEERS, &status(Some("torn".into())), 0)[0].text.contains("torn"));
    }
}
