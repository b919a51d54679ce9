//! The headers of a write on which storages and the policies of buckets disagree. The refusal of a request tells too
//! little, so the client tries the other choices, and keeps the one that succeeds.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use ureq::http::{HeaderValue, Method, Request};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Dialect {
    /// Leaves out `Content-MD5`, which some storages refuse because it is not signed.
    omits_digest: bool,
    /// Adds `If-None-Match: *`, which the policy of a bucket can demand so that nothing is overwritten.
    only_creates: bool,
}

impl Dialect {
    /// Returns this dialect, followed by the alternatives that would change the headers of `request`: without
    /// `Content-MD5`, with `If-None-Match: *`, or both. They are tried in this order if the storage refuses the request.
    pub(super) fn choices(self, request: &Request<&[u8]>) -> Vec<Dialect> {
        let mut choices = vec![self];
        if takes_digest(request) && !self.omits_digest {
            choices.push(Dialect { omits_digest: true, ..self });
        }
        if takes_condition(request) && !self.only_creates {
            let conditional = choices.iter().map(|choice| Dialect { only_creates: true, ..*choice });
            choices.extend(conditional.collect::<Vec<_>>());
        }
        choices
    }

    /// Adds the headers that this dialect uses, `Content-MD5` and `If-None-Match: *`, if the request is of a kind that
    /// takes them.
    pub(super) fn apply(self, request: &mut Request<&[u8]>) {
        if !self.omits_digest
            && takes_digest(request)
            && let Ok(digest) = STANDARD.encode(Md5::digest(request.body())).parse()
        {
            request.headers_mut().insert("content-md5", digest);
        }
        if self.only_creates && takes_condition(request) {
            request.headers_mut().insert("if-none-match", HeaderValue::from_static("*"));
        }
    }
}

/// A digest lets the storage refuse a damaged upload, because some S3-compatible storages do not verify the signed hash. Amazon,
/// which gets a checksum, and Azure would require the header to be signed.
fn takes_digest(request: &Request<&[u8]>) -> bool {
    let signed = ["x-amz-checksum-sha256", "x-amz-checksum-crc64nvme", "x-ms-version"];
    request.method() == Method::PUT && !has_any(request, &signed)
}

/// Returns whether a request creates an object in S3, and has no precondition yet.
fn takes_condition(request: &Request<&[u8]>) -> bool {
    let is_multipart = request.uri().query().is_some_and(|query| query.contains("uploadId="));
    let creates = if is_multipart { Method::POST } else { Method::PUT };
    request.method() == creates
        && has_any(request, &["x-amz-date"])
        && !has_any(request, &["if-match", "if-none-match"])
}

fn has_any(request: &Request<&[u8]>, names: &[&str]) -> bool {
    names.iter().any(|name| request.headers().contains_key(*name))
}
