//! Checks for problems with the certificates for connections between nodes.

use super::Finding;
use crate::node::Inner;
use kvorum_catalog::problem::Severity;
use kvorum_transport::CertificateStatus;

/// The numbers of days before expiry at which a warning is logged, once each.
const WARN_DAYS: [i64; 3] = [30, 7, 1];

const DAY_SECONDS: i64 = 86_400;

pub(super) fn look(node: &Inner) -> Vec<Finding> {
    let status = node.cluster.get().and_then(|cluster| cluster.transport.certificates());
    let now = i64::try_from(node.clock.unix_ms() / 1000).unwrap_or(i64::MAX);
    status.map(|status| of(&status, now)).unwrap_or_default()
}

fn of(status: &CertificateStatus, now: i64) -> Vec<Finding> {
    let refused = status.refused.as_ref().map(|why| {
        let text =
            format!("the changed certificates cannot be used, so the previous ones remain in use: {why}");
        Finding::new("certificate_refused", Severity::Warning, text, "install files that match each other")
    });
    refused.into_iter().chain(ends(status.ends_unix_seconds - now)).collect()
}

/// Returns the finding for a certificate that expires in `left` seconds, if one is due.
fn ends(left: i64) -> Option<Finding> {
    let stage = WARN_DAYS.iter().filter(|days| left <= **days * DAY_SECONDS).count();
    let (severity, text) = match left {
        _ if stage == 0 => return None,
        ..=0 => {
            (Severity::Error, "a certificate for other nodes has expired: new connections fail".to_owned())
        }
        _ => (
            Severity::Warning,
            format!("a certificate for other nodes expires in {} h", (left / 3600).max(1)),
        ),
    };
    let remedy = "renew it in its file, which is reloaded automatically";
    let stage = stage + usize::from(left <= 0);
    Some(Finding::new("certificate_expires", severity, text, remedy).at_stage(stage))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_expiry_of_a_certificate_is_reported_thirty_seven_and_one_days_before() {
        let stage = |days: i64| ends(days * DAY_SECONDS).map(|finding| finding.stage);
        let stages = [31, 30, 8, 7, 2, 1, 0].map(stage);
        assert_eq!(stages, [None, Some(1), Some(1), Some(2), Some(2), Some(3), Some(4)]);
        assert_eq!(ends(-5).unwrap().severity, Severity::Error);
    }

    #[test]
    fn refused_files_are_reported() {
        let status = |refused| CertificateStatus { ends_unix_seconds: i64::MAX, refused };
        assert_eq!(of(&status(None), 0), []);
        assert!(of(&status(Some("torn".into())), 0)[0].text.contains("torn"));
    }
}
