//! Sends signed requests for the objects under a prefix, with retries. A signed URL grants access, so no
//! error contains one.

use super::access;
use crate::settings::backup::{BackupSettings, BucketUrl};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, Method, S3Action};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::rustls::crypto::ring::default_provider;
use ureq::Agent;
use ureq::http::{HeaderMap, Request};
use ureq::tls::{Certificate, RootCerts, TlsConfig};

/// The size of the parts of an upload and of the ranges of a download.
pub(super) const PART_BYTES: u64 = 8 << 20;

/// The limit of a response, which has room for the largest manifest.
const RESPONSE_BYTES_MAX: u64 = 65 << 20;

/// The limit of a listing, which bounds the memory for the names of files.
const OBJECTS_MAX: usize = 2_000_000;

const ATTEMPTS: u32 = 6;
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limit of one attempt. All attempts of a request end before a renewed lock can become stale.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(75);

const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);

/// A client for one prefix of a bucket. Object names are relative to that prefix.
#[derive(Clone)]
pub(super) struct S3Client {
    pub(super) url: BucketUrl,
    pub(super) bucket: Bucket,
    pub(super) credentials: Credentials,
    agent: Agent,
}

/// A complete response of any status.
pub(super) struct S3Response {
    /// The method and the object, for error messages.
    request: String,
    pub(super) status: u16,
    headers: HeaderMap,
    pub(super) body: Vec<u8>,
}

impl S3Response {
    /// Turns any status but a success into an error. The storage's own message is left out, because it may
    /// quote the signed request.
    pub(super) fn success(self) -> Result<S3Response, String> {
        let code = self.error_code();
        let advice = match (self.status, code) {
            (200..=299, _) => return Ok(self),
            (_, "NoSuchBucket") => "; create the bucket first",
            (301 | 307, _) | (_, "AuthorizationQueryParametersError") => "; check s3_region and s3_endpoint",
            (401 | 403, _) => "; check the keys, their permissions and this machine's clock",
            (501, _) => "; the storage must support conditional writes",
            _ => "",
        };
        Err(format!("{} was refused with status {} ({code}){advice}", self.request, self.status))
    }

    /// Returns whether the object does not exist although its bucket does.
    pub(super) fn is_missing(&self) -> bool {
        self.status == 404 && self.error_code() != "NoSuchBucket"
    }

    fn error_code(&self) -> &str {
        let text = (self.status >= 300).then(|| self.text());
        let code = text.and_then(|text| Some(text.split_once("<Code>")?.1.split_once("</Code>")?.0));
        let is_word = |code: &&str| code.len() <= 64 && code.bytes().all(|byte| byte.is_ascii_alphanumeric());
        code.filter(is_word).unwrap_or("no error code")
    }

    fn is_transient(&self) -> bool {
        matches!(self.status, 408 | 429 | 500 | 502..=504)
            || matches!(self.error_code(), "RequestTimeout" | "BadDigest" | "ConditionalRequestConflict")
    }

    /// Returns the body, or nothing if it is not text.
    pub(super) fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap_or_default()
    }

    pub(super) fn header(&self, name: &str) -> Result<&str, String> {
        let value = self.headers.get(name).and_then(|value| value.to_str().ok());
        value.ok_or_else(|| self.malformed(&format!("it lacks the header {name}")))
    }

    /// Returns the time in a header, in Unix milliseconds.
    pub(super) fn time_ms(&self, name: &str) -> Result<u64, String> {
        let time = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(self.header(name)?);
        Ok(time.map_err(|error| self.malformed(&error))?.as_millisecond().try_into().unwrap_or(0))
    }

    pub(super) fn malformed(&self, reason: &dyn std::fmt::Display) -> String {
        format!("the response to {} is not valid: {reason}", self.request)
    }
}

impl S3Client {
    /// Creates a client without contacting the storage.
    pub(super) fn new(settings: &BackupSettings, url: &BucketUrl) -> Result<S3Client, String> {
        let environment =
            |name: &str| Some(std::env::var(name).ok()?.trim().to_owned()).filter(|value| !value.is_empty());
        let bucket = access::bucket(settings, &url.bucket, &environment)?;
        let credentials = access::credentials(settings, &environment)?;
        let tls = if bucket.base_url().scheme() == "https" { system_tls()? } else { TlsConfig::default() };
        let configuration = Agent::config_builder()
            .tls_config(tls)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_global(Some(REQUEST_TIMEOUT))
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None)
            .build();
        Ok(S3Client { url: url.clone(), bucket, credentials, agent: Agent::new_with_config(configuration) })
    }

    pub(super) fn key(&self, name: &str) -> String {
        format!("{}{name}", self.url.prefix)
    }

    pub(super) fn get(&self, name: &str, headers: &[(&str, &str)]) -> Result<S3Response, String> {
        self.send(name, self.bucket.get_object(Some(&self.credentials), &self.key(name)), headers, &[])
    }

    pub(super) fn put(
        &self,
        name: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<S3Response, String> {
        self.send(name, self.bucket.put_object(Some(&self.credentials), &self.key(name)), headers, body)
    }

    pub(super) fn delete(&self, name: &str) -> Result<(), String> {
        let response =
            self.send(name, self.bucket.delete_object(Some(&self.credentials), &self.key(name)), &[], &[])?;
        if response.is_missing() { Ok(()) } else { response.success().map(drop) }
    }

    /// Calls `each` with the rest of the name and the size of every object whose name begins with `start`.
    pub(super) fn list(&self, start: &str, each: &mut dyn FnMut(&str, u64)) -> Result<(), String> {
        let (prefix, mut token, mut count) = (self.key(start), None::<String>, 0);
        while count < OBJECTS_MAX {
            let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
            action.with_prefix(prefix.as_str());
            if let Some(token) = token {
                action.with_continuation_token(token);
            }
            let response = self.send(start, action, &[], &[])?.success()?;
            let listing =
                ListObjectsV2::parse_response(response.text()).map_err(|error| response.malformed(&error))?;
            for object in &listing.contents {
                let entry = object.key.strip_prefix(&prefix).zip(object.size);
                let (name, bytes) =
                    entry.ok_or_else(|| response.malformed(&"an object has another prefix or no size"))?;
                each(name, bytes);
            }
            count += listing.contents.len().max(1);
            token = listing.next_continuation_token;
            if token.is_none() {
                return Ok(());
            }
        }
        Err(format!("{}/{start} has more than {OBJECTS_MAX} objects: use a new prefix", self.url))
    }

    /// Signs and sends a request, and repeats it after transient failures. Header names must be lower case.
    #[expect(clippy::disallowed_methods, reason = "nothing signals that the storage has recovered")]
    pub(super) fn send<'a, A: S3Action<'a>>(
        &self,
        name: &str,
        mut action: A,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<S3Response, String> {
        let digest = matches!(A::METHOD, Method::Put).then(|| STANDARD.encode(Md5::digest(body)));
        let headers: Vec<_> =
            headers.iter().copied().chain(digest.as_deref().map(|md5| ("content-md5", md5))).collect();
        for &(name, value) in &headers {
            action.headers_mut().insert(name.to_owned(), value.to_owned());
        }
        let request = format!("{} {}/{name}", A::METHOD.to_str(), self.url);
        let attempt =
            || self.exchange(&request, A::METHOD, action.sign(SIGNATURE_LIFETIME).as_str(), &headers, body);
        for retries in 0..ATTEMPTS - 1 {
            match attempt() {
                Ok(response) if !response.is_transient() => return Ok(response),
                _ => std::thread::sleep(
                    (FIRST_RETRY_DELAY * (1 << retries)).mul_f64(rand::random_range(1.0..1.5)),
                ),
            }
        }
        attempt().map_err(|error| match error {
            ureq::Error::BadUri(_) => format!("{request} failed: the URL is not valid"),
            error => format!("{request} at {} failed: {error}", self.bucket.base_url().authority()),
        })
    }

    fn exchange(
        &self,
        request: &str,
        method: Method,
        url: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<S3Response, ureq::Error> {
        let builder = Request::builder().method(method.to_str()).uri(url);
        let builder = headers.iter().fold(builder, |builder, (name, value)| builder.header(*name, *value));
        let response = match method {
            Method::Put | Method::Post => self.agent.run(builder.body(body)?)?,
            _ => self.agent.run(builder.body(())?)?,
        };
        let (head, body) = response.into_parts();
        let body = body.into_with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?;
        Ok(S3Response {
            request: request.to_owned(),
            status: head.status.as_u16(),
            headers: head.headers,
            body,
        })
    }
}

/// Returns a configuration that trusts the system's authorities. The TLS settings of the node do not apply,
/// because they concern its own clients.
fn system_tls() -> Result<TlsConfig, String> {
    let authorities = rustls_native_certs::load_native_certs().certs;
    if authorities.is_empty() {
        return Err("this system has no trusted CA certificates: set SSL_CERT_FILE".to_owned());
    }
    let roots = RootCerts::from(authorities.iter().map(|der| Certificate::from_der(der).to_owned()));
    let provider = Arc::new(default_provider());
    Ok(TlsConfig::builder().root_certs(roots).unversioned_rustls_crypto_provider(provider).build())
}
