//! Errors after which client libraries repeat commands.
//!
//! After errors such as `TRYAGAIN`, which say that nothing was executed, some libraries repeat the
//! command. In a pipeline they check only the first reply and repeat everything, so such an error
//! must not appear beside executed writes.

use kvorum_model::{ErrorReply, Reply};
use kvorum_node::Request;

/// Whether a reply says that nothing was executed, and that the client may try again.
pub(crate) fn is_retryable(reply: &Reply) -> bool {
    reply.error().is_some_and(ErrorReply::is_retryable)
}

/// If a pipeline contains executed writes, replaces the codes of errors such as `TRYAGAIN` with `UNAVAILABLE`. After
/// such an error some client libraries repeat the whole pipeline, which would execute those writes twice.
pub(crate) fn mask_retryable_errors(requests: &[Request<'_>], replies: &mut [Reply]) {
    if replies.len() < 2 || !replies.iter().any(is_retryable) {
        return;
    }

    // A write with any reply other than a retryable error may have taken effect, so it counts as executed.
    let has_written = requests
        .iter()
        .zip(&*replies)
        .any(|(request, reply)| request.spec.is_write() && !is_retryable(reply));
    if !has_written {
        return;
    }

    for reply in replies.iter_mut().filter(|reply| is_retryable(reply)) {
        if let Reply::Error(error) = reply {
            *error = error.reworded(format!("UNAVAILABLE {}", error.message()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use kvorum_node::NamespaceId;

    // Regression: go-redis repeated a whole pipeline because its first command was refused, and so
    // executed the others twice.
    #[test]
    fn a_pipeline_with_executed_writes_returns_no_retryable_error() {
        let codes = |lines: [&[&[u8]]; 2], replies: [Reply; 2]| {
            let requests = lines.map(|words| Request::resolve(NamespaceId::ZERO, words).unwrap());
            let mut replies = replies;
            mask_retryable_errors(&requests, &mut replies);
            replies.map(|reply| match reply {
                Reply::Error(error) => error.text().to_owned(),
                _ => "done".to_owned(),
            })
        };
        let refused = || Reply::Error(ErrorReply::new("TRYAGAIN no leader"));
        let (get, incr): (&[&[u8]], &[&[u8]]) = (&[b"GET", b"a"], &[b"INCR", b"b"]);
        assert_eq!(codes([get, incr], [refused(), Reply::Integer(1)]), ["UNAVAILABLE no leader", "done"]);
        let unknown = Reply::Error(ErrorReply::new("UNKNOWN lost"));
        assert_eq!(codes([get, incr], [refused(), unknown]), ["UNAVAILABLE no leader", "UNKNOWN lost"]);
        assert_eq!(codes([incr, get], [refused(), Reply::Nil]), ["TRYAGAIN no leader", "done"]);
        assert_eq!(codes([incr, incr], [refused(), refused()]), ["TRYAGAIN no leader", "TRYAGAIN no leader"]);
    }
}
